//! Generates DDL: tables of various kinds, their constraints, indexes, views and triggers, and
//! ALTER and DROP statements.

use super::query::{Generator, Operand, ValueKind};
use super::schema::Table;

/// Column types, with the kind of their values.
const TYPES: [(&str, ValueKind); 18] = [
    ("int", ValueKind::Int),
    ("int", ValueKind::Int),
    ("smallint", ValueKind::Int),
    ("bigint", ValueKind::Int),
    ("numeric(8,2)", ValueKind::Numeric),
    ("float8", ValueKind::Float),
    ("text", ValueKind::Text),
    ("text", ValueKind::Text),
    ("varchar(5)", ValueKind::Text),
    ("char(4)", ValueKind::Text),
    ("bool", ValueKind::Bool),
    ("date", ValueKind::Date),
    ("timestamp", ValueKind::Timestamp),
    ("jsonb", ValueKind::Json),
    ("int[]", ValueKind::IntArray),
    ("mood", ValueKind::Mood),
    ("small", ValueKind::Int),
    ("label", ValueKind::Text),
];

const NAMES: [&str; 7] = ["a", "b", "c", "d", "e", "f", "g"];

/// Lists all definitions from the catalog. It omits column numbers, because Cairn's hidden row id
/// takes one.
pub const CATALOG_QUERY: &str = "SELECT * FROM (
    SELECT concat_ws(' ', c.relname, a.attname, format_type(a.atttypid, a.atttypmod), a.attnotnull, a.attidentity,
        a.attgenerated, a.attislocal, a.attinhcount, pg_get_expr(d.adbin, d.adrelid))
    FROM pg_class c JOIN pg_attribute a ON a.attrelid = c.oid LEFT JOIN pg_attrdef d ON d.adrelid = c.oid AND d.adnum = a.attnum
    WHERE c.relnamespace = 'public'::regnamespace AND c.relkind IN ('r', 'p', 'v', 'm') AND a.attnum > 0 AND NOT a.attisdropped
    UNION ALL
    SELECT concat_ws(' ', conrelid::regclass, conname, convalidated, conislocal, coninhcount, pg_get_constraintdef(oid))
    FROM pg_constraint WHERE connamespace = 'public'::regnamespace
    UNION ALL
    SELECT indexdef FROM pg_indexes WHERE schemaname = 'public'
    UNION ALL
    SELECT concat_ws(' ', tgrelid::regclass, pg_get_triggerdef(oid)) FROM pg_trigger WHERE NOT tgisinternal
    UNION ALL
    SELECT concat_ws(' ', relname, relowner::regrole, relacl, relrowsecurity, pg_get_expr(relpartbound, oid))
    FROM pg_class WHERE relnamespace = 'public'::regnamespace AND relkind IN ('r', 'p', 'v', 'm')
    UNION ALL
    SELECT concat_ws(' ', inhrelid::regclass, inhparent::regclass) FROM pg_inherits
    UNION ALL
    SELECT concat_ws(' ', polrelid::regclass, polname, polcmd, polpermissive) FROM pg_policy
) q ORDER BY 1";

impl Generator {
    /// Returns a random name for a table or view, which is usually not in use.
    fn new_name(&mut self) -> String {
        format!("t{}", self.rng.below(12))
    }

    pub fn some_table(&mut self) -> Table {
        let defined: Vec<&Table> = self.tables.iter().filter(|table| table.name != "log").collect();
        match defined.len() {
            0 => self.tables[0].clone(),
            count => defined[self.rng.below(count)].clone(),
        }
    }

