//! Interprets a subscription statement and its options, without any effect.

use cairn_sql_catalog::descriptor::subscription::SubscriptionDesc;
use cairn_sql_parser::ast::{Ident, Secret, SubscriptionAction as Action, SubscriptionStatement};
use cairn_sql_types::text::parse_bool;

use super::connection_cipher;
use crate::jobs::{env, job_env};
use crate::replication::pgoutput::Lsn;
use crate::session::SqlNode;
use crate::{Result, SqlError, SqlState};

/// What a statement does to a subscription.
#[derive(Default)]
pub struct SubscriptionChange {
    /// The new definition. Its id and owner are 0 for CREATE.
    pub desc: SubscriptionDesc,
    pub enabled: Option<bool>,
    pub creates_slot: bool,
    /// `slot_name` was given, so the worker accepts the slot's current position.
    pub sets_slot: bool,
    /// The list of tables is fetched from the publisher.
    pub refreshes: bool,
    pub copies_data: bool,
    pub skip_lsn: Option<Lsn>,
    pub warnings: Vec<&'static str>,
}

/// The options of a statement that have not been interpreted yet.
struct Options(Vec<(Ident, Option<String>)>);

impl SubscriptionChange {
    /// Interprets a statement in a database with the subscriptions `all`.
    pub fn new(node: &SqlNode, statement: &SubscriptionStatement, all: &[SubscriptionDesc]) -> Result<Self> {
        let (name, mut options) = (&statement.name, Options(statement.options.clone()));
        let find = |name: &str| all.iter().find(|desc| desc.name == name);
        let unused_name = |name: &String| match find(name) {
            Some(_) => Err(SqlError::new(
                SqlState::DUPLICATE_OBJECT,
                format!("subscription \"{name}\" already exists"),
            )),
            None => Ok(name.clone()),
        };
        let mut change = SubscriptionChange::default();
        if !matches!(statement.action, Action::Create { .. }) {
            change.desc = find(name).cloned().ok_or_else(|| {
                SqlError::new(SqlState::UNDEFINED_OBJECT, format!("subscription \"{name}\" does not exist"))
            })?;
        }
        match &statement.action {
            Action::Create { connection, publications } => {
                change.desc.name = unused_name(name)?;
                change.create(&mut options)?;
                change.set_connection(node, connection)?;
                change.add_publications(publications)?;
            }
            Action::Connection(connection) => change.set_connection(node, connection)?,
            Action::SetPublications(names)
            | Action::AddPublications(names)
            | Action::DropPublications(names) => {
                change.refreshes = options.flag("refresh")?.unwrap_or(true);
                change.copies_data = options.flag("copy_data")?.unwrap_or(true);
                if matches!(statement.action, Action::SetPublications(_)) {
                    change.desc.publications.clear();
                }
                match statement.action {
                    Action::DropPublications(_) => change.drop_publications(names)?,
                    _ => change.add_publications(names)?,
                }
            }
            Action::Refresh => {
                (change.refreshes, change.copies_data) = (true, options.flag("copy_data")?.unwrap_or(true));
            }
            Action::SetEnabled(enabled) => change.enabled = Some(*enabled),
            Action::SetOptions => change.set_options(&mut options)?,
            Action::Skip => {
                change.skip_lsn = options.text("lsn")?.as_deref().map(parse_skip_lsn).transpose()?
            }
            Action::RenameTo(name) => change.desc.name = unused_name(name)?,
            Action::OwnerTo(_) | Action::Drop { .. } => {}
        }
        match options.0.first() {
            Some((name, _)) => {
                Err(syntax_error(format!("unrecognized subscription parameter: \"{}\"", name.name)))
            }
            None => Ok(change),
        }
    }

    fn create(&mut self, options: &mut Options) -> Result<()> {
        (self.desc.slot, self.desc.synchronous_commit) = (Some(self.desc.name.clone()), "off".into());
        self.set_options(options)?;
        let (connects, has_slot) = (options.flag("connect")?.unwrap_or(true), self.desc.slot.is_some());
        let mut dependent_flag = |name: &str, needs_slot: bool| {
            let excluded =
                |by: &str| syntax_error(format!("{by} and {name} = true are mutually exclusive options"));
            match options.flag(name)? {
                Some(true) if !connects => Err(excluded("connect = false")),
                Some(true) if needs_slot && !has_slot => Err(excluded("slot_name = NONE")),
                None if connects && needs_slot && !has_slot => Err(syntax_error(format!(
                    "subscription with slot_name = NONE must also set {name} = false"
                ))),
                given => Ok(given.unwrap_or(connects)),
            }
        };
        self.enabled = Some(dependent_flag("enabled", true)?);
        self.creates_slot = dependent_flag("create_slot", true)?;
        self.copies_data = dependent_flag("copy_data", false)?;
        self.refreshes = connects;
        Ok(())
    }

