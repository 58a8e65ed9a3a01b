//! Parsing and formatting of setting values.

use std::sync::Arc;

use cairn_sql_types::encoding::Encoding;
use cairn_sql_types::{Result, SqlError, SqlState, timezone};
use jiff::tz::TimeZone;

use super::definition::{HIDDEN_VALUES, SettingDefinition, SettingKind, Unit};

/// A setting's value: the text that SHOW prints and, for numbers and Booleans, a number in the base
/// unit.
#[derive(Clone, Debug, PartialEq)]
pub struct ParsedSetting {
    pub text: Arc<str>,
    pub number: i64,
}

fn invalid(name: &str, text: &str) -> SqlError {
    SqlError::new(
        SqlState::INVALID_PARAMETER_VALUE,
        format!("invalid value for parameter \"{name}\": \"{text}\""),
    )
}

/// Parses a value. `initial` marks a default, which is allowed even for a read-only setting.
pub fn parse(definition: &SettingDefinition, text: &str, initial: bool) -> Result<ParsedSetting> {
    parse_with_previous(definition, text, "", initial)
}

/// Parses a value that may keep parts of the `before` value, as DateStyle does.
pub fn parse_with_previous(
    definition: &SettingDefinition,
    text: &str,
    before: &str,
    initial: bool,
) -> Result<ParsedSetting> {
    let name = definition.name;
    let value = |text: &str, number: i64| Ok(ParsedSetting { text: text.into(), number });
    match definition.kind {
        SettingKind::Bool => match parse_bool(text) {
            Some(v) => value(if v { "on" } else { "off" }, v as i64),
            None => Err(SqlError::new(
                SqlState::INVALID_PARAMETER_VALUE,
                format!("parameter \"{name}\" requires a Boolean value"),
            )),
        },
        SettingKind::Int(min, max, unit) => {
            let Some(number) = parse_number(text, unit) else {
                let hint = match unit {
                    Unit::None => None,
                    Unit::Seconds | Unit::Millis | Unit::Micros => Some(
                        "Valid units for this parameter are \"us\", \"ms\", \"s\", \"min\", \"h\", and \"d\".",
                    ),
                    Unit::Kilobytes | Unit::Pages => {
                        Some("Valid units for this parameter are \"B\", \"kB\", \"MB\", \"GB\", and \"TB\".")
                    }
                };
                let error = invalid(name, text);
                let digits = text.trim().starts_with(|c: char| c.is_ascii_digit());
                return Err(match hint.filter(|_| digits) {
                    Some(hint) => error.hint(hint),
                    None => error,
                });
            };
            if number < min || number > max {
                let [number, min, max] =
                    [number, min, max].map(|n| if unit == Unit::Micros { n / 1000 } else { n });
                let unit = match unit {
                    Unit::None => "",
                    Unit::Millis | Unit::Micros => " ms",
                    Unit::Seconds => " s",
                    Unit::Kilobytes => " kB",
                    Unit::Pages => " 8kB",
                };
                return Err(SqlError::new(
                    SqlState::INVALID_PARAMETER_VALUE,
                    format!(
                        "{number}{unit} is outside the valid range for parameter \"{name}\" ({min}{unit} .. {max}{unit})"
                    ),
                ));
            }
            match super::tcp::effective_value(name, number) {
                // PostgreSQL shows these without a unit.
                Some(number) => value(&number.to_string(), number),
                None => value(&format_number(number, unit), number),
            }
        }
        SettingKind::Real(max) => match text.trim().parse::<f64>() {
            Ok(number) if (0.0..=max).contains(&number) => value(&number.to_string(), 0),
            Ok(number) if !number.is_nan() => {
                let max = if max >= f64::MAX { "1.79769e+308".to_owned() } else { max.to_string() };
                let message =
                    format!("{number} is outside the valid range for parameter \"{name}\" (0 .. {max})");
                Err(SqlError::new(SqlState::INVALID_PARAMETER_VALUE, message))
            }
            _ => Err(invalid(name, text)),
        },
        SettingKind::Enum(values) | SettingKind::EnumExcept(values, _) => {
            let lower = text.to_ascii_lowercase();
            // Accept all Boolean spellings if the enum has "on" or "off".
            let lower = match parse_bool(&lower) {
                Some(true) if values.contains(&"on") => "on".to_owned(),
                Some(false) if values.contains(&"off") => "off".to_owned(),
                _ => lower,
            };
            if let Some((_, _, shown)) = HIDDEN_VALUES.iter().find(|(n, v, _)| *n == name && *v == lower) {
                return value(shown, 0);
            }
            match values.iter().position(|v| *v == lower) {
                Some(_) if matches!(definition.kind, SettingKind::EnumExcept(_, refused) if refused == lower) => {
                    Err(SqlError::unsupported(format_args!("{name} = {text}")))
                }
                Some(position) => value(values[position], position as i64),
                None => Err(invalid(name, text).hint(format!("Available values: {}.", values.join(", ")))),
            }
        }
        SettingKind::Text | SettingKind::Role => value(text, 0),
        SettingKind::List => {
            split_names(text).ok_or_else(|| invalid(name, text).detail("List syntax is invalid."))?;
            value(text, 0)
        }
        SettingKind::OptimizerRules => match super::OptimizerRules::parse(text) {
            Some(rules) => value(text, rules.0),
            None => {
                let names = super::OptimizerRule::NAMES.join(", ");
                Err(invalid(name, text).hint(format!("Available values: {names}.")))
            }
        },
        SettingKind::TimeZone => match time_zone(text) {
            Some(zone) => value(&zone_name(&zone, text), 0),
            None => Err(invalid(name, text)),
        },
        SettingKind::DateStyle => value(&date_style(text, before).ok_or_else(|| invalid(name, text))?, 0),
        SettingKind::Encoding => match Encoding::from_name(text) {
            Some(encoding) => value(encoding.name(), encoding as i64),
            None => Err(SqlError::unsupported(format_args!("client encoding \"{text}\""))),
        },
        SettingKind::Only(only) => {
            let number = |text: &str| text.trim().parse::<f64>().ok();
            let same = text.eq_ignore_ascii_case(only)
                || parse_bool(text).is_some_and(|v| (if v { "on" } else { "off" }) == only)
                || number(only).is_some_and(|v| number(text) == Some(v));
            if same {
                return value(only, 0);
            }
            let shown = if text.is_empty() { "''" } else { text };
            Err(SqlError::unsupported(format_args!("{name} = {shown}")))
        }
        SettingKind::Fixed if initial => value(text, 0),
        SettingKind::Fixed => Err(super::cannot_change(name, "")),
    }
}

