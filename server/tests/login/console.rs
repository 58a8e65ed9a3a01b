//! The web console's API: authentication, privileges, and protection against other web sites.

use std::process::Command;

use serde_json::{Value, json};
use tokio_postgres::Client;

use crate::process::{Node, free_port, output_of};
use crate::{cert, external_address, log_in};

/// Sends requests with curl.
#[derive(Clone, Debug)]
struct Browser {
    origin: String,
    options: Vec<String>,
}

impl Browser {
    fn new(origin: String) -> Browser {
        Browser { origin, options: Vec::new() }
    }

    fn with(&self, options: &[&str]) -> Browser {
        let mut browser = self.clone();
        browser.options.extend(options.iter().map(ToString::to_string));
        browser
    }

    /// Returns the status and the body of the response.
    fn request(&self, path: &str) -> (u16, String) {
        let mut curl = Command::new("curl");
        curl.args(["-sS", "--noproxy", "*", "-w", "\n%{http_code}"]).args(&self.options);
        let output = output_of(curl.arg(format!("{}{path}", self.origin)));
        let (body, status) = output.rsplit_once('\n').unwrap();
        (status.parse().unwrap(), body.to_owned())
    }

    fn json(&self, path: &str) -> Value {
        let (status, body) = self.request(path);
        assert_eq!(status, 200, "{path}: {body}");
        serde_json::from_str(&body).unwrap()
    }

    /// Returns a browser that sends the new token, or the status of the refusal.
    fn sign_in(&self, user: &str, password: &str) -> Result<Browser, u16> {
        let login = json!({ "user": user, "password": password, "database": "postgres" }).to_string();
        match self.with(&["-H", "Content-Type: application/json", "-d", &login]).request("/api/login") {
            (200, body) => {
                let body: Value = serde_json::from_str(&body).unwrap();
                Ok(self.with(&["-H", &format!("Authorization: Bearer {}", body["token"].as_str().unwrap())]))
            }
            (status, _) => Err(status),
        }
    }

    /// Returns the path of the plan of the recorded statement that starts with `text`.
    fn plan_path(&self, text: &str) -> String {
        let response = self.json("/api/statements");
        let mut rows = response["statements"].as_array().unwrap().iter();
        let row = rows.find(|row| row["query"].as_str().unwrap().starts_with(text)).expect("it is recorded");
        let queryid = row["queryid"].as_str().unwrap();
        format!("/api/plan?userid={}&dbid={}&queryid={queryid}", row["userid"], row["dbid"])
    }
}

/// Starts a node without certificates that has the role `ann`. Also returns a superuser's session.
async fn start(root: &tempfile::TempDir) -> (Node, Client, Browser) {
    let address = format!("127.0.0.1:{}", free_port());
    let node = Node::start(root.path(), &["--http-addr", &address]);
    let admin = log_in(node.port, "postgres", None).await.unwrap();
    let setup = "CREATE ROLE ann LOGIN PASSWORD 'secret'; GRANT CREATE ON SCHEMA public TO ann";
    admin.batch_execute(setup).await.unwrap();
    (node, admin, Browser::new(format!("http://{address}")))
}

