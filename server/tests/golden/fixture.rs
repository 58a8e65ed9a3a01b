//! Tests that stores written by earlier versions can still be opened.
//!
//! `fixture/store-1.tar.gz` was written in format 1 by running `write.sql` with a clean
//! shutdown, and then `write_more.sql` with `kill -9`. It therefore covers table files, the log and
//! log replay. Never regenerate it. `server/tests/cli/releases.rs` tests the stores of releases.
//!
//! The stores are read with `read.sql`, whose expected output comes from PostgreSQL like that of
//! any other script.

use std::fs;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Command;

use crate::process::{Node, psql};
use crate::script::Script;
use crate::session::Protocol;
use crate::{compare, read_recorded, render, run_script};

fn fixture_dir() -> PathBuf {
    PathBuf::from("tests/golden/fixture")
}

fn script(name: &str) -> Script {
    Script::parse(&fs::read_to_string(fixture_dir().join(name)).unwrap())
}

/// Runs the fixture scripts against PostgreSQL. Records its responses if `record` is true, and
/// otherwise compares them with the recorded ones.
pub fn check_postgresql(address: SocketAddr, record: bool, report: &mut String) {
    for name in ["write.sql", "write_more.sql"] {
        run_script(&script(name), address, Protocol::Simple, false);
    }
    let (path, read) = (fixture_dir().join("read.sql"), script("read.sql"));
    let found = run_script(&read, address, Protocol::Simple, false);
    if record {
        // `read.sql` has no statements that are expected to differ.
        fs::write(path.with_extension("out"), render(&read, &found, &found)).unwrap();
    } else {
        compare(&read, &path, "PostgreSQL", &read_recorded(&read, &path).0, &found, report);
    }
}

fn tar(args: &[&str]) {
    let output = Command::new("tar").args(args).output().unwrap();
    assert!(output.status.success(), "tar {args:?}: {}", String::from_utf8_lossy(&output.stderr));
}

#[test]
fn the_fixture_store_opens() {
    let archives = fs::read_dir(fixture_dir()).unwrap().map(|entry| entry.unwrap().path());
    let archives: Vec<PathBuf> =
        archives.filter(|path| path.extension().is_some_and(|extension| extension == "gz")).collect();
    assert!(!archives.is_empty(), "no fixture stores found");
    for archive in archives {
        let root = tempfile::tempdir().unwrap();
        tar(&["-xzf", archive.to_str().unwrap(), "-C", root.path().to_str().unwrap()]);
        let store = root.path().join("store");
        let check = Command::new(super::cairn()).args(["debug", "check"]).arg(&store).output();
        let check = check.unwrap();
        assert!(check.status.success(), "{}", String::from_utf8_lossy(&check.stdout));
        let node =
            Node::start(&store, &["--bootstrap-setting", "default_transaction_isolation=read committed"]);
        let level = psql(&node, &["SHOW transaction_isolation"]);
        assert!(level.contains("serializable"), "an existing store keeps its default level: {level}");
        let address = ([127, 0, 0, 1], node.port).into();
        let (path, read) = (fixture_dir().join("read.sql"), script("read.sql"));
        let found = run_script(&read, address, Protocol::Extended, true);
        let mut report = String::new();
        let label = format!("Cairn on {}", archive.display());
        compare(&read, &path, &label, &read_recorded(&read, &path).1, &found, &mut report);
        node.stop();
        assert!(report.is_empty(), "{report}");
    }
}
