//! Run-time settings (PostgreSQL's configuration parameters): storage, SET, SHOW and RESET.
//!
//! A setting either takes effect, or accepts only values that match what Cairn does anyway: a limit
//! that Cairn never reaches, an option for a feature that it lacks, or its only behavior. Other
//! values are rejected. `definition.rs` lists all settings.
//!
//! Every change belongs to a transaction and is undone if that aborts. SET LOCAL is undone at
//! commit too. The state is therefore two sets of values: the current one, and the one that a
//! commit leaves. A rollback restores a saved pair. The sets are copied on write. Transaction modes
//! ([`TxnModes`]) belong to the transaction and are only displayed here.

mod cluster;
mod definition;
mod optimizer_rule;
mod tcp;
mod value;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use cairn_sql_parser::ast::{Isolation, TransactionModes};
use cairn_sql_types::context::{DateOrder, DateStyle, IntervalStyle, TextContext};
use cairn_sql_types::encoding::Encoding;
use cairn_sql_types::keyword::quote_identifier;
use cairn_sql_types::{Result, SqlError, SqlState};
use hashbrown::HashMap;

use crate::role::permission_denied;
use crate::system::SettingEntry;
use crate::unsupported;
use definition::{AFFECTS_PLANS, DEFINITIONS, LEVELS, SettingKind};
pub use value::split_names;
use value::{ParsedSetting, parse, parse_with_previous, time_zone};

pub use cluster::bootstrap;
pub use definition::SettingContext;
pub use optimizer_rule::{OptimizerRule, OptimizerRules};
pub use tcp::TcpOptions;
pub use value::{parse_bool, parse_kilobytes};

#[derive(Clone, Debug, PartialEq)]
struct SettingValues {
    /// Indexed like [`DEFINITIONS`].
    builtin: Vec<ParsedSetting>,
    /// Indexes of the values that take precedence over the cluster settings, because they come from
    /// the database, the role, a startup option or SET. Each maps to its `pg_settings.source`.
    overridden: BTreeMap<usize, &'static str>,
    /// User-defined settings. As in PostgreSQL, their names contain a dot.
    custom: BTreeMap<String, Arc<str>>,
}

/// The metadata of a setting, for `pg_settings`.
#[derive(Clone, Debug)]
pub struct SettingInfo {
    pub name: &'static str,
    /// A one-line description.
    pub description: &'static str,
    pub unit: Option<&'static str>,
    /// `bool`, `integer`, `enum` or `string`.
    pub kind: &'static str,
    /// Minimum and maximum of an integer setting.
    pub bounds: Option<(i64, i64)>,
    /// The allowed values of an enum setting.
    pub values: &'static [&'static str],
    /// Built-in default, in `unit`.
    pub default: String,
    pub context: SettingContext,
}

/// The isolation level and access modes of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TxnModes {
    pub isolation: Isolation,
    pub read_only: bool,
    /// DEFERRABLE: a SERIALIZABLE READ ONLY transaction first waits for open writers.
    pub deferrable: bool,
}

impl TxnModes {
    /// Returns these modes, overridden by those that `modes` specifies.
    pub fn with(self, modes: &TransactionModes) -> TxnModes {
        TxnModes {
            isolation: modes.isolation.unwrap_or(self.isolation),
            read_only: modes.read_only.unwrap_or(self.read_only),
            deferrable: modes.deferrable.unwrap_or(self.deferrable),
        }
    }

    /// Returns the modes as one byte.
    pub fn pack(self) -> u8 {
        let level = LEVELS.iter().position(|(_, level)| *level == self.isolation).expect("all are listed");
        level as u8 | (self.read_only as u8) << 2 | (self.deferrable as u8) << 3
    }

    /// The inverse of [`TxnModes::pack`].
    pub fn unpack(packed: u8) -> TxnModes {
        let isolation = LEVELS[usize::from(packed & 3)].1;
        TxnModes { isolation, read_only: packed & 4 != 0, deferrable: packed & 8 != 0 }
    }

