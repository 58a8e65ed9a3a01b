-- Each line is an expression that yields a row, optionally after statements and `=>`.
-- They may use the variables r, p, c and n.

-- Queries
ROW(1, 'one'::text)
'(1,one)'::pair
(SELECT t FROM t)
(SELECT item FROM archive)
(SELECT ROW(max(item), min(max((1, 'one')::pair)) OVER (), min(NULL::pair)) FROM archive)
(SELECT s FROM (TABLE t) s (id, title))
(SELECT j FROM (t JOIN (VALUES (1, true)) v (id) USING (id)) j)
(SELECT jsonb_each('{"a": 1}'))
(SELECT e FROM json_each_text('{"a": 1}') WITH ORDINALITY e)
(SELECT x FROM jsonb_to_record('{"id": 1}') x (id int, title text))
(WITH RECURSIVE w (id) AS (SELECT 1 UNION ALL SELECT id + 1 FROM w WHERE id < 2)
    SEARCH BREADTH FIRST BY id SET place SELECT place FROM w WHERE id = 2)
(WITH RECURSIVE w AS (SELECT 1 AS id UNION ALL SELECT id + 0 FROM w)
    CYCLE id SET is_cycle USING path SELECT path[2] FROM w WHERE is_cycle)

-- Functions
sql_record()
(SELECT sql_records())
sql_outputs()
sql_output()
(SELECT sql_table())
(SELECT sql_pairs())
(SELECT x FROM sql_pairs() x)
sql_wrapper()
pl_record()
(SELECT x FROM pl_record() x (id int, title text))
-- Unless they are nested, PostgreSQL fails for these in some consumers.
ROW(sql_named(), pl_named())
pl_outputs()
pl_output()
pl_output_record()
(SELECT pl_table())
(SELECT x FROM pl_pairs() x)

-- Variables
SELECT 1 AS id, 2.5 AS "Unit Price" INTO r => r
SELECT * INTO r FROM t WHERE false => r
SELECT * INTO p FROM t WHERE false => p
SELECT 1 AS a, 'one' AS b INTO r; p := r => p
SELECT * INTO r FROM t; r.label := 'changed' => r
SELECT * INTO r FROM t; r := ROW(r.label, r.id) => r
SELECT * INTO r FROM t; SELECT 2 AS id, r AS nested, ARRAY[r] AS list INTO r => r
SELECT pl_record() AS nested INTO r => r.nested
FOR r IN TABLE t LOOP END LOOP => r
FOR r IN EXECUTE 'TABLE t' LOOP END LOOP => r
FOREACH r IN ARRAY ARRAY[pl_record()] LOOP END LOOP => r
EXECUTE 'TABLE t' INTO r => r
UPDATE t SET label = label RETURNING id, label AS title INTO r => r
OPEN c FOR TABLE t; FETCH c INTO r => r
r := ROW(0); CALL fill(n, r) => r
