//! Keeps definitions that a node of the previous release cannot execute out of the catalog, until
//! the upgrade is finalized.

use cairn_sql_catalog::Descriptor;
use cairn_sql_catalog::tree::{Definition, Expr, Function};
use cairn_sql_exec::ExecEnv;
use cairn_sql_expr::func::{BuiltinTrigger, first_cluster_version};
use cairn_sql_types::{Result, SqlError, TypeKind};
use cairn_txn::cluster_version::{
    BINARY_VERSIONS, CSTRING_CASTS, ClusterVersion, EXTENSION_SCRIPTS, TABLESPACES, TEMPORAL_KEYS,
};

/// Fails with 0A000, naming `feature`, unless the cluster has reached `version`.
pub(crate) fn require_version(node: &ExecEnv, version: ClusterVersion, feature: &str) -> Result<()> {
    if node.db().cluster_version() >= version {
        return Ok(());
    }
    Err(SqlError::unsupported(format!("{feature} before cluster version {version}"))
        .hint("Finalize the upgrade."))
}

/// Fails with 0A000 if `object` has a constraint or calls a function that some node may not know.
pub(crate) fn check_object(node: &ExecEnv, object: &Descriptor) -> Result<()> {
    if node.db().cluster_version() >= BINARY_VERSIONS.max {
        return Ok(());
    }
    if object.needs_extension_scripts() {
        require_version(node, EXTENSION_SCRIPTS, "an extension with scripts or members")?;
    }
    // A parameter or an input function can name such a type by its OID, without the extension.
    if object.as_table().is_some_and(|table| table.columns.iter().any(|column| column.ty.kind.is_spatial())) {
        require_version(node, EXTENSION_SCRIPTS, "a spatial type")?;
    }
    // A foreign key with PERIOD requires such a key.
    if object
        .as_table()
        .is_some_and(|table| table.indexes.iter().any(|index| index.period_column().is_some()))
    {
        require_version(node, TEMPORAL_KEYS, "WITHOUT OVERLAPS")?;
    }
    let triggers = object.as_table().into_iter().flat_map(|table| &table.triggers);
    let functions = triggers.filter_map(|trigger| BuiltinTrigger::from_oid(trigger.function));
    let mut version = functions.map(BuiltinTrigger::first_cluster_version).max().unwrap_or(0);
    object.clone().for_each_definition(&mut |stored| {
        // A malformed definition is reported when it is used.
        let _ = Definition::read(stored, |definition| {
            definition.clone().for_each_expr(&mut |expr| version = version.max(first_version(expr)));
        });
    });
    require_version(node, version, &format!("a function in the definition of \"{}\"", object.name))
}

fn first_version(expr: &Expr) -> ClusterVersion {
    match expr.form.call().map(|call| call.function) {
        // `pg_tablespace_size(name)` and `has_tablespace_privilege` with a role. The registry has
        // one version for each name, and their other overloads are older.
        Some(Function::BuiltIn(2323 | 2390..=2393)) => TABLESPACES,
        Some(Function::BuiltIn(oid)) => first_cluster_version(oid),
        _ if matches!(expr.ty.kind, TypeKind::Cstring | TypeKind::CstringArray) => CSTRING_CASTS,
        _ if expr.ty.kind.is_spatial() => EXTENSION_SCRIPTS,
        _ => 0,
    }
}
