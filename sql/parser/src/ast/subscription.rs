//! CREATE, ALTER and DROP SUBSCRIPTION.

use super::{Ident, RoleName, Secret};

/// A statement about the subscription `name` of the current database.
#[derive(Clone, Debug, PartialEq)]
pub struct SubscriptionStatement {
    pub name: String,
    pub action: SubscriptionAction,
    /// The parenthesized list of WITH, SET or SKIP. A value is `None` if it has no `=`.
    pub options: Vec<(Ident, Option<String>)>,
}

/// The form of a [`SubscriptionStatement`].
#[derive(Clone, Debug, PartialEq)]
pub enum SubscriptionAction {
    Create { connection: Secret, publications: Vec<String> },
    Connection(Secret),
    SetPublications(Vec<String>),
    AddPublications(Vec<String>),
    DropPublications(Vec<String>),
    Refresh,
    SetEnabled(bool),
    SetOptions,
    Skip,
    OwnerTo(RoleName),
    RenameTo(String),
    Drop { if_exists: bool },
}

impl SubscriptionStatement {
    /// Returns the command tag.
    pub fn tag(&self) -> &'static str {
        match self.action {
            SubscriptionAction::Create { .. } => "CREATE SUBSCRIPTION",
            SubscriptionAction::Drop { .. } => "DROP SUBSCRIPTION",
            _ => "ALTER SUBSCRIPTION",
        }
    }
}
