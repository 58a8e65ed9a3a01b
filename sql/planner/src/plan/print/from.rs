//! FROM.

use super::{Called, Printer, STEP};
use crate::ast::{
    Alias, FunctionCall, Ident, JoinClause, JoinCondition, JoinType, ObjectName, TableRef, TypeName,
};
use crate::catalog::cache::RELATIONS_BY_OID;
use crate::catalog::system;
use crate::types::Oid;
use crate::types::keyword::quote_identifier;

/// The columns of joins that make one column of two.
fn merged<'n>(item: &TableRef, using: &dyn Fn(usize) -> &'n [String], out: &mut Vec<&'n String>) {
    match item {
        TableRef::Joined { first, joins } => {
            merged(first, using, out);
            for join in joins {
                out.extend(using(join.position));
                merged(&join.right, using, out);
            }
        }
        TableRef::Renamed { table, .. } => merged(table, using, out),
        _ => {}
    }
}

/// Positions of what a FROM clause has.
fn positions(item: &TableRef, out: &mut Vec<usize>) {
    match item {
        TableRef::Table { name, .. } => out.push(name.position),
        TableRef::Subquery { position, .. } => out.push(*position),
        TableRef::Functions { calls, .. } => out.push(calls[0].name.position),
        TableRef::Sampled { table, .. } | TableRef::Renamed { table, .. } => positions(table, out),
        TableRef::Joined { first, joins } => {
            positions(first, out);
            joins.iter().for_each(|join| positions(&join.right, out));
        }
    }
}