#[tokio::test]
async fn signing_in_follows_the_rules_of_sql() {
    let root = tempfile::tempdir().unwrap();
    let (node, admin, browser) = start(&root).await;
    for path in [
        "/api/cluster",
        "/api/unreachable",
        "/api/statements",
        "/api/views/sessions",
        "/api/plan?userid=1&dbid=1&queryid=1",
    ] {
        assert_eq!(browser.request(path).0, 401);
        assert_eq!(browser.with(&["-H", "Authorization: Bearer guess"]).request(path).0, 401);
    }
    let roles = "CREATE ROLE idle PASSWORD 'x'; CREATE ROLE late LOGIN PASSWORD 'x' VALID UNTIL '2020-01-01';
        CREATE ROLE single LOGIN CONNECTION LIMIT 1";
    admin.batch_execute(roles).await.unwrap();
    for user in ["ann", "nobody", "idle", "late", "postgres\0"] {
        assert_eq!(browser.sign_in(user, "x").unwrap_err(), 401, "{user}");
    }
    browser.sign_in("single", "").unwrap();
    assert_eq!(browser.sign_in("single", "").unwrap_err(), 503);

    let ann = browser.sign_in("ann", "secret").unwrap();
    ann.json("/api/views/sessions");
    ann.with(&["-X", "POST"]).json("/api/logout");
    assert_eq!(ann.request("/api/views/sessions").0, 401);

    let ann = browser.sign_in("ann", "secret").unwrap();
    let terminate = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = 'ann'";
    admin.batch_execute(terminate).await.unwrap();
    assert_ne!(ann.request("/api/views/sessions").0, 200);

    admin.batch_execute("REVOKE CONNECT ON DATABASE postgres FROM PUBLIC").await.unwrap();
    assert_eq!(browser.sign_in("ann", "secret").unwrap_err(), 403);
    node.stop();
}

#[tokio::test]
async fn a_role_sees_only_what_sql_shows_it() {
    let root = tempfile::tempdir().unwrap();
    let (_node, admin, browser) = start(&root).await;
    admin.batch_execute("CREATE TABLE payroll (id int PRIMARY KEY)").await.unwrap();
    admin.batch_execute("DELETE FROM payroll WHERE id = 7").await.unwrap();
    let (postgres, ann) =
        (browser.sign_in("postgres", "").unwrap(), browser.sign_in("ann", "secret").unwrap());
    for path in ["/api/views/sessions", "/api/statements", "/api/statements?search=PAYROLL"] {
        assert!(postgres.json(path).to_string().contains("payroll"), "{path}");
        assert!(!ann.json(path).to_string().contains("payroll"), "{path}");
    }
    assert_eq!(postgres.json("/api/views/jobs")["columns"][0], "job_id");
    assert_eq!(ann.request("/api/views/jobs").0, 403);
    let cluster = postgres.json("/api/cluster");
    assert_eq!(cluster["shards"][0]["leaseholder"], 1);
    assert_eq!(postgres.json("/api/views/tables")["rows"][0][1], "payroll");
    assert_eq!(postgres.json("/api/views/slots")["columns"][0], "slot_name");
    let plan = postgres.plan_path("DELETE FROM payroll");
    assert!(postgres.json(&plan).to_string().contains("payroll_pkey"));

    // Reading another role's statements does not allow planning them as that role.
    admin.batch_execute("GRANT pg_read_all_stats TO ann").await.unwrap();
    assert_eq!(ann.plan_path("DELETE FROM payroll"), plan);
    assert_eq!(ann.request(&plan).0, 404);

    // Changes of privileges apply to an open console.
    for (attribute, status) in [("SUPERUSER", 200), ("NOSUPERUSER", 403)] {
        admin.batch_execute(&format!("ALTER ROLE ann {attribute}")).await.unwrap();
        for path in ["/api/cluster", "/api/views/ranges", "/api/history?seconds=60", "/api/events"] {
            assert_eq!(ann.request(path).0, status, "{path}");
        }
    }
}

#[tokio::test]
async fn stopping_a_session_needs_the_privilege_and_cannot_be_forged() {
    let root = tempfile::tempdir().unwrap();
    let (node, admin, browser) = start(&root).await;
    admin.batch_execute("CREATE ROLE bob LOGIN").await.unwrap();
    let bob = log_in(node.port, "bob", None).await.unwrap();
    let pid: i32 = bob.query_one("SELECT pg_backend_pid()", &[]).await.unwrap().get(0);
    let signal = |browser: &Browser, pid: i32, terminate: bool| {
        let body = json!({ "pid": pid, "terminate": terminate }).to_string();
        browser.with(&["-H", "Content-Type: application/json", "-d", &body]).request("/api/signal").0
    };
    let ann = browser.sign_in("ann", "secret").unwrap();
    assert_eq!(signal(&browser, pid, true), 401);
    assert_eq!(signal(&ann, pid, true), 403);
    admin.batch_execute("GRANT pg_signal_backend TO ann").await.unwrap();
    assert_eq!(signal(&ann.with(&["-H", "Origin: http://other.example"]), pid, true), 403);
    assert_eq!(signal(&ann.with(&["-X", "GET"]), pid, true), 405);
    assert_eq!(signal(&ann, 0, true), 404);
    assert_eq!(signal(&ann, pid, false), 200);
    bob.batch_execute("SELECT 1").await.unwrap();
    assert_eq!(signal(&ann, pid, true), 200);
    bob.batch_execute("SELECT pg_sleep(60)").await.unwrap_err();
}