    /// Returns the value of the setting `name`, or `None` if it is not a transaction mode.
    pub fn show(self, name: &str) -> Option<&'static str> {
        let flag = |on| if on { "on" } else { "off" };
        Some(match name {
            "transaction_isolation" => LEVELS[usize::from(self.pack() & 3)].0,
            "transaction_read_only" => flag(self.read_only),
            "transaction_deferrable" => flag(self.deferrable),
            _ => return None,
        })
    }
}

/// A saved state of the settings, for rollback.
#[derive(Clone, Debug)]
pub struct SavedSettings {
    current: Arc<SettingValues>,
    session: Arc<SettingValues>,
}

/// A session's settings.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The values in effect now.
    current: Arc<SettingValues>,
    /// The values that remain when the transaction commits.
    session: Arc<SettingValues>,
    /// The values at session start, which RESET restores.
    initial: Arc<SettingValues>,
    /// The cluster settings that were last applied.
    cluster: Arc<[(String, String)]>,
    /// Incremented on every change, so that derived state can be cached.
    generation: u64,
    /// Custom settings that the session has ever set. They show as empty if they have no value.
    named: Arc<BTreeSet<String>>,
    /// The open transaction's [`TxnModes`], packed. Shared by all clones, so older clones show the
    /// current modes.
    modes: Arc<AtomicU8>,
}

impl Settings {
    /// Returns the built-in defaults for a session of `user`.
    pub fn new(user: &str) -> Settings {
        let values = DEFAULTS.clone();
        let mut settings = Settings {
            current: values.clone(),
            session: values.clone(),
            initial: values,
            cluster: Arc::default(),
            generation: 0,
            named: Arc::default(),
            modes: Arc::default(),
        };
        settings.set_internal("session_authorization", user);
        settings
    }

    /// Returns the name, text and number of each current value that is not a built-in default.
    pub fn changed_values(&self) -> impl Iterator<Item = (&str, &str, i64)> {
        let builtin = DEFINITIONS.iter().zip(&self.current.builtin).zip(&DEFAULTS.builtin);
        let builtin = builtin.filter(|((_, value), default)| value != default);
        let custom = self.current.custom.iter().map(|(name, text)| (name.as_str(), &**text, 0));
        let unset = self.named.iter().filter(|name| !self.current.custom.contains_key(*name));
        builtin
            .map(|((definition, value), _)| (definition.name, &*value.text, value.number))
            .chain(custom)
            .chain(unset.map(|name| (name.as_str(), "", 0)))
    }

