# Scrapes every node of docker/docker-compose.yml, including scaled ones.
global:
  scrape_interval: 5s
  evaluation_interval: 5s

rule_files: [alerts.yml]

scrape_configs:
  - job_name: dsync
    scheme: https
    # The nodes use their own CA; docs/reference/metrics.md describes how to verify their certificates.
    tls_config: &tls {insecure_skip_verify: true}
    authorization: &token {credentials_file: /etc/dsync/secrets/reader.token}
    static_configs:
      - targets: [node_lock_1:9464, node_lock_2:9464, node_lock_3:9464]
        labels: {role: lock}
      - targets: [node_queue_1:9464, node_queue_2:9464, node_queue_3:9464]
        labels: {role: queue}
      - targets: [node_cache_1:9464, node_cache_2:9464, node_cache_3:9464]
        labels: {role: cache}
  - job_name: dsync_scaled
    scheme: https
    tls_config: *tls
    authorization: *token
    dns_sd_configs:
      - names: [node_queue_scalable]
        type: A
        port: 9464
        refresh_interval: 10s
    relabel_configs:
      - target_label: role
        replacement: queue
