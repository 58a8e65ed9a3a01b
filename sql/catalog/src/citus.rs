//! The functions of the `citus` extension that are written in PL/pgSQL, and `yb_servers`.
//!
//! They follow Citus's documented interface, so that libraries for multi-tenant applications work
//! unchanged. Each only issues ordinary statements with the privileges of its caller. They are
//! built in, and have no stored descriptors.

use std::sync::{Arc, LazyLock};

use cairn_sql_expr::func::Volatility;
use cairn_sql_parser::ast::ArgMode;
use cairn_sql_types::builtin::{Bool, Int4, Int8, Regclass, Text, Void};
use cairn_sql_types::{Oid, TypeKind};

use crate::descriptor::routine::{ArgDesc, Language, ResultDesc};
use crate::tree::{Constant, Definition, Expr, Form};
use crate::{DescriptorKind, ObjectHeader, RoutineDefinition, RoutineDesc, oids};

/// The OID of the first function. The others follow in order, so new ones must be appended.
const FIRST_OID: Oid = 13_960;

/// The name, type and default of an argument.
type Argument = (&'static str, TypeKind, Option<Constant>);

static ROUTINES: LazyLock<[Arc<RoutineDesc>; 8]> = LazyLock::new(|| {
    const TABLE: Argument = ("table_name", Regclass, None);
    const SCHEMA: Argument = ("schemaname", TypeKind::Regnamespace, None);
    let default = |text: &str| Some(Constant::Text(text.to_owned()));
    let distribute = [
        TABLE,
        ("distribution_column", Text, None),
        ("distribution_type", Text, default("hash")),
        ("colocate_with", Text, default("default")),
        ("shard_count", Int4, Some(Constant::Null)),
    ];
    let undistribute = [TABLE, ("cascade_via_foreign_keys", Bool, default("f"))];
    let column = [TABLE, ("column_var_text", Text, None)];
    [
        routine(0, "create_distributed_table", &distribute, Void, CREATE_DISTRIBUTED_TABLE),
        routine(1, "create_reference_table", &[TABLE], Void, CREATE_REFERENCE_TABLE),
        routine(2, "undistribute_table", &undistribute, Void, UNDISTRIBUTE_TABLE),
        routine(3, "column_to_column_name", &column, Text, COLUMN_TO_COLUMN_NAME),
        routine(
            4,
            "truncate_local_data_after_distributing_table",
            &[("function_name", Regclass, None)],
            Void,
            TRUNCATE_LOCAL_DATA,
        ),
        routine(5, "citus_schema_distribute", &[SCHEMA], Void, SCHEMA_DISTRIBUTE),
        routine(6, "citus_schema_undistribute", &[SCHEMA], Void, SCHEMA_UNDISTRIBUTE),
        yb_servers(7),
    ]
});

/// Returns all functions, in OID order.
pub fn routines() -> &'static [Arc<RoutineDesc>] {
    &*ROUTINES
}

/// Returns the functions with this name.
pub(crate) fn routines_named(name: &str) -> impl Iterator<Item = &'static Arc<RoutineDesc>> {
    ROUTINES.iter().filter(move |routine| routine.name == name)
}

/// Finds a function by OID.
pub fn routine_by_oid(id: Oid) -> Option<&'static Arc<RoutineDesc>> {
    ROUTINES.get(id.checked_sub(FIRST_OID)? as usize)
}

/// Defines the function from which YugabyteDB's drivers learn the nodes. Some of them read its
/// columns by position.
fn yb_servers(number: Oid) -> Arc<RoutineDesc> {
    let names = [
        "host",
        "port",
        "num_connections",
        "node_type",
        "cloud",
        "region",
        "zone",
        "public_ip",
        "uuid",
        "universe_uuid",
    ];
    let columns =
        names.map(|name| (name, if matches!(name, "port" | "num_connections") { Int8 } else { Text }, None));
    let mut desc = routine(number, "yb_servers", &columns, TypeKind::Record, YB_SERVERS);
    let definition = &mut Arc::make_mut(&mut desc).definition;
    definition.args.iter_mut().for_each(|arg| arg.mode = ArgMode::Out);
    (definition.result.is_set, definition.rows) = (true, 10.0);
    desc
}

