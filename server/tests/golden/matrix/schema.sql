-- The objects that the operands and positions of the matrix use.

-- The positions read and write t and u. Both have a duplicate, a NULL, and a row without a match.
CREATE TABLE t (id int PRIMARY KEY, x int);
INSERT INTO t VALUES (1, 3), (2, 1), (3, 1), (4, NULL), (5, 2);
CREATE TABLE u (id int PRIMARY KEY, y int);
INSERT INTO u VALUES (1, 1), (2, 2), (3, NULL), (5, 1), (6, 0);

-- The operands read s, which never changes.
CREATE TABLE s (k int PRIMARY KEY, v int);
INSERT INTO s VALUES (0, 1), (1, 2), (2, 3), (3, 0), (4, 2);

CREATE TABLE calls (argument int);

CREATE FUNCTION logged(a int) RETURNS int LANGUAGE plpgsql
    AS 'BEGIN INSERT INTO calls VALUES (a); RETURN a; END';
CREATE FUNCTION looked_up(a int) RETURNS int LANGUAGE sql STABLE
    AS 'SELECT v FROM s WHERE k = a';
CREATE FUNCTION inlined(a int) RETURNS int LANGUAGE sql IMMUTABLE
    AS 'SELECT (a + 1) % 4';
CREATE FUNCTION computed(a int) RETURNS int LANGUAGE plpgsql IMMUTABLE
    AS 'BEGIN RETURN inlined(a); END';
CREATE FUNCTION failing(a int) RETURNS int LANGUAGE plpgsql
    AS 'BEGIN RAISE division_by_zero; END';
CREATE FUNCTION repeated(a int) RETURNS SETOF int LANGUAGE plpgsql STABLE
    AS 'BEGIN RETURN NEXT a; RETURN NEXT a + 1; END';
CREATE FUNCTION distance(a int, b int) RETURNS int LANGUAGE plpgsql IMMUTABLE
    AS 'BEGIN RETURN abs(a - b); END';
CREATE OPERATOR <-> (LEFTARG = int, RIGHTARG = int, FUNCTION = distance);
CREATE FUNCTION is_small(a int) RETURNS bool LANGUAGE plpgsql IMMUTABLE
    AS 'BEGIN RETURN a < 100; END';
CREATE DOMAIN small AS int CHECK (is_small(VALUE));
CREATE FUNCTION skip_row() RETURNS trigger LANGUAGE plpgsql
    AS 'BEGIN RETURN NULL; END';

CREATE ROLE app;
GRANT ALL ON t, u, s, calls TO app;

-- Each of these replaces a definition with its printed text.
CREATE PROCEDURE recreate_view(options text DEFAULT '') LANGUAGE plpgsql AS $$
BEGIN
    EXECUTE format('CREATE OR REPLACE VIEW v %s AS %s', options, pg_get_viewdef(to_regclass('v')));
END $$;
CREATE PROCEDURE recreate_policy() LANGUAGE plpgsql AS $$
BEGIN
    EXECUTE (SELECT concat('ALTER POLICY p ON t',
        ' USING (' || pg_get_expr(polqual, polrelid) || ')',
        ' WITH CHECK (' || pg_get_expr(polwithcheck, polrelid) || ')')
        FROM pg_policy WHERE polname = 'p');
END $$;
CREATE PROCEDURE recreate_rule() LANGUAGE plpgsql AS $$
BEGIN
    EXECUTE (SELECT replace(pg_get_ruledef(oid), 'CREATE RULE', 'CREATE OR REPLACE RULE')
        FROM pg_rewrite WHERE ev_class = 't'::regclass AND rulename = 'r');
END $$;
CREATE PROCEDURE recreate_routine() LANGUAGE plpgsql AS $$
BEGIN
    EXECUTE pg_get_functiondef(to_regproc('f'));
END $$;
