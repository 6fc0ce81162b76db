# Adds kubectl to the Holdfast image, for drills with `--kubernetes`. Put a Linux kubectl that matches your
# Kubernetes version at dist/kubectl, then:
#
#   docker build -f deploy/docker/drills.Dockerfile -t holdfast-drills:0.4.0 .

ARG BASE=holdfast:0.4.0
FROM $BASE
COPY --chmod=755 dist/kubectl /usr/local/bin/kubectl
