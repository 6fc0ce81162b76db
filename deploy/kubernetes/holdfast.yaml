# Three Holdfast nodes on Kubernetes: one StatefulSet, one node per pod and zone.
#
#   kubectl create namespace holdfast
#   kubectl -n holdfast create secret generic holdfast \
#     --from-literal=operator-token="$(openssl rand -hex 24)" --from-literal=cluster-secret="$(openssl rand -hex 32)" \
#     --from-literal=root-key="$(openssl rand -base64 32)"
#   holdfast cert init --dir ca --cluster holdfast         # keep ca/root-key.pem to yourself
#   for n in 1 2 3; do holdfast cert issue --dir ca --node $n --name holdfast-$((n - 1)).holdfast-peers; done
#   kubectl -n holdfast create secret generic holdfast-peers --from-file=ca/ca.pem \
#     $(for n in 1 2 3; do echo --from-file=ca/node-$n.pem --from-file=ca/node-$n.key; done)
#   kubectl -n holdfast apply -f deploy/kubernetes/
#
# A pod's zone is that of its host: since Kubernetes 1.35 pods carry the label topology.kubernetes.io/zone. Before,
# each pod counts as a zone of its own. That is right for three pods on three zones only: with more, two replicas
# of a shard may share a zone, so give the pods that label by other means first.
#
# More than three: issue a certificate for each further node (the fourth pod is node 4) and add it to the
# secret, `kubectl scale statefulset holdfast --replicas 4`, then `holdfast cluster rebalance`.
#
# Checked by `make test` against the schemas of Kubernetes, and its configuration by the program; `make soak`
# runs the pods with networks and mounts of their own. NOT RUN on Kubernetes itself: none is at hand there.
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: holdfast
  labels: { app.kubernetes.io/name: holdfast }
data:
  node.toml: |
    # What differs between the pods comes from the environment; see the StatefulSet.
    [node]
    id = 1
    data_dir = "/var/lib/holdfast/data"
    stop_deadline = "20s"

    [cluster]
    # Give each cluster its own id, here and in `cert init --cluster`: it names the cluster's backups.
    id = "holdfast"
    secret_file = "/run/secrets/holdfast/cluster-secret"
    shards = 64
    replication = 3
    # Pods beyond the founders ask these to be let in; the operator's token vouches for them.
    join = ["holdfast:8080"]

    # Names, because a pod gets another address with each start. They are looked up for each connection.
    [[cluster.members]]
    id = 1
    peer = "holdfast-0.holdfast-peers:7400"
    mqtt = "holdfast-0.holdfast-peers:1883"
    http = "holdfast-0.holdfast-peers:8080"
    zone = "zone-1"

    [[cluster.members]]
    id = 2
    peer = "holdfast-1.holdfast-peers:7400"
    mqtt = "holdfast-1.holdfast-peers:1883"
    http = "holdfast-1.holdfast-peers:8080"
    zone = "zone-2"

    [[cluster.members]]
    id = 3
    peer = "holdfast-2.holdfast-peers:7400"
    mqtt = "holdfast-2.holdfast-peers:1883"
    http = "holdfast-2.holdfast-peers:8080"
    zone = "zone-3"

    [security]
    # Every device proves who it is; make its keys with `holdfast device keys ID --generate`.
    mode = "production"
    operator_token_file = "/run/secrets/holdfast/operator-token"
    # Wraps devices' keys on the disks. Keep a copy elsewhere: without it no device with a key connects.
    root_key_file = "/run/secrets/holdfast/root-key"

    [listen]
    mqtt = "0.0.0.0:1883"
    http = "0.0.0.0:8080"
    ws = "0.0.0.0:8083"
    peer = "0.0.0.0:7400"
    # Plain inside the cluster's network: TLS ends before the Service, or mount a certificate, give
    # [tls] and mqtts, wss and https here, and say "tls".
    remote = "all"

    [tls]
    # Nodes prove themselves to each other; which pair is this pod's comes from the environment.
    peer_mode = "require"
    peer_ca_file = "/run/secrets/holdfast-peers/ca.pem"
    peer_cert_file = "/run/secrets/holdfast-peers/node-1.pem"
    peer_key_file = "/run/secrets/holdfast-peers/node-1.key"

    [limits]
    # Below the pod's memory limit: idle devices leave memory before the kernel steps in.
    memory_bytes_max = 3221225472

    [log]
    format = "json"
