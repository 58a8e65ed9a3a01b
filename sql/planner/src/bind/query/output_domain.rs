//! Finds the domains of a query's output columns, for CREATE TABLE AS and views.
//!
//! Bound expressions carry only base types, so this pass walks the syntax tree with the binder's
//! [`Annotations`]. A column keeps its domain if it is a column reference, a field, a cast, a user
//! function's result, or a choice among values of one domain (CASE, COALESCE, VALUES, set
//! operations). Everything else has the base type.

use std::collections::BTreeMap;

use cairn_sql_catalog::CatalogReader;
use cairn_sql_parser::ast::{Expr, ExprKind, Query, QueryBody, SelectItem, Statement, TableRef};
use cairn_sql_types::domain::{array_oid, split_oid};
use cairn_sql_types::{Oid, TextContext};

use crate::bind::{Annotations, Binder, ColumnAnnotation};

/// For each column, its domain or array of a domain. Missing entries mean the base type.
type Domains = Vec<Option<Oid>>;

impl Binder<'_> {
    /// Returns the domains of the output columns of `query`, whose binding produced `notes`.
    pub(crate) fn output_domains(&self, query: &Query, notes: &Annotations) -> Domains {
        let (catalog, text) = (self.catalog, &self.settings.text);
        Resolver { catalog, text, notes, ctes: Vec::new(), derived: BTreeMap::new() }.query(query)
    }
}

struct Resolver<'a> {
    catalog: &'a dyn CatalogReader,
    text: &'a TextContext,
    notes: &'a Annotations,
    /// Visible CTEs, innermost last.
    ctes: Vec<(&'a str, Domains)>,
    /// Subqueries, functions and CTE references in FROM, by position in the text.
    derived: BTreeMap<usize, Domains>,
}

impl<'a> Resolver<'a> {
    fn query(&mut self, query: &'a Query) -> Domains {
        let outer = self.ctes.len();
        for cte in &query.with {
            let domains = match &*cte.statement {
                Statement::Query(query) => self.query(query),
                _ => Vec::new(),
            };
            self.ctes.push((cte.alias.name.name.as_str(), domains));
        }
        let domains = self.body(&query.body);
        self.ctes.truncate(outer);
        domains
    }

    fn body(&mut self, body: &'a QueryBody) -> Domains {
        match body {
            QueryBody::Nested(query) => self.query(query),
            QueryBody::Values(rows) => {
                (0..rows[0].len()).map(|n| self.common(rows.iter().map(|row| &row[n]))).collect()
            }
            QueryBody::Set { first, rest } => {
                let mut domains = self.body(first);
                for link in rest {
                    let pairs = domains.into_iter().zip(self.body(&link.body));
                    domains = pairs.map(|(left, right)| left.filter(|_| left == right)).collect();
                }
                domains
            }
            QueryBody::Select(select) => {
                select.from.iter().for_each(|item| self.table_ref(item));
                select.items.iter().map_while(|item| self.item(item)).flatten().collect()
            }
        }
    }

    fn table_ref(&mut self, item: &'a TableRef) {
        match item {
            TableRef::Table { name, .. } => {
                let cte = self.ctes.iter().rev().find(|(cte, _)| *cte == name.name);
                self.derived.extend(cte.map(|(_, domains)| (name.position, domains.clone())));
            }
            TableRef::Subquery { query, position, .. } => {
                let domains = self.query(query);
                self.derived.insert(*position, domains);
            }
            TableRef::Joined { first, joins } => {
                self.table_ref(first);
                joins.iter().for_each(|join| self.table_ref(&join.right));
            }
            TableRef::Functions { calls, ordinality, .. } if calls.len() == 1 => {
                let position = calls[0].name.position;
                let domains = self.function(position, *ordinality).unwrap_or_default();
                self.derived.insert(position, domains);
            }
            TableRef::Functions { .. } | TableRef::Sampled { .. } | TableRef::AliasedJoin { .. } => {}
        }
    }

