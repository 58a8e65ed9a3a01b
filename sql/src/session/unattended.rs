//! Unattended sessions, in which a job issues statements in a role's name.
//!
//! In PostgreSQL, a role that uses an object accepts that the object's code runs with its
//! privileges. No role makes that choice for a job. An unattended session therefore runs stored
//! code only if every role that can write it has the privileges of the current role anyway. The
//! binder checks the code that it puts into a plan, and a routine is checked when it starts.
//!
//! A job also outlives the password and the sessions of its role, so it must not be a way to regain
//! access. It may change only those parts of the catalog that confer no privilege.

use cairn_sql_catalog::Catalog;
use cairn_sql_catalog::dependency::Part;
use cairn_sql_catalog::privilege::Privileges;
use cairn_sql_catalog::role::permission_denied;
use cairn_sql_parser::ast::{AlterAction, Constraint};
use cairn_sql_planner::plan::Utility;
use cairn_sql_types::{Oid, StoredCode};

use super::Session;
use super::commands::ddl::ddl_command_tag;
use crate::Result;

impl Session {
    /// Makes the session refuse the code of other roles. Call it before the first statement.
    ///
    /// The session keeps its login role, whatever the defaults of its database say. Under another
    /// role it would accept that role's code, which could then return to the login role.
    pub(crate) fn set_unattended(&mut self) {
        self.settings.set_internal("session_authorization", &self.login.name);
        self.settings.set_internal("role", "none");
        self.settings.set_internal("is_superuser", if self.login.is_superuser { "on" } else { "off" });
        (self.is_unattended, self.derived) = (true, None);
    }

    /// Fails with 42501 if this is the session of a job, unless the schema change only manages
    /// tables, partitions and indexes. A routine, view or rule could lend out the role's
    /// privileges.
    pub(crate) fn check_unattended_ddl(&self, utility: &Utility) -> Result<()> {
        let is_allowed = match utility {
            _ if !self.is_unattended => true,
            Utility::CreateTable(_)
            | Utility::DropTable(_)
            | Utility::Truncate(_)
            | Utility::RefreshView(_)
            | Utility::CreateIndex(_)
            | Utility::DropIndex(_)
            | Utility::Reindex(_) => true,
            Utility::AlterTable(alter) => alter.actions.iter().all(|action| {
                matches!(
                    action,
                    AlterAction::AddConstraint(Constraint::Key(_))
                        | AlterAction::AttachPartition { .. }
                        | AlterAction::DetachPartition { .. }
                )
            }),
            _ => false,
        };
        match is_allowed {
            true => Ok(()),
            false => Err(permission_denied(format!("a job cannot execute {}", ddl_command_tag(utility)))),
        }
    }
}

/// Fails with 42501 if a role without the privileges of `current` can write `code`.
pub(super) fn check_authors(catalog: &Catalog, code: StoredCode, current: Oid) -> Result<()> {
    let (StoredCode::Definition(id) | StoredCode::TriggerConditions(id)) = code;
    // Built-in objects have no descriptor.
    let Some(object) = catalog.get(id) else { return Ok(()) };
    let mut authors = vec![object.owner];
    if let (StoredCode::TriggerConditions(_), Some(table)) = (code, catalog.table(id)) {
        // A partition has copies of the triggers of its ancestors.
        let ancestors = catalog.ancestors(table).into_iter().filter_map(|id| catalog.table(id));
        for table in ancestors.chain([table]) {
            let acl = table.acl(Part::Whole);
            let grants =
                acl.iter().filter(|item| !item.privileges.intersection(Privileges::TRIGGER).is_empty());
            authors.extend(grants.map(|item| item.grantee).chain([table.owner]));
        }
    }
    if authors.into_iter().all(|author| catalog.has_privs_of_role(author, current)) {
        return Ok(());
    }
    let (kind, name) = (object.kind_noun(), &object.name);
    Err(permission_denied(format!("a job cannot run code of {kind} \"{name}\" that another role can change")))
}
