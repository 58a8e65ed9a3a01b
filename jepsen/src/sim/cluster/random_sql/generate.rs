//! The schema and the random transactions.
//!
//! The result of a statement must not depend on its plan, which may differ in the replay. Rows are
//! therefore compared as sets, and a statement whose outcome depends on the order of its rows gets
//! them from a VALUES list or changes only one.

use cairn_kv::sim::SimRng;

use super::scenario::{Concurrency, Feature, Scenario};
use crate::workload::SplitPoint;

/// Queries for the final contents.
pub const CONTENTS: [&str; 10] = [
    "TABLE parent",
    "TABLE child",
    "TABLE plain",
    "TABLE parted",
    "TABLE audit",
    "TABLE total",
    "TABLE ticket",
    "TABLE guarded",
    "TABLE receipt",
    "SELECT id, words, md5(body) FROM document",
];

/// The objects that exist only with a feature, and a query for their final contents.
pub const OPTIONAL_SCHEMAS: [(Feature, &str, &str); 5] = [
    (
        Feature::ValueIndexes,
        "CREATE INDEX plain_values ON plain (v); CREATE INDEX parent_values ON parent (v)",
        "SELECT id, v FROM plain WHERE v >= 0",
    ),
    (
        Feature::Roles,
        "CREATE ROLE clerk; CREATE ROLE visitor; GRANT ALL ON ALL TABLES IN SCHEMA public TO clerk;
         CREATE POLICY odd ON plain TO clerk USING (id % 2 = 1); ALTER TABLE plain ENABLE ROW LEVEL SECURITY",
        "SELECT rolconnlimit, has_table_privilege(oid, 'plain', 'UPDATE') FROM pg_roles WHERE rolname = 'visitor'",
    ),
    (
        Feature::Vectors,
        "CREATE EXTENSION vector; CREATE TABLE embedding (id int PRIMARY KEY, v vector(2));
         INSERT INTO embedding SELECT id, ARRAY[id, 1] FROM total;
         CREATE INDEX ON embedding USING hnsw (v vector_l2_ops)",
        "SELECT * FROM embedding ORDER BY v <-> '[0,0]' LIMIT 100",
    ),
    (
        Feature::RowTtl,
        "CREATE TABLE expiring (id int PRIMARY KEY, v int, ends timestamptz)
         WITH (ttl_column = 'ends', ttl_job_interval = '1 second')",
        "SELECT id, v FROM expiring WHERE ends IS NULL",
    ),
    (
        Feature::Distribution,
        "SELECT create_distributed_table(name::regclass, 'id') FROM unnest('{plain,total,document}'::text[]) name;
         CREATE INDEX plain_by_value ON plain (v)",
        "SELECT count(*) FROM plain JOIN total USING (id)",
    ),
];

/// Queries that return no row at any isolation level, with sequential scans discouraged.
pub const INVARIANTS: [&str; 8] = [
    "SELECT * FROM child WHERE parent + 0 NOT IN (SELECT id FROM parent) AND parent IS NOT NULL",
    "SELECT * FROM child WHERE peer + 0 NOT IN (SELECT id FROM child) AND peer IS NOT NULL",
    "SELECT code + 0, max(v) FROM parent GROUP BY 1 HAVING count(code) > 1",
    "SELECT WHERE (SELECT count(*) FROM parent WHERE code >= 0) <> (SELECT count(code + v) FROM parent)",
    "SELECT WHERE (SELECT count(*) FROM child WHERE parent >= 0) <> (SELECT count(parent + v) FROM child)",
    "SELECT WHERE (SELECT sum(v + 1) FROM plain WHERE v >= 0) <> (SELECT sum(v + 1) FROM plain WHERE id >= 0)",
    "SELECT id + 0 FROM parted GROUP BY 1 HAVING count(*) > 1",
    "SELECT WHERE (SELECT sum(id + 1) FROM document WHERE words @@ 'any') IS DISTINCT FROM \
     (SELECT sum(id + 1) FROM document WHERE length(words) > 0)",
];

