-- A child may enforce a constraint that its parent does not, but not the reverse.
CREATE TABLE lax (n int CONSTRAINT small CHECK (n < 10) NOT ENFORCED);
CREATE TABLE firm (n int CONSTRAINT small CHECK (n < 10));
CREATE TABLE of_both () INHERITS (lax, firm);
INSERT INTO of_both VALUES (10);
CREATE TABLE of_lax () INHERITS (lax);
ALTER TABLE of_lax ADD CONSTRAINT small CHECK (n < 10);
INSERT INTO of_lax VALUES (10);
CREATE TABLE of_firm (CONSTRAINT small CHECK (n < 10) NOT ENFORCED) INHERITS (firm);
CREATE TABLE of_firm (CONSTRAINT odd CHECK (n % 2 = 1) NOT ENFORCED) INHERITS (firm);
ALTER TABLE of_firm ADD CONSTRAINT small CHECK (n < 10) NOT ENFORCED;
ALTER TABLE firm ADD CONSTRAINT odd CHECK (n % 2 = 1);
SELECT conrelid::regclass::text, conislocal, coninhcount, conenforced, convalidated FROM pg_constraint
  WHERE conname = 'small' ORDER BY 1;
