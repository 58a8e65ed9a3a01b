//! Determines what a plan looks up in the catalog while it runs, apart from its tables, its
//! sequences and the types of its values.

use cairn_sql_expr::Scalar;
use cairn_sql_expr::func::{AsyncOp, Body, reads_catalog, uses_text_search};

use super::catalog_independent::names_objects;
use super::logical::{Op, Plan};
use super::physical::RowSource;
use crate::optimize::walk;

/// Each value includes the preceding ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum CatalogUse {
    Nothing,
    /// Text search configurations and dictionaries.
    TextSearch,
    /// Any object or role.
    Anything,
}

impl CatalogUse {
    pub(super) fn add_plan(&mut self, plan: &Plan) {
        if walk::any_operator(plan, scans_catalog_function) {
            *self = CatalogUse::Anything;
        }
        walk::for_each_scalar(plan, &mut |scalar| self.add_scalar(scalar));
    }

    pub(super) fn add_scalar(&mut self, scalar: &Scalar) {
        let is_constant = |arg: &Scalar| matches!(arg, Scalar::Const { .. });
        match scalar {
            _ if names_objects(scalar.ty().kind) => *self = CatalogUse::Anything,
            // The plan lists the sequence.
            Scalar::Call { function, args, .. }
                if function.name == "nextval" && args.iter().all(is_constant) => {}
            Scalar::Call { function, args, .. } if uses_text_search(function) => {
                *self = CatalogUse::TextSearch.max(*self);
                // The name of a configuration is not needed if its OID is passed directly.
                args.iter().filter(|arg| !arg.children().is_empty()).for_each(|arg| self.add_scalar(arg));
            }
            Scalar::Call { function, .. } if scalar.is_mutable_call() && reads_catalog(function.name) => {
                *self = CatalogUse::Anything;
            }
            Scalar::Routine { .. } => *self = CatalogUse::Anything,
            _ => scalar.children().into_iter().for_each(|child| self.add_scalar(child)),
        }
    }
}

fn scans_catalog_function(op: &Op) -> bool {
    let may_read = |source: &RowSource| match source {
        RowSource::Call { function, .. } => reads_catalog(function.name),
        RowSource::Blocking { function, .. } => !matches!(
            function.body,
            Body::Async(AsyncOp::Sleep | AsyncOp::Lock { .. } | AsyncOp::Unlock { .. } | AsyncOp::UnlockAll)
        ),
        RowSource::Routine { .. } => true,
        RowSource::Value(_) => false,
    };
    matches!(op, Op::FunctionScan { sources, .. } if sources.iter().any(may_read))
}
