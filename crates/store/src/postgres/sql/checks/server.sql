-- The state of the server, as far as every role can see it.
SELECT
    {schema}.clock_v1() AS clock,
    current_setting('transaction_read_only')::boolean AS is_read_only,
    current_setting('transaction_isolation') AS isolation,
    current_setting('fsync')::boolean AS syncs,
    -- Writes raise `off` to `on`, and leave `local` as it is.
    current_setting('synchronous_standby_names') <> '' AND current_setting('synchronous_commit') <> 'local' AS waits,
    (SELECT sum(pg_stat_get_dead_tuples(('{schema}.' || name)::regclass)) FROM unnest($1) name)::bigint AS dead_rows,
    (SELECT id::text FROM xid(pg_snapshot_xmin(pg_current_snapshot())) id WHERE age(id) > 0) AS oldest_snapshot
