-- The functions find their tables by the name that the schema had when they were made. After ALTER SCHEMA … RENAME that
-- name is gone, or belongs to another schema.
DO $rename$
DECLARE
    _function regprocedure;
BEGIN
    FOR _function IN
        SELECT oid FROM pg_proc, unnest(proconfig) setting
        WHERE pronamespace = quote_ident(current_schema())::regnamespace AND proname ~ '_v\d+$'
            AND setting LIKE 'search\_path=%, pg\_temp' AND setting <> 'search_path=' || current_setting('search_path')
    LOOP
        EXECUTE format('ALTER FUNCTION %s SET search_path FROM CURRENT', _function);
    END LOOP;
END $rename$;