    /// The inverse of [`Settings::changed_values`]. RESET does not work in the result. Returns
    /// `None` if a name is unknown to this release.
    pub fn from_changed_values<'a>(
        changed: impl Iterator<Item = (&'a str, &'a str, i64)>,
    ) -> Option<Settings> {
        let (mut settings, mut values) = (Settings::new(""), SettingValues::clone(&DEFAULTS));
        for (name, text, number) in changed {
            if let Some(index) = POSITIONS.get(name) {
                values.builtin[*index] = ParsedSetting { text: text.into(), number };
            } else {
                check_custom_name(name).ok()?;
                values.custom.insert(name.to_owned(), text.into());
            }
        }
        settings.current = Arc::new(values);
        settings.set_initial();
        Some(settings)
    }

    /// Sets a server-determined value before the session starts.
    pub fn set_internal(&mut self, name: &str, text: &str) {
        let index = POSITIONS[name];
        if *self.current.builtin[index].text != *text {
            let value = parse(&DEFINITIONS[index], text, true).expect("the server supplies a valid value");
            Arc::make_mut(&mut self.current).builtin[index] = value;
            self.set_initial();
        }
    }

    /// Records the current values as those of session start.
    pub fn set_initial(&mut self) {
        if self.current.overridden != self.session.overridden {
            Arc::make_mut(&mut self.current).overridden.clone_from(&self.session.overridden);
        }
        self.initial = self.current.clone();
        self.session = self.current.clone();
    }

    /// Returns a number that changes whenever a value does.
    pub fn generation(&self) -> u64 {
        self.generation
    }

    /// Returns the modes of a new transaction.
    pub fn default_modes(&self) -> TxnModes {
        TxnModes {
            isolation: LEVELS[self.number("default_transaction_isolation") as usize].1,
            read_only: self.flag("default_transaction_read_only"),
            deferrable: self.flag("default_transaction_deferrable"),
        }
    }

    /// Returns whether the open transaction is read-only.
    pub fn is_read_only(&self) -> bool {
        TxnModes::unpack(self.modes.load(Ordering::Relaxed)).read_only
    }

    /// Returns whether `session_replication_role` is `replica`.
    pub fn is_replica(&self) -> bool {
        self.text("session_replication_role") == "replica"
    }

    /// Returns true if `default_text_search_config` differs from its built-in default.
    pub fn changes_search_configuration(&self) -> bool {
        !matches!(self.text("default_text_search_config"), "pg_catalog.english" | "english")
    }

    /// Returns `plan_cache_mode`: `Some(true)` forces generic plans, `Some(false)` custom plans.
    pub fn forces_generic_plan(&self) -> Option<bool> {
        [None, Some(true), Some(false)][self.number("plan_cache_mode") as usize]
    }

    /// Returns the client encoding. Called for every Bind.
    pub fn encoding(&self) -> Encoding {
        Encoding::from_id(self.number("client_encoding")).unwrap_or_default()
    }

    /// Returns the context (required privilege) of a parameter, or `None` for an unknown or
    /// user-defined name.
    pub fn context(name: &str) -> Option<SettingContext> {
        if name.eq_ignore_ascii_case("plpgsql.variable_conflict") {
            return Some(SettingContext::Superuser);
        }
        find(name).map(|index| DEFINITIONS[index].context())
    }

    /// Returns whether every role may set this parameter to any valid value.
    pub fn is_ordinary(name: &str) -> bool {
        !is_identity_setting(name) && Settings::context(name) != Some(SettingContext::Superuser)
    }

    /// Fails if the parameter requires a superuser and the current role is not one.
    pub fn check_privilege(name: &str, is_superuser: impl FnOnce() -> bool) -> Result<()> {
        match Settings::context(name) != Some(SettingContext::Superuser) || is_superuser() {
            true => Ok(()),
            false => Err(permission_denied(format!(
                "permission denied to set parameter \"{}\"",
                Settings::canonical_name(name)
            ))),
        }
    }

    /// Publishes the open transaction's modes for SHOW.
    pub fn publish_modes(&self, modes: TxnModes) {
        self.modes.store(modes.pack(), Ordering::Relaxed);
    }

    /// If `name` is a transaction mode, parses `value` as a change of that mode; otherwise returns
    /// `None`. A `value` of `None` means the default.
    pub fn parse_mode(&self, name: &str, value: Option<&str>) -> Result<Option<TransactionModes>> {
        let Some(definition) = find(name).map(|index| &DEFINITIONS[index]) else { return Ok(None) };
        let defaults = self.default_modes();
        if defaults.show(definition.name).is_none() {
            return Ok(None);
        }
        let value = value.map(|text| parse(definition, text, false)).transpose()?;
        let flag = |default| Some(value.as_ref().map_or(default, |value| value.number != 0));
        let none = TransactionModes::default();
        Ok(Some(match definition.name {
            "transaction_read_only" => TransactionModes { read_only: flag(defaults.read_only), ..none },
            "transaction_deferrable" => TransactionModes { deferrable: flag(defaults.deferrable), ..none },
            _ => {
                let level = value.map_or(defaults.isolation, |value| LEVELS[value.number as usize].1);
                TransactionModes { isolation: Some(level), ..none }
            }
        }))
    }

    /// Returns what SHOW would print after setting `value`. `None` means the default.
    pub fn preview(&self, name: &str, value: Option<&str>) -> Result<String> {
        if let Some(modes) = self.parse_mode(name, value)? {
            let modes = TxnModes::unpack(self.modes.load(Ordering::Relaxed)).with(&modes);
            return Ok(modes
                .show(Settings::canonical_name(name))
                .expect("the name is a transaction mode")
                .to_owned());
        }
        let mut trial = self.clone();
        trial.set(name, value, true)?;
        trial.show(name)
    }

    /// Sets a parameter. `None` restores its value at session start.
    pub fn set(&mut self, name: &str, value: Option<&str>, local: bool) -> Result<()> {
        match Settings::context(name) {
            Some(SettingContext::Internal) => Err(cannot_change(Settings::canonical_name(name), "")),
            Some(SettingContext::Cluster) => Err(cannot_change(Settings::canonical_name(name), " now")),
            _ => self.assign(name, value, local),
        }
    }

    /// Fails unless the SET clause of a routine names a parameter, in a form that pg_dump can
    /// print. The value may depend on objects that do not exist yet, so it is checked on use.
    pub fn check_for_routine(name: &str, value: &str) -> Result<()> {
        if find(name).is_none() {
            check_custom_name(name)?;
            return check_custom_value(&name.to_ascii_lowercase(), value);
        }
        // pg_dump splits these values into names.
        let name = Settings::canonical_name(name);
        let is_list = name.ends_with("_preload_libraries")
            || matches!(name, "temp_tablespaces" | "unix_socket_directories");
        if is_list && split_names(value).is_none_or(|names| names.is_empty()) {
            let message = format!("invalid value for parameter \"{name}\": \"{value}\"");
            return Err(
                SqlError::new(SqlState::INVALID_PARAMETER_VALUE, message).detail("List syntax is invalid.")
            );
        }
        Ok(())
    }

    /// Sets a parameter before the session starts. `pg_settings` shows `source` as its origin.
    pub fn set_at_login(&mut self, name: &str, value: &str, source: &'static str) -> Result<()> {
        self.set(name, Some(value), false)?;
        if let Some(index) = find(name) {
            Arc::make_mut(&mut self.session).overridden.insert(index, source);
        }
        Ok(())
    }

    /// Like [`Settings::set`], but also accepts parameters that sessions cannot change.
    fn assign(&mut self, name: &str, value: Option<&str>, local: bool) -> Result<()> {
        let Some(index) = find(name) else {
            return self.set_custom(name, value, local);
        };
        let definition = &DEFINITIONS[index];
        let source = match value {
            Some(_) => Some("session"),
            None => self.initial.overridden.get(&index).copied(),
        };
        let value = match value {
            None => self.initial.builtin[index].clone(),
            Some(text) => parse_with_previous(definition, text, &self.current.builtin[index].text, false)?,
        };
        self.generation += 1;
        Arc::make_mut(&mut self.current).builtin[index] = value.clone();
        if !local {
            let session = Arc::make_mut(&mut self.session);
            session.builtin[index] = value;
            match source {
                Some(source) => session.overridden.insert(index, source),
                None => session.overridden.remove(&index),
            };
        }
        Ok(())
    }

    fn set_custom(&mut self, name: &str, value: Option<&str>, local: bool) -> Result<()> {
        check_custom_name(name)?;
        let name = name.to_ascii_lowercase();
        value.map_or(Ok(()), |value| check_custom_value(&name, value))?;
        let initial = self.initial.custom.get(&name).cloned();
        let value = value.or(initial.as_deref());
        self.generation += 1;
        if !self.named.contains(&name) {
            Arc::make_mut(&mut self.named).insert(name.clone());
        }
        let put = |values: &mut Arc<SettingValues>| match value {
            Some(text) => Arc::make_mut(values).custom.insert(name.clone(), text.into()),
            None => Arc::make_mut(values).custom.remove(&name),
        };
        put(&mut self.current);
        if !local {
            put(&mut self.session);
        }
        Ok(())
    }

    /// Executes RESET ALL, which does not change the session's roles.
    pub fn reset_all(&mut self) {
        self.generation += 1;
        for values in [&mut self.current, &mut self.session] {
            let before = std::mem::replace(values, self.initial.clone());
            for name in ["role", "session_authorization", "is_superuser"] {
                let index = POSITIONS[name];
                if values.builtin[index] != before.builtin[index] {
                    Arc::make_mut(values).builtin[index] = before.builtin[index].clone();
                }
            }
        }
    }

    /// Updates the read-only setting `is_superuser`.
    pub fn set_is_superuser(&mut self, is_superuser: bool, local: bool) {
        let index = POSITIONS["is_superuser"];
        let text = if is_superuser { "on" } else { "off" };
        let value = parse(&DEFINITIONS[index], text, true).expect("on and off are valid values");
        self.generation += 1;
        Arc::make_mut(&mut self.current).builtin[index] = value.clone();
        if !local {
            Arc::make_mut(&mut self.session).builtin[index] = value;
        }
    }

    /// Returns the value that SHOW prints.
    pub fn show(&self, name: &str) -> Result<String> {
        match find(name) {
            Some(index) => Ok(self.display_value(index).to_owned()),
            None => {
                let name = name.to_ascii_lowercase();
                match self.current.custom.get(&name) {
                    Some(value) => Ok(value.to_string()),
                    None if self.named.contains(&name) => Ok(String::new()),
                    None => Err(unknown_setting(&name)),
                }
            }
        }
    }

    /// Returns the displayed value of the built-in setting at `index`.
    fn display_value(&self, index: usize) -> &str {
        let mode = TxnModes::unpack(self.modes.load(Ordering::Relaxed)).show(DEFINITIONS[index].name);
        mode.unwrap_or(&self.current.builtin[index].text)
    }

    /// Returns the name as spelled in PostgreSQL's documentation. SHOW uses it as the column name.
    pub fn canonical_name(name: &str) -> &str {
        find(name).map_or(name, |index| DEFINITIONS[index].name)
    }

    /// Returns the rows of SHOW ALL: name, value and description.
    pub fn show_all(&self) -> impl Iterator<Item = (&'static str, &str, &'static str)> {
        DEFINITIONS.iter().enumerate().map(|(index, d)| (d.name, self.display_value(index), d.description))
    }

    /// Returns every setting for `pg_settings`. Numbers are in the setting's unit.
    pub fn describe_all(&self) -> impl Iterator<Item = SettingEntry> {
        DEFINITIONS.iter().enumerate().map(|(index, definition)| {
            let info = definition.describe();
            let number = |value: &ParsedSetting| match info.kind {
                "integer" => value.number.to_string(),
                _ => value.text.to_string(),
            };
            let mode = TxnModes::unpack(self.modes.load(Ordering::Relaxed)).show(definition.name);
            let now = mode.map_or_else(|| number(&self.current.builtin[index]), str::to_owned);
            let reset = number(&self.initial.builtin[index]);
            // SET LOCAL and the transaction modes record no source.
            let source = if now == reset { self.source(index) } else { "session" };
            SettingEntry { info, value: now, reset, source }
        })
    }

    /// Returns the settings that affect plans and do not have their built-in default, for
    /// `EXPLAIN (SETTINGS)`.
    pub fn modified_for_planning(&self) -> impl Iterator<Item = (&'static str, &str)> {
        AFFECTS_PLANS.iter().filter_map(|name| {
            let (definition, value) = (&DEFINITIONS[position(name)], &self.current.builtin[position(name)]);
            let is_default =
                parse(definition, definition.default, true).is_ok_and(|default| default == *value);
            (!is_default).then_some((*name, &*value.text))
        })
    }

    /// Returns PostgreSQL's name for the origin of the session value at `index`.
    fn source(&self, index: usize) -> &'static str {
        let is_cluster_setting =
            self.cluster.iter().any(|(name, _)| name.eq_ignore_ascii_case(DEFINITIONS[index].name));
        let inherited = if is_cluster_setting { "configuration file" } else { "default" };
        self.session.overridden.get(&index).copied().unwrap_or(inherited)
    }

    /// Returns the settings that are reported to the client, with their values.
    pub fn reported(&self) -> impl Iterator<Item = (&'static str, &str)> {
        let all = DEFINITIONS.iter().zip(&self.current.builtin);
        all.filter(|(d, _)| d.reported).map(|(d, v)| (d.name, &*v.text))
    }

    /// Saves the current state for [`Settings::restore`].
    pub fn save(&self) -> SavedSettings {
        SavedSettings { current: self.current.clone(), session: self.session.clone() }
    }

    pub fn restore(&mut self, saved: &SavedSettings) {
        if !Arc::ptr_eq(&self.current, &saved.current) || !Arc::ptr_eq(&self.session, &saved.session) {
            self.generation += 1;
            self.current = saved.current.clone();
            self.session = saved.session.clone();
        }
    }

    /// Ends a routine's SET clause for `name`: restores its value from `saved`, unless the routine
    /// has changed the session value. Other settings keep their changes, as in PostgreSQL.
    pub fn end_override(&mut self, name: &str, saved: &SavedSettings) {
        self.generation += 1;
        let current = Arc::make_mut(&mut self.current);
        let Some(index) = find(name) else {
            let name = name.to_ascii_lowercase();
            if self.session.custom.get(&name) == saved.session.custom.get(&name) {
                current.custom.remove(&name);
                current.custom.extend(saved.current.custom.get(&name).cloned().map(|value| (name, value)));
            }
            return;
        };
        if self.session.builtin[index] == saved.session.builtin[index] {
            current.builtin[index] = saved.current.builtin[index].clone();
        }
        match DEFINITIONS[index].name {
            "session_authorization" => self.end_override("role", saved),
            "role" => self.end_override("is_superuser", saved),
            _ => {}
        }
    }

    /// Discards the SET LOCAL values at commit.
    pub fn commit(&mut self) {
        if !Arc::ptr_eq(&self.current, &self.session) {
            self.generation += 1;
            self.current = self.session.clone();
        }
    }

    /// Returns a Boolean setting. This is on the path of every message, so `name` must be spelled
    /// exactly as in the definitions.
    #[inline(always)]
    pub fn flag(&self, name: &'static str) -> bool {
        self.number(name) != 0
    }

    /// Returns whether a custom setting is set to false.
    pub fn is_off(&self, name: &str) -> bool {
        self.current.custom.get(name).is_some_and(|text| parse_bool(text) == Some(false))
    }

    /// Returns a numeric setting in its base unit.
    #[inline(always)]
    pub fn number(&self, name: &'static str) -> i64 {
        self.current.builtin[position(name)].number
    }

    /// Returns a setting as text.
    pub fn text(&self, name: &'static str) -> &str {
        &self.current.builtin[POSITIONS[name]].text
    }

    /// Returns a timeout setting, or `None` if it is 0.
    #[inline(always)]
    pub fn timeout(&self, name: &'static str) -> Option<Duration> {
        let millis = self.number(name);
        (millis > 0).then(|| Duration::from_millis(millis as u64))
    }

    /// Returns the schemas in `search_path`, whether or not they exist.
    pub fn search_path(&self, user: &str) -> Vec<String> {
        let names = split_names(self.text("search_path")).unwrap_or_default();
        names.into_iter().map(|n| if n == "$user" { user.to_owned() } else { n }).collect()
    }

    /// Returns the settings that affect text input and output.
    pub fn text_context(&self) -> TextContext {
        let (style, order) =
            self.text("DateStyle").split_once(", ").expect("DateStyle has a style and an order");
        TextContext {
            time_zone: time_zone(self.text("TimeZone")).unwrap_or(jiff::tz::TimeZone::UTC),
            date_order: match order {
                "DMY" => DateOrder::Dmy,
                "YMD" => DateOrder::Ymd,
                _ => DateOrder::Mdy,
            },
            date_style: match style {
                "SQL" => DateStyle::Sql,
                "Postgres" => DateStyle::Postgres,
                "German" => DateStyle::German,
                _ => DateStyle::Iso,
            },
            extra_float_digits: self.number("extra_float_digits") as i32,
            bytea_escape: self.text("bytea_output") == "escape",
            xml_document: self.text("xmloption") == "document",
            interval_style: match self.text("IntervalStyle") {
                "iso_8601" => IntervalStyle::Iso,
                "postgres_verbose" => IntervalStyle::Verbose,
                "sql_standard" => IntervalStyle::Sql,
                _ => IntervalStyle::Postgres,
            },
            ..TextContext::default()
        }
    }
}

