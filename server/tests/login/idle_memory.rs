//! The resident memory of idle connections.

use std::time::{Duration, Instant};

use crate::log_in;
use crate::process::Node;

#[tokio::test]
async fn an_idle_connection_occupies_little_memory() {
    const MAX_KB_PER_CONNECTION: u64 = 240;
    let root = tempfile::tempdir().unwrap();
    let node = Node::start(root.path(), &[]);
    let mut clients = Vec::new();
    let mut connect = async |count| {
        for _ in 0..count {
            let client = log_in(node.port, "postgres", None).await.unwrap();
            client.batch_execute("SELECT 1").await.unwrap();
            clients.push(client);
        }
    };
    // The first connections may use huge pages.
    connect(40).await;
    let before = node.memory_kb("RssAnon:");
    connect(300).await;
    let each = || node.memory_kb("RssAnon:").saturating_sub(before) / 300;
    let deadline = Instant::now() + Duration::from_secs(30);
    while each() > MAX_KB_PER_CONNECTION {
        assert!(Instant::now() < deadline, "{} KiB per connection", each());
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    for client in &clients {
        assert_eq!(client.query_one("SELECT 1 + 1", &[]).await.unwrap().get::<_, i32>(0), 2);
    }
}
