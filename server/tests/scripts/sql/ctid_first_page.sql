-- A walk over pages that starts at the page of a ctid would miss the rows, which count as on page 0.
CREATE TABLE labels (name text PRIMARY KEY);
INSERT INTO labels SELECT 'label ' || n FROM generate_series(1, 50) n;
--! differs: rows are not stored in pages
SELECT CAST(min(ctid)::text AS point) AS place FROM labels;
--! differs: the bound is among the assigned ctids
SELECT count(*) FROM labels WHERE ctid >= '(800000000,0)';
SELECT count(*) FROM labels WHERE ctid >= '(5000,0)';
SELECT count(*) FROM labels WHERE ctid < '(2000000000,0)';

CREATE TABLE numbered (id int PRIMARY KEY);
INSERT INTO numbered VALUES (100000), (100001);
--! differs: the bound is among the ctids of integer keys
SELECT count(*) FROM numbered WHERE ctid >= '(268435464,0)' AND ctid < '(268435465,0)';
