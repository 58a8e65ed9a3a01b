//! The TOML configuration file of `cairn start`, and parsers for option values (sizes, durations,
//! localities) that the command line shares.

use std::path::{Path, PathBuf};
use std::time::Duration;

use cairn_sql_catalog::settings::Settings;
use serde::Deserialize;

use crate::cli::{LogLevel, Switch};
use crate::error::{Error, Result, describe_io_error};
use crate::monitoring::log::LogFormat;

/// Options of `cairn start` read from a file. The keys are the flag names.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct ConfigFile {
    /// `--store`
    pub store: Option<PathBuf>,
    /// `--sql-addr`
    pub sql_addr: Option<String>,
    /// `--rpc-addr`
    pub rpc_addr: Option<String>,
    /// `--advertise-addr`
    pub advertise_addr: Option<String>,
    /// `--join`
    pub join: Option<Vec<String>>,
    /// `--bootstrap-setting`
    pub bootstrap_setting: Option<Vec<String>>,
    /// `--locality`
    pub locality: Option<Locality>,
    /// `--http-addr`
    pub http_addr: Option<String>,
    /// `--certs-dir`
    pub certs_dir: Option<PathBuf>,
    /// `--hba-file`
    pub hba_file: Option<PathBuf>,
    /// `--insecure`
    pub insecure: Option<bool>,
    /// `--cache-size`
    pub cache_size: Option<ByteSize>,
    /// `--max-sql-memory`
    pub max_sql_memory: Option<ByteSize>,
    /// `--max-connections`
    pub max_connections: Option<usize>,
    /// `--superuser-reserved-connections`
    pub superuser_reserved_connections: Option<usize>,
    /// `--dead-node-timeout`
    pub dead_node_timeout: Option<ConfigDuration>,
    /// `--replication-factor`
    pub replication_factor: Option<usize>,
    /// `--max-clock-offset`
    pub max_clock_offset: Option<ConfigDuration>,
    /// `--history-retention`
    pub history_retention: Option<ConfigDuration>,
    /// `--lease-rebalancing`
    pub lease_rebalancing: Option<Switch>,
    /// `--range-max-size`
    pub range_max_size: Option<ByteSize>,
    /// `--shard-max-size`
    pub shard_max_size: Option<ByteSize>,
    /// `--shard-max-load`
    pub shard_max_load: Option<u64>,
    /// `--consistency-check-interval`
    pub consistency_check_interval: Option<ConfigDuration>,
    /// `--log-level`
    pub log_level: Option<LogLevel>,
    /// `--log-format`
    pub log_format: Option<LogFormat>,
    /// `--audit-log`
    pub audit_log: Option<PathBuf>,
    /// `--otlp-endpoint`
    pub otlp_endpoint: Option<String>,
    /// `--disk-reserve`
    pub disk_reserve: Option<ByteSize>,
}

impl ConfigFile {
    pub fn read(path: &Path) -> Result<ConfigFile> {
        let text = std::fs::read_to_string(path).map_err(|error| {
            Error::new(format!("cannot read {}: {}", path.display(), describe_io_error(&error)))
        })?;
        ConfigFile::parse(&text, path)
    }

    fn parse(text: &str, path: &Path) -> Result<ConfigFile> {
        toml::from_str(text).map_err(|error| {
            let line = error.span().map_or(1, |span| text[..span.start].matches('\n').count() + 1);
            Error::new(format!("{}, line {line}: {}", path.display(), error.message()))
        })
    }
}

/// A number of bytes, as a number or as text with a unit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(try_from = "toml::Value")]
pub struct ByteSize(pub usize);

impl TryFrom<toml::Value> for ByteSize {
    type Error = String;

    fn try_from(value: toml::Value) -> Result<ByteSize, String> {
        match value {
            toml::Value::Integer(bytes) => {
                usize::try_from(bytes).map(ByteSize).map_err(|_| format!("{bytes} is not a size"))
            }
            toml::Value::String(text) => parse_bytes(&text).map(ByteSize),
            _ => Err("a size is a number of bytes or text such as \"512MiB\"".into()),
        }
    }
}

/// A duration, as a number of seconds or as text with a unit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(try_from = "toml::Value")]
pub struct ConfigDuration(pub Duration);

impl TryFrom<toml::Value> for ConfigDuration {
    type Error = String;

    fn try_from(value: toml::Value) -> Result<ConfigDuration, String> {
        match value {
            toml::Value::Integer(seconds) => parse_duration(&seconds.to_string()).map(ConfigDuration),
            toml::Value::String(text) => parse_duration(&text).map(ConfigDuration),
            _ => Err("a time is a number of seconds or text such as \"5min\"".into()),
        }
    }
}

