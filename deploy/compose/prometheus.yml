global:
  scrape_interval: 5s
  evaluation_interval: 5s

rule_files: [/etc/prometheus/alerts.yaml]

scrape_configs:
  - job_name: waystation
    static_configs:
      - targets: ["eu-1:9090", "eu-2:9090", "eu-3:9090"]
        labels: {namespace: eu}
      - targets: ["us-1:9090", "us-2:9090"]
        labels: {namespace: us}
    relabel_configs:
      # The dashboards tell nodes apart by the label that Kubernetes gives them.
      - source_labels: [__address__]
        regex: (.+):.+
        target_label: pod
