//! SET, RESET, SHOW and `set_config`.
//!
//! Every change belongs to the open transaction, so a rollback of the transaction or to a savepoint
//! undoes it. A statement outside a transaction block runs in its own transaction.

use cairn_kv::boxed;
use cairn_sql_catalog::role::permission_denied;
use cairn_sql_catalog::settings::{Settings, flatten, is_identity_setting};
use cairn_sql_expr::SessionView;
use cairn_sql_parser::ast::{Set, TransactionModes};
use cairn_sql_types::Datum;

use super::context::CommandContext;
use crate::session::ResultSink;
use crate::session::identity::{check_identity, resolve_roles};
use crate::session::prepared::describe::text_column;
use crate::{Result, SqlError, SqlState};

/// Executes SET of a setting.
pub(super) async fn set(cx: &mut CommandContext<'_>, set: &Set, sink: &mut dyn ResultSink) -> Result<String> {
    if set.local {
        cx.warn_outside_block("SET LOCAL", sink);
    }
    let value = set.value.as_ref().map(|values| flatten(&set.name, values));
    change_setting(cx, &set.name, value.as_deref(), set.local).await?;
    Ok("SET".into())
}

/// Executes RESET, or RESET ALL if `name` is `None`.
pub(super) async fn reset(cx: &mut CommandContext<'_>, name: Option<&str>) -> Result<String> {
    match name {
        Some(name) => change_setting(cx, name, None, false).await?,
        None => reset_all(cx),
    }
    Ok("RESET".into())
}

/// Executes SET TRANSACTION.
pub(super) async fn set_transaction(
    cx: &mut CommandContext<'_>,
    modes: &TransactionModes,
    sink: &mut dyn ResultSink,
) -> Result<String> {
    cx.warn_outside_block("SET TRANSACTION", sink);
    cx.ensure_transaction();
    cx.set_modes(modes).await?;
    Ok("SET".into())
}

/// Executes SET TRANSACTION SNAPSHOT.
pub(super) async fn set_snapshot(
    cx: &mut CommandContext<'_>,
    name: &str,
    sink: &mut dyn ResultSink,
) -> Result<String> {
    cx.warn_outside_block("SET TRANSACTION", sink);
    cx.import_snapshot(name).await?;
    Ok("SET".into())
}

/// Executes SET SESSION CHARACTERISTICS AS TRANSACTION.
pub(super) async fn set_characteristics(
    cx: &mut CommandContext<'_>,
    modes: &TransactionModes,
) -> Result<String> {
    if modes.as_of.is_some() {
        return Err(SqlError::unsupported("AS OF SYSTEM TIME for a session"));
    }
    let new_modes = cx.settings().default_modes().with(modes);
    for name in ["transaction_isolation", "transaction_read_only", "transaction_deferrable"] {
        change_setting(cx, &format!("default_{name}"), new_modes.show(name), false).await?;
    }
    Ok("SET".into())
}

/// Executes SHOW, or SHOW ALL if `name` is `None`. Sends a RowDescription first if `describe`
/// is set.
pub(super) fn show(
    cx: &mut CommandContext<'_>,
    name: Option<&str>,
    sink: &mut dyn ResultSink,
    describe: bool,
) -> Result<String> {
    // The transaction modes are among the settings, so a transaction must be open.
    cx.ensure_transaction();
    let Some(name) = name else {
        let columns = ["name", "setting", "description"].map(text_column);
        if describe {
            sink.row_description(&columns, &[]);
        }
        for (name, value, description) in cx.settings().show_all() {
            sink.row(&[Datum::text(name), Datum::text(value), Datum::text(description)], &columns, &[]);
        }
        return Ok("SHOW".into());
    };
    let value = cx.settings().show(name)?;
    let columns = [text_column(Settings::canonical_name(name))];
    if describe {
        sink.row_description(&columns, &[]);
    }
    sink.row(&[Datum::text(value)], &columns, &[]);
    Ok("SHOW".into())
}

/// Changes a setting. `None` resets it to its value at session start.
#[boxed]
pub(crate) async fn change_setting(
    cx: &mut CommandContext<'_>,
    name: &str,
    value: Option<&str>,
    local: bool,
) -> Result<()> {
    cx.ensure_transaction();
    let refused = || {
        let message = format!("parameter \"{}\" cannot be reset", name.to_ascii_lowercase());
        SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message)
    };
    if name.eq_ignore_ascii_case("seed") {
        return set_seed(cx, value.ok_or_else(refused)?);
    }
    if name.eq_ignore_ascii_case("default_tablespace")
        && let Some(value) = value.filter(|value| !matches!(*value, "" | "pg_global"))
    {
        cx.refresh_catalog().await?;
        if cx.current_catalog().tablespace_named(value).is_err() {
            let message = format!("invalid value for parameter \"default_tablespace\": \"{value}\"");
            return Err(SqlError::new(SqlState::INVALID_PARAMETER_VALUE, message)
                .detail(format!("Tablespace \"{value}\" does not exist.")));
        }
    }
    match cx.settings().parse_mode(name, value)? {
        Some(_) if value.is_none() => Err(refused()),
        Some(modes) => cx.set_modes(&modes).await,
        None if is_identity_setting(name) => set_identity(cx, name, value, local).await,
        None => {
            Settings::check_privilege(name, || cx.view().acting.current.is_superuser)?;
            cx.settings_mut().set(name, value, local)?;
            cx.sync_txn_settings();
            Ok(())
        }
    }
}

/// Executes RESET ALL.
pub(super) fn reset_all(cx: &mut CommandContext<'_>) {
    cx.ensure_transaction();
    cx.settings_mut().reset_all();
    cx.sync_txn_settings();
}

/// Handles SET seed. It calls `setseed` and is not a real setting, so a rollback does not undo
/// it.
fn set_seed(cx: &mut CommandContext<'_>, value: &str) -> Result<()> {
    let message = match value.trim().parse::<f64>() {
        Ok(seed) if (-1.0..=1.0).contains(&seed) => return cx.view().set_seed(seed),
        Ok(seed) if !seed.is_nan() => {
            format!("{seed} is outside the valid range for parameter \"seed\" (-1 .. 1)")
        }
        _ => format!("invalid value for parameter \"seed\": \"{value}\""),
    };
    Err(SqlError::new(SqlState::INVALID_PARAMETER_VALUE, message))
}

/// Executes SET ROLE or SET SESSION AUTHORIZATION.
async fn set_identity(
    cx: &mut CommandContext<'_>,
    name: &str,
    value: Option<&str>,
    local: bool,
) -> Result<()> {
    if cx.has_definer() {
        let what = format!("set parameter \"{}\"", Settings::canonical_name(name));
        cx.effects().check_unrestricted(&what)?;
        return Err(permission_denied(format!("cannot {what} within security-definer function")));
    }
    cx.refresh_catalog_nearby().await?;
    let (catalog, login) = (cx.current_catalog(), cx.login().clone());
    if cx.view().is_unattended && value.is_some_and(|role| role != "none" && role != login.name) {
        return Err(permission_denied("a job cannot switch to another role"));
    }
    check_identity(cx.settings(), &login, &catalog.roles, name, value)?;
    cx.settings_mut().set(name, value, local)?;
    if Settings::canonical_name(name) == "session_authorization" {
        cx.settings_mut().set("role", Some("none"), local)?;
    }
    let acting = resolve_roles(cx.settings(), &login, &catalog.roles);
    cx.settings_mut().set_is_superuser(acting.current.is_superuser, local);
    Ok(())
}
