# Two load agents for `holdfast sim run --agents`. docs/testing/kubernetes.md shows how to create their Secrets.
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: holdfast-load
data:
  agent.toml: |
    listen = "0.0.0.0:7450"
    state_dir = "/var/lib/holdfast/agent"
    load = true

    [tls]
    ca_file = "/run/secrets/agent/ca.pem"
    cert_file = "/run/secrets/agent/agent.pem"
    key_file = "/run/secrets/agent/agent-key.pem"
---
# Gives each pod the name holdfast-load-INDEX.holdfast-load.
apiVersion: v1
kind: Service
metadata:
  name: holdfast-load
spec:
  clusterIP: None
  selector: { app.kubernetes.io/name: holdfast-load }
  ports:
    - { name: agent, port: 7450 }
---
apiVersion: batch/v1
kind: Job
metadata:
  name: holdfast-load
spec:
  completionMode: Indexed
  # For more agents, raise both numbers and add their Secrets to the volume `certificates`.
  completions: 2
  parallelism: 2
  # Agents run until they are stopped. Raise this limit for a soak test.
  activeDeadlineSeconds: 14400
  ttlSecondsAfterFinished: 600
  template:
    metadata:
      labels: { app.kubernetes.io/name: holdfast-load }
    spec:
      subdomain: holdfast-load
      restartPolicy: Never
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        seccompProfile: { type: RuntimeDefault }
      # An agent on a node's host would compete with the node for CPU.
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: { app.kubernetes.io/name: holdfast }
      containers:
        - name: agent
          image: holdfast:0.4.0
          imagePullPolicy: IfNotPresent
          args: [agent, run, --config, /etc/holdfast/agent.toml]
          ports:
            - { name: agent, containerPort: 7450 }
          resources:
            requests: { cpu: "1", memory: 512Mi }
            limits: { memory: 2Gi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: ["ALL"] }
          volumeMounts:
            - { name: config, mountPath: /etc/holdfast, readOnly: true }
            - { name: certificates, mountPath: /run/secrets/agent, subPathExpr: $(JOB_COMPLETION_INDEX), readOnly: true }
            - { name: state, mountPath: /var/lib/holdfast }
      volumes:
        - name: config
          configMap: { name: holdfast-load }
        - name: state
          emptyDir: { sizeLimit: 20Gi }
        - name: certificates
          projected:
            defaultMode: 0440
            sources:
              - secret:
                  name: holdfast-load-0
                  items:
                    - { key: ca.pem, path: 0/ca.pem }
                    - { key: agent.pem, path: 0/agent.pem }
                    - { key: agent-key.pem, path: 0/agent-key.pem }
              - secret:
                  name: holdfast-load-1
                  items:
                    - { key: ca.pem, path: 1/ca.pem }
                    - { key: agent.pem, path: 1/agent.pem }
                    - { key: agent-key.pem, path: 1/agent-key.pem }
