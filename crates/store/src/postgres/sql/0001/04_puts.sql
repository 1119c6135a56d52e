-- Puts, and imports of blobs from other stores.

-- Deletes the blobs of a locked mailbox that have expired by age, among its first 1,024. Returns how many.
CREATE FUNCTION reclaim_v1(_writer bigint, _mailbox bytea, _horizon bigint) RETURNS integer LANGUAGE plpgsql AS $$
DECLARE
    _expired tid[];
    _oldest bigint;
BEGIN
    SELECT array_agg(ctid) FILTER (WHERE stamp >> 12 <= _horizon),
        CASE WHEN count(*) < 1024 THEN min(stamp) FILTER (WHERE stamp >> 12 > _horizon) END
    INTO _expired, _oldest
    FROM (
        SELECT ctid, stamp FROM blobs WHERE mailbox = _mailbox AND stamp >= 0 ORDER BY rank, stamp, message LIMIT 1024
    ) front;
    UPDATE mailboxes SET oldest = _oldest WHERE mailbox = _mailbox AND _oldest IS NOT NULL;
    RETURN delete_blobs_v1(_writer, _expired);
END $$;

-- Decides about one blob for a locked mailbox. If the outcome is 'stored', the old row of its message is gone, and the
-- caller must insert the blob. `_import_expiry` is when an imported blob expires, and NULL for a put.
CREATE FUNCTION admit_v1(
    _writer bigint, _mailbox bytea, _message bigint, _sender bytea, _charge integer, _import_expiry bigint,
    _quota quota_v1, _now bigint, _horizon bigint, _may_reclaim boolean,
    OUT outcome text, OUT known_stamp bigint, OUT known_expiry bigint
) LANGUAGE plpgsql AS $$
DECLARE
    _old record;
    _latest bigint;
BEGIN
    -- The counts leave out an expired blob of the same message, which the new one would replace.
    SELECT b.place AS blob, b.stamp, b.expires, m.oldest,
        t.place AS tombstone, t.expires AS tombstone_expires, t.remote_stamp, t.ack_pending,
        exceeded_v1(
            _quota,
            coalesce(m.blobs, 0) + (b.place IS NULL)::integer,
            coalesce(m.bytes, 0) + _charge - coalesce(b.charge, 0),
            coalesce(s.blobs, 0) + (b.sender IS DISTINCT FROM _sender)::integer,
            coalesce(s.bytes, 0) + _charge - CASE WHEN b.sender = _sender THEN b.charge ELSE 0 END,
            totals.bytes + _charge - coalesce(b.charge, 0)
        ) AS exceeded
    INTO _old
    FROM find_totals_v1() totals
        LEFT JOIN find_blob_v1(_mailbox, _message) b ON true
        LEFT JOIN find_tombstone_v1(_mailbox, _message) t ON true
        LEFT JOIN find_mailbox_v1(_mailbox) m ON true
        LEFT JOIN find_sender_v1(_mailbox, _sender) s ON true;

    IF is_live_v1(_old.stamp, _old.expires, _now, _horizon) THEN
        _latest := expiry_by_age_v1(_old.stamp, _now, _horizon);
        known_stamp := _old.stamp;
        known_expiry := least(_old.expires, _latest);
        -- An import extends the expiry as far as the age allows, if that gains over a thousandth of a lifetime.
        IF _import_expiry IS NOT NULL
            AND (least(_import_expiry, _latest) - known_expiry) * 1000 > greatest(_now - _horizon, 0)
        THEN
            known_expiry := least(_import_expiry, _latest);
            UPDATE blobs SET expires = nullif(known_expiry, _latest) WHERE ctid = _old.blob;
        END IF;
        outcome := CASE WHEN known_expiry < _import_expiry THEN 'expires_earlier' ELSE 'duplicate' END;
    ELSIF _old.tombstone_expires > _now AND _old.remote_stamp IS NOT NULL AND _import_expiry IS NULL THEN
        outcome := 'duplicate';
        known_stamp := _old.remote_stamp;
    ELSIF _old.tombstone_expires > _now AND (_old.remote_stamp IS NULL OR _old.ack_pending) THEN
        outcome := 'tombstone';
    ELSIF _old.exceeded IS NULL THEN
        outcome := 'stored';
        IF _old.blob IS NOT NULL THEN
            PERFORM delete_blobs_v1(_writer, ARRAY[_old.blob]);
        ELSIF _old.tombstone IS NOT NULL THEN
            PERFORM delete_tombstones_v1(_writer, ARRAY[_old.tombstone]);
        END IF;
    ELSE
        outcome := _old.exceeded;
        IF outcome <> 'store_full' AND _may_reclaim AND _old.oldest >> 12 <= _horizon THEN
            IF reclaim_v1(_writer, _mailbox, _horizon) > 0 THEN
                outcome := (admit_v1(
                    _writer, _mailbox, _message, _sender, _charge, _import_expiry, _quota, _now, _horizon, false
                )).outcome;
            END IF;
        END IF;
    END IF;
