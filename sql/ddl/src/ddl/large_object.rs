//! ALTER LARGE OBJECT.

use super::Ddl;
use crate::ast::AlterLargeObject;
use crate::role::denied;
use crate::storage::large_object::LargeObjects;
use crate::types::Oid;
use crate::{Result, SqlError, SqlState};

impl Ddl<'_> {
    /// The large objects of a database that belong to some roles.
    pub(super) async fn large_objects_of(&mut self, database: Oid, owners: &[Oid]) -> Result<Vec<Oid>> {
        let mut objects = LargeObjects { txn: &mut *self.txn, database };
        let (mut place, mut found) = (objects.begin(), Vec::new());
        while let Some((object, owner, next)) = objects.next(place).await? {
            if owners.contains(&owner) {
                found.push(object);
            }
            place = next;
        }
        Ok(found)
    }

    /// Gives a large object to another owner.
    pub async fn alter_large_object(&mut self, alter: &AlterLargeObject) -> Result<()> {
        let (object, owner) = (alter.object, self.named(&alter.owner)?.id);
        let catalog = self.catalog();
        let mut objects = LargeObjects { txn: &mut *self.txn, database: self.database };
        let Some(before) = objects.owner(object).await? else {
            let message = format!("large object {object} does not exist");
            return Err(SqlError::new(SqlState::UNDEFINED_OBJECT, message));
        };
        let current = &self.acting.current;
        if !current.is_superuser && !catalog.acts_for(current.id, before) {
            return Err(denied(format!("must be owner of large object {object}")));
        }
        if !current.is_superuser && !catalog.acts_for(current.id, owner) {
            let role = catalog.roles.get(owner).map_or(String::new(), |role| role.name.clone());
            return Err(denied(format!("must be member of role \"{role}\"")));
        }
        self.hold_roles(&[owner]).await?;
        LargeObjects { txn: &mut *self.txn, database: self.database }.give(object, owner).await
    }
}
