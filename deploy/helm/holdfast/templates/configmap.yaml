{{- $name := include "holdfast.name" . }}
{{- $listeners := include "holdfast.listeners" . | fromYaml -}}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  labels: {{ include "holdfast.labels" . }}
data:
  {{- $ready := dig "status" "readyReplicas" 0 (lookup "apps/v1" "StatefulSet" .Release.Namespace $name) }}
  {{- if or $ready (hasKey (dig "data" dict (lookup "v1" "ConfigMap" .Release.Namespace $name)) "formed") }}
  formed: ""
  {{- end }}
  node.toml: |
    # Per-pod settings come from the environment; see the StatefulSet.
    [node]
    id = 1
    data_dir = "/var/lib/holdfast/data"
    stop_deadline = "20s"

    [cluster]
    # Give each cluster its own id, here and in its peer certificates: it names the cluster's backups.
    id = {{ quote .Values.cluster.id }}
    secret_file = "/run/secrets/holdfast/cluster-secret"
    shards = {{ .Values.cluster.shards }}
    replication = 3
    # Additional pods join through this address, authenticated with the operator token.
    {{- if .Values.tls.enabled }}
    join = ["https://{{ include "holdfast.serverName" . }}:8443"]
    {{- else }}
    join = ["{{ $name }}:8080"]
    {{- end }}

    # Use host names, because a pod's IP address changes on restart. They are resolved for each connection.
    {{- range until 3 }}
    [[cluster.members]]
    id = {{ add1 . }}
    peer = "{{ $name }}-{{ . }}.{{ $name }}-peers:7400"
    mqtt = "{{ $name }}-{{ . }}.{{ $name }}-peers:1883"
    http = "{{ $name }}-{{ . }}.{{ $name }}-peers:8080"
    zone = "zone-{{ add1 . }}"
{{ end }}
    [security]
    # Every device must authenticate. Generate its keys with `holdfast device keys ID --generate`.
    mode = "production"
    operator_token_file = "/run/secrets/holdfast/operator-token"
    # Encrypts device keys at rest. Keep a copy elsewhere: without it, no device can authenticate with a key.
    root_key_file = "/run/secrets/holdfast/root-key"

    [listen]
    {{- range $listener, $port := $listeners }}
    {{ $listener }} = "0.0.0.0:{{ $port }}"
    {{- end }}
    peer = "0.0.0.0:7400"
    {{- if $listeners.http }}
    # Clients can connect in plaintext. Terminate TLS in front of the Service, or use the chart's TLS options.
    remote = "all"
    {{- else }}
    mqtt = "127.0.0.1:1883"
    http = "127.0.0.1:8080"
    remote = "tls"
    {{- end }}

    [tls]
    {{- if .Values.tls.enabled }}
    cert_file = "/run/secrets/holdfast-tls/tls.crt"
    key_file = "/run/secrets/holdfast-tls/tls.key"
    {{- end }}
    # mTLS between nodes. The environment selects each pod's certificate and key.
    peer_mode = "require"
    peer_ca_file = "/run/secrets/holdfast-peers/ca.pem"
    peer_cert_file = "/run/secrets/holdfast-peers/node-1.pem"
    peer_key_file = "/run/secrets/holdfast-peers/node-1.key"

    [limits]
    # Below the pod's memory limit, so that idle devices are evicted before the OOM killer runs. It is set because
    # most of the pod's limit is for workers. The block cache and the connection limit are derived from it.
    memory_bytes_max = {{ int64 .Values.memoryBytesMax }}

    [log]
    format = "json"
    {{- if or .Values.proxy.protocolNetworks .Values.proxy.forwardedNetworks }}

    [proxy]
    {{- range $key, $list := .Values.proxy }}
    {{- if $list }}
    {{ snakecase $key }} = {{ toJson $list }}
    {{- end }}
    {{- end }}
    {{- end }}
    {{- with .Values.extraConfig }}{{ trim . | nindent 4 }}{{ end }}