/// The start of the statements that return new sequence values.
pub const INSERT_TICKETS: &str = "INSERT INTO ticket (v) ";

const SCHEMA: &str = "
    CREATE TABLE parent (id int PRIMARY KEY, v int NOT NULL DEFAULT 0, code int UNIQUE);
    CREATE TABLE child (id int PRIMARY KEY, v int NOT NULL DEFAULT 0,
        parent int REFERENCES parent <action>, peer int REFERENCES child ON DELETE SET NULL ON UPDATE CASCADE);
    CREATE INDEX ON child (parent);
    CREATE INDEX ON child (peer);
    CREATE TABLE plain (id int PRIMARY KEY, v int);
    CREATE TABLE parted (id int PRIMARY KEY, v int) PARTITION BY RANGE (id);
    CREATE TABLE low PARTITION OF parted FOR VALUES FROM (0) TO (5);
    CREATE TABLE high PARTITION OF parted FOR VALUES FROM (5) TO (MAXVALUE);
    CREATE TABLE audit (source text, operation text, id int);
    CREATE TABLE total (id int PRIMARY KEY, v int);
    CREATE TABLE ticket (id serial PRIMARY KEY, v int);
    CREATE TABLE guarded (id int PRIMARY KEY, v int);
    CREATE TABLE receipt (id text COLLATE \"C\" PRIMARY KEY);
    CREATE TABLE document (id int PRIMARY KEY, words tsvector, body text);
    CREATE INDEX ON document USING gin (words);
    CREATE FUNCTION children(int) RETURNS bigint STABLE LANGUAGE plpgsql AS $$BEGIN
        RETURN (SELECT sum(v) FROM child WHERE parent = $1); END$$;
    CREATE FUNCTION audit() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN
        INSERT INTO audit VALUES (TG_TABLE_NAME, TG_OP, coalesce(NEW.id, OLD.id)); RETURN NULL; END$$;
    CREATE FUNCTION tally() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN
        UPDATE total SET v = (v * 3 + NEW.id) % 1000 WHERE id IN (NEW.id % 4, NEW.v % 4); RETURN NEW; END$$;
    CREATE FUNCTION divert() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN
        IF NEW.v % 4 = 0 THEN RETURN NULL; END IF; NEW.id := NEW.id + NEW.v % 2; RETURN NEW; END$$;
    CREATE FUNCTION wrap() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN NEW.v := NEW.v % 7; RETURN NEW; END$$;
    INSERT INTO parent SELECT g, g, g FROM generate_series(0, <limit>, 2) g;
    INSERT INTO child SELECT g, g, g / 4 * 4, g / 6 * 3 FROM generate_series(0, <limit>, 3) g;
    INSERT INTO plain SELECT id, v FROM parent;
    INSERT INTO parted TABLE plain;
    INSERT INTO total SELECT generate_series(0, 3), 0;
    INSERT INTO guarded TABLE total;
    INSERT INTO document SELECT id, ('any w' || id)::tsvector FROM total;
    SET CONSTRAINTS ALL IMMEDIATE";

const ACTIONS: [&str; 5] = [
    "ON DELETE CASCADE ON UPDATE CASCADE",
    "ON DELETE CASCADE",
    "ON DELETE SET NULL ON UPDATE CASCADE",
    "ON DELETE RESTRICT",
    "DEFERRABLE INITIALLY DEFERRED",
];

// In the templates, `<t>` is the statement's table, `<from>` and `<to>` bound a few keys, and
// `<lines>` is COPY data for those. `Generator::expand` defines the other placeholders.
// A seed uses all or none of the alternatives that `|` separates.
const DML: &[&str] = &[
    "SELECT * FROM <t> WHERE <filter>",
    "SELECT * FROM <t> WHERE <filter> <lock>",
    "SELECT count(*), sum(v) FROM <t>",
    "SELECT id, v FROM <t> WHERE id > <k> ORDER BY id DESC LIMIT 2",
    "SELECT a.id, b.v FROM <t> a JOIN <table> b ON b.id = a.v WHERE a.<filter>",
    "INSERT INTO <t> (id, v) VALUES (<k>, <k>)",
    "INSERT INTO <t> (id, v) VALUES (<k>, <k>) RETURNING *",
    "INSERT INTO <t> (id, v) VALUES <pairs>",
    "INSERT INTO <t> (id, v) VALUES <pairs> ON CONFLICT DO NOTHING RETURNING id",
    "INSERT INTO <t> (id, v) VALUES <pairs> ON CONFLICT (id) DO UPDATE SET v = <t>.v + excluded.v RETURNING *",
    "INSERT INTO <t> (id, v) SELECT id, v FROM <table> WHERE <filter> ORDER BY id ON CONFLICT DO NOTHING",
    "UPDATE <t> SET v = v + 1 WHERE <filter>",
    "UPDATE <t> SET v = <k> WHERE <filter> RETURNING *",
    "UPDATE <t> SET v = (SELECT count(*) FROM <table> WHERE <filter>) WHERE <filter>",
    "UPDATE <t> SET id = <k> WHERE id = <k>",
    "DELETE FROM <t> WHERE <filter>",
    "DELETE FROM <t> WHERE <filter> RETURNING id, v",
    "WITH gone AS (DELETE FROM <t> WHERE <filter> RETURNING id) INSERT INTO audit SELECT 'with', '', id FROM gone",
    "DO $$BEGIN INSERT INTO <t> (id, v) VALUES <pairs>; EXCEPTION WHEN integrity_constraint_violation THEN \
     UPDATE <table> SET v = v + 1 WHERE <filter>; END$$",
    "MERGE INTO <t> USING (SELECT k, max(w) w FROM (VALUES <pairs>) p (k, w) GROUP BY k) s ON id = k \
     WHEN MATCHED AND v > w THEN DELETE WHEN MATCHED THEN UPDATE SET v = w",
];

const QUERIES: &[&str] = &[
    "SELECT id, v FROM <t>",
    "SELECT id, v FROM <t> WHERE id = <k>",
    "SELECT id, v FROM <t> WHERE <filter>",
];

// Each invalidates some of what another transaction has learned, and rarely fails by itself.
const INTERRUPTIONS: &[&str] = &["DELETE FROM <t> WHERE <filter> | DELETE FROM <t> WHERE id >= <k> \
     | INSERT INTO <t> (id, v) SELECT g, <k> FROM generate_series(0, <k>) g ON CONFLICT DO NOTHING \
     | INSERT INTO <t> (id, v) SELECT g, <k> FROM generate_series(<k>, <limit>) g ON CONFLICT DO NOTHING \
     | UPDATE <t> SET v = v + 1 WHERE <filter>"];

// These operators may spill, run in parallel or be pushed down.
const ANALYTICS: &[&str] = &[
    "SELECT v % 5, count(*), sum(id) FROM <t> GROUP BY 1",
    "SELECT id, v FROM <t> ORDER BY v DESC, id OFFSET 3",
    "SELECT id, sum(v) OVER (ORDER BY v, id DESC) FROM <t>",
    "SELECT DISTINCT v FROM <t> | SELECT v FROM <t> EXCEPT ALL SELECT id FROM <table>",
    "SELECT a.v, count(b.v) FROM <t> a LEFT JOIN total b USING (id) GROUP BY 1",
];

const FOREIGN_KEYS: &[&str] = &[
    "INSERT INTO parent (id, code) VALUES (<k>, <k>)",
    "INSERT INTO parent (id, code) VALUES <pairs> ON CONFLICT DO NOTHING RETURNING id",
    "INSERT INTO parent (id, code) VALUES <pairs> ON CONFLICT (code) DO UPDATE SET v = parent.v + 1",
    "INSERT INTO child (id, parent) VALUES (<k>, <k>)",
    "INSERT INTO child (id, parent) VALUES (<k>, <k>) ON CONFLICT (id) DO UPDATE SET parent = excluded.parent \
     | INSERT INTO parent (id) VALUES (<k>) | DELETE FROM parent WHERE id = <k> | DELETE FROM child WHERE id = <k>",
    "INSERT INTO child (id, parent) SELECT id + 1, id FROM parent WHERE <filter> ORDER BY id \
     ON CONFLICT (id) DO UPDATE SET parent = excluded.parent",
    "UPDATE parent SET code = <k> WHERE <filter>",
    "UPDATE parent SET id = id + 1 WHERE id % 2 = 0 AND <filter>",
    "UPDATE child SET parent = <k> WHERE <filter>",
    "UPDATE child SET peer = <k> WHERE <filter>",
    "DELETE FROM parent WHERE code IN (<keys>)",
    "SELECT id, v FROM child WHERE parent IN (<keys>)",
    "SELECT p.id, c.v FROM parent p LEFT JOIN child c ON c.parent = p.id WHERE p.<filter>",
    "SELECT id, (SELECT sum(v) FROM child WHERE parent = p.id) FROM parent p WHERE <filter>",
    "SELECT id, children(id) FROM parent WHERE <filter>",
];

// Every document has the word `any`. Half of the bodies are large enough to be stored out of line.
const DOCUMENTS: &[&str] = &[
    "INSERT INTO document VALUES (<k>, 'any w<k>:1A w<k>:2', repeat('<k>', <k> % 2 * 9000)) \
     ON CONFLICT (id) DO UPDATE SET words = excluded.words | DELETE FROM document WHERE words @@ 'w<k>'",
    "UPDATE document SET words = words || 'w<k>:1B' WHERE id IN (<keys>) \
     | UPDATE document SET words = ts_delete(words, 'w<k>') WHERE words @@ 'w<k>|w<k>' RETURNING id, words",
    "SELECT id FROM document WHERE words @@ 'any & w<k>'",
    "SELECT id, ts_rank(words, 'w<k>'), md5(body) FROM document WHERE words @@ 'w<k>:A|w<k>:*'",
];

// Most seeds lower the threshold for bulk writes to a few rows. Inserts of a whole range succeed
// only after a delete, so there are as many of those.
const BULK_WRITES: &[&str] = &[
    "COPY <t> (id, v) FROM STDIN\n<lines> | DELETE FROM <t> WHERE id >= <k>",
    "INSERT INTO <t> (id, v) SELECT g, <k> FROM generate_series(<from>, <to>) g \
     | DELETE FROM <t> WHERE id BETWEEN <from> AND <to>",
    "DELETE FROM <t> WHERE id BETWEEN <from> AND <to>; \
     INSERT INTO <t> (id, v) SELECT g, <k> FROM generate_series(<from>, <to>) g",
    "DELETE FROM <t> | INSERT INTO <t> (id, v) SELECT g, <k> FROM generate_series(0, <limit>) g | SELECT * FROM <t>",
    "UPDATE <t> SET v = v + 1 WHERE id BETWEEN <from> AND <to>",
    "UPDATE <t> SET v = (v + <k>) % <limit>",
    "UPDATE <t> SET v = v + 1 | SELECT * FROM <t> WHERE <filter> FOR UPDATE",
];

const SCHEMA_CHANGES: &[&str] = &[
    "ALTER TABLE <t> ADD COLUMN extra int DEFAULT <k> | ALTER TABLE <t> DROP COLUMN extra",
    "ALTER TABLE <t> ALTER v TYPE bigint USING v + 1",
    "ALTER TABLE <t> ALTER v SET DEFAULT <k> | INSERT INTO <t> (id) VALUES (<k>)",
    "ALTER TABLE <t> ADD CONSTRAINT avoids CHECK (v <> <k>) | ALTER TABLE <t> DROP CONSTRAINT avoids",
    "ALTER TABLE plain ADD CONSTRAINT refers FOREIGN KEY (id) REFERENCES parent ON DELETE CASCADE NOT VALID \
     | ALTER TABLE plain VALIDATE CONSTRAINT refers | ALTER TABLE plain DROP CONSTRAINT refers",
    "CREATE INDEX <t>_v ON <t> (v) | DROP INDEX <t>_v",
    "CREATE UNIQUE INDEX halves ON plain ((id / 2)) WHERE id < <k> | DROP INDEX halves",
    "REINDEX TABLE plain | REINDEX TABLE document",
    "TRUNCATE <t> CASCADE",
    "LOCK TABLE <t> IN SHARE MODE; SELECT count(*) FROM <t>",
    "CREATE TABLE copied AS SELECT id, v FROM <t> | TABLE copied; DROP TABLE copied",
    "ALTER TABLE parted DETACH PARTITION low | ALTER TABLE parted ATTACH PARTITION low FOR VALUES FROM (0) TO (5)",
];

const TRIGGERS: &[&str] = &[
    "CREATE OR REPLACE TRIGGER a AFTER INSERT OR DELETE ON <t> FOR EACH ROW EXECUTE FUNCTION audit()",
    "CREATE OR REPLACE TRIGGER a AFTER INSERT ON <t> FOR EACH ROW EXECUTE FUNCTION tally()",
    "CREATE OR REPLACE TRIGGER b BEFORE INSERT ON <t> FOR EACH ROW EXECUTE FUNCTION tally()",
    "CREATE OR REPLACE TRIGGER b BEFORE INSERT ON plain FOR EACH ROW EXECUTE FUNCTION divert()",
    "CREATE OR REPLACE TRIGGER b BEFORE UPDATE ON <t> FOR EACH ROW EXECUTE FUNCTION wrap()",
];

// As in PostgreSQL, a change of privileges has no place in the serial order of the statements that
// need them. Only the privileges of a role that runs no statements therefore change.
const ROLES: &[&str] = &[
    "SET LOCAL ROLE clerk; SELECT id, v FROM <t> WHERE <filter>; RESET ROLE",
    "SET LOCAL ROLE clerk; UPDATE plain SET v = v + 1 WHERE <filter> RETURNING id, v; RESET ROLE",
    "GRANT UPDATE ON <t> TO visitor | REVOKE UPDATE ON <t> FROM visitor",
    "ALTER ROLE visitor CONNECTION LIMIT <k>",
];

// The limit exceeds the number of rows, so an approximate search must return them all.
const VECTORS: &[&str] =
    &["INSERT INTO embedding VALUES (<k>, '[<k>,<k>]') ON CONFLICT (id) DO UPDATE SET v = excluded.v \
     | DELETE FROM embedding WHERE id = <k> | SELECT * FROM embedding ORDER BY v <-> '[<k>,<k>]' LIMIT 100"];

// No result depends on whether an expired row has been deleted yet. A renewed row must stay.
const ROW_TTL: &[&str] =
    &["INSERT INTO expiring VALUES (<k>, <k>) ON CONFLICT (id) DO UPDATE SET v = excluded.v, ends = NULL \
     | UPDATE expiring SET ends = 'epoch' WHERE <filter> AND ends IS NULL \
     | SELECT id, v FROM expiring WHERE ends IS NULL"];

// These search all buckets for several values, in either direction, while the values change.
const BUCKET_SEARCHES: &[&str] = &["UPDATE plain SET v = <k> WHERE id IN (<keys>) \
     | SET LOCAL enable_seqscan = off; SELECT id, v FROM plain WHERE v IN (<keys>, <k>) \
     | SET LOCAL enable_seqscan = off; SELECT (SELECT id FROM plain WHERE v = k ORDER BY id DESC LIMIT 1) \
       FROM unnest(ARRAY[<keys>, <k>]) k"];

const MAINTENANCE: &[&str] = &[
    "CREATE INDEX CONCURRENTLY <t>_built ON <t> (v, id) | DROP INDEX CONCURRENTLY <t>_built",
    "REINDEX INDEX CONCURRENTLY child_parent_idx",
    "VACUUM <t> | ANALYZE <t>",
];

/// The statements of a transaction.
pub struct Script {
    /// The isolation level.
    pub level: &'static str,
    /// Whether the transaction is explicit. If not, it has one query string.
    pub is_block: bool,
    /// Whether each statement has a savepoint, to which an error rolls back.
    pub catches_errors: bool,
    pub statements: Vec<String>,
}

/// Returns the points at which a multi-shard run starts shards, and those at which it splits later.
pub fn split_points(scenario: &Scenario) -> (Vec<SplitPoint>, Vec<SplitPoint>) {
    let rng = SimRng::stream(scenario.seed, "splits");
    let generator = Generator::new(scenario, "split tables");
    let draw = |_| {
        let key = if rng.one_in(2) { 0 } else { rng.below(scenario.keys) as i64 };
        if scenario.has(Feature::ValueIndexes) && rng.one_in(2) {
            SplitPoint::Index(
                if generator.table() == "parent" { "parent_values" } else { "plain_values" },
                key,
            )
        } else if rng.one_in(5) {
            SplitPoint::Index(rng.choose::<&str>(&["parent_code_key", "child_parent_idx"]), key)
        } else if scenario.has_hot_table && rng.one_in(2) {
            let table = generator.table();
            SplitPoint::Rows(if table == "parted" { "high" } else { table }, key)
        } else {
            SplitPoint::Rows(
                rng.choose::<&str>(&[
                    "parent", "child", "child", "plain", "plain", "high", "total", "document",
                ]),
                key,
            )
        }
    };
    ((0..scenario.initial_splits).map(draw).collect(), (0..4).map(draw).collect())
}

pub struct Generator<'s> {
    scenario: &'s Scenario,
    rng: SimRng,
}