    /// Returns the domains that the user-defined function in FROM at `position` declares.
    fn function(&self, position: usize, ordinality: bool) -> Option<Domains> {
        let called = self.catalog.routine(*self.notes.routines.get(&position)?)?;
        let routine = &called.definition;
        let columns: Vec<_> = match self.text.fields(routine.result.ty.kind) {
            Some(fields) => fields.iter().map(|field| (field.ty.kind, field.domain)).collect(),
            None if routine.outputs().count() < 2 => return Some(vec![routine.result.domain]),
            None => routine.outputs().map(|arg| (arg.ty.kind, arg.domain)).collect(),
        };
        // The binder expands a composite first column, which may be declared as polymorphic.
        let width = self.notes.relations.get(&position)?.columns.len();
        if self.text.fields(columns.first()?.0).is_some() || width != columns.len() + usize::from(ordinality)
        {
            return None;
        }
        Some(columns.into_iter().map(|(_, domain)| domain).collect())
    }

    /// Returns `None` if the number of columns that the item expands to is unknown.
    fn item(&mut self, item: &'a SelectItem) -> Option<Domains> {
        Some(match item {
            SelectItem::Star(position)
            | SelectItem::Expr { expr: Expr { kind: ExprKind::Wildcard(_), position }, .. } => {
                self.notes.stars.get(position)?.iter().map(|column| self.column(column)).collect()
            }
            SelectItem::Expr { expr: Expr { kind: ExprKind::Fields(_), position }, .. } => {
                match self.notes.field_domains.get(position) {
                    Some(domains) => domains.clone(),
                    None => {
                        self.notes.stars.get(position)?.iter().map(|column| self.column(column)).collect()
                    }
                }
            }
            SelectItem::Expr { expr, .. } => vec![self.expr(expr)],
        })
    }

    fn column(&self, column: &ColumnAnnotation) -> Option<Oid> {
        let (relation, index) = self.notes.locate_column(column)?;
        // Notes identify columns by name, which a subquery may repeat.
        if relation.columns[index + 1..].iter().any(|(name, _)| *name == column.name) {
            return None;
        }
        let Some(id) = relation.id else { return *self.derived.get(&column.relation?)?.get(index)? };
        let table = self.catalog.relation(id)?;
        table.columns[table.position_of(relation.columns[index].1)?].domain
    }

    fn expr(&mut self, expr: &'a Expr) -> Option<Oid> {
        match &expr.kind {
            ExprKind::Column(_) => self.column(self.notes.columns.get(&expr.position)?),
            ExprKind::Field { .. } => match self.notes.field_domains.get(&expr.position) {
                Some(domains) => *domains.first()?,
                // A field of a whole-row reference is bound as a column.
                None => self.column(self.notes.columns.get(&expr.position)?),
            },
            ExprKind::Cast { ty, .. } => self.notes.types.get(&ty.position)?.1,
            ExprKind::Grouped(operand) | ExprKind::Collate { operand, .. } => self.expr(operand),
            ExprKind::Subquery(query) => *self.query(query).first()?,
            ExprKind::Coalesce(args) | ExprKind::MinMax { args, .. } => self.common(args.iter()),
            ExprKind::Case { whens, otherwise: Some(otherwise), .. } => {
                self.common(whens.iter().map(|(_, value)| value).chain([&**otherwise]))
            }
            ExprKind::Array(items) => {
                let (element, _) = split_oid(self.common(items.iter())?);
                let is_scalar = !self.catalog.object(element)?.as_type()?.domain()?.base.kind.is_array();
                is_scalar.then(|| array_oid(element))
            }
            ExprKind::Function(call) => {
                if let Some(syntax) = &call.syntax {
                    return self.notes.types.get(&syntax.returning.as_ref()?.ty.position)?.1;
                }
                let called = self.catalog.routine(*self.notes.routines.get(&call.name.position)?)?;
                called.definition.result.domain
            }
            _ => None,
        }
    }

    /// Returns the domain that all of `exprs` have, if there is one.
    fn common(&mut self, mut exprs: impl Iterator<Item = &'a Expr>) -> Option<Oid> {
        let first = self.expr(exprs.next()?)?;
        exprs.all(|expr| self.expr(expr) == Some(first)).then_some(first)
    }
}
