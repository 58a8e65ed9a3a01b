//! Stores query trees in the catalog, and loads them.
//!
//! A stored tree does not depend on the session: its constants are text in which objects are OIDs,
//! and it lists its anonymous record types.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use cairn_sql_catalog::dependency::Part;
use cairn_sql_catalog::tree::{
    Column, Constant, Definition, Expr, Form, Node, NodeMut, Query, ROW, Statement, objects_in,
};
use cairn_sql_catalog::{TableDesc, ViewDesc};
use cairn_sql_expr::func::quote_literal;
use cairn_sql_parser::ast;
use cairn_sql_parser::parse::parse_query;
use cairn_sql_types::error::{SqlError, SqlState};
use cairn_sql_types::{
    Field, Oid, Result, StoredDefinition, TextContext, Type, TypeKind, parse_text, text_of,
};

use super::Binder;
use super::expr::coerce::is_anonymous;
use super::expr::reject_parameters;
use crate::plan::PlanSettings;

impl<'a> Binder<'a> {
    /// Creates a binder for a definition.
    pub(crate) fn definition_binder<'s>(&self, settings: &'s PlanSettings) -> Binder<'s>
    where
        'a: 's,
    {
        let params = settings.variables.as_ref().map_or(&[][..], |variables| &variables.types);
        Binder { is_definition: true, ..Binder::new(self.catalog, settings, params) }
    }

    /// Runs `bind` for a part of the current statement that will be stored.
    pub(crate) fn define<T>(&mut self, bind: impl FnOnce(&mut Self) -> Result<T>) -> Result<T> {
        let outer = std::mem::replace(&mut self.is_definition, true);
        let bound = bind(self);
        self.is_definition = outer;
        bound
    }

    /// Returns the stored form of an expression. Fails if it has parameters.
    pub(crate) fn store_expr(&self, expr: Expr) -> Result<StoredDefinition> {
        reject_parameters(Node::Expr(&expr))?;
        Ok(self.store(Definition::of_expr(expr)))
    }

    /// Returns the stored form of a tree that has not been rewritten.
    pub(crate) fn store(&self, mut definition: Definition) -> StoredDefinition {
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
    fn load(&self, stored: &StoredDefinition) -> Result<Definition> {
        let mut definition = Definition::read(stored, Definition::clone)?;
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
    pub(crate) fn load_expr(&self, stored: &StoredDefinition) -> Result<Expr> {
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
    pub(crate) fn load_statement(&self, stored: &StoredDefinition) -> Result<Statement> {
        self.load(stored)?.statements.pop().ok_or_else(|| malformed("a statement"))
    }

    /// Loads the statements of a routine's body, and whether it was written as RETURN.
    pub(crate) fn load_body(&self, stored: &StoredDefinition) -> Result<(Vec<Statement>, bool)> {
        self.load(stored).map(|definition| (definition.statements, definition.is_return))
    }

    /// Loads the query of a view.
    pub(crate) fn load_view(&self, view: &ViewDesc) -> Result<Query> {
        match self.load_statement(&view.query)? {
            Statement::Query(query) => Ok(*query),
            _ => Err(malformed("a query")),
        }
    }

    /// Returns the OIDs and descriptor versions of the relations that definitions use, and those of
    /// their `owner`.
    pub(crate) fn versions_used<'d>(
        &self,
        definitions: impl IntoIterator<Item = &'d StoredDefinition>,
        owner: Option<&Arc<TableDesc>>,
    ) -> Vec<(Oid, u64)> {
        let used = definitions.into_iter().flat_map(objects_in).filter(|used| used.part == Part::Whole);
        let relations = used.filter_map(|used| self.catalog.relation(used.object)).chain(owner.cloned());
        relations
            .map(|relation| (relation.id, relation.version))
            .collect::<BTreeSet<_>>()
            .into_iter()
            .collect()
    }

    /// Binds the query that returns the state of a sequence. It must not depend on the search path.
    pub(crate) fn sequence_query(&self, sequence: &TableDesc) -> Result<Query> {
        let (id, schema, name) = (
            sequence.id,
            quote_literal(&self.catalog.schema_name(sequence.schema)),
            quote_literal(&sequence.name),
        );
        let text = format!(
            "SELECT pg_catalog.cairn_sequence_position('{id}') AS last_value, 0::pg_catalog.int8 AS log_cnt, \
             pg_catalog.cairn_sequence_is_called('{id}') AS is_called FROM pg_catalog.pg_sequences \
             WHERE schemaname OPERATOR(pg_catalog.=) {schema}::pg_catalog.name \
             AND sequencename OPERATOR(pg_catalog.=) {name}::pg_catalog.name"
        );
        let settings = PlanSettings { variables: None, ..self.settings.clone() };
        Binder { allows_internal: true, ..self.definition_binder(&settings) }
            .bind_query(&parse_query(&text)?.0)
    }
}

fn malformed(expected: &str) -> SqlError {
    SqlError::new(SqlState::DATA_CORRUPTED, format!("stored definition is not {expected}"))
}
