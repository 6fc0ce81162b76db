# Three Holdfast nodes on Kubernetes: one StatefulSet, one node per pod and zone.
#
# Create the Secrets holdfast and holdfast-peers as docs/operate/kubernetes.md describes, then:
#
#   kubectl -n holdfast apply -f deploy/kubernetes/
#
# `make manifest` generates this file from the Helm chart in deploy/helm, with its default values.
---
# Source: holdfast/templates/poddisruptionbudget.yaml
# A quorum requires two of the three replicas.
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
# Source: holdfast/templates/configmap.yaml
apiVersion: v1
kind: ConfigMap
metadata:
  name: holdfast
  labels: { app.kubernetes.io/name: holdfast }
data:
  node.toml: |
    # Per-pod settings come from the environment; see the StatefulSet.
    [node]
    id = 1
    data_dir = "/var/lib/holdfast/data"
    stop_deadline = "20s"

    [cluster]
    # Give each cluster its own id, here and in its peer certificates: it names the cluster's backups.
    id = "holdfast"
    secret_file = "/run/secrets/holdfast/cluster-secret"
    shards = 64
    replication = 3
    # Additional pods join through this address, authenticated with the operator token.
    join = ["holdfast:8080"]

    # Use host names, because a pod's IP address changes on restart. They are resolved for each connection.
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
    # Every device must authenticate. Generate its keys with `holdfast device keys ID --generate`.
    mode = "production"
    operator_token_file = "/run/secrets/holdfast/operator-token"
    # Encrypts device keys at rest. Keep a copy elsewhere: without it, no device can authenticate with a key.
    root_key_file = "/run/secrets/holdfast/root-key"

    [listen]
    http = "0.0.0.0:8080"
    mqtt = "0.0.0.0:1883"
    ws = "0.0.0.0:8083"
    peer = "0.0.0.0:7400"
    # Clients can connect in plaintext. Terminate TLS in front of the Service, or use the chart's TLS options.
    remote = "all"

    [tls]
    # mTLS between nodes. The environment selects each pod's certificate and key.
    peer_mode = "require"
    peer_ca_file = "/run/secrets/holdfast-peers/ca.pem"
    peer_cert_file = "/run/secrets/holdfast-peers/node-1.pem"
    peer_key_file = "/run/secrets/holdfast-peers/node-1.key"

    [limits]
    # Below the pod's memory limit, so that idle devices are evicted before the OOM killer runs. It is set because
    # most of the pod's limit is for workers. The block cache and the connection limit are derived from it.
    memory_bytes_max = 3221225472

    [log]
    format = "json"

---
# Source: holdfast/templates/services.yaml
# Headless Service for peer discovery and metrics. It also resolves pods that are not ready yet.
apiVersion: v1
kind: Service
metadata:
  name: holdfast-peers
  labels: { app.kubernetes.io/name: holdfast, app.kubernetes.io/component: peers }
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: { app.kubernetes.io/name: holdfast }
  ports:
    - { name: peer, port: 7400, targetPort: peer }
    - { name: http, port: 8080, targetPort: http }
---
# Source: holdfast/templates/services.yaml
# Service for devices and operators. It routes only to ready pods, so a draining pod gets no new connections.
apiVersion: v1
kind: Service
metadata:
  name: holdfast
  labels: { app.kubernetes.io/name: holdfast }
spec:
  selector: { app.kubernetes.io/name: holdfast }
  ports:
    - { name: http, port: 8080, targetPort: http }
    - { name: mqtt, port: 1883, targetPort: mqtt }
    - { name: ws, port: 8083, targetPort: ws }

---
# Source: holdfast/templates/statefulset.yaml
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: holdfast
  labels: { app.kubernetes.io/name: holdfast }
