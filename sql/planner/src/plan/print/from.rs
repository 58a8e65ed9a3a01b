//! Prints FROM clauses, and chooses the names under which relations and their columns appear.

use cairn_sql_catalog::cache::RELATIONS_BY_OID;
use cairn_sql_catalog::system;
use cairn_sql_parser::ast::{
    Alias, CallForm, FunctionCall, Ident, JoinClause, JoinCondition, JoinType, ObjectName, TableRef, TypeName,
};
use cairn_sql_types::Oid;
use cairn_sql_types::keyword::quote_identifier;

use super::{INDENT_STEP, Printer, RelationNames};

/// Collects the names of the columns that USING and NATURAL joins merge.
fn collect_merged_columns<'n>(
    item: &TableRef,
    using: &dyn Fn(usize) -> &'n [String],
    out: &mut Vec<&'n String>,
) {
    match item {
        TableRef::Joined { first, joins } => {
            collect_merged_columns(first, using, out);
            for join in joins {
                out.extend(using(join.position));
                collect_merged_columns(&join.right, using, out);
            }
        }
        TableRef::AliasedJoin { table, .. } => collect_merged_columns(table, using, out),
        _ => {}
    }
}

/// Collects the text positions of the relations in a FROM item.
fn collect_positions(item: &TableRef, out: &mut Vec<usize>) {
    match item {
        TableRef::Table { name, .. } => out.push(name.position),
        TableRef::Subquery { position, .. } => out.push(*position),
        TableRef::Functions { calls, .. } => out.push(calls[0].name.position),
        TableRef::Sampled { table, .. } | TableRef::AliasedJoin { table, .. } => {
            collect_positions(table, out)
        }
        TableRef::Joined { first, joins } => {
            collect_positions(first, out);
            joins.iter().for_each(|join| collect_positions(&join.right, out));
        }
    }
}

