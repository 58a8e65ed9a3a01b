//! Damaged stores and lost quorums, with real files and processes.

mod corruption;
mod recover;

use std::fs;
use std::path::{Path, PathBuf};

use crate::monitoring::{execute, metric, query, start, wait_until};
use crate::process::{Cluster, Node};

/// Creates 300 rows that do not compress, and so fill several blocks.
const CREATE_TABLE: &str = "CREATE TABLE t (a int PRIMARY KEY, b text); \
    INSERT INTO t SELECT g, (SELECT string_agg(md5(g || '.' || i), '') FROM generate_series(1, 20) i) \
    FROM generate_series(1, 300) g";

/// Reads all of that table.
const DIGEST: &str = "SELECT md5(string_agg(b, '' ORDER BY a)) FROM t";

/// Starts the nodes 1 to 3, the first without `--join`, and returns them with their HTTP ports.
fn start_three(root: &Path, options: &[&'static str]) -> (Cluster, Vec<u16>) {
    let first = start(&root.join("n1"), &[], options);
    let others = ["n2", "n3"].map(|name| start(&root.join(name), &[first.0.rpc_port], options));
    let (nodes, http) = [first].into_iter().chain(others).unzip();
    let cluster = Cluster { nodes };
    wait_for_voters(&cluster, ["1", "2", "3"]);
    (cluster, http)
}

/// Waits until exactly these nodes have replicas, all of which vote and are up to date.
fn wait_for_voters(cluster: &Cluster, ids: [&str; 3]) {
    cluster.wait_for_status(|rows| {
        let with_replicas = rows.iter().filter(|row| row.replica != "-");
        with_replicas.map(|row| (&*row.node, &*row.replica, &*row.lag)).eq(ids.map(|id| (id, "voter", "0")))
    });
}

fn restart(node: &mut Node) {
    node.relaunch(&[]);
    node.wait_until_serving();
}

/// Returns the paths and contents of the files in a directory.
fn read_files(directory: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let paths = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    let mut files: Vec<_> = paths.filter_map(|path| Some((path.clone(), fs::read(path).ok()?))).collect();
    files.sort();
    files
}

/// Corrupts the first log record that contains `text`.
fn corrupt_log(store: &Path, text: &str) {
    for (path, mut bytes) in read_files(&store.join("log")) {
        if let Some(at) = bytes.windows(text.len()).position(|window| window == text.as_bytes()) {
            bytes[at] ^= 1;
            return fs::write(path, bytes).unwrap();
        }
    }
    panic!("{text} is not in the log");
}