/// The default values, shared by all sessions until they change a setting.
static DEFAULTS: LazyLock<Arc<SettingValues>> = LazyLock::new(|| {
    let builtin =
        DEFINITIONS.iter().map(|d| parse(d, d.default, true).expect("defaults are valid")).collect();
    Arc::new(SettingValues { builtin, overridden: BTreeMap::new(), custom: BTreeMap::new() })
});

/// Maps each canonical name to its index in [`DEFINITIONS`].
static POSITIONS: LazyLock<HashMap<&'static str, usize>> =
    LazyLock::new(|| DEFINITIONS.iter().enumerate().map(|(position, d)| (d.name, position)).collect());

/// Looks up a name in [`POSITIONS`]. For the settings that are read for every message, statement or
/// transaction, the compiler resolves the comparisons, provided that it inlines this function into
/// a caller with a literal name.
#[inline(always)]
fn position(name: &'static str) -> usize {
    macro_rules! cached_for {
        ($($frequent:literal,)*) => {
            match name {
                $($frequent => {
                    static POSITION: LazyLock<usize> = LazyLock::new(|| POSITIONS[$frequent]);
                    *POSITION
                })*
                _ => POSITIONS[name],
            }
        };
    }
    cached_for! {
        "plan_cache_mode",
        "cairn.retry_conflicts",
        "cairn.statement_shipping",
        "statement_timeout",
        "transaction_timeout",
        "idle_session_timeout",
        "idle_in_transaction_session_timeout",
        "lock_timeout",
        "client_encoding",
        "default_transaction_isolation",
        "default_transaction_read_only",
        "default_transaction_deferrable",
        "log_duration",
        "log_lock_waits",
        "log_min_duration_statement",
        "log_statement",
        "work_mem",
        "temp_file_limit",
    }
}

