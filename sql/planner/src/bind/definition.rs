//! Stores query trees in the catalog, and loads them.
//!
//! A stored tree does not depend on the session: its constants are text in which objects are OIDs,
//! and it lists its anonymous record types. The loaders also accept the SQL text that catalogs
//! before cluster version 3 have in place of a tree. They bind it, which is all that the conversion
//! of such a catalog needs ([`Binder::convert_definitions`]).

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::convert::identity;
use std::sync::Arc;

use cairn_sql_catalog::cache::CatalogView;
use cairn_sql_catalog::dependency::Part;
use cairn_sql_catalog::tree::{
    Column, Constant, Definition, DefinitionSlot, Expr, Form, Id, Node, NodeMut, Query, ROW, Statement,
    is_tree, objects_in,
};
use cairn_sql_catalog::{ColumnDesc, Descriptor, RoutineDesc, RuleDesc, TableDesc, ViewDesc, ViewRelation};
use cairn_sql_expr::func::quote_literal;
use cairn_sql_parser::ast::{self, QueryBody};
use cairn_sql_parser::parse::{parse_expression, parse_query};
use cairn_sql_types::collation::{Derivation, stored_name};
use cairn_sql_types::error::{SqlError, SqlState};
use cairn_sql_types::{Domain, Field, Oid, Result, TextContext, Type, TypeKind, parse_text, text_of};

use super::ddl::row_expression::RowExprKind;
use super::expr::coerce::is_anonymous;
use super::expr::reject_parameters;
use super::scope::{ScopeColumn, ScopeItem};
use super::{Binder, without_position};
use crate::plan::{PlanSettings, with_stack};

