# The permissions of drills with `--kubernetes NAMESPACE/holdfast`. See docs/testing/kubernetes.md.
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: holdfast-drills
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: holdfast-drills
rules:
  - apiGroups: [apps]
    resources: [statefulsets]
    resourceNames: [holdfast]
    verbs: [get]
  # List every pod of the StatefulSet. Only pod.delete, process.kill and process.stop need `delete`.
  - apiGroups: [""]
    resources: [pods]
    resourceNames: &pods [holdfast-0, holdfast-1, holdfast-2]
    verbs: [get, delete]
  # For pod.evict.
  - apiGroups: [""]
    resources: [pods/eviction]
    resourceNames: *pods
    verbs: [create]
  # For pod.isolate. This rule covers every policy in the namespace, so remove it if you do not use that fault.
  - apiGroups: [networking.k8s.io]
    resources: [networkpolicies]
    verbs: [list, create, delete]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: holdfast-drills
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: holdfast-drills }
subjects:
  - { kind: ServiceAccount, name: holdfast-drills }
