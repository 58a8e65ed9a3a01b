//! Prints FROM clauses, and chooses the names under which relations and their columns appear.

use cairn_sql_catalog::tree::{
    Call, CallStyle, Column, Cte, Expr, Form, FromItem, Function, Id, Join, Node, Relation, Source, Syntax,
    TableCall, relations,
};
use cairn_sql_catalog::{DescriptorKind, system};
use cairn_sql_expr::func::routine_by_oid;
use cairn_sql_parser::ast::JoinType;
use cairn_sql_types::keyword::quote_identifier;

use super::{INDENT_STEP, Printer, RelationNames};
use crate::bind::expr::composite::numbered_fields;
use crate::bind::query::cte::added_columns;
use crate::bind::query::from::SEQUENCE_COLUMNS;

impl<'a> Printer<'a> {
    /// Chooses the printed names for the items of a FROM clause and their columns.
    pub(super) fn assign_names(&mut self, from: &'a [FromItem]) {
        for item in from {
            match item {
                FromItem::Relation(relation) => self.declare(relation),
                FromItem::Join(join) => {
                    let first = self.relations.len();
                    self.assign_names(std::slice::from_ref(&join.left));
                    self.assign_names(std::slice::from_ref(&join.right));
                    self.name_merged_columns(join, first);
                    let name = join.alias.as_ref().map_or_else(String::new, |alias| self.unique_name(alias));
                    self.relations.push(RelationNames {
                        id: join.id,
                        name,
                        columns: Vec::new(),
                        has_aliases: false,
                        join: Some(join),
                    });
                }
            }
        }
    }

    pub(super) fn declare(&mut self, relation: &'a Relation) {
        let (name, columns) = self.own_names(relation);
        let name = self.unique_name(relation.alias.as_ref().unwrap_or(&name));
        let has_aliases = relation.oid().is_none() && !relation.column_aliases.is_empty();
        let mut names = RelationNames { id: relation.id, name, columns, has_aliases, join: None };
        for (number, alias) in &relation.column_aliases {
            names.rename(*number, alias);
        }
        // A column that has been renamed or added since must not take the name of an alias.
        if relation.oid().is_some() {
            relation.column_aliases.iter().for_each(|(_, alias)| {
                names.reserve(alias, |number| {
                    relation.column_aliases.iter().any(|(other, _)| *other == number)
                })
            });
        }
        self.relations.push(names);
    }

    /// Returns the names that a relation and its columns have without aliases.
    fn own_names(&self, relation: &Relation) -> (String, Vec<(i16, String)>) {
        let numbered = |names: Vec<String>| (1..).zip(names).collect();
        let of_columns =
            |columns: &[Column]| columns.iter().map(|column| column.name.clone()).collect::<Vec<_>>();
        match &relation.source {
            Source::Table { oid, .. } => match (system::by_oid(*oid), self.catalog.relation(*oid)) {
                (Some(view), _) => (
                    view.name.to_owned(),
                    numbered(view.columns.iter().map(|(name, _)| (*name).to_owned()).collect()),
                ),
                (_, Some(table)) if table.kind == DescriptorKind::Sequence => {
                    (table.name.clone(), numbered(SEQUENCE_COLUMNS.map(|(name, _)| name.to_owned()).into()))
                }
                (_, Some(table)) => {
                    let columns = table.columns.iter().filter(|column| !column.hidden);
                    (table.name.clone(), columns.map(|column| (column.attnum, column.name.clone())).collect())
                }
                (None, None) => (oid.to_string(), Vec::new()),
            },
            Source::Subquery { query, .. } | Source::View { query, .. } => {
                (String::new(), numbered(of_columns(&query.columns)))
            }
            Source::Cte(id) => match self.ctes.iter().rev().find(|cte| cte.id == *id) {
                Some(cte) => {
                    (cte.name.clone(), numbered([cte_columns(cte), of_columns(&added_columns(cte))].concat()))
                }
                None => Default::default(),
            },
            Source::Transition(name) => (name.clone(), Vec::new()),
            Source::Functions { calls, ordinality } => {
                let (mut columns, mut next) = (Vec::new(), 1);
                for call in calls {
                    match numbered_fields(self.catalog, self.context, call.value.ty) {
                        Some(fields) => columns.extend(fields.into_iter().map(|(number, field)| {
                            (
                                call.fields
                                    .iter()
                                    .position(|other| *other == number)
                                    .map_or(0, |place| next + place as i16),
                                field.name,
                            )
                        })),
                        None => columns.extend((next..).zip(of_columns(&call.columns))),
                    }
                    next += call.columns.len() as i16;
                }
                columns.extend(ordinality.then(|| (next, "ordinality".to_owned())));
                (String::new(), columns)
            }
            Source::JsonTable(table) => (
                "json_table".to_owned(),
                numbered(
                    table.paths.iter().flat_map(|path| &path.columns).map(|(name, _)| name.clone()).collect(),
                ),
            ),
        }
    }

