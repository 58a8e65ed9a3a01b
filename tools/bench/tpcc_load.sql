-- Initial rows after TPC-C 5.11, clause 4.3, for the tables of tpcc.sql. Strings are not random.
-- psql variables: warehouses (their ids, separated by commas), items, customers (per district).
-- There is no ANALYZE on purpose: the benchmark measures what an application gets without one.
SET search_path = tpcc;

INSERT INTO warehouse
SELECT w, 'w' || w, 'street', 'building', 'city', 'ST', '123411111', random() / 5, 100 * :customers
FROM unnest(ARRAY[:warehouses]) w;

INSERT INTO district
SELECT w_id, d, 'd' || d, 'street', 'building', 'city', 'ST', '123411111', random() / 5,
    10 * :customers, :customers + 1
FROM warehouse, generate_series(1, 10) d;

INSERT INTO item
SELECT i, 1 + i % 10000, 'item ' || i, 1 + random() * 99, md5(i::text) FROM generate_series(1, :items) i;

INSERT INTO stock
SELECT w_id, i_id, 10 + random() * 90, s, s, s, s, s, s, s, s, s, s, 0, 0, 0, i_data
FROM warehouse, (SELECT i_id, i_data, left(i_data, 24) AS s FROM item) i ORDER BY 1, 2;

-- Three customers of each district share a last name.
INSERT INTO customer
SELECT d_w_id, d_id, c, left(md5(c::text), 12), 'OE', 'NAME' || c % (:customers / 3), 'street',
    'building', 'city', 'ST', '123411111', '0123456789012345', now(),
    CASE WHEN random() < 0.1 THEN 'BC' ELSE 'GC' END, 50000, random() / 2, -10, 10, 1, 0,
    repeat(md5(c::text), 10 + c % 6)
FROM district, generate_series(1, :customers) c ORDER BY 1, 2, 3;

INSERT INTO history SELECT c_w_id, c_d_id, c_id, c_w_id, c_d_id, now(), 10, c_first FROM customer;

-- Multiplying by a prime permutes the customers. The last 30 % of the orders are undelivered.
INSERT INTO orders
SELECT c_w_id, c_d_id, c_id, 1 + c_id * 7919 % :customers, now(),
    CASE WHEN c_id <= 0.7 * :customers THEN 1 + c_id % 10 END, 5 + c_id % 11, 1
FROM customer;

INSERT INTO new_order SELECT o_w_id, o_d_id, o_id FROM orders WHERE o_carrier_id IS NULL;

INSERT INTO order_line
SELECT o_w_id, o_d_id, o_id, n, 1 + floor(random() * :items), o_w_id,
    CASE WHEN o_carrier_id IS NOT NULL THEN o_entry_d END, 5,
    CASE WHEN o_carrier_id IS NULL THEN random() * 9999 ELSE 0 END, left(md5(o_id::text), 24)
FROM orders, generate_series(1, 15) n WHERE n <= o_ol_cnt ORDER BY 1, 2, 3, 4;

CREATE INDEX ON customer (c_w_id, c_d_id, c_last, c_first);
CREATE INDEX ON orders (o_w_id, o_d_id, o_c_id, o_id);
-- Foreign keys that no other index covers.
CREATE INDEX ON history (h_c_w_id, h_c_d_id, h_c_id);
CREATE INDEX ON history (h_w_id, h_d_id);
CREATE INDEX ON order_line (ol_supply_w_id, ol_i_id);
CREATE INDEX ON stock (s_i_id);

ALTER TABLE district ADD FOREIGN KEY (d_w_id) REFERENCES warehouse;
ALTER TABLE customer ADD FOREIGN KEY (c_w_id, c_d_id) REFERENCES district;
ALTER TABLE history ADD FOREIGN KEY (h_c_w_id, h_c_d_id, h_c_id) REFERENCES customer;
ALTER TABLE history ADD FOREIGN KEY (h_w_id, h_d_id) REFERENCES district;
ALTER TABLE orders ADD FOREIGN KEY (o_w_id, o_d_id, o_c_id) REFERENCES customer;
ALTER TABLE new_order ADD FOREIGN KEY (no_w_id, no_d_id, no_o_id) REFERENCES orders;
ALTER TABLE order_line ADD FOREIGN KEY (ol_w_id, ol_d_id, ol_o_id) REFERENCES orders;
ALTER TABLE order_line ADD FOREIGN KEY (ol_supply_w_id, ol_i_id) REFERENCES stock;
ALTER TABLE stock ADD FOREIGN KEY (s_w_id) REFERENCES warehouse;
ALTER TABLE stock ADD FOREIGN KEY (s_i_id) REFERENCES item;
