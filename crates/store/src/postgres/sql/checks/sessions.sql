-- Finds standbys, old snapshots and commits that wait for a standby. Hardened servers deny access to the view
-- pg_stat_activity, so this statement calls the functions behind the views.
WITH sessions AS (
    SELECT pid, datid, usesysid, application_name, wait_event, backend_xid, backend_xmin FROM pg_stat_get_activity(NULL)
), senders AS (
    -- Only logical replication is connected to a database. Its subscribers cannot be promoted.
    SELECT datid IS NOT NULL AS is_logical, application_name FROM sessions JOIN pg_stat_get_wal_senders() USING (pid)
), held AS (
    -- Sessions without a database are those of standbys. Those without a role are autovacuum, which holds nothing back.
    SELECT backend_xmin AS id FROM sessions
    WHERE pid <> pg_backend_pid() AND usesysid IS NOT NULL
        AND (datid IS NULL OR datid = (SELECT datid FROM sessions WHERE pid = pg_backend_pid()))
    UNION ALL SELECT xmin FROM pg_get_replication_slots()
    -- A transaction that has written is in the snapshots of all databases, and so holds them all back.
    UNION ALL SELECT xid(pg_snapshot_xmin(pg_current_snapshot()))
)
SELECT
    EXISTS (SELECT FROM senders WHERE NOT is_logical) AS has_standby,
    EXISTS (
        SELECT FROM senders WHERE is_logical AND ARRAY['*', lower(application_name)]
            && regexp_split_to_array(lower(current_setting('synchronous_standby_names')), '[\s,()"]+')
    ) AS subscriber_confirms,
    -- A snapshot holds nothing back while no later transaction has begun to write.
    (SELECT id::text FROM held WHERE age(id) > 0 ORDER BY age(id) DESC LIMIT 1) AS oldest_snapshot,
    (
        SELECT backend_xid::text FROM sessions
        WHERE wait_event = 'SyncRep' AND pg_get_userbyid(usesysid) = session_user AND backend_xid IS NOT NULL
        ORDER BY age(backend_xid) DESC LIMIT 1
    ) AS oldest_unconfirmed
