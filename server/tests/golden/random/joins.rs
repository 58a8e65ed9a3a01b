//! Random joins and subqueries over analyzed tables that are large enough for costs to matter. Each
//! query must match PostgreSQL with all optimizer rules, and with some of them disabled.
//!
//! `CAIRN_FIRST_SEED` and `CAIRN_SEEDS` select other queries.

use std::net::SocketAddr;

use cairn_sql_catalog::settings::OptimizerRule;

use super::{ServerPair, SplitMix, format_difference};
use crate::postgresql::PostgreSql;
use crate::process::Node;
use crate::session::Session;

/// All relations have the columns `id`, `a` and `b`.
const SETUP: &str = "
CREATE TABLE small (id int PRIMARY KEY, a int UNIQUE, b int NOT NULL);
INSERT INTO small SELECT i, CASE WHEN i % 4 > 0 THEN i * 2 END, i % 5 FROM generate_series(1, 12) i;
CREATE TABLE big (id int PRIMARY KEY, a int, b int);
CREATE INDEX ON big (a, b);
INSERT INTO big SELECT i, nullif(i * 7 % 500, 3), CASE WHEN i % 9 > 0 THEN i / 2 END FROM generate_series(1, 1200) i;
CREATE TABLE heap (id bigint, a smallint, b int);
INSERT INTO heap SELECT nullif(i / 2, 4), i % 170, nullif(i * 3 % 200, 6) FROM generate_series(1, 300) i;
CREATE TABLE parts (id int PRIMARY KEY, a int, b int) PARTITION BY HASH (id);
CREATE TABLE part0 PARTITION OF parts FOR VALUES WITH (MODULUS 2, REMAINDER 0);
CREATE TABLE part1 PARTITION OF parts FOR VALUES WITH (MODULUS 2, REMAINDER 1);
CREATE INDEX ON part0 (a);
INSERT INTO parts SELECT i, nullif(i % 400, 2), i / 3 FROM generate_series(1, 800) i;
CREATE VIEW grouped AS SELECT a AS id, min(id) AS a, max(b) AS b FROM big GROUP BY a;
CREATE VIEW latest AS SELECT DISTINCT ON (a) * FROM big ORDER BY a, id DESC;
CREATE VIEW appended AS SELECT * FROM big UNION ALL SELECT id, b, 1 FROM small;
CREATE VIEW subtracted AS SELECT * FROM small EXCEPT SELECT id, id * 2, b FROM big;
CREATE VIEW guarded WITH (security_barrier) AS SELECT * FROM big WHERE id % 3 > 0;
SET jit = off;
ANALYZE";

const RELATIONS: [&str; 12] = [
    "small",
    "small",
    "big",
    "big",
    "big",
    "heap",
    "parts",
    "grouped",
    "latest",
    "appended",
    "subtracted",
    "guarded",
];

struct Generator {
    rng: SplitMix,
    aliases: usize,
}

impl Generator {
    fn query(&mut self) -> String {
        let count = 1 + self.rng.below(4);
        let (from, tables) = self.join_tree(count, 2);
        let filter = self.filter(&tables, 2);
        let [a, b] = [(); 2].map(|()| self.column(&tables));
        let value = self.value(&tables, 2);
        let direction = self.rng.choose(&["", "", "DESC", "NULLS FIRST"]);
        let limit = self.rng.choose(&["", "LIMIT 1", "LIMIT 5", "LIMIT 4 OFFSET 3"]);
        let (source, order) = (format!("FROM {from} WHERE {filter}"), format!("ORDER BY 1 {direction}, 2"));
        match self.rng.below(7) {
            0 => format!("SELECT count(*), min({a}) {source}"),
            1 => format!("SELECT {a}, {b}, count(*) {source} GROUP BY 1, 2 {order} {limit}"),
            4 => format!(
                "SELECT {a}, array_agg(DISTINCT {b}) {source} GROUP BY 1 ORDER BY 1 {direction} {limit}"
            ),
            2 => format!("SELECT DISTINCT {a}, {b} {source} {order} {limit}"),
            3 => {
                format!("SELECT {a}, {b}, (SELECT count(*) FROM heap WHERE a = {a}) {source} {order} {limit}")
            }
            _ => format!("SELECT {a}, {b}, {value} {source} {order}, 3 {limit}"),
        }
    }

