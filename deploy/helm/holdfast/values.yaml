# See docs/operate/kubernetes.md. NAME is the release's name, followed by "-holdfast" unless it contains that word.

image:
  repository: holdfast
  # Defaults to the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

# The first three pods create the cluster, and further pods join it.
replicas: 3
# To lower replicas, run `holdfast cluster remove` for the last pods, and repeat the new number here.
confirmScaleDownTo: 0
# Allows an upgrade while a pod is not ready, at the risk of an outage.
allowUnreadyPods: false

# Neither value can change after the installation.
cluster:
  # Names the cluster's backups, and is part of its peer certificates. Give each cluster its own.
  id: holdfast
  shards: 64

# Existing Secret with operator-token, cluster-secret and root-key. Defaults to NAME.
secretName: ""
# Existing Secret with ca.pem, node-N.pem and node-N.key, unless cert-manager issues them. Defaults to NAME-peers.
peerSecretName: ""

# TLS for devices and operators. Traffic between nodes always uses mutual TLS.
tls:
  enabled: false
  # Secret with tls.crt and tls.key. Defaults to NAME-tls.
  secretName: ""
  # Keeps the plaintext ports open, for example while clients move to TLS.
  allowPlaintext: false
  # A name in the certificate, for Prometheus and joining pods. Its port 8443 must lead to the Service. Defaults to NAME.
  serverName: ""
  # Secret whose ca.crt they trust. Defaults to secretName.
  caSecretName: ""

certManager:
  enabled: false
  # Issues the peer certificates from a CA of this release. Set it to false for a cluster that has peer certificates.
  peers: true
  # Issuer of the certificate for clients, such as { kind: ClusterIssuer, name: acme }. Defaults to the release's CA.
  issuerRef: {}
  # Names that clients connect to. The release's CA adds the names of the Service.
  dnsNames: []

service:
  type: ClusterIP
  annotations: {}
  externalTrafficPolicy: ""
  loadBalancerSourceRanges: []
# Further keys of [listen] and their ports, such as { amqps: 5671 }.
extraListeners: {}

# Load balancers that pass on the client's address (docs/operate/load-balancers.md).
proxy:
  # Connections from these networks must start with a PROXY header.
  protocolNetworks: []
  # Defaults to all client listeners. Omit http and https if Prometheus or the pods are in protocolNetworks.
  protocolListeners: []
  # X-Forwarded-For is accepted from these networks.
  forwardedNetworks: []
  forwardedListeners: []

serviceMonitor:
  enabled: false
  # Secret whose key `token` has the scope metrics:read. Defaults to NAME-metrics.
  tokenSecretName: ""
  # The job that the shipped alerts select.
  job: holdfast
  interval: 5s
  labels: {}

# "required" leaves a pod pending if it cannot be placed; "preferred" places it anyway.
spread:
  hosts: required
  zones: preferred
nodeSelector: {}
tolerations: []
priorityClassName: ""

# Allows one unavailable pod, because any two pods may hold the majority of a shard.
podDisruptionBudget:
  enabled: true
# Time for a replaced pod to catch up before a rolling update continues.
minReadySeconds: 15

# Kubernetes rejects changes to these values after the installation.
persistence:
  size: 50Gi
  storageClassName: ""
  # Use ReadWriteOnce for a volume without a CSI driver.
  accessMode: ReadWriteOncePod

# The limit covers the node, 6 GiB of archive workers, and SQL workers, which take up to half of it
# (docs/reference/packages.md).
resources:
  requests: { cpu: "1", memory: 2Gi }
  limits: { memory: 18Gi }
# limits.memory_bytes_max of the node, without its workers. Keep it below the memory limit.
memoryBytesMax: 3221225472

# Further sections of node.toml. For keys of the sections that the chart writes, use variables in extraEnv.
extraConfig: ""
extraEnv: []
extraVolumes: []
extraVolumeMounts: []
podAnnotations: {}
# An existing account, for example for workload identity. The pods need no access to the Kubernetes API.
serviceAccountName: ""