fn routine(number: Oid, name: &str, args: &[Argument], result: TypeKind, source: &str) -> Arc<RoutineDesc> {
    let arg = |(name, kind, default): &Argument| ArgDesc {
        name: (*name).to_owned(),
        mode: ArgMode::In,
        ty: (*kind).into(),
        default: default
            .clone()
            .map(|value| Definition::of_expr(Expr::leaf(Form::Const(value), *kind)).encode()),
    };
    let definition = RoutineDefinition {
        is_procedure: false,
        args: args.iter().map(arg).collect(),
        result: ResultDesc { ty: result.into(), is_set: false },
        language: Language::PlPgSql,
        volatility: if result == Void { Volatility::Volatile } else { Volatility::Stable },
        strict: false,
        leakproof: false,
        is_definer: false,
        parallel: b'u',
        cost: 100.0,
        rows: 0.0,
        settings: Vec::new(),
        source: source.to_owned(),
        sql_body: None,
        aggregate: None,
    };
    let header = ObjectHeader::new(DescriptorKind::Routine, FIRST_OID + number, oids::PG_CATALOG, name);
    Arc::new(RoutineDesc { header: header.owned_by(oids::POSTGRES_ROLE), definition })
}

// `colocate_with` is resolved in the caller's search path, so the bodies cannot set their own. They
// qualify every name instead, and convert operands to the exact types of built-in operators.
const CREATE_DISTRIBUTED_TABLE: &str = "
DECLARE
    own pg_catalog.regtype;
    other pg_catalog.regtype;
    counter pg_catalog.regclass;
BEGIN
    IF table_name IS NULL OR distribution_column IS NULL THEN
        RAISE null_value_not_allowed USING MESSAGE = 'the table and its distribution column must not be null';
    ELSIF distribution_type IS DISTINCT FROM 'hash' THEN
        RAISE feature_not_supported USING
            MESSAGE = pg_catalog.format('distribution type %I is not supported', distribution_type);
    ELSIF shard_count <> 128 THEN
        RAISE feature_not_supported USING MESSAGE = 'a shard_count other than 128 is not supported',
            DETAIL = 'Every distributed table has 128 buckets, which are grouped into shards automatically.';
    ELSIF EXISTS (SELECT FROM pg_catalog.pg_dist_partition
                  WHERE logicalrelid::pg_catalog.oid = table_name::pg_catalog.oid) THEN
        RAISE invalid_table_definition USING
            MESSAGE = pg_catalog.format('table \"%s\" is already distributed', table_name);
    END IF;
    SELECT atttypid INTO own FROM pg_catalog.pg_attribute
        WHERE attrelid = table_name::pg_catalog.oid AND attname = distribution_column::pg_catalog.name;
    IF colocate_with NOT IN ('default', 'none') THEN
        SELECT atttypid INTO other FROM pg_catalog.pg_dist_partition, pg_catalog.pg_attribute
            WHERE attrelid = colocate_with::pg_catalog.regclass::pg_catalog.oid
                AND logicalrelid::pg_catalog.oid = attrelid
                AND attname = pg_catalog.column_to_column_name(logicalrelid, partkey)::pg_catalog.name;
        IF other IS NULL THEN
            RAISE invalid_table_definition USING
                MESSAGE = pg_catalog.format('table \"%s\" is not distributed by a column', colocate_with);
        ELSIF own::pg_catalog.oid <> other::pg_catalog.oid
            AND NOT ARRAY[own::pg_catalog.oid, other::pg_catalog.oid] OPERATOR(pg_catalog.<@) '{20,21,23}'
            AND NOT ARRAY[own::pg_catalog.oid, other::pg_catalog.oid] OPERATOR(pg_catalog.<@) '{25,1043}' THEN
            RAISE datatype_mismatch USING
                MESSAGE = pg_catalog.format('cannot colocate tables %s and %s', table_name, colocate_with),
                DETAIL = pg_catalog.format('The distribution columns have the types %s and %s.', own, other);
        END IF;
    END IF;
    EXECUTE pg_catalog.format('ALTER TABLE %s SET (distribution_column = %L)', table_name, distribution_column);
    FOR counter IN
        SELECT seqrelid FROM pg_catalog.pg_depend JOIN pg_catalog.pg_sequence ON seqrelid = objid
        WHERE refobjid = table_name::pg_catalog.oid AND deptype IN ('a', 'i')
            AND seqtypid = 20::pg_catalog.oid AND seqcache = 1 AND NOT seqcycle
    LOOP
        EXECUTE pg_catalog.format('ALTER SEQUENCE %s CACHE 256', counter);
    END LOOP;
END";

