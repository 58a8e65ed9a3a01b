//! The stores and backups in `fixture/release` must give the same answers as they gave to the
//! binaries that wrote them, and must accept writes. The script `write` there describes an archive.

use std::path::Path;
use std::process::Command;
use std::{fs, thread};

use tempfile::TempDir;

use crate::cairn::cairn;
use crate::process::{Node, free_port, output_of, psql};

const FIXTURES: &str = "tests/cli/fixture/release";

#[test]
fn stores_open_after_a_crash() {
    for root in unpack_all() {
        let stores = (1..=3).map(|number| root.path().join(format!("n{number}")));
        let stores: Vec<_> = stores.filter(|store| store.exists()).collect();
        let addresses: Vec<String> = stores.iter().map(|_| format!("127.0.0.1:{}", free_port())).collect();
        let join = addresses.join(",");
        // No node serves until a majority is running.
        let nodes: Vec<Node> = thread::scope(|scope| {
            let mut starting = Vec::new();
            for (store, address) in stores.iter().zip(&addresses) {
                // A disk that is near its reserve would invalidate the old slot.
                let flags = ["--rpc-addr", address.as_str(), "--join", join.as_str(), "--disk-reserve=16MiB"];
                starting.push(scope.spawn(move || Node::start(store, &flags)));
            }
            starting.into_iter().map(|thread| thread.join().unwrap()).collect()
        });
        check(&nodes[0], root.path(), "store");
        drop(nodes);
        output_of(cairn(&["debug", "check"]).arg(&stores[0]));
    }
}

#[test]
#[ignore = "long"]
fn full_incremental_and_continuous_backups_are_restored() {
    for root in unpack_all() {
        let url = format!("file://{}/backup", root.path().display());
        output_of(&mut cairn(&["backup", "verify", &url]));
        for stage in ["full", "incremental", "continuous"] {
            let store = root.path().join(stage);
            let time = fs::read_to_string(store.with_extension("time")).unwrap();
            let node = Node::start(&store, &[]);
            psql(&node, &[&format!("RESTORE FROM '{url}' AS OF SYSTEM TIME '{}'", time.trim())]);
            check(&node, root.path(), stage);
            node.stop();
            output_of(cairn(&["debug", "check"]).arg(&store));
        }
    }
}

#[test]
fn encrypted_backups_are_restored() {
    for root in unpack_all() {
        let node = Node::start(&root.path().join("new"), &[]);
        let url = format!("file://{}/encrypted", root.path().display());
        let options = "new_name = 'shop', passphrase = 'fixture'";
        psql(&node, &[&format!("RESTORE DATABASE postgres FROM '{url}' WITH ({options})")]);
        assert_eq!(query_shop(&node, &["-c", "TABLE notes"]), "decrypted\n");
    }
}

/// Unpacks each archive into a temporary directory that is named after it.
fn unpack_all() -> Vec<TempDir> {
    let mut roots = Vec::new();
    for path in fs::read_dir(FIXTURES).unwrap().map(|entry| entry.unwrap().path()) {
        if path.extension().is_some_and(|extension| extension == "gz") {
            let root = TempDir::with_prefix(path.file_name().unwrap()).unwrap();
            output_of(Command::new("tar").arg("-xzf").arg(&path).arg("-C").arg(root.path()));
            roots.push(root);
        }
    }
    assert!(!roots.is_empty(), "{FIXTURES} has no archive");
    roots
}

/// Compares the node's data with that recorded at `stage`, and then changes it.
fn check(node: &Node, root: &Path, stage: &str) {
    let version = format!("version={}", fs::read_to_string(root.join("version")).unwrap().trim());
    let found = query_shop(node, &["-v", &version, "-f", &format!("{FIXTURES}/read.sql")]);
    let expected = root.join(format!("{stage}.out"));
    assert_eq!(found, fs::read_to_string(&expected).unwrap(), "{}", expected.display());

    // The trigger adds an event, whose sequence must not repeat a value.
    let events = || query_shop(node, &["-c", "SELECT DISTINCT id FROM events"]).lines().count();
    let before = events();
    query_shop(node, &["-c", "CALL change(4)"]);
    assert_eq!(events(), before + 1, "{}", expected.display());
}

/// Runs psql in the database `shop`, and returns its output. Panics on an error or a warning.
fn query_shop(node: &Node, args: &[&str]) -> String {
    let url = format!("postgresql://postgres@127.0.0.1:{}/shop", node.port);
    let output = Command::new("psql").env("LC_ALL", "C").args(["-XqAt", &url]).args(args).output().unwrap();
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && errors.is_empty(), "{args:?}: {errors}");
    String::from_utf8(output.stdout).unwrap()
}
