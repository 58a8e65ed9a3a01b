-- pg_has_role distinguishes membership, inherited privileges and the admin option.
CREATE ROLE top_role;
CREATE ROLE middle_role NOINHERIT;
CREATE ROLE bottom_role;
CREATE ROLE other_role;
GRANT top_role TO middle_role WITH ADMIN OPTION;
GRANT middle_role TO bottom_role;
SELECT m, r, pg_has_role(m, r, 'MEMBER') AS member, pg_has_role(m, r, 'USAGE') AS usage, pg_has_role(m, r, 'MEMBER WITH ADMIN OPTION') AS admin
FROM (VALUES ('bottom_role'::name, 'middle_role'::name), ('bottom_role', 'top_role'), ('middle_role', 'top_role'), ('top_role', 'top_role'), ('other_role', 'top_role'), ('postgres', 'top_role')) v (m, r);
SELECT pg_has_role('bottom_role', 'top_role', ' usage , Member '), pg_has_role('bottom_role', 'top_role', 'USAGE WITH GRANT OPTION'), pg_has_role('bottom_role', 'middle_role', 'usage with admin option');
SET ROLE bottom_role;
SELECT pg_has_role('top_role', 'MEMBER'), pg_has_role('top_role', 'USAGE'), pg_has_role('middle_role'::regrole::oid, 'USAGE');
RESET ROLE;
SELECT pg_has_role('top_role', 'SELECT');
SELECT pg_has_role('top_role', 'MEMBER, bad ');
SELECT pg_has_role('top_role', '');
SELECT pg_has_role('nosuch', 'bad');
DROP ROLE top_role, middle_role, bottom_role, other_role;