    /// Returns a FROM item with `count` relations, and their alias numbers.
    fn join_tree(&mut self, count: usize, depth: usize) -> (String, Vec<usize>) {
        if count == 1 {
            let source = match depth > 0 && self.rng.one_in(6) {
                true => self.derived_table(depth - 1),
                false => self.rng.choose(&RELATIONS).to_owned(),
            };
            self.aliases += 1;
            return (format!("{source} t{}", self.aliases), vec![self.aliases]);
        }
        let on_right = if self.rng.one_in(3) { 1 + self.rng.below(count - 1) } else { 1 };
        let ((left, l), (right, r)) =
            (self.join_tree(count - on_right, depth), self.join_tree(on_right, depth));
        let kind = self.rng.choose(&["", "", "", "LEFT", "LEFT", "LEFT", "RIGHT", "FULL"]);
        let on = self.join_condition(&l, &r);
        if matches!(kind, "" | "LEFT") && self.rng.one_in(6) {
            let [id, a, b] = [(); 3].map(|()| self.column(&r));
            let tail = self.rng.choose(&["", "", "GROUP BY 1, 2, 3", "ORDER BY id, a, b LIMIT 2"]);
            let query = format!("SELECT {id} AS id, {a} AS a, {b} AS b FROM {right} WHERE {on} {tail}");
            self.aliases += 1;
            let from = format!("({left} {kind} JOIN LATERAL ({query}) t{} ON true)", self.aliases);
            return (from, [l, vec![self.aliases]].concat());
        }
        (format!("({left} {kind} JOIN {right} ON {on})"), [l, r].concat())
    }

    fn derived_table(&mut self, depth: usize) -> String {
        let count = 1 + self.rng.below(2);
        let (from, tables) = self.join_tree(count, depth);
        let (id, a, b) = (self.column(&tables), self.column(&tables), self.value(&tables, depth));
        let (filter, limit) =
            (self.filter(&tables, depth), self.rng.choose(&["", "", "ORDER BY id, a, b LIMIT 9"]));
        format!("(SELECT {id} AS id, {a} AS a, {b} AS b FROM {from} WHERE {filter} {limit})")
    }

    fn join_condition(&mut self, left: &[usize], right: &[usize]) -> String {
        let [key, other] = [(); 2].map(|()| format!("{} = {}", self.column(left), self.column(right)));
        let [p, q] = [(); 2].map(|()| self.predicate(&[left, right].concat(), 0));
        match self.rng.below(9) {
            0 => format!("{key} AND {other}"),
            1 | 2 => format!("{key} AND {p}"),
            3 => format!("({key} AND {p} OR {q} AND {key})"),
            _ => key,
        }
    }

    fn filter(&mut self, tables: &[usize], depth: usize) -> String {
        (0..self.rng.below(3))
            .fold("true".to_owned(), |all, _| all + " AND " + &self.predicate(tables, depth))
    }

    fn predicate(&mut self, tables: &[usize], depth: usize) -> String {
        let (a, b, n) = (self.column(tables), self.column(tables), self.rng.below(15));
        let not = self.rng.choose(&["", "", "NOT"]);
        match self.rng.below(if depth == 0 { 7 } else { 13 }) {
            0 => format!("{a} = {n}"),
            1 => format!("{a} < {n}"),
            2 => format!("{a} IS {not} NULL"),
            3 => format!("{a} {} {b}", self.rng.choose(&["=", "<", "<>"])),
            4 => format!("coalesce({a}, 0) < {n}"),
            5 => format!("({a} < {n} AND {b} > 2 OR {a} = 20 AND {b} IS {not} NULL)"),
            6 => format!("{a} {not} IN ({n}, 2, 30)"),
            7 | 8 => format!("{not} EXISTS {}", self.subquery("", tables, depth)),
            9 => format!("({a} = {n} OR {not} EXISTS {})", self.subquery("", tables, depth)),
            10 | 11 => format!("{a} {not} IN {}", self.subquery("", tables, depth)),
            _ => format!("{a} {} {}", self.rng.choose(&["=", ">"]), self.subquery("min", tables, depth)),
        }
    }

