apiVersion: v2
name: holdfast
description: Self-hosted IoT fleet platform, replicated with Raft
type: application
version: 0.4.0
appVersion: 0.4.0
kubeVersion: ">=1.29.0-0"
