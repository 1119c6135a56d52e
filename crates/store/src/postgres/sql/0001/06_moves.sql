-- Blobs that move to other stores, and the entries that come with a node's own store when it moves in.

-- Replaces blobs by forwarding entries, if they have these stamps. Returns an outcome for each, in order.
CREATE FUNCTION forward_v1(
    _store_id text, _writer bigint, _batch bigint,
    _mailboxes bytea[], _messages bigint[], _stamps bigint[], _remote_stamps bigint[], _destination bytea,
    _now bigint, _horizon bigint
) RETURNS SETOF text LANGUAGE plpgsql AS $$
DECLARE
    _created bytea[];
    _items integer[];
    _places tid[];
BEGIN
    PERFORM begin_batch_v1(_store_id, _writer, _batch);
    _created := lock_mailboxes_v1(_mailboxes);
    WITH live AS (
        SELECT DISTINCT ON (b.place) i, b.place,
            coalesce(b.expires, expiry_by_age_v1(b.stamp, _now, _horizon)) AS expires
        FROM generate_subscripts(_mailboxes, 1) i, find_blob_v1(_mailboxes[i], _messages[i]) b
        WHERE b.stamp = _stamps[i] AND is_live_v1(b.stamp, b.expires, _now, _horizon)
        ORDER BY b.place, i
    ), entries AS (
        INSERT INTO tombstones (mailbox, message, expires, remote_stamp, destination)
        SELECT _mailboxes[i], _messages[i], expires, _remote_stamps[i], _destination FROM live
    )
    SELECT array_agg(i), array_agg(place) INTO _items, _places FROM live;
    PERFORM count_tombstones_v1(_writer, delete_blobs_v1(_writer, _places));
    PERFORM drop_empty_mailboxes_v1(_created);
    RETURN QUERY
    SELECT CASE
        WHEN i = ANY (_items) THEN 'forwarded'
        WHEN t.ack_pending OR (t.destination IS NULL AND t.expires > _now) THEN 'tombstone'
        ELSE 'absent'
    END
    FROM generate_subscripts(_mailboxes, 1) i LEFT JOIN find_tombstone_v1(_mailboxes[i], _messages[i]) t ON true
    ORDER BY i;
END $$;

-- Replaces forwarding entries by tombstones that expire at `_until`. Returns how many there were.
CREATE FUNCTION end_forwarding_v1(
    _store_id text, _writer bigint, _batch bigint, _mailboxes bytea[], _messages bigint[], _now bigint, _until bigint
) RETURNS integer LANGUAGE plpgsql AS $$
DECLARE
    _created bytea[];
    _places tid[];
    _ended integer;
BEGIN
    PERFORM begin_batch_v1(_store_id, _writer, _batch);
    _created := lock_mailboxes_v1(_mailboxes);
    _places := ARRAY(
        SELECT t.place FROM generate_subscripts(_mailboxes, 1) i, find_tombstone_v1(_mailboxes[i], _messages[i]) t
        WHERE t.destination IS NOT NULL
    );
    IF _until > _now THEN
        UPDATE tombstones SET expires = _until, remote_stamp = NULL, ack_pending = false, destination = NULL
        WHERE ctid = ANY (_places);
        GET DIAGNOSTICS _ended = ROW_COUNT;
    ELSE
        _ended := delete_tombstones_v1(_writer, _places);
    END IF;
    PERFORM drop_empty_mailboxes_v1(_created);
    RETURN _ended;
END $$;

-- Imports tombstones and forwarding entries that have not expired. An acknowledgment wins: it replaces a blob by a
-- tombstone, is noted in a forwarding entry, and may extend a tombstone. Any other entry yields to a live row.
CREATE FUNCTION import_tombstones_v1(
    _store_id text, _writer bigint, _batch bigint,
    _mailboxes bytea[], _messages bigint[], _expires bigint[], _remote_stamps bigint[], _destinations bytea[],
    _is_acked boolean[], _now bigint, _horizon bigint
) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    _created bytea[];
    _found record;
    _added bigint;
BEGIN
    PERFORM begin_batch_v1(_store_id, _writer, _batch);
    _created := lock_mailboxes_v1(_mailboxes);
    SELECT array_agg(n.i) AS items, array_agg(b.place IS NOT NULL AND _is_acked[n.i]) AS ends_blob,
        array_agg(b.place) FILTER (WHERE b.place IS NOT NULL) AS blobs,
        array_agg(t.place) FILTER (WHERE t.expires <= _now) AS expired
    INTO _found
    FROM (
        SELECT DISTINCT ON (_mailboxes[i], _messages[i]) i FROM generate_subscripts(_mailboxes, 1) i
        WHERE _expires[i] > _now
        ORDER BY _mailboxes[i], _messages[i], _is_acked[i] DESC, _expires[i] DESC
    ) n
        LEFT JOIN find_blob_v1(_mailboxes[n.i], _messages[n.i]) b ON true
        LEFT JOIN find_tombstone_v1(_mailboxes[n.i], _messages[n.i]) t ON true
    WHERE _is_acked[n.i] OR is_live_v1(b.stamp, b.expires, _now, _horizon) IS NOT TRUE;
    PERFORM delete_blobs_v1(_writer, _found.blobs);
    PERFORM delete_tombstones_v1(_writer, _found.expired);

    WITH written AS (
        INSERT INTO tombstones AS t (mailbox, message, expires, remote_stamp, destination, ack_pending)
        SELECT _mailboxes[i], _messages[i], _expires[i],
            CASE WHEN NOT ends_blob THEN _remote_stamps[i] END,
            CASE WHEN NOT ends_blob THEN _destinations[i] END,
            NOT ends_blob AND _is_acked[i] AND _destinations[i] IS NOT NULL
        FROM unnest(_found.items, _found.ends_blob) AS n (i, ends_blob)
        ON CONFLICT (mailbox, message) DO UPDATE
            SET ack_pending = t.destination IS NOT NULL, expires = greatest(t.expires, excluded.expires)
            WHERE excluded.destination IS NULL OR excluded.ack_pending
        -- A row that was updated carries the lock of this statement in `xmax`; a new one has none.
        RETURNING t.xmax = 0 AS is_new
    )
    SELECT count(*) INTO _added FROM written WHERE is_new;
    PERFORM count_tombstones_v1(_writer, _added);
    PERFORM drop_empty_mailboxes_v1(_created);
END $$;