impl<'a> Binder<'a> {
    /// Creates a binder for a definition. `former_names` is set if an earlier version has generated
    /// its text, and holds the names that its relations had then.
    pub(crate) fn definition_binder<'s>(
        &self,
        settings: &'s PlanSettings,
        former_names: Option<&[ViewRelation]>,
    ) -> Binder<'s>
    where
        'a: 's,
    {
        let params = settings.variables.as_ref().map_or(&[][..], |variables| &variables.types);
        Binder {
            is_definition: true,
            is_generated: former_names.is_some(),
            former_names: former_names.unwrap_or_default().to_vec(),
            ..Binder::new(self.catalog, settings, params)
        }
    }

    /// Runs `bind` for a part of the current statement that will be stored.
    pub(crate) fn define<T>(&mut self, bind: impl FnOnce(&mut Self) -> Result<T>) -> Result<T> {
        let outer = std::mem::replace(&mut self.is_definition, true);
        let bound = bind(self);
        self.is_definition = outer;
        bound
    }

    /// Returns the stored form of an expression. Fails if it has parameters.
    pub(crate) fn store_expr(&self, expr: Expr) -> Result<String> {
        reject_parameters(Node::Expr(&expr))?;
        Ok(self.store(Definition::of_expr(expr)))
    }

    /// Returns the stored form of a tree that has not been rewritten.
    pub(crate) fn store(&self, mut definition: Definition) -> String {
        let (context, mut owners) = (TextContext::default(), Vec::new());
        definition.for_each_expr(&mut |expr| {
            if let Form::Const(Constant::Value(value)) = &expr.form {
                let text = text_of(value, expr.ty, &context).expect("the constant is not NULL");
                owners.extend(self.named_part(&text, expr.ty));
                expr.form = Form::Const(Constant::Text(text.to_string()));
            }
        });
        let (mut numbers, mut records) = (BTreeMap::new(), Vec::new());
        definition.for_each_type(&mut |ty| self.list_record(ty, &mut numbers, &mut records));
        (definition.records, definition.owners) = (records, owners);
        definition.encode()
    }

    /// Returns the OID and the owning object if a constant names an index or an array type.
    fn named_part(&self, text: &str, ty: Type) -> Option<(Oid, Oid)> {
        let catalog = self.catalog.full_catalog()?;
        let oid = text.parse().ok().filter(|oid| catalog.get(*oid).is_none())?;
        let owner = match ty.kind {
            TypeKind::Regclass => catalog.index_by_id(oid)?.0.id,
            TypeKind::Regtype => catalog.type_header(oid)?.id,
            _ => return None,
        };
        Some((oid, owner))
    }

    /// Makes the modifier of an anonymous record type an index into `records`.
    fn list_record(&self, ty: &mut Type, numbers: &mut BTreeMap<i32, i32>, records: &mut Vec<Vec<Column>>) {
        if !is_anonymous(*ty) {
            return;
        }
        if !numbers.contains_key(&ty.modifier)
            && let Some(fields) = self.settings.record_types.fields(ty.with_kind(TypeKind::Record))
        {
            let mut columns: Vec<_> =
                fields.iter().map(|field| Column { name: field.name.clone(), ty: field.ty }).collect();
            columns.iter_mut().for_each(|column| self.list_record(&mut column.ty, numbers, records));
            numbers.insert(ty.modifier, records.len() as i32);
            records.push(columns);
        }
        ty.modifier = numbers.get(&ty.modifier).copied().unwrap_or(-1);
    }

    /// Reverses [`Binder::store`].
    fn load(&self, stored: &str) -> Result<Definition> {
        let mut definition = Definition::read(stored, identity)?;
        let mut modifiers: Vec<i32> = Vec::new();
        let restore = |ty: &mut Type, modifiers: &[i32]| {
            if is_anonymous(*ty)
                && let Ok(index) = usize::try_from(ty.modifier)
            {
                ty.modifier = modifiers.get(index).copied().unwrap_or(-1);
            }
        };
        for columns in std::mem::take(&mut definition.records) {
            let mut fields: Vec<_> =
                columns.into_iter().map(|column| Field::new(column.name, column.ty)).collect();
            fields.iter_mut().for_each(|field| restore(&mut field.ty, &modifiers));
            modifiers.push(self.settings.record_types.register(&fields).modifier);
        }
        if !modifiers.is_empty() {
            definition.for_each_type(&mut |ty| restore(ty, &modifiers));
        }
        let (context, mut outcome) = (self.settings.text.stored(), Ok(()));
        definition.for_each_expr(&mut |expr| {
            if let Form::Const(Constant::Text(text)) = &expr.form {
                let kind = if expr.ty.kind == TypeKind::Unknown { TypeKind::Text } else { expr.ty.kind };
                match parse_text(&text.clone(), kind.into(), &context) {
                    Ok(value) => expr.form = Form::Const(Constant::Value(value)),
                    Err(error) => outcome = Err(error),
                }
            }
        });
        outcome.map(|()| definition)
    }

    /// Loads the stored tree of an expression.
    pub(crate) fn load_expr(&self, stored: &str) -> Result<Expr> {
        self.load(stored)?.expr.ok_or_else(|| malformed("an expression"))
    }

    /// Loads an expression that is copied from another table, and finds its columns by name.
    pub(crate) fn bind_copied_expr(&mut self, stored: &ast::StoredExpr) -> Result<Expr> {
        let (mut value, scope) = (self.load_expr(&stored.tree)?, &self.level().scope);
        NodeMut::Expr(&mut value).for_each_expr(&mut |part| {
            let name = stored.columns.iter().find(|(attnum, _)| part.form == Form::Column(ROW, *attnum));
            if let Some(column) =
                name.and_then(|(_, name)| scope.columns.iter().find(|column| column.name == *name))
            {
                part.form = column.value.form.clone();
            }
        });
        Ok(value)
    }

    /// Loads the stored tree of one statement.
    pub(crate) fn load_statement(&self, stored: &str) -> Result<Statement> {
        self.load(stored)?.statements.pop().ok_or_else(|| malformed("a statement"))
    }

    /// Loads the statements of a routine's body, and whether it was written as RETURN.
    pub(crate) fn load_body(&self, stored: &str) -> Result<(Vec<Statement>, bool)> {
        self.load(stored).map(|definition| (definition.statements, definition.is_return))
    }

    /// Loads the query of a view.
    pub(crate) fn load_view(&self, view: &ViewDesc) -> Result<Query> {
        match self.load_statement(&self.view_tree(view)?)? {
            Statement::Query(query) => Ok(*query),
            _ => Err(malformed("a query")),
        }
    }

    /// Loads the default of a column, domain or argument. It is not cast to their type yet.
    pub(crate) fn load_default(&self, stored: &str) -> Result<Expr> {
        self.load_expr(&self.default_tree(stored)?)
    }

    /// Loads an expression over a table's row, which has these columns.
    pub(crate) fn load_over_row(&self, stored: &str, columns: &[ColumnDesc]) -> Result<Expr> {
        self.load_expr(&self.row_tree(stored, columns)?)
    }

    /// Loads the constraint of a domain.
    pub(crate) fn load_domain_check(&self, stored: &str, domain: &Domain) -> Result<Expr> {
        self.load_expr(&self.domain_check_tree(stored, domain)?)
    }

    /// Loads the WHEN condition of a trigger on a table with these columns.
    pub(crate) fn load_trigger_condition(&self, stored: &str, columns: &[ColumnDesc]) -> Result<Expr> {
        self.load_expr(&self.trigger_tree(stored, columns)?)
    }

    /// Loads a condition of a policy.
    pub(crate) fn load_policy(&self, table: &Arc<TableDesc>, condition: &ViewDesc) -> Result<Expr> {
        self.load_expr(&self.policy_tree(table, condition)?)
    }

    /// Returns the OIDs and descriptor versions of the relations that definitions use, and those of
    /// their `owner`.
    pub(crate) fn versions_used<'d>(
        &self,
        definitions: impl IntoIterator<Item = &'d String>,
        owner: Option<&Arc<TableDesc>>,
    ) -> Vec<(Oid, u64)> {
        let used = definitions
            .into_iter()
            .flat_map(|stored| objects_in(stored))
            .filter(|used| used.part == Part::Whole);
        let relations = used.filter_map(|used| self.catalog.relation(used.object)).chain(owner.cloned());
        relations
            .map(|relation| (relation.id, relation.version))
            .collect::<BTreeSet<_>>()
            .into_iter()
            .collect()
    }

    /// Binds the query that returns the state of a sequence.
    pub(crate) fn sequence_query(&self, sequence: &TableDesc) -> Result<Query> {
        let (id, schema, name) = (
            sequence.id,
            quote_literal(&self.catalog.schema_name(sequence.schema)),
            quote_literal(&sequence.name),
        );
        let text = format!(
            "SELECT pg_catalog.cairn_sequence_position('{id}') AS last_value, 0::int8 AS log_cnt, \
             pg_catalog.cairn_sequence_is_called('{id}') AS is_called FROM pg_catalog.pg_sequences \
             WHERE schemaname = {schema}::name AND sequencename = {name}::name"
        );
        let settings = PlanSettings { variables: None, ..self.settings.clone() };
        Binder { allows_internal: true, ..self.definition_binder(&settings, Some(&[])) }
            .bind_query(&parse_query(&text)?.0)
    }
}