    /// Gives the columns that USING compares its names, whatever they are called now, and takes
    /// those names from all other columns of the join's inputs, which start at `first`.
    fn name_merged_columns(&mut self, join: &Join, first: usize) {
        let tests = join
            .on
            .iter()
            .flat_map(|on| if join.using.len() == 1 { std::slice::from_ref(on) } else { &on.args[..] });
        for (name, test) in join.using.iter().zip(tests) {
            // An inner join that merges or hides columns has named its own.
            let is_nested = |names: &RelationNames<'_>| {
                names.join.is_some_and(|inner| inner.alias.is_some() || inner.using.contains(name))
            };
            let has_nested = self.relations[first..].iter().any(is_nested);
            let sides: Vec<_> = test.args.iter().map(|side| &side.without_implicit_casts().form).collect();
            for names in &mut self.relations[first..] {
                let id = names.id;
                let own = sides.iter().find_map(|side| {
                    if let Form::Column(other, number) = **side
                        && other == id
                    {
                        Some(number)
                    } else {
                        None
                    }
                });
                own.into_iter().for_each(|number| names.rename(number, name));
                if own.is_some() || !has_nested {
                    names.reserve(name, |number| Some(number) == own);
                }
            }
        }
    }

    /// Returns `name`, with a numeric suffix if another relation in scope already uses it.
    fn unique_name(&self, name: &str) -> String {
        unique(name, |name| self.relations.iter().any(|other| other.name == name))
    }

    /// Prints a FROM or USING list after `keyword`.
    pub(super) fn from(&mut self, keyword: &str, items: &'a [FromItem]) {
        let siblings: Vec<Id> = relations(items).iter().map(|relation| relation.id).collect();
        for (n, item) in items.iter().enumerate() {
            if n == 0 {
                self.line(keyword, -INDENT_STEP, INDENT_STEP, 2);
                self.item(item, &siblings);
            } else {
                self.push(", ");
                self.list_item(true, false, |printer| printer.item(item, &siblings));
            }
        }
    }

    fn item(&mut self, item: &'a FromItem, siblings: &[Id]) {
        let join = match item {
            FromItem::Relation(relation) => return self.relation(relation, siblings),
            FromItem::Join(join) => join,
        };
        self.parenthesized(!self.is_pretty() || join.alias.is_some(), |printer| printer.join(join, siblings));
        if join.alias.is_some() {
            self.out +=
                &format!(" {}", quote_identifier(self.names_of(join.id).map_or("", |names| &names.name)));
        }
        if !join.column_aliases.is_empty() {
            self.names(&join.column_aliases);
        }
    }

    fn join(&mut self, join: &'a Join, siblings: &[Id]) {
        self.item(&join.left, siblings);
        let word = match join.kind {
            JoinType::Inner | JoinType::Cross if join.on.is_none() => " CROSS JOIN ",
            JoinType::Inner | JoinType::Cross => " JOIN ",
            JoinType::Left => " LEFT JOIN ",
            JoinType::Right => " RIGHT JOIN ",
            JoinType::Full => " FULL JOIN ",
        };
        self.line(word, -INDENT_STEP, INDENT_STEP, 4);
        let is_nested =
            matches!(&join.right, FromItem::Join(right) if right.alias.is_none()) && self.is_pretty();
        self.parenthesized(is_nested, |printer| printer.item(&join.right, siblings));
        match &join.on {
            Some(_) if !join.using.is_empty() => {
                self.push(" USING ");
                self.names(&join.using);
                self.out += &join
                    .using_alias
                    .as_ref()
                    .map_or_else(String::new, |alias| format!(" AS {}", quote_identifier(alias)));
            }
            Some(condition) => {
                self.push(" ON ");
                self.parenthesized(!self.is_pretty(), |printer| printer.expr_uncast(condition));
            }
            None if !matches!(join.kind, JoinType::Inner | JoinType::Cross) => self.push(" ON TRUE"),
            None => {}
        }
    }

    /// Prints the name of a catalog relation.
    pub(super) fn table_name(&mut self, relation: &Relation) {
        let Source::Table { oid, only, .. } = relation.source else { return };
        let shown = self.context.names.as_ref().and_then(|names| names.relation_name(oid));
        self.push(if only { "ONLY " } else { "" });
        self.out += &shown.unwrap_or_else(|| quote_identifier(&self.own_names(relation).0));
    }

    /// Returns the alias of a FROM item, if it needs one.
    pub(super) fn alias(&self, relation: &Relation) -> Option<String> {
        let names = self.names_of(relation.id)?;
        (relation.alias.is_some() || names.has_aliases || names.name != self.own_names(relation).0)
            .then(|| quote_identifier(&names.name))
    }

    pub(super) fn relation(&mut self, relation: &'a Relation, siblings: &[Id]) {
        let mut lists_columns = self.names_of(relation.id).is_some_and(|names| names.has_aliases);
        let is_lateral =
            || siblings.iter().any(|id| *id < relation.id && Node::Relation(relation).reads(*id));
        match &relation.source {
            Source::Table { .. } | Source::View { .. } => self.table_name(relation),
            Source::Cte(_) | Source::Transition(_) => self.name(&self.own_names(relation).0),
            Source::Subquery { query, lateral } => {
                self.push(if *lateral { "LATERAL " } else { "" });
                self.parenthesized(true, |printer| printer.query(query, None, true));
            }
            Source::JsonTable(table) => {
                self.push(if is_lateral() { "LATERAL " } else { "" });
                self.json_table(table);
            }
            Source::Functions { calls, ordinality } => {
                self.push(if is_lateral() { "LATERAL " } else { "" });
                self.functions(calls, *ordinality);
                self.push(if *ordinality { " WITH ORDINALITY" } else { "" });
                lists_columns = true;
            }
        }
        self.out += &self.alias(relation).map_or_else(String::new, |alias| format!(" {alias}"));
        match &relation.source {
            Source::Functions { calls, ordinality: false }
                if let [call @ TableCall { has_definitions: true, .. }] = &calls[..] =>
            {
                self.column_definitions(call)
            }
            _ if lists_columns => {
                let columns =
                    self.names_of(relation.id).map(|names| names.columns.clone()).unwrap_or_default();
                self.names(columns.iter().map(|(_, name)| name));
            }
            _ => {}
        }
        if let Source::Table { sample: Some(sample), .. } = &relation.source {
            self.out += &format!(" TABLESAMPLE {} ", quote_identifier(&sample.method));
            self.parenthesized(true, |printer| printer.expr_uncast(&sample.percentage));
            if let Some(seed) = &sample.seed {
                self.push(" REPEATABLE ");
                self.parenthesized(true, |printer| printer.expr_uncast(seed));
            }
        }
    }

    fn column_definitions(&mut self, call: &'a TableCall) {
        self.parenthesized(true, |printer| {
            printer.list(&call.columns, ", ", |printer, column| {
                printer.out +=
                    &format!("{} {}", quote_identifier(&column.name), printer.context.type_name(column.ty));
            });
        })
    }

    fn functions(&mut self, calls: &'a [TableCall], ordinality: bool) {
        let is_unnest = |call: &TableCall| matches!(call.value.form, Form::SetFunction(Call { function: Function::BuiltIn(oid), .. }) if routine_by_oid(oid).is_some_and(|routine| routine.name() == "unnest"));
        let print = |printer: &mut Self, value: &'a Expr| {
            if looks_like_call(value) {
                return printer.expr(value);
            }
            printer.push("CAST(");
            printer.expr(value);
            printer.out += &format!(" AS {})", printer.context.type_name(value.ty));
        };
        match calls {
            [call] if !(ordinality && call.has_definitions) => print(self, &call.value),
            _ if calls.iter().all(|call| is_unnest(call) && !call.has_definitions) => {
                self.form("UNNEST", calls.iter().flat_map(|call| &call.value.args))
            }
            _ => {
                self.push("ROWS FROM");
                self.parenthesized(true, |printer| {
                    printer.list(calls, ", ", |printer, call: &'a TableCall| {
                        print(printer, &call.value);
                        if call.has_definitions {
                            printer.push(" AS ");
                            printer.column_definitions(call);
                        }
                    })
                });
            }
        }
    }
}