impl<'s> Generator<'s> {
    pub fn new(scenario: &'s Scenario, stream: &str) -> Generator<'s> {
        Generator { scenario, rng: SimRng::stream(scenario.seed, stream) }
    }

    /// Returns the statements that create the initial state.
    pub fn schema(scenario: &Scenario) -> String {
        let generator = Generator::new(scenario, "schema");
        let triggers = if scenario.has(Feature::Triggers) { 2 } else { 0 };
        let optional = OPTIONAL_SCHEMAS.iter().filter(|(feature, ..)| scenario.has(*feature));
        let tables = optional.fold(generator.one_of(&[SCHEMA]), |sql, (_, more, _)| format!("{sql}; {more}"));
        (0..triggers).fold(tables, |sql, _| format!("{sql}; {}", generator.one_of(TRIGGERS)))
    }

    /// Returns the settings of a session.
    pub fn settings(&self) -> String {
        let settings = ["enable_seqscan = off", "enable_hashjoin = off", "cairn.retry_conflicts = off"];
        let timeout_ms = self.scenario.lock_timeout_ms * (1 + self.scenario.rtt_micros / 2_000);
        settings
            .iter()
            .filter(|_| self.rng.one_in(3))
            .fold(format!("SET lock_timeout = {timeout_ms};"), |sql, setting| sql + "SET " + setting + ";")
    }

    /// Sometimes returns a command that runs outside a transaction, and that the replay omits.
    pub fn maintenance(&self) -> Option<String> {
        (self.scenario.has(Feature::Maintenance) && self.rng.one_in(15)).then(|| self.one_of(MAINTENANCE))
    }

    pub fn transaction(&self) -> Script {
        let Generator { scenario, rng } = self;
        if scenario.has(Feature::AdvisoryLocks) && rng.one_in(6) {
            // Only the advisory lock keeps the row from changing between the read and the write.
            let (id, v) = (rng.below(2), rng.below(1_000_000));
            let statements = vec![
                format!("SELECT pg_advisory_xact_lock({id})"),
                format!("SELECT v FROM guarded WHERE id = {id}"),
                format!("UPDATE guarded SET v = {v} WHERE id = {id}"),
            ];
            return Script { level: "read committed", is_block: true, catches_errors: false, statements };
        }
        let level = self.level();
        let is_block = !rng.one_in(3);
        let count = if is_block { rng.between(1, scenario.max_statements) } else { 1 };
        let catches_errors = is_block && scenario.has(Feature::Savepoints) && !rng.one_in(4);
        let mut statements: Vec<String> = (0..count).map(|_| self.statement()).collect();
        if is_block && scenario.has_hot_table && rng.one_in(4) {
            // Whichever templates the seed uses, some transactions return to their own rows.
            statements.push(self.one_of(&["SELECT id, v FROM <t> WHERE id >= <k> <lock>"]));
        }
        if is_block && scenario.has(Feature::Cursors) && rng.one_in(3) {
            let declare =
                self.one_of(&["DECLARE c CURSOR FOR SELECT id, v FROM <t> ORDER BY id; FETCH 1 FROM c"]);
            statements.insert(rng.below(count) as usize, declare);
            statements.push("FETCH ALL FROM c".into());
        }
        Script { level, is_block, catches_errors, statements }
    }

    /// Returns a transaction of [`Feature::Interruptions`].
    pub fn interruption(&self) -> Script {
        let statements = vec![self.one_of(INTERRUPTIONS)];
        Script { level: self.level(), is_block: false, catches_errors: false, statements }
    }

    /// Returns a transaction that locks no rows.
    pub fn read_only_transaction(&self) -> Script {
        let count = *self.rng.choose(&[1, 1, 2, 3]);
        let statements = (0..count).map(|_| self.one_of(QUERIES)).collect();
        Script {
            level: self.level(),
            is_block: count > 1 || self.rng.one_in(2),
            catches_errors: false,
            statements,
        }
    }

    fn level(&self) -> &'static str {
        match self.scenario.concurrency {
            Concurrency::Serializable(_) => "serializable",
            _ => self.rng.choose::<&str>(&[
                "read committed",
                "read committed",
                "repeatable read",
                "serializable",
            ]),
        }
    }

