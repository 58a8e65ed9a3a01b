//! Run-time settings: SET, SHOW, RESET, and what the session reads of them.
//!
//! A setting acts, or it takes only the values for which what Cairn does anyway is exactly what they
//! ask for: it sets a limit that Cairn never reaches, chooses between treatments of what Cairn does
//! not have, or names the one way in which Cairn does a thing. Any other value is refused.
//!
//! Every change belongs to a transaction, be it that of the one statement that makes it, and vanishes
//! with it; SET LOCAL's vanish in any case. The state is therefore a pair of value sets, the one in
//! force and the one that a commit leaves, and what a rollback returns to is a saved pair. Sets are
//! copied only when changed. The modes of a transaction are its own ([`Modes`]) and only shown here.

mod cluster;
mod definition;
mod value;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use hashbrown::HashMap;

use crate::ast::{Isolation, TransactionModes};
use crate::catalog::absent;
use crate::role::denied;
use crate::types::context::{DateOrder, DateStyle, IntervalStyle, TextContext};
use crate::types::encoding::Encoding;
use crate::types::keyword::quote_identifier;
use crate::{Result, SqlError, SqlState};

pub use cluster::bootstrap;
pub use definition::Context;
use definition::{DEFINITIONS, Kind, LEVELS};
pub use value::parse_bool;
use value::{Value, parse, parse_after, split_names, time_zone};

#[derive(Clone, Debug, PartialEq)]
struct Values {
    /// By position in [`DEFINITIONS`].
    known: Vec<Value>,
    /// Names with a dot, which PostgreSQL lets anyone make up.
    custom: BTreeMap<String, Arc<str>>,
}

/// What `pg_settings` tells of a setting beside its value.
#[derive(Clone, Debug)]
pub struct Described {
    /// Name.
    pub name: &'static str,
    /// One line on what it does.
    pub about: &'static str,
    /// Unit of numbers.
    pub unit: Option<&'static str>,
    /// `bool`, `integer`, `enum` or `string`.
    pub kind: &'static str,
    /// Least and greatest number.
    pub bounds: Option<(i64, i64)>,
    /// Values of an enum.
    pub values: &'static [&'static str],
    /// Built-in default, in `unit`.
    pub default: String,
    /// Who can change it.
    pub context: Context,
}

/// The modes of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Modes {
    /// Isolation level.
    pub isolation: Isolation,
    /// Writes are refused.
    pub read_only: bool,
    /// It may wait so that it cannot fail, which a reading transaction does not do in any case.
    pub deferrable: bool,
}

impl Modes {
    /// What `modes` names, and the rest as it is.
    pub fn with(self, modes: &TransactionModes) -> Modes {
        Modes {
            isolation: modes.isolation.unwrap_or(self.isolation),
            read_only: modes.read_only.unwrap_or(self.read_only),
            deferrable: modes.deferrable.unwrap_or(self.deferrable),
        }
    }

    fn pack(self) -> u8 {
        let level = LEVELS.iter().position(|(_, level)| *level == self.isolation).expect("all are listed");
        level as u8 | (self.read_only as u8) << 2 | (self.deferrable as u8) << 3
    }

    fn unpack(packed: u8) -> Modes {
        let isolation = LEVELS[usize::from(packed & 3)].1;
        Modes { isolation, read_only: packed & 4 != 0, deferrable: packed & 8 != 0 }
    }

    /// The value of the setting that a mode is, where `name` is one.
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

/// A point to return to.
#[derive(Clone, Debug)]
pub struct Saved {
    current: Arc<Values>,
    session: Arc<Values>,
}

/// A session's settings.
#[derive(Clone, Debug)]
pub struct Settings {
    /// In force now.
    current: Arc<Values>,
    /// In force when the transaction commits.
    session: Arc<Values>,
    /// In force when the session began: what RESET returns to.
    initial: Arc<Values>,
    /// Rises with every change, for those who cache what they derive.
    generation: u64,
    /// Custom settings that the session has named: they are empty where they have no value.
    named: Arc<BTreeSet<String>>,
    /// The open transaction's [`Modes`], packed. Copies of the settings show the same, whenever they were made.
    modes: Arc<AtomicU8>,
}

impl Settings {
    /// The defaults, for a user.
    pub fn new(user: &str) -> Settings {
        let values = DEFAULTS.clone();
        let mut settings = Settings {
            current: values.clone(),
            session: values.clone(),
            initial: values,
            generation: 0,
            named: Arc::default(),
            modes: Arc::default(),
        };
        settings.fix("session_authorization", user);
        settings
    }

