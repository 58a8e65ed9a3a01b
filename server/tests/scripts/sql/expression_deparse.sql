-- Stored expressions must deparse as in PostgreSQL, because migration tools compare the text with
-- their own and alter the table if it differs.
CREATE TYPE mood AS ENUM ('sad', 'ok');
create table d (
 a1 int default -1, a2 int default 1+1, a3 bigint default 0, a4 numeric(12,2) default 0, a5 numeric default 0.0, a6 numeric(5,1) default '0', a7 float8 default 1.5, a8 float8 default 0, a9 real default -2.5,
 b1 text default 'a', b2 varchar(10) default 'a', b3 varchar default '', b4 char(3) default 'x', b5 text default 5, b6 text default 'a' || 'b', b7 text default 'a'::varchar(10), b8 text default null, b9 text default upper('x'),
 c1 timestamptz default now(), c2 timestamp default now(), c3 timestamp(0) default current_timestamp, c4 date default current_date, c5 date default now(), c6 timestamptz default '2020-01-01', c7 timestamptz default (now() at time zone 'utc'), c8 timestamp default timezone('utc', now()), c9 timestamptz default now() + interval '1 day', c10 time default '10:00', c11 interval default '1 day', c12 date default '2020-01-01'::date, c13 timestamp default localtimestamp, c14 timestamptz default clock_timestamp(), c15 timestamptz default current_timestamp + '30 days', c16 date default current_date + 7, c17 bigint default (extract(epoch from now()) * 1000), c18 timestamp default statement_timestamp(),
 e1 mood default 'ok', e2 text[] default '{}', e3 int[] default array[1,2], e4 jsonb default '{}', e5 jsonb default '[]'::jsonb, e6 json default '{}', e7 uuid default gen_random_uuid(), e8 bool default true, e9 bool default 'f', e10 bytea default '\x00', e11 inet default '127.0.0.1', e12 text[] default array[]::text[], e13 mood[] default '{ok}', e14 text default md5(random()::text), e15 text default current_user, e16 bit(3) default b'101', e17 smallint default 3, e18 int default 2147483648 - 1, e19 text default case when true then 'a' else 'b' end, e20 text default coalesce(null, 'x'), e21 varchar(5) default substring('abcdef' from 2 for 3), e22 oid default 5, e23 int default '7', e24 text default concat('a', 1), e25 jsonb default jsonb_build_object('a', 1), e26 bigint default floor(random() * 100), e27 text default lpad('7', 3, '0'));
create table k (a int, b text, v varchar(20), n numeric(10,2), t timestamptz, d date, m mood, f float8, j jsonb, r text[],
 constraint k01 check (a in (1,2,3)), constraint k02 check (b in ('x','y')), constraint k03 check (v in ('x','y')), constraint k04 check (n >= 0 and n <= 100), constraint k05 check (a between 1 and 10), constraint k06 check (v = 'a' or v is null), constraint k07 check (length(v) > 2), constraint k08 check (v like 'a%'), constraint k09 check (b ~ '^a'), constraint k10 check (v ~* 'x'), constraint k11 check (m = 'ok'), constraint k12 check (m in ('ok','sad')), constraint k13 check (t > '2020-01-01'), constraint k14 check (d >= '2020-01-01' and t < now()), constraint k15 check (a <> -1), constraint k16 check (a not in (1,2)), constraint k17 check (f > 0), constraint k18 check (n > a), constraint k19 check ((j ->> 'a') is not null), constraint k20 check (array_length(r, 1) > 0), constraint k21 check (not (a > 5)), constraint k22 check (a > 1 or (b = 'x' and n < 5.5)), constraint k23 check (v <> ''), constraint k24 check (lower(v) = v), constraint k25 check (a % 2 = 0), constraint k26 check (char_length(b) <= 255), constraint k27 check (a::text = '5'), constraint k28 check (d < current_date), constraint k29 check (coalesce(a, 0) > 0), constraint k30 check (num_nonnulls(a, b) = 1), constraint k31 check (r <@ array['a','b']), constraint k32 check (v = any (array['a','b'])), constraint k33 check (upper(b) in ('A')), constraint k34 check (f in (1, 2.5)), constraint k35 check (case when a = 1 then b is not null else true end), constraint k36 check (extract(year from d) > 2000), constraint k37 check (t at time zone 'utc' > '2000-01-01'), constraint k38 check (n::int = 5), constraint k39 check (a = 1 and b = 'x' and v = 'y'), constraint k40 check (b similar to 'a%'), constraint k41 check (b is distinct from v), constraint k42 check (position('a' in b) > 0), constraint k43 check (trim(b) <> ''), constraint k44 check (a * 2 + 1 > 3 - a), constraint k45 check ((a > 1) = true), constraint k46 check (a is not null and (a > 0) is true));
