-- Special values stand alone, and only Julian days have a unit.
SET timezone = 'America/New_York';
SELECT input, pg_input_is_valid(input, 'timestamptz') FROM unnest(ARRAY['epoch', '-infinity', '2020-03-04 epoch',
  'infinity 10:00', 'epoch +02', 'now epoch', 'y2020m3d4', 'J2458913', 'J2458913.5', 'J2458913 T X1020-08']) input;
SELECT input, pg_input_is_valid(input, 'interval')
  FROM unnest(ARRAY['day 2 hours', '1 day hours', '1 day 2 hours ago', '1 day 02:00', '2 hours day']) input;

-- Output that names local mean time can be read back.
SET datestyle = 'Postgres';
SELECT t, t::text::timestamptz = t FROM CAST('1800-06-01 12:00+00' AS timestamptz) t;
RESET datestyle;

-- Zones in templates.
SELECT input, to_timestamp('2021-07-04 09:30' || input, 'YYYY-MM-DD HH24:MITZ')
  FROM unnest(ARRAY['CEST', 'msk', 'Z', '-03', '+05:45']) input;
SELECT to_timestamp('09:30 JSTx17 2021', 'HH24:MI TZxSS YYYY'), to_timestamp('2021 -09:30', 'YYYY OF');
SELECT to_timestamp('2021 NOWHERE', 'YYYY TZ');
SELECT to_timestamp('2021 +ab', 'YYYY OF');
SELECT to_timestamp('2021 +16', 'YYYY OF');

-- The same in JSON paths.
SELECT jsonb_path_query('["2021-07-04T09:30:00Z", "2021-07-04 09:30:00.5CET", "09:30:00Z"]', '$[*].datetime()');
SELECT jsonb_path_query('"2021-07-04T09:30:00Z"', '$.timestamp_tz()');
SELECT jsonb_path_query('"04/07/2021 at 09"', '$.datetime("dd/mm/yyyy \"at\" HH24")');
SELECT jsonb_path_query('"04/07/2021 at 09"', '$.datetime("dd/mm/yyyy at HH24")');
SELECT jsonb_path_query('"2000000-01-01"', '$.datetime() > "2021-07-04 09:30:00".datetime()');

-- Intervals near the limits.
SELECT justify_interval('2147483647 days 48 hours');
SELECT i - i FROM CAST('-2147483648 days' AS interval) i;
SELECT 1024 * CAST('-2097152 mons -2097152 days -9007199254740992 microseconds' AS interval);

-- A frame over times with zones does not wrap around at midnight.
SELECT t, count(*) OVER (ORDER BY t RANGE BETWEEN '2 hours' PRECEDING AND '1 day 1 hour' FOLLOWING),
    count(*) OVER (ORDER BY t DESC RANGE 'infinity' PRECEDING)
  FROM unnest('{00:30+00, 03:00+02, 02:30+00, 12:00-03, 23:45+00}'::timetz[]) t ORDER BY t;