    fn statement(&self) -> String {
        let has = |feature| self.scenario.has(feature);
        if has(Feature::SchemaChanges) && self.rng.one_in(self.scenario.schema_change_ratio) {
            return match self.rng.below(8) {
                0 | 1 if has(Feature::Triggers) => self.one_of(TRIGGERS),
                2 if has(Feature::Sequences) => self.one_of(&[
                    "ALTER SEQUENCE ticket_id_seq CACHE 1<k> | ALTER SEQUENCE ticket_id_seq INCREMENT 1<k>",
                ]),
                _ => self.one_of(SCHEMA_CHANGES),
            };
        }
        if has(Feature::Distribution) && self.rng.one_in(4) {
            return self.one_of(BUCKET_SEARCHES);
        }
        for (feature, templates) in
            [(Feature::Roles, ROLES), (Feature::Vectors, VECTORS), (Feature::RowTtl, ROW_TTL)]
        {
            if has(feature) && self.rng.one_in(8) {
                return self.one_of(templates);
            }
        }
        match self.scenario.focus.filter(|_| !self.rng.one_in(3)) {
            Some(Feature::ForeignKeys) => return self.one_of(FOREIGN_KEYS),
            Some(Feature::BulkWrites) => return self.one_of(BULK_WRITES),
            _ => {}
        }
        match self.rng.below(10) {
            0 if has(Feature::Sequences) => {
                let rows = self.one_of(&["VALUES (<k>)", "VALUES (<k>), (<k>), (<k>)"]);
                format!("{INSERT_TICKETS}{rows} RETURNING id, v")
            }
            1..4 if has(Feature::ForeignKeys) => self.one_of(FOREIGN_KEYS),
            // These keep the tables populated and their keys changing, whichever templates the seed uses.
            4 => self.one_of(&["INSERT INTO <t> (id, v) VALUES <pairs> ON CONFLICT DO NOTHING"]),
            9 => self.one_of(&["INSERT INTO <t> (id, v) VALUES (<k>, <k>) ON CONFLICT DO NOTHING \
                 | DELETE FROM <t> WHERE id = <k>"]),
            5 | 6 if has(Feature::BulkWrites) => self.one_of(BULK_WRITES),
            7 if has(Feature::Documents) => self.one_of(DOCUMENTS),
            8 if self.rng.one_in(2) => self.one_of(ANALYTICS),
            _ => self.one_of(DML),
        }
    }