END $$;

-- Stores blobs. `_stamps`, `_hops` and `_delivered` are NULL unless they are imported. Returns a row for each blob, in
-- order: its outcome, the stamp under which its message is stored, and for 'expires_earlier' the expiry.
CREATE FUNCTION put_v1(
    _store_id text, _writer bigint, _batch bigint,
    _mailboxes bytea[], _messages bigint[], _ranks bigint[], _senders bytea[], _charges integer[],
    _headers bytea[], _receipts bytea[], _bodies bytea[], _expires bigint[],
    _stamps bigint[], _hops smallint[], _delivered boolean[],
    _max_blobs bigint[], _max_bytes bigint[], _max_sender_blobs bigint[], _max_sender_bytes bigint[],
    _max_total_bytes bigint[], _address_blobs bigint[], _address_bytes bigint[],
    _now bigint[], _horizon bigint[], _may_reclaim boolean[]
) RETURNS TABLE (outcome text, known_stamp bigint, known_expiry bigint) LANGUAGE plpgsql AS $$
DECLARE
    _is_import constant boolean := _stamps IS NOT NULL;
    _outcomes text[] := array_fill('stored'::text, ARRAY[cardinality(_mailboxes)]);
    _expiries bigint[] := array_fill(NULL::bigint, ARRAY[cardinality(_mailboxes)]);
    _quotas quota_v1[];
    _created bytea[];
    _counted bytea[] := '{}';
    _total_bytes bigint;
    _last_stamp bigint;
    _admitted integer[];
    _doubtful integer[];
    _item integer;
    _decision record;
