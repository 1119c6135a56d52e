rule_files: [../../../helm/waystation/alerts.yaml]
evaluation_interval: 1m
tests:
  - name: a node that was scraped before does not answer
    interval: 1m
    input_series:
      - { series: 'up{job="relay", instance="a"}', values: 1x9 0x90 }
      - { series: 'waystation_build_info{job="relay", instance="a"}', values: 1x9 stale }
    promql_expr_test:
      - { expr: 'ALERTS{alertstate="firing"}', eval_time: 14m, exp_samples: [] }
      - expr: 'sum by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 90m
        exp_samples: [{ labels: '{alertname="WaystationNodeDown", instance="a"}', value: 1 }]

  - name: three nodes start alone and meet after ten minutes, but for one
    interval: 1m
    input_series:
      - { series: 'waystation_build_info{job="relay", instance="a", cluster="c", region="eu"}', values: 1x30 }
      - { series: 'waystation_build_info{job="relay", instance="b", cluster="c", region="eu"}', values: 1x30 }
      - { series: 'waystation_build_info{job="relay", instance="c", cluster="c", region="eu"}', values: 1x30 }
      - { series: 'waystation_cluster_members{job="relay", instance="a", state="live"}', values: 1x9 3x20 }
      - { series: 'waystation_cluster_members{job="relay", instance="b", state="live"}', values: 1x9 3x20 }
      - { series: 'waystation_cluster_members{job="relay", instance="c", state="live"}', values: 1x30 }
    promql_expr_test:
      - { expr: 'ALERTS{alertstate="firing"}', eval_time: 1m, exp_samples: [] }
      - expr: 'sum by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 5m
        exp_samples: [{ labels: '{alertname="WaystationClusterIncomplete"}', value: 3 }]
      - expr: 'sum by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 20m
        exp_samples: [{ labels: '{alertname="WaystationClusterIncomplete", instance="c"}', value: 1 }]

  - name: a node that drains is missed by nobody, and itself misses nobody
    interval: 1m
    input_series:
      - { series: 'waystation_build_info{job="relay", instance="a", cluster="c", region="eu"}', values: 1x40 }
      - { series: 'waystation_build_info{job="relay", instance="b", cluster="c", region="eu"}', values: 1x40 }
      - { series: 'waystation_cluster_members{job="relay", instance="a", state="live"}', values: 1x40 }
      - { series: 'waystation_cluster_members{job="relay", instance="b", state="live"}', values: 0x40 }
      - { series: 'waystation_draining{job="relay", instance="a"}', values: 0x40 }
      - { series: 'waystation_draining{job="relay", instance="b"}', values: 1x40 }
    promql_expr_test:
      - { expr: 'ALERTS{alertstate="firing"}', eval_time: 29m, exp_samples: [] }
      - expr: 'sum by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 31m
        exp_samples: [{ labels: '{alertname="WaystationNodeDrains", instance="b"}', value: 1 }]

  - name: a node dies, and is forgotten
    interval: 1m
    input_series:
      - { series: 'waystation_cluster_members{job="relay", instance="a", state="dead"}', values: 0x5 1x60 0x10 }
      - { series: 'waystation_cluster_members{job="relay", instance="b", state="dead"}', values: 0x5 1x60 0x10 }
    promql_expr_test:
      - { expr: 'ALERTS{alertstate="firing"}', eval_time: 10m, exp_samples: [] }
      - expr: 'sum by (alertname, job) (ALERTS{alertstate="firing"})'
        eval_time: 12m
        exp_samples: [{ labels: '{alertname="WaystationNodeLost", job="relay"}', value: 1 }]
      - { expr: ALERTS, eval_time: 70m, exp_samples: [] }

  - name: a node comes back without its data, and the loss is dismissed two hours later
    interval: 1m
    input_series:
      - { series: 'waystation_data_losses{job="relay", instance="a"}', values: 0x5 1x120 0x10 }
      - { series: 'waystation_data_losses{job="relay", instance="b"}', values: 0x5 1x120 0x10 }
    promql_expr_test:
      - { expr: ALERTS, eval_time: 5m, exp_samples: [] }
      - expr: 'sum by (alertname, job) (ALERTS{alertstate="firing"})'
        eval_time: 125m
        exp_samples: [{ labels: '{alertname="WaystationDataLost", job="relay"}', value: 1 }]
      - { expr: ALERTS, eval_time: 130m, exp_samples: [] }

  - name: one of two links is missing
    interval: 1m
    input_series:
      - { series: 'waystation_cluster_members{namespace="n", pod="a", job="relay", instance="a", state="live"}', values: 3x10 }
      - { series: 'waystation_cluster_members{namespace="n", pod="b", job="relay", instance="b", state="live"}', values: 3x10 }
      - { series: 'waystation_links_up{namespace="n", pod="a", job="relay", instance="a"}', values: 2x10 }
      - { series: 'waystation_links_up{namespace="n", pod="b", job="relay", instance="b"}', values: 1x10 }
    promql_expr_test:
      - { expr: 'ALERTS{alertstate="firing"}', eval_time: 1m, exp_samples: [] }
      - expr: 'sum by (alertname, pod) (ALERTS{alertstate="firing"})'
        eval_time: 3m
        exp_samples: [{ labels: '{alertname="WaystationLinksMissing", pod="b"}', value: 1 }]

  - name: gossip with another secret is refused; lost datagrams are no alert
    interval: 1m
    input_series:
      - { series: 'waystation_gossip_rejected_total{job="relay", instance="a", reason="lost"}', values: 0+9x40 }
      - { series: 'waystation_gossip_rejected_total{job="relay", instance="a", reason="seal"}', values: 0x9 0+60x30 }
    promql_expr_test:
      - { expr: 'ALERTS{alertstate="firing"}', eval_time: 15m, exp_samples: [] }
      - expr: 'sum by (alertname, reason) (ALERTS{alertstate="firing"})'
        eval_time: 25m
        exp_samples: [{ labels: '{alertname="WaystationNodeRefused", reason="seal"}', value: 1 }]

  - name: links with another secret are refused
    interval: 1m
    input_series:
      - { series: 'waystation_peer_rejected_total{job="relay", instance="a", reason="tls"}', values: 0+6x40 }
    promql_expr_test:
      - expr: 'sum by (alertname, reason) (ALERTS{alertstate="firing"})'
        eval_time: 25m
        exp_samples: [{ labels: '{alertname="WaystationNodeRefused", reason="tls"}', value: 1 }]

  - name: links of another protocol version are refused, while gossip is not
    interval: 1m
    input_series:
      - { series: 'waystation_gossip_rejected_total{job="relay", instance="a", reason="version"}', values: 0x40 }
      - { series: 'waystation_peer_rejected_total{job="relay", instance="a", reason="version"}', values: 0+6x40 }
    promql_expr_test:
      - expr: 'sum by (alertname, reason) (ALERTS{alertstate="firing"})'
        eval_time: 25m
        exp_samples: [{ labels: '{alertname="WaystationNodeRefused", reason="version"}', value: 1 }]

  - name: an upgrade stands still
    interval: 1m
    input_series:
      - { series: 'waystation_build_info{job="relay", instance="a", cluster="c", region="eu", version="1"}', values: 1x90 }
      - { series: 'waystation_build_info{job="relay", instance="b", cluster="c", region="eu", version="2"}', values: 1x90 }
      - { series: 'waystation_build_info{job="relay", instance="c", cluster="c", region="us", version="1"}', values: 1x90 }
    promql_expr_test:
      - { expr: 'ALERTS{alertstate="firing"}', eval_time: 59m, exp_samples: [] }
      - expr: 'sum by (alertname, region) (ALERTS{alertstate="firing"})'
        eval_time: 61m
        exp_samples: [{ labels: '{alertname="WaystationVersionsDiffer", region="eu"}', value: 1 }]

  - name: b and c drain for an hour each before their upgrade, which stands still after them
    interval: 1m
    input_series:
      - { series: 'waystation_build_info{job="relay", instance="a", cluster="c", region="eu", version="1"}', values: 1x190 }
      - { series: 'waystation_build_info{job="relay", instance="b", cluster="c", region="eu", version="1"}', values: 1x59 stale }
      - { series: 'waystation_build_info{job="relay", instance="b", cluster="c", region="eu", version="2"}', values: _x61 1x130 }
      - { series: 'waystation_build_info{job="relay", instance="c", cluster="c", region="eu", version="1"}', values: 1x124 stale }
      - { series: 'waystation_build_info{job="relay", instance="c", cluster="c", region="eu", version="2"}', values: _x126 1x65 }
      - { series: 'waystation_draining{job="relay", instance="a"}', values: 0x190 }
      - { series: 'waystation_draining{job="relay", instance="b"}', values: 1x59 stale 0x130 }
      - { series: 'waystation_draining{job="relay", instance="c"}', values: 0x64 1x59 stale 0x65 }
    promql_expr_test:
      - { expr: 'ALERTS{alertname="WaystationVersionsDiffer", alertstate="firing"}', eval_time: 180m, exp_samples: [] }
      - expr: 'sum by (alertname, region) (ALERTS{alertname="WaystationVersionsDiffer", alertstate="firing"})'
        eval_time: 190m
        exp_samples: [{ labels: '{alertname="WaystationVersionsDiffer", region="eu"}', value: 1 }]

  - name: a node starts three times in a few minutes; one that starts once is no alert
    interval: 1m
    input_series:
      - { series: 'waystation_build_info{job="relay", instance="a"}', values: 1x60 }
      - { series: 'waystation_build_info{job="relay", instance="b"}', values: 1x60 }
      - { series: 'process_start_time_seconds{job="relay", instance="a"}', values: 1x9 2x2 3x2 4x50 }
      - { series: 'process_start_time_seconds{job="relay", instance="b"}', values: 1x9 2x50 }
    promql_expr_test:
      - { expr: ALERTS, eval_time: 13m, exp_samples: [] }
      - expr: 'sum by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 17m
        exp_samples: [{ labels: '{alertname="WaystationNodeRestarts", instance="a"}', value: 1 }]
      - { expr: ALERTS, eval_time: 50m, exp_samples: [] }

  - name: a node is down for two days
    interval: 1m
    input_series:
      - { series: 'up{job="relay", instance="a"}', values: 1x9 0x2900 1x20 }
      - { series: 'waystation_build_info{job="relay", instance="a"}', values: 1x9 stale }
    promql_expr_test:
      - expr: 'sum by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 47h
        exp_samples: [{ labels: '{alertname="WaystationNodeDown", instance="a"}', value: 1 }]
      - { expr: ALERTS, eval_time: 2920m, exp_samples: [] }

  - name: a node ends after a minute, and Kubernetes starts it again after five
    interval: 1m
    input_series:
      - { series: 'waystation_build_info{job="relay", instance="a"}', values: 1 stale _x4 1 stale _x4 1 stale _x4 1 stale _x4 1 stale _x4 1 stale _x4 }
      - { series: 'process_start_time_seconds{job="relay", instance="a"}', values: 1 stale _x4 2 stale _x4 3 stale _x4 4 stale _x4 5 stale _x4 6 stale _x4 }
    promql_expr_test:
      - expr: 'sum by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 34m
        exp_samples: [{ labels: '{alertname="WaystationNodeRestarts", instance="a"}', value: 1 }]

  - name: work fails on and off at two nodes of one cluster, and a link is down for two minutes in another
    interval: 1m
    input_series:
      - { series: 'waystation_problems{job="eu", instance="a", kind="service_failing"}', values: 1 0 1 0 1 0 1 0 1 0x5 }
      - { series: 'waystation_problems{job="eu", instance="b", kind="service_failing"}', values: 1 0 1 0 1 0 1 0 1 0x5 }
      - { series: 'waystation_problems{job="us", instance="c", kind="link_down"}', values: 1 1 0x12 }
    promql_expr_test:
      - { expr: 'ALERTS{alertstate="firing"}', eval_time: 4m, exp_samples: [] }
      - expr: 'sum by (alertname, job, kind) (ALERTS{alertstate="firing"})'
        eval_time: 6m
        exp_samples: [{ labels: '{alertname="WaystationProblem", job="eu", kind="service_failing"}', value: 1 }]
      - { expr: ALERTS, eval_time: 12m, exp_samples: [] }
