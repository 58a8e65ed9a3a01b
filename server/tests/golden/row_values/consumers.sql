-- Each line computes `answer` from the expression $row. It may use the variables q and d.

-- Functions
answer := concat_ws(' ', $row, to_jsonb($row), row_to_json($row), hstore($row))
answer := concat(jsonb_build_object('k', $row), json_build_array($row), JSON_OBJECT('k': $row))
answer := to_json(jsonb_populate_record($row, '{"id": 20}'))
answer := to_json($row #= 'id=>20')
answer := sql_json($row)
answer := to_json(pl_same($row))
answer := pl_next_id($row)

-- Containers
answer := to_json(ROW(0, $row, ARRAY[$row], ARRAY[$row]::record[]))
answer := to_json(coalesce((array_append(ARRAY[$row], $row))[2], $row))
SELECT to_json(unnest(ARRAY[$row])) INTO answer

-- Operators of a plan
SELECT concat(jsonb_agg(v), to_json(array_agg(v))) INTO answer FROM (VALUES ($row), ($row)) s (v)
SELECT to_json(v) INTO answer FROM (SELECT $row AS v UNION ALL SELECT $row) s GROUP BY v
SELECT to_json(first_value(v) OVER ()) INTO answer FROM (SELECT $row AS v) s
-- This sort exceeds work_mem.
WITH one AS MATERIALIZED (SELECT $row AS v) SELECT concat(to_json(v), length(padding)) INTO answer
    FROM (SELECT v, repeat('x', 200) || g AS padding FROM one, generate_series(1, 1100) g
    ORDER BY padding OFFSET 1099) s

-- Variables and cursors
q := $row; IF to_jsonb(q) ? 'id' THEN q.id := q.id + 1; END IF; answer := to_json(q)
SELECT $row AS v INTO q; answer := to_json(q)
FOREACH q IN ARRAY ARRAY[$row] LOOP answer := to_json(q); END LOOP
EXECUTE 'SELECT to_json($1)' INTO answer USING $row
OPEN d SCROLL FOR SELECT $row AS v; MOVE LAST IN d; FETCH FIRST FROM d INTO q; answer := to_json(q.v)
