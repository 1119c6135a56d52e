-- Runs the other checks, and answers briefly: a digest of all that stays the same in an idle store, and the rest.
SELECT to_json(ARRAY[
    hashtext(ROW(
        meta, to_jsonb(copy) - 'clock', facts - ARRAY['clock', 'dead_rows', 'oldest_snapshot', 'oldest_unconfirmed'],
        (SELECT ARRAY[sum(blobs), sum(bytes), sum(tombstones)] FROM {schema}.writers WHERE id >= 0)
    )::text),
    server.clock, server.dead_rows, (facts->>'oldest_snapshot')::bigint, (facts->>'oldest_unconfirmed')::bigint
])::text AS s
FROM {schema}.meta, ({copy}) copy, ({server} OFFSET 0) server, ({sessions}) sessions,
    LATERAL (SELECT to_jsonb(server) || to_jsonb(sessions) AS facts OFFSET 0) merged
