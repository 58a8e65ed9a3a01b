CREATE DOMAIN positive AS int CHECK (VALUE > 0);
CREATE TABLE t (a int, b text DEFAULT 'default', c positive DEFAULT 5);

-- DEFAULT.
COPY t FROM STDIN (DEFAULT '\D');
1	\D	\D
2	\\D	\N
\.
COPY t FROM STDIN (FORMAT csv, DEFAULT 'D');
3,D,1
4,"D",D
\.
COPY t FROM STDIN (DEFAULT '\D');
\D	x	1
\.
COPY t (a, b) FROM STDIN (FORMAT csv, FORCE_NULL *, FORCE_NOT_NULL (b));
"",
\.
DELETE FROM t RETURNING *;

-- ON_ERROR skips rows with a value that its type rejects, and no others.
COPY t FROM STDIN (ON_ERROR ignore);
1	kept	1
x	syntax	1
99999999999	range	1
2	domain	0
\.
COPY t FROM STDIN (ON_ERROR ignore, LOG_VERBOSITY verbose);
x	a	1
3	kept	1
\.
COPY t FROM STDIN (ON_ERROR ignore, LOG_VERBOSITY silent, REJECT_LIMIT 1);
x	a	1
4	kept	1
\.
COPY t FROM STDIN (ON_ERROR ignore, REJECT_LIMIT 1);
x	a	1
5	lost	1
y	a	1
\.
COPY t FROM STDIN (ON_ERROR ignore);
6	short
\.
COPY t FROM STDIN (ON_ERROR stop);
x	a	1
\.
SELECT * FROM t ORDER BY a;

-- Invalid combinations.
COPY t TO STDOUT (DEFAULT 'x');
COPY t TO STDOUT (ON_ERROR stop);
COPY t TO STDOUT (FORMAT csv, FORCE_NULL *);
COPY t FROM STDIN (FORMAT binary, DEFAULT 'x');
\.
COPY t FROM STDIN (DEFAULT '\N');
\.
COPY t FROM STDIN (DEFAULT E'a\tb');
\.
COPY t FROM STDIN (FORMAT csv, DEFAULT '"');
\.
COPY t FROM STDIN (FORMAT binary, ON_ERROR ignore);
\.
COPY t FROM STDIN (ON_ERROR x);
\.
COPY t FROM STDIN (REJECT_LIMIT 1);
\.
COPY t FROM STDIN (ON_ERROR ignore, REJECT_LIMIT 0);
\.
COPY t FROM STDIN (LOG_VERBOSITY x);
\.
CREATE MATERIALIZED VIEW m AS SELECT 1;
COPY m TO STDOUT;
COPY m FROM STDIN;
\.
REFRESH MATERIALIZED VIEW m WITH NO DATA;
COPY m TO STDOUT;
-- Line numbers count the line breaks in quoted fields, except in the first record.
CREATE TABLE verses (id int, body text);
COPY verses FROM STDIN (FORMAT csv, ON_ERROR ignore, LOG_VERBOSITY verbose);
1,"one
two"
second,plain
3,"one

three"
fourth,"one
two"
\.
--! differs: the context does not repeat the line
COPY verses FROM STDIN (FORMAT csv);
1,plain
2,"never
closed
\.