create index k_i1 on k (lower(v), (a + 1)) where v is not null and a > 0;
create index k_i2 on k ((j ->> 'x'), (n::int)) where m = 'ok';
create index k_i3 on k (b text_pattern_ops, v varchar_pattern_ops);
create index k_i4 on k (date_trunc('day', t at time zone 'utc'));
create index k_i5 on k (coalesce(v, ''), (a)) where v in ('a','b') and n = 0;
alter table k add g numeric generated always as (n * 2) stored, add g2 text generated always as (v || ' ' || b) stored, add g3 int generated always as (a + 1) stored, add g4 tsvector generated always as (to_tsvector('english', coalesce(b, ''))) stored;
create function fd(a int default 1, b numeric default 0, c varchar default 'x', d timestamptz default now(), e text[] default '{}', f bigint default -5) returns int language sql as 'select 1';
create domain dd as varchar(10) default 'q' check (value <> '' and length(value) > 1);
create domain de as numeric default 0 constraint de_c check (value between 0 and 10);
SELECT attname, pg_get_expr(adbin, adrelid), pg_get_expr(adbin, adrelid, true) FROM pg_attrdef JOIN pg_attribute ON attrelid = adrelid AND attnum = adnum WHERE adrelid = 'd'::regclass AND attname NOT IN ('c17', 'e18') ORDER BY adnum;
--! differs: PostgreSQL parenthesizes an implicit cast to the column's type, which the stored text does not record
SELECT attname, pg_get_expr(adbin, adrelid), pg_get_expr(adbin, adrelid, true) FROM pg_attrdef JOIN pg_attribute ON attrelid = adrelid AND attnum = adnum WHERE adrelid = 'd'::regclass AND attname IN ('c17', 'e18') ORDER BY adnum;
SELECT attname, pg_get_expr(adbin, adrelid) FROM pg_attrdef JOIN pg_attribute ON attrelid = adrelid AND attnum = adnum WHERE adrelid = 'k'::regclass ORDER BY adnum;
SELECT conname, pg_get_constraintdef(oid) FROM pg_constraint WHERE conrelid = 'k'::regclass ORDER BY 1;
SELECT conname, pg_get_constraintdef(oid, true) FROM pg_constraint WHERE conrelid = 'k'::regclass ORDER BY 1;
SELECT indexrelid::regclass::text, pg_get_indexdef(indexrelid), pg_get_indexdef(indexrelid, 1, true), pg_get_indexdef(indexrelid, 2, false), pg_get_expr(indpred, indrelid), pg_get_expr(indexprs, indrelid) FROM pg_index WHERE indrelid = 'k'::regclass ORDER BY 1;
SELECT pg_get_function_arguments('fd'::regproc);
SELECT conname, pg_get_constraintdef(c.oid), pg_get_constraintdef(c.oid, true) FROM pg_constraint c JOIN pg_type t ON t.oid = contypid WHERE typname IN ('dd', 'de') ORDER BY 1;
SELECT typname, typdefault FROM pg_type WHERE typname IN ('dd', 'de') ORDER BY 1;
SELECT column_name, column_default, generation_expression FROM information_schema.columns WHERE table_name = 'k' ORDER BY ordinal_position;
-- The expressions still evaluate correctly.
INSERT INTO d (a1) VALUES (5) RETURNING a2, a4, b2, b4, c16 = current_date + 7, e1, e3, e18, e19, e21;
ALTER TABLE k RENAME COLUMN a TO z;
ALTER TABLE k ALTER COLUMN b TYPE varchar(50);
SELECT conname, pg_get_constraintdef(oid) FROM pg_constraint WHERE conrelid = 'k'::regclass AND conname IN ('k01', 'k02', 'k22') ORDER BY 1;
-- Functions with special SQL syntax.
CREATE TABLE forms (x varchar(9), c char(3), a date, t timestamp);
CREATE VIEW formed AS SELECT x IS NORMALIZED f1, (x || 'a') IS NFC NORMALIZED f2, x IS NOT NFKD NORMALIZED f3, normalize(x) f4,
  normalize(x || 'b', NFKC) f5, (a, t) OVERLAPS (t, a) f6, (a, interval '1 day') OVERLAPS (a, interval '1 day') f7,
  overlay(x PLACING c FROM 2) f8, position(x IN c) f9, substring(x FROM 2 FOR 3) f10, substring(x FROM 'a') f11, trim(c FROM x) f12,
  (a + 1) AT TIME ZONE x f13, extract(hour FROM a) f14, current_time f15, current_time(2) f16 FROM forms;
SELECT pg_get_viewdef('formed'), pg_get_viewdef('formed', true);
-- Literals such as 'today' are evaluated when the default is stored.
CREATE TABLE moments (a date DEFAULT 'today', b date DEFAULT 'tomorrow'::date, c timestamptz DEFAULT 'now', d date DEFAULT 'now'::text::date,
  e date CHECK (e > 'yesterday'));
SELECT attnum, replace(pg_get_expr(adbin, adrelid), (current_date + attnum - 1)::text, 'THAT DAY')
  FROM pg_attrdef JOIN pg_attribute ON attrelid = adrelid AND attnum = adnum WHERE adrelid = 'moments'::regclass AND adnum <> 3 ORDER BY 1;
SELECT pg_get_expr(adbin, adrelid) ~ '^''\d{4}-\d\d-\d\d \d\d:\d\d' FROM pg_attrdef WHERE adrelid = 'moments'::regclass AND adnum = 3;
SELECT pg_get_constraintdef(oid) ~ 'yesterday' FROM pg_constraint WHERE conrelid = 'moments'::regclass;
INSERT INTO moments DEFAULT VALUES RETURNING a = current_date, b = current_date + 1, c = now(), d = current_date;
-- Only the items of an IN list that have no columns are cast to a common type.
CREATE TABLE in_casts (a int, b bigint, CONSTRAINT in1 CHECK (b IN (a, -1)), CONSTRAINT in2 CHECK (a IN (b, -1)), CONSTRAINT in3 CHECK (a NOT IN (1, b, -1)), CONSTRAINT in4 CHECK (b IN (1, -1)));
SELECT pg_get_constraintdef(oid) FROM pg_constraint WHERE conrelid = 'in_casts'::regclass ORDER BY conname;
DROP TABLE in_casts;
