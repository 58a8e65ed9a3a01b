CREATE SCHEMA #s;
SET search_path = #s;
CREATE COLLATION #l (provider = icu, locale = 'en');
CREATE TYPE #e AS ENUM (?);
CREATE TYPE #c AS (#a text, #b #e);
CREATE DOMAIN #d AS text COLLATE #l DEFAULT ? CONSTRAINT #k CHECK (VALUE <> ?);
CREATE TEXT SEARCH CONFIGURATION #c (COPY = english);
CREATE FUNCTION #f(#a text, #b text DEFAULT ?) RETURNS text IMMUTABLE RETURN #a || #b || ?;
CREATE FUNCTION #g() RETURNS trigger LANGUAGE plpgsql SET search_path = #s, #x SET app.note = ?
    AS $body$ BEGIN PERFORM ?; RETURN NULL; END $body$;
CREATE OPERATOR <+> (FUNCTION = #f, LEFTARG = text, RIGHTARG = text);
CREATE AGGREGATE #u(text) (SFUNC = #f, STYPE = text, INITCOND = ?);
CREATE TABLE #t (
    #a text COLLATE #l DEFAULT ? CONSTRAINT #k PRIMARY KEY,
    #b text CONSTRAINT #j REFERENCES #t ON DELETE SET NULL (#b),
    #c #c, #d #d, #e #e[], #n serial, #o date,
    #g text GENERATED ALWAYS AS (#a || ?) STORED,
    CONSTRAINT #m CHECK (pg_catalog.is_normalized(#a, ?) AND (#c).#a <> ?),
    CONSTRAINT #x EXCLUDE (#b WITH =) WHERE (#b <> ?)
);
CREATE INDEX #i ON #t (pg_catalog.normalize(#a, ?), #b COLLATE #l DESC) INCLUDE (#n) WHERE #a <> ?;
CREATE STATISTICS #y ON #a, #b FROM #t;
CREATE TABLE #p (#a text, #b text) PARTITION BY LIST (#a COLLATE #l);
CREATE TABLE #q PARTITION OF #p FOR VALUES IN (?) PARTITION BY RANGE ((#b || ?));
CREATE TABLE #r PARTITION OF #q FOR VALUES FROM (?) TO (MAXVALUE);
CREATE TRIGGER #g AFTER UPDATE OF #a ON #t FOR EACH ROW WHEN (new.#a <> ?) EXECUTE FUNCTION #g(?, ?);
CREATE TRIGGER #h AFTER DELETE ON #t REFERENCING OLD TABLE AS #o EXECUTE FUNCTION #g();
CREATE POLICY #p ON #t USING (#a <> ? AND EXISTS (SELECT FROM #p #x WHERE #x.#a = #t.#b));
CREATE RULE #r AS ON DELETE TO #p WHERE old.#a <> ? DO ALSO (
    INSERT INTO #t AS #x (#a) VALUES (?) ON CONFLICT ON CONSTRAINT #k DO UPDATE SET #b = ?;
    UPDATE #t SET #c.#a = ? WHERE #b = old.#b
);
CREATE FUNCTION #h(#z text) RETURNS TABLE (#y text) BEGIN ATOMIC
    DELETE FROM #t #x WHERE #a = #z RETURNING #b || ? AS #w;
END;
CREATE PUBLICATION #p FOR TABLE #r (#a) WHERE (#a <> ?);
CREATE VIEW #v AS SELECT
    pg_catalog.normalize(#a, ?) AS #a, pg_catalog.extract(?, #o) AS #b, now() AT TIME ZONE (#b || ?) AS #c,
    trim(BOTH ? FROM #a) AS #d, position(? IN #a) AS #e, overlay(#a PLACING ? FROM 1) AS #f,
    #f(#b => ?, #a => #b) AS #g, #b <+> ? AS #h, #b::#d AS #i, ROW(#b, NULL)::#c AS #j,
    #b COLLATE #l AS #k, ARRAY[?, #b] AS #l, CASE #b WHEN ? THEN ? END AS #m, #b IN (?, ?) AS #n,
    #u(#b) FILTER (WHERE #b LIKE ?) OVER #w AS #o, to_json(#x) AS #p, ?::name AS #q,
    JSON_OBJECT(? : #b) AS #r, JSON_VALUE(#b::jsonb, '$' PASSING #b AS #z DEFAULT ? ON EMPTY) AS #s
    FROM #t #x WINDOW #w AS (ORDER BY #n);
CREATE VIEW #w AS
    WITH RECURSIVE #r (#a) AS (SELECT ?::text AS #b UNION ALL SELECT #a FROM #r)
        SEARCH DEPTH FIRST BY #a SET #s CYCLE #a SET #c USING #p
    SELECT #j.#a, #y.#z FROM #r JOIN #p USING (#a) AS #j, #h(?) WITH ORDINALITY #y (#z, #o),
        json_to_record('{}') AS #k (#m text), (VALUES (?)) #v (#u),
        JSON_TABLE('[]', '$' AS #q COLUMNS (#n text PATH '$')) #i;
COMMENT ON COLUMN #t.#a IS ?;
