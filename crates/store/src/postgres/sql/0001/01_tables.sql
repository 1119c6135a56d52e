-- Tables.
--
-- Times are milliseconds since 1970 by the clocks of the nodes. A stamp is such a time, shifted left by 12 bits, plus
-- a counter. The id of a blob consists of its stamp and its message.
--
-- No counter or flag is indexed and pages keep some room, so that updates stay within their page. Rows live for a
-- short time, so autovacuum comes at 2% of dead rows instead of 20%.

CREATE TABLE blobs (
    message bigint NOT NULL,
    -- An unsigned number with its highest bit flipped, which keeps the order.
    rank bigint NOT NULL,
    stamp bigint NOT NULL,
    -- Set if the blob expires earlier than its age implies.
    expires bigint,
    -- The bytes that count against quotas.
    charge integer NOT NULL,
    -- How often the blob was moved between stores.
    hops smallint NOT NULL,
    delivered boolean NOT NULL,
    mailbox bytea NOT NULL,
    sender bytea NOT NULL,
    header bytea NOT NULL,
    receipt bytea NOT NULL,
    body bytea NOT NULL,
    PRIMARY KEY (mailbox, message)
) WITH (
    fillfactor = 85,
    autovacuum_vacuum_scale_factor = 0.02,
    toast.autovacuum_vacuum_scale_factor = 0.02
);

-- Ciphertext does not compress.
ALTER TABLE blobs
    ALTER header SET STORAGE EXTERNAL, ALTER receipt SET STORAGE EXTERNAL, ALTER body SET STORAGE EXTERNAL;

-- The conditions of these two indexes hold for all rows. They reserve each index for the queries that repeat its
-- condition. While the table is empty all indexes cost the same, and the planner might otherwise choose one of these
-- to look up a message, and keep that plan while the table fills.
CREATE INDEX blobs_in_order ON blobs (mailbox, rank, stamp, message) WHERE stamp >= 0;
CREATE INDEX blobs_by_age ON blobs (stamp, message, mailbox) WHERE message >= 0;
CREATE INDEX blobs_by_expiry ON blobs (expires) WHERE expires IS NOT NULL;

-- Messages whose blobs are gone. A message has a row here or in `blobs`, never in both. A row with a destination is a
-- forwarding entry: the blob was moved to that store. Any other says that the message was acknowledged or purged.
CREATE TABLE tombstones (
    message bigint NOT NULL,
    expires bigint NOT NULL,
    -- The stamp that the blob has at its destination.
    remote_stamp bigint,
    -- Whether the message was acknowledged here, and the destination has not confirmed that it knows.
    ack_pending boolean NOT NULL DEFAULT false,
    mailbox bytea NOT NULL,
    destination bytea,
    PRIMARY KEY (mailbox, message)
) WITH (autovacuum_vacuum_scale_factor = 0.02);

CREATE INDEX tombstones_by_expiry ON tombstones (expires);
CREATE INDEX forwarding_entries ON tombstones (mailbox, message) WHERE destination IS NOT NULL;

-- The counts of each mailbox that has blobs. The row is also the lock for all changes of the mailbox.
CREATE TABLE mailboxes (
    blobs bigint NOT NULL DEFAULT 0,
    bytes bigint NOT NULL DEFAULT 0,
    -- No blob in the mailbox has a lower stamp, so a full mailbox is seldom searched for expired blobs in vain.
    oldest bigint,
    mailbox bytea PRIMARY KEY
) WITH (fillfactor = 85, autovacuum_vacuum_scale_factor = 0.02);

-- The counts of each sender that has blobs in a mailbox.
CREATE TABLE senders (
    blobs bigint NOT NULL,
    bytes bigint NOT NULL,
    mailbox bytea NOT NULL,
    sender bytea NOT NULL,
    PRIMARY KEY (mailbox, sender)
) WITH (fillfactor = 85, autovacuum_vacuum_scale_factor = 0.02);

-- A writer is a task of a node that sends one batch of changes at a time. Each adds to the counts in its own row, so
-- writers do not wait for each other. The counts of the store are the sums of all rows; one row may be negative.
CREATE TABLE writers (
    id bigint PRIMARY KEY CHECK (id >= 0),
    -- The number of its last batch, and when that came.
    batch bigint NOT NULL,
    written timestamptz NOT NULL,
    blobs bigint NOT NULL DEFAULT 0,
    bytes bigint NOT NULL DEFAULT 0,
    tombstones bigint NOT NULL DEFAULT 0,
    last_stamp bigint NOT NULL DEFAULT 0,
    -- The answer to its last batch, if that changed records.
    answer integer[]
) WITH (fillfactor = 20);

-- Small values by key: key bindings, nonces, pairing claims.
CREATE TABLE records (
    expires bigint,
    key bytea PRIMARY KEY,
    value bytea NOT NULL
) WITH (fillfactor = 90, autovacuum_vacuum_scale_factor = 0.02);

CREATE INDEX records_by_expiry ON records (expires, key) WHERE expires IS NOT NULL;
