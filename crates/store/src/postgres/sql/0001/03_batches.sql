-- The steps that all writes share.
--
-- A write is one call of one function, with an array element for each change, and a transaction of its own. It locks
-- the row of its writer, then its mailboxes or records in the order of their keys, so no two writes deadlock. It reads
-- in later statements, which under READ COMMITTED see all that was committed before the locks were granted.

-- Begins a batch. Returns the answer that was kept for it, if it was committed before.
CREATE FUNCTION begin_batch_v1(_store_id text, _writer bigint, _batch bigint) RETURNS integer[] LANGUAGE plpgsql AS $$
DECLARE
    _answer integer[];
BEGIN
    -- A pooler may lead to another database without a new connection.
    IF _store_id IS DISTINCT FROM (SELECT store_id FROM meta WHERE is_only_row) THEN
        RAISE 'the schema holds another store than %', _store_id;
    END IF;
    IF current_setting('transaction_isolation') <> 'read committed' THEN
        RAISE 'the transaction is not READ COMMITTED';
    END IF;
    IF current_setting('synchronous_commit') = 'off' THEN
        PERFORM set_config('synchronous_commit', 'on', true);
    END IF;
    -- If the wait for the standby is cancelled, the commit succeeds, and only a warning tells the node.
    IF current_setting('client_min_messages') = 'error' THEN
        PERFORM set_config('client_min_messages', 'warning', true);
    END IF;

    -- Because every batch writes this row, its commit waits for the standby. So an answer such as "duplicate" never
    -- rests on a commit that the standby lacks. A batch that the node has given up, and that arrives after a later one,
    -- changes nothing.
    INSERT INTO writers AS w (id, batch, written) VALUES (_writer, _batch, now())
    ON CONFLICT (id) DO UPDATE
        SET batch = _batch, written = now(), answer = CASE WHEN w.batch = _batch THEN w.answer END
        WHERE w.batch <= _batch
    RETURNING w.answer INTO _answer;
    IF NOT FOUND THEN
        RAISE 'batch % comes after a later one of its writer', _batch;
    END IF;

    -- Now and then a writer takes over the counts of those that are idle or gone, so that the table stays small.
    IF _batch % 1024 = 1 THEN
        WITH gone AS (
            DELETE FROM writers WHERE ctid = ANY (ARRAY(
                SELECT ctid FROM writers WHERE written < now() - interval '10 minutes' FOR UPDATE SKIP LOCKED
            )) RETURNING *
        )
        UPDATE writers w
        SET blobs = w.blobs + g.blobs, bytes = w.bytes + g.bytes, tombstones = w.tombstones + g.tombstones,
            last_stamp = greatest(w.last_stamp, g.last_stamp)
        FROM (
            SELECT sum(blobs) AS blobs, sum(bytes) AS bytes, sum(tombstones) AS tombstones,
                max(last_stamp) AS last_stamp
            FROM gone HAVING count(*) > 0
        ) g
        WHERE w.id = _writer;
    END IF;
    RETURN _answer;
END $$;

-- Locks mailboxes until the commit. One without a row gets an empty one, which `drop_empty_mailboxes_v1` must remove.
-- Returns these.
CREATE FUNCTION lock_mailboxes_v1(_mailboxes bytea[]) RETURNS bytea[] LANGUAGE plpgsql AS $$
DECLARE
    _created bytea[];
BEGIN
    WITH created AS (
        INSERT INTO mailboxes (mailbox) SELECT DISTINCT m FROM unnest(_mailboxes) m ORDER BY m
        -- This locks the row that is there, without writing a new version of it.
        ON CONFLICT (mailbox) DO UPDATE SET blobs = 0 WHERE false
        RETURNING mailbox
    )
    SELECT array_agg(mailbox) INTO _created FROM created;
    RETURN _created;
END $$;

