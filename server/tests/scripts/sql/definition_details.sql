-- Details of definitions and errors that schema comparison and testing tools read.

-- A NULL default is kept if it is cast to a length or a precision.
CREATE TABLE nulls (a varchar(9) DEFAULT NULL, b numeric(5,2) DEFAULT NULL, c text DEFAULT NULL, d varchar DEFAULT NULL, e char DEFAULT NULL, f timestamp(3) DEFAULT NULL, g interval(2) DEFAULT NULL, h varchar(3)[] DEFAULT NULL, i bit(2) DEFAULT NULL);
INSERT INTO nulls DEFAULT VALUES;
ALTER TABLE nulls ADD j varchar(4) DEFAULT NULL, ADD k varchar(4) DEFAULT 'x';
ALTER TABLE nulls ALTER k SET DEFAULT NULL;
SELECT column_name, column_default FROM information_schema.columns WHERE table_name = 'nulls' ORDER BY 1;
INSERT INTO nulls DEFAULT VALUES;
SELECT * FROM nulls ORDER BY k;
ALTER TABLE nulls ALTER a TYPE text;
ALTER TABLE nulls ALTER j TYPE int USING j::int;

-- In a signature, character and bit have no length.
CREATE FUNCTION letters(a char, b bit, c char[]) RETURNS char LANGUAGE sql AS 'SELECT $1';
SELECT pg_get_function_arguments('letters'::regproc), pg_get_function_result('letters'::regproc), 'letters(char, bit, char[])'::regprocedure;

-- Errors name the schema of a domain, and the argument types of a function.
CREATE SCHEMA details;
CREATE DOMAIN details.positive AS int NOT NULL CHECK (VALUE > 0);
CREATE FUNCTION details."Inverse"(n int, unit char) RETURNS int LANGUAGE plpgsql AS $$BEGIN RETURN 1 / n; END$$;
CREATE FUNCTION reported(statement text) RETURNS text LANGUAGE plpgsql AS $$DECLARE schema text; context text; BEGIN EXECUTE statement; RETURN NULL; EXCEPTION WHEN others THEN GET STACKED DIAGNOSTICS schema = SCHEMA_NAME, context = PG_EXCEPTION_CONTEXT; RETURN schema || coalesce(substring(context FROM '[(]integer[^ ]*'), ''); END$$;
SELECT reported('SELECT (-1)::details.positive'), reported('SELECT NULL::details.positive'), reported('SELECT details."Inverse"(0, ''m'')');
DROP SCHEMA details CASCADE;
