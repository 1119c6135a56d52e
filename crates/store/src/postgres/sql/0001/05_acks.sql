-- Delivery marks, acknowledgments and purges. If a batch names a message twice, the first finds its blob.

-- Marks blobs as delivered. Returns the receipts of those that were not marked before.
CREATE FUNCTION mark_delivered_v1(
    _store_id text, _writer bigint, _batch bigint,
    _mailboxes bytea[], _messages bigint[], _now bigint[], _horizon bigint[]
) RETURNS TABLE (item integer, receipt bytea) LANGUAGE plpgsql AS $$
DECLARE
    _created bytea[];
BEGIN
    PERFORM begin_batch_v1(_store_id, _writer, _batch);
    _created := lock_mailboxes_v1(_mailboxes);
    RETURN QUERY
    WITH unmarked AS (
        SELECT DISTINCT ON (b.place) i, b.place, b.receipt
        FROM generate_subscripts(_mailboxes, 1) i, find_blob_v1(_mailboxes[i], _messages[i]) b
        WHERE NOT b.delivered AND is_live_v1(b.stamp, b.expires, _now[i], _horizon[i])
        ORDER BY b.place, i
    ), marked AS (
        UPDATE blobs SET delivered = true WHERE ctid = ANY (ARRAY(SELECT place FROM unmarked))
    )
    SELECT u.i, u.receipt FROM unmarked u;
    PERFORM drop_empty_mailboxes_v1(_created);
END $$;

-- Replaces blobs by tombstones that expire at `_until`, and notes the acknowledgment in forwarding entries. Returns a
-- row for each message that changed: the data of its blob, or its destination.
CREATE FUNCTION ack_v1(
    _store_id text, _writer bigint, _batch bigint,
    _mailboxes bytea[], _messages bigint[], _now bigint[], _horizon bigint[], _until bigint[]
) RETURNS TABLE (item integer, rank bigint, stamp bigint, delivered boolean, receipt bytea, destination bytea)
LANGUAGE plpgsql AS $$
DECLARE
    _created bytea[];
    _live record;
    _written bigint;
BEGIN
    PERFORM begin_batch_v1(_store_id, _writer, _batch);
    _created := lock_mailboxes_v1(_mailboxes);
    SELECT array_agg(l.i) AS items, array_agg(l.place) AS places, array_agg(l.rank) AS ranks,
        array_agg(l.stamp) AS stamps, array_agg(l.delivered) AS delivered, array_agg(l.receipt) AS receipts
    INTO _live
    FROM (
        SELECT DISTINCT ON (b.place) i, b.place, b.rank, b.stamp, b.delivered, b.receipt
        FROM generate_subscripts(_mailboxes, 1) i, find_blob_v1(_mailboxes[i], _messages[i]) b
        WHERE is_live_v1(b.stamp, b.expires, _now[i], _horizon[i])
        ORDER BY b.place, i
    ) l;
    RETURN QUERY
    SELECT *, NULL::bytea FROM unnest(_live.items, _live.ranks, _live.stamps, _live.delivered, _live.receipts);

    IF cardinality(_live.items) IS DISTINCT FROM cardinality(_mailboxes) THEN
        RETURN QUERY
        WITH moved AS (
            SELECT DISTINCT ON (t.place) i, t.place, t.destination
            FROM generate_subscripts(_mailboxes, 1) i, find_tombstone_v1(_mailboxes[i], _messages[i]) t
            WHERE t.destination IS NOT NULL AND NOT t.ack_pending AND t.expires > _now[i]
            ORDER BY t.place, i
        ), noted AS (
            UPDATE tombstones SET ack_pending = true WHERE ctid = ANY (ARRAY(SELECT place FROM moved))
        )
        SELECT m.i, NULL::bigint, NULL::bigint, NULL::boolean, NULL::bytea, m.destination FROM moved m;
    END IF;

    PERFORM delete_blobs_v1(_writer, _live.places);
    INSERT INTO tombstones (mailbox, message, expires)
    SELECT _mailboxes[i], _messages[i], _until[i] FROM unnest(_live.items) i WHERE _until[i] > _now[i];
    GET DIAGNOSTICS _written = ROW_COUNT;
    PERFORM count_tombstones_v1(_writer, _written);
    PERFORM drop_empty_mailboxes_v1(_created);
END $$;

-- One step of a purge. Of the next `_limit` blobs after the message `_after`, deletes those that were stored by
-- `_stored_by`. Returns how many of them had not expired, and the message after which to go on, if any.
CREATE FUNCTION purge_blobs_v1(
    _store_id text, _writer bigint, _batch bigint,
    _mailbox bytea, _after bigint, _limit integer, _stored_by bigint, _now bigint, _horizon bigint, _until bigint,
    OUT purged integer, OUT last_message bigint
) LANGUAGE plpgsql AS $$
DECLARE
    _created bytea[];
    _places tid[];
    _live bigint[];
BEGIN
    PERFORM begin_batch_v1(_store_id, _writer, _batch);
    _created := lock_mailboxes_v1(ARRAY[_mailbox]);
    SELECT array_agg(ctid) FILTER (WHERE stamp >> 12 <= _stored_by),
        array_agg(message) FILTER (WHERE stamp >> 12 <= _stored_by AND is_live_v1(stamp, expires, _now, _horizon)),
        CASE WHEN count(*) = _limit THEN max(message) END
    INTO _places, _live, last_message
    FROM (
        SELECT ctid, message, stamp, expires FROM blobs
        WHERE mailbox = _mailbox AND message > _after ORDER BY message LIMIT _limit
    ) step;
    purged := coalesce(cardinality(_live), 0);
    PERFORM delete_blobs_v1(_writer, _places);
    IF _until > _now THEN
        INSERT INTO tombstones (mailbox, message, expires) SELECT _mailbox, unnest(_live), _until;
        PERFORM count_tombstones_v1(_writer, purged);
    END IF;
    PERFORM drop_empty_mailboxes_v1(_created);
END $$;

-- The same for blobs that were moved to other stores: notes an acknowledgment in their forwarding entries.
CREATE FUNCTION purge_forwarded_v1(
    _store_id text, _writer bigint, _batch bigint,
    _mailbox bytea, _after bigint, _limit integer, _stored_by bigint, _now bigint,
    OUT last_message bigint
) LANGUAGE plpgsql AS $$
DECLARE
    _created bytea[];
BEGIN
    PERFORM begin_batch_v1(_store_id, _writer, _batch);
    _created := lock_mailboxes_v1(ARRAY[_mailbox]);
    WITH step AS (
        SELECT ctid AS place, message, remote_stamp, expires, ack_pending FROM tombstones
        WHERE mailbox = _mailbox AND message > _after AND destination IS NOT NULL ORDER BY message LIMIT _limit
    ), noted AS (
        UPDATE tombstones SET ack_pending = true WHERE ctid = ANY (ARRAY(
            SELECT place FROM step WHERE remote_stamp >> 12 <= _stored_by AND expires > _now AND NOT ack_pending
        ))
    )
    SELECT CASE WHEN count(*) = _limit THEN max(message) END INTO last_message FROM step;
    PERFORM drop_empty_mailboxes_v1(_created);
END $$;
