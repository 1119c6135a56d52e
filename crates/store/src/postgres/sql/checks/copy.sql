-- Identifies the copy of the store behind this connection, and reads its newest stamp and its ownership record.
SELECT
    (extract(epoch FROM pg_postmaster_start_time()) * 1000000)::bigint AS started,
    -- A table that is restored from a dump gets a new OID.
    current_database() || '/' || '{schema}.meta'::regclass::oid AS tables,
    substring(pg_get_functiondef('{schema}.put_v1'::regproc) FROM 'SET search_path TO ''([^'']*)''') AS search_path,
    (SELECT coalesce(max(last_stamp), 0) FROM {schema}.writers WHERE id >= 0) AS last_stamp,
    (SELECT value FROM {schema}.records WHERE key = $1) AS owner,
    (extract(epoch FROM clock_timestamp()) * 1000)::bigint AS clock