impl Printer<'_> {
    /// Chooses the printed names for the items of a FROM clause and their columns.
    pub(super) fn assign_names(&mut self, from: &[TableRef]) {
        let notes = self.annotations;
        let using = |position: usize| notes.using.get(&position).map_or(&[][..], Vec::as_slice);
        let mut merged_columns = Vec::new();
        from.iter().for_each(|item| collect_merged_columns(item, &using, &mut merged_columns));
        from.iter().for_each(|item| self.assign_item_names(item, &merged_columns));
    }

    fn assign_item_names(&mut self, item: &TableRef, merged_columns: &[&String]) {
        let (position, alias, name) = match item {
            TableRef::Table { name, alias } => (name.position, alias.as_ref(), self.unaliased_name(name)),
            TableRef::Subquery { alias, position, .. } => (*position, Some(alias), String::new()),
            TableRef::Functions { calls, alias, .. } => {
                (calls[0].name.position, alias.as_ref(), calls[0].name.name.clone())
            }
            TableRef::Sampled { table, .. } => return self.assign_item_names(table, merged_columns),
            TableRef::AliasedJoin { table, alias } => {
                self.assign_item_names(table, merged_columns);
                (alias.name.position, Some(alias), String::new())
            }
            TableRef::Joined { first, joins } => {
                self.assign_item_names(first, merged_columns);
                return joins.iter().for_each(|join| self.assign_item_names(&join.right, merged_columns));
            }
        };
        let name = alias.map_or(name, |alias| alias.name.name.clone());
        let renamed = alias.map_or(0, |alias| alias.columns.len());
        let annotation = self.annotations.relations.get(&position);
        let columns = annotation.into_iter().flat_map(|relation| relation.columns.iter().enumerate());
        let columns = columns.map(|(n, (column, attnum))| {
            let id = annotation
                .and_then(|relation| relation.id)
                .filter(|_| n >= renamed && !merged_columns.contains(&column));
            id.and_then(|id| self.current_column_name(id, *attnum)).unwrap_or_else(|| column.clone())
        });
        let columns = columns.collect();
        let name = self.unique_name(name);
        self.used_names.push(name.clone());
        self.relation_names.insert(position, RelationNames { name, columns });
    }

    /// Returns `name`, with a numeric suffix if another relation in scope already uses it.
    fn unique_name(&self, name: String) -> String {
        if self.is_stored() || !self.used_names.contains(&name) {
            return name;
        }
        let others = (1..).map(|n| format!("{name}_{n}"));
        others
            .into_iter()
            .find(|other| !self.used_names.contains(other))
            .expect("some numeric suffix is unused")
    }

    /// Returns the name of a table that has no alias.
    fn unaliased_name(&self, name: &ObjectName) -> String {
        let id = self.annotations.relations.get(&name.position).and_then(|relation| relation.id);
        let Some(id) = id else { return name.name.clone() };
        if let Some((catalog, _)) = self.display {
            let view = system::all_views().find(|view| view.oid == id).map(|view| view.name.to_owned());
            let current = view.or_else(|| catalog.relation(id).map(|table| table.name.clone()));
            return current.unwrap_or_else(|| name.name.clone());
        }
        let used = self.annotations.used.iter().find(|used| used.id == id);
        used.map_or_else(|| name.name.clone(), |used| used.name.clone())
    }

    /// Returns the current name of a column. Always `None` for the stored form.
    fn current_column_name(&self, id: Oid, attnum: i16) -> Option<String> {
        let table = self.display?.0.relation(id)?;
        table.position_of(attnum).map(|at| table.columns[at].name.clone())
    }

    /// Prints a FROM or USING list after `keyword`.
    pub(super) fn from(&mut self, keyword: &str, items: &[TableRef]) {
        let mut siblings = Vec::new();
        items.iter().for_each(|item| collect_positions(item, &mut siblings));
        let outer = std::mem::replace(&mut self.siblings, siblings);
        for (n, item) in items.iter().enumerate() {
            if n == 0 {
                self.line(keyword, -INDENT_STEP, INDENT_STEP, 2);
                self.table_ref(item);
            } else {
                self.push(", ");
                self.list_item(true, false, |printer| printer.table_ref(item));
            }
        }
        self.siblings = outer;
    }

    /// Prints a table reference and returns the name that it has without an alias.
    pub(super) fn table_name(&mut self, name: &ObjectName) -> String {
        let id = self.annotations.relations.get(&name.position).and_then(|relation| relation.id);
        let own = self.unaliased_name(name);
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

    pub(super) fn table_ref(&mut self, item: &TableRef) {
        match item {
            TableRef::Table { name, alias } => {
                let own = self.table_name(name);
                self.alias(name.position, alias.as_ref(), Some(&own));
            }
            TableRef::Subquery { query, alias, lateral, position } => {
                self.push(if *lateral { "LATERAL (" } else { "(" });
                self.query(query, None, true);
                self.push(")");
                self.alias(*position, Some(alias), None);
            }
            TableRef::Functions { calls, ordinality, alias, column_types } => {
                self.functions(calls, *ordinality, alias, column_types);
            }
            TableRef::Sampled { table, method, args, seed } => {
                self.table_ref(table);
                self.out += &format!(" TABLESAMPLE {} (", quote_identifier(&method.name));
                self.list(args, ", ", |printer, arg| printer.expr_uncast(arg));
                self.push(")");
                if let Some(seed) = seed {
                    self.push(" REPEATABLE (");
                    self.expr_uncast(seed);
                    self.push(")");
                }
            }
            TableRef::AliasedJoin { table, alias } => {
                let has_parentheses = !self.is_stored() && !self.is_pretty();
                self.push(if has_parentheses { "" } else { "(" });
                self.table_ref(table);
                self.push(if has_parentheses { "" } else { ")" });
                self.alias(alias.name.position, Some(alias), None);
            }
            TableRef::Joined { first, joins } => {
                let is_nested = !self.is_stored() && !self.is_pretty();
                if is_nested {
                    joins.iter().for_each(|_| self.push("("));
                }
                self.table_ref(first);
                for join in joins {
                    self.join(join);
                    self.push(if is_nested { ")" } else { "" });
                }
            }
        }
    }

    fn join(&mut self, join: &JoinClause) {
        let using = self.annotations.using.get(&join.position).filter(|names| !names.is_empty());
        let has_condition = using.is_some() || matches!(join.condition, JoinCondition::On(_));
        let word = match join.kind {
            JoinType::Inner | JoinType::Cross if !has_condition => " CROSS JOIN ",
            JoinType::Inner | JoinType::Cross => " JOIN ",
            JoinType::Left => " LEFT JOIN ",
            JoinType::Right => " RIGHT JOIN ",
            JoinType::Full => " FULL JOIN ",
        };
        self.line(word, -INDENT_STEP, INDENT_STEP, 4);
        let is_nested =
            matches!(join.right, TableRef::Joined { .. }) && (self.is_pretty() || self.is_stored());
        self.push(if is_nested { "(" } else { "" });
        self.table_ref(&join.right);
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
        if !self.is_stored() && args.any(|arg| self.references_sibling(arg)) {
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
        if calls[0].syntax.as_ref().is_some_and(|syntax| matches!(syntax.form, CallForm::JsonTable { .. })) {
            return self.alias(position, alias.as_ref(), Some(&calls[0].name.name));
        }
        if let (Some(alias), false) = (alias, types.is_empty()) {
            let names = self.relation_names.get(&position).map_or(&alias.name.name, |names| &names.name);
            self.out += &format!(" AS {}(", quote_identifier(names));
            let columns: Vec<_> = alias.columns.iter().zip(types).collect();
            self.list(&columns, ", ", |printer, (column, ty)| {
                let name = printer.named_type(ty).unwrap_or_default();
                printer.out += &format!("{} {name}", quote_identifier(&column.name));
            });
            return self.push(")");
        }
        let names = self.relation_names.get(&position).map(|names| names.name.clone());
        if self.is_stored() && alias.is_none() && self.annotations.routines.contains_key(&position) {
            // The function is named by OID here, so an alias must preserve the names of its
            // columns.
            self.out += &format!(" AS {}", quote_identifier(&names.unwrap_or_default()));
            return;
        }
        if self.is_stored() {
            // The function's name may be replaced with an OID, so always print an alias.
            let name = Ident { name: calls[0].name.name.clone(), position };
            let own = Alias { name, columns: Vec::new() };
            return self.alias(position, Some(alias.as_ref().unwrap_or(&own)), None);
        }
        self.out += &format!(" {}", quote_identifier(&names.unwrap_or_default()));
        self.column_names(position);
    }

    /// Prints the alias of a FROM item, if it needs one. `own` is the name that the item has
    /// without an alias, if any.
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
        let Some(names) = self.relation_names.get(&position) else { return };
        let relation = self.annotations.relations.get(&position);
        let id = relation.and_then(|relation| relation.id);
        let renames = match (id, relation) {
            // Print column aliases only if a column is displayed under a name other than its
            // current one.
            (Some(id), Some(relation)) => {
                relation.columns.iter().zip(&names.columns).any(|((_, attnum), shown)| {
                    self.current_column_name(id, *attnum).is_some_and(|current| current != *shown)
                })
            }
            _ => alias.is_some_and(|alias| !alias.columns.is_empty()),
        };
        if alias.is_some() || renames || own != Some(names.name.as_str()) {
            self.out += &format!(" {}", quote_identifier(&names.name));
        }
        if renames {
            self.column_names(position);
        }
    }

    fn column_names(&mut self, position: usize) {
        let columns =
            self.relation_names.get(&position).map(|names| names.columns.clone()).unwrap_or_default();
        self.push("(");
        self.list(&columns, ", ", |printer, column| printer.name(column));
        self.push(")");
    }

    /// Returns the names of the FROM items whose rows can be locked.
    pub(super) fn lockable(&self, from: &[TableRef]) -> Vec<String> {
        let mut found = Vec::new();
        for item in from {
            match item {
                TableRef::Table { name, .. } => {
                    let is_table =
                        self.annotations.relations.get(&name.position).is_some_and(|r| r.id.is_some());
                    found.extend(
                        self.relation_names.get(&name.position).filter(|_| is_table).map(|c| c.name.clone()),
                    );
                }
                TableRef::Subquery { position, .. } => {
                    found.extend(self.relation_names.get(position).map(|names| names.name.clone()));
                }
                TableRef::Sampled { table, .. } => found.extend(self.lockable(std::slice::from_ref(table))),
                TableRef::Functions { .. } | TableRef::AliasedJoin { .. } => {}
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
