//! Encoding of row-level security policies.

use cairn_sql_parser::ast::PolicyCommand;
use cairn_sql_types::{Result, SqlError};

use super::{Renumbering, corrupt};
use crate::proto::{StoredPolicy, StoredView};
use crate::{PolicyDesc, ViewDesc};

impl From<&PolicyDesc> for StoredPolicy {
    fn from(policy: &PolicyDesc) -> StoredPolicy {
        StoredPolicy {
            id: policy.id,
            name: policy.name.clone(),
            is_permissive: policy.is_permissive,
            command: policy.command.letter().into(),
            roles: policy.roles.clone(),
            using: policy.using.as_ref().map(StoredView::from),
            check: policy.check.as_ref().map(StoredView::from),
        }
    }
}

impl TryFrom<StoredPolicy> for PolicyDesc {
    type Error = SqlError;

    fn try_from(stored: StoredPolicy) -> Result<PolicyDesc> {
        let command = u8::try_from(stored.command).ok().and_then(PolicyCommand::from_letter);
        Ok(PolicyDesc {
            id: stored.id,
            name: stored.name,
            is_permissive: stored.is_permissive,
            command: command.ok_or_else(|| corrupt("unknown policy command"))?,
            roles: stored.roles,
            using: stored.using.map(ViewDesc::from),
            check: stored.check.map(ViewDesc::from),
        })
    }
}

impl StoredPolicy {
    pub(super) fn renumber(&mut self, renumbering: &Renumbering) {
        renumbering.map_oid(&mut self.id);
        self.using
            .iter_mut()
            .chain(&mut self.check)
            .for_each(|condition| renumbering.map_text(&mut condition.query));
    }
}
