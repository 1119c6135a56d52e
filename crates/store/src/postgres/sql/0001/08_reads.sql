-- Reads of mailboxes. They are STABLE, so all statements of a call see the store at one moment.

-- Pages of mailboxes, each after a position. A page ends with the blob that brings it to one of its limits. If more
-- blobs follow, so does a row that has only `item`.
CREATE FUNCTION pages_v1(
    _mailboxes bytea[], _ranks bigint[], _stamps bigint[], _messages bigint[], _max_blobs integer[],
    _max_bytes integer[], _now bigint[], _horizon bigint[]
) RETURNS TABLE (item integer, rank bigint, stamp bigint, message bigint, header bytea, body bytea)
LANGUAGE plpgsql STABLE AS $$
DECLARE
    _blobs integer;
    _bytes integer;
BEGIN
    FOR i IN 1 .. cardinality(_mailboxes) LOOP
        item := i;
        _blobs := 0;
        _bytes := 0;
        FOR rank, stamp, message, header, body IN
            SELECT b.rank, b.stamp, b.message, b.header, b.body FROM blobs b
            WHERE b.mailbox = _mailboxes[i] AND (b.rank, b.stamp, b.message) > (_ranks[i], _stamps[i], _messages[i])
                AND b.stamp >= 0 AND is_live_v1(b.stamp, b.expires, _now[i], _horizon[i])
            ORDER BY b.rank, b.stamp, b.message LIMIT _max_blobs[i] + 1
        LOOP
            IF _blobs >= _max_blobs[i] OR (_blobs > 0 AND _bytes >= _max_bytes[i]) THEN
                RETURN QUERY SELECT i, NULL::bigint, NULL::bigint, NULL::bigint, NULL::bytea, NULL::bytea;
                EXIT;
            END IF;
            _blobs := _blobs + 1;
            -- The length of a large body is known without reading it.
            _bytes := _bytes + octet_length(header) + octet_length(body);
            RETURN NEXT;
        END LOOP;
    END LOOP;
END $$;

-- The live blob at a position.
CREATE FUNCTION blob_v1(_mailbox bytea, _rank bigint, _stamp bigint, _message bigint, _now bigint, _horizon bigint)
RETURNS TABLE (
    mailbox bytea, rank bigint, stamp bigint, message bigint, expires bigint, hops smallint, delivered boolean,
    sender bytea, header bytea, receipt bytea, body bytea
) LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN QUERY
    SELECT _mailbox, b.rank, b.stamp, _message, b.expires, b.hops, b.delivered, b.sender, b.header, b.receipt, b.body
    FROM find_blob_v1(_mailbox, _message) b
    WHERE b.rank = _rank AND b.stamp = _stamp AND is_live_v1(b.stamp, b.expires, _now, _horizon);
END $$;

-- The oldest live blobs after a cursor that were moved at most `_max_hops` times, among the next 1,024. If more may
-- follow, the last row has no body, and is the cursor.
CREATE FUNCTION oldest_v1(
    _stamp bigint, _message bigint, _mailbox bytea, _max_hops smallint, _max_blobs integer, _max_bytes integer,
    _now bigint, _horizon bigint
) RETURNS TABLE (
    mailbox bytea, rank bigint, stamp bigint, message bigint, expires bigint, hops smallint, delivered boolean,
    sender bytea, header bytea, receipt bytea, body bytea
) LANGUAGE plpgsql STABLE AS $$
DECLARE
    _scanned integer := 0;
    _blobs integer := 0;
    _bytes integer := 0;
