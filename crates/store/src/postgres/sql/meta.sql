-- One row says which store this is, and who may use it. Every release reads these three columns first, so they never
-- change.
CREATE TABLE IF NOT EXISTS meta (
    -- Nodes that find the same id know that they share their blobs.
    store_id text NOT NULL,
    -- The number of the last migration.
    version integer NOT NULL,
    -- A node whose last migration has this number, or a higher one, can use the schema. Migrations only add, so it
    -- rises only if one drops the functions of old releases.
    compatible_from integer NOT NULL,
    is_only_row boolean PRIMARY KEY DEFAULT true CHECK (is_only_row)
);

INSERT INTO meta (store_id, version, compatible_from)
VALUES ('pg-' || left(encode(sha256(uuid_send(gen_random_uuid())), 'hex'), 16), 0, 1)
ON CONFLICT DO NOTHING;
