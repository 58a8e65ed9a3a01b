-- Input of the dump and restore test. The names sort differently from the dependency order.
CREATE SCHEMA "Zoo keeper";
CREATE TYPE a_pair AS (x int, y text);
CREATE TYPE z_size AS ENUM ('small', 'it''s large');
CREATE DOMAIN y_name AS varchar(20) DEFAULT 'none' CHECK (VALUE <> '');
CREATE TYPE a_animal AS (name y_name, size z_size, place a_pair);
CREATE TABLE species (
    id int GENERATED ALWAYS AS IDENTITY (START WITH 10) PRIMARY KEY,
    gone int,
    name y_name NOT NULL UNIQUE,
    size z_size DEFAULT 'small',
    place a_pair,
    tags text[] DEFAULT '{}',
    about jsonb,
    shout text GENERATED ALWAYS AS (upper(name)) STORED,
    CONSTRAINT "no Ghosts" CHECK (lower(name) <> 'ghost')
);
ALTER TABLE species DROP COLUMN gone;
CREATE FUNCTION a_label(species) RETURNS text LANGUAGE sql STABLE AS $$ SELECT $1.name || ' #' || $1.id $$;
CREATE FUNCTION a_large() RETURNS SETOF species LANGUAGE sql AS $$ SELECT * FROM public.species WHERE size > 'small' $$;
CREATE TABLE "Zoo keeper"."Cage" (
    number serial,
    species int REFERENCES species ON DELETE CASCADE DEFERRABLE,
    built date NOT NULL,
    kept species
) PARTITION BY RANGE (built);
CREATE TABLE "Zoo keeper".old PARTITION OF "Zoo keeper"."Cage" FOR VALUES FROM (MINVALUE) TO ('2000-01-01');
CREATE TABLE "Zoo keeper".new PARTITION OF "Zoo keeper"."Cage" DEFAULT;
CREATE VIEW a_view AS SELECT s.a_label, s.id, count(c.number) AS cages
    FROM species s LEFT JOIN "Zoo keeper"."Cage" c ON c.species = s.id GROUP BY s.id;
CREATE MATERIALIZED VIEW totals AS SELECT size, count(*) FROM a_large() GROUP BY size ORDER BY size;
CREATE TABLE journal (at timestamptz DEFAULT '2020-02-02 02:02+00', line text, raw bytea);
CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    INSERT INTO public.journal (line) VALUES (TG_OP || E'\t' || coalesce(NEW.name, '\N'));
    RETURN NULL;
END $$;
CREATE TRIGGER noted AFTER INSERT OR UPDATE OF name ON species FOR EACH ROW WHEN (NEW.id > 10) EXECUTE FUNCTION note();
CREATE INDEX ON species (lower(name) text_pattern_ops) WHERE size IS NOT NULL;
CREATE INDEX ON species USING gin (about);
CREATE SEQUENCE loose INCREMENT BY 5 MAXVALUE 1000 CYCLE;
COMMENT ON TABLE species IS 'Who lives here; it''s a list';
COMMENT ON COLUMN species.name IS 'as called';
ALTER TABLE species ENABLE ROW LEVEL SECURITY;
CREATE POLICY visible ON species FOR SELECT USING (name <> 'yeti');
INSERT INTO species (name, size, place, tags, about) VALUES
    ('lion', 'it''s large', (1, E'tab\there'), '{a,"b c",NULL}', '{"eats": ["meat", null]}'),
    (E'back\\slash', NULL, (NULL, ''), NULL, '"\u00e9"');
INSERT INTO "Zoo keeper"."Cage" (species, built, kept) SELECT id, '1999-12-31', s FROM species s;
INSERT INTO journal (line, raw) VALUES (E'two\nlines', '\x00ff'), (NULL, NULL);
SELECT nextval('loose'), nextval('loose');
REFRESH MATERIALIZED VIEW totals;

-- SQL-standard function bodies.
CREATE TABLE tally AS SELECT 1 AS n;
CREATE FUNCTION doubled(n int) RETURNS int RETURN 2 * n;
CREATE FUNCTION tallied() RETURNS bigint BEGIN ATOMIC SELECT count(*) FROM tally; END;

-- A user-defined range type, and a column whose domain calls a function.
CREATE TYPE float_span AS RANGE (subtype = float8);
CREATE FUNCTION is_even(n int) RETURNS bool LANGUAGE plpgsql AS 'BEGIN RETURN n % 2 = 0; END';
CREATE DOMAIN even AS int CHECK (is_even(VALUE));
CREATE TABLE measured (within float_span, size even);
INSERT INTO measured VALUES ('[0.5,1)', 2);