const CREATE_REFERENCE_TABLE: &str = "
BEGIN
    IF table_name IS NULL THEN
        RAISE null_value_not_allowed USING MESSAGE = 'the table must not be null';
    ELSIF EXISTS (SELECT FROM pg_catalog.pg_dist_partition
               WHERE logicalrelid::pg_catalog.oid = table_name::pg_catalog.oid) THEN
        RAISE invalid_table_definition USING
            MESSAGE = pg_catalog.format('table \"%s\" is already distributed', table_name);
    END IF;
    EXECUTE pg_catalog.format('ALTER TABLE %s SET (reference_table = true)', table_name);
    IF pg_catalog.pg_relation_size(table_name) > 1048576 THEN
        RAISE WARNING 'table \"%\" is too large for nodes to keep copies of it', table_name
            USING DETAIL = 'The limit is 1 MB. Reads of a larger table go to its leaseholder.';
    END IF;
END";

const UNDISTRIBUTE_TABLE: &str = "
DECLARE
    member pg_catalog.regclass;
BEGIN
    IF NOT EXISTS (SELECT FROM pg_catalog.pg_dist_partition
                   WHERE logicalrelid::pg_catalog.oid = table_name::pg_catalog.oid) THEN
        RAISE invalid_table_definition USING
            MESSAGE = pg_catalog.format('table \"%s\" is not distributed', table_name);
    ELSIF EXISTS (SELECT FROM pg_catalog.pg_dist_partition
                  WHERE logicalrelid::pg_catalog.oid = table_name::pg_catalog.oid AND partkey IS NULL AND repmodel = 's') THEN
        RAISE invalid_table_definition USING HINT = 'Use citus_schema_undistribute.',
            MESSAGE = pg_catalog.format('table \"%s\" is distributed with its schema', table_name);
    END IF;
    FOR member IN
        WITH RECURSIVE linked (id) AS (
            SELECT table_name::pg_catalog.oid
            UNION
            SELECT CASE WHEN conrelid = id THEN confrelid ELSE conrelid END
            FROM linked JOIN pg_catalog.pg_constraint ON id IN (conrelid, confrelid)
            WHERE cascade_via_foreign_keys AND contype = 'f' AND conparentid = 0::pg_catalog.oid)
        SELECT logicalrelid FROM linked JOIN pg_catalog.pg_dist_partition ON logicalrelid::pg_catalog.oid = id
        ORDER BY id
    LOOP
        EXECUTE pg_catalog.format('ALTER TABLE %s RESET (distribution_column, reference_table)', member);
    END LOOP;
END";

const COLUMN_TO_COLUMN_NAME: &str = "
BEGIN
    RETURN (SELECT attname FROM pg_catalog.pg_attribute WHERE attrelid = table_name::pg_catalog.oid
        AND attnum = pg_catalog.substring(column_var_text, ':varattno ([0-9]+)')::pg_catalog.int2);
END";

// Distributing a table has already discarded its former storage.
const TRUNCATE_LOCAL_DATA: &str = "
BEGIN
    IF NOT EXISTS (SELECT FROM pg_catalog.pg_dist_partition
                   WHERE logicalrelid::pg_catalog.oid = function_name::pg_catalog.oid) THEN
        RAISE invalid_table_definition USING
            MESSAGE = pg_catalog.format('table \"%s\" is not distributed', function_name);
    END IF;
END";

const SCHEMA_DISTRIBUTE: &str = "
BEGIN
    IF schemaname IS NULL THEN
        RAISE null_value_not_allowed USING MESSAGE = 'the schema must not be null';
    END IF;
    EXECUTE pg_catalog.format('ALTER SCHEMA %s SET (distributed = true)', schemaname);
END";

const SCHEMA_UNDISTRIBUTE: &str = "
BEGIN
    IF NOT EXISTS (SELECT FROM pg_catalog.pg_dist_schema WHERE schemaid = schemaname::pg_catalog.oid) THEN
        RAISE invalid_parameter_value USING
            MESSAGE = pg_catalog.format('schema %s is not distributed', schemaname);
    END IF;
    EXECUTE pg_catalog.format('ALTER SCHEMA %s SET (distributed = false)', schemaname);
END";

const YB_SERVERS: &str = "
BEGIN
    RETURN QUERY SELECT n.host, n.port::pg_catalog.int8, 0::pg_catalog.int8, 'primary'::pg_catalog.text,
        COALESCE(pg_catalog.substring(n.locality, '(?:^|,)cloud=([^,]*)'), 'default'),
        COALESCE(pg_catalog.substring(n.locality, '(?:^|,)region=([^,]*)'), 'default'),
        COALESCE(pg_catalog.substring(n.locality, '(?:^|,)zone=([^,]*)'), 'default'),
        n.host, pg_catalog.md5(pg_catalog.concat(n.cluster_id, n.node_id)), n.cluster_id
    FROM cairn_internal.live_nodes n ORDER BY n.node_id;
END";