    /// Generates a column definition with a random type and constraints.
    fn column(&mut self, name: &str, before: &[Operand]) -> (String, Operand) {
        let (type_name, kind) = self.rng.choose(&TYPES);
        let own = [Operand::column(name, kind)];
        let constraint = match self.rng.below(14) {
            0 | 1 => format!(" DEFAULT {}", self.literal(kind)),
            2 => format!(" NOT NULL DEFAULT {}", self.literal(kind)),
            3 if kind != ValueKind::Json => " UNIQUE".to_owned(),
            4 => format!(" CHECK ({} OR {name} IS NULL)", self.simple_condition(&own)),
            5 | 7 => match before.iter().find(|operand| operand.kind == kind) {
                Some(operand) => {
                    let other = self.simple_expression(kind, before);
                    format!(" GENERATED ALWAYS AS (coalesce({}, {other})) STORED", operand.sql)
                }
                None => String::new(),
            },
            6 if kind == ValueKind::Int => self.references_clause(),
            _ => String::new(),
        };
        let [own] = own;
        (format!("{name} {type_name}{constraint}"), own)
    }

    /// Generates an expression without subqueries, which constraints and indexes do not allow.
    fn simple_expression(&mut self, kind: ValueKind, operands: &[Operand]) -> String {
        self.value(kind, operands, 1)
    }

    pub fn simple_condition(&mut self, operands: &[Operand]) -> String {
        self.value(ValueKind::Bool, operands, 1)
    }

    fn references_clause(&mut self) -> String {
        let parent = self.some_table();
        // Avoid partitioned tables, for which PostgreSQL adds a constraint per partition.
        if parent.name.starts_with('p') {
            return String::new();
        }
        let action =
            self.rng.choose(&["", " ON DELETE CASCADE", " ON DELETE SET NULL", " ON UPDATE CASCADE"]);
        let timing = self.rng.choose(&["", "", " DEFERRABLE INITIALLY DEFERRED"]);
        format!(" REFERENCES {}{action}{timing}", parent.name)
    }

    /// Generates the statements that create a table, possibly with partitions.
    pub fn new_table(&mut self) -> Vec<String> {
        let name = self.new_name();
        let key = self.rng.choose(&[
            "id int PRIMARY KEY",
            "id int PRIMARY KEY",
            "id bigint PRIMARY KEY",
            "id serial PRIMARY KEY",
            "id int GENERATED BY DEFAULT AS IDENTITY PRIMARY KEY",
            "id int NOT NULL",
        ]);
        let mut items = vec![key.to_owned()];
        let mut operands = vec![Operand::column("id", ValueKind::Int)];
        for column in &NAMES[..2 + self.rng.below(4)] {
            let (item, operand) = self.column(column, &operands);
            items.push(item);
            operands.push(operand);
        }
        match self.rng.below(6) {
            0 => items.push(format!("CHECK ({})", self.simple_condition(&operands))),
            1 if self.rng.one_in(2) => return self.new_family(),
            1 => {
                let parent = self.some_table().name;
                return vec![format!("CREATE TABLE {name} (z int DEFAULT 7, a text) INHERITS ({parent})")];
            }
            _ => {}
        }
        if !self.rng.one_in(4) {
            return vec![format!("CREATE TABLE {name} ({})", items.join(", "))];
        }
        // Use a fresh name, or the partitions could be attached to an existing table.
        let name = self.alias().replace('r', "p");
        // Remove unique constraints, which would have to include the partition key.
        let create = format!("CREATE TABLE {name} ({})", items.join(", ").replace(" UNIQUE", ""));
        let (by, bounds) = match self.rng.below(3) {
            0 => ("RANGE (id)", ["FROM (MINVALUE) TO (5)", "FROM (5) TO (12)"]),
            1 => ("LIST (id)", ["IN (1, 2, 3, NULL)", "IN (4, 5, 6, 7, 8)"]),
            _ => ("HASH (id)", ["WITH (MODULUS 2, REMAINDER 0)", "WITH (MODULUS 2, REMAINDER 1)"]),
        };
        let mut statements = vec![format!("{create} PARTITION BY {by}")];
        for (n, bound) in bounds.into_iter().enumerate() {
            statements.push(format!("CREATE TABLE {name}_{n} PARTITION OF {name} FOR VALUES {bound}"));
        }
        if !by.starts_with("HASH") {
            statements.push(format!("CREATE TABLE {name}_2 PARTITION OF {name} DEFAULT"));
        }
        statements
    }

