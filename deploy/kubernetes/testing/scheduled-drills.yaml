# Evicts one pod under load every week, unless the cluster is unhealthy. It needs role.yaml, a Secret with a token, and
# an image that includes kubectl. See docs/testing/kubernetes.md.
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: holdfast-drills
data:
  eviction.toml: |
    name = "eviction"
    title = "Eviction of the busiest pod"
    teaches = "Host maintenance loses no acknowledged message."
    phases = { faults = "60s" }
    workload.fleet = [{ name = "lamp", profile = "constant", count = 100, rate = 100 }]
    fault = [{ kind = "pod.evict", on = "busiest", at = "1s", for = "30s" }]
    thresholds.before = { availability_min = 0.95 }
    thresholds.after = { availability_min = 0.9 }
---
# Holds the results, and the journals from which the next run cleans up after a killed pod.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: holdfast-drills
spec:
  accessModes: ["ReadWriteOncePod"]
  resources: { requests: { storage: 2Gi } }
---
apiVersion: batch/v1
kind: CronJob
metadata:
  name: holdfast-drills
spec:
  # Set to false after a manual run has passed.
  suspend: true
  schedule: "0 10 * * 2"
  timeZone: Etc/UTC
  concurrencyPolicy: Forbid
  # A missed drill must not start at an unannounced time.
  startingDeadlineSeconds: 600
  jobTemplate:
    spec:
      # A failed drill must not be repeated automatically.
      backoffLimit: 0
      activeDeadlineSeconds: 1800
      template:
        metadata:
          labels: { app.kubernetes.io/name: holdfast-drills }
        spec:
          serviceAccountName: holdfast-drills
          restartPolicy: Never
          # Time to heal the faults and delete the devices after SIGTERM.
          terminationGracePeriodSeconds: 600
          enableServiceLinks: false
          securityContext:
            runAsNonRoot: true
            runAsUser: 10001
            runAsGroup: 10001
            fsGroup: 10001
            fsGroupChangePolicy: OnRootMismatch
            seccompProfile: { type: RuntimeDefault }
          containers:
            - name: drill
              image: holdfast-drills:0.4.0
              imagePullPolicy: IfNotPresent
              args:
                - chaos
                - schedule
                - /etc/holdfast/eviction.toml
                - --once
                - --url=http://holdfast:8080
                - --kubernetes=$(POD_NAMESPACE)/holdfast
                - --out=/var/lib/holdfast/results
              env:
                - name: POD_NAMESPACE
                  valueFrom: { fieldRef: { fieldPath: metadata.namespace } }
                - name: HOLDFAST_TOKEN
                  valueFrom: { secretKeyRef: { name: holdfast-drills, key: token } }
                - name: XDG_STATE_HOME
                  value: /var/lib/holdfast/state
              resources:
                requests: { cpu: 500m, memory: 256Mi }
                limits: { memory: 1Gi }
              securityContext:
                allowPrivilegeEscalation: false
                readOnlyRootFilesystem: true
                capabilities: { drop: ["ALL"] }
              volumeMounts:
                - { name: drills, mountPath: /etc/holdfast, readOnly: true }
                - { name: state, mountPath: /var/lib/holdfast }
                - { name: tmp, mountPath: /tmp }
          volumes:
            - name: drills
              configMap: { name: holdfast-drills }
            - name: state
              persistentVolumeClaim: { claimName: holdfast-drills }
            - name: tmp
              emptyDir: { sizeLimit: 64Mi }
