//! Host-based authentication: rules in the syntax of "The pg_hba.conf File" in the PostgreSQL
//! manual.
//!
//! The first matching rule decides, and a client that matches none is refused. A file with an
//! invalid or unsupported line is rejected as a whole, because skipping the line could admit a
//! client that it was meant to refuse.

use std::mem::take;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use cairn_sql::{SqlError, SqlState};
use parking_lot::RwLock;

use super::{AuthMethod, LoginAttempt};
use crate::error::{Error, Result, describe_io_error};

/// The reloadable rules of a node.
pub struct HostRules {
    path: PathBuf,
    rules: RwLock<Vec<Rule>>,
}

struct Rule {
    /// Whether the connection must or must not use TLS. `None` matches both.
    uses_tls: Option<bool>,
    databases: Vec<Token>,
    users: Vec<Token>,
    /// An address and a mask of the same family. `None` matches all addresses.
    network: Option<(IpAddr, IpAddr)>,
    /// `None` rejects the client.
    method: Option<AuthMethod>,
    certificate: CertificateCheck,
}

/// The value of the option `clientcert`.
#[derive(Clone, Copy, PartialEq, Eq)]
enum CertificateCheck {
    Off,
    VerifyCa,
    VerifyFull,
}

/// One element of a comma-separated field.
#[derive(Default)]
struct Token {
    text: String,
    /// A token that begins with a quote is a name, even if it is spelled like a keyword.
    is_quoted: bool,
}

impl HostRules {
    /// Reads a file of rules. The error names the first line that cannot be used.
    pub fn load(path: &Path) -> Result<HostRules> {
        Ok(HostRules { path: path.to_owned(), rules: RwLock::new(read(path)?) })
    }

    /// Reads the file again. If it cannot be used, logs an error and keeps the current rules.
    pub fn reload(&self) {
        // The guard excludes other reloads, but not logins.
        let mut current = self.rules.upgradable_read();
        match read(&self.path) {
            Ok(rules) => {
                current.with_upgraded(|current| *current = rules);
                tracing::info!(file = %self.path.display(), "reloaded host rules");
            }
            Err(error) => tracing::error!(%error, "failed to reload host rules; kept the previous ones"),
        }
    }

    /// Returns the method of the first matching rule. Fails with 28000 if there is none, if it
    /// rejects the client, or if the client lacks the certificate that it requires.
    pub(crate) fn method_for(&self, attempt: &LoginAttempt<'_>) -> Result<AuthMethod, SqlError> {
        let LoginAttempt { user, database, .. } = *attempt;
        let error = |message: String| SqlError::new(SqlState::INVALID_AUTHORIZATION, message);
        let refusal = |reason: &str| {
            let host = attempt.peer.ip().to_canonical();
            let tls = if attempt.tls.is_some() { "SSL" } else { "no" };
            error(format!(
                "{reason} for host \"{host}\", user \"{user}\", database \"{database}\", {tls} encryption"
            ))
        };
        let rules = self.rules.read();
        let rule = rules.iter().find(|rule| rule.matches(attempt));
        let rule = rule.ok_or_else(|| refusal("no pg_hba.conf entry"))?;
        let method = rule.method.ok_or_else(|| refusal("pg_hba.conf rejects connection"))?;
        match (rule.certificate, attempt.certificate_role()) {
            (CertificateCheck::VerifyCa | CertificateCheck::VerifyFull, None) => {
                Err(error("connection requires a valid client certificate".into()))
            }
            (CertificateCheck::VerifyFull, Some(role)) if role != user => {
                Err(error(format!("certificate authentication failed for user \"{user}\"")))
            }
            _ => Ok(method),
        }
    }
}

impl Rule {
    fn matches(&self, attempt: &LoginAttempt<'_>) -> bool {
        let is_member = |role: &str| attempt.credentials.member_of.iter().any(|name| name == role);
        let matches_database = |token: &Token| match token.keyword() {
            "all" => true,
            "sameuser" => attempt.database == attempt.user,
            "samerole" | "samegroup" => is_member(attempt.database),
            // This means physical replication. Logical replication matches by its database.
            "replication" => false,
            _ => token.text == attempt.database,
        };
        let matches_user = |token: &Token| match token.keyword().strip_prefix('+') {
            Some(role) => is_member(role),
            None => token.keyword() == "all" || token.text == attempt.user,
        };
        let host = attempt.peer.ip().to_canonical();
        self.uses_tls.is_none_or(|uses_tls| uses_tls == attempt.tls.is_some())
            && self.network.is_none_or(|(address, mask)| {
                address.is_ipv4() == host.is_ipv4() && ((bits(address) ^ bits(host)) & bits(mask)) == 0
            })
            && self.databases.iter().any(matches_database)
            && self.users.iter().any(matches_user)
    }
}

impl Token {
    /// Returns the text, or an empty string if it is quoted.
    fn keyword(&self) -> &str {
        if self.is_quoted { "" } else { &self.text }
    }
}

fn bits(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(address) => address.to_bits().into(),
        IpAddr::V6(address) => address.to_bits(),
    }
}