    /// Generates a CREATE, ALTER or DROP statement, followed by the catalog query.
    pub fn definition(&mut self) -> Vec<String> {
        let mut statements = match self.rng.below(30) {
            // Only the log table exists, and it must not be altered.
            _ if self.tables.len() < 2 => self.new_table(),
            0 | 1 => self.new_table(),
            2..5 => vec![self.view()],
            5..7 => vec![self.index()],
            7 => vec![self.trigger()],
            8 => vec![self.drop()],
            9 => {
                let (table, name) = (self.some_table().name, self.new_name());
                let like = format!("CREATE TABLE {name} (LIKE {table} INCLUDING ALL)");
                let kinds = [self.kind(), self.kind()];
                let create_as = format!("CREATE TABLE {name} AS {}", self.query(&kinds, &[], 1));
                vec![if self.rng.one_in(2) { like } else { create_as }]
            }
            10 => vec![self.alter_domain()],
            11 | 12 => self.inheritance(),
            13..16 => self.partitioning(),
            16..18 => self.view_over_renamed_columns(),
            18 | 19 => self.access_control(),
            _ => {
                let table = self.some_table();
                vec![self.alter(&table)]
            }
        };
        statements.push(CATALOG_QUERY.to_owned());
        statements
    }

    fn view(&mut self) -> String {
        let name = self.new_name();
        if self.rng.one_in(3) {
            let table = self.some_table();
            let condition = self.simple_condition(&table.operands(&table.name));
            let check = self.rng.choose(&["", " WITH CHECK OPTION"]);
            return format!("CREATE VIEW {name} AS SELECT * FROM {} WHERE {condition}{check}", table.name);
        }
        let kinds: Vec<ValueKind> = (0..1 + self.rng.below(3)).map(|_| self.kind()).collect();
        let object_kind = self.rng.choose(&["VIEW", "VIEW", "MATERIALIZED VIEW"]);
        format!("CREATE {object_kind} {name} AS {}", self.query(&kinds, &[], 2))
    }

    /// Generates a view, swaps the names of two columns of its table, and reads the view.
    fn view_over_renamed_columns(&mut self) -> Vec<String> {
        let (view, table) = (self.new_name(), self.some_table());
        let name = &table.name;
        let [a, b] = [(); 2].map(|()| &table.columns[self.rng.below(table.columns.len())].name);
        let mut statements = Vec::new();
        let query = match self.rng.below(5) {
            0 => format!("SELECT r.{a} AS c1, q.{b} AS c2 FROM {name} r JOIN {name} q USING ({a})"),
            1 => format!("SELECT * FROM {name} r (c1)"),
            2 => {
                format!("SELECT {a} AS c1, (SELECT count(*) FROM {name} q WHERE q.{b} = r.{b}) FROM {name} r")
            }
            3 => {
                let function = format!("rows_{}()", self.alias());
                statements.push(format!(
                    "CREATE FUNCTION {function} RETURNS SETOF {name} LANGUAGE sql STABLE AS 'TABLE public.{name}'"
                ));
                format!("SELECT {a} AS c1, {b} AS c2 FROM {function}")
            }
            _ => format!("SELECT {a} AS c1, (r).{b} AS c2 FROM {name} r"),
        };
        statements.push(format!("CREATE VIEW {view} AS {query}"));
        for (from, to) in [(a.as_str(), "swapped"), (b, a), ("swapped", b)] {
            statements.push(format!("ALTER TABLE {name} RENAME {from} TO {to}"));
        }
        statements.push(format!("SELECT * FROM {view}"));
        statements
    }

    fn alter_domain(&mut self) -> String {
        let (domain, kind) = self.rng.choose(&[("small", ValueKind::Int), ("label", ValueKind::Text)]);
        let action = match self.rng.below(6) {
            0..3 => {
                let condition = self.simple_condition(&[Operand::column("VALUE", kind)]);
                format!("ADD CONSTRAINT k CHECK ({condition}){}", self.rng.choose(&["", " NOT VALID"]))
            }
            3 => self.rng.choose(&["VALIDATE CONSTRAINT k", "DROP CONSTRAINT k"]).to_owned(),
            4 => format!("{} NOT NULL", self.rng.choose(&["SET", "DROP"])),
            _ => format!("SET DEFAULT {}", self.literal(kind)),
        };
        format!("ALTER DOMAIN {domain} {action}")
    }

