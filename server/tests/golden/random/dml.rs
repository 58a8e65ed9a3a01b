//! Generates the steps of a scenario, and its INSERT, UPDATE, DELETE and MERGE statements.

use super::query::{Generator, Operand, ValueKind};
use super::schema::{self, Table};
use crate::session::Session;

impl Generator {
    /// Reloads the list of tables from the catalog. Keeps the old list in an aborted transaction.
    pub fn refresh_schema(&mut self, session: &mut Session) {
        if let Some(tables) = schema::read(session) {
            self.tables = tables;
        }
    }

    /// Generates the statements of the next step. The first two steps create tables and fill them.
    pub fn next_step(&mut self, step: usize) -> Vec<String> {
        match (step, self.rng.below(16)) {
            (0, _) => (0..3).flat_map(|_| self.new_table()).collect(),
            (1, _) => {
                let (tables, contents) = (self.tables.clone(), self.contents_query());
                // Partitions are filled through their parent.
                let defined = tables.iter().filter(|table| table.name != "log" && !table.name.contains('_'));
                defined.map(|table| self.insert(table)).chain([contents]).collect()
            }
            (_, 0..4) => self.definition(),
            (_, 4..6) => vec![self.write_statement(), self.contents_query()],
            (_, 6) => self.transaction(),
            (_, 7) => self.as_other_role(),
            _ => vec![self.sorted_query()],
        }
    }

    /// Returns a query for the contents of all tables.
    pub fn contents_query(&self) -> String {
        let tables = self.tables.iter().filter(|table| !table.is_view);
        let rows = tables.map(|table| format!("SELECT '{0}', {0}::text FROM {0}", table.name));
        rows.collect::<Vec<_>>().join(" UNION ALL ")
    }

    fn transaction(&mut self) -> Vec<String> {
        let mut statements = vec!["BEGIN".to_owned(), "SAVEPOINT s".to_owned()];
        for _ in 0..2 + self.rng.below(4) {
            match self.rng.below(8) {
                0 | 1 => statements.push("SAVEPOINT s".into()),
                2 | 3 => statements.push("ROLLBACK TO s".into()),
                4 => statements.extend(self.definition()),
                _ => statements.push(self.write_statement()),
            }
        }
        statements.push(self.sorted_query());
        statements.push(self.rng.choose(&["COMMIT", "COMMIT", "ROLLBACK"]).to_owned());
        statements.push(self.contents_query());
        statements
    }

    fn table(&mut self) -> Table {
        self.tables[self.rng.below(self.tables.len())].clone()
    }

    fn write_statement(&mut self) -> String {
        let table = self.table();
        self.write_to(&table)
    }

    pub fn write_to(&mut self, table: &Table) -> String {
        match self.rng.below(12) {
            0 | 1 => self.delete(table),
            2..5 => self.update(table),
            5 | 6 => self.merge(table),
            7 => format!("WITH w AS ({}) SELECT count(*) FROM w", self.insert(table)),
            _ => self.insert(table),
        }
    }

    /// Generates the column list and values of a row, derived from the integer expression `number`.
    fn row(&mut self, table: &Table, number: &str) -> (String, String) {
        let operands = [Operand::column(number, ValueKind::Int)];
        let (mut names, mut values) = (Vec::new(), Vec::new());
        for column in table.columns.iter().filter(|column| column.is_writable) {
            if !column.is_key && self.rng.one_in(5) {
                continue;
            }
            names.push(column.name.as_str());
            let depth = self.rng.below(2);
            values.push(match column.kind {
                ValueKind::Int if column.is_key => number.to_owned(),
                ValueKind::Text if column.is_key => format!("'k' || {number}"),
                ValueKind::Date if column.is_key => format!("date '2024-01-01' + {number}"),
                kind => self.value(kind, &operands, depth),
            });
        }
        (names.join(", "), values.join(", "))
    }

    pub fn insert(&mut self, table: &Table) -> String {
        let (names, values) = self.row(table, "i");
        let name = &table.name;
        if names.is_empty() {
            return format!("INSERT INTO {name} DEFAULT VALUES RETURNING *");
        }
        let first = self.rng.below(30);
        let last = first + self.rng.below(8);
        let conflict = match self.rng.below(6) {
            0 => " ON CONFLICT DO NOTHING".to_owned(),
            1 | 2 => {
                let all_operands = [table.operands("r"), table.operands("excluded")].concat();
                match (table.integer_key(), self.assignments(table, &all_operands)) {
                    (Some(key), Some(set)) => format!(" ON CONFLICT ({}) DO UPDATE SET {set}", key.name),
                    _ => String::new(),
                }
            }
            _ => String::new(),
        };
        format!(
            "INSERT INTO {name} AS r ({names}) SELECT {values} FROM generate_series({first}, {last}) i{conflict} RETURNING *"
        )
    }

