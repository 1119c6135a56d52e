rule_files: [../../../helm/waystation/alerts.yaml]
evaluation_interval: 1m
tests:
  - name: an outage of one database is an alert at its nodes only
    interval: 1m
    input_series:
      - { series: 'waystation_store_info{job="relay", instance="a", backend="postgres", store="pg-1"}', values: 1x40 }
      - { series: 'waystation_store_info{job="relay", instance="b", backend="postgres", store="pg-1"}', values: 1x40 }
      - { series: 'waystation_store_info{job="relay", instance="c", backend="postgres", store="pg-2"}', values: 1x40 }
      - { series: 'waystation_store_info{job="relay", instance="d", backend="postgres", store="pg-2"}', values: 1x40 }
      - { series: 'waystation_postgres_up{job="relay", instance="a"}', values: 1x40 }
      - { series: 'waystation_postgres_up{job="relay", instance="b"}', values: 1x40 }
      - { series: 'waystation_postgres_up{job="relay", instance="c"}', values: 1x9 0x30 }
      - { series: 'waystation_postgres_up{job="relay", instance="d"}', values: 1x9 0x30 }
    promql_expr_test:
      - expr: 'sum by (alertname, store) (ALERTS{alertstate="firing"})'
        eval_time: 30m
        exp_samples:
          - { labels: '{alertname="WaystationPostgresUnreachable", store="pg-2"}', value: 2 }

  - name: a database that never had a standby is no alert beside one that has
    interval: 1m
    input_series:
      - { series: 'waystation_store_info{job="relay", instance="a", backend="postgres", store="pg-1"}', values: 1x40 }
      - { series: 'waystation_store_info{job="relay", instance="b", backend="postgres", store="pg-1"}', values: 1x40 }
      - { series: 'waystation_store_info{job="relay", instance="c", backend="postgres", store="pg-2"}', values: 1x40 }
      - { series: 'waystation_store_info{job="relay", instance="d", backend="postgres", store="pg-2"}', values: 1x40 }
      - { series: 'waystation_postgres_durability{job="relay", instance="a", level="synchronous"}', values: 1x40 }
      - { series: 'waystation_postgres_durability{job="relay", instance="c", level="synchronous"}', values: 0x40 }
      - { series: 'waystation_postgres_durability{job="relay", instance="c", level="local"}', values: 1x40 }
    promql_expr_test:
      - expr: 'sum by (alertname, store) (ALERTS{alertstate="firing"})'
        eval_time: 30m
        exp_samples: []

  - name: a lost standby is an alert for its own database, also if only a node that is gone has seen it
    interval: 1m
    input_series:
      - { series: 'waystation_store_info{job="relay", instance="a", backend="postgres", store="pg-1"}', values: 1x40 }
      - { series: 'waystation_store_info{job="relay", instance="b", backend="postgres", store="pg-1"}', values: 1x40 }
      - { series: 'waystation_store_info{job="relay", instance="c", backend="postgres", store="pg-2"}', values: 1x40 }
      - { series: 'waystation_store_info{job="relay", instance="d", backend="postgres", store="pg-2"}', values: 1x40 }
      - { series: 'waystation_postgres_durability{job="relay", instance="a", level="local"}', values: 1x40 }
      - { series: 'waystation_postgres_durability{job="relay", instance="c", level="synchronous"}', values: 1x9 stale }
      - { series: 'waystation_postgres_durability{job="relay", instance="d", level="local"}', values: _x10 1x30 }
    promql_expr_test:
      - expr: 'sum by (alertname, store) (ALERTS{alertstate="firing"})'
        eval_time: 30m
        exp_samples:
          - { labels: '{alertname="WaystationPostgresMayLoseBlobs", store="pg-2"}', value: 1 }

  - name: each database is measured against its own quota
    interval: 1m
    input_series:
      - { series: 'waystation_store_info{job="relay", instance="a", backend="postgres", store="pg-1"}', values: 1x40 }
      - { series: 'waystation_store_info{job="relay", instance="b", backend="postgres", store="pg-1"}', values: 1x40 }
      - { series: 'waystation_store_info{job="relay", instance="c", backend="postgres", store="pg-2"}', values: 1x40 }
      - { series: 'waystation_store_info{job="relay", instance="d", backend="postgres", store="pg-2"}', values: 1x40 }
      - { series: 'waystation_mailbox_bytes{job="relay", instance="a"}', values: 95x40 }
      - { series: 'waystation_mailbox_limit_bytes{job="relay", instance="a"}', values: 100x40 }
      - { series: 'waystation_mailbox_bytes{job="relay", instance="b"}', values: 95x40 }
      - { series: 'waystation_mailbox_limit_bytes{job="relay", instance="b"}', values: 100x40 }
      - { series: 'waystation_mailbox_bytes{job="relay", instance="c"}', values: 95x40 }
      - { series: 'waystation_mailbox_limit_bytes{job="relay", instance="c"}', values: 1000x40 }
      - { series: 'waystation_mailbox_bytes{job="relay", instance="d"}', values: 95x40 }
      - { series: 'waystation_mailbox_limit_bytes{job="relay", instance="d"}', values: 1000x40 }
    promql_expr_test:
      - expr: 'sum by (alertname, store) (ALERTS{alertstate="firing"})'
        eval_time: 30m
        exp_samples:
          - { labels: '{alertname="WaystationPostgresNearlyFull", store="pg-1"}', value: 1 }

  - name: a fast database does not hide a slow one
    interval: 1m
    input_series:
      - { series: 'waystation_store_info{job="relay", instance="a", backend="postgres", store="pg-1"}', values: 1x40 }
      - { series: 'waystation_store_info{job="relay", instance="b", backend="postgres", store="pg-1"}', values: 1x40 }
      - { series: 'waystation_store_info{job="relay", instance="c", backend="postgres", store="pg-2"}', values: 1x40 }
      - { series: 'waystation_store_info{job="relay", instance="d", backend="postgres", store="pg-2"}', values: 1x40 }
      - { series: 'waystation_postgres_commit_seconds_bucket{job="relay", instance="a", le="0.1"}', values: 0+9000x40 }
      - { series: 'waystation_postgres_commit_seconds_bucket{job="relay", instance="a", le="1"}', values: 0+9000x40 }
      - { series: 'waystation_postgres_commit_seconds_bucket{job="relay", instance="a", le="+Inf"}', values: 0+9000x40 }
      - { series: 'waystation_postgres_commit_seconds_bucket{job="relay", instance="c", le="0.1"}', values: 0+90x40 }
      - { series: 'waystation_postgres_commit_seconds_bucket{job="relay", instance="c", le="1"}', values: 0+100x40 }
      - { series: 'waystation_postgres_commit_seconds_bucket{job="relay", instance="c", le="+Inf"}', values: 0+100x40 }
    promql_expr_test:
      - expr: 'sum by (alertname, store) (ALERTS{alertstate="firing"})'
        eval_time: 30m
        exp_samples:
          - { labels: '{alertname="WaystationPostgresSlow", store="pg-2"}', value: 1 }