    fn index(&mut self) -> String {
        let table = self.some_table();
        let operands = table.operands(&table.name);
        let mut keys = Vec::new();
        for _ in 0..1 + self.rng.below(2) {
            let kind = self.kind();
            let direction = self.rng.choose(&["", "", " DESC", " NULLS FIRST"]);
            // A bare literal has no type that can be ordered.
            keys.push(format!("(coalesce({}, NULL)){direction}", self.simple_expression(kind, &operands)));
        }
        let condition = match self.rng.below(3) {
            0 => format!(" WHERE {}", self.simple_condition(&operands)),
            _ => String::new(),
        };
        let unique = self.rng.choose(&["", "", " UNIQUE"]);
        format!("CREATE{unique} INDEX ON {} ({}){condition}", table.name, keys.join(", "))
    }

    fn trigger(&mut self) -> String {
        let table = self.some_table().name;
        let name = self.rng.choose(&["g1", "g2", "g3"]);
        let events = self.rng.choose(&["INSERT", "UPDATE", "DELETE", "INSERT OR UPDATE OR DELETE"]);
        let when = self.rng.choose(&["BEFORE", "AFTER", "AFTER"]);
        let each = self.rng.choose(&["ROW", "ROW", "STATEMENT"]);
        format!("CREATE TRIGGER {name} {when} {events} ON {table} FOR EACH {each} EXECUTE FUNCTION noted()")
    }

    fn drop(&mut self) -> String {
        let table = self.some_table();
        let object_kind = if table.is_view { "VIEW" } else { "TABLE" };
        let cascade = self.rng.choose(&["", " CASCADE"]);
        match self.rng.below(4) {
            0 => format!("TRUNCATE {}{cascade}", table.name),
            _ => format!("DROP {object_kind} {}{cascade}", table.name),
        }
    }

    pub fn alter(&mut self, table: &Table) -> String {
        let column = table.columns[self.rng.below(table.columns.len())].clone();
        let (name, own) = (column.name.as_str(), [Operand::column(column.name.as_str(), column.kind)]);
        let operands = table.operands(&table.name);
        let cascade = self.rng.choose(&["", " CASCADE"]);
        let other = self.rng.choose(&NAMES);
        let action = match self.rng.below(17) {
            0 | 1 => format!("ADD COLUMN {}", self.column(other, &operands).0),
            2 => format!("DROP COLUMN {name}{cascade}"),
            3 | 4 => {
                let (type_name, kind) = self.rng.choose(&TYPES);
                let using = self.simple_expression(kind, &own);
                format!("ALTER COLUMN {name} TYPE {type_name} USING {using}")
            }
            5 => format!("ALTER COLUMN {name} SET DEFAULT {}", self.literal(column.kind)),
            6 => format!("ALTER COLUMN {name} DROP DEFAULT"),
            7 => format!("ALTER COLUMN {name} {} NOT NULL", self.rng.choose(&["SET", "DROP"])),
            8 => format!("RENAME COLUMN {name} TO {other}"),
            9 => format!("RENAME TO {}", self.new_name()),
            10 => format!("ADD CHECK ({})", self.simple_condition(&operands)),
            11 => format!("ADD CONSTRAINT k CHECK ({}) NOT VALID", self.simple_condition(&own)),
            12 => self.rng.choose(&["VALIDATE CONSTRAINT k", "DROP CONSTRAINT k"]).to_owned(),
            13 => format!("ADD UNIQUE ({name})"),
            14 => format!("ADD FOREIGN KEY ({name}){}", self.references_clause()),
            15 if !table.is_view => "RENAME CONSTRAINT k TO m".to_owned(),
            _ => format!("ADD COLUMN {}, DROP COLUMN {name}", self.column(other, &operands).0),
        };
        let object_kind =
            if table.is_view { "VIEW" } else { self.rng.choose(&["TABLE", "TABLE", "TABLE ONLY"]) };
        format!("ALTER {object_kind} {} {action}", table.name)
    }
}
