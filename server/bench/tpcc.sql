-- Schema and initial rows after TPC-C 5.11, clauses 1.3 and 4.3. Strings are not random.
-- psql variables: warehouses, items, customers (per district).
-- There is no ANALYZE on purpose: the benchmark measures what an application gets without one.
CREATE SCHEMA tpcc;
SET search_path = tpcc;

CREATE TABLE warehouse (
    w_id int PRIMARY KEY, w_name varchar(10), w_street_1 varchar(20), w_street_2 varchar(20),
    w_city varchar(20), w_state char(2), w_zip char(9), w_tax numeric(4, 4), w_ytd numeric(12, 2)
);
CREATE TABLE district (
    d_w_id int, d_id int, d_name varchar(10), d_street_1 varchar(20), d_street_2 varchar(20),
    d_city varchar(20), d_state char(2), d_zip char(9), d_tax numeric(4, 4), d_ytd numeric(12, 2),
    d_next_o_id int, PRIMARY KEY (d_w_id, d_id)
);
CREATE TABLE customer (
    c_w_id int, c_d_id int, c_id int, c_first varchar(16), c_middle char(2), c_last varchar(16),
    c_street_1 varchar(20), c_street_2 varchar(20), c_city varchar(20), c_state char(2),
    c_zip char(9), c_phone char(16), c_since timestamp, c_credit char(2),
    c_credit_lim numeric(12, 2), c_discount numeric(4, 4), c_balance numeric(12, 2),
    c_ytd_payment numeric(12, 2), c_payment_cnt int, c_delivery_cnt int, c_data varchar(500),
    PRIMARY KEY (c_w_id, c_d_id, c_id)
);
CREATE TABLE history (
    h_c_w_id int, h_c_d_id int, h_c_id int, h_w_id int, h_d_id int, h_date timestamp,
    h_amount numeric(6, 2), h_data varchar(24)
);
CREATE TABLE orders (
    o_w_id int, o_d_id int, o_id int, o_c_id int, o_entry_d timestamp, o_carrier_id int,
    o_ol_cnt int, o_all_local int, PRIMARY KEY (o_w_id, o_d_id, o_id)
);
CREATE TABLE new_order (no_w_id int, no_d_id int, no_o_id int, PRIMARY KEY (no_w_id, no_d_id, no_o_id));
CREATE TABLE order_line (
    ol_w_id int, ol_d_id int, ol_o_id int, ol_number int, ol_i_id int, ol_supply_w_id int,
    ol_delivery_d timestamp, ol_quantity int, ol_amount numeric(6, 2), ol_dist_info char(24),
    PRIMARY KEY (ol_w_id, ol_d_id, ol_o_id, ol_number)
);
CREATE TABLE item (
    i_id int PRIMARY KEY, i_im_id int, i_name varchar(24), i_price numeric(5, 2), i_data varchar(50)
);
CREATE TABLE stock (
    s_w_id int, s_i_id int, s_quantity int, s_dist_01 char(24), s_dist_02 char(24),
    s_dist_03 char(24), s_dist_04 char(24), s_dist_05 char(24), s_dist_06 char(24),
    s_dist_07 char(24), s_dist_08 char(24), s_dist_09 char(24), s_dist_10 char(24), s_ytd int,
    s_order_cnt int, s_remote_cnt int, s_data varchar(50), PRIMARY KEY (s_w_id, s_i_id)
);

INSERT INTO warehouse
SELECT w, 'w' || w, 'street', 'building', 'city', 'ST', '123411111', random() / 5, 100 * :customers
FROM generate_series(1, :warehouses) w;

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