fn read(path: &Path) -> Result<Vec<Rule>> {
    let text = std::fs::read_to_string(path).map_err(|error| {
        Error::new(format!("cannot read {}: {}", path.display(), describe_io_error(&error)))
    })?;
    parse(&text).map_err(|cause| Error::new(format!("cannot use {}: {cause}", path.display())))
}

fn parse(text: &str) -> Result<Vec<Rule>, String> {
    let (mut rules, mut record) = (Vec::new(), String::new());
    // The extra line ends a continuation on the last one.
    for (index, line) in text.lines().chain([""]).enumerate() {
        record.push_str(line.strip_suffix('\\').unwrap_or(line));
        if !line.ends_with('\\') {
            let rule = split_fields(&take(&mut record)).and_then(parse_rule);
            rules.extend(rule.map_err(|cause| format!("line {}: {cause}", index + 1))?);
        }
    }
    if rules.is_empty() { Err("it has no rule for TCP connections".into()) } else { Ok(rules) }
}

/// Splits a record into fields, none of which is empty. A list continues across white space that
/// follows a comma.
fn split_fields(record: &str) -> Result<Vec<Vec<Token>>, String> {
    let (mut fields, mut field, mut token) = (Vec::new(), Vec::new(), None::<Token>);
    let (mut characters, mut in_quotes) = (record.chars().peekable(), false);
    while let Some(character) = characters.next() {
        let is_escaped = character == '"' && in_quotes && characters.next_if_eq(&'"').is_some();
        match character {
            '"' if !is_escaped => {
                in_quotes = !in_quotes;
                token.get_or_insert(Token { text: String::new(), is_quoted: true });
            }
            '#' if !in_quotes => break,
            ',' if !in_quotes => field.push(token.take().ok_or("a comma must directly follow a name")?),
            ' ' | '\t' | '\r' if !in_quotes => {
                if let Some(last) = token.take() {
                    field.push(last);
                    fields.push(take(&mut field));
                }
            }
            _ => token.get_or_insert_default().text.push(character),
        }
    }
    if in_quotes {
        return Err("unterminated quoted name".into());
    }
    field.extend(token);
    if !field.is_empty() {
        fields.push(field);
    }
    Ok(fields)
}

/// Returns `None` for an empty record, and for one about a kind of connection that cannot occur.
fn parse_rule(fields: Vec<Vec<Token>>) -> Result<Option<Rule>, String> {
    if fields.is_empty() {
        return Ok(None);
    }
    let mut fields = fields.into_iter();
    let uses_tls = match single_value(fields.next(), "connection type")?.as_str() {
        "host" | "hostnogssenc" => None,
        "hostssl" => Some(true),
        "hostnossl" => Some(false),
        "local" | "hostgssenc" => return Ok(None),
        other => return Err(format!("record type \"{other}\" is not supported")),
    };
    let databases = fields.next().ok_or("the database is missing")?;
    let users = fields.next().ok_or("the role is missing")?;
    for token in databases.iter().chain(&users) {
        if token.text.starts_with('/') || token.keyword().starts_with('@') {
            return Err(format!("\"{}\": regular expressions and name files are not supported", token.text));
        }
    }
    let network = match single_value(fields.next(), "address")?.as_str() {
        "all" => None,
        text => Some(parse_network(text, &mut fields)?),
    };
    let method = match single_value(fields.next(), "authentication method")?.as_str() {
        "reject" => None,
        "trust" => Some(AuthMethod::Trust),
        // PostgreSQL also uses SCRAM for `md5` if the role has a SCRAM verifier.
        "scram-sha-256" | "md5" => Some(AuthMethod::Password),
        "cert" => Some(AuthMethod::Certificate),
        other => return Err(format!("authentication method \"{other}\" is not supported")),
    };
    let is_by_certificate = method == Some(AuthMethod::Certificate);
    let mut certificate =
        if is_by_certificate { CertificateCheck::VerifyFull } else { CertificateCheck::Off };
    for option in fields.flatten() {
        certificate = match option.text.as_str() {
            "clientcert=verify-full" => CertificateCheck::VerifyFull,
            "clientcert=verify-ca" if !is_by_certificate => CertificateCheck::VerifyCa,
            other => return Err(format!("option \"{other}\" is not supported with this method")),
        };
    }
    if certificate != CertificateCheck::Off && uses_tls != Some(true) {
        return Err("only a hostssl rule can require a client certificate".into());
    }
    Ok(Some(Rule { uses_tls, databases, users, network, method, certificate }))
}

