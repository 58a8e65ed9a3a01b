-- Keys with WITHOUT OVERLAPS. Only SQLSTATEs are compared, because the constraints' names differ.
CREATE FUNCTION outcome(command text) RETURNS text LANGUAGE plpgsql AS $$BEGIN EXECUTE command; RETURN 'ok'; EXCEPTION WHEN OTHERS THEN RETURN SQLSTATE; END$$;
CREATE TABLE p (room int4range NOT NULL, during int4range);
INSERT INTO p VALUES ('[1,1]', '[1,5)');
ALTER TABLE ONLY p ADD CONSTRAINT p_pkey PRIMARY KEY (room, during WITHOUT OVERLAPS);
CREATE TABLE u (room int4range, during int4range, UNIQUE (room, during WITHOUT OVERLAPS));
INSERT INTO u VALUES ('[1,1]', '[1,5)');
SELECT room, during, outcome(format('INSERT INTO p VALUES (%L, %L)', room, during)) AS p, outcome(format('INSERT INTO u VALUES (%L, %L)', room, during)) AS u
FROM (VALUES ('[1,1]', '[4,6)'), ('[1,1]', '[5,6)'), ('[1,2]', '[1,5)'), ('[1,1]', 'empty'), ('[1,1]', NULL)) v (room, during);
ALTER TABLE u ADD UNIQUE (during WITHOUT OVERLAPS);
DROP TABLE p, u;
DROP FUNCTION outcome;
