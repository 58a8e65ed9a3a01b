# An example configuration for Prometheus. See docs/operations/monitoring.md.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - alerts.yml

scrape_configs:
  # One job per cluster. The alert CairnNodeDown expects its name to start with "cairn".
  - job_name: cairn
    static_configs:
      # The --http-addr of every node.
      - targets: ["127.0.0.1:26434"]
