//! A store and a continuous backup of cluster version 2, written by `fixture/version-2.sql`, must
//! keep their publications, role settings and collated indexes.

use std::process::Command;

use tempfile::TempDir;

use crate::process::{Node, output_of, psql};

const PUBLICATIONS: &str =
    "SELECT pubname, pubowner::regrole, attnames, rowfilter, obj_description(oid, 'pg_publication')
    FROM pg_publication LEFT JOIN pg_publication_tables USING (pubname) ORDER BY 1";

fn unpack() -> TempDir {
    let root = tempfile::tempdir().unwrap();
    output_of(
        Command::new("tar").args(["-xzf", "tests/cli/fixture/version-2.tar.gz", "-C"]).arg(root.path()),
    );
    root
}

fn query(node: &Node, user: &str, database: &str, sql: &str) -> String {
    let url = format!("postgresql://{user}@127.0.0.1:{}/{database}", node.port);
    output_of(Command::new("psql").args(["-XqAt", &url, "-c", sql]))
}

fn check_shop(node: &Node, name: &str) {
    assert_eq!(
        query(node, "ann", name, PUBLICATIONS),
        "kept|ann|{id}|(id > 1)|a comment\nlater|postgres|{id,note}||\n"
    );
    assert_eq!(query(node, "ann", name, "SHOW app.level"), "ann in shop\n");
    assert_eq!(query(node, "postgres", name, "SHOW app.level"), "database\n");
    let lookup = r"SELECT count(*) FROM other.words WHERE word = 'e' || repeat(U&'\0301', 1001) || U&'\0323'";
    let found = query(node, "ann", name, &format!("SET enable_seqscan = off; {lookup}; EXPLAIN {lookup}"));
    assert!(found.starts_with("1\n") && found.contains("words_word_idx"), "{found}");
}

#[test]
fn a_store_is_converted_once() {
    let root = unpack();
    let start = || Node::start(&root.path().join("store"), &[]);
    start().kill();
    let node = start();
    check_shop(&node, "shop");
    assert_eq!(
        query(&node, "ann", "postgres", "SHOW app.level; SELECT cairn_cluster_version()"),
        "ann in postgres\n3\n"
    );
    query(
        &node,
        "postgres",
        "shop",
        "DROP PUBLICATION kept, later; ALTER ROLE ann IN DATABASE shop RESET ALL",
    );
    node.kill();
    assert_eq!(query(&start(), "ann", "shop", &format!("{PUBLICATIONS}; SHOW app.level")), "database\n");
}

#[test]
fn a_backup_is_converted_by_its_restore() {
    let root = unpack();
    let (store, url) = (root.path().join("new"), format!("file://{}/backup", root.path().display()));
    let node = Node::start(&store, &[]);
    psql(
        &node,
        &[
            &format!("RESTORE FROM '{url}'"),
            &format!("RESTORE DATABASE shop FROM '{url}' WITH (new_name = 'copy')"),
        ],
    );
    check_shop(&node, "shop");
    check_shop(&node, "copy");
    // The backup has no OIDs for NOT NULL constraints, and two copies of a table must not share
    // them.
    query(&node, "postgres", "shop", &format!("RESTORE TABLE t FROM '{url}' WITH (new_name = 't2')"));
    let constraints = "SELECT count(DISTINCT oid) FROM pg_constraint WHERE conname = 't_id_not_null'";
    assert_eq!(query(&node, "postgres", "shop", constraints), "2\n");
}