    /// Gives a setting that the client does not choose its value, before the session begins.
    pub fn fix(&mut self, name: &str, text: &str) {
        let index = POSITIONS[name];
        if *self.current.known[index].text != *text {
            let value = parse(&DEFINITIONS[index], text, true).expect("it was checked");
            Arc::make_mut(&mut self.current).known[index] = value;
            self.set_initial();
        }
    }

    /// Makes the present values those of the session's start.
    pub fn set_initial(&mut self) {
        self.initial = self.current.clone();
        self.session = self.current.clone();
    }

    /// Changes when any value does.
    pub fn generation(&self) -> u64 {
        self.generation
    }

    /// The modes that a transaction begins with.
    pub fn default_modes(&self) -> Modes {
        Modes {
            isolation: LEVELS[self.number("default_transaction_isolation") as usize].1,
            read_only: self.flag("default_transaction_read_only"),
            deferrable: self.flag("default_transaction_deferrable"),
        }
    }

    /// Whether the open transaction only reads.
    pub fn is_read_only(&self) -> bool {
        Modes::unpack(self.modes.load(Ordering::Relaxed)).read_only
    }

    /// Whether the session takes over what others have done.
    pub fn is_replica(&self) -> bool {
        self.text("session_replication_role") == "replica"
    }

    /// Returns `plan_cache_mode`: `Some(true)` forces generic plans, `Some(false)` custom plans.
    pub fn forces_generic_plan(&self) -> Option<bool> {
        [None, Some(true), Some(false)][self.number("plan_cache_mode") as usize]
    }

    /// The client's encoding, which each Bind asks for.
    pub fn encoding(&self) -> Encoding {
        Encoding::numbered(self.number("client_encoding")).unwrap_or_default()
    }

    /// Returns who can change a parameter, or `None` for an unknown or user-defined name.
    pub fn context(name: &str) -> Option<Context> {
        if name.eq_ignore_ascii_case("plpgsql.variable_conflict") {
            return Some(Context::Superuser);
        }
        find(name).map(|index| DEFINITIONS[index].context())
    }

    /// Whether every role may give a setting any of its values.
    pub fn is_ordinary(name: &str) -> bool {
        !is_identity(name) && Settings::context(name) != Some(Context::Superuser)
    }

    /// Fails for a setting that only superusers change.
    pub fn check_right(name: &str, is_superuser: impl FnOnce() -> bool) -> Result<()> {
        match Settings::context(name) != Some(Context::Superuser) || is_superuser() {
            true => Ok(()),
            false => Err(denied(format!(
                "permission denied to set parameter \"{}\"",
                Settings::canonical_name(name)
            ))),
        }
    }

    /// Shows the open transaction's modes from now on.
    pub fn show_modes(&self, modes: Modes) {
        self.modes.store(modes.pack(), Ordering::Relaxed);
    }

