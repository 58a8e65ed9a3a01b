//! Binds partition keys (PARTITION BY) and partition bounds (FOR VALUES).

use cairn_sql_catalog::key_text::format_key_column;
use cairn_sql_catalog::{
    BoundValue, IndexColumn, IndexKey, IndexMethod, PartitionBound, PartitionKey, PartitionStrategy,
    RangeBoundDatum, TableDesc,
};
use cairn_sql_expr::readable::readable;
use cairn_sql_expr::{EvalContext, Program};
use cairn_sql_parser::ast::{
    CastContext, Expr, ExprKind, IndexItem, PartitionBoundSpec, PartitionBy, PartitionValues,
};
use cairn_sql_types::error::{Result, SqlError, SqlState};
use cairn_sql_types::order::is_equal;
use cairn_sql_types::partition_hash::has_hash;

use super::index::{MAX_INDEX_COLUMNS, as_column_name, check_immutable, without_collate};
use super::inherit::not_partitioned;
use super::row_expression::RowExprKind;
use crate::bind::Binder;
use crate::bind::expr::system_column::SYSTEM_COLUMNS;
use crate::bind::query::figure_name;
use crate::bind::statement::contains_column;

fn invalid(message: impl Into<String>) -> SqlError {
    SqlError::new(SqlState::INVALID_OBJECT_DEFINITION, message.into())
}

fn invalid_table(message: impl Into<String>) -> SqlError {
    SqlError::new(SqlState::INVALID_TABLE_DEFINITION, message.into())
}

fn bound_values_equal(a: &BoundValue, b: &BoundValue) -> bool {
    match (a.value.is_null(), b.value.is_null()) {
        (false, false) => is_equal(&a.value, &b.value, a.ty.kind),
        (a, b) => a == b,
    }
}