fn find(name: &str) -> Option<usize> {
    let name = match name {
        // Special spellings in SET.
        "names" => "client_encoding",
        "time zone" => "TimeZone",
        name => name,
    };
    DEFINITIONS.iter().position(|d| d.name.eq_ignore_ascii_case(name))
}

/// Joins the values of a SET into one string. For a list setting each value is quoted as one name,
/// as in PostgreSQL.
pub fn flatten(name: &str, values: &[String]) -> String {
    match find(name).map(|index| DEFINITIONS[index].kind) {
        Some(SettingKind::List) => {
            values.iter().map(|name| quote_identifier(name)).collect::<Vec<_>>().join(", ")
        }
        _ => values.join(", "),
    }
}

/// The valid names under the reserved prefix `plpgsql`.
const PLPGSQL_SETTINGS: [&str; 5] =
    ["check_asserts", "extra_errors", "extra_warnings", "print_strict_params", "variable_conflict"];

/// Fails with 0A000 if a parameter of PL/pgSQL or Citus requests behaviour that is not implemented.
/// Those that only tune Citus are accepted, so that migrations written for it run.
fn check_custom_value(name: &str, value: &str) -> Result<()> {
    let is_supported = match name {
        "plpgsql.extra_errors" | "plpgsql.extra_warnings" => value.eq_ignore_ascii_case("none"),
        "plpgsql.print_strict_params" => parse_bool(value) == Some(false),
        "plpgsql.variable_conflict" => value.eq_ignore_ascii_case("error"),
        "citus.enable_schema_based_sharding" => parse_bool(value).is_some(),
        "citus.use_citus_managed_tables" | "citus.log_remote_commands" | "citus.log_local_commands" => {
            parse_bool(value) == Some(false)
        }
        "citus.enable_ddl_propagation"
        | "citus.enable_create_role_propagation"
        | "citus.enable_alter_role_propagation"
        | "citus.enable_alter_role_set_propagation" => parse_bool(value) == Some(true),
        "citus.stat_statements_track" | "citus.stat_tenants_track" => value.eq_ignore_ascii_case("none"),
        "citus.multi_task_query_log_level" => value.eq_ignore_ascii_case("off"),
        "citus.shard_replication_factor" => value.trim() == "1",
        "citus.use_secondary_nodes" => value.eq_ignore_ascii_case("never"),
        _ => true,
    };
    if is_supported { Ok(()) } else { Err(SqlError::unsupported(format!("{name} = {value}"))) }
}

