-- The sample data of `cairn demo`. The load in sample.rs depends on the ranges of the ids.

CREATE TABLE customers (id int PRIMARY KEY, name text NOT NULL, city text NOT NULL);
CREATE TABLE products (id int PRIMARY KEY, name text NOT NULL, price numeric(8,2) NOT NULL);
CREATE TABLE orders (
    id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    customer_id int NOT NULL REFERENCES customers,
    product_id int NOT NULL REFERENCES products,
    quantity int NOT NULL CHECK (quantity > 0),
    ordered_at timestamptz NOT NULL DEFAULT now()
);
CREATE INDEX ON orders (customer_id, ordered_at);

INSERT INTO customers
SELECT n, 'customer ' || n, (ARRAY['Bergen', 'Cusco', 'Denver', 'Nairobi', 'Sapporo'])[1 + n % 5]
FROM generate_series(1, 200) n;

INSERT INTO products VALUES
    (1, 'backpack', 100), (2, 'boots', 145), (3, 'compass', 24.50), (4, 'headlamp', 39.90),
    (5, 'map', 12), (6, 'stove', 58), (7, 'tent', 320);

INSERT INTO orders (customer_id, product_id, quantity, ordered_at)
SELECT 1 + n * 37 % 200, 1 + n * n % 101 % 7, 1 + n % 3, now() - (2000 - n) * interval '20 minutes'
FROM generate_series(1, 2000) n;
