//! Keys of partitions, and which values a partition has.

use super::Binder;
use super::index::{MAX_PARTS, check_immutable, column_of};
use super::inherit::not_partitioned;
use super::row_expression::Purpose;
use super::select::figure_name;
use super::system_column::SYSTEM_COLUMNS;
use super::utility::contains_column;
use crate::ast::{CastContext, Expr, ExprKind, ForValues, IndexItem, PartitionBy, PartitionValues};
use crate::catalog::key_text::part_of_key;
use crate::catalog::{
    BoundValue, Edge, IndexColumn, IndexKey, IndexMethod, PartitionBound, PartitionKey, Strategy, TableDesc,
};
use crate::error::{Result, SqlError, SqlState};
use crate::expr::readable::readable;
use crate::expr::{EvalContext, Program};
use crate::types::order::is_equal;
use crate::types::partition_hash::has_hash;

fn invalid(message: impl Into<String>) -> SqlError {
    SqlError::new(SqlState::INVALID_OBJECT_DEFINITION, message.into())
}

fn invalid_table(message: impl Into<String>) -> SqlError {
    SqlError::new(SqlState::INVALID_TABLE_DEFINITION, message.into())
}

fn is_same(a: &BoundValue, b: &BoundValue) -> bool {
    match (a.value.is_null(), b.value.is_null()) {
        (false, false) => is_equal(&a.value, &b.value, a.ty.kind),
        (a, b) => a == b,
    }
}