impl Binder<'_> {
    /// Binds the PARTITION BY clause of `table`.
    pub(crate) fn bind_partition_key(&mut self, by: &PartitionBy, table: &TableDesc) -> Result<PartitionKey> {
        let all = [PartitionStrategy::List, PartitionStrategy::Range, PartitionStrategy::Hash];
        let named =
            all.into_iter().find(|strategy| strategy.keyword().eq_ignore_ascii_case(&by.strategy.name));
        let Some(strategy) = named else {
            let message = format!("unrecognized partitioning strategy \"{}\"", by.strategy.name);
            return Err(SqlError::new(SqlState::INVALID_PARAMETER_VALUE, message));
        };
        if strategy == PartitionStrategy::List && by.columns.len() > 1 {
            return Err(invalid("cannot use \"list\" partition strategy with more than one column"));
        }
        if by.columns.len() > MAX_INDEX_COLUMNS {
            let message = format!("cannot partition using more than {MAX_INDEX_COLUMNS} columns");
            return Err(SqlError::new(SqlState(*b"54011"), message));
        }
        let columns = by.columns.iter().map(|item| self.partition_column(item, table, strategy));
        let columns: Vec<IndexColumn> = columns.collect::<Result<_>>()?;
        let is_ordered = |column: &IndexColumn| self.settings.text.has_ordered_keys(column.ty(table).kind);
        if strategy == PartitionStrategy::Range && !columns.iter().all(is_ordered) {
            return Err(SqlError::unsupported("range partitioning by tsvector or tsquery"));
        }
        Ok(PartitionKey { strategy, columns })
    }

    fn partition_column(
        &mut self,
        item: &IndexItem,
        table: &TableDesc,
        strategy: PartitionStrategy,
    ) -> Result<IndexColumn> {
        let expr = &item.order.expr;
        let generated_column_error = |position: usize| {
            let detail = format!("Column \"{}\" is a generated column.", table.columns[position].name);
            invalid("cannot use generated column in partition key").detail(detail).at(expr.position)
        };
        let key = match as_column_name(expr, &table.name) {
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
                    return Err(generated_column_error(position));
                }
                IndexKey::Column(position)
            }
            None => {
                let purpose = RowExprKind::PartitionKey;
                let expression =
                    self.new_row_expression(without_collate(expr), &table.name, &table.columns, purpose)?;
                check_immutable(&expression, table, purpose)?;
                if expression.columns.is_empty() {
                    return Err(invalid("cannot use constant expression as partition key"));
                }
                let mut used = expression.columns.iter().filter_map(|attnum| table.position_of(*attnum));
                if let Some(position) = used.find(|position| table.columns[*position].generated.is_some()) {
                    return Err(generated_column_error(position));
                }
                IndexKey::Expression(figure_name(expr).unwrap_or_else(|| "expr".into()), expression)
            }
        };
        let method = if strategy == PartitionStrategy::Hash { IndexMethod::Hash } else { IndexMethod::BTree };
        let column = self.build_index_column(table, key, item, method).map_err(|error| {
            let word = method.name();
            match error.fields().hint.is_some() {
                true => error.hint(format!(
                    "You must specify a {word} operator class or define a default {word} operator class for the data type."
                )),
                false => error,
            }
        })?;
        let kind = column.ty(table).kind;
        if strategy == PartitionStrategy::Hash && !column.collator.is_deterministic() {
            // The hash would depend on the collation version.
            return Err(SqlError::unsupported("hash partitioning with a nondeterministic collation"));
        }
        if strategy == PartitionStrategy::Hash && !has_hash(kind) {
            return Err(SqlError::unsupported(format!(
                "hash partitioning by type {}",
                self.format_type(kind)
            )));
        }
        Ok(column)
    }

    /// Binds the FOR VALUES clause of a partition of `parent`.
    pub fn bind_partition_bound(
        &mut self,
        given: &PartitionBoundSpec,
        parent: &TableDesc,
    ) -> Result<PartitionBound> {
        let Some(key) = &parent.partition_key else { return Err(not_partitioned(&parent.name)) };
        let key_columns = key.columns.as_slice();
        Ok(match (&given.values, key.strategy) {
            (PartitionValues::Default, PartitionStrategy::Hash) => {
                return Err(invalid_table("a hash-partitioned table may not have a default partition"));
            }
            (PartitionValues::Default, _) => PartitionBound::Default,
            (PartitionValues::Hash { modulus, remainder }, PartitionStrategy::Hash) => {
                let number = |value: i64| u32::try_from(value).ok().filter(|value| *value <= i32::MAX as u32);
                let modulus = number(*modulus).filter(|modulus| *modulus > 0).ok_or_else(|| {
                    invalid_table("modulus for hash partition must be an integer value greater than zero")
                })?;
                let remainder = number(*remainder)
                    .filter(|remainder| *remainder < modulus)
                    .ok_or_else(|| invalid_table("remainder for hash partition must be less than modulus"))?;
                PartitionBound::Hash { modulus, remainder }
            }
            (PartitionValues::List(items), PartitionStrategy::List) => {
                let mut values: Vec<BoundValue> = Vec::with_capacity(items.len());
                for item in items {
                    let value = self.eval_bound_value(item, parent, &key_columns[0])?;
                    if !values.iter().any(|other| bound_values_equal(other, &value)) {
                        values.push(value);
                    }
                }
                PartitionBound::List(values)
            }
            (PartitionValues::Range { from, to }, PartitionStrategy::Range) => {
                for (word, given) in [("FROM", from), ("TO", to)] {
                    if given.len() != key_columns.len() {
                        let message =
                            format!("{word} must specify exactly one value per partitioning column");
                        return Err(invalid_table(message));
                    }
                }
                PartitionBound::Range {
                    from: self.bind_range_bound(from, parent, key_columns)?,
                    to: self.bind_range_bound(to, parent, key_columns)?,
                }
            }
            (_, strategy) => {
                let word = strategy.keyword().to_lowercase();
                let message = format!("invalid bound specification for a {word} partition");
                return Err(invalid_table(message).at(given.position));
            }
        })
    }

    /// Binds the FROM or TO list of a range bound.
    fn bind_range_bound(
        &mut self,
        given: &[Expr],
        parent: &TableDesc,
        key_columns: &[IndexColumn],
    ) -> Result<Vec<RangeBoundDatum>> {
        let mut edges: Vec<RangeBoundDatum> = Vec::with_capacity(given.len());
        for (expr, key_column) in given.iter().zip(key_columns) {
            let name = match &expr.kind {
                ExprKind::Column(names) if names.len() == 1 => names[0].name.as_str(),
                _ => "",
            };
            let edge = match name {
                "minvalue" => RangeBoundDatum::MinValue,
                "maxvalue" => RangeBoundDatum::MaxValue,
                _ => {
                    let value = self.eval_bound_value(expr, parent, key_column)?;
                    if value.value.is_null() {
                        return Err(invalid("cannot specify NULL in range bound"));
                    }
                    RangeBoundDatum::Value(value)
                }
            };
            let word = match (edges.last(), &edge) {
                (Some(RangeBoundDatum::MinValue), RangeBoundDatum::Value(_) | RangeBoundDatum::MaxValue) => {
                    Some("MINVALUE")
                }
                (Some(RangeBoundDatum::MaxValue), RangeBoundDatum::Value(_) | RangeBoundDatum::MinValue) => {
                    Some("MAXVALUE")
                }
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

    /// Evaluates a bound expression to a constant of the key column's type.
    fn eval_bound_value(
        &mut self,
        expr: &Expr,
        parent: &TableDesc,
        key_column: &IndexColumn,
    ) -> Result<BoundValue> {
        if contains_column(expr) {
            let message = "cannot use column reference in partition bound expression";
            return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message).at(expr.position));
        }
        let ty = key_column.ty(parent).base();
        let value = self.bind_standalone_expr(expr, "partition bound")?;
        let value = self.try_coerce(value, ty, CastContext::Assignment)?.map_err(|_| {
            let name = readable(&format_key_column(parent, key_column, true), &self.settings.text);
            let message = format!(
                "specified value cannot be cast to type {} for column \"{name}\"",
                self.format_type(ty)
            );
            SqlError::new(SqlState::DATATYPE_MISMATCH, message).at(expr.position)
        })?;
        let eval = EvalContext { text: self.settings.text.clone(), ..EvalContext::constant() };
        let value = Program::compile(&self.planner().standalone(&value)?)?
            .eval_row(&eval, &[])
            .map_err(|error| error.at(expr.position))?;
        Ok(BoundValue { value, ty })
    }
}
