//! Cluster settings: defaults for every session on every node, changed by ALTER SYSTEM.

use std::sync::Arc;

use cairn_kv::env::BoxFuture;
use cairn_sql_types::{Result, SqlError};
use cairn_txn::{Db, Txn, TxnOptions};

use super::definition::DEFINITIONS;
use super::value::parse_with_previous;
use super::{DEFAULTS, SettingContext, Settings, cannot_change, find, is_identity_setting, unknown_setting};
use crate::role::{CLUSTER_SETTINGS_ROW, Role, Roles};
use crate::rowenc::ids;
use crate::store::{system_key, write_role};

impl Settings {
    /// Returns the built-in defaults for `user`, overridden by the cluster settings.
    pub fn with_cluster_defaults(user: &str, roles: &Roles) -> Settings {
        let mut settings = Settings::new(user);
        settings.apply_cluster_settings(roles);
        settings
    }

    /// Applies changed cluster settings to an open session, which must be between transactions.
    /// Values from more specific sources stay in effect. Returns whether anything may have changed.
    pub fn reload(&mut self, roles: &Roles) -> bool {
        if *self.cluster == roles.cluster().settings[..] {
            return false;
        }
        // The client has already encoded its next message.
        let encoding = find("client_encoding").expect("it is a built-in setting");
        let source = self.source(encoding);
        for values in [&mut self.session, &mut self.initial] {
            Arc::make_mut(values).overridden.entry(encoding).or_insert(source);
        }
        self.apply_cluster_settings(roles);
        true
    }

    fn apply_cluster_settings(&mut self, roles: &Roles) {
        let new = &roles.cluster().settings;
        let old = std::mem::replace(&mut self.cluster, new[..].into());
        for (name, _) in old.iter().chain(new) {
            let Some(index) = find(name) else { continue };
            let mut value = DEFAULTS.builtin[index].clone();
            if let Some((.., text)) = new.iter().rfind(|(other, _)| other == name) {
                match parse_with_previous(&DEFINITIONS[index], text, &value.text, false) {
                    Ok(parsed) => value = parsed,
                    // A value that another version accepted must not prevent logins.
                    Err(error) => {
                        tracing::warn!(setting = name, %error, "ignored an invalid cluster setting")
                    }
                }
            }
            for values in [&mut self.session, &mut self.initial] {
                if !values.overridden.contains_key(&index) {
                    Arc::make_mut(values).builtin[index] = value.clone();
                }
            }
        }
        self.current = self.session.clone();
        self.generation += 1;
    }

    /// Checks that `name` can be set for the cluster and that `value`, if given, is valid.
    ///
    /// Fails with 42704 for an unknown name, 55P02 for a parameter that is read-only or belongs to
    /// one session or transaction, 0A000 for a custom parameter, and as SET does for an invalid
    /// value.
    pub fn check_cluster_setting(name: &str, value: Option<&str>) -> Result<()> {
        if find(name).is_none()
            && !name.starts_with("cairn.")
            && Settings::new("").assign(name, None, false).is_ok()
        {
            let error = SqlError::unsupported("a custom parameter as a cluster setting");
            return value.map_or(Ok(()), |_| Err(error.hint("Use ALTER DATABASE or ALTER ROLE.")));
        }
        let definition = &DEFINITIONS[find(name).ok_or_else(|| unknown_setting(name))?];
        let mut trial = Settings::new("");
        let is_transaction_mode = trial.default_modes().show(definition.name).is_some();
        if definition.context() == SettingContext::Internal
            || is_identity_setting(name)
            || is_transaction_mode
        {
            return Err(cannot_change(definition.name, ""));
        }
        trial.assign(name, value, false)
    }
}

/// Stores `initial` (names and values) as the settings of a new cluster. Must run before
/// `SqlNode::open`, and does nothing if the cluster already has its settings.
pub fn bootstrap<'a>(db: &'a Arc<Db>, initial: &'a [(String, String)]) -> BoxFuture<'a, Result<()>> {
    Box::pin(async move {
        let mut txn = db.begin(TxnOptions::default());
        let outcome = store_if_absent(&mut txn, initial).await;
        txn.rollback().await;
        outcome
    })
}

async fn store_if_absent(txn: &mut Txn, initial: &[(String, String)]) -> Result<()> {
    txn.begin_statement().await?;
    // The lock orders nodes that start at the same time.
    if txn.get_for_update(&system_key(ids::ROLES, CLUSTER_SETTINGS_ROW.into())).await?.is_some() {
        return Ok(());
    }
    let mut row = Role::new(CLUSTER_SETTINGS_ROW, "");
    for (name, value) in initial {
        row.settings.push((Settings::canonical_name(name).to_owned(), value.clone()));
    }
    write_role(txn, &row).await?;
    txn.commit().await?;
    Ok(())
}