impl Printer<'_> {
    /// Decides what the items of a FROM clause are called.
    pub(super) fn call_relations(&mut self, from: &[TableRef]) {
        let notes = self.notes;
        let using = |position: usize| notes.using.get(&position).map_or(&[][..], Vec::as_slice);
        let mut kept = Vec::new();
        from.iter().for_each(|item| merged(item, &using, &mut kept));
        from.iter().for_each(|item| self.call_relation(item, &kept));
    }

    fn call_relation(&mut self, item: &TableRef, kept: &[&String]) {
        let (position, alias, name) = match item {
            TableRef::Table { name, alias } => (name.position, alias.as_ref(), self.own_name(name)),
            TableRef::Subquery { alias, position, .. } => (*position, alias.as_ref(), String::new()),
            TableRef::Functions { calls, alias, .. } => {
                (calls[0].name.position, alias.as_ref(), calls[0].name.name.clone())
            }
            TableRef::Sampled { table, .. } => return self.call_relation(table, kept),
            TableRef::Renamed { table, alias } => {
                self.call_relation(table, kept);
                (alias.name.position, Some(alias), String::new())
            }
            TableRef::Joined { first, joins } => {
                self.call_relation(first, kept);
                return joins.iter().for_each(|join| self.call_relation(&join.right, kept));
            }
        };
        let name = alias.map_or(name, |alias| alias.name.name.clone());
        let renamed = alias.map_or(0, |alias| alias.columns.len());
        let noted = self.notes.relations.get(&position);
        let columns = noted.into_iter().flat_map(|relation| relation.columns.iter().enumerate());
        let columns = columns.map(|(n, (column, attnum))| {
            let id =
                noted.and_then(|relation| relation.id).filter(|_| n >= renamed && !kept.contains(&column));
            id.and_then(|id| self.present_name(id, *attnum)).unwrap_or_else(|| column.clone())
        });
        let columns = columns.collect();
        let name = self.free_name(name);
        self.taken.push(name.clone());
        self.called.insert(position, Called { name, columns });
    }

    /// A name that no other relation in sight has.
    fn free_name(&self, name: String) -> String {
        if self.is_stored() || !self.taken.contains(&name) {
            return name;
        }
        let others = (1..).map(|n| format!("{name}_{n}"));
        others.into_iter().find(|other| !self.taken.contains(other)).expect("some number is free")
    }

    /// What a table is called where it has no alias.
    fn own_name(&self, name: &ObjectName) -> String {
        let id = self.notes.relations.get(&name.position).and_then(|relation| relation.id);
        let Some(id) = id else { return name.name.clone() };
        if let Some((catalog, _)) = self.people {
            let view = system::all_views().find(|view| view.oid == id).map(|view| view.name.to_owned());
            let present = view.or_else(|| catalog.relation(id).map(|table| table.name.clone()));
            return present.unwrap_or_else(|| name.name.clone());
        }
        let used = self.notes.used.iter().find(|used| used.id == id);
        used.map_or_else(|| name.name.clone(), |used| used.name.clone())
    }

    /// What a column is called now.
    fn present_name(&self, id: Oid, attnum: i16) -> Option<String> {
        let table = self.people?.0.relation(id)?;
        table.position_of(attnum).map(|at| table.columns[at].name.clone())
    }

    /// Prints a FROM or USING list after `keyword`.
    pub(super) fn from(&mut self, keyword: &str, items: &[TableRef]) {
        let mut siblings = Vec::new();
        items.iter().for_each(|item| positions(item, &mut siblings));
        let outer = std::mem::replace(&mut self.siblings, siblings);
        for (n, item) in items.iter().enumerate() {
            if n == 0 {
                self.line(keyword, -STEP, STEP, 2);
                self.item_of_from(item);
            } else {
                self.push(", ");
                self.item(true, false, |printer| printer.item_of_from(item));
            }
        }
        self.siblings = outer;
    }

    /// Prints a table reference and returns the name that it has without an alias.
    pub(super) fn table_name(&mut self, name: &ObjectName) -> String {
        let id = self.notes.relations.get(&name.position).and_then(|relation| relation.id);
        let own = self.own_name(name);
        if name.only {
            self.push("ONLY ");
        }
        match id {
            None => self.name(&name.name),
            Some(id) if self.is_stored() => self.out += &format!("{RELATIONS_BY_OID}.\"{id}\""),
            Some(id) => {
                let names = self.context.names.as_ref();
                let shown = names.and_then(|names| names.relation_name(id));
                self.out += &shown.unwrap_or_else(|| quote_identifier(&own));
            }
        }
        own
    }

    pub(super) fn item_of_from(&mut self, item: &TableRef) {
        match item {
            TableRef::Table { name, alias } => {
                let own = self.table_name(name);
                self.alias(name.position, alias.as_ref(), Some(&own));
            }
            TableRef::Subquery { query, alias, lateral, position } => {
                self.push(if *lateral { "LATERAL (" } else { "(" });
                self.query(query, None, true);
                self.push(")");
                self.alias(*position, alias.as_ref(), None);
            }
            TableRef::Functions { calls, ordinality, alias, column_types } => {
                self.functions(calls, *ordinality, alias, column_types);
            }
            TableRef::Sampled { table, method, args, seed } => {
                self.item_of_from(table);
                self.out += &format!(" TABLESAMPLE {} (", quote_identifier(&method.name));
                self.list(args, ", ", |printer, arg| printer.plain(arg));
                self.push(")");
                if let Some(seed) = seed {
                    self.push(" REPEATABLE (");
                    self.plain(seed);
                    self.push(")");
                }
            }
            TableRef::Renamed { table, alias } => {
                let has_parentheses = !self.is_stored() && !self.is_pretty();
                self.push(if has_parentheses { "" } else { "(" });
                self.item_of_from(table);
                self.push(if has_parentheses { "" } else { ")" });
                self.alias(alias.name.position, Some(alias), None);
            }
            TableRef::Joined { first, joins } => {
                let is_nested = !self.is_stored() && !self.is_pretty();
                if is_nested {
                    joins.iter().for_each(|_| self.push("("));
                }
                self.item_of_from(first);
                for join in joins {
                    self.join(join);
                    self.push(if is_nested { ")" } else { "" });
                }
            }
        }
    }

    fn join(&mut self, join: &JoinClause) {
        let using = self.notes.using.get(&join.position).filter(|names| !names.is_empty());
        let has_condition = using.is_some() || matches!(join.condition, JoinCondition::On(_));
        let word = match join.kind {
            JoinType::Inner | JoinType::Cross if !has_condition => " CROSS JOIN ",
            JoinType::Inner | JoinType::Cross => " JOIN ",
            JoinType::Left => " LEFT JOIN ",
            JoinType::Right => " RIGHT JOIN ",
            JoinType::Full => " FULL JOIN ",
        };
        self.line(word, -STEP, STEP, 4);
        let is_nested =
            matches!(join.right, TableRef::Joined { .. }) && (self.is_pretty() || self.is_stored());
        self.push(if is_nested { "(" } else { "" });
        self.item_of_from(&join.right);
        self.push(if is_nested { ")" } else { "" });
        match (&join.condition, using) {
            (_, Some(names)) => {
                self.push(" USING (");
                self.list(names, ", ", |printer, name| printer.name(name));
                self.push(")");
                if let JoinCondition::Using(_, Some(alias)) = &join.condition {
                    self.out += &format!(" AS {}", quote_identifier(&alias.name));
                }
            }
            (JoinCondition::On(condition), _) => {
                self.push(if self.is_pretty() { " ON " } else { " ON (" });
                self.expr(condition);
                self.push(if self.is_pretty() { "" } else { ")" });
            }
            _ if !matches!(join.kind, JoinType::Inner | JoinType::Cross) => self.push(" ON TRUE"),
            _ => {}
        }
    }

    fn functions(
        &mut self,
        calls: &[FunctionCall],
        ordinality: bool,
        alias: &Option<Alias>,
        types: &[TypeName],
    ) {
        let mut args = calls.iter().flat_map(|call| &call.args);
        if !self.is_stored() && args.any(|arg| self.names_sibling(arg)) {
            self.push("LATERAL ");
        }
        match calls {
            [call] => self.call(call),
            calls => {
                self.push("ROWS FROM(");
                self.list(calls, ", ", |printer, call| printer.call(call));
                self.push(")");
            }
        }
        self.push(if ordinality { " WITH ORDINALITY" } else { "" });
        let position = calls[0].name.position;
        if let (Some(alias), false) = (alias, types.is_empty()) {
            let called = self.called.get(&position).map_or(&alias.name.name, |called| &called.name);
            self.out += &format!(" AS {}(", quote_identifier(called));
            let columns: Vec<_> = alias.columns.iter().zip(types).collect();
            self.list(&columns, ", ", |printer, (column, ty)| {
                let name = printer.named_type(ty).unwrap_or_default();
                printer.out += &format!("{} {name}", quote_identifier(&column.name));
            });
            return self.push(")");
        }
        let called = self.called.get(&position).map(|called| called.name.clone());
        if self.is_stored() && alias.is_none() && self.notes.routines.contains_key(&position) {
            // Where it goes by its OID its columns would be called otherwise.
            self.out += &format!(" AS {}", quote_identifier(&called.unwrap_or_default()));
            return;
        }
        if self.is_stored() {
            // Its own name is replaced by a number.
            let name = Ident { name: calls[0].name.name.clone(), position };
            let own = Alias { name, columns: Vec::new() };
            return self.alias(position, Some(alias.as_ref().unwrap_or(&own)), None);
        }
        self.out += &format!(" {}", quote_identifier(&called.unwrap_or_default()));
        self.column_names(position);
    }

    /// The alias of an item. `own`: what it is called without, if it may be.
    fn alias(&mut self, position: usize, alias: Option<&Alias>, own: Option<&str>) {
        if self.is_stored() {
            let Some(alias) = alias else { return };
            self.out += &format!(" AS {}", quote_identifier(&alias.name.name));
            if !alias.columns.is_empty() {
                self.push("(");
                self.list(&alias.columns, ", ", |printer, column| printer.name(&column.name));
                self.push(")");
            }
            return;
        }
        let Some(called) = self.called.get(&position) else { return };
        let relation = self.notes.relations.get(&position);
        let id = relation.and_then(|relation| relation.id);
        let renames = match (id, relation) {
            // Only where one is not called what it is.
            (Some(id), Some(relation)) => {
                relation.columns.iter().zip(&called.columns).any(|((_, attnum), shown)| {
                    self.present_name(id, *attnum).is_some_and(|present| present != *shown)
                })
            }
            _ => alias.is_some_and(|alias| !alias.columns.is_empty()),
        };
        if alias.is_some() || renames || own != Some(called.name.as_str()) {
            self.out += &format!(" {}", quote_identifier(&called.name));
        }
        if renames {
            self.column_names(position);
        }
    }

    fn column_names(&mut self, position: usize) {
        let columns = self.called.get(&position).map(|called| called.columns.clone()).unwrap_or_default();
        self.push("(");
        self.list(&columns, ", ", |printer, column| printer.name(column));
        self.push(")");
    }

    /// Relations whose rows can be locked.
    pub(super) fn lockable(&self, from: &[TableRef]) -> Vec<String> {
        let mut found = Vec::new();
        for item in from {
            match item {
                TableRef::Table { name, .. } => {
                    let is_table = self.notes.relations.get(&name.position).is_some_and(|r| r.id.is_some());
                    found
                        .extend(self.called.get(&name.position).filter(|_| is_table).map(|c| c.name.clone()));
                }
                TableRef::Subquery { position, .. } => {
                    found.extend(self.called.get(position).map(|called| called.name.clone()));
                }
                TableRef::Sampled { table, .. } => found.extend(self.lockable(std::slice::from_ref(table))),
                TableRef::Functions { .. } | TableRef::Renamed { .. } => {}
                TableRef::Joined { first, joins } => {
                    found.extend(self.lockable(std::slice::from_ref(first)));
                    for join in joins {
                        found.extend(self.lockable(std::slice::from_ref(&join.right)));
                    }
                }
            }
        }
        found
    }
}