    /// The mode that a value (`None`: the default) gives to the open transaction, where a setting's name is a mode's.
    pub fn mode(&self, name: &str, value: Option<&str>) -> Result<Option<TransactionModes>> {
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

    /// What SHOW will print once a setting has this value (`None`: its default).
    pub fn preview(&self, name: &str, value: Option<&str>) -> Result<String> {
        if let Some(modes) = self.mode(name, value)? {
            let modes = Modes::unpack(self.modes.load(Ordering::Relaxed)).with(&modes);
            return Ok(modes.show(Settings::canonical_name(name)).expect("it is a mode's").to_owned());
        }
        let mut trial = self.clone();
        trial.set(name, value, true)?;
        trial.show(name)
    }

    /// Sets a setting; `None`: to its value at the session's start.
    pub fn set(&mut self, name: &str, value: Option<&str>, local: bool) -> Result<()> {
        match Settings::context(name) {
            Some(Context::Internal) => Err(cannot_change(Settings::canonical_name(name), "")),
            Some(Context::Cluster) => Err(cannot_change(Settings::canonical_name(name), " now")),
            _ => self.assign(name, value, local),
        }
    }

    /// Like [`Settings::set`], but also accepts parameters that sessions cannot change.
    fn assign(&mut self, name: &str, value: Option<&str>, local: bool) -> Result<()> {
        let Some(index) = find(name) else {
            return self.set_custom(name, value, local);
        };
        let definition = &DEFINITIONS[index];
        let value = match value {
            None => self.initial.known[index].clone(),
            Some(text) => parse_after(definition, text, &self.current.known[index].text, false)?,
        };
        self.generation += 1;
        Arc::make_mut(&mut self.current).known[index] = value.clone();
        if !local {
            Arc::make_mut(&mut self.session).known[index] = value;
        }
        Ok(())
    }

    fn set_custom(&mut self, name: &str, value: Option<&str>, local: bool) -> Result<()> {
        if !name.contains('.') {
            return Err(unknown(name));
        }
        check_custom_name(name)?;
        let name = name.to_ascii_lowercase();
        value.map_or(Ok(()), |value| check_plpgsql_value(&name, value))?;
        let initial = self.initial.custom.get(&name).cloned();
        let value = value.or(initial.as_deref());
        self.generation += 1;
        if !self.named.contains(&name) {
            Arc::make_mut(&mut self.named).insert(name.clone());
        }
        let put = |values: &mut Arc<Values>| match value {
            Some(text) => Arc::make_mut(values).custom.insert(name.clone(), text.into()),
            None => Arc::make_mut(values).custom.remove(&name),
        };
        put(&mut self.current);
        if !local {
            put(&mut self.session);
        }
        Ok(())
    }

    /// RESET ALL, which leaves the session who it is.
    pub fn reset_all(&mut self) {
        self.generation += 1;
        for values in [&mut self.current, &mut self.session] {
            let before = std::mem::replace(values, self.initial.clone());
            for name in ["role", "session_authorization", "is_superuser"] {
                let index = POSITIONS[name];
                if values.known[index] != before.known[index] {
                    Arc::make_mut(values).known[index] = before.known[index].clone();
                }
            }
        }
    }

    /// What `is_superuser` shows from now on.
    pub fn show_superuser(&mut self, is_superuser: bool, local: bool) {
        let index = POSITIONS["is_superuser"];
        let text = if is_superuser { "on" } else { "off" };
        let value = parse(&DEFINITIONS[index], text, true).expect("it is as initial values are");
        self.generation += 1;
        Arc::make_mut(&mut self.current).known[index] = value.clone();
        if !local {
            Arc::make_mut(&mut self.session).known[index] = value;
        }
    }

    /// SHOW.
    pub fn show(&self, name: &str) -> Result<String> {
        match find(name) {
            Some(index) => Ok(self.shown(index).to_owned()),
            None => {
                let name = name.to_ascii_lowercase();
                match self.current.custom.get(&name) {
                    Some(value) => Ok(value.to_string()),
                    None if self.named.contains(&name) => Ok(String::new()),
                    None => Err(unknown(&name)),
                }
            }
        }
    }

    /// What SHOW prints of a definition.
    fn shown(&self, index: usize) -> &str {
        let mode = Modes::unpack(self.modes.load(Ordering::Relaxed)).show(DEFINITIONS[index].name);
        mode.unwrap_or(&self.current.known[index].text)
    }

    /// The name as it is written in PostgreSQL's documentation: the column name of SHOW.
    pub fn canonical_name(name: &str) -> &str {
        find(name).map_or(name, |index| DEFINITIONS[index].name)
    }

    /// SHOW ALL: name, value, description.
    pub fn show_all(&self) -> impl Iterator<Item = (&'static str, &str, &'static str)> {
        DEFINITIONS.iter().enumerate().map(|(index, d)| (d.name, self.shown(index), d.about))
    }

    /// All settings as `pg_settings` shows them, each with its value now and after RESET: numbers are in their unit.
    pub fn described(&self) -> impl Iterator<Item = (Described, String, String)> {
        DEFINITIONS.iter().enumerate().map(|(index, definition)| {
            let described = definition.describe();
            let number = |value: &Value| match described.kind {
                "integer" => value.number.to_string(),
                _ => value.text.to_string(),
            };
            let mode = Modes::unpack(self.modes.load(Ordering::Relaxed)).show(definition.name);
            let now = mode.map_or_else(|| number(&self.current.known[index]), str::to_owned);
            let reset = number(&self.initial.known[index]);
            (described, now, reset)
        })
    }

    /// Reported settings and their values.
    pub fn reported(&self) -> impl Iterator<Item = (&'static str, &str)> {
        let all = DEFINITIONS.iter().zip(&self.current.known);
        all.filter(|(d, _)| d.reported).map(|(d, v)| (d.name, &*v.text))
    }

    /// What a rollback returns to.
    pub fn save(&self) -> Saved {
        Saved { current: self.current.clone(), session: self.session.clone() }
    }

    /// Returns to a saved point.
    pub fn restore(&mut self, saved: &Saved) {
        if !Arc::ptr_eq(&self.current, &saved.current) || !Arc::ptr_eq(&self.session, &saved.session) {
            self.generation += 1;
            self.current = saved.current.clone();
            self.session = saved.session.clone();
        }
    }

    /// Ends a routine's SET clause for `name`: restores its value from `saved`, unless the routine
    /// has changed the session value. Other settings keep their changes, as in PostgreSQL.
    pub fn end_override(&mut self, name: &str, saved: &Saved) {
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
        if self.session.known[index] == saved.session.known[index] {
            current.known[index] = saved.current.known[index].clone();
        }
        match DEFINITIONS[index].name {
            "session_authorization" => self.end_override("role", saved),
            "role" => self.end_override("is_superuser", saved),
            _ => {}
        }
    }

    /// The transaction ended well: SET LOCAL's values go.
    pub fn commit(&mut self) {
        if !Arc::ptr_eq(&self.current, &self.session) {
            self.generation += 1;
            self.current = self.session.clone();
        }
    }

    /// A boolean setting. Who asks here names one of the table, as it stands there: each message of a client does.
    #[inline]
    pub fn flag(&self, name: &'static str) -> bool {
        self.number(name) != 0
    }

    /// Whether a custom setting says no.
    pub fn is_off(&self, name: &str) -> bool {
        self.current.custom.get(name).is_some_and(|text| parse_bool(text) == Some(false))
    }

    /// A number, in the setting's base unit.
    #[inline]
    pub fn number(&self, name: &'static str) -> i64 {
        self.current.known[position(name)].number
    }

    /// A text.
    pub fn text(&self, name: &'static str) -> &str {
        &self.current.known[POSITIONS[name]].text
    }

    /// A timeout; zero: none.
    #[inline]
    pub fn timeout(&self, name: &'static str) -> Option<Duration> {
        let millis = self.number(name);
        (millis > 0).then(|| Duration::from_millis(millis as u64))
    }

    /// The schemas of `search_path`, whether they exist or not.
    pub fn search_path(&self, user: &str) -> Vec<String> {
        let names = split_names(self.text("search_path")).unwrap_or_default();
        names.into_iter().map(|n| if n == "$user" { user.to_owned() } else { n }).collect()
    }

    /// What text input and output depend on.
    pub fn text_context(&self) -> TextContext {
        let (style, order) = self.text("DateStyle").split_once(", ").expect("it has both parts");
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

/// What sessions have in common until they change something.
static DEFAULTS: LazyLock<Arc<Values>> = LazyLock::new(|| {
    let known = DEFINITIONS.iter().map(|d| parse(d, d.default, true).expect("defaults are valid")).collect();
    Arc::new(Values { known, custom: BTreeMap::new() })
});

/// Positions in [`DEFINITIONS`] by the names that stand there.
static POSITIONS: LazyLock<HashMap<&'static str, usize>> =
    LazyLock::new(|| DEFINITIONS.iter().enumerate().map(|(position, d)| (d.name, position)).collect());

/// Settings that each message or transaction asks for.
const FREQUENT: [&str; 10] = [
    "plan_cache_mode",
    "cairn.retry_conflicts",
    "statement_timeout",
    "idle_session_timeout",
    "idle_in_transaction_session_timeout",
    "lock_timeout",
    "client_encoding",
    "default_transaction_isolation",
    "default_transaction_read_only",
    "default_transaction_deferrable",
];

/// As [`POSITIONS`] has it. Which of the frequent ones a name is, the compiler finds out.
#[inline(always)]
fn position(name: &'static str) -> usize {
    static OF_FREQUENT: LazyLock<[usize; FREQUENT.len()]> =
        LazyLock::new(|| FREQUENT.map(|name| POSITIONS[name]));
    match FREQUENT.iter().position(|frequent| *frequent == name) {
        Some(at) => OF_FREQUENT[at],
        None => POSITIONS[name],
    }
}

fn find(name: &str) -> Option<usize> {
    let name = match name {
        // SET's special spellings.
        "names" => "client_encoding",
        "time zone" => "TimeZone",
        name => name,
    };
    DEFINITIONS.iter().position(|d| d.name.eq_ignore_ascii_case(name))
}

/// The values that SET lists as one text. Each is one name of a list of names, whatever it contains, as in PostgreSQL.
pub fn flatten(name: &str, values: &[String]) -> String {
    match find(name).map(|index| DEFINITIONS[index].kind) {
        Some(Kind::List) => values.iter().map(|name| quote_identifier(name)).collect::<Vec<_>>().join(", "),
        _ => values.join(", "),
    }
}

/// The settings of PL/pgSQL, which nobody adds to.
const OF_PLPGSQL: [&str; 5] =
    ["check_asserts", "extra_errors", "extra_warnings", "print_strict_params", "variable_conflict"];

/// Fails with 0A000 if a PL/pgSQL parameter requests behaviour that is not implemented.
fn check_plpgsql_value(name: &str, value: &str) -> Result<()> {
    let is_supported = match name {
        "plpgsql.extra_errors" | "plpgsql.extra_warnings" => value.eq_ignore_ascii_case("none"),
        "plpgsql.print_strict_params" => parse_bool(value) == Some(false),
        "plpgsql.variable_conflict" => !value.eq_ignore_ascii_case("use_column"),
        _ => true,
    };
    if is_supported { Ok(()) } else { Err(SqlError::unsupported(format!("{name} = {value}"))) }
}

/// Fails where the name of a custom setting is not made of identifiers.
fn check_custom_name(name: &str) -> Result<()> {
    let is_letter = |c: char| c.is_ascii_alphabetic() || c == '_' || !c.is_ascii();
    let is_part = |part: &str| {
        part.starts_with(is_letter) && part.chars().all(|c| is_letter(c) || c.is_ascii_digit() || c == '$')
    };
    let detail = match name.split_once('.') {
        Some((prefix, rest)) if prefix.eq_ignore_ascii_case("plpgsql") => {
            let is_known = OF_PLPGSQL.iter().any(|known| rest.eq_ignore_ascii_case(known));
            (!is_known).then_some("\"plpgsql\" is a reserved prefix.")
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

/// The error for a name that no setting has.
pub fn unknown(name: &str) -> SqlError {
    if absent::is_setting(name) {
        return SqlError::unsupported(format!("configuration parameter \"{name}\""));
    }
    SqlError::new(SqlState::UNDEFINED_OBJECT, format!("unrecognized configuration parameter \"{name}\""))
}

/// Whether a setting says who the session is.
pub fn is_identity(name: &str) -> bool {
    matches!(Settings::canonical_name(name), "role" | "session_authorization")
}

impl From<Modes> for TransactionModes {
    fn from(modes: Modes) -> TransactionModes {
        TransactionModes {
            isolation: Some(modes.isolation),
            read_only: Some(modes.read_only),
            deferrable: Some(modes.deferrable),
            ..TransactionModes::default()
        }
    }
}
