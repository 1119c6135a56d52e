rule_files: [../../../helm/waystation/alerts.yaml]
evaluation_interval: 1m
tests:
  - name: a database that stays away is an alert; a failover and a node without one are none
    interval: 1m
    input_series:
      - { series: 'waystation_store_info{job="relay", instance="a", backend="postgres", store="pg-1"}', values: 1x30 }
      - { series: 'waystation_store_info{job="relay", instance="b", backend="postgres", store="pg-1"}', values: 1x30 }
      - { series: 'waystation_store_info{job="relay", instance="c", backend="rocksdb", store="c"}', values: 1x30 }
      - { series: 'waystation_postgres_up{job="relay", instance="a"}', values: 1x3 0 1x4 0x20 }
      - { series: 'waystation_postgres_up{job="relay", instance="b"}', values: 1x3 0 1x25 }
      - { series: 'waystation_postgres_up{job="relay", instance="c"}', values: 0x30 }
      - { series: 'waystation_postgres_up{job="relay", instance="older"}', values: 0x30 }
    promql_expr_test:
      - { expr: 'ALERTS{alertstate="firing"}', eval_time: 5m, exp_samples: [] }
      - { expr: 'ALERTS{alertstate="firing"}', eval_time: 11m, exp_samples: [] }
      - expr: 'sum by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 13m
        exp_samples:
          - { labels: '{alertname="WaystationPostgresUnreachable", instance="a"}', value: 1 }

  - name: asynchronous replication is one alert for all nodes
    interval: 1m
    input_series:
      - { series: 'waystation_store_info{job="relay", instance="a", backend="postgres", store="pg-1"}', values: 1x40 }
      - { series: 'waystation_store_info{job="relay", instance="b", backend="postgres", store="pg-1"}', values: 1x40 }
      - { series: 'waystation_postgres_durability{job="relay", instance="a", level="synchronous"}', values: 1x9 0x30 }
      - { series: 'waystation_postgres_durability{job="relay", instance="a", level="asynchronous"}', values: 0x9 1x30 }
      - { series: 'waystation_postgres_durability{job="relay", instance="b", level="synchronous"}', values: 1x9 0x30 }
      - { series: 'waystation_postgres_durability{job="relay", instance="b", level="asynchronous"}', values: 0x9 1x30 }
    promql_expr_test:
      - { expr: 'ALERTS{alertstate="firing"}', eval_time: 24m, exp_samples: [] }
      - expr: 'sum by (alertname, store, level) (ALERTS{alertstate="firing"})'
        eval_time: 26m
        exp_samples:
          - { labels: '{alertname="WaystationPostgresMayLoseBlobs", store="pg-1", level="asynchronous"}', value: 1 }

  - name: a server without fsync is an alert
    interval: 1m
    input_series:
      - { series: 'waystation_store_info{job="relay", instance="a", backend="postgres", store="pg-1"}', values: 1x30 }
      - { series: 'waystation_postgres_durability{job="relay", instance="a", level="none"}', values: 1x30 }
    promql_expr_test:
      - expr: 'sum by (alertname, level) (ALERTS{alertstate="firing"})'
        eval_time: 16m
        exp_samples:
          - { labels: '{alertname="WaystationPostgresMayLoseBlobs", level="none"}', value: 1 }

  - name: a database that has lost its standby is an alert
    interval: 1m
    input_series:
      - { series: 'waystation_store_info{job="relay", instance="a", backend="postgres", store="pg-1"}', values: 1x40 }
      - { series: 'waystation_postgres_durability{job="relay", instance="a", level="synchronous"}', values: 1x9 0x30 }
      - { series: 'waystation_postgres_durability{job="relay", instance="a", level="local"}', values: 0x9 1x30 }
    promql_expr_test:
      - { expr: 'ALERTS{alertstate="firing"}', eval_time: 24m, exp_samples: [] }
      - expr: 'sum by (alertname, level) (ALERTS{alertstate="firing"})'
        eval_time: 26m
        exp_samples:
          - { labels: '{alertname="WaystationPostgresMayLoseBlobs", level="local"}', value: 1 }

  - name: a server that never had a standby is none
    interval: 1m
    input_series:
      - { series: 'waystation_store_info{job="relay", instance="a", backend="postgres", store="pg-1"}', values: 1x30 }
      - { series: 'waystation_postgres_durability{job="relay", instance="a", level="synchronous"}', values: 0x30 }
      - { series: 'waystation_postgres_durability{job="relay", instance="a", level="local"}', values: 1x30 }
    promql_expr_test:
      - { expr: 'ALERTS{alertstate="firing"}', eval_time: 30m, exp_samples: [] }

  - name: a nearly full database is one alert, beside those of nodes with their own stores
    interval: 1m
    input_series:
      - { series: 'waystation_store_info{job="relay", instance="a", backend="postgres", store="pg-1"}', values: 1x30 }
      - { series: 'waystation_store_info{job="relay", instance="b", backend="postgres", store="pg-1"}', values: 1x30 }
      - { series: 'waystation_store_info{job="relay", instance="c", backend="rocksdb", store="c"}', values: 1x30 }
      - { series: 'waystation_mailbox_bytes{job="relay", instance="a"}', values: 95x30 }
      - { series: 'waystation_mailbox_limit_bytes{job="relay", instance="a"}', values: 100x30 }
      - { series: 'waystation_mailbox_bytes{job="relay", instance="b"}', values: 95x30 }
      - { series: 'waystation_mailbox_limit_bytes{job="relay", instance="b"}', values: 100x30 }
      - { series: 'waystation_mailbox_bytes{job="relay", instance="c"}', values: 95x30 }
      - { series: 'waystation_mailbox_limit_bytes{job="relay", instance="c"}', values: 100x30 }
      - { series: 'waystation_mailbox_bytes{job="relay", instance="older"}', values: 95x30 }
      - { series: 'waystation_mailbox_limit_bytes{job="relay", instance="older"}', values: 100x30 }
    promql_expr_test:
      - { expr: 'ALERTS{alertstate="firing"}', eval_time: 14m, exp_samples: [] }
      - expr: 'sum by (alertname, store, instance) (ALERTS{alertstate="firing"})'
        eval_time: 20m
        exp_samples:
          - { labels: '{alertname="WaystationPostgresNearlyFull", store="pg-1"}', value: 1 }
          - { labels: '{alertname="WaystationStorageNearlyFull", instance="c"}', value: 1 }
          - { labels: '{alertname="WaystationStorageNearlyFull", instance="older"}', value: 1 }

  - name: the small and slow disk of a node with a database is no alert
    interval: 1m
    input_series:
      - { series: 'waystation_store_info{job="relay", instance="a", backend="postgres", store="pg-1"}', values: 1x120 }
      - { series: 'waystation_store_free_bytes{job="relay", instance="a"}', values: 200x120 }
      - { series: 'waystation_store_reserve_bytes{job="relay", instance="a"}', values: 256x120 }
      - { series: 'waystation_store_write_seconds_bucket{job="relay", instance="a", le="0.1"}', values: 0x120 }
      - { series: 'waystation_store_write_seconds_bucket{job="relay", instance="a", le="1"}', values: 0+100x120 }
      - { series: 'waystation_store_write_seconds_bucket{job="relay", instance="a", le="+Inf"}', values: 0+100x120 }
    promql_expr_test:
      - { expr: 'ALERTS{alertstate="firing"}', eval_time: 2h, exp_samples: [] }

  - name: a snapshot that is older than an hour is one alert
    interval: 1m
    input_series:
      - { series: 'waystation_store_info{job="relay", instance="a", backend="postgres", store="pg-1"}', values: 1x90 }
      - { series: 'waystation_store_info{job="relay", instance="b", backend="postgres", store="pg-1"}', values: 1x90 }
      - { series: 'waystation_postgres_oldest_snapshot_seconds{job="relay", instance="a"}', values: 0+60x90 }
      - { series: 'waystation_postgres_oldest_snapshot_seconds{job="relay", instance="b"}', values: 0+60x90 }
    promql_expr_test:
      - { expr: 'ALERTS{alertstate="firing"}', eval_time: 65m, exp_samples: [] }
      - expr: 'sum by (alertname, store) (ALERTS{alertstate="firing"})'
        eval_time: 70m
        exp_samples:
          - { labels: '{alertname="WaystationPostgresOldSnapshot", store="pg-1"}', value: 1 }

  - name: one commit in ten takes a second
    interval: 1m
    input_series:
      - { series: 'waystation_store_info{job="relay", instance="a", backend="postgres", store="pg-1"}', values: 1x30 }
      - { series: 'waystation_store_info{job="relay", instance="b", backend="postgres", store="pg-1"}', values: 1x30 }
      - { series: 'waystation_postgres_commit_seconds_bucket{job="relay", instance="a", le="0.1"}', values: 0+90x30 }
      - { series: 'waystation_postgres_commit_seconds_bucket{job="relay", instance="a", le="1"}', values: 0+100x30 }
      - { series: 'waystation_postgres_commit_seconds_bucket{job="relay", instance="a", le="+Inf"}', values: 0+100x30 }
      - { series: 'waystation_postgres_commit_seconds_bucket{job="relay", instance="b", le="0.1"}', values: 0+90x30 }
      - { series: 'waystation_postgres_commit_seconds_bucket{job="relay", instance="b", le="1"}', values: 0+100x30 }
      - { series: 'waystation_postgres_commit_seconds_bucket{job="relay", instance="b", le="+Inf"}', values: 0+100x30 }
    promql_expr_test:
      - { expr: 'ALERTS{alertstate="firing"}', eval_time: 10m, exp_samples: [] }
      - expr: 'sum by (alertname, store) (ALERTS{alertstate="firing"})'
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="WaystationPostgresSlow", store="pg-1"}', value: 1 }
