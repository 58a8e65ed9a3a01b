//! ALTER LARGE OBJECT.

use cairn_kv::boxed;
use cairn_sql_catalog::role::permission_denied;
use cairn_sql_catalog::rowenc::large_object::LargeObjects;
use cairn_sql_parser::ast::AlterLargeObject;
use cairn_sql_types::{Oid, Result, SqlError, SqlState};

use crate::Ddl;

impl Ddl<'_> {
    /// Returns the large objects in a database that any of `owners` owns.
    pub(crate) async fn large_objects_of(&mut self, database: Oid, owners: &[Oid]) -> Result<Vec<Oid>> {
        let mut objects = LargeObjects { txn: &mut *self.txn, database };
        let (mut cursor, mut found) = (objects.first_key(), Vec::new());
        while let Some((object, owner, next)) = objects.next(cursor).await? {
            if owners.contains(&owner) {
                found.push(object);
            }
            cursor = next;
        }
        Ok(found)
    }

    /// Changes the owner of a large object.
    #[boxed]
    pub async fn alter_large_object(&mut self, alter: &AlterLargeObject) -> Result<()> {
        let (object, owner) = (alter.object, self.resolve_role(&alter.owner)?.id);
        let catalog = self.catalog();
        let mut objects = LargeObjects { txn: &mut *self.txn, database: self.database };
        let Some(old_owner) = objects.owner(object).await? else {
            let message = format!("large object {object} does not exist");
            return Err(SqlError::new(SqlState::UNDEFINED_OBJECT, message));
        };
        let current = &self.acting.current;
        if !current.is_superuser && !catalog.has_privs_of_role(current.id, old_owner) {
            return Err(permission_denied(format!("must be owner of large object {object}")));
        }
        catalog.check_can_set_role(current.id, owner)?;
        self.lock_referenced_roles(&[owner]).await?;
        LargeObjects { txn: &mut *self.txn, database: self.database }.set_owner(object, owner).await
    }
}
