# Alerts on Waystation: a rules file that Prometheus loads as it is. docs/alerts.md lists them.
#
# Several clusters may be in one Prometheus. They are told apart by the namespace and job of their targets, and by the
# cluster and region of waystation_build_info. Labels that do not exist, such as namespace outside of Kubernetes, match
# as empty ones.
#
# Nodes with one database report the same store, which waystation_store_info names, and raise one alert for it.
groups:
  - name: waystation-cluster
    rules:
      # The alert itself still knows a node that has been down for more than a day.
      - alert: WaystationNodeDown
        expr: |
          up == 0
            and on (namespace, pod, job, instance) (
              present_over_time(waystation_build_info[1d])
                or on (namespace, pod, job, instance) ALERTS{alertname="WaystationNodeDown"}
            )
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: Prometheus cannot scrape a node
          description: >-
            {{ or $labels.pod $labels.instance }} of job {{ $labels.job }} has not been scraped for 5 minutes. Clients
            can use the other nodes, but blobs on this node's disk are not delivered until it is back.
          action: >-
            Read the end of the node's log. If the node is running, check that Prometheus can reach its port and sends
            `RELAY_METRICS_TOKEN`, if you have set one.

      - alert: WaystationClusterIncomplete
        expr: |
          (
            waystation_cluster_members{state="live"}
              * on (namespace, pod, job, instance) group_left (cluster, region) waystation_build_info
            unless on (namespace, pod, job, instance) waystation_draining == 1
          )
            < on (namespace, job, cluster, region) group_left ()
          count by (namespace, job, cluster, region) (
            waystation_build_info unless on (namespace, pod, job, instance) waystation_draining == 1
          )
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: A node does not see all nodes of its cluster
          description: >-
            {{ or $labels.pod $labels.instance }} sees {{ $value }} nodes including itself, but Prometheus scrapes more
            in cluster {{ $labels.cluster }} of region {{ $labels.region }}. Its clients cannot reach vaults, mailboxes
            and libp2p peers on the missing nodes.
          action: >-
            Run `waystation admin members` to find out which nodes are missing. Compare their `RELAY_CLUSTER_ID`,
            `RELAY_CLUSTER_SEEDS` and cluster secret, and allow UDP to `RELAY_GOSSIP_ADDR`. If one job scrapes separate
            clusters, give each its own `RELAY_CLUSTER_ID`.

      - alert: WaystationNodeLost
        expr: max by (namespace, job) (waystation_cluster_members{state="dead"}) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: A node has disappeared from its cluster
          description: >-
            In job {{ $labels.job }}, {{ $value }} node(s) stopped responding without a clean shutdown. Blobs on their
            disks are not delivered until they are back.
          action: >-
            Restart the node with its data directory. If it is gone for good, run `waystation admin dismiss NODE`. This
            alert clears an hour after the node died, but a node that held blobs stays on the list of problems until it
            returns, you dismiss it or its blobs expire.

      - alert: WaystationDataLost
        expr: max by (namespace, job) (waystation_data_losses) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: A node has lost data
          description: >-
            Nodes of job {{ $labels.job }} have come back without their data, or have found damaged files. Blobs that
            were stored there are not delivered. Losses that nobody has dismissed: {{ $value }}.
          action: >-
            Find the node with `waystation admin status`. Restart it with its original data directory, or restore its
            backup. To accept the loss, run `waystation admin dismiss NODE`.

      # Work that fails for few clients is listed with gaps, and a failed order has a slower alert of its own.
      - alert: WaystationProblem
        expr: |
          max by (namespace, job, kind) (max_over_time(waystation_problems{kind!="certificate_order_failed"}[2m])) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: A node has been reporting a problem for 5 minutes
          description: >-
            Nodes of job {{ $labels.job }} report the problem `{{ $labels.kind }}`.
          action: >-
            Run `waystation admin status` on any node. It shows the affected nodes, the cause and what to do.

      - alert: WaystationLinksMissing
        expr: |
          waystation_links_up
            < on (namespace, pod, job, instance)
          waystation_cluster_members{state="live"} - 1
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: A node cannot connect to another live node
          description: >-
            {{ or $labels.pod $labels.instance }} is connected to only {{ $value }} of the other live nodes. Requests to
            vaults on the remaining nodes fail with `RELAY_UNAVAILABLE`.
          action: >-
            Allow TCP to `RELAY_GRPC_ADDR` between the nodes, and check that each node's `RELAY_ADVERTISE_HOST` is
            reachable from the others.

      # With one comparison for both, `or` would hide refused links behind a gossip counter of that reason that stays 0.
      - alert: WaystationNodeRefused
        expr: |
          sum by (namespace, job, reason) (
            rate(waystation_gossip_rejected_total{reason=~"seal|version|cluster_id"}[5m]) > 0
              or rate(waystation_peer_rejected_total[5m]) > 0
          )
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: A cluster refuses nodes that try to join
          description: >-
            Nodes of job {{ $labels.job }} are refusing other nodes (reason: `{{ $labels.reason }}`). A refused node
            serves its clients on its own.
          action: >-
            If the reason is `seal` or `tls`, give all nodes the same cluster secret. For `version`, finish the upgrade.
            For `cluster_id`, remove seeds that point to another cluster. The refusing nodes log the details.

      # A rolling upgrade takes many hours if nodes drain for long, one after the other.
      - alert: WaystationVersionsDiffer
        expr: |
          count by (namespace, job, cluster, region) (
            count by (namespace, job, cluster, region, version) (waystation_build_info)
          ) > 1
            unless on (namespace, job, cluster, region) (
              waystation_build_info and on (namespace, pod, job, instance) waystation_draining == 1
            )
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: Nodes of one cluster run different versions
          description: >-
            Cluster {{ $labels.cluster }} in region {{ $labels.region }} has run {{ $value }} versions for an hour, and
            no node was draining.
          action: Finish the rolling upgrade, or roll it back. `waystation admin members` prints each node's version.

      - alert: WaystationNodeDrains
        expr: waystation_draining == 1
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: A node has been draining for a long time
          description: >-
            {{ or $labels.pod $labels.instance }} has been refusing new clients for 30 minutes, but has not exited.
          action: >-
            The node's log says what it is waiting for. To put it back into service, run
            `waystation admin --addr ADDRESS undrain` with its admin address. A drain started by a signal cannot be
            undone.

      # Kubernetes waits for up to 5 minutes before it starts a container again, and the node is not scraped meanwhile.
      - alert: WaystationNodeRestarts
        expr: |
          changes(process_start_time_seconds[30m]) > 2
            and on (namespace, pod, job, instance) present_over_time(waystation_build_info[30m])
        labels:
          severity: critical
        annotations:
          summary: A node keeps restarting
          description: >-
            {{ or $labels.pod $labels.instance }} has started {{ $value }} times in 30 minutes.
          action: >-
            Read the log from just before the last exit. Exit code 64 means an invalid configuration. In a container,
            137 usually means that the memory limit is too low or a liveness probe failed.

  - name: waystation-clients
    rules:
      - alert: WaystationClientsTurnedAway
        expr: |
          sum by (namespace, pod, job, instance, reason) (
            rate(waystation_edge_refused_total{reason=~"connections|accept_error"}[5m])
          ) > 0
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: A node is full and turns clients away
          description: >-
            {{ or $labels.pod $labels.instance }} has been refusing connections for 5 minutes (reason:
            `{{ $labels.reason }}`).
          action: >-
            If the reason is `connections`, raise `RELAY_MAX_CONNECTIONS` or add nodes. For `accept_error`, raise the
            limit of open files.

      - alert: WaystationRequestsFail
        expr: |
          sum by (namespace, job) (rate(waystation_vault_errors_total{reason="RELAY_UNAVAILABLE"}[5m]))
            > 0.05 *
          sum by (namespace, job) (rate(waystation_vault_accepted_total[5m]))
        for: 10m
        labels:
          severity: critical
        annotations:
          summary: Agents are told that vaults cannot be reached
          description: >-
            Nodes of job {{ $labels.job }} answer {{ $value | humanize }} requests a second with `RELAY_UNAVAILABLE`,
            more than 5 % of those that they accept.
          action: >-
            Check first for alerts about missing links or nodes. If there are none, a node may have run out of memory
            for requests: compare `waystation_vault_record_bytes` with `RELAY_VAULT_RECORDS_BYTES`.

      # Strangers have no token, and a device that wakes has an expired one, so neither counts.
      - alert: WaystationTokensRefused
        expr: |
          sum by (namespace, job, reason) (
            rate(waystation_auth_refused_total{reason=~"token_.*", reason!~"token_missing|token_expired"}[5m])
          )
            > on (namespace, job) group_left ()
          clamp_min(sum by (namespace, job) (rate(waystation_auth_admitted_total[5m])), 0.1)
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: Most tokens are refused as invalid
          description: >-
            Nodes of job {{ $labels.job }} refuse {{ $value | humanize }} tokens a second with `{{ $labels.reason }}`.
          action: >-
            If your users cannot connect, pipe one of their tokens into `waystation token check` on a node, which says
            why it is refused. If they can, somebody may be guessing tokens.

      # Clients choose their push service, so some pushes always fail. Rejections have a lower threshold, because a
      # service that rejects everything may have only a small share of the devices.
      - alert: WaystationPushesFail
        expr: |
          sum by (namespace, job) (rate(waystation_web_pushes_total{reason=~"throttled|rejected|failed|dropped"}[15m]))
            >
          clamp_min(0.5 * sum by (namespace, job) (rate(waystation_web_pushes_total[15m])), 0.01)
            or
          sum by (namespace, job) (rate(waystation_web_pushes_total{reason="rejected"}[15m]))
            >
          clamp_min(0.05 * sum by (namespace, job) (rate(waystation_web_pushes_total[15m])), 0.01)
        for: 20m
        labels:
          severity: warning
        annotations:
          summary: Most pushes fail or over 5 % are rejected, so devices are not woken
          description: >-
            At nodes of job {{ $labels.job }}, {{ $value | humanize }} pushes a second fail. Blobs are still stored, and
            wait until their recipients connect.
          action: >-
            Look up the reason in the dashboard's Pushes panel. For `failed` and `dropped`, check that the nodes can
            reach port 443 on the internet. For `rejected`, the log names the service and its reason. Check the nodes'
            clocks, and that `RELAY_WEB_PUSH_CONTACT` is at a real domain, which Apple requires.

      # Each libp2p peer has a queue `gossip` of its own, which fills up when a phone falls asleep.
      - alert: WaystationQueuesOverflow
        expr: |
          sum by (namespace, pod, job, instance, queue) (
            rate(waystation_dropped_total{reason="full", queue!="gossip"}[5m])
          ) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: A queue is full and drops messages
          description: >-
            Queue `{{ $labels.queue }}` of {{ or $labels.pod $labels.instance }} has been dropping
            {{ $value | humanize }} messages a second for 10 minutes. Requests and blobs arrive late or are retried by
            clients. Gossip and push notifications are lost.
          action: >-
            Check whether the sending or the receiving node is short of CPU or bandwidth. If so, add nodes.

  - name: waystation-storage
    rules:
      - alert: WaystationBlobsNotStored
        expr: |
          sum by (namespace, pod, job, instance, reason) (
            rate(waystation_mailbox_failed_total{reason=~"store|store_full|disk_full"}[5m])
          ) > 0
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: A node cannot store blobs
          description: >-
            {{ or $labels.pod $labels.instance }} has been answering senders with `Failed` for 5 minutes (reason:
            `{{ $labels.reason }}`).
          action: >-
            If the reason is `store`, look for disk or database errors in the log. For `store_full`, raise
            `RELAY_MAX_STORAGE_BYTES`, or add nodes unless you use PostgreSQL. For `disk_full`, enlarge the volume.

      - alert: WaystationStorageNearlyFull
        expr: |
          waystation_mailbox_bytes
            / on (namespace, pod, job, instance) waystation_mailbox_limit_bytes > 0.9
            unless on (namespace, pod, job, instance) waystation_store_info{backend="postgres"}
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: A node has little room left for blobs
          description: >-
            {{ or $labels.pod $labels.instance }} stores {{ $value | humanizePercentage }} of
            `RELAY_MAX_STORAGE_BYTES`. At 100 % senders are answered with `Failed`.
          action: >-
            Raise `RELAY_MAX_STORAGE_BYTES` if the disk has room, add nodes, or offload blobs to a federated cluster
            (`RELAY_FEDERATION_PEERS`).

      - alert: WaystationDiskFull
        expr: |
          waystation_store_free_bytes
            < on (namespace, pod, job, instance) waystation_store_reserve_bytes
            unless on (namespace, pod, job, instance) waystation_store_info{backend="postgres"}
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: A disk is full, so new blobs are refused
          description: >-
            The disk of {{ or $labels.pod $labels.instance }} has {{ $value | humanize1024 }}B free, which is less than
            `RELAY_DISK_RESERVE_BYTES`. Acknowledgments and purges still work.
          action: >-
            Enlarge the volume, or delete old backups on it. To move blobs to a federated cluster, run
            `waystation admin --addr ADDRESS offload` with the node's admin address.

      - alert: WaystationDiskFillsUp
        expr: |
          predict_linear(waystation_store_free_bytes[6h], 86400)
            < on (namespace, pod, job, instance) waystation_store_reserve_bytes
            unless on (namespace, pod, job, instance) waystation_store_info{backend="postgres"}
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: A disk will be full within a day
          description: >-
            At the rate of the last 6 hours, the disk of {{ or $labels.pod $labels.instance }} will have no room for new
            blobs within a day.
          action: >-
            Enlarge the volume, or lower `RELAY_MAX_STORAGE_BYTES` so that the blobs cannot fill the disk.

      - alert: WaystationVolumeNearlyFull
        expr: |
          label_replace(
            kubelet_volume_stats_available_bytes / kubelet_volume_stats_capacity_bytes,
            "pod", "$1", "persistentvolumeclaim", "[^-]+-(.+)"
          ) < 0.1
            and on (namespace, pod) waystation_build_info
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: The volume of a pod is nearly full
          description: >-
            Claim {{ $labels.persistentvolumeclaim }} has {{ $value | humanizePercentage }} of its volume left.
          action: >-
            Enlarge the PersistentVolumeClaim, as described in the chart's README.

      - alert: WaystationDiskSlow
        expr: |
          histogram_quantile(
            0.99, sum by (namespace, pod, job, instance, le) (rate(waystation_store_write_seconds_bucket[5m]))
          ) > 0.5
            unless on (namespace, pod, job, instance) waystation_store_info{backend="postgres"}
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: A disk is slow
          description: >-
            One in 100 synced writes of {{ or $labels.pod $labels.instance }} takes {{ $value | humanizeDuration }} or
            longer. Senders wait that long until their blobs are stored.
          action: >-
            Check what else writes to the disk, or move the data directory to a faster one. Network volumes often have
            an IOPS limit.

  - name: waystation-postgres
    rules:
      # A failover takes less than a minute.
      - alert: WaystationPostgresUnreachable
        expr: |
          (waystation_postgres_up == 0)
            * on (namespace, pod, job, instance) group_left (store) waystation_store_info{backend="postgres"}
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: A node cannot use its database
          description: >-
            {{ or $labels.pod $labels.instance }} has not been able to write to store {{ $labels.store }} for 2
            minutes. Until it reconnects, it refuses new blobs and vault registrations.
          action: >-
            Look for the cause in the node's log. Check that the database has a primary, a synchronous standby if it
            requires one, free disk space and a correct clock. Nodes reconnect automatically.

      # A single server is a choice; one that had a synchronous standby yesterday has lost it.
      - alert: WaystationPostgresMayLoseBlobs
        expr: |
          max by (namespace, job, store, level) (
            (waystation_postgres_durability{level=~"none|asynchronous"} == 1)
              * on (namespace, pod, job, instance) group_left (store) waystation_store_info{backend="postgres"}
              or
            (waystation_postgres_durability{level="local"} == 1)
              * on (namespace, pod, job, instance) group_left (store) waystation_store_info{backend="postgres"}
              and on (namespace, job, store) max_over_time(
                (
                  waystation_store_info{backend="postgres"}
                    and on (namespace, pod, job, instance) waystation_postgres_durability{level="synchronous"} == 1
                )[1d:5m]
              )
          )
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: A failover or a crash of the database could lose blobs
          description: >-
            The durability of store {{ $labels.store }} is `{{ $labels.level }}`. Blobs that were confirmed as `Stored`
            could be lost, and acknowledged blobs could be delivered again.
          action: >-
            If the level is `asynchronous`, turn on synchronous replication. For `local`, bring back the lost standby.
            For `none`, turn on `fsync`. Silence this alert if your provider replicates the database's disk.

      - alert: WaystationPostgresNearlyFull
        expr: |
          max by (namespace, job, store) (
            waystation_mailbox_bytes / on (namespace, pod, job, instance) waystation_mailbox_limit_bytes
              * on (namespace, pod, job, instance) group_left (store) waystation_store_info{backend="postgres"}
          ) > 0.9
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: A database has little room left for blobs
          description: >-
            Store {{ $labels.store }} holds {{ $value | humanizePercentage }} of `RELAY_MAX_STORAGE_BYTES`. At 100 %
            all its nodes answer senders with `Failed`.
          action: >-
            Raise `RELAY_MAX_STORAGE_BYTES` on all its nodes if the database's disk has room, add a database, or offload
            blobs to a federated cluster (`RELAY_FEDERATION_PEERS`). More nodes on the same database do not help.

      - alert: WaystationPostgresOldSnapshot
        expr: |
          max by (namespace, job, store) (
            waystation_postgres_oldest_snapshot_seconds
              * on (namespace, pod, job, instance) group_left (store) waystation_store_info{backend="postgres"}
          ) > 3600
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: An old snapshot stops vacuum in the database
          description: >-
            The oldest snapshot in the database of store {{ $labels.store }} is {{ $value | humanizeDuration }} old.
            Blobs that were deleted since keep their disk space, and writes get slower.
          action: >-
            End the transaction with the oldest `backend_xid` or `backend_xmin` in `pg_stat_activity`, also in other
            databases and on standbys. Look for forgotten entries in `pg_replication_slots` and `pg_prepared_xacts`.

      - alert: WaystationPostgresSlow
        expr: |
          histogram_quantile(
            0.99,
            sum by (namespace, job, store, le) (
              rate(waystation_postgres_commit_seconds_bucket[5m])
                * on (namespace, pod, job, instance) group_left (store) waystation_store_info{backend="postgres"}
            )
          ) > 0.5
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: A database is slow
          description: >-
            One in 100 writes to store {{ $labels.store }} takes {{ $value | humanizeDuration }} or longer. Senders
            wait that long until their blobs are stored.
          action: >-
            Check whether the primary is short of CPU or disk throughput, its synchronous standby is lagging, or dead
            rows are piling up.

  - name: waystation-regions
    rules:
      - alert: WaystationRegionUnreachable
        expr: waystation_federation_up == 0
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: A node has no link to another region
          description: >-
            {{ or $labels.pod $labels.instance }} has been unable to reach {{ $labels.peer }} for 5 minutes. Its clients
            cannot reach vaults, mailboxes and libp2p peers in that region.
          action: >-
            Run `waystation admin peers` to see the last error. Check that the other region is up, and allow TCP to its
            `RELAY_FEDERATION_ADDR`.

      - alert: WaystationRegionRefused
        expr: |
          sum by (namespace, job, reason) (
            rate(waystation_federation_refused_total{
              reason=~"unknown_authority|expired|no_certificate|bad_certificate|not_named|other_key|other_relay|lapsed|unfit"
            }[5m])
          ) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: Connections from another region are refused
          description: >-
            Nodes of job {{ $labels.job }} are refusing nodes of another cluster (reason: `{{ $labels.reason }}`).
          action: >-
            The refusing nodes log the details. Renew or replace the other side's certificate, or add its new key to
            `RELAY_FEDERATION_PINS`. The reason `unfit` means that it runs an incompatible version, or that both
            clusters have the same name.

  - name: waystation-process
    rules:
      - alert: WaystationOpenFilesNearlyFull
        expr: |
          process_open_fds / process_max_fds > 0.8
            and on (namespace, pod, job, instance) waystation_build_info
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: A node is about to run out of open files
          description: >-
            {{ or $labels.pod $labels.instance }} is at {{ $value | humanizePercentage }} of its limit of open files. At
            100 % it cannot accept connections.
          action: Raise the limit of open files (`LimitNOFILE`, `ulimits`), or add nodes.

      - alert: WaystationCertificateExpires
        expr: waystation_certificate_expiry_timestamp_seconds - time() < 7 * 86400
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: A certificate expires within a week
          description: >-
            The certificate `{{ $labels.certificate }}` of {{ or $labels.pod $labels.instance }} has
            {{ $value | humanizeDuration }} left. Its expiry will lock out other regions (`federation`), operators
            (`admin`) or TLS clients (`clients`, `turn`).
          action: >-
            Renew the certificate and replace its files. The node loads them within two seconds, without a restart.

      - alert: WaystationCertificateOrderFails
        expr: max by (namespace, job) (waystation_problems{kind="certificate_order_failed"}) > 0
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: Ordering an ACME certificate keeps failing
          description: >-
            Nodes of job {{ $labels.job }} have failed for an hour to get or renew a certificate. The old one, if
            there is one, stays in effect until it expires.
          action: >-
            `waystation admin certificates` shows the certificate authority's error. Fix the cause, then run
            `waystation admin certificates --renew NAME`.

      # The shortest certificates last 160 hours, and are renewed with more than two days left. Zero means that there
      # is none yet.
      - alert: WaystationAcmeCertificateExpires
        expr: |
          min by (namespace, job, name) (waystation_acme_certificate_expiry_timestamp_seconds > 0) - time() < 86400
        for: 15m
        labels:
          severity: critical
        annotations:
          summary: An ACME certificate expires within a day
          description: >-
            The certificate for {{ $labels.name }} has {{ $value | humanizeDuration }} left at a node of job
            {{ $labels.job }}. Clients cannot use TLS after that.
          action: >-
            `waystation admin certificates` shows why it was not renewed. Fix the cause, then run
            `waystation admin certificates --renew NAME`.

      # The counter has no series before its first step, and increase() does not see that step.
      - alert: WaystationFilesNotTaken
        expr: |
          increase(waystation_reloads_total{outcome="broken"}[1h]) > 0
            or
          waystation_reloads_total{outcome="broken"}
            unless waystation_reloads_total{outcome="broken"} offset 1h
        labels:
          severity: warning
        annotations:
          summary: New certificates or tokens cannot be used
          description: >-
            {{ or $labels.pod $labels.instance }} could not load the changed files of `{{ $labels.files }}`. It keeps
            its previous certificates, but of a secret or a list it uses only what is valid in the file now.
          action: >-
            The node's log says what is wrong with the files. Always replace a certificate and its key together.

  - name: waystation-turn
    rules:
      - alert: WaystationTurnFull
        expr: |
          sum by (namespace, pod, job, instance, reason) (
            rate(waystation_turn_refused_total{reason=~"full|capacity"}[5m])
          ) > 0
            unless on (namespace, pod, job, instance) waystation_draining == 1
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: A node refuses new TURN allocations
          description: >-
            {{ or $labels.pod $labels.instance }} has been refusing clients with valid credentials for 5 minutes
            (reason: `{{ $labels.reason }}`). Their calls fail unless they can connect directly.
          action: >-
            If the reason is `full`, raise `RELAY_TURN_MAX_ALLOCATIONS` or add nodes. For `capacity`, read the log. If
            the machine has no public address, set `RELAY_TURN_PUBLIC_IP`. If you find
            `cannot open ports for TURN allocations`, that line gives the cause. Otherwise widen the range from
            `RELAY_TURN_PORT_RANGE_START` to `RELAY_TURN_PORT_RANGE_END`.

      - alert: WaystationTurnCredentialsRefused
        expr: |
          sum by (namespace, job) (rate(waystation_turn_refused_total{reason="credentials"}[5m]))
            >
          sum by (namespace, job) (rate(waystation_turn_allocated_total[5m]))
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: Most TURN clients have wrong credentials
          description: >-
            Nodes of job {{ $labels.job }} refuse {{ $value | humanize }} requests a second for wrong credentials, which
            is more than the allocations that they grant.
          action: >-
            Use the same `RELAY_TURN_SECRET` on all nodes and in every program that issues credentials. If you already
            do, somebody may be guessing passwords.

      - alert: WaystationTurnLosesData
        expr: |
          sum by (namespace, pod, job, instance) (
            rate(waystation_turn_dropped_total{reason="socket_full"}[5m])
          )
            > 0.01 *
          sum by (namespace, pod, job, instance) (rate(waystation_turn_datagrams_total[5m]))
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: Calls over TURN lose data
          description: >-
            {{ or $labels.pod $labels.instance }} loses {{ $value | humanize }} datagrams a second, more than 1 % of
            those that it relays. Voice and video stutter.
          action: >-
            Check whether the node is short of CPU or bandwidth. Raise `net.core.wmem_max` on the machine, or add nodes.
