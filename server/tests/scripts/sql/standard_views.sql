-- information_schema views on types, dependencies and privileges.
CREATE SCHEMA store;
SET search_path = store, public;
CREATE DOMAIN code AS varchar(8) DEFAULT 'x' NOT NULL CONSTRAINT long_enough CHECK (length(VALUE) > 1);
CREATE DOMAIN short_code AS code;
CREATE DOMAIN numbers AS int[];
CREATE DOMAIN price AS numeric(10,2);
CREATE TYPE mood AS ENUM ('sad', 'happy');
CREATE TYPE place AS (street varchar(40), number int, tags text[], code code, at timestamptz(3), mood mood);
CREATE FUNCTION doubled(n int) RETURNS int LANGUAGE sql IMMUTABLE AS 'SELECT 2 * n';
CREATE TABLE item (id int PRIMARY KEY, code code, price price, half numeric GENERATED ALWAYS AS (price / 2) STORED, tags text[], moods mood[], span interval day to second(2), bits bit(5),
    at time(3) with time zone, CONSTRAINT even CHECK (doubled(id) > 1));
CREATE TABLE part (item int REFERENCES item, name text UNIQUE);
CREATE VIEW cheap AS SELECT id, doubled(id) AS twice, p.name FROM item JOIN part p ON p.item = id WHERE price < 5;
CREATE VIEW all_items AS SELECT * FROM cheap;

SELECT domain_name, data_type, character_maximum_length, character_octet_length, numeric_precision, numeric_scale, domain_default, udt_schema, udt_name, dtd_identifier
    FROM information_schema.domains WHERE domain_schema = 'store' ORDER BY 1;
SELECT constraint_schema, constraint_name, domain_name, is_deferrable, initially_deferred FROM information_schema.domain_constraints WHERE domain_schema = 'store' ORDER BY 2;
SELECT udt_schema, udt_name, domain_name FROM information_schema.domain_udt_usage WHERE domain_schema = 'store' ORDER BY 3;
SELECT domain_schema, domain_name, table_name, column_name FROM information_schema.column_domain_usage WHERE table_schema = 'store' ORDER BY 3, 4;
SELECT udt_schema, udt_name, table_name, column_name FROM information_schema.column_udt_usage WHERE table_schema = 'store' ORDER BY 3, 4;
SELECT udt_name, attribute_name, ordinal_position, is_nullable, data_type, character_maximum_length, numeric_precision, datetime_precision, attribute_udt_schema, attribute_udt_name, dtd_identifier
    FROM information_schema.attributes WHERE udt_schema = 'store' ORDER BY ordinal_position;
SELECT user_defined_type_name, user_defined_type_category, is_instantiable, is_final FROM information_schema.user_defined_types WHERE user_defined_type_schema = 'store';
SELECT object_name, object_type, collection_type_identifier, data_type, udt_schema, udt_name, dtd_identifier FROM information_schema.element_types WHERE object_schema = 'store' ORDER BY 1, 3;
SELECT object_name, object_type, dtd_identifier FROM information_schema.data_type_privileges WHERE object_schema = 'store' AND object_type <> 'ROUTINE' ORDER BY 1, length(dtd_identifier), 3;
SELECT column_name, data_type, character_maximum_length, datetime_precision, interval_type, domain_name, udt_name FROM information_schema.columns WHERE table_schema = 'store' AND table_name = 'item' ORDER BY ordinal_position;

SELECT view_name, table_schema, table_name FROM information_schema.view_table_usage WHERE view_schema = 'store' ORDER BY 1, 3;
SELECT view_name, table_name, column_name FROM information_schema.view_column_usage WHERE view_schema = 'store' ORDER BY 1, 2, 3;
SELECT table_name, specific_schema, specific_name LIKE 'doubled_%' FROM information_schema.view_routine_usage WHERE table_schema = 'store';
SELECT constraint_name, specific_schema, specific_name LIKE 'doubled_%' FROM information_schema.check_constraint_routine_usage WHERE constraint_schema = 'store';
SELECT table_name, constraint_name FROM information_schema.constraint_table_usage WHERE table_schema = 'store' ORDER BY 2;
SELECT table_name, column_name, dependent_column FROM information_schema.column_column_usage WHERE table_schema = 'store';
CREATE FUNCTION noted() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NEW; END';
CREATE TRIGGER noting BEFORE UPDATE OF price, code ON item FOR EACH ROW EXECUTE FUNCTION noted();
SELECT trigger_name, event_object_table, event_object_column FROM information_schema.triggered_update_columns WHERE trigger_schema = 'store' ORDER BY 3;
SELECT collation_schema, pad_attribute FROM information_schema.collations WHERE collation_name = 'C';
SELECT character_set_name, character_repertoire, form_of_use FROM information_schema.character_sets;

