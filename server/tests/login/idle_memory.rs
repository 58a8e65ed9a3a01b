//! The resident memory of idle connections and of freed blocks.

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

/// Fails if mimalloc was compiled without the option in `.cargo/config.toml`.
#[test]
fn a_large_block_does_not_keep_its_freed_neighbors_resident() {
    const BLOCK_BYTES: usize = 128 << 10;
    unsafe extern "C" {
        safe fn mi_collect(force: bool);
    }
    // SAFETY: each block is written within its size and freed at most once. `mincore` does not
    // access the page that it examines.
    unsafe {
        let blocks: Vec<_> = (0..1000).map(|_| libmimalloc_sys::mi_malloc(BLOCK_BYTES)).collect();
        blocks.iter().for_each(|block| block.cast::<u8>().write_bytes(1, BLOCK_BYTES));
        blocks.chunks(20).flat_map(|group| &group[1..]).for_each(|block| libmimalloc_sys::mi_free(*block));
        mi_collect(true);
        let page_bytes = libc::sysconf(libc::_SC_PAGESIZE) as usize;
        let pages = blocks.iter().map(|block| block.map_addr(|address| address.next_multiple_of(page_bytes)));
        let mut flags = 0;
        let resident =
            pages.filter(|page| libc::mincore(*page, 1, &mut flags) == 0 && flags & 1 == 1).count();
        assert!((50..500).contains(&resident), "{resident} of 1000 blocks are resident, and 50 are live");
    }
}
