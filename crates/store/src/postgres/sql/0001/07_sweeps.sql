-- Steps of sweeps. Several nodes may sweep at once.
--
-- Each step reads at most `_limit` rows of an index, from the key `_from` on, so that it need not pass the dead entries
-- that earlier steps left. It returns how many rows it listed, how many it deleted, and the key of the last.

-- Deletes those of the listed blobs that have expired. The list was made without locks, so each is looked up again.
CREATE FUNCTION delete_expired_v1(_writer bigint, _mailboxes bytea[], _messages bigint[], _now bigint, _horizon bigint)
RETURNS integer LANGUAGE plpgsql AS $$
DECLARE
    _created bytea[];
    _places tid[];
BEGIN
    _created := lock_mailboxes_v1(_mailboxes);
    _places := ARRAY(
        SELECT b.place FROM generate_subscripts(_mailboxes, 1) i, find_blob_v1(_mailboxes[i], _messages[i]) b
        WHERE NOT is_live_v1(b.stamp, b.expires, _now, _horizon)
    );
    PERFORM drop_empty_mailboxes_v1(_created);
    RETURN delete_blobs_v1(_writer, _places);
END $$;

-- Blobs that have expired by age, by their stamps.
CREATE FUNCTION sweep_by_age_v1(
    _store_id text, _writer bigint, _batch bigint, _from bigint, _limit integer, _now bigint, _horizon bigint,
    OUT listed integer, OUT deleted integer, OUT last_key bigint
) LANGUAGE plpgsql AS $$
DECLARE
    _mailboxes bytea[];
    _messages bigint[];
BEGIN
    PERFORM begin_batch_v1(_store_id, _writer, _batch);
    SELECT count(*), max(stamp), array_agg(mailbox), array_agg(message) INTO listed, last_key, _mailboxes, _messages
    FROM (
        SELECT stamp, message, mailbox FROM blobs WHERE stamp >= _from AND stamp < (_horizon + 1) << 12 AND message >= 0
        ORDER BY stamp, message, mailbox LIMIT _limit
    ) step;
    deleted := delete_expired_v1(_writer, _mailboxes, _messages, _now, _horizon);
END $$;

-- Blobs that have reached an expiry of their own, by that.
CREATE FUNCTION sweep_by_expiry_v1(
    _store_id text, _writer bigint, _batch bigint, _from bigint, _limit integer, _now bigint, _horizon bigint,
    OUT listed integer, OUT deleted integer, OUT last_key bigint
) LANGUAGE plpgsql AS $$
DECLARE
    _mailboxes bytea[];
    _messages bigint[];
BEGIN
    PERFORM begin_batch_v1(_store_id, _writer, _batch);
    SELECT count(*), max(expires), array_agg(mailbox), array_agg(message) INTO listed, last_key, _mailboxes, _messages
    FROM (
        SELECT expires, message, mailbox FROM blobs WHERE expires BETWEEN _from AND _now ORDER BY expires LIMIT _limit
    ) step;
    deleted := delete_expired_v1(_writer, _mailboxes, _messages, _now, _horizon);
END $$;

-- Tombstones and forwarding entries by their expiry: those that have expired, and those in excess of `_most`. It waits
-- for no row, so it needs no locks on mailboxes.
CREATE FUNCTION sweep_tombstones_v1(
    _store_id text, _writer bigint, _batch bigint, _from bigint, _limit integer, _now bigint, _most bigint,
    OUT listed integer, OUT deleted integer, OUT last_key bigint
) LANGUAGE plpgsql AS $$
DECLARE
    _excess bigint;
    _places tid[];
BEGIN
    PERFORM begin_batch_v1(_store_id, _writer, _batch);
    SELECT t.tombstones - _most INTO _excess FROM find_totals_v1() t;
    SELECT count(*), max(expires), array_agg(ctid) INTO listed, last_key, _places
    FROM (
        SELECT *, row_number() OVER () AS number FROM (
            SELECT ctid, expires FROM tombstones
            WHERE expires BETWEEN _from AND CASE WHEN _excess > 0 THEN 9223372036854775807 ELSE _now END
            ORDER BY expires LIMIT _limit FOR UPDATE SKIP LOCKED
        ) step
    ) numbered
    WHERE expires <= _now OR number <= _excess;
    deleted := delete_tombstones_v1(_writer, _places);
END $$;

-- Records by their expiry.
CREATE FUNCTION sweep_records_v1(
    _store_id text, _writer bigint, _batch bigint, _from bigint, _limit integer, _now bigint,
    OUT listed integer, OUT deleted integer, OUT last_key bigint
) LANGUAGE plpgsql AS $$
DECLARE
    _places tid[];
BEGIN
    PERFORM begin_batch_v1(_store_id, _writer, _batch);
    SELECT count(*), max(expires), array_agg(ctid) INTO listed, last_key, _places
    FROM (
        SELECT ctid, expires FROM records WHERE expires BETWEEN _from AND _now
        ORDER BY expires, key LIMIT _limit FOR UPDATE SKIP LOCKED
    ) step;
    DELETE FROM records WHERE ctid = ANY (_places);
    GET DIAGNOSTICS deleted = ROW_COUNT;
END $$;