-- Each role sees the objects on which it has a privilege.
CREATE ROLE clerk;
CREATE ROLE chief;
GRANT chief TO clerk WITH ADMIN OPTION;
GRANT USAGE ON SCHEMA store TO clerk;
GRANT SELECT (id, code), UPDATE (code) ON item TO clerk WITH GRANT OPTION;
GRANT SELECT ON part TO PUBLIC;
GRANT INSERT ON part TO chief;
GRANT USAGE ON DOMAIN code TO clerk WITH GRANT OPTION;
CREATE SEQUENCE counter;
GRANT USAGE ON SEQUENCE counter TO clerk;
SELECT grantee, table_name, column_name, privilege_type, is_grantable FROM information_schema.column_privileges WHERE table_schema = 'store' AND grantee IN ('clerk', 'PUBLIC') ORDER BY 2, 3, 4;
SELECT grantee, routine_name, privilege_type, is_grantable FROM information_schema.routine_privileges WHERE routine_schema = 'store' AND grantee = 'PUBLIC' ORDER BY 2;
SELECT grantee, udt_name, privilege_type, is_grantable FROM information_schema.udt_privileges WHERE udt_schema = 'store' AND grantee = 'PUBLIC';
SELECT grantee, object_name, object_type, privilege_type, is_grantable FROM information_schema.usage_privileges WHERE object_schema = 'store' AND grantee IN ('clerk', 'PUBLIC') ORDER BY 2, 1;
SELECT (aclexplode(relacl)).privilege_type, (aclexplode(relacl)).grantee::regrole FROM pg_class WHERE relname = 'counter' ORDER BY 1, 2 LIMIT 1;
SELECT a.grantee::regrole::text, privilege_type, is_grantable FROM pg_attribute, aclexplode(attacl) a WHERE attrelid = 'item'::regclass ORDER BY attnum, 1, 2;
SELECT has_column_privilege('clerk', 'item', 'id', 'SELECT'), has_column_privilege('clerk', 'item'::regclass, 3::int2, 'SELECT'), has_any_column_privilege('clerk', 'item', 'UPDATE'),
    has_any_column_privilege('clerk', 'item', 'REFERENCES'), has_any_column_privilege('clerk', 'part', 'INSERT');
SELECT has_any_column_privilege('clerk', 'item', 'DELETE');
SELECT has_table_privilege('clerk', 'item', 'SELECT, EXECUTE');
SET ROLE clerk;
SELECT table_name, table_type FROM information_schema.tables WHERE table_schema = 'store' ORDER BY 1;
SELECT table_name, column_name FROM information_schema.columns WHERE table_schema = 'store' ORDER BY 1, 2;
SELECT grantor = session_user, grantee, table_name, privilege_type FROM information_schema.table_privileges WHERE table_schema = 'store' ORDER BY 3, 2;
SELECT grantee, table_name, privilege_type FROM information_schema.role_table_grants WHERE table_schema = 'store' ORDER BY 2, 1;
SELECT grantee, table_name, column_name, privilege_type FROM information_schema.role_column_grants WHERE table_schema = 'store' ORDER BY 2, 3, 4;
SELECT schema_name FROM information_schema.schemata WHERE schema_name IN ('store', 'information_schema', 'pg_catalog') ORDER BY 1;
SELECT grantee, role_name, is_grantable FROM information_schema.applicable_roles ORDER BY 1, 2;
SELECT grantee, role_name, is_grantable FROM information_schema.administrable_role_authorizations;
SELECT (SELECT count(*) FROM information_schema.table_constraints WHERE table_schema = 'store') AS constraints, (SELECT count(*) FROM information_schema.key_column_usage WHERE table_schema = 'store') AS keys,
    (SELECT count(*) FROM information_schema.check_constraints WHERE constraint_schema = 'store') AS checks, (SELECT count(*) FROM information_schema.constraint_column_usage WHERE table_schema = 'store') AS used,
    (SELECT count(*) FROM information_schema.triggers WHERE trigger_schema = 'store') AS triggers, (SELECT count(*) FROM information_schema.triggered_update_columns WHERE trigger_schema = 'store') AS columns,
    (SELECT count(*) FROM information_schema.domains WHERE domain_schema = 'store') AS domains, (SELECT count(*) FROM information_schema.column_domain_usage WHERE domain_schema = 'store') AS used;
SELECT * FROM aclexplode(ARRAY[NULL]::aclitem[]);
RESET ROLE;

SELECT to_regproc('doubled'), to_regproc('nosuch'), to_regprocedure('doubled(int)'), to_regprocedure('doubled(text)'), to_regnamespace('store'), to_regnamespace('nosuch'), to_regrole('clerk'), to_regrole('nosuch'),
    to_regoperator('+(int4,int4)'), to_regoperator('+(int4,bool)');
SELECT pg_get_function_arg_default('doubled'::regproc, 1), pg_column_is_updatable('item', 1::int2, false), pg_column_is_updatable('cheap', 1::int2, false), pg_encoding_max_length(6);
SELECT current_query();
SELECT pg_size_bytes('1.5 GB'), pg_size_bytes(' 10 '), pg_size_bytes('-3kb'), pg_size_bytes('7 bytes');
SELECT pg_size_bytes('5 parsecs');
SELECT pg_size_bytes('');
SELECT pg_sleep_for('1 ms'), pg_sleep_until(now()) IS NOT NULL;
SELECT cfgname, prsname FROM pg_ts_config c JOIN pg_ts_parser p ON p.oid = cfgparser WHERE cfgname IN ('simple', 'english') ORDER BY 1;
SELECT cfgname, maptokentype, dictname, dictinitoption FROM pg_ts_config c JOIN pg_ts_config_map m ON mapcfg = c.oid JOIN pg_ts_dict d ON d.oid = mapdict WHERE cfgname IN ('simple', 'english') ORDER BY 1, 2;
SELECT pg_get_function_arguments('substring(bit, int)'::regprocedure), pg_get_function_result('substring(bit, int)'::regprocedure), format_type('bit'::regtype, NULL), format_type('bpchar[]'::regtype, NULL);
SELECT obj_description(oid, 'pg_extension') FROM pg_extension WHERE extname = 'plpgsql';
DROP SCHEMA store CASCADE;
DROP ROLE clerk, chief;

-- Common queries of monitoring tools.
SELECT pg_conf_load_time() <= now(), mxid_age('1'::xid) >= 0, pg_stat_clear_snapshot();
