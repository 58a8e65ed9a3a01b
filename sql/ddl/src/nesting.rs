//! Bounds the nesting of types and the depth of inheritance, and refuses types that contain
//! themselves.
//!
//! Input functions, the row codec and partition DDL recurse over these relationships.

use std::collections::BTreeSet;

use cairn_kv::boxed;
use cairn_sql_catalog::Descriptor;
use cairn_sql_catalog::cache::Catalog;
use cairn_sql_types::{Oid, Result, SqlError, SqlState};

use crate::Ddl;

/// Longest chain of [`Descriptor::components`].
const MAX_NESTING: usize = 100;

impl Ddl<'_> {
    /// Checks a descriptor before it is stored. Fails with 42P16 for a cycle, and with 54001 for a
    /// chain longer than [`MAX_NESTING`].
    #[boxed]
    pub(crate) async fn check_nesting(&mut self, object: &Descriptor) -> Result<()> {
        let previous = self.catalog().get(object.id).map(|old| old.components());
        let mut level = object.components();
        level.retain(|id| previous.as_ref().is_none_or(|previous| !previous.contains(id)));
        if level.is_empty() {
            return Ok(());
        }
        let mut depth = previous.map_or(0, |_| levels_above(&self.catalog(), object.id));
        while !level.is_empty() {
            if level.contains(&object.id) {
                let message = format!("composite type {} cannot be made a member of itself", object.name);
                return Err(SqlError::new(SqlState::INVALID_TABLE_DEFINITION, message));
            }
            depth += 1;
            if depth > MAX_NESTING {
                let message = format!("{} \"{}\" is nested too deeply", object.kind_noun(), object.name);
                let detail =
                    format!("Types and inheritance can be nested at most {MAX_NESTING} levels deep.");
                return Err(SqlError::new(SqlState::STATEMENT_TOO_COMPLEX, message).detail(detail));
            }
            for id in std::mem::take(&mut level) {
                // Without the lock, two transactions could each add half of a cycle. A component
                // is missing if the same statement is about to store it.
                if self.catalog().get(id).is_some() {
                    self.lock_referenced(id).await?;
                }
                level.extend(self.catalog().get(id).into_iter().flat_map(|found| found.components()));
            }
        }
        Ok(())
    }
}

/// Returns the length of the longest chain of objects that contain `id`, up to [`MAX_NESTING`].
fn levels_above(catalog: &Catalog, id: Oid) -> usize {
    let containers = |level: &BTreeSet<Oid>| {
        let users =
            level.iter().flat_map(|id| catalog.possible_dependents(*id)).filter_map(|id| catalog.get(*id));
        let above: BTreeSet<Oid> =
            users.filter(|user| !user.components().is_disjoint(level)).map(|user| user.id).collect();
        (!above.is_empty()).then_some(above)
    };
    std::iter::successors(Some(BTreeSet::from([id])), containers).skip(1).take(MAX_NESTING).count()
}