impl RelationNames<'_> {
    fn rename(&mut self, number: i16, name: &str) {
        if let Some((_, own)) = self.columns.iter_mut().find(|(other, own)| *other == number && own != name) {
            name.clone_into(own);
            self.has_aliases = true;
        }
    }

    /// Renames the columns that are called `name` without being entitled to it.
    fn reserve(&mut self, name: &str, is_entitled: impl Fn(i16) -> bool) {
        for index in 0..self.columns.len() {
            if self.columns[index].1 == name && !is_entitled(self.columns[index].0) {
                self.columns[index].1 =
                    unique(name, |name| self.columns.iter().any(|(_, other)| other == name));
                self.has_aliases = true;
            }
        }
    }
}

/// Returns the names of a CTE's own columns.
pub(super) fn cte_columns(cte: &Cte) -> Vec<String> {
    let columns = cte.statement.columns().iter().enumerate();
    columns.map(|(n, column)| cte.column_aliases.get(n).unwrap_or(&column.name).clone()).collect()
}

/// Returns `name`, with a numeric suffix if it is taken.
fn unique(name: &str, is_taken: impl Fn(&str) -> bool) -> String {
    let candidates = std::iter::once(name.to_owned()).chain((1..).map(|n| format!("{name}_{n}")));
    candidates.into_iter().find(|name| !is_taken(name)).expect("some numeric suffix is unused")
}

/// Returns true if the expression prints in a form that the grammar allows as an item of FROM.
fn looks_like_call(value: &Expr) -> bool {
    match &value.form {
        Form::Call(call) => matches!(call.style, CallStyle::Function | CallStyle::Keywords),
        Form::Syntax { syntax, .. } => !matches!(**syntax, Syntax::IsJson { .. } | Syntax::IsDocument),
        Form::SetFunction(_) | Form::JsonRecords(_) | Form::MakeRange => true,
        Form::Coalesce | Form::NullIf | Form::MinMax { .. } => true,
        _ => false,
    }
}
