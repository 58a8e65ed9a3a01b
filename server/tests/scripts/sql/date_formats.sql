-- Date and time formats: every DateStyle, and format templates.
SET TimeZone = 'America/Los_Angeles';
SET DateStyle = 'Postgres, MDY';
SELECT '1997-02-10 17:32:01'::timestamptz, '10 Feb 1997 BC'::date, '20001227T040506+08'::timestamptz, 'J2452271'::date, '08-Jan-99'::date;
SELECT '13/02/2004'::date;
SET DateStyle = 'SQL, DMY';
SELECT '1997-02-10 17:32:01.4 PST'::timestamptz, '13/02/2004'::date, '1999-Jan-08'::date;
SET DateStyle = 'German';
SELECT '1997-02-10 17:32:01 Europe/Helsinki'::timestamptz, '1.2.2004'::date;
SET DateStyle = 'ISO';
SHOW DateStyle;
SELECT 'Feb 29 2023'::date;
SELECT '15:36:39 America/New_York'::time;
SELECT '15:36:39 PST'::timetz, '2003-03-07 15:36:39 America/New_York'::timetz, '23:59:60 PDT'::timetz, '11:00-08'::timetz < '10:00-09'::timetz,
  '11:00 PST'::timetz AT TIME ZONE 'UTC', extract(timezone FROM '11:00:05+04:30'::timetz), '11:00-08'::timetz + '14 hours'::interval;
SELECT now()::timetz::time = localtime, pg_typeof(current_time);

SET IntervalStyle = 'sql_standard';
SELECT '1 year 2 mons 3 days 4:05:06'::interval, '-1-2 3 -4:05'::interval, interval '1 2:03' DAY TO MINUTE, interval '1.234567' SECOND(2);
SET IntervalStyle = 'iso_8601';
SELECT 'P1Y2M3DT4H5M6.7S'::interval, '-2 weeks 1 hour ago'::interval;
SET IntervalStyle = 'postgres_verbose';
SELECT 'P0001-02-03T04:05:06'::interval, '1 mon -1 day'::interval;
RESET IntervalStyle;
SELECT interval '1' YEAR TO MONTH, interval '99:99' MINUTE TO SECOND;
SELECT '2147483648 years'::interval;

SELECT to_char(timestamp '2020-02-09 17:08:09.0123', 'Day, DDth Month YYYY HH12:MI:SS.FF3 AM; IYYY-IW-ID Q CC J RM "at" SSSSS');
SELECT to_char(d, 'FMDay|FMMonth|dy|Y,YYY|WW|D|DDD|B.C.|TZH:TZM') FROM (VALUES ('0044-03-15 BC'::timestamptz), ('infinity'::timestamptz)) v(d);
SELECT to_char(interval '-15:02:12.5 1 year 3 days', 'YYYY MM DD HH24:MI:SS.MS');
SELECT to_timestamp('05 Dec 2000 11:32 pm', 'DD Mon YYYY HH12:MI am'), to_date('2005-W01-1', 'IYYY-"W"IW-ID'), to_timestamp('2011$03!18 23_38_15', 'YYYY-MM-DD HH24:MI:SS');
SELECT to_date('2016-02-30', 'YYYY-MM-DD');
SELECT to_timestamp('2000-01-01 25', 'YYYY-MM-DD HH12');
SELECT to_char(1234.5678, 'FM9,999.00'), to_char(-12, '999PR'), to_char(-12, 'S999'), to_char(485, 'FMRN'), to_char(0.1, '0.9EEEE'), to_char(12454.8, 'L99G999D9V99'), to_number('-12,454.8', 'S99G999D9');

SELECT date_bin('15 min', timestamp '2020-02-11 15:44:17', '2001-01-01'), make_interval(years => 1, secs => 2.5), make_timestamptz(2013, 7, 15, 8, 15, 23.5, 'Europe/Berlin');
SELECT (date '2001-02-16', interval '100 days') OVERLAPS (date '2001-10-30', date '2002-10-30'), justify_interval('1 mon -1 hour'), timestamp '2001-02-16 20:38:40' AT TIME ZONE 'MST';

-- An offset works like any other time zone, including for an already planned statement.
SET timezone = '-02:00';
SELECT '2000-01-02 03:00'::timestamptz AT TIME ZONE 'UTC', '05:00'::timetz;
SET timezone = '+02:00';
SELECT '2000-01-02 03:00'::timestamptz AT TIME ZONE 'UTC', '05:00'::timetz;
RESET timezone;