impl Binder<'_> {
    /// PARTITION BY of a table with these columns.
    pub(super) fn partition_key(&mut self, by: &PartitionBy, table: &TableDesc) -> Result<PartitionKey> {
        let all = [Strategy::List, Strategy::Range, Strategy::Hash];
        let named = all.into_iter().find(|strategy| strategy.word().eq_ignore_ascii_case(&by.strategy.name));
        let Some(strategy) = named else {
            let message = format!("unrecognized partitioning strategy \"{}\"", by.strategy.name);
            return Err(SqlError::new(SqlState::INVALID_PARAMETER_VALUE, message));
        };
        if strategy == Strategy::List && by.columns.len() > 1 {
            return Err(invalid("cannot use \"list\" partition strategy with more than one column"));
        }
        if by.columns.len() > MAX_PARTS {
            let message = format!("cannot partition using more than {MAX_PARTS} columns");
            return Err(SqlError::new(SqlState(*b"54011"), message));
        }
        let columns = by.columns.iter().map(|item| self.partition_column(item, table, strategy));
        let columns: Vec<IndexColumn> = columns.collect::<Result<_>>()?;
        let is_ordered = |column: &IndexColumn| self.settings.text.has_ordered_keys(column.ty(table).kind);
        if strategy == Strategy::Range && !columns.iter().all(is_ordered) {
            return Err(SqlError::unsupported("range partitioning by tsvector or tsquery"));
        }
        Ok(PartitionKey { strategy, columns })
    }

    fn partition_column(
        &mut self,
        item: &IndexItem,
        table: &TableDesc,
        strategy: Strategy,
    ) -> Result<IndexColumn> {
        let expr = &item.order.expr;
        let of_generated = |position: usize| {
            let detail = format!("Column \"{}\" is a generated column.", table.columns[position].name);
            invalid("cannot use generated column in partition key").detail(detail).at(expr.position)
        };
        let key = match column_of(expr, &table.name) {
            Some(name) => {
                let found =
                    table.columns.iter().position(|column| column.name == name.name && !column.hidden);
                let Some(position) = found else {
                    let name = &name.name;
                    return Err(match SYSTEM_COLUMNS.contains(&name.as_str()) {
                        true => invalid(format!("cannot use system column \"{name}\" in partition key")),
                        false => SqlError::new(
                            SqlState::UNDEFINED_COLUMN,
                            format!("column \"{name}\" named in partition key does not exist"),
                        ),
                    }
                    .at(expr.position));
                };
                if table.columns[position].generated.is_some() {
                    return Err(of_generated(position));
                }
                IndexKey::Column(position)
            }
            None => {
                let purpose = Purpose::PartitionKey;
                let expression = self.new_row_expression(expr, &table.name, &table.columns, purpose)?;
                check_immutable(&expression, table, purpose)?;
                if expression.columns.is_empty() {
                    return Err(invalid("cannot use constant expression as partition key"));
                }
                let mut used = expression.columns.iter().filter_map(|attnum| table.position_of(*attnum));
                if let Some(position) = used.find(|position| table.columns[*position].generated.is_some()) {
                    return Err(of_generated(position));
                }
                IndexKey::Expression(figure_name(expr).unwrap_or_else(|| "expr".into()), expression)
            }
        };
        let method = if strategy == Strategy::Hash { IndexMethod::Hash } else { IndexMethod::BTree };
        let column = self.index_part(table, key, item, method).map_err(|error| {
            let word = method.name();
            match error.fields().hint.is_some() {
                true => error.hint(format!(
                    "You must specify a {word} operator class or define a default {word} operator class for the data type."
                )),
                false => error,
            }
        })?;
        let kind = column.ty(table).kind;
        if strategy == Strategy::Hash && !has_hash(kind) {
            return Err(SqlError::unsupported(format!("a partition by hash of type {}", self.shown(kind))));
        }
        Ok(column)
    }

    /// FOR VALUES of a partition of a table.
    pub fn partition_bound(&mut self, given: &ForValues, parent: &TableDesc) -> Result<PartitionBound> {
        let Some(key) = &parent.partitioned else { return Err(not_partitioned(&parent.name)) };
        let parts = key.columns.as_slice();
        Ok(match (&given.values, key.strategy) {
            (PartitionValues::Default, Strategy::Hash) => {
                return Err(invalid_table("a hash-partitioned table may not have a default partition"));
            }
            (PartitionValues::Default, _) => PartitionBound::Default,
            (PartitionValues::Hash { modulus, remainder }, Strategy::Hash) => {
                let number = |value: i64| u32::try_from(value).ok().filter(|value| *value <= i32::MAX as u32);
                let modulus = number(*modulus).filter(|modulus| *modulus > 0).ok_or_else(|| {
                    invalid_table("modulus for hash partition must be an integer value greater than zero")
                })?;
                let remainder = number(*remainder)
                    .filter(|remainder| *remainder < modulus)
                    .ok_or_else(|| invalid_table("remainder for hash partition must be less than modulus"))?;
                PartitionBound::Hash { modulus, remainder }
            }
            (PartitionValues::List(items), Strategy::List) => {
                let mut values: Vec<BoundValue> = Vec::with_capacity(items.len());
                for item in items {
                    let value = self.bound_value(item, parent, &parts[0])?;
                    if !values.iter().any(|other| is_same(other, &value)) {
                        values.push(value);
                    }
                }
                PartitionBound::List(values)
            }
            (PartitionValues::Range { from, to }, Strategy::Range) => {
                for (word, given) in [("FROM", from), ("TO", to)] {
                    if given.len() != parts.len() {
                        let message =
                            format!("{word} must specify exactly one value per partitioning column");
                        return Err(invalid_table(message));
                    }
                }
                PartitionBound::Range {
                    from: self.edges(from, parent, parts)?,
                    to: self.edges(to, parent, parts)?,
                }
            }
            (_, strategy) => {
                let word = strategy.word().to_lowercase();
                let message = format!("invalid bound specification for a {word} partition");
                return Err(invalid_table(message).at(given.position));
            }
        })
    }

    /// Where a range begins, or ends.
    fn edges(&mut self, given: &[Expr], parent: &TableDesc, parts: &[IndexColumn]) -> Result<Vec<Edge>> {
        let mut edges: Vec<Edge> = Vec::with_capacity(given.len());
        for (expr, part) in given.iter().zip(parts) {
            let name = match &expr.kind {
                ExprKind::Column(names) if names.len() == 1 => names[0].name.as_str(),
                _ => "",
            };
            let edge = match name {
                "minvalue" => Edge::Least,
                "maxvalue" => Edge::Greatest,
                _ => {
                    let value = self.bound_value(expr, parent, part)?;
                    if value.value.is_null() {
                        return Err(invalid("cannot specify NULL in range bound"));
                    }
                    Edge::Value(value)
                }
            };
            let word = match (edges.last(), &edge) {
                (Some(Edge::Least), Edge::Value(_) | Edge::Greatest) => Some("MINVALUE"),
                (Some(Edge::Greatest), Edge::Value(_) | Edge::Least) => Some("MAXVALUE"),
                _ => None,
            };
            if let Some(word) = word {
                let message = format!("every bound following {word} must also be {word}");
                return Err(SqlError::new(SqlState::DATATYPE_MISMATCH, message).at(expr.position));
            }
            edges.push(edge);
        }
        Ok(edges)
    }

    fn bound_value(&mut self, expr: &Expr, parent: &TableDesc, part: &IndexColumn) -> Result<BoundValue> {
        if contains_column(expr) {
            let message = "cannot use column reference in partition bound expression";
            return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message).at(expr.position));
        }
        let ty = part.ty(parent);
        let value = self.lone_expr(expr, "partition bound")?;
        let value = self.try_coerce(value, ty, CastContext::Assignment, expr.position)?.map_err(|_| {
            let name = readable(&part_of_key(parent, part, true), &self.settings.text);
            let message =
                format!("specified value cannot be cast to type {} for column \"{name}\"", self.shown(ty));
            SqlError::new(SqlState::DATATYPE_MISMATCH, message).at(expr.position)
        })?;
        let eval = EvalContext { text: self.settings.text.clone(), ..EvalContext::constant() };
        let value =
            Program::compile(&value)?.eval_row(&eval, &[]).map_err(|error| error.at(expr.position))?;
        Ok(BoundValue { value, ty })
    }
}
