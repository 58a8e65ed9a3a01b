-- An uncorrelated subquery raises its error only if a row needs its value.
CREATE TABLE sizes (n int);
INSERT INTO sizes VALUES (0), (1);
CREATE TABLE boxes (size int, is_open bool);
SELECT * FROM boxes WHERE size = (SELECT n FROM sizes);
SELECT * FROM boxes WHERE size > (SELECT 1 / min(n) FROM sizes);
SELECT * FROM boxes WHERE size = ANY (ARRAY(SELECT 1 / n FROM sizes));
INSERT INTO boxes VALUES (1, false);
SELECT count(*) FROM boxes WHERE is_open AND size = (SELECT n FROM sizes);
SELECT * FROM boxes JOIN sizes ON n < size AND is_open WHERE size = (SELECT n FROM sizes);
DELETE FROM boxes WHERE is_open AND size = (SELECT n FROM sizes);
SELECT * FROM boxes WHERE NOT is_open AND size = (SELECT n FROM sizes);
SELECT * FROM boxes LEFT JOIN sizes ON n > 9 WHERE size = (SELECT 1 / min(n) FROM sizes);
