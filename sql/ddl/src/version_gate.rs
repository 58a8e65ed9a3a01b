//! Refuses definitions that the older nodes of a partly upgraded cluster would misread.

use cairn_sql_catalog::Descriptor;
use cairn_sql_catalog::version_gate::{Gate, require};
use cairn_sql_types::{Result, Type, TypeKind};

use crate::Ddl;

impl Ddl<'_> {
    /// Fails with 0A000 if the descriptor needs a cluster version that is not active yet.
    pub(crate) fn check_cluster_version(&self, object: &Descriptor) -> Result<()> {
        if object.as_table().is_some_and(|table| table.unenforced_constraints().next().is_some()) {
            require(self.node.db(), Gate::ExtendedSchemas, "NOT ENFORCED")?;
        }
        if declares(object, |ty| matches!(ty.kind, TypeKind::Xml | TypeKind::XmlArray)) {
            require(self.node.db(), Gate::ExtendedSchemas, "type xml")?;
        }
        Ok(())
    }
}

/// Returns whether the type of a column, field, domain, argument or result satisfies `test`.
fn declares(object: &Descriptor, test: fn(Type) -> bool) -> bool {
    match object {
        Descriptor::Relation(table) => table.columns.iter().any(|column| test(column.ty)),
        Descriptor::Type(ty) => {
            ty.fields().unwrap_or_default().iter().any(|field| test(field.ty))
                || ty.domain().is_some_and(|domain| test(domain.base))
        }
        Descriptor::Routine(routine) => {
            routine.definition.args.iter().any(|arg| test(arg.ty)) || test(routine.definition.result.ty)
        }
        _ => false,
    }
}