/// The conversion of SQL text that an earlier version has stored. Each function returns a tree as
/// it is.
impl Binder<'_> {
    fn convert<'t>(
        &self,
        stored: &'t str,
        names: &[ViewRelation],
        bind: impl FnOnce(&mut Binder<'_>) -> Result<Definition>,
    ) -> Result<Cow<'t, str>> {
        if is_tree(stored) {
            return Ok(Cow::Borrowed(stored));
        }
        let settings = self.stored_settings();
        let mut binder = self.definition_binder(&settings, Some(names));
        let mut definition = with_stack(|| bind(&mut binder)).map_err(without_position)?;
        // Earlier versions accepted expressions that mix "C" with its synonyms.
        definition.for_each_type(&mut |ty| {
            if let Some(both) = ty.collation.conflict()
                && both.iter().all(|oid| stored_name(*oid).is_some())
            {
                ty.collation = Derivation::implicit(both[0]);
            }
        });
        Ok(Cow::Owned(binder.store(definition)))
    }

    fn convert_expr<'t>(
        &self,
        stored: &'t str,
        bind: impl FnOnce(&mut Binder<'_>, &ast::Expr) -> Result<Expr>,
    ) -> Result<Cow<'t, str>> {
        self.convert(stored, &[], |binder| bind(binder, &parse_expression(stored)?).map(Definition::of_expr))
    }

    fn view_tree<'t>(&self, view: &'t ViewDesc) -> Result<Cow<'t, str>> {
        self.convert(&view.query, &view.relations, |binder| {
            let query = binder.bind_query(&parse_query(&view.query)?.0)?;
            Ok(Definition::of_statements(vec![Statement::Query(Box::new(query))]))
        })
    }

    fn default_tree<'t>(&self, stored: &'t str) -> Result<Cow<'t, str>> {
        self.convert_expr(stored, |binder, expr| binder.bind_standalone_expr(expr, "DEFAULT expressions"))
    }

    pub(crate) fn row_tree<'t>(&self, stored: &'t str, columns: &[ColumnDesc]) -> Result<Cow<'t, str>> {
        self.convert_expr(stored, |binder, expr| {
            binder.bind_over_row(expr, "", columns, RowExprKind::Generation)
        })
    }

    fn domain_check_tree<'t>(&self, stored: &'t str, domain: &Domain) -> Result<Cow<'t, str>> {
        self.convert_expr(stored, |binder, expr| binder.bind_domain_condition(expr, domain))
    }

    fn trigger_tree<'t>(&self, stored: &'t str, columns: &[ColumnDesc]) -> Result<Cow<'t, str>> {
        self.convert_expr(stored, |binder, expr| binder.bind_trigger_condition(expr, columns))
    }

    /// The text of a policy's condition is `SELECT FROM table WHERE condition`.
    fn policy_tree<'t>(&self, table: &Arc<TableDesc>, stored: &'t ViewDesc) -> Result<Cow<'t, str>> {
        if is_tree(&stored.query) {
            return Ok(Cow::Borrowed(&stored.query));
        }
        let QueryBody::Select(select) = parse_query(&stored.query)?.0.body else {
            return Err(malformed("a condition"));
        };
        let condition = select.filter.ok_or_else(|| malformed("a condition"))?;
        self.define_policy(table, &condition, Some(&stored.relations))
            .map(Cow::Owned)
            .map_err(without_position)
    }

    /// Returns a rule with its condition and actions as trees.
    pub(crate) fn rule_trees<'r>(
        &self,
        table: &Arc<TableDesc>,
        rule: &'r RuleDesc,
    ) -> Result<Cow<'r, RuleDesc>> {
        if rule.definitions().all(|stored| is_tree(stored)) {
            return Ok(Cow::Borrowed(rule));
        }
        if let Some(bindings) = &rule.bindings {
            return self
                .bind_rule(table, rule, Some(&bindings.relations))
                .map(Cow::Owned)
                .map_err(without_position);
        }
        let object = Descriptor::from(table);
        let rule = self.in_owner_namespace(&object, |binder| binder.bind_rule(table, rule, None))?;
        rule.definitions().try_for_each(|stored| self.check_permanent(&object, stored))?;
        Ok(Cow::Owned(rule))
    }

    /// Returns the tree of a routine's SQL-standard body, or `None` if its body is a string.
    pub(crate) fn body_tree<'r>(&self, desc: &'r Arc<RoutineDesc>) -> Result<Option<Cow<'r, str>>> {
        let routine = &desc.definition;
        let Some(text) = &routine.sql_body else { return Ok(None) };
        if is_tree(text) {
            return Ok(Some(Cow::Borrowed(text)));
        }
        let called = self.instantiate_routine(desc, routine.signature(), None, 0)?;
        let tree = match &routine.bindings {
            Some(bindings) => {
                self.bind_routine_body(&called, text, Some(&bindings.relations)).map_err(without_position)?
            }
            None => {
                let object = Descriptor::from(desc);
                let tree =
                    self.in_owner_namespace(&object, |binder| binder.bind_routine_body(&called, text, None))?;
                self.check_permanent(&object, &tree)?;
                tree
            }
        };
        Ok(Some(Cow::Owned(tree)))
    }

    /// Returns an object with trees in place of the SQL text that an earlier version has stored.
    /// A text that no longer binds stays, and fails when it is used. Also returns those errors.
    pub fn convert_definitions(&self, object: &Descriptor) -> (Descriptor, Vec<SqlError>) {
        let (mut converted, mut errors) = (object.clone(), Vec::new());
        let table = object.as_table();
        let columns = table.map_or(&[][..], |table| &table.columns);
        converted.for_each_definition(&mut |slot| {
            let mut set = |stored: &mut String, tree: Result<Cow<'_, str>>| match tree {
                Ok(tree) => *stored = tree.into_owned(),
                Err(error) => errors.push(error),
            };
            match slot {
                DefinitionSlot::Default(stored) => set(stored, self.default_tree(&stored.clone())),
                DefinitionSlot::OverRow(stored) => set(stored, self.row_tree(&stored.clone(), columns)),
                DefinitionSlot::RowFilter(id, stored) => {
                    let columns =
                        self.catalog.relation(id).map_or_else(Vec::new, |table| table.columns.clone());
                    set(stored, self.row_tree(&stored.clone(), &columns));
                }
                DefinitionSlot::DomainCheck(stored) => {
                    let domain = object
                        .as_type()
                        .and_then(|ty| ty.domain())
                        .expect("only a domain has such constraints");
                    set(stored, self.domain_check_tree(&stored.clone(), domain));
                }
                DefinitionSlot::TriggerCondition(stored) => {
                    set(stored, self.trigger_tree(&stored.clone(), columns))
                }
                DefinitionSlot::View(view) => {
                    let old = view.clone();
                    set(&mut view.query, self.view_tree(&old));
                    view.relations.retain(|_| !is_tree(&view.query));
                }
                DefinitionSlot::Policy(view) => {
                    let old = view.clone();
                    set(&mut view.query, self.policy_tree(table.expect("only a table has policies"), &old));
                    view.relations.retain(|_| !is_tree(&view.query));
                }
                DefinitionSlot::Rule(rule) => {
                    match self.rule_trees(table.expect("only a relation has rules"), rule) {
                        Ok(trees) => *rule = trees.into_owned(),
                        Err(error) => errors.push(error),
                    }
                }
                DefinitionSlot::Body(routine) => {
                    match self.body_tree(object.as_routine().expect("only a routine has a body")) {
                        Ok(tree) => (routine.sql_body, routine.bindings) = (tree.map(Cow::into_owned), None),
                        Err(error) => errors.push(error),
                    }
                }
            }
        });
        (converted, errors)
    }

    /// Gives a relation the name and columns that it had when the current text was stored.
    pub(crate) fn apply_former_names(&self, item: &mut ScopeItem, oid: Oid) {
        let Some(former) = self.former_names.iter().find(|former| former.id == oid) else { return };
        item.alias.clone_from(&former.name);
        item.columns.retain_mut(|column| match column.value.form {
            Form::Column(_, attnum @ 1..) => {
                former.name_of(attnum).map(|name| name.clone_into(&mut column.name)).is_some()
            }
            _ => true,
        });
    }

    /// Builds the scope entry for a row with these columns. Text that an earlier version has stored
    /// names them `"$attnum"`, and with `has_names` also uses the row as a whole.
    pub(crate) fn row_item(&self, id: Id, alias: &str, columns: &[ColumnDesc], has_names: bool) -> ScopeItem {
        let mut item = ScopeItem::of_row(id, alias, columns);
        if self.is_generated {
            item.columns.retain(|_| has_names);
            let numbered = |column: &ColumnDesc| {
                ScopeColumn::new(&format!("${}", column.attnum), id, column.attnum, column.ty)
            };
            item.columns
                .extend(columns.iter().map(|column| ScopeColumn { hidden: true, ..numbered(column) }));
        }
        item
    }

    /// Binds a body or rule of `object` that an earlier version stored without bindings.
    ///
    /// The creator's search path was not recorded, and the caller's must not matter, so `bind` runs
    /// with the owner's default path and the owner's schema privileges.
    pub(crate) fn in_owner_namespace<T>(
        &self,
        object: &Descriptor,
        bind: impl FnOnce(&Binder<'_>) -> Result<T>,
    ) -> Result<T> {
        let no_catalog =
            || SqlError::new(SqlState::INTERNAL, "no catalog to bind a stored statement against");
        let catalog = self.catalog.full_catalog().ok_or_else(no_catalog)?;
        let search_path = catalog.owner_search_path(object);
        let names = self
            .settings
            .text
            .names
            .as_ref()
            .and_then(|names| names.for_role(object.owner, search_path.clone()));
        let text = Arc::new(TextContext { names, is_stored: false, ..(*self.settings.text).clone() });
        let view = CatalogView { catalog: Arc::new(catalog.clone()), search_path };
        let settings = PlanSettings { text, variables: None, ..self.settings.without_policies() };
        bind(&Binder::new(&view, &settings, &[])).map_err(|error| {
            without_position(error).hint(format!(
                "A definition in {} \"{}\" was stored by an earlier version without resolving its names. \
                 Run CREATE OR REPLACE for it.",
                object.kind_noun(),
                object.name
            ))
        })
    }

    /// Fails if a text that [`Binder::in_owner_namespace`] bound names an object in `pg_temp`,
    /// which would be the caller's.
    pub(crate) fn check_permanent(&self, object: &Descriptor, text: &str) -> Result<()> {
        let mut used = objects_in(text).into_iter().filter_map(|used| self.catalog.object(used.object));
        let Some(used) = used.find(|used| used.is_temporary()) else { return Ok(()) };
        Err(SqlError::unsupported(format!(
            "a reference to temporary {} \"{}\" in {} \"{}\"",
            used.kind_noun(),
            used.name,
            object.kind_noun(),
            object.name
        )))
    }
}

fn malformed(expected: &str) -> SqlError {
    SqlError::new(SqlState::DATA_CORRUPTED, format!("stored definition is not {expected}"))
}
