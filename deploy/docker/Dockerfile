# Container image for one Holdfast node, built from the Debian package, which includes holdfast-worker.
#
#   make package
#   docker build -f deploy/docker/Dockerfile -t holdfast:0.4.0 .
#   docker run --rm --network host -v holdfast:/var/lib/holdfast -v ./node-1:/etc/holdfast:ro holdfast:0.4.0
#
# `make soak` builds and runs the image with Podman. See docs/start/install.md.
#
# To use published ports instead of the host network, listen on 0.0.0.0 and set listen.remote. Peers connect to the
# address in cluster.members, which can be a container name.

ARG BASE=debian:trixie-slim
FROM $BASE
# Object stores, identity providers and webhooks need ca-certificates, which the base lacks.
# Create the user before installing the package, so that its uid is the same on every host.
# hadolint ignore=DL3008
RUN --mount=type=bind,source=dist,target=/dist \
    groupadd --gid 10001 holdfast \
 && useradd --uid 10001 --gid 10001 --no-create-home --home-dir /var/lib/holdfast --shell /usr/sbin/nologin holdfast \
 && apt-get update \
 && apt-get install -y --no-install-recommends ca-certificates tzdata /dist/holdfast_*_"$(dpkg --print-architecture)".deb \
 && rm -rf /var/lib/apt/lists/*

# A numeric user lets Kubernetes verify runAsNonRoot.
USER 10001:10001
WORKDIR /var/lib/holdfast
ENV HOLDFAST_NODE_DATA_DIR=/var/lib/holdfast/data \
    HOLDFAST_LOG_FORMAT=json
VOLUME ["/var/lib/holdfast"]
# MQTT, HTTP and MQTT over WebSocket, the same over TLS, and peers.
EXPOSE 1883 8080 8083 8883 8443 8084 7400
# SIGTERM starts a graceful shutdown that takes up to node.stop_deadline. Allow more time: `docker stop -t 30`.
STOPSIGNAL SIGTERM
# Check liveness, not readiness: a node must not be restarted because a shard has no leader.
HEALTHCHECK --interval=10s --timeout=3s --start-period=60s --retries=3 \
    CMD ["holdfast", "probe", "--url", "http://127.0.0.1:8080", "live"]
ENTRYPOINT ["holdfast"]
CMD ["node", "--config", "/etc/holdfast/node.toml"]
