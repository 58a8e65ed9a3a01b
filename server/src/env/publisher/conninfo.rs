//! Connection strings in libpq's two formats ("Connection Strings" in the PostgreSQL manual).
//!
//! Unlike libpq, this reads no environment variable or default file: a subscription must behave the
//! same on every node. Errors quote no input, because a misplaced password could be any part of it.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use cairn_sql::{Result, SqlError, SqlState};
use percent_encoding::percent_decode_str;

use crate::tls::client::{ClientTls, SslMode};

const DEFAULT_PORT: u16 = 5432;
const DEFAULT_TIMEOUT_SECONDS: u64 = 30;

/// The parameters of a connection. It has no `Debug` form, because it contains the password.
pub struct ConnectionString {
    /// Host names, addresses or directories of Unix sockets, with their ports, to try in order.
    pub hosts: Vec<(String, u16)>,
    pub user: String,
    pub password: Option<String>,
    pub database: String,
    pub application: Option<String>,
    /// Command-line options for the server.
    pub options: Option<String>,
    /// The limit for each host, including authentication.
    pub timeout: Duration,
    pub tls: ClientTls,
    /// Whether SCRAM must or must not bind to the TLS channel. `None` means if possible.
    pub channel_binding: Option<bool>,
}

type Parameters = BTreeMap<String, String>;

impl ConnectionString {
    /// Parses `key=value` pairs or a URI. Fails with 42601, or with 0A000 for other parameters.
    pub fn parse(text: &str) -> Result<ConnectionString> {
        let uri = text.strip_prefix("postgresql://").or_else(|| text.strip_prefix("postgres://"));
        let mut parameters = uri.map_or_else(|| parse_pairs(text), parse_uri)?;
        let mut take = |name: &str| parameters.remove(name).filter(|value| !value.is_empty());
        let (user, roots) = (take("user").unwrap_or_else(|| "postgres".into()), take("sslrootcert"));
        let mode = match (take("sslmode").as_deref(), roots.as_deref()) {
            (Some("verify-full"), _) | (None, Some("system")) => SslMode::VerifyFull,
            (_, Some("system")) => return Err(invalid("sslrootcert=system requires sslmode=verify-full")),
            (Some("disable"), _) => SslMode::Disable,
            (Some("allow"), _) => SslMode::Allow,
            (Some("prefer") | None, _) => SslMode::Prefer,
            (Some("require"), _) => SslMode::Require,
            (Some("verify-ca"), _) => SslMode::VerifyCa,
            _ => return Err(invalid("invalid sslmode")),
        };
        let identity = match (take("sslcert"), take("sslkey")) {
            (Some(certificate), Some(key)) => Some((certificate.into(), key.into())),
            (None, None) => None,
            _ => return Err(invalid("sslcert and sslkey must be given together")),
        };
        let seconds = take("connect_timeout").map_or(Ok(DEFAULT_TIMEOUT_SECONDS), |text| text.parse());
        let parsed = ConnectionString {
            hosts: parse_hosts(&take("host").unwrap_or_default(), &take("port").unwrap_or_default())?,
            password: take("password"),
            database: take("dbname").unwrap_or_else(|| user.clone()),
            user,
            application: take("application_name").or(take("fallback_application_name")),
            options: take("options"),
            timeout: match seconds.map_err(|_| invalid("invalid connect_timeout"))? {
                0 => Duration::MAX,
                seconds => Duration::from_secs(seconds),
            },
            tls: ClientTls { mode, roots: roots.map(PathBuf::from), identity },
            channel_binding: match take("channel_binding").as_deref() {
                Some("require") => Some(true),
                Some("disable") => Some(false),
                Some("prefer") | None => None,
                _ => return Err(invalid("invalid channel_binding")),
            },
        };
        if parameters.is_empty() {
            return Ok(parsed);
        }
        Err(SqlError::unsupported("a parameter in the connection string").hint(
            "The supported parameters are host, port, user, password, dbname, application_name, options, \
             connect_timeout, sslmode, sslrootcert, sslcert, sslkey and channel_binding.",
        ))
    }
}

fn parse_pairs(text: &str) -> Result<Parameters> {
    let (mut parameters, mut rest) = (Parameters::new(), text.trim_ascii_start());
    while !rest.is_empty() {
        let (name, tail) = rest.split_once('=').ok_or_else(|| invalid("missing \"=\""))?;
        let tail = tail.trim_ascii_start();
        let is_quoted = tail.starts_with('\'');
        let (mut chars, mut value) = (tail[usize::from(is_quoted)..].chars(), String::new());
        loop {
            match chars.next() {
                None if is_quoted => return Err(invalid("unterminated quoted string")),
                None => break,
                Some('\'') if is_quoted => break,
                Some(c) if c.is_ascii_whitespace() && !is_quoted => break,
                Some('\\') => value.extend(chars.next()),
                Some(c) => value.push(c),
            }
        }
        parameters.insert(name.trim_ascii_end().to_owned(), value);
        rest = chars.as_str().trim_ascii_start();
    }
    Ok(parameters)
}

/// Parses a URI after its scheme. URL libraries reject its lists of hosts.
fn parse_uri(text: &str) -> Result<Parameters> {
    let split = text.split_once('@').filter(|(credentials, _)| !credentials.contains('/'));
    let (credentials, text) = split.unwrap_or(("", text));
    let (user, password) = credentials.split_once(':').unwrap_or((credentials, ""));
    let (text, query) = text.split_once('?').unwrap_or((text, ""));
    if text.contains('@') {
        // Otherwise a part of the password would appear in errors as the host or the database.
        return Err(invalid("\"@\" and \"/\" in a password must be percent-encoded"));
    }
    let (addresses, database) = text.split_once('/').unwrap_or((text, ""));
    let addresses = addresses.split(',').map(|address| {
        let (host, port) =
            address.rsplit_once(':').filter(|_| !address.ends_with(']')).unwrap_or((address, ""));
        (host.trim_matches(['[', ']']), port)
    });
    let (hosts, ports): (Vec<&str>, Vec<&str>) = addresses.unzip();
    let (hosts, ports) = (hosts.join(","), ports.join(","));
    let mut pairs = vec![
        ("user", user),
        ("password", password),
        ("dbname", database),
        ("host", &*hosts),
        ("port", &*ports),
    ];
    for pair in query.split_terminator('&') {
        pairs.push(pair.split_once('=').ok_or_else(|| invalid("missing \"=\""))?);
    }
    let decode = |text: &str| {
        String::from_utf8(percent_decode_str(text).collect()).map_err(|_| invalid("invalid UTF-8"))
    };
    pairs.into_iter().map(|(name, value)| Ok((decode(name)?, decode(value)?))).collect()
}

fn parse_hosts(hosts: &str, ports: &str) -> Result<Vec<(String, u16)>> {
    if ports.contains(',') && ports.split(',').count() != hosts.split(',').count() {
        return Err(invalid("the numbers of hosts and ports differ"));
    }
    let addresses = hosts.split(',').zip(ports.split(',').cycle()).map(|(host, port)| {
        let port =
            if port.is_empty() { DEFAULT_PORT } else { port.parse().map_err(|_| invalid("invalid port"))? };
        Ok((if host.is_empty() { "localhost" } else { host }.to_owned(), port))
    });
    addresses.collect()
}

fn invalid(problem: &str) -> SqlError {
    SqlError::new(SqlState::SYNTAX_ERROR, format!("invalid connection string syntax: {problem}"))
}
