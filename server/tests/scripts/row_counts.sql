-- Each case names a rule and a number of rows. The query must process at most that many rows with
-- the rule, and more without it. See `server/tests/golden/row_counts.rs`.
CREATE TABLE buyers (id int PRIMARY KEY, mail text UNIQUE, town int);
INSERT INTO buyers SELECT g, 'm' || g, g % 50 FROM generate_series(1, 500) g;
CREATE TABLE sales (id int PRIMARY KEY, buyer int NOT NULL, payer int, till int, at int, cents int, tags int[]);
INSERT INTO sales
    SELECT g, g % 500 + 1, g * 7 % 499 + 1, g % 10, g, g * 13 % 100, ARRAY[g % 1000] FROM generate_series(1, 4000) g;
CREATE INDEX ON sales (buyer, at);
CREATE INDEX ON sales (payer);
CREATE INDEX ON sales (till, at);
CREATE INDEX ON sales USING gin (tags);
CREATE TABLE visits (id int PRIMARY KEY, page int) PARTITION BY RANGE (id);
CREATE TABLE visits_1 PARTITION OF visits FOR VALUES FROM (0) TO (1000);
CREATE TABLE visits_2 PARTITION OF visits DEFAULT;
INSERT INTO visits SELECT g, g % 7 FROM generate_series(1, 2000) g;
CREATE VIEW totals AS SELECT buyer, sum(cents) FROM sales GROUP BY buyer;
CREATE VIEW latest AS SELECT DISTINCT ON (buyer) buyer, at FROM sales ORDER BY buyer, at DESC;
CREATE VIEW parties AS SELECT id, buyer AS party FROM sales UNION ALL SELECT id, payer FROM sales;
CREATE VIEW guarded WITH (security_barrier) AS SELECT * FROM sales WHERE cents >= 0;
CREATE TABLE refunds (id int PRIMARY KEY, sale int);
INSERT INTO refunds SELECT g, CASE WHEN g % 200 = 0 THEN g END FROM generate_series(1, 4000) g;
CREATE INDEX ON refunds (sale);
ANALYZE;

--! join_order 100
SELECT s.id, b.mail, p.mail FROM buyers b JOIN sales s ON b.id = s.buyer LEFT JOIN buyers p ON p.id = s.payer
ORDER BY s.id DESC LIMIT 10;
--! join_order 100
SELECT count(b.mail) FROM sales s LEFT JOIN buyers b ON b.id = s.buyer JOIN buyers p ON p.id = s.payer WHERE p.mail = 'm7';
--! join_order 100
SELECT count(*) FROM guarded s JOIN buyers b ON b.id = s.buyer WHERE b.mail = 'm7';
--! join_order 100
SELECT s.at FROM buyers b JOIN sales s ON s.till = b.town WHERE b.mail = 'm7' ORDER BY s.at DESC LIMIT 5;
--! join_order 100
SELECT count(*) FROM sales s JOIN buyers b ON s.id BETWEEN b.id AND b.id + 5 WHERE b.mail IN ('m7', 'm8');
--! join_removal 4001
SELECT count(*) FROM sales s LEFT JOIN buyers b ON b.id = s.buyer LEFT JOIN totals t ON t.buyer = b.town;
--! outer_join_reduction 100
SELECT count(*) FROM sales s LEFT JOIN buyers b ON b.id = s.buyer JOIN buyers c ON c.mail = b.mail WHERE c.id = 7;
--! sorted_grouping 1000
SELECT b.id, b.mail, json_agg(s.id ORDER BY s.id) FROM buyers b LEFT JOIN sales s ON s.buyer = b.id GROUP BY b.id ORDER BY b.id LIMIT 5;
--! incremental_sort 150
SELECT id FROM sales ORDER BY payer, cents DESC, id LIMIT 5;
--! late_projection 1000
SELECT id, (SELECT max(cents) FROM sales WHERE buyer = b.id) FROM buyers b ORDER BY town, id LIMIT 3;
--! late_projection 1500
SELECT count(*) OVER (), (SELECT max(cents) FROM sales WHERE buyer = b.id) FROM buyers b ORDER BY id LIMIT 3;
--! min_max 200
SELECT min(party) FROM parties;
--! init_plan 100
SELECT at FROM sales WHERE till = (SELECT town FROM buyers WHERE id = 7) ORDER BY at DESC LIMIT 5;
--! init_plan 100
SELECT count(*) FROM sales WHERE id > (SELECT max(id) - 10 FROM sales);
--! semijoin 100
SELECT count(*) FROM sales s WHERE EXISTS (SELECT 1 FROM buyers b WHERE b.id = s.buyer AND mail = 'm7' LIMIT 1);
--! semijoin 100
SELECT count(*) FROM buyers WHERE id < 4 AND id NOT IN (SELECT buyer FROM sales);
--! decorrelation 6000
SELECT count(*) FROM buyers b WHERE id < 40 AND (town = 1 OR EXISTS (SELECT FROM sales WHERE cents = b.id));
--! decorrelation 6000
SELECT id, (SELECT count(*) FROM sales WHERE cents = b.id) FROM buyers b WHERE id BETWEEN 85 AND 115 ORDER BY id;
--! decorrelation 100
SELECT count(*) FROM buyers b, LATERAL (SELECT payer FROM sales WHERE buyer = b.id) s WHERE s.payer = 7;
--! implied_conditions 100
SELECT count(*) FROM buyers b JOIN sales s ON s.buyer = b.id WHERE mail = 'm7' AND cents > 5 OR mail = 'm8' AND cents > 9;
--! implied_conditions 100
SELECT sum(cents) FROM refunds r JOIN sales s ON s.id = r.sale;
--! or_factoring 100
SELECT count(*) FROM totals WHERE buyer = 7 AND sum > 100 OR buyer = 7 AND sum < 5;
--! or_factoring 100
SELECT count(*) FROM buyers b, totals t WHERE mail = 'm7' AND (buyer = b.id AND sum > 100 OR buyer = b.id AND sum < 5);
--! parameterized_join 100
SELECT sum(sum) FROM buyers b LEFT JOIN totals t ON t.buyer = b.id WHERE mail IN ('m7', 'm8');
--! parameterized_join 100
SELECT sum(at) FROM buyers b JOIN latest l ON l.buyer = b.id WHERE mail IN ('m7', 'm8');
--! parameterized_join 150
SELECT count(*) FROM buyers b JOIN parties p ON p.party = b.id WHERE mail IN ('m7', 'm8');
--! parameterized_join 100
SELECT count(*) FROM buyers b LEFT JOIN (sales s JOIN buyers p ON p.id = s.payer) ON s.buyer = b.id WHERE b.mail = 'm7';
--! parameterized_join 20
SELECT sum(page) FROM visits WHERE id IN (SELECT town FROM buyers WHERE mail IN ('m7', 'm8'));
--! parameterized_join 250
SELECT count(*) FROM buyers b JOIN sales s ON s.buyer = b.id OR s.payer = b.id WHERE mail IN ('m7', 'm8');
--! parameterized_join 100
SELECT count(*) FROM buyers b JOIN sales s ON s.tags @> ARRAY[b.id] WHERE mail IN ('m7', 'm8');