---
# Names for the pods, also before they are ready: they find each other by them.
apiVersion: v1
kind: Service
metadata:
  name: holdfast-peers
  labels: { app.kubernetes.io/name: holdfast }
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: { app.kubernetes.io/name: holdfast }
  ports:
    - { name: peer, port: 7400, targetPort: peer }
    - { name: http, port: 8080, targetPort: http }
---
# For devices and operators: pods that are ready only, so that a draining one gets nobody new.
apiVersion: v1
kind: Service
metadata:
  name: holdfast
  labels: { app.kubernetes.io/name: holdfast }
spec:
  selector: { app.kubernetes.io/name: holdfast }
  ports:
    - { name: mqtt, port: 1883, targetPort: mqtt }
    - { name: ws, port: 8083, targetPort: ws }
    - { name: http, port: 8080, targetPort: http }
---
# Two of three replicas are a majority, one is not.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: holdfast
  labels: { app.kubernetes.io/name: holdfast }
spec:
  maxUnavailable: 1
  selector:
    matchLabels: { app.kubernetes.io/name: holdfast }
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: holdfast
  labels: { app.kubernetes.io/name: holdfast }
spec:
  serviceName: holdfast-peers
  replicas: 3
  # All at once: a new cluster needs a majority before any pod can be ready.
  podManagementPolicy: Parallel
  updateStrategy:
    type: RollingUpdate
  # A pod must have served for a while before the next one is replaced, so that it has caught up.
  minReadySeconds: 15
  selector:
    matchLabels: { app.kubernetes.io/name: holdfast }
  template:
    metadata:
      labels: { app.kubernetes.io/name: holdfast }
    spec:
      # Drain (up to 60 s), then node.stop_deadline, then some.
      terminationGracePeriodSeconds: 120
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: { app.kubernetes.io/name: holdfast }
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: { app.kubernetes.io/name: holdfast }
      initContainers:
        # Restores an empty volume while the ConfigMap holdfast-restore exists (docs/backup.md).
        #
        # It must stay even if you never restore. While a postStart hook runs, the kubelet publishes no pod address
        # unless a container of the pod has ended before (kubernetes/kubernetes#85966). The hook below waits for a
        # majority, and pods that start together find each other by their addresses: none would ever be ready.
        - name: address
          image: holdfast:0.2.0
          imagePullPolicy: IfNotPresent
          command:
            - /bin/sh
            - -c
            - |
              [ -n "$RESTORE_TO" ] || exit 0
              export HOLDFAST_NODE_ID=$((${POD_NAME##*-} + 1))
              # Only the three founders are restored; further pods join them.
              [ "$HOLDFAST_NODE_ID" -le 3 ] || exit 0
              data=/var/lib/holdfast/data
              if [ -e "$data/identity" ] && [ ! -e "$data/.restoring" ]; then exit 0; fi
              exec holdfast backup restore --config /etc/holdfast/node.toml --this-node --to "$RESTORE_TO" \
                ${RESTORE_NAME:+--name "$RESTORE_NAME"}
          env:
            - name: POD_NAME
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
          envFrom:
            - configMapRef: { name: holdfast-restore, optional: true }
            - secretRef: { name: holdfast-backup, optional: true }
          volumeMounts:
            - { name: data, mountPath: /var/lib/holdfast }
            - { name: config, mountPath: /etc/holdfast, readOnly: true }
            - { name: secrets, mountPath: /run/secrets/holdfast, readOnly: true }
            - { name: peers, mountPath: /run/secrets/holdfast-peers, readOnly: true }
          resources:
            requests: { cpu: "1", memory: 2Gi }
            limits: { memory: 4Gi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: ["ALL"] }
      containers:
        - name: holdfast
          image: holdfast:0.2.0
          imagePullPolicy: IfNotPresent
          # The pod's ordinal, from 0, is its node id, from 1. `exec`: signals reach the node.
          command: ["/bin/sh", "-c"]
          args:
            - |
              export HOLDFAST_NODE_ID=$((${POD_NAME##*-} + 1))
              # Without a label for it (see above) each pod is a zone of its own.
              export HOLDFAST_NODE_ZONE=${POD_ZONE:-zone-$HOLDFAST_NODE_ID}
              export HOLDFAST_CLUSTER_ADVERTISED_HOST=$POD_NAME.holdfast-peers
              export HOLDFAST_TLS_PEER_CERT_FILE=/run/secrets/holdfast-peers/node-$HOLDFAST_NODE_ID.pem
              export HOLDFAST_TLS_PEER_KEY_FILE=/run/secrets/holdfast-peers/node-$HOLDFAST_NODE_ID.key
              exec holdfast node --config /etc/holdfast/node.toml
          env:
            - name: POD_NAME
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            - name: POD_ZONE
              valueFrom: { fieldRef: { fieldPath: "metadata.labels['topology.kubernetes.io/zone']" } }
            - name: HOLDFAST_URL
              value: http://127.0.0.1:8080
            # For the hooks; the node itself reads the file.
            - name: HOLDFAST_TOKEN
              valueFrom: { secretKeyRef: { name: holdfast, key: operator-token } }
          # The backup's location and keys, as HOLDFAST_BACKUP_* variables (docs/backup.md).
          envFrom:
            - secretRef: { name: holdfast-backup, optional: true }
          ports:
            - { name: mqtt, containerPort: 1883 }
            - { name: ws, containerPort: 8083 }
            - { name: http, containerPort: 8080 }
            - { name: peer, containerPort: 7400 }
          # By the program, from inside: the probes are open to the pod's own loopback only.
          startupProbe:
            exec: { command: ["holdfast", "probe", "live"] }
            periodSeconds: 2
            timeoutSeconds: 3
            failureThreshold: 150
          livenessProbe:
            exec: { command: ["holdfast", "probe", "live"] }
            periodSeconds: 10
            timeoutSeconds: 3
            failureThreshold: 6
          readinessProbe:
            exec: { command: ["holdfast", "probe", "ready"] }
            periodSeconds: 2
            timeoutSeconds: 3
            failureThreshold: 1
          lifecycle:
            # A drain outlives a restart, on purpose; a pod that is back takes its work again. The hook must not
            # fail: the kubelet would kill a voter that the others may be waiting for. Where there is no majority
            # for long, it goes on beside the node.
            postStart:
              exec:
                command:
                  - /bin/sh
                  - -c
                  - |
                    undrain() { holdfast cluster undrain "$((${POD_NAME##*-} + 1))" --url "$HOLDFAST_URL" --wait 5m; }
                    undrain || { (until undrain; do sleep 5; done) </dev/null >/dev/null 2>&1 & }
            # Leaderships move away, then connections are closed gently: no request fails.
            preStop:
              exec:
                command:
                  - /bin/sh
                  - -c
                  - holdfast cluster drain "$((${POD_NAME##*-} + 1))" --url "$HOLDFAST_URL" --wait 20s
          resources:
            requests: { cpu: "1", memory: 2Gi }
            limits: { memory: 4Gi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: ["ALL"] }
          volumeMounts:
            - { name: data, mountPath: /var/lib/holdfast }
            - { name: config, mountPath: /etc/holdfast, readOnly: true }
            - { name: secrets, mountPath: /run/secrets/holdfast, readOnly: true }
            - { name: peers, mountPath: /run/secrets/holdfast-peers, readOnly: true }
            - { name: tmp, mountPath: /tmp }
      volumes:
        - name: config
          configMap: { name: holdfast }
        - name: secrets
          secret: { secretName: holdfast, defaultMode: 0440 }
        - name: peers
          secret: { secretName: holdfast-peers, defaultMode: 0440 }
        - name: tmp
          emptyDir: { sizeLimit: 64Mi }
  volumeClaimTemplates:
    - metadata:
        name: data
        labels: { app.kubernetes.io/name: holdfast }
      spec:
        accessModes: ["ReadWriteOncePod"]
        resources: { requests: { storage: 50Gi } }
  persistentVolumeClaimRetentionPolicy:
    whenDeleted: Retain
    whenScaled: Retain
