//! Generates tables with several parents, and changes to inheritance and partitioning.

use super::query::Generator;
use super::schema::Table;

impl Generator {
    /// Generates two parents that share columns and a constraint, their child, and a grandchild.
    pub fn new_family(&mut self) -> Vec<String> {
        let name = self.alias().replace('r', "h");
        let check = "CONSTRAINT k CHECK (a IN (1, 2) OR id >= 0)";
        let [first, second] = [(); 2].map(|()| self.rng.choose(&["", "", " DEFAULT 1", " NOT NULL"]));
        let local = self.rng.choose(&["", "d text", "a int", "b text DEFAULT 'b'", check]);
        vec![
            format!("CREATE TABLE {name}a (id int, a int{first}, b text, {check})"),
            format!("CREATE TABLE {name}b (c small, a int{second}, id int, {check})"),
            format!("CREATE TABLE {name}c ({local}) INHERITS ({name}a, {name}b)"),
            format!(
                "CREATE TABLE {name}d () INHERITS ({name}c{})",
                self.rng.choose(&["", &format!(", {name}a")])
            ),
        ]
    }

    /// Generates changes to a child table and its parent.
    pub fn inheritance(&mut self) -> Vec<String> {
        let Some((child, parent)) = self.child_and_parent(false) else { return self.new_family() };
        let link = |verb: &str| format!("ALTER TABLE {} {verb} {}", child.name, parent.name);
        match self.rng.below(5) {
            0 => vec![link("NO INHERIT")],
            1 => vec![link("NO INHERIT"), self.alter(&child), link("INHERIT")],
            2 => vec![format!(
                "CREATE TABLE {} () INHERITS ({}, {})",
                self.alias(),
                parent.name,
                self.some_table().name
            )],
            _ => vec![self.alter(&parent), self.alter(&child), self.alter(&parent)],
        }
    }

    /// Detaches a partition, and usually attaches it or a new table in its place.
    pub fn partitioning(&mut self) -> Vec<String> {
        let Some((mut partition, parent)) = self.child_and_parent(true) else { return self.new_table() };
        let mut statements = vec![format!("ALTER TABLE {} DETACH PARTITION {}", parent.name, partition.name)];
        match self.rng.below(6) {
            0 => return statements,
            1 => statements.push(self.alter(&partition)),
            2 => statements.push(self.insert(&partition)),
            3 => statements.push(self.alter(&parent)),
            4 => {
                partition.name = format!("p_{}", self.alias());
                let including = self.rng.choose(&["ALL", "CONSTRAINTS INCLUDING GENERATED"]);
                statements.push(format!(
                    "CREATE TABLE {} (LIKE {} INCLUDING {including})",
                    partition.name, parent.name
                ));
            }
            _ => {}
        }
        let bound = partition.bound.expect("a partition has a bound");
        statements.push(format!("ALTER TABLE {} ATTACH PARTITION {} {bound}", parent.name, partition.name));
        statements.push(self.write_to(&parent));
        statements.push(self.contents_query());
        statements
    }

    /// Chooses a partition, or a child by inheritance, if there is one.
    fn child_and_parent(&mut self, is_partition: bool) -> Option<(Table, Table)> {
        let pairs: Vec<(&Table, &Table)> = self
            .tables
            .iter()
            .filter(|table| table.bound.is_some() == is_partition)
            .filter_map(|child| {
                let parent = self.tables.iter().find(|table| Some(&table.name) == child.parent.as_ref())?;
                Some((child, parent))
            })
            .collect();
        let (child, parent) = (!pairs.is_empty()).then(|| self.rng.choose(&pairs))?;
        Some((child.clone(), parent.clone()))
    }
}
