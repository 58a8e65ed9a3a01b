//! Cluster settings, the default isolation level, and restricted startup options.

use std::sync::Arc;

use cairn_sql::session::{ClientInfo, Session, SqlNode};
use cairn_sql::{Result, SqlState};

use crate::nodes::{Client, with_node, with_nodes};

/// Logs in with only the given startup options.
async fn connect(node: &Arc<SqlNode>, user: &str, options: &[(&str, &str)]) -> Result<Client> {
    node.credentials(user).await?;
    let settings = options.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect();
    let info =
        ClientInfo { user: user.into(), database: "postgres".into(), settings, ..ClientInfo::default() };
    Session::new(node, 2, info).map(Client)
}

#[test]
fn alter_system_changes_the_default_level_on_every_node() {
    with_nodes(1, |_world, [local, remote]| async move {
        let mut admin = Client::new(&local, 1);
        for (statement, level) in [
            ("SELECT 1", "read committed"),
            ("ALTER SYSTEM SET default_transaction_isolation = serializable", "serializable"),
            (
                "ALTER DATABASE postgres SET default_transaction_isolation = 'repeatable read'",
                "repeatable read",
            ),
            ("ALTER DATABASE postgres RESET ALL", "serializable"),
            ("ALTER SYSTEM RESET default_transaction_isolation", "read committed"),
        ] {
            admin.sql(statement).await;
            for node in [&local, &remote] {
                let mut client = connect(node, "postgres", &[]).await.expect("login succeeds");
                assert_eq!(client.sql("SHOW transaction_isolation").await, [level], "{statement}");
            }
        }
    });
}

#[test]
fn startup_options_cannot_lift_a_superuser_limit() {
    with_node(1, |_world, node| async move {
        let mut admin = Client::new(&node, 1);
        admin.sql("CREATE ROLE app LOGIN").await;
        admin.sql("ALTER SYSTEM SET temp_file_limit = '1MB'").await;
        let refused = connect(&node, "app", &[("Temp_File_Limit", "-1")]).await;
        assert_eq!(refused.err().map(|error| error.state()), Some(SqlState::INSUFFICIENT_PRIVILEGE));
        let mut app = connect(&node, "app", &[]).await.expect("login succeeds");
        app.sql("DISCARD ALL").await;
        assert_eq!(app.sql("SHOW temp_file_limit").await, ["1MB"]);
    });
}

#[test]
fn pg_settings_shows_the_source_of_a_value() {
    const SOURCE: &str = "SELECT source FROM pg_settings WHERE name = 'work_mem'";
    with_node(1, |_world, node| async move {
        let mut admin = Client::new(&node, 1);
        for (statement, source) in [
            ("CREATE ROLE app LOGIN", "default"),
            ("ALTER SYSTEM SET work_mem = '1MB'", "configuration file"),
            ("ALTER DATABASE postgres SET work_mem = '2MB'", "database"),
            ("ALTER ROLE app SET work_mem = '3MB'", "user"),
            ("ALTER ROLE app IN DATABASE postgres SET work_mem = '4MB'", "database user"),
        ] {
            admin.sql(statement).await;
            let mut app = connect(&node, "app", &[]).await.expect("login succeeds");
            assert_eq!(app.sql(SOURCE).await, [source], "{statement}");
        }
        let mut app = connect(&node, "app", &[("work_mem", "5MB")]).await.expect("login succeeds");
        app.sql("SET work_mem = '5MB'").await;
        assert_eq!(app.sql(SOURCE).await, ["session"]);
        app.sql("RESET work_mem").await;
        assert_eq!(app.sql(SOURCE).await, ["client"]);
    });
}
