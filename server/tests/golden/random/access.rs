//! Generates privileges, owners and policies, and statements that run as another role.

use super::query::{Generator, ValueKind};
use super::schema::Table;

/// The roles of `setup.sql`.
const ROLES: [&str; 2] = ["alice", "bob"];

impl Generator {
    /// Generates a change of a table's privileges, owner or policies.
    pub fn access_control(&mut self) -> Vec<String> {
        let table = self.some_table();
        let (name, role) = (&table.name, self.rng.choose(&ROLES));
        let column = &table.columns[self.rng.below(table.columns.len())].name;
        let privilege = match self.rng.below(4) {
            0 => format!("{} ({column})", self.rng.choose(&["SELECT", "UPDATE", "INSERT"])),
            _ => self.rng.choose(&["ALL", "SELECT", "INSERT, UPDATE", "DELETE"]).to_owned(),
        };
        let statement = match self.rng.below(8) {
            0 | 1 => format!("GRANT {privilege} ON {name} TO {role}"),
            2 => format!("REVOKE {privilege} ON {name} FROM {role}"),
            3 | 4 => format!("ALTER TABLE {name} OWNER TO {role}"),
            5 => format!("ALTER TABLE {name} FORCE ROW LEVEL SECURITY"),
            _ => return self.policy(&table),
        };
        vec![statement]
    }

    /// Generates statements that an ordinary role runs on one table, often under a new policy.
    pub fn as_other_role(&mut self) -> Vec<String> {
        let table = self.some_table();
        let mut statements = if self.rng.one_in(2) { self.policy(&table) } else { Vec::new() };
        statements.extend([
            format!("SET ROLE {}", self.rng.choose(&["alice", "alice", "alice", "bob"])),
            format!("SELECT * FROM {}", table.name),
            self.write_to(&table),
            if self.rng.one_in(4) { self.alter(&table) } else { self.sorted_query() },
            "RESET ROLE".to_owned(),
            self.contents_query(),
        ]);
        statements
    }

    fn policy(&mut self, table: &Table) -> Vec<String> {
        let operands = table.operands(&table.name);
        let [using, check] = [(); 2].map(|()| self.value(ValueKind::Bool, &operands, 2));
        let clauses = match self.rng.below(8) {
            0 => format!("FOR SELECT USING ({using})"),
            1 => format!("FOR INSERT WITH CHECK ({check})"),
            2 => format!("FOR UPDATE USING ({using}) WITH CHECK ({check})"),
            3 => format!("FOR DELETE TO alice USING ({using})"),
            4 => format!("AS RESTRICTIVE USING ({using})"),
            5 => format!("USING ({using}) WITH CHECK (true)"),
            _ => format!("USING ({using})"),
        };
        vec![
            format!("CREATE POLICY {} ON {} {clauses}", self.alias(), table.name),
            format!("ALTER TABLE {} ENABLE ROW LEVEL SECURITY", table.name),
        ]
    }
}
