# Prometheus configuration for a Holdfast cluster. Metrics reference: docs/reference/metrics.md.
#
# `make test` checks this file with a real Prometheus that scrapes a real cluster.
global:
  # A failover takes about a second, so a longer interval would miss it.
  scrape_interval: 5s
  scrape_timeout: 4s
  evaluation_interval: 5s

rule_files:
  - alerts.yml

scrape_configs:
  # Use one job per cluster, because the alerts compare the nodes within a job.
  - job_name: holdfast
    metrics_path: /metrics
    # Scraping from another host requires a token with metrics:read. The file contains only the token, and is read
    # again for every scrape.
    authorization:
      type: Bearer
      credentials_file: token
    static_configs:
      # The default ports of `holdfast cluster up`. In production, list one address per node, or use
      # file_sd_configs, or kubernetes_sd_configs with the Service `holdfast-peers`.
      - targets:
          - 127.0.0.1:18831
          - 127.0.0.1:18841
          - 127.0.0.1:18851