spec:
  serviceName: holdfast-peers
  replicas: 3
  # Start pods in parallel: a new cluster needs its first three pods before any pod can become ready.
  podManagementPolicy: Parallel
  updateStrategy:
    type: RollingUpdate
  # Give a replaced pod time to catch up before the rolling upgrade continues.
  minReadySeconds: 15
  selector:
    matchLabels: { app.kubernetes.io/name: holdfast }
  template:
    metadata:
      labels: { app.kubernetes.io/name: holdfast }
      annotations:
        # A changed configuration starts a rolling update.
        checksum/config: 8c3e20be6b5d6ae57c23682c94ccfdd072c7731435209f6205f742431b94d176
    spec:
      # Covers the drain (up to 60 s), node.stop_deadline and a margin.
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
        # Restores an empty volume while the ConfigMap holdfast-restore exists (docs/operate/backup.md).
        #
        # Keep this init container even if you never restore. While a postStart hook runs, the kubelet publishes the
        # pod's address only if one of its containers has already exited (kubernetes/kubernetes#85966). The hook
        # below waits for a quorum, which requires those addresses, so pods that start together would deadlock.
        - name: address
          image: holdfast:0.4.0
          imagePullPolicy: IfNotPresent
          resources:
            limits:
              memory: 18Gi
            requests:
              cpu: "1"
              memory: 2Gi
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
          command:
            - /bin/sh
            - -c
            - |
              [ -n "$RESTORE_TO" ] || exit 0
              export HOLDFAST_NODE_ID=$((${POD_NAME##*-} + 1))
              # Only the three initial members are restored; additional pods join them.
              [ "$HOLDFAST_NODE_ID" -le 3 ] || exit 0
              data=/var/lib/holdfast/data
              if [ -e "$data/identity" ] && [ ! -e "$data/.restoring" ]; then exit 0; fi
              exec holdfast backup restore --config /etc/holdfast/node.toml --this-node --to "$RESTORE_TO" \
                ${RESTORE_NAME:+--name "$RESTORE_NAME"} ${RESTORE_FROM:+--from "$RESTORE_FROM"} \
                ${RESTORE_RENAME_DEFAULT:+--rename-default "$RESTORE_RENAME_DEFAULT"} \
                $([ "$RESTORE_WITHOUT_UPLOADS" != true ] || echo --without-uploads)
          env:
            - name: POD_NAME
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
          envFrom:
            - configMapRef: { name: holdfast-restore, optional: true }
            - secretRef: { name: holdfast-backup, optional: true }
      containers:
        - name: holdfast
          image: holdfast:0.4.0
          imagePullPolicy: IfNotPresent
          resources:
            limits:
              memory: 18Gi
            requests:
              cpu: "1"
              memory: 2Gi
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
          # node.id names the host: the pod's ordinal plus 1. After the loss of its volume, the host rejoins as a new
          # node. `exec` ensures that signals reach the node.
          command: ["/bin/sh", "-c"]
          args:
            - |
              export HOLDFAST_NODE_ID=$((${POD_NAME##*-} + 1))
              # Without the zone label (docs/operate/kubernetes.md), each pod is a separate zone.
              export HOLDFAST_NODE_ZONE=${POD_ZONE:-zone-$HOLDFAST_NODE_ID}
              if [ -z "$POD_ZONE" ] && [ "$HOLDFAST_NODE_ID" -gt 3 ]; then
                echo '{"level":"WARN","message":"this pod lacks the label topology.kubernetes.io/zone and counts as a' \
                  'zone of its own, so one real zone may hold the majority of a shard (docs/reference/kubernetes.md)"}' >&2
              fi
              export HOLDFAST_CLUSTER_ADVERTISED_HOST=$POD_NAME.holdfast-peers
              # Once the ConfigMap has this key, pods with empty volumes never create a new cluster.
              export HOLDFAST_REJOIN_HOST_FILE=/etc/holdfast/formed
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
            # Used by the lifecycle hooks. The node itself reads the token file.
            - name: HOLDFAST_TOKEN
              valueFrom: { secretKeyRef: { name: holdfast, key: operator-token } }
          # The backup's location and keys, as HOLDFAST_BACKUP_* variables (docs/operate/backup.md).
          # Likewise the archive's, as HOLDFAST_ARCHIVE_* variables (docs/data/archive.md).
          envFrom:
            - secretRef: { name: holdfast-backup, optional: true }
            - secretRef: { name: holdfast-archive, optional: true }
          ports:
            - { name: http, containerPort: 8080 }
            - { name: mqtt, containerPort: 1883 }
            - { name: ws, containerPort: 8083 }
            - { name: peer, containerPort: 7400 }
          # The probes run `holdfast probe` inside the container, against the loopback address.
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
            # A drain persists across restarts, so undrain the node when its pod starts. The hook must not fail, or
            # the kubelet would kill a voter that the other nodes may need for a quorum. If the first attempt fails,
            # the hook keeps retrying in the background.
            postStart:
              exec:
                command:
                  - /bin/sh
                  - -c
                  - |
                    undrain() { holdfast cluster undrain "$((${POD_NAME##*-} + 1))" --url "$HOLDFAST_URL" --wait 5m; }
                    undrain || { (until undrain; do sleep 5; done) </dev/null >/dev/null 2>&1 & }
            # Transfer leaderships, then close connections gracefully, so that no request fails. The pod stops even if
            # the drain is refused.
            preStop:
              exec:
                command:
                  - /bin/sh
                  - -c
                  - |
                    drain() { holdfast cluster drain "$((${POD_NAME##*-} + 1))" --url "$HOLDFAST_URL" --wait 20s; }
                    drain || { holdfast cluster drain "$((${POD_NAME##*-} + 1))" --url "$HOLDFAST_URL" --force; }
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
