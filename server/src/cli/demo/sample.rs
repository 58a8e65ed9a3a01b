//! The sample data of `cairn demo`, a small shop, and a light load on it. Both use ordinary client
//! connections, so the console shows them as it would an application.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::time::sleep;
use tokio_postgres::{Client, Config, NoTls};

use crate::error::{Error, Result};

/// The highest ids in `sample.sql`.
const MAX_CUSTOMER_ID: i32 = 200;
const MAX_PRODUCT_ID: i32 = 7;

/// Pause between two orders of one client.
const THINK_TIME: Duration = Duration::from_millis(200);

const RETRY_INTERVAL: Duration = Duration::from_secs(1);

const INSERT_ORDER: &str = "INSERT INTO orders (customer_id, product_id, quantity) VALUES ($1, $2, 1)";
const RECENT_ORDERS: &str = "SELECT name, quantity * price FROM orders JOIN products p ON p.id = product_id \
                             WHERE customer_id = $1 ORDER BY ordered_at DESC LIMIT 5";

/// Creates and fills the tables in the database `postgres`. Fails if they exist.
pub(super) async fn create(node: SocketAddr) -> Result<()> {
    let failed = |error: tokio_postgres::Error| {
        Error::new(format!("cannot create the sample data: {}", describe(&error)))
    };
    let client = connect(node).await.map_err(failed)?;
    client.batch_execute(include_str!("sample.sql")).await.map_err(failed)
}

/// Creates the tablespaces and tables of `--regions`, and waits up to 60 s until they are placed.
pub(super) async fn create_regions(node: SocketAddr) -> Result<()> {
    let failed = |error: tokio_postgres::Error| {
        Error::new(format!("cannot create the tablespaces: {}", describe(&error)))
    };
    let client = connect(node).await.map_err(failed)?;
    for statement in include_str!("regions.sql").split_terminator(";\n") {
        client.batch_execute(statement).await.map_err(failed)?;
    }
    for _ in 0..60 {
        let unplaced = "SELECT 1 FROM cairn_internal.placement WHERE problem IS NOT NULL";
        if client.query(unplaced, &[]).await.map_err(failed)?.is_empty() {
            return Ok(());
        }
        sleep(RETRY_INTERVAL).await;
    }
    Err(Error::new("the replicas have not reached their regions within 60 s".to_owned()))
}

/// Places and reads orders through one node until it is dropped. The user may change the tables or
/// end the session, so the client reconnects after an error, which it logs unless it is a repeat.
pub(super) async fn run_load(node: SocketAddr) {
    let mut last_error = String::new();
    loop {
        let Err(error) = place_orders(node).await;
        let error = describe(&error);
        if error != last_error {
            tracing::error!(%node, %error, "the sample load failed and will retry");
            last_error = error;
        }
        sleep(RETRY_INTERVAL).await;
    }
}

async fn place_orders(node: SocketAddr) -> Result<Infallible, tokio_postgres::Error> {
    let client = connect(node).await?;
    loop {
        let customer: i32 = rand::random_range(1..=MAX_CUSTOMER_ID);
        let product: i32 = rand::random_range(1..=MAX_PRODUCT_ID);
        client.execute(INSERT_ORDER, &[&customer, &product]).await?;
        client.query(RECENT_ORDERS, &[&customer]).await?;
        sleep(THINK_TIME).await;
    }
}

async fn connect(node: SocketAddr) -> Result<Client, tokio_postgres::Error> {
    let mut config = Config::new();
    config.host(node.ip().to_string()).port(node.port()).user("postgres").application_name("cairn demo");
    let (client, connection) = config.connect(NoTls).await?;
    tokio::spawn(connection);
    Ok(client)
}

fn describe(error: &tokio_postgres::Error) -> String {
    error.as_db_error().map_or_else(|| error.to_string(), |error| error.message().to_owned())
}
