-- The state of the server, as far as a role without special rights can see it.

CREATE FUNCTION clock_v1() RETURNS bigint LANGUAGE sql AS $$
    SELECT (extract(epoch FROM clock_timestamp()) * 1000)::bigint
$$;

CREATE FUNCTION status_v1(
    OUT clock bigint, OUT is_read_only boolean, OUT isolation text, OUT durability text, OUT dead_rows bigint,
    -- The oldest transaction whose deleted rows vacuum must keep.
    OUT oldest_snapshot text,
    -- The oldest transaction of this role whose commit waits for a standby.
    OUT oldest_unconfirmed text
) LANGUAGE plpgsql AS $$
BEGIN
    clock := clock_v1();
    is_read_only := current_setting('transaction_read_only')::boolean;
    isolation := current_setting('transaction_isolation');
    durability := CASE
        WHEN NOT current_setting('fsync')::boolean THEN 'none'
        -- Writes raise `off` to `on`, and leave `local` as it is.
        WHEN current_setting('synchronous_standby_names') <> '' AND current_setting('synchronous_commit') <> 'local'
            THEN 'synchronous'
        WHEN EXISTS (SELECT FROM pg_stat_get_wal_senders()) THEN 'asynchronous'
        ELSE 'local'
    END;
    SELECT sum(pg_stat_get_dead_tuples(name::regclass)) INTO dead_rows
    FROM unnest(ARRAY['blobs', 'tombstones', 'mailboxes', 'senders', 'writers', 'records']) name;
    -- Rows without a database are those of standbys. Those without a role are autovacuum, which holds nothing back.
    SELECT id INTO oldest_snapshot FROM (
        SELECT unnest(ARRAY[backend_xmin, backend_xid]) AS id FROM pg_stat_activity
        WHERE pid <> pg_backend_pid() AND usesysid IS NOT NULL AND (datname = current_database() OR datname IS NULL)
        UNION ALL SELECT xmin FROM pg_replication_slots
        UNION ALL SELECT transaction FROM pg_prepared_xacts WHERE database = current_database()
    ) held
    -- A snapshot holds nothing back while no later transaction has ended.
    WHERE age(id) > 0 ORDER BY age(id) DESC LIMIT 1;
    SELECT backend_xid INTO oldest_unconfirmed FROM pg_stat_activity
    WHERE wait_event = 'SyncRep' AND usename = session_user AND backend_xid IS NOT NULL
    ORDER BY age(backend_xid) DESC LIMIT 1;
END $$;
