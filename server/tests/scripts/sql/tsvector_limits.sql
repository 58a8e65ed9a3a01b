-- A lexeme has at most 256 positions, and to_tsvector keeps 255.
CREATE TABLE lexemes (id int PRIMARY KEY, v tsvector);
INSERT INTO lexemes SELECT n, ('a:1 b:' || string_agg(p::text, ',') || ' c:2A,3 d')::tsvector
  FROM unnest(ARRAY[255, 256, 300]) n, generate_series(1, n) p GROUP BY n;
INSERT INTO lexemes VALUES (1, to_tsvector('simple', repeat('b ', 300))),
  (2, to_tsvector('simple', repeat('b ', 200)) || to_tsvector('simple', repeat('b ', 200)));
SELECT id, lexeme, cardinality(positions), positions[cardinality(positions)] FROM lexemes, unnest(v) ORDER BY 1, 2;
SELECT id, v @@ 'c:A', v @@ 'a <255> b', v::text::tsvector = v FROM lexemes ORDER BY id;
