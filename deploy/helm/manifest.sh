#!/usr/bin/env bash
# Prints deploy/kubernetes/holdfast.yaml. `make manifest` writes it, and `make test` checks that it is current.
set -euo pipefail
cat <<'EOF'
# Three Holdfast nodes on Kubernetes: one StatefulSet, one node per pod and zone.
#
# Create the Secrets holdfast and holdfast-peers as docs/operate/kubernetes.md describes, then:
#
#   kubectl -n holdfast apply -f deploy/kubernetes/
#
# `make manifest` generates this file from the Helm chart in deploy/helm, with its default values.
EOF
manifest=$(helm template holdfast "$(dirname "$0")/holdfast" --kube-version 1.29.0)
echo "$manifest"