    fn value(&mut self, tables: &[usize], depth: usize) -> String {
        match self.rng.below(if depth == 0 { 3 } else { 7 }) {
            0 | 1 => self.column(tables),
            2 => format!("coalesce({}, 1)", self.column(tables)),
            3 => self.subquery("1 + count", tables, depth),
            4 => self.subquery("max", tables, depth),
            _ => format!(
                "CASE WHEN {} THEN {} END",
                self.predicate(tables, depth),
                self.value(tables, depth - 1)
            ),
        }
    }

    fn subquery(&mut self, aggregate: &str, outer: &[usize], depth: usize) -> String {
        let count = self.rng.choose(&[1, 1, 2]);
        let (from, tables) = self.join_tree(count, 0);
        let correlation =
            if self.rng.one_in(4) { "true".into() } else { self.join_condition(outer, &tables) };
        let filter = if self.rng.one_in(3) { self.predicate(&tables, depth - 1) } else { "true".into() };
        format!("(SELECT {aggregate}({}) FROM {from} WHERE {correlation} AND {filter})", self.column(&tables))
    }

    fn column(&mut self, tables: &[usize]) -> String {
        format!("t{}.{}", self.rng.choose(tables), self.rng.choose(&["id", "id", "a", "a", "b"]))
    }
}

#[test]
#[ignore = "needs PostgreSQL 18"]
fn random_joins_match_postgresql_with_any_rules() {
    let server = PostgreSql::start();
    let root = tempfile::tempdir().unwrap();
    let node = Node::start(root.path(), &[]);
    let address: SocketAddr = ([127, 0, 0, 1], node.port).into();
    let mut servers =
        ServerPair([server.address(), address].map(|address| Session::connect(address, "postgres")));
    for session in &mut servers.0 {
        let response = session.query(SETUP);
        assert!(!response.contains("ERROR"), "{response}");
    }
    let variable = |name, default| std::env::var(name).map_or(default, |n| n.parse().expect("a number"));
    let first: usize = variable("CAIRN_FIRST_SEED", 0);
    let (mut compared, mut differences) = (0, 0);
    for seed in first..first + variable("CAIRN_SEEDS", 112) {
        let sql = Generator { rng: SplitMix(seed as u64), aliases: 0 }.query();
        if !is_cheap(&mut servers.0[0], &sql) {
            continue;
        }
        compared += 1;
        for disabled in ["", OptimizerRule::NAMES[seed % OptimizerRule::NAMES.len()]] {
            let set = format!("SET cairn.disabled_optimizer_rules = '{disabled}'");
            assert!(!servers.0[1].query(&set).contains("ERROR"));
            let responses = servers.run(&sql);
            if responses[0] != responses[1] {
                println!("-- seed {seed}\n{set};\n{}", format_difference(&sql, &responses));
                differences += 1;
            }
        }
    }
    node.stop();
    println!("compared {compared} queries");
    assert!(compared > 0 && differences == 0, "{differences} results of {compared} queries differ");
}

/// Returns true if PostgreSQL can plan a query and does not expect it to take long.
fn is_cheap(postgresql: &mut Session, sql: &str) -> bool {
    let plan = postgresql.query(&format!("EXPLAIN {sql}"));
    if plan.contains("ERROR 0A000") {
        return false;
    }
    let cost = plan.split("..").nth(1).and_then(|rest| rest.split(' ').next()?.parse::<f64>().ok());
    cost.unwrap_or_else(|| panic!("{sql}: {plan}")) < 8000.0
}