/// Parses `ADDRESS/LENGTH`, or an address whose mask is the next of `fields`.
fn parse_network(
    text: &str,
    fields: &mut impl Iterator<Item = Vec<Token>>,
) -> Result<(IpAddr, IpAddr), String> {
    let (address, length) =
        text.split_once('/').map_or((text, None), |(address, length)| (address, Some(length)));
    let Ok(address) = address.parse::<IpAddr>() else {
        return Err(format!(
            "\"{text}\" is no IP address; host names, samehost and samenet are not supported"
        ));
    };
    if address != address.to_canonical() {
        return Err(format!("\"{text}\" would never match: write it as an IPv4 address"));
    }
    let mask = match (address, length.map(str::parse::<u32>)) {
        (_, None) => single_value(fields.next(), "mask")?.parse::<IpAddr>().ok(),
        (IpAddr::V4(_), Some(Ok(length @ 0..=32))) => {
            Some(IpAddr::V4(u32::MAX.unbounded_shl(32 - length).into()))
        }
        (IpAddr::V6(_), Some(Ok(length @ 0..=128))) => {
            Some(IpAddr::V6(u128::MAX.unbounded_shl(128 - length).into()))
        }
        _ => None,
    };
    match mask {
        Some(mask) if mask.is_ipv4() == address.is_ipv4() => Ok((address, mask)),
        _ => Err(format!("\"{text}\" has no valid mask")),
    }
}

fn single_value(field: Option<Vec<Token>>, what: &str) -> Result<String, String> {
    match field.as_deref() {
        Some([token]) => Ok(token.text.clone()),
        Some(_) => Err(format!("the {what} cannot be a list")),
        None => Err(format!("the {what} is missing")),
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use cairn_sql::session::Credentials;
    use cairn_sql_catalog::role::Verifier;
    use cairn_sql_expr::TlsInfo;

    use super::*;

    /// Returns whether `text` admits `ann`, a member of `staff`, to the database `staff`.
    fn admits(text: &str, host: &str, tls: Option<&TlsInfo>) -> bool {
        let rules = HostRules { path: PathBuf::new(), rules: RwLock::new(parse(text).unwrap()) };
        let credentials = &Credentials {
            has_password: true,
            verifier: Verifier::mock(b"", "ann"),
            is_superuser: true,
            member_of: vec!["ann".into(), "staff".into()],
        };
        let peer = SocketAddr::new(host.parse().unwrap(), 1);
        rules.method_for(&LoginAttempt { user: "ann", database: "staff", peer, tls, credentials }).is_ok()
    }

    #[test]
    fn the_first_rule_with_matching_names_decides() {
        for (text, expected) in [
            ("local all all peer\n\nhost all all all trust# comment", true),
            ("host all ann all reject\nhost all all all trust", false),
            ("host all bob all reject\nhost all all all trust", true),
            ("host \"a \"\"#\", staff bob,\\\n \"ann\" all md5", true),
            ("host samerole +\"staff\" all trust", true),
            ("host sameuser,replication,\"all\" all all trust", false),
            ("host all \"all\",\"+staff\",+other,staff,Ann all trust", false),
            ("hostssl all all all trust", false),
            ("hostnossl all all all trust", true),
        ] {
            assert_eq!(admits(text, "10.0.0.1", None), expected, "{text}");
        }
    }

    #[test]
    fn networks_match_within_their_family() {
        for (network, inside, outside) in [
            ("10.1.2.0/23", "10.1.3.255", "10.1.4.0"),
            ("10.1.0.0 255.255.0.0", "::ffff:10.1.2.3", "10.2.0.0"),
            ("0.0.0.0/0", "192.0.2.1", "::1"),
            ("::/0", "2001:db8::1", "::ffff:192.0.2.1"),
            ("::1/128", "::1", "::"),
        ] {
            let text = format!("host all all {network} trust");
            assert!(admits(&text, inside, None) && !admits(&text, outside, None), "{network}");
        }
    }

    #[test]
    fn rules_can_require_a_certificate() {
        for (method, expected) in [
            ("cert", [true, false, false, false]),
            ("md5 clientcert=verify-full", [true, false, false, false]),
            ("trust clientcert=verify-ca", [true, true, false, false]),
        ] {
            let admitted = [Some("ann"), Some("bob"), Some("node"), None].map(|name| {
                let tls = TlsInfo {
                    version: String::new(),
                    cipher: String::new(),
                    client: name.map(str::to_owned),
                };
                admits(&format!("hostssl all all all {method}\nhost all all all trust"), "::1", Some(&tls))
            });
            assert_eq!(admitted, expected, "{method}");
        }
    }

    #[test]
    fn one_unusable_line_rejects_the_file() {
        assert!(parse("# nothing").is_err());
        for line in [
            "include other.conf",
            "host all all all",
            "host all \"ann all reject",
            "host all /^a all reject",
            "host @names all all reject",
            "host all all db.example reject",
            "host all all 10.0.0.1 reject",
            "host all all 10.0.0.0/33 reject",
            "host all all 10.0.0.0 ffff:: reject",
            "host all all ::ffff:10.0.0.1/128 reject",
            "host all all all ldap",
            "host all all all trust,reject",
            "host all all all cert",
            "hostssl all all all cert map=names",
            "hostssl all all all cert clientcert=verify-ca",
        ] {
            let parsed = parse(&format!("host all all all trust\n{line}"));
            assert!(parsed.is_err_and(|error| error.starts_with("line 2: ")), "{line}");
        }
    }
}