    fn set_options(&mut self, options: &mut Options) -> Result<()> {
        let desc = &mut self.desc;
        if let Some(slot) = options.text("slot_name")? {
            check_slot_name(&slot)?;
            (desc.slot, self.sets_slot) = ((slot != "none").then_some(slot), true);
        }
        desc.binary = options.flag("binary")?.unwrap_or(desc.binary);
        desc.disable_on_error = options.flag("disable_on_error")?.unwrap_or(desc.disable_on_error);
        if let Some(value) = options.take("streaming")? {
            desc.streaming = value.as_deref() == Some("parallel") || parse_flag("streaming", value)?;
            if desc.streaming {
                self.warnings.push("streaming is ignored: transactions are received after they commit");
            }
        }
        if let Some(level) = options.text("synchronous_commit")? {
            if parse_bool(&level).is_none() && !["local", "remote_write", "remote_apply"].contains(&&*level) {
                let message = format!("invalid value for parameter \"synchronous_commit\": \"{level}\"");
                return Err(SqlError::new(SqlState::INVALID_PARAMETER_VALUE, message)
                    .hint("Available values: local, remote_write, remote_apply, on, off."));
            }
            if parse_bool(&level) != Some(true) {
                self.warnings.push("synchronous_commit is ignored: every commit is durable on a quorum");
            }
            desc.synchronous_commit = level;
        }
        // This restricts only owners that are not superusers.
        options.flag("password_required")?;
        // An error would break the restore of a dump of PostgreSQL 15, to which pg_dump adds this.
        if options.flag("run_as_owner")? == Some(true) {
            self.warnings.push("run_as_owner is ignored: changes are applied as the owner of each table");
        }
        for name in ["two_phase", "failover"] {
            if options.flag(name)? == Some(true) {
                return Err(SqlError::unsupported(format!("the subscription parameter {name}")));
            }
        }
        match options.text("origin")? {
            Some(origin) if origin != "any" => {
                Err(SqlError::unsupported("a subscription with an origin other than any"))
            }
            _ => Ok(()),
        }
    }

    fn set_connection(&mut self, node: &SqlNode, Secret(connection): &Secret) -> Result<()> {
        job_env(node)?.publisher(connection)?;
        self.desc.connection =
            connection_cipher(node).encrypt(&*env(node).rng, "", connection.clone().into_bytes());
        Ok(())
    }

    fn add_publications(&mut self, names: &[String]) -> Result<()> {
        for (position, name) in names.iter().enumerate() {
            if self.desc.publications.contains(name) {
                let message = match names[..position].contains(name) {
                    true => format!("publication name \"{name}\" used more than once"),
                    false => {
                        format!("publication \"{name}\" is already in subscription \"{}\"", self.desc.name)
                    }
                };
                return Err(SqlError::new(SqlState::DUPLICATE_OBJECT, message));
            }
            self.desc.publications.push(name.clone());
        }
        Ok(())
    }

    fn drop_publications(&mut self, names: &[String]) -> Result<()> {
        let invalid = |message: String| Err(SqlError::new(SqlState::INVALID_OBJECT_DEFINITION, message));
        if let Some(name) = names.iter().find(|name| !self.desc.publications.contains(name)) {
            return invalid(format!("publication \"{name}\" is not in subscription \"{}\"", self.desc.name));
        }
        self.desc.publications.retain(|name| !names.contains(name));
        if self.desc.publications.is_empty() {
            return invalid("cannot drop all the publications from a subscription".into());
        }
        Ok(())
    }
}

impl Options {
    fn flag(&mut self, name: &str) -> Result<Option<bool>> {
        self.take(name)?.map(|value| parse_flag(name, value)).transpose()
    }

    fn text(&mut self, name: &str) -> Result<Option<String>> {
        let missing = || syntax_error(format!("{name} requires a parameter"));
        self.take(name)?.map(|value| value.ok_or_else(missing)).transpose()
    }

    fn take(&mut self, name: &str) -> Result<Option<Option<String>>> {
        let mut found = self.0.extract_if(.., |(option, _)| option.name == name);
        match (found.next(), found.next()) {
            (_, Some((second, _))) => {
                Err(syntax_error("conflicting or redundant options".into()).at(second.position))
            }
            (first, None) => Ok(first.map(|(_, value)| value)),
        }
    }
}

fn parse_flag(name: &str, value: Option<String>) -> Result<bool> {
    let parsed = value.map_or(Some(true), |value| parse_bool(&value));
    parsed.ok_or_else(|| syntax_error(format!("{name} requires a Boolean value")))
}

fn parse_skip_lsn(text: &str) -> Result<Lsn> {
    if text == "none" {
        return Ok(Lsn(0));
    }
    match text.parse()? {
        Lsn(0) => Err(SqlError::new(
            SqlState::INVALID_PARAMETER_VALUE,
            format!("invalid WAL location (LSN): {text}"),
        )),
        lsn => Ok(lsn),
    }
}

fn check_slot_name(name: &str) -> Result<()> {
    let error =
        |state, problem: &str| SqlError::new(state, format!("replication slot name \"{name}\" {problem}"));
    match name.len() {
        0 => Err(error(SqlState::INVALID_NAME, "is too short")),
        64.. => Err(error(SqlState::NAME_TOO_LONG, "is too long")),
        _ if name.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'_') => Ok(()),
        _ => Err(error(SqlState::INVALID_NAME, "contains invalid character").hint(
            "Replication slot names may only contain lower case letters, numbers, and the underscore character.",
        )),
    }
}

fn syntax_error(message: String) -> SqlError {
    SqlError::new(SqlState::SYNTAX_ERROR, message)
}
