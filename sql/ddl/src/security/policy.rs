//! CREATE, ALTER and DROP POLICY, and ALTER TABLE … ROW LEVEL SECURITY.

use std::sync::Arc;

use cairn_kv::boxed;
use cairn_sql_catalog::dependency::{ObjectRef, Part};
use cairn_sql_catalog::{PolicyDesc, TableDesc, ViewDesc};
use cairn_sql_parser::ast::{
    AlterPolicy, CreatePolicy, DropPolicy, Expr, PolicyChange, PolicyCommand, RoleName, RowSecurity,
};
use cairn_sql_types::{Oid, Result, SqlError, SqlState};

use crate::{Ddl, is_table};

/// Checks that the command allows the given USING and WITH CHECK clauses.
fn check_clauses(command: PolicyCommand, using: bool, check: bool) -> Result<()> {
    let message = match command {
        PolicyCommand::Select | PolicyCommand::Delete if check => {
            "WITH CHECK cannot be applied to SELECT or DELETE"
        }
        PolicyCommand::Insert if using => "only WITH CHECK expression allowed for INSERT",
        _ => return Ok(()),
    };
    Err(SqlError::new(SqlState::SYNTAX_ERROR, message))
}

impl Ddl<'_> {
    /// Executes CREATE POLICY.
    #[boxed]
    pub async fn create_policy(&mut self, create: &CreatePolicy) -> Result<()> {
        check_clauses(create.command, create.using.is_some(), create.check.is_some())?;
        let roles = self.policy_roles(&create.roles)?;
        let table = self.lock_table(&create.table).await?;
        let (using, check) = (create.using.as_ref(), create.check.as_ref());
        let (using, check) = (
            self.bind_policy_condition(&table, using).await?,
            self.bind_policy_condition(&table, check).await?,
        );
        let name = create.name.name.clone();
        check_name_free(&table, &name)?;
        let (id, is_permissive, command) = (self.node.new_oid().await?, create.is_permissive, create.command);
        let mut changed = (*table).clone();
        changed.policies.push(PolicyDesc { id, name, is_permissive, command, roles, using, check });
        changed.policies.sort_by(|a, b| a.name.cmp(&b.name));
        self.put(changed).await?;
        Ok(())
    }

    /// Executes ALTER POLICY.
    #[boxed]
    pub async fn alter_policy(&mut self, alter: &AlterPolicy) -> Result<()> {
        let new_roles = match &alter.change {
            PolicyChange::Set { roles: Some(roles), .. } => Some(self.policy_roles(roles)?),
            _ => None,
        };
        let table = self.lock_table(&alter.table).await?;
        let name = &alter.name.name;
        if let PolicyChange::RenameTo(to) = &alter.change {
            check_name_free(&table, &to.name)?;
        }
        let position = table.policies.iter().position(|policy| policy.name == *name);
        let position = position.ok_or_else(|| undefined_policy(name, &table.name))?;
        let mut changed = (*table).clone();
        let policy = &mut changed.policies[position];
        match &alter.change {
            PolicyChange::RenameTo(to) => policy.name.clone_from(&to.name),
            PolicyChange::Set { using, check, .. } => {
                let message = match policy.command {
                    PolicyCommand::Select | PolicyCommand::Delete if check.is_some() => {
                        "only USING expression allowed for SELECT, DELETE"
                    }
                    PolicyCommand::Insert if using.is_some() => {
                        "only WITH CHECK expression allowed for INSERT"
                    }
                    _ => "",
                };
                if !message.is_empty() {
                    return Err(SqlError::new(SqlState::SYNTAX_ERROR, message));
                }
                let (using, check) = (
                    self.bind_policy_condition(&table, using.as_ref()).await?,
                    self.bind_policy_condition(&table, check.as_ref()).await?,
                );
                policy.using = using.or(policy.using.take());
                policy.check = check.or(policy.check.take());
                policy.roles = new_roles.unwrap_or_else(|| std::mem::take(&mut policy.roles));
            }
        }
        changed.policies.sort_by(|a, b| a.name.cmp(&b.name));
        self.put(changed).await?;
        Ok(())
    }

    /// Executes DROP POLICY.
    #[boxed]
    pub async fn drop_policy(&mut self, drop: &DropPolicy) -> Result<()> {
        let locked = self.lock_to_drop_member(&drop.table, drop.if_exists, is_table).await?;
        let Some(table) = locked else { return Ok(()) };
        let name = &drop.name.name;
        let Some(policy) = table.policies.iter().find(|policy| policy.name == *name) else {
            let missing = undefined_policy(name, &table.name);
            return self.skip_member(&format!("policy \"{name}\""), &table, drop.if_exists, missing);
        };
        self.drop_objects(&[ObjectRef { object: table.id, part: Part::Policy(policy.id) }], false).await
    }

    /// Executes ENABLE, DISABLE, FORCE or NO FORCE ROW LEVEL SECURITY.
    pub(crate) async fn set_row_security(&mut self, table: &TableDesc, change: RowSecurity) -> Result<()> {
        let mut changed = table.clone();
        match change {
            RowSecurity::Enabled(enabled) => changed.row_security = enabled,
            RowSecurity::Forced(forced) => changed.forces_row_security = forced,
        }
        self.put(changed).await?;
        Ok(())
    }

    /// Resolves the roles to which a policy applies. 0 means PUBLIC.
    fn policy_roles(&mut self, named: &[Option<RoleName>]) -> Result<Vec<Oid>> {
        if named.contains(&None) {
            if named.len() > 1 {
                let message = "ignoring specified roles other than PUBLIC";
                self.notices.push(
                    SqlError::new(SqlState::INVALID_PARAMETER_VALUE, message)
                        .hint("All roles are members of the PUBLIC role."),
                );
            }
            return Ok(vec![0]);
        }
        named.iter().flatten().map(|role| Ok(self.resolve_role(role)?.id)).collect()
    }

    /// Binds a policy condition into its stored form, and locks the objects that it uses.
    async fn bind_policy_condition(
        &mut self,
        table: &Arc<TableDesc>,
        expr: Option<&Expr>,
    ) -> Result<Option<ViewDesc>> {
        let Some(expr) = expr else { return Ok(None) };
        let (condition, uses) = self.bind(|binder| binder.bind_new_policy(table, expr))?;
        self.lock_bound_objects(&uses).await?;
        Ok(Some(condition))
    }
}

fn check_name_free(table: &TableDesc, name: &str) -> Result<()> {
    if table.policies.iter().all(|policy| policy.name != name) {
        return Ok(());
    }
    let message = format!("policy \"{name}\" for table \"{}\" already exists", table.name);
    Err(SqlError::new(SqlState::DUPLICATE_OBJECT, message))
}

pub(crate) fn undefined_policy(name: &str, table: &str) -> SqlError {
    let message = format!("policy \"{name}\" for table \"{table}\" does not exist");
    SqlError::new(SqlState::UNDEFINED_OBJECT, message)
}