BEGIN
    FOR mailbox, rank, stamp, message, expires, hops, delivered, sender, header, receipt, body IN
        SELECT b.mailbox, b.rank, b.stamp, b.message, b.expires, b.hops, b.delivered,
            b.sender, b.header, b.receipt, b.body
        FROM blobs b WHERE (b.stamp, b.message, b.mailbox) > (_stamp, _message, _mailbox) AND b.message >= 0
        ORDER BY b.stamp, b.message, b.mailbox LIMIT 1025
    LOOP
        IF _scanned = 1024 OR _blobs >= _max_blobs OR (_blobs > 0 AND _bytes >= _max_bytes) THEN
            mailbox := _mailbox;
            stamp := _stamp;
            message := _message;
            body := NULL;
            RETURN NEXT;
            RETURN;
        END IF;
        _scanned := _scanned + 1;
        _mailbox := mailbox;
        _stamp := stamp;
        _message := message;
        CONTINUE WHEN hops > _max_hops OR NOT is_live_v1(stamp, expires, _now, _horizon);
        _blobs := _blobs + 1;
        _bytes := _bytes + octet_length(header) + octet_length(body);
        RETURN NEXT;
    END LOOP;
END $$;

-- The state of each message that has a live row: 'live' with its position and expiry, 'forwarded' or 'tombstone'.
CREATE FUNCTION message_states_v1(_mailboxes bytea[], _messages bigint[], _now bigint[], _horizon bigint[])
RETURNS TABLE (item integer, state text, rank bigint, stamp bigint, expiry bigint) LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN QUERY
    SELECT i,
        CASE
            WHEN b.place IS NOT NULL THEN 'live'
            WHEN t.destination IS NOT NULL AND NOT t.ack_pending THEN 'forwarded'
            ELSE 'tombstone'
        END,
        b.rank, b.stamp, least(b.expires, expiry_by_age_v1(b.stamp, _now[i], _horizon[i]))
    FROM generate_subscripts(_mailboxes, 1) i
        LEFT JOIN find_blob_v1(_mailboxes[i], _messages[i]) b ON true
        LEFT JOIN find_tombstone_v1(_mailboxes[i], _messages[i]) t ON true
    WHERE is_live_v1(b.stamp, b.expires, _now[i], _horizon[i]) OR t.expires > _now[i];
END $$;

-- Live forwarding entries after a message, in mailboxes up to `_last_mailbox`.
CREATE FUNCTION forwarding_entries_v1(_mailbox bytea, _message bigint, _last_mailbox bytea, _limit integer, _now bigint)
RETURNS TABLE (
    mailbox bytea, message bigint, remote_stamp bigint, expires bigint, ack_pending boolean, destination bytea
) LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN QUERY
    SELECT t.mailbox, t.message, t.remote_stamp, t.expires, t.ack_pending, t.destination FROM tombstones t
    WHERE (t.mailbox, t.message) > (_mailbox, _message) AND t.mailbox <= _last_mailbox
        AND t.destination IS NOT NULL AND t.expires > _now
    ORDER BY t.mailbox, t.message LIMIT _limit;
END $$;

-- The counts of those of these mailboxes that have blobs.
CREATE FUNCTION mailbox_usage_v1(_mailboxes bytea[])
RETURNS TABLE (item integer, blobs bigint, bytes bigint) LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN QUERY SELECT i, m.blobs, m.bytes FROM generate_subscripts(_mailboxes, 1) i, find_mailbox_v1(_mailboxes[i]) m;
END $$;

-- The counts of the mailboxes after one.
CREATE FUNCTION usage_page_v1(_after bytea, _limit integer)
RETURNS TABLE (mailbox bytea, blobs bigint, bytes bigint) LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN QUERY
    SELECT m.mailbox, m.blobs, m.bytes FROM mailboxes m WHERE m.mailbox > _after ORDER BY m.mailbox LIMIT _limit;
END $$;

-- The mailbox of each tombstone and forwarding entry, after one mailbox.
CREATE FUNCTION tombstone_page_v1(_after bytea, _limit integer)
RETURNS TABLE (mailbox bytea) LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN QUERY SELECT t.mailbox FROM tombstones t WHERE t.mailbox > _after ORDER BY t.mailbox LIMIT _limit;
END $$;

-- The counts of the store, and its last stamp.
CREATE FUNCTION totals_v1(OUT blobs bigint, OUT bytes bigint, OUT last_stamp bigint) LANGUAGE plpgsql STABLE AS $$
BEGIN
    SELECT t.blobs, t.bytes, t.last_stamp INTO blobs, bytes, last_stamp FROM find_totals_v1() t;
END $$;