pub fn parse_bool(text: &str) -> Option<bool> {
    let text = text.trim().to_ascii_lowercase();
    let is = |full: &str, least: usize| text.len() >= least && full.starts_with(&text);
    match text.as_str() {
        "1" => Some(true),
        "0" => Some(false),
        _ if is("true", 1) || is("yes", 1) || is("on", 2) => Some(true),
        _ if is("false", 1) || is("no", 1) || is("off", 2) => Some(false),
        _ => None,
    }
}

/// Parses an amount of memory as for a setting in kilobytes.
pub fn parse_kilobytes(text: &str) -> Option<i64> {
    parse_number(text, Unit::Kilobytes)
}

/// Parses a number with an optional unit, and converts it to the base unit.
fn parse_number(text: &str, unit: Unit) -> Option<i64> {
    let text = text.trim();
    let split = text.find(|c: char| c.is_ascii_alphabetic()).unwrap_or(text.len());
    let (number, suffix) = text.split_at(split);
    let number: f64 = number.trim().parse().ok()?;
    // Conversion factors to microseconds and to bytes.
    let time = |s: &str| {
        Some(match s {
            "us" => 1.0,
            "ms" => 1e3,
            "s" => 1e6,
            "min" => 60e6,
            "h" => 3600e6,
            "d" => 86400e6,
            _ => return None,
        })
    };
    let size = |s: &str| {
        Some(match s {
            "B" => 1.0,
            "kB" => 1024.0,
            "MB" => 1048576.0,
            "GB" => 1073741824.0,
            "TB" => 1099511627776.0,
            _ => return None,
        })
    };
    let base = match unit {
        Unit::None | Unit::Micros => 1.0,
        Unit::Millis => 1e3,
        Unit::Seconds => 1e6,
        Unit::Kilobytes => 1024.0,
        Unit::Pages => 8192.0,
    };
    let value = match (suffix, unit) {
        ("", Unit::Micros) => number * 1e3,
        ("", _) => number,
        (_, Unit::None) => return None,
        (suffix, Unit::Seconds | Unit::Millis | Unit::Micros) => number * time(suffix)? / base,
        (suffix, Unit::Kilobytes | Unit::Pages) => number * size(suffix)? / base,
    };
    value.is_finite().then(|| value.round() as i64)
}