/// Fails if a custom setting's name is not made of identifiers, or uses a reserved prefix.
fn check_custom_name(name: &str) -> Result<()> {
    const PG_CRON_SETTINGS: [&str; 10] = [
        "database_name",
        "enable_superuser_jobs",
        "host",
        "launch_active_jobs",
        "log_min_messages",
        "log_run",
        "log_statement",
        "max_running_jobs",
        "timezone",
        "use_background_workers",
    ];
    let is_letter = |c: char| c.is_ascii_alphabetic() || c == '_' || !c.is_ascii();
    let is_part = |part: &str| {
        part.starts_with(is_letter) && part.chars().all(|c| is_letter(c) || c.is_ascii_digit() || c == '$')
    };
    let detail = match name.split_once('.') {
        None => return Err(unknown_setting(name)),
        Some((prefix, rest)) if prefix.eq_ignore_ascii_case("plpgsql") => {
            let is_known = PLPGSQL_SETTINGS.iter().any(|builtin| rest.eq_ignore_ascii_case(builtin));
            (!is_known).then_some("\"plpgsql\" is a reserved prefix.")
        }
        Some((prefix, rest))
            if prefix.eq_ignore_ascii_case("cron")
                && PG_CRON_SETTINGS.iter().any(|own| rest.eq_ignore_ascii_case(own)) =>
        {
            return Err(SqlError::unsupported(format!("configuration parameter \"{name}\"")));
        }
        // A misspelled parameter must not pass for a user-defined one.
        Some((prefix, _)) if prefix.eq_ignore_ascii_case("cairn") => Some("\"cairn\" is a reserved prefix."),
        _ if name.split('.').all(is_part) => None,
        _ => Some("Custom parameter names must be two or more simple identifiers separated by dots."),
    };
    let message = || format!("invalid configuration parameter name \"{name}\"");
    detail.map_or(Ok(()), |detail| Err(SqlError::new(SqlState::INVALID_NAME, message()).detail(detail)))
}

fn cannot_change(name: &str, suffix: &str) -> SqlError {
    SqlError::new(SqlState(*b"55P02"), format!("parameter \"{name}\" cannot be changed{suffix}"))
}

/// Builds the error for an unknown setting.
pub fn unknown_setting(name: &str) -> SqlError {
    if unsupported::is_setting(name) {
        return SqlError::unsupported(format!("configuration parameter \"{name}\""));
    }
    SqlError::new(SqlState::UNDEFINED_OBJECT, format!("unrecognized configuration parameter \"{name}\""))
}

/// Returns whether the setting is `role` or `session_authorization`.
pub fn is_identity_setting(name: &str) -> bool {
    matches!(Settings::canonical_name(name), "role" | "session_authorization")
}

impl From<TxnModes> for TransactionModes {
    fn from(modes: TxnModes) -> TransactionModes {
        TransactionModes {
            isolation: Some(modes.isolation),
            read_only: Some(modes.read_only),
            deferrable: Some(modes.deferrable),
            ..TransactionModes::default()
        }
    }
}
