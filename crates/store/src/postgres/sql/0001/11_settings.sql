-- Settings of the functions that nodes call. The others run within these. Nothing is set for a session, so a pooler may
-- give each call another one.
DO $$
DECLARE
    _name regproc;
BEGIN
    FOREACH _name IN ARRAY ARRAY[
        'put_v1', 'close_time_v1', 'mark_delivered_v1', 'ack_v1', 'purge_blobs_v1', 'purge_forwarded_v1', 'forward_v1',
        'end_forwarding_v1', 'import_tombstones_v1', 'sweep_by_age_v1', 'sweep_by_expiry_v1', 'sweep_tombstones_v1',
        'sweep_records_v1', 'apply_v1', 'pages_v1', 'blob_v1', 'oldest_v1', 'message_states_v1',
        'forwarding_entries_v1', 'mailbox_usage_v1', 'usage_page_v1', 'tombstone_page_v1', 'totals_v1',
        'get_records_v1', 'scan_records_v1'
    ]::regproc[] LOOP
        EXECUTE format('ALTER FUNCTION %s', _name) || '
            SET search_path FROM CURRENT
            -- Each statement is planned once for a session, and reads an index in its order, even if the table was
            -- empty at that time. The costs of disabled steps must start neither the compiler nor parallel workers.
            SET plan_cache_mode = force_generic_plan
            SET enable_seqscan = off
            SET enable_bitmapscan = off
            SET enable_sort = off
            SET jit = off
            SET max_parallel_workers_per_gather = 0
            -- This is less than nodes wait for an answer, so that no call which they have given up waits for a lock.
            SET lock_timeout = 3000';
    END LOOP;
END $$;

ALTER FUNCTION status_v1 SET search_path FROM CURRENT SET jit = off;