/// Formats a number as SHOW does, in the largest unit that divides it.
fn format_number(number: i64, unit: Unit) -> String {
    let units: &[(&str, i64)] = match unit {
        Unit::None => &[],
        Unit::Seconds => &[("d", 86_400), ("h", 3600), ("min", 60), ("s", 1)],
        Unit::Millis => &[("d", 86_400_000), ("h", 3_600_000), ("min", 60_000), ("s", 1000), ("ms", 1)],
        Unit::Micros => &[("s", 1_000_000), ("ms", 1000), ("us", 1)],
        Unit::Kilobytes => &[("TB", 1 << 30), ("GB", 1 << 20), ("MB", 1 << 10), ("kB", 1)],
        Unit::Pages => &[("TB", 1 << 27), ("GB", 1 << 17), ("MB", 1 << 7)],
    };
    if number > 0
        && let Some((name, factor)) = units.iter().find(|(_, factor)| number % factor == 0)
    {
        return format!("{}{name}", number / factor);
    }
    match unit {
        Unit::Pages if number > 0 => format!("{}kB", number * 8),
        _ => number.to_string(),
    }
}

pub fn time_zone(text: &str) -> Option<TimeZone> {
    let text = text.trim();
    if let Ok(hours) = text.parse::<f64>() {
        // A plain number means hours east of Greenwich.
        return timezone::fixed((hours * 3600.0) as i32);
    }
    match text.to_ascii_lowercase().as_str() {
        "default" | "local" => Some(TimeZone::UTC),
        _ => timezone::by_name(text),
    }
}

/// Returns the name that SHOW prints for a zone set as `text`. A plain offset uses POSIX notation,
/// such as `<-08>+08`.
fn zone_name(zone: &TimeZone, text: &str) -> String {
    if let Some(name) = zone.iana_name() {
        return name.to_owned();
    }
    let Some(offset) = text.parse::<f64>().ok().and_then(|_| timezone::fixed_offset(zone)) else {
        return text.to_ascii_uppercase();
    };
    let (hours, minutes) = (offset.abs() / 3600, offset.abs() / 60 % 60);
    let shown = if minutes == 0 { format!("{hours:02}") } else { format!("{hours:02}:{minutes:02}") };
    if offset < 0 { format!("<-{shown}>+{shown}") } else { format!("<+{shown}>-{shown}") }
}

/// Returns the full DateStyle, taking unspecified parts from `before`. Returns `None` for an
/// invalid or conflicting specification.
fn date_style(text: &str, before: &str) -> Option<String> {
    let (mut style, mut order) = (None, None);
    let choose = |chosen: &mut Option<&'static str>, value| match chosen.replace(value) {
        Some(other) if other != value => None,
        _ => Some(()),
    };
    for word in text.split(',').flat_map(str::split_whitespace) {
        match word.to_ascii_lowercase().as_str() {
            "iso" => choose(&mut style, "ISO")?,
            "sql" => choose(&mut style, "SQL")?,
            "german" => choose(&mut style, "German")?,
            word if word.starts_with("postgres") => choose(&mut style, "Postgres")?,
            "ymd" => choose(&mut order, "YMD")?,
            "dmy" => choose(&mut order, "DMY")?,
            word if word.starts_with("euro") => choose(&mut order, "DMY")?,
            "mdy" | "us" => choose(&mut order, "MDY")?,
            word if word.starts_with("noneuro") => choose(&mut order, "MDY")?,
            "default" => {
                style.get_or_insert("ISO");
                order.get_or_insert("MDY");
            }
            _ => return None,
        }
    }
    let (old_style, old_order) = before.split_once(", ").unwrap_or(("ISO", "MDY"));
    let order = order.or((style == Some("German")).then_some("DMY")).unwrap_or(old_order);
    Some(format!("{}, {order}", style.unwrap_or(old_style)))
}

/// Splits a list of possibly quoted names.
pub fn split_names(text: &str) -> Option<Vec<String>> {
    let mut names = Vec::new();
    let mut rest = text.trim();
    while !rest.is_empty() {
        let name;
        if let Some(quoted) = rest.strip_prefix('"') {
            let mut out = String::new();
            let mut chars = quoted.char_indices().peekable();
            let end = loop {
                let (at, c) = chars.next()?;
                match c {
                    '"' if chars.peek().is_some_and(|(_, c)| *c == '"') => {
                        chars.next();
                        out.push('"');
                    }
                    '"' => break at + 1,
                    c => out.push(c),
                }
            };
            name = out;
            rest = quoted[end..].trim_start();
        } else {
            let end = rest.find(',').unwrap_or(rest.len());
            name = rest[..end].trim().to_ascii_lowercase();
            rest = &rest[end..];
            if name.is_empty() {
                return None;
            }
        }
        names.push(name);
        rest = match rest.strip_prefix(',') {
            Some(rest) if !rest.trim().is_empty() => rest.trim_start(),
            Some(_) => return None,
            None if rest.is_empty() => "",
            None => return None,
        };
    }
    Some(names)
}