/// A node's location, such as `region=eu,zone=a`.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub struct Locality(pub String);

impl TryFrom<String> for Locality {
    type Error = String;

    fn try_from(text: String) -> Result<Locality, String> {
        parse_locality(&text)
    }
}

/// Splits `NAME=VALUE` and checks that it is a valid cluster setting.
pub fn parse_setting(text: &str) -> Result<(String, String)> {
    let invalid = |why: &str| Error::new(format!("invalid --bootstrap-setting \"{text}\": {why}"));
    let (name, value) = text.split_once('=').ok_or_else(|| invalid("expected NAME=VALUE"))?;
    Settings::check_cluster_setting(name, Some(value)).map_err(|error| invalid(error.message()))?;
    Ok((name.to_owned(), value.to_owned()))
}

/// Parses a comma-separated list of `key=value` tiers.
pub fn parse_locality(text: &str) -> Result<Locality, String> {
    let is_word = |word: &str| !word.is_empty() && word.chars().all(|c| c.is_ascii_graphic() && c != '=');
    let is_tier =
        |tier: &str| tier.split_once('=').is_some_and(|(key, value)| is_word(key) && is_word(value));
    if text.split(',').all(is_tier) {
        Ok(Locality(text.to_owned()))
    } else {
        Err(format!("\"{text}\" is not a locality such as region=eu,zone=a"))
    }
}

/// Parses a duration such as `5min`, `30s` or `500ms`, with the units of PostgreSQL's settings. A
/// bare number means seconds.
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    let expected = || format!("\"{text}\" is not a time: a number with ms, s, min, h or d is expected");
    let text = text.trim();
    let digits = text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len());
    let number: u64 = text[..digits].parse().map_err(|_| expected())?;
    let unit = match text[digits..].trim() {
        "ms" => 1,
        "" | "s" => 1_000,
        "min" => 60_000,
        "h" => 3_600_000,
        "d" => 86_400_000,
        _ => return Err(expected()),
    };
    number.checked_mul(unit).map(Duration::from_millis).ok_or_else(expected)
}

/// Parses a size such as `512MiB`, `4GB` or `1000000`.
pub fn parse_bytes(text: &str) -> Result<usize, String> {
    let expected =
        || format!("\"{text}\" is not a size: a number with KiB, MiB or GiB (or KB, MB, GB) is expected");
    let text = text.trim();
    let digits = text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len());
    let number: usize = text[..digits].parse().map_err(|_| expected())?;
    let unit: usize = match text[digits..].trim().to_ascii_lowercase().as_str() {
        "" | "b" => 1,
        "kib" | "k" => 1 << 10,
        "mib" | "m" => 1 << 20,
        "gib" | "g" => 1 << 30,
        "kb" => 1000,
        "mb" => 1_000_000,
        "gb" => 1_000_000_000,
        _ => return Err(expected()),
    };
    number.checked_mul(unit).ok_or_else(expected)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn locality_requires_key_value_pairs() {
        assert_eq!(parse_locality("region=eu-1,zone=a"), Ok(Locality("region=eu-1,zone=a".into())));
        for wrong in ["", "eu", "region=", "=eu", "region=eu,", "region=eu, zone=a", "a=b=c"] {
            assert!(parse_locality(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn parses_size_units() {
        assert_eq!(parse_bytes("512MiB"), Ok(512 << 20));
        assert_eq!(parse_bytes("4 gb"), Ok(4_000_000_000));
        assert_eq!(parse_bytes("10"), Ok(10));
        for bad in ["", "MiB", "-1", "1.5GiB", "1 mile", "99999999999999999999", "99999999999GiB"] {
            assert!(parse_bytes(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn parses_duration_units() {
        assert_eq!(parse_duration("5min"), Ok(Duration::from_secs(300)));
        assert_eq!(parse_duration("500 ms"), Ok(Duration::from_millis(500)));
        assert_eq!(parse_duration("30"), Ok(Duration::from_secs(30)));
        for bad in ["", "s", "-1", "1.5s", "5m", "99999999999999999999d"] {
            assert!(parse_duration(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn parses_file_and_reports_error_line() {
        let path = Path::new("cairn.toml");
        let file =
            ConfigFile::parse("store = \"/d\"\ncache-size = \"1GiB\"\nlog-level = \"warn\"\n", path).unwrap();
        assert_eq!(file.store.as_deref(), Some(Path::new("/d")));
        assert_eq!(file.cache_size, Some(ByteSize(1 << 30)));
        assert_eq!(file.log_level, Some(LogLevel::Warn));
        let error = ConfigFile::parse("insecure = true\nstor = 1\n", path).unwrap_err().to_string();
        assert!(error.starts_with("cairn.toml, line 2: unknown field `stor`"), "{error}");
    }
}
