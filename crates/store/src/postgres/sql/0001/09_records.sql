-- Records.

-- Applies changes in order, each as a whole or not at all. Returns for each change NULL if it is done, or else which of
-- its writes was refused, counted from 0. A batch that is repeated gets the answer of its first run: otherwise a node
-- that won a key and lost the answer would be told that another had won.
--
-- `_keys` are all keys of the batch, sorted, and `_first_writes` the first write of each. Change c has the writes up to
-- `_ends[c]`. Write w sets the key number `_slots[w]` to `_values[w]`, or deletes it if that is NULL.
CREATE FUNCTION apply_v1(
    _store_id text, _writer bigint, _batch bigint,
    _keys bytea[], _first_writes integer[], _ends integer[], _now bigint[],
    _slots integer[], _values bytea[], _expires bigint[], _is_conditional boolean[], _expected bytea[]
) RETURNS integer[] LANGUAGE plpgsql AS $$
DECLARE
    _answer integer[];
    _created bytea[];
    _stored record;
    -- For each key, the write that gave it its value; 0 if it has the value from before the batch.
    _sources integer[] := array_fill(0, ARRAY[cardinality(_keys)]);
    _trial integer[];
    _source integer;
    _live bytea;
BEGIN
    _answer := begin_batch_v1(_store_id, _writer, _batch);
    IF _answer IS NOT NULL THEN
        RETURN _answer;
    END IF;

    -- Only a row can be locked, so an absent key gets one. It has the value of the key's first write, which usually
    -- is the value that stays.
    WITH created AS (
        INSERT INTO records (key, value, expires)
        SELECT _keys[k], coalesce(_values[_first_writes[k]], ''), _expires[_first_writes[k]]
        FROM generate_subscripts(_keys, 1) k
        ON CONFLICT (key) DO UPDATE SET expires = NULL WHERE false
        RETURNING key
    )
    SELECT coalesce(array_agg(key), '{}') INTO _created FROM created;
    SELECT array_agg(r.place ORDER BY k) AS places, array_agg(_keys[k] = ANY (_created) ORDER BY k) AS is_created,
        array_agg(r.expires ORDER BY k) AS expires
    INTO _stored
    FROM generate_subscripts(_keys, 1) k, find_record_v1(_keys[k]) r;

    _answer := array_fill(NULL::integer, ARRAY[cardinality(_ends)]);
    <<changes>>
    FOR c IN 1 .. cardinality(_ends) LOOP
        _trial := _sources;
        FOR w IN coalesce(_ends[c - 1], 0) + 1 .. _ends[c] LOOP
            IF _is_conditional[w] THEN
                _source := _trial[_slots[w]];
                _live := NULL;
                IF _source > 0 THEN
                    _live := CASE WHEN (_expires[_source] <= _now[c]) IS NOT TRUE THEN _values[_source] END;
                ELSIF NOT _stored.is_created[_slots[w]] AND (_stored.expires[_slots[w]] <= _now[c]) IS NOT TRUE THEN
                    SELECT value INTO _live FROM records WHERE ctid = _stored.places[_slots[w]];
                END IF;
                IF _live IS DISTINCT FROM _expected[w] THEN
                    _answer[c] := w - coalesce(_ends[c - 1], 0) - 1;
                    CONTINUE changes;
                END IF;
            END IF;
            _trial[_slots[w]] := w;
        END LOOP;
        _sources := _trial;
    END LOOP;

    WITH final AS (
        SELECT k, _sources[k] AS w, _stored.places[k] AS place, _stored.is_created[k] AS is_created
        FROM generate_subscripts(_keys, 1) k
    ), deleted AS (
        DELETE FROM records WHERE ctid = ANY (ARRAY(
            SELECT place FROM final WHERE _values[w] IS NULL AND (w > 0 OR is_created)
        ))
    )
    INSERT INTO records (key, value, expires)
    SELECT _keys[k], _values[w], _expires[w] FROM final
    WHERE _values[w] IS NOT NULL AND NOT (is_created AND w = _first_writes[k])
    ON CONFLICT (key) DO UPDATE SET value = excluded.value, expires = excluded.expires;

    UPDATE writers SET answer = _answer WHERE id = _writer;
    RETURN _answer;
END $$;

-- The live records of these keys.
CREATE FUNCTION get_records_v1(_keys bytea[], _now bigint[])
RETURNS TABLE (item integer, value bytea, expires bigint) LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN QUERY
    SELECT i, r.value, r.expires FROM generate_subscripts(_keys, 1) i, find_record_v1(_keys[i]) r
    WHERE r.expires IS NULL OR r.expires > _now[i];
END $$;

-- Live records from the key `_from` up to `_before`. Ends with the record that brings them to one of the limits.
CREATE FUNCTION scan_records_v1(_from bytea, _before bytea, _max_records integer, _max_bytes integer, _now bigint)
RETURNS TABLE (key bytea, value bytea, expires bigint) LANGUAGE plpgsql STABLE AS $$
DECLARE
    _bytes integer := 0;
BEGIN
    FOR key, value, expires IN
        SELECT r.key, r.value, r.expires FROM records r
        WHERE r.key >= _from AND r.key < _before AND (r.expires IS NULL OR r.expires > _now)
        ORDER BY r.key LIMIT _max_records
    LOOP
        RETURN NEXT;
        _bytes := _bytes + octet_length(key) + octet_length(value);
        EXIT WHEN _bytes >= _max_bytes;
    END LOOP;
END $$;