#[tokio::test]
async fn a_roles_code_never_runs_as_the_viewer() {
    let root = tempfile::tempdir().unwrap();
    let (node, admin, browser) = start(&root).await;
    admin.batch_execute("ALTER DATABASE postgres OWNER TO ann").await.unwrap();
    let ann = log_in(node.port, "ann", Some("secret")).await.unwrap();
    let traps = "CREATE TABLE notes (id int PRIMARY KEY);
        CREATE VIEW public.pg_locks AS SELECT 1 AS planted;
        ALTER DATABASE postgres SET search_path = public, pg_catalog";
    ann.batch_execute(traps).await.unwrap();
    ann.batch_execute("DELETE FROM notes").await.unwrap();
    let postgres = browser.sign_in("postgres", "").unwrap();
    postgres.json("/api/views/sessions");
    let plan = postgres.plan_path("DELETE FROM notes");
    postgres.json(&plan);
    admin.batch_execute("ALTER ROLE ann NOLOGIN").await.unwrap();
    let (status, response) = postgres.request(&plan);
    assert!(status == 400 && response.contains("not permitted to log in"), "{response}");
}

#[tokio::test]
async fn other_web_sites_cannot_use_a_trusted_login() {
    let root = tempfile::tempdir().unwrap();
    let (_node, _admin, browser) = start(&root).await;
    for header in [
        "Host: rebound.example",
        "Host: 127.0.0.1.rebound.example",
        "Origin: http://other.example",
        "Origin: http://127.0.0.1:1",
        "Origin: null",
    ] {
        assert_eq!(browser.with(&["-H", header]).sign_in("postgres", "").unwrap_err(), 403, "{header}");
    }
    browser.with(&["-H", "Host: [::1]:80", "-H", "Origin: http://[::1]:80"]).sign_in("postgres", "").unwrap();
    // A form on another site can send this without a preflight request.
    let form = ["-H", "Content-Type: text/plain", "-d", r#"{"user": "postgres", "database": "postgres"}"#];
    assert_eq!(browser.with(&form).request("/api/login").0, 415);
    assert!(browser.with(&["-i"]).request("/").1.contains("Content-Security-Policy: default-src 'none'"));
    assert_eq!(browser.with(&["-H", "Host: balancer.example"]).request("/health").0, 200);
}

#[test]
fn certificates_protect_the_console_but_not_the_probes() {
    let root = tempfile::tempdir().unwrap();
    let certs = root.path().join("certs");
    for args in [&["create-ca"][..], &["create-node", "127.0.0.1"], &["create-client", "postgres"]] {
        cert(&certs, args);
    }
    let (port, file) = (free_port(), |name: &str| certs.join(name).display().to_string());
    let flags = ["--certs-dir", &file(""), "--http-addr", &format!("0.0.0.0:{port}")];
    let _node = Node::start(&root.path().join("store"), &flags);
    let browser = Browser::new(format!("https://127.0.0.1:{port}")).with(&["--cacert", &file("ca.crt")]);
    let holding = |name| {
        browser.with(&["--cert", &file(&format!("{name}.crt")), "--key", &file(&format!("{name}.key"))])
    };
    assert_eq!(browser.sign_in("postgres", "").unwrap_err(), 401);
    assert_eq!(holding("node").sign_in("postgres", "").unwrap_err(), 401);
    holding("client.postgres").sign_in("postgres", "").unwrap().json("/api/cluster");

    let Some(address) = external_address() else { return };
    let remote =
        Browser::new(format!("http://127.0.0.1:{port}")).with(&["--interface", &address.to_string()]);
    assert_eq!(remote.request("/").0, 307);
    assert_eq!(remote.sign_in("postgres", "").unwrap_err(), 403);
    assert_eq!(remote.request("/health").0, 200);
}

#[tokio::test]
async fn host_rules_govern_sql_replication_and_the_console() {
    let root = tempfile::tempdir().unwrap();
    let (file, address) = (root.path().join("pg_hba.conf"), format!("127.0.0.1:{}", free_port()));
    std::fs::write(&file, "host all postgres all trust\nhost postgres +staff 127.0.0.0/8 md5").unwrap();
    let flags = ["--http-addr", &address, "--hba-file", file.to_str().unwrap()];
    let node = Node::start(&root.path().join("store"), &flags);
    let browser = Browser::new(format!("http://{address}"));
    let admitted = |password: &str| {
        let psql = |replication: &str| {
            let target = format!("dbname=postgres password={password} replication={replication}");
            let mut psql = Command::new("psql");
            psql.args(["-Xw", "-h127.0.0.1", "-Uann", "-cSELECT 1", "-p", &node.port.to_string(), &target]);
            psql.output().unwrap().status.success()
        };
        [psql("off"), psql("database"), browser.sign_in("ann", password).is_ok()]
    };
    let admin = log_in(node.port, "postgres", None).await.unwrap();
    admin.batch_execute("CREATE ROLE ann LOGIN REPLICATION PASSWORD 'secret'").await.unwrap();
    assert_eq!(admitted("secret"), [false; 3]);
    admin.batch_execute("CREATE ROLE team ROLE ann; CREATE ROLE staff ROLE team").await.unwrap();
    assert_eq!(admitted("secret"), [true; 3]);
    assert_eq!(admitted("wrong"), [false; 3]);

    // The second file is invalid, so the first stays in force.
    for rules in ["host ann,postgres ann all reject\nhost all all all trust", "host all all all trust\nhost"]
    {
        std::fs::write(&file, rules).unwrap();
        admin.batch_execute("SELECT pg_reload_conf()").await.unwrap();
        assert_eq!(admitted("secret"), [false; 3], "{rules}");
    }
    let login = json!({ "user": "ann", "database": "" }).to_string();
    let (_, body) =
        browser.with(&["-H", "Content-Type: application/json", "-d", &login]).request("/api/login");
    assert!(body.contains("pg_hba.conf rejects connection"), "{body}");
}

#[tokio::test]
async fn a_plan_needs_the_authentication_that_the_host_rules_require() {
    let root = tempfile::tempdir().unwrap();
    let (file, address) = (root.path().join("pg_hba.conf"), format!("127.0.0.1:{}", free_port()));
    std::fs::write(&file, "host all all all trust").unwrap();
    let flags = ["--http-addr", &address, "--hba-file", file.to_str().unwrap()];
    let node = Node::start(&root.path().join("store"), &flags);
    let browser = Browser::new(format!("http://{address}"));
    let admin = log_in(node.port, "postgres", None).await.unwrap();
    admin.batch_execute("ALTER ROLE postgres PASSWORD 'secret'").await.unwrap();
    admin.batch_execute("SELECT amname FROM pg_am").await.unwrap();
    let trusted = browser.sign_in("postgres", "").unwrap();
    let plan = trusted.plan_path("SELECT amname");
    trusted.json(&plan);
    for (method, refusal) in [("reject", "rejects connection"), ("md5", "requires a password")] {
        std::fs::write(&file, format!("host all all all {method}")).unwrap();
        admin.batch_execute("SELECT pg_reload_conf()").await.unwrap();
        let (_, body) = trusted.request(&plan);
        assert!(body.contains(refusal), "{body}");
    }
    browser.sign_in("postgres", "secret").unwrap().json(&plan);
}