    /// Generates a SET list for one or two columns. Returns `None` if the table has no writable
    /// non-key column.
    fn assignments(&mut self, table: &Table, operands: &[Operand]) -> Option<String> {
        let free = table.non_key_columns();
        if free.is_empty() {
            return None;
        }
        let first = self.rng.below(free.len());
        let chosen = &free[first..(first + 2).min(free.len())];
        let mut set = |name: &str, kind| format!("{name} = {}", self.value(kind, operands, 2));
        Some(chosen.iter().map(|column| set(&column.name, column.kind)).collect::<Vec<_>>().join(", "))
    }

    /// Generates a source relation that matches each target row at most once. Returns its SQL, the
    /// join condition and its columns.
    fn source(&mut self, operands: &[Operand]) -> (String, String, Vec<Operand>) {
        let alias = self.alias();
        let kinds = [ValueKind::Int, self.kind(), self.kind()];
        let query = self.query(&kinds, &[], 1);
        let columns: Vec<Operand> =
            (1..).zip(kinds).map(|(n, kind)| Operand::column(format!("{alias}.c{n}"), kind)).collect();
        let condition = format!("{} = {alias}.c1", self.value(ValueKind::Int, operands, 0));
        (
            format!("(SELECT DISTINCT ON (c1) * FROM ({query}) q ORDER BY c1, c2, c3) {alias}"),
            condition,
            columns,
        )
    }

    fn update(&mut self, table: &Table) -> String {
        let alias = self.alias();
        let mut operands = table.operands(&alias);
        let mut from = String::new();
        let mut condition = self.value(ValueKind::Bool, &operands, 2);
        if self.rng.one_in(3) {
            let (source, join_condition, columns) = self.source(&operands);
            operands.extend(columns);
            from = format!(" FROM {source}");
            condition = format!("{join_condition} AND {}", self.value(ValueKind::Bool, &operands, 1));
        }
        let set = match (table.integer_key(), self.assignments(table, &operands)) {
            (Some(key), _) if key.is_writable && self.rng.one_in(6) => {
                format!("{0} = {alias}.{0} + 50", key.name)
            }
            (_, Some(set)) => set,
            _ => return self.delete(table),
        };
        format!("UPDATE {} {alias} SET {set}{from} WHERE {condition} RETURNING {alias}.*", table.name)
    }

    fn delete(&mut self, table: &Table) -> String {
        let alias = self.alias();
        let operands = table.operands(&alias);
        let name = &table.name;
        if self.rng.one_in(3) {
            let (source, join_condition, columns) = self.source(&operands);
            let condition = self.value(ValueKind::Bool, &[operands, columns].concat(), 1);
            return format!(
                "DELETE FROM {name} {alias} USING {source} WHERE {join_condition} AND {condition} RETURNING {alias}.*"
            );
        }
        format!(
            "DELETE FROM {name} {alias} WHERE {} RETURNING {alias}.*",
            self.value(ValueKind::Bool, &operands, 2)
        )
    }

    fn merge(&mut self, table: &Table) -> String {
        let alias = self.alias();
        let operands = table.operands(&alias);
        let (source, join_condition, columns) = self.source(&operands);
        let all_operands = [operands, columns.clone()].concat();
        let mut sql = format!("MERGE INTO {} {alias} USING {source} ON {join_condition}", table.name);
        if self.rng.one_in(2) {
            let then = self.rng.choose(&["DELETE", "DO NOTHING"]);
            sql +=
                &format!(" WHEN MATCHED AND {} THEN {then}", self.value(ValueKind::Bool, &all_operands, 1));
        }
        if let Some(set) = self.assignments(table, &all_operands) {
            sql += &format!(" WHEN MATCHED THEN UPDATE SET {set}");
        }
        let (names, values) = self.row(table, &columns[0].sql);
        if names.is_empty() {
            return sql + " WHEN NOT MATCHED THEN DO NOTHING";
        }
        let condition = self.value(ValueKind::Bool, &columns, 1);
        sql + &format!(" WHEN NOT MATCHED AND {condition} THEN INSERT ({names}) VALUES ({values})")
    }
}
