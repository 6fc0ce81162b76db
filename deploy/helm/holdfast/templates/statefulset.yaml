{{- $name := include "holdfast.name" . }}
{{- $labels := include "holdfast.labels" . }}
{{- $secret := .Values.secretName | default $name -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{ $labels }}
spec:
  serviceName: {{ $name }}-peers
  replicas: {{ .Values.replicas }}
  # Start pods in parallel: a new cluster needs its first three pods before any pod can become ready.
  podManagementPolicy: Parallel
  updateStrategy:
    type: RollingUpdate
  # Give a replaced pod time to catch up before the rolling upgrade continues.
  minReadySeconds: {{ .Values.minReadySeconds }}
  selector:
    matchLabels: {{ $labels }}
  template:
    metadata:
      labels: {{ $labels }}
      annotations:
        # A changed configuration starts a rolling update.
        checksum/config: {{ get (include (print .Template.BasePath "/configmap.yaml") . | fromYaml).data "node.toml" | sha256sum }}
        {{- with .Values.podAnnotations }}{{ toYaml . | nindent 8 }}{{ end }}
    spec:
      {{- range $field, $value := pick .Values "imagePullSecrets" "nodeSelector" "priorityClassName" "serviceAccountName" "tolerations" }}
      {{- if $value }}
      {{ $field }}: {{ toJson $value }}
      {{- end }}
      {{- end }}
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
          {{- if eq .Values.spread.hosts "required" }}
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {{ $labels }}
          {{- else }}
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {{ $labels }}
          {{- end }}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          {{- if eq .Values.spread.zones "required" }}
          whenUnsatisfiable: DoNotSchedule
          minDomains: 3
          {{- else }}
          whenUnsatisfiable: ScheduleAnyway
          {{- end }}
          labelSelector:
            matchLabels: {{ $labels }}
      initContainers:
        # Restores an empty volume while the ConfigMap {{ $name }}-restore exists (docs/operate/backup.md).
        #
        # Keep this init container even if you never restore. While a postStart hook runs, the kubelet publishes the
        # pod's address only if one of its containers has already exited (kubernetes/kubernetes#85966). The hook
        # below waits for a quorum, which requires those addresses, so pods that start together would deadlock.
        - name: address
          {{- include "holdfast.container" . | nindent 10 }}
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
            {{- with .Values.extraEnv }}{{ toYaml . | nindent 12 }}{{ end }}
          envFrom:
            - configMapRef: { name: {{ $name }}-restore, optional: true }
            - secretRef: { name: {{ $name }}-backup, optional: true }
      containers:
        - name: holdfast
          {{- include "holdfast.container" . | nindent 10 }}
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
              export HOLDFAST_CLUSTER_ADVERTISED_HOST=$POD_NAME.{{ $name }}-peers
              # Once the ConfigMap has this key, pods with empty volumes never create a new cluster.
              export HOLDFAST_REJOIN_HOST_FILE=/etc/holdfast/formed
              export HOLDFAST_TLS_PEER_CERT_FILE=/run/secrets/holdfast-peers/node-$HOLDFAST_NODE_ID.pem
              export HOLDFAST_TLS_PEER_KEY_FILE=/run/secrets/holdfast-peers/node-$HOLDFAST_NODE_ID.key
              {{- if .Values.tls.enabled }}
              [ "$HOLDFAST_NODE_ID" -le 3 ] || export HOLDFAST_CLUSTER_JOIN_CA_FILE=/run/secrets/holdfast-tls/ca.crt
              {{- end }}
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
              valueFrom: { secretKeyRef: { name: {{ $secret }}, key: operator-token } }
            {{- with .Values.extraEnv }}{{ toYaml . | nindent 12 }}{{ end }}
          # The backup's location and keys, as HOLDFAST_BACKUP_* variables (docs/operate/backup.md).
          # Likewise the archive's, as HOLDFAST_ARCHIVE_* variables (docs/data/archive.md).
          envFrom:
            - secretRef: { name: {{ $name }}-backup, optional: true }
            - secretRef: { name: {{ $name }}-archive, optional: true }
          ports:
            {{- range $listener, $port := include "holdfast.listeners" . | fromYaml }}
            - { name: {{ kebabcase $listener }}, containerPort: {{ $port }} }
            {{- end }}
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
          configMap: { name: {{ $name }} }
        - name: secrets
          secret: { secretName: {{ $secret }}, defaultMode: 0440 }
        - name: peers
          {{- if and .Values.certManager.enabled .Values.certManager.peers }}
          projected:
            defaultMode: 0440
            sources:
              - secret:
                  name: {{ $name }}-peer-0
                  items: [{ key: ca.crt, path: ca.pem }]
              {{- range until (int .Values.replicas) }}
              - secret:
                  name: {{ $name }}-peer-{{ . }}
                  items: [{ key: tls.crt, path: node-{{ add1 . }}.pem }, { key: tls.key, path: node-{{ add1 . }}.key }]
              {{- end }}
          {{- else }}
          secret: { secretName: {{ .Values.peerSecretName | default (print $name "-peers") }}, defaultMode: 0440 }
          {{- end }}
        {{- if .Values.tls.enabled }}
        - name: tls
          projected:
            defaultMode: 0440
            sources:
              - secret:
                  name: {{ include "holdfast.tlsSecret" . }}
                  items: [{ key: tls.crt, path: tls.crt }, { key: tls.key, path: tls.key }]
              # Only joining pods need it.
              - secret:
                  name: {{ include "holdfast.caSecret" . }}
                  items: [{ key: ca.crt, path: ca.crt }]
                  optional: true
        {{- end }}
        - name: tmp
          emptyDir: { sizeLimit: 64Mi }
        {{- with .Values.extraVolumes }}{{ toYaml . | nindent 8 }}{{ end }}
  volumeClaimTemplates:
    - metadata:
        name: data
        labels: {{ $labels }}
      spec:
        accessModes: [{{ quote .Values.persistence.accessMode }}]
        {{- with .Values.persistence.storageClassName }}
        storageClassName: {{ . }}
        {{- end }}
        resources: { requests: { storage: {{ .Values.persistence.size }} } }
  persistentVolumeClaimRetentionPolicy:
    whenDeleted: Retain
    whenScaled: Retain
