-- A string constant continues after a newline, also across line comments.
SELECT 'a' -- one 'quoted' word
  -- another line
  'b', E'c\x64' -- 'x'
  'e', B'10' -- bits
  '01';
SELECT 'a' /* a block comment */
  'b';
