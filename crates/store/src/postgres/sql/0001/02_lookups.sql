-- Look-ups and rules that the planner inlines into the queries of other functions.
--
-- Queries reach rows through these look-ups instead of joins. `LIMIT 1` makes each one probe of the primary key,
-- whatever the statistics say. Rows are then changed by their `place`, which holds while their mailbox is locked.

CREATE FUNCTION find_blob_v1(_mailbox bytea, _message bigint)
RETURNS TABLE (
    place tid, rank bigint, stamp bigint, expires bigint, charge integer, hops smallint, delivered boolean,
    sender bytea, header bytea, receipt bytea, body bytea
) LANGUAGE sql STABLE AS $$
    SELECT ctid, rank, stamp, expires, charge, hops, delivered, sender, header, receipt, body
    FROM blobs WHERE mailbox = _mailbox AND message = _message LIMIT 1
$$;

CREATE FUNCTION find_tombstone_v1(_mailbox bytea, _message bigint)
RETURNS TABLE (place tid, expires bigint, remote_stamp bigint, ack_pending boolean, destination bytea)
LANGUAGE sql STABLE AS $$
    SELECT ctid, expires, remote_stamp, ack_pending, destination
    FROM tombstones WHERE mailbox = _mailbox AND message = _message LIMIT 1
$$;

CREATE FUNCTION find_mailbox_v1(_mailbox bytea)
RETURNS TABLE (place tid, blobs bigint, bytes bigint, oldest bigint) LANGUAGE sql STABLE AS $$
    SELECT ctid, blobs, bytes, oldest FROM mailboxes WHERE mailbox = _mailbox LIMIT 1
$$;

CREATE FUNCTION find_sender_v1(_mailbox bytea, _sender bytea)
RETURNS TABLE (place tid, blobs bigint, bytes bigint) LANGUAGE sql STABLE AS $$
    SELECT ctid, blobs, bytes FROM senders WHERE mailbox = _mailbox AND sender = _sender LIMIT 1
$$;

CREATE FUNCTION find_record_v1(_key bytea)
RETURNS TABLE (place tid, value bytea, expires bigint) LANGUAGE sql STABLE AS $$
    SELECT ctid, value, expires FROM records WHERE key = _key LIMIT 1
$$;

-- The counts of the store. The condition leads through the index, past the empty pages that an old snapshot leaves.
CREATE FUNCTION find_totals_v1()
RETURNS TABLE (blobs bigint, bytes bigint, tombstones bigint, last_stamp bigint) LANGUAGE sql STABLE AS $$
    SELECT coalesce(sum(blobs), 0)::bigint, coalesce(sum(bytes), 0)::bigint, coalesce(sum(tombstones), 0)::bigint,
        coalesce(max(last_stamp), 0)
    FROM writers WHERE id >= 0
$$;

-- Whether a blob has not expired. Those that were stored at or before `_horizon` have.
CREATE FUNCTION is_live_v1(_stamp bigint, _expires bigint, _now bigint, _horizon bigint)
RETURNS boolean LANGUAGE sql IMMUTABLE AS $$
    SELECT _stamp >> 12 > _horizon AND (_expires IS NULL OR _expires > _now)
$$;

-- When a blob expires by its age.
CREATE FUNCTION expiry_by_age_v1(_stamp bigint, _now bigint, _horizon bigint)
RETURNS bigint LANGUAGE sql IMMUTABLE AS $$
    SELECT (_stamp >> 12) + greatest(_now - _horizon, 0)
$$;

-- The limits of a put. The last two are not limits, but what the sender's address has stored in the mailbox.
CREATE TYPE quota_v1 AS (
    blobs bigint, bytes bigint, sender_blobs bigint, sender_bytes bigint, total_bytes bigint,
    address_blobs bigint, address_bytes bigint
);

-- The limit that these counts exceed, if any.
CREATE FUNCTION exceeded_v1(
    _quota quota_v1, _blobs bigint, _bytes bigint, _sender_blobs bigint, _sender_bytes bigint, _total_bytes bigint
) RETURNS text LANGUAGE sql IMMUTABLE AS $$
    SELECT CASE
        WHEN _total_bytes > _quota.total_bytes THEN 'store_full'
        WHEN _blobs > _quota.blobs OR _bytes > _quota.bytes THEN 'mailbox_full'
        -- An address counts for no more than the mailbox holds.
        WHEN greatest(_sender_blobs, least(_quota.address_blobs, _blobs)) > _quota.sender_blobs
            OR greatest(_sender_bytes, least(_quota.address_bytes, _bytes)) > _quota.sender_bytes THEN 'sender_full'
    END
$$;
