\set customer random(1, 10)
\set product random(1, 1000)
SELECT set_config('search_path', 'tenant' || :key || ', public', false);
BEGIN;
SELECT spent FROM customers WHERE id = :customer;
SELECT price FROM products WHERE id = :product \gset
INSERT INTO orders (customer, product, amount) VALUES (:customer, :product, :price);
UPDATE customers SET spent = spent + :price WHERE id = :customer;
SELECT o.id, o.amount, p.price FROM orders o JOIN products p ON p.id = o.product
    WHERE o.customer = :customer LIMIT 2;
COMMIT;
