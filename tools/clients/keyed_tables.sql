-- Analyzed tables with every kind of key, for the tools that read and change whole tables. Each has
-- 3,000 rows, which `n` numbers from 1. The view `keyed` has the rows of all of them.
CREATE TABLE no_key (n int, v text);
CREATE TABLE int_key (id int PRIMARY KEY, n int, v text);
CREATE TABLE bigint_key (id bigint PRIMARY KEY, n int, v text);
CREATE TABLE uuid_key (id uuid PRIMARY KEY, n int, v text);
CREATE TABLE text_key (id text COLLATE "en-x-icu" PRIMARY KEY, n int, v text);
CREATE TABLE composite_key (tenant int, day date, n int, v text, PRIMARY KEY (tenant, day));
CREATE TABLE distributed_key (tenant int, id text, n int, v text, PRIMARY KEY (tenant, id));
CREATE TABLE partitioned_key (id text PRIMARY KEY, n int, v text) PARTITION BY HASH (id);
CREATE TABLE even_part PARTITION OF partitioned_key FOR VALUES WITH (MODULUS 2, REMAINDER 0);
CREATE TABLE odd_part PARTITION OF partitioned_key FOR VALUES WITH (MODULUS 2, REMAINDER 1);
CREATE TABLE inherited_key (id int PRIMARY KEY, n int, v text);
CREATE TABLE heir (PRIMARY KEY (id)) INHERITS (inherited_key);
SELECT create_distributed_table('distributed_key', 'tenant');

CREATE VIEW numbered AS SELECT n, 'row ' || n AS v FROM generate_series(1, 3000) n;
INSERT INTO no_key TABLE numbered;
INSERT INTO int_key SELECT (n - 1500) * 100003, * FROM numbered;
INSERT INTO bigint_key SELECT (n - 1500) * (1::bigint << 52), * FROM numbered;
INSERT INTO uuid_key SELECT md5(v)::uuid, * FROM numbered;
INSERT INTO text_key SELECT 'Ключ ' || n, * FROM numbered;
INSERT INTO composite_key SELECT n % 7, date '2020-01-01' + n / 7, * FROM numbered;
INSERT INTO distributed_key SELECT n % 7, n / 7, * FROM numbered;
INSERT INTO partitioned_key SELECT n, * FROM numbered;
INSERT INTO inherited_key SELECT n, * FROM numbered WHERE n <= 1500;
INSERT INTO heir SELECT n - 1500, * FROM numbered WHERE n > 1500;
ANALYZE;

CREATE VIEW keyed (name, n, v) AS
    SELECT 'no_key', n, v FROM no_key
    UNION ALL SELECT 'int_key', n, v FROM int_key
    UNION ALL SELECT 'bigint_key', n, v FROM bigint_key
    UNION ALL SELECT 'uuid_key', n, v FROM uuid_key
    UNION ALL SELECT 'text_key', n, v FROM text_key
    UNION ALL SELECT 'composite_key', n, v FROM composite_key
    UNION ALL SELECT 'distributed_key', n, v FROM distributed_key
    UNION ALL SELECT 'partitioned_key', n, v FROM partitioned_key
    UNION ALL SELECT 'inherited_key', n, v FROM inherited_key;