BEGIN
    PERFORM begin_batch_v1(_store_id, _writer, _batch);

    -- This locks as `lock_mailboxes_v1` does. But a new row gets the counts that it has if the whole batch is stored,
    -- so that it is usually written once.
    WITH created AS (
        INSERT INTO mailboxes (mailbox, blobs, bytes, oldest)
        SELECT _mailboxes[i], count(*), sum(_charges[i]), min(coalesce(_stamps[i], _now[i] << 12))
        FROM generate_subscripts(_mailboxes, 1) i GROUP BY 1 ORDER BY 1
        ON CONFLICT (mailbox) DO UPDATE SET blobs = 0 WHERE false
        RETURNING mailbox
    )
    SELECT coalesce(array_agg(mailbox), '{}') INTO _created FROM created;

    -- The last stamp is read under the locks, and these are held until the commit. So the stamps of a mailbox become
    -- visible in their order, and a reader's cursor skips none. A sequence would not ensure that.
    SELECT t.bytes + (SELECT sum(charge) FROM unnest(_charges) charge), t.last_stamp INTO _total_bytes, _last_stamp
    FROM find_totals_v1() t;
    FOR i IN 1 .. cardinality(_mailboxes) LOOP
        _quotas[i] := ROW(
            _max_blobs[i], _max_bytes[i], _max_sender_blobs[i], _max_sender_bytes[i], _max_total_bytes[i],
            _address_blobs[i], _address_bytes[i]
        )::quota_v1;
        CONTINUE WHEN _is_import;
        _last_stamp := greatest(_last_stamp + 1, _now[i] << 12);
        _stamps[i] := _last_stamp;
    END LOOP;
    IF _last_stamp >> 60 > 0 THEN
        RAISE 'the clock is past the year 10889';
    END IF;

    -- Most blobs are new, and fit even if the whole batch is stored. These are inserted together.
    SELECT array_agg(i) FILTER (WHERE is_plain), array_agg(i ORDER BY i) FILTER (WHERE NOT is_plain)
    INTO _admitted, _doubtful
    FROM (
        SELECT n.i, NOT n.is_repeated AND b.place IS NULL AND t.place IS NULL AND exceeded_v1(
            _quotas[n.i], coalesce(m.blobs, 0) + n.blobs, coalesce(m.bytes, 0) + n.bytes,
            coalesce(s.blobs, 0) + n.blobs, coalesce(s.bytes, 0) + n.bytes, _total_bytes
        ) IS NULL AS is_plain
        FROM (
            SELECT i, _mailboxes[i] AS mailbox, count(*) OVER mailbox AS blobs, sum(_charges[i]) OVER mailbox AS bytes,
                coalesce(lag(_messages[i]) OVER mailbox = _messages[i], false) AS is_repeated
            FROM generate_subscripts(_mailboxes, 1) i
            WINDOW mailbox AS (
                PARTITION BY _mailboxes[i] ORDER BY _messages[i], i
                ROWS BETWEEN UNBOUNDED PRECEDING AND UNBOUNDED FOLLOWING
            )
        ) n
            -- An empty mailbox has neither counts nor senders nor blobs to look up.
            LEFT JOIN LATERAL (SELECT * FROM find_mailbox_v1(n.mailbox) WHERE n.mailbox <> ALL (_created)) m ON true
            LEFT JOIN LATERAL (SELECT * FROM find_sender_v1(n.mailbox, _senders[n.i]) WHERE m.blobs > 0) s ON true
            LEFT JOIN LATERAL (SELECT * FROM find_blob_v1(n.mailbox, _messages[n.i]) WHERE m.blobs > 0) b ON true
            LEFT JOIN find_tombstone_v1(n.mailbox, _messages[n.i]) t ON true
        OFFSET 0
    ) checked;
    IF _doubtful IS NULL THEN
        _counted := _created;
    ELSE
        UPDATE mailboxes SET blobs = 0, bytes = 0, oldest = NULL
        WHERE ctid = ANY (ARRAY(SELECT m.place FROM unnest(_created) mailbox, find_mailbox_v1(mailbox) m));
    END IF;

    -- The first round inserts those. Each further round decides about one of the others, in the order of arrival.
    FOR _round IN 0 .. coalesce(cardinality(_doubtful), 0) LOOP
        IF _round > 0 THEN
            _item := _doubtful[_round];
            _decision := admit_v1(
                _writer, _mailboxes[_item], _messages[_item], _senders[_item], _charges[_item],
                CASE WHEN _is_import THEN
                    least(_expires[_item], expiry_by_age_v1(_stamps[_item], _now[_item], _horizon[_item]))
                END,
                _quotas[_item], _now[_item], _horizon[_item], _may_reclaim[_item]
            );
            _admitted := CASE WHEN _decision.outcome = 'stored' THEN ARRAY[_item] END;
            _outcomes[_item] := _decision.outcome;
            _stamps[_item] := coalesce(_decision.known_stamp, _stamps[_item]);
            _expiries[_item] := _decision.known_expiry;
        END IF;
        CONTINUE WHEN _admitted IS NULL;

        WITH stored AS (
            INSERT INTO blobs (
                mailbox, message, rank, stamp, expires, charge, hops, delivered, sender, header, receipt, body
            )
            SELECT _mailboxes[i], _messages[i], _ranks[i], _stamps[i], _expires[i], _charges[i],
                coalesce(_hops[i], 0), coalesce(_delivered[i], false), _senders[i],
                _headers[i], _receipts[i], _bodies[i]
            FROM unnest(_admitted) i
            RETURNING mailbox, sender, charge, stamp, mailbox = ANY (_counted) AS is_new
        ), of_first_senders AS (
            -- A new mailbox has no sender yet, and the search for a conflict would cost as much as the insert.
            INSERT INTO senders (mailbox, sender, blobs, bytes)
            SELECT mailbox, sender, count(*), sum(charge) FROM stored WHERE is_new GROUP BY mailbox, sender
        ), of_senders AS (
            INSERT INTO senders AS s (mailbox, sender, blobs, bytes)
            SELECT mailbox, sender, count(*), sum(charge) FROM stored WHERE NOT is_new GROUP BY mailbox, sender
            ON CONFLICT (mailbox, sender) DO UPDATE
                SET blobs = s.blobs + excluded.blobs, bytes = s.bytes + excluded.bytes
        ), of_mailboxes AS (
            INSERT INTO mailboxes AS m (mailbox, blobs, bytes, oldest)
            SELECT mailbox, count(*), sum(charge), min(stamp) FROM stored WHERE NOT is_new GROUP BY mailbox
            ON CONFLICT (mailbox) DO UPDATE SET blobs = m.blobs + excluded.blobs, bytes = m.bytes + excluded.bytes,
                oldest = least(m.oldest, excluded.oldest)
        )
        UPDATE writers w
        SET blobs = w.blobs + s.blobs, bytes = w.bytes + s.bytes, last_stamp = greatest(w.last_stamp, s.last_stamp)
        FROM (SELECT count(*) AS blobs, sum(charge) AS bytes, max(stamp) AS last_stamp FROM stored) s
        WHERE w.id = _writer;
    END LOOP;

    IF _doubtful IS NOT NULL THEN
        PERFORM drop_empty_mailboxes_v1(_created);
    END IF;
    RETURN QUERY SELECT * FROM unnest(_outcomes, _stamps, _expiries);
END $$;

-- Gives all later puts a later millisecond than the last stamp has. Returns the last stamp of that millisecond.
CREATE FUNCTION close_time_v1(_store_id text, _writer bigint, _batch bigint) RETURNS bigint LANGUAGE plpgsql AS $$
DECLARE
    _closed bigint;
BEGIN
    PERFORM begin_batch_v1(_store_id, _writer, _batch);
    UPDATE writers SET last_stamp = (SELECT t.last_stamp | 4095 FROM find_totals_v1() t) WHERE id = _writer
    RETURNING last_stamp INTO _closed;
    RETURN _closed;
END $$;