    /// Chooses a template and expands its placeholders.
    fn one_of(&self, templates: &[&str]) -> String {
        let Scenario { seed, template_ratio, .. } = *self.scenario;
        let is_used = |template: &&str| SimRng::stream(seed, template).one_in(template_ratio);
        let used: Vec<&str> = templates.iter().copied().filter(is_used).collect();
        let template = self.rng.choose(if used.is_empty() { templates } else { &used[..] });
        let alternatives: Vec<&str> = template.split(" | ").collect();
        let mut sql = self.rng.choose(&alternatives).replace("<t>", self.table());
        let from = self.rng.below(self.scenario.keys);
        let to = from + self.rng.between(2, 6);
        sql = sql.replace("<from>", &from.to_string()).replace("<to>", &to.to_string());
        sql = sql.replace("<lines>", &(from..=to).map(|id| format!("{id}\t<k>\n")).collect::<String>());
        for name in ["<filter>", "<pairs>", "<keys>", "<table>", "<lock>", "<action>", "<limit>", "<k>"] {
            while sql.contains(name) {
                sql = sql.replacen(name, &self.expand(name), 1);
            }
        }
        sql
    }

    fn expand(&self, placeholder: &str) -> String {
        let Generator { scenario, rng } = self;
        let list = |item: &str| vec![item; rng.between(2, 2 + scenario.keys / 6) as usize].join(", ");
        let key = rng.below(scenario.keys);
        match placeholder {
            "<filter>" if rng.one_in(3) => format!("id BETWEEN {key} AND {}", key + scenario.keys / 4),
            "<filter>" => rng.choose(&["id = <k>", "id IN (<keys>)", "v IN (<keys>)"]).to_string(),
            "<pairs>" => list("(<k>, <k>)"),
            "<keys>" => list("<k>"),
            "<table>" => self.table().to_owned(),
            // A replay would skip no row.
            "<lock>" if matches!(scenario.concurrency, Concurrency::AnyLevel(_)) && key.is_multiple_of(4) => {
                "FOR UPDATE SKIP LOCKED".to_owned()
            }
            "<lock>" => format!(
                "FOR {}",
                rng.choose(&["UPDATE", "NO KEY UPDATE", "SHARE", "KEY SHARE", "UPDATE NOWAIT"])
            ),
            "<action>" => rng.choose(&ACTIONS).to_string(),
            "<limit>" => scenario.keys.to_string(),
            _ => key.to_string(),
        }
    }

    fn table(&self) -> &'static str {
        let Scenario { seed, has_hot_table, focus, .. } = *self.scenario;
        let choice = match focus {
            _ if !has_hot_table || self.rng.one_in(5) => self.rng.below(4),
            // The other statements of that feature supply the children.
            Some(Feature::ForeignKeys) => 0,
            _ => SimRng::stream(seed, "hot table").below(6),
        };
        match choice {
            0 if self.scenario.has(Feature::ForeignKeys) => "parent",
            1 if self.scenario.has(Feature::ForeignKeys) => "child",
            2 if self.scenario.has(Feature::Partitions) => "parted",
            _ => "plain",
        }
    }
}