CREATE FUNCTION drop_empty_mailboxes_v1(_mailboxes bytea[]) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    IF _mailboxes IS NOT NULL THEN
        DELETE FROM mailboxes WHERE ctid = ANY (ARRAY(
            SELECT m.place FROM unnest(_mailboxes) mailbox, find_mailbox_v1(mailbox) m WHERE m.blobs = 0
        ));
    END IF;
END $$;

-- Deletes blobs of locked mailboxes, and lowers all counts. Returns how many it deleted.
CREATE FUNCTION delete_blobs_v1(_writer bigint, _places tid[]) RETURNS integer LANGUAGE plpgsql AS $$
DECLARE
    _deleted integer := coalesce(cardinality(_places), 0);
BEGIN
    IF _deleted = 0 THEN
        RETURN 0;
    END IF;
    -- The inserts always find their rows: they are updates that need no join.
    WITH gone AS (
        DELETE FROM blobs WHERE ctid = ANY (_places) RETURNING mailbox, sender, charge
    ), of_sender AS (
        SELECT g.mailbox, g.sender, s.place, s.blobs - g.blobs AS blobs, s.bytes - g.bytes AS bytes
        FROM (SELECT mailbox, sender, count(*) AS blobs, sum(charge) AS bytes FROM gone GROUP BY mailbox, sender) g,
            find_sender_v1(g.mailbox, g.sender) s
    ), of_mailbox AS (
        SELECT g.mailbox, m.place, m.blobs - g.blobs AS blobs, m.bytes - g.bytes AS bytes
        FROM (SELECT mailbox, count(*) AS blobs, sum(charge) AS bytes FROM gone GROUP BY mailbox) g,
            find_mailbox_v1(g.mailbox) m
    ), emptied_senders AS (
        DELETE FROM senders WHERE ctid = ANY (ARRAY(SELECT place FROM of_sender WHERE blobs = 0))
    ), other_senders AS (
        INSERT INTO senders (mailbox, sender, blobs, bytes)
        SELECT mailbox, sender, blobs, bytes FROM of_sender WHERE blobs > 0
        ON CONFLICT (mailbox, sender) DO UPDATE SET blobs = excluded.blobs, bytes = excluded.bytes
    ), emptied_mailboxes AS (
        -- Others wait for a deleted row as for a locked one.
        DELETE FROM mailboxes WHERE ctid = ANY (ARRAY(SELECT place FROM of_mailbox WHERE blobs = 0))
    ), other_mailboxes AS (
        INSERT INTO mailboxes (mailbox, blobs, bytes) SELECT mailbox, blobs, bytes FROM of_mailbox WHERE blobs > 0
        ON CONFLICT (mailbox) DO UPDATE SET blobs = excluded.blobs, bytes = excluded.bytes
    )
    UPDATE writers w SET blobs = w.blobs - g.blobs, bytes = w.bytes - g.bytes
    FROM (SELECT count(*) AS blobs, coalesce(sum(charge), 0) AS bytes FROM gone) g
    WHERE w.id = _writer
    RETURNING g.blobs INTO _deleted;
    RETURN _deleted;
END $$;

-- Adds to the count of tombstones and forwarding entries.
CREATE FUNCTION count_tombstones_v1(_writer bigint, _added bigint) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    IF _added <> 0 THEN
        UPDATE writers SET tombstones = tombstones + _added WHERE id = _writer;
    END IF;
END $$;

-- Deletes tombstones and forwarding entries. Returns how many it deleted: a sweep may have been faster.
CREATE FUNCTION delete_tombstones_v1(_writer bigint, _places tid[]) RETURNS integer LANGUAGE plpgsql AS $$
DECLARE
    _deleted integer;
BEGIN
    DELETE FROM tombstones WHERE ctid = ANY (_places);
    GET DIAGNOSTICS _deleted = ROW_COUNT;
    PERFORM count_tombstones_v1(_writer, -_deleted);
    RETURN _deleted;
END $$;
