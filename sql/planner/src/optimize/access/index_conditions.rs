//! Converts predicates into conditions on the columns of an index (PostgreSQL's index quals).
//!
//! A condition may be lossy: it can match more rows than its predicate does. The predicate then
//! also stays in the scan's filter.

use cairn_sql_catalog::ctid::CtidExpr;
use cairn_sql_catalog::rowenc::inverted::{SearchStrategy, TermKind};
use cairn_sql_catalog::{IndexDesc, JSONB_PATH_OPS, RowExpression, TableDesc};
use cairn_sql_expr::Scalar;
use cairn_sql_expr::func::contrib::postgis::is_spatial_search;
use cairn_sql_expr::func::index_support::IndexSupport;
use cairn_sql_expr::func::{CastMethod, Comparison, cast};
use cairn_sql_types::{Datum, Repr, TextContext, TypeKind};

use super::TableColumns;
use crate::plan::physical::{AccessPath, KeyCondition, Pattern};

/// Limit on the number of keys that combined conditions may generate. IN lists on several columns
/// multiply.
const MAX_KEYS: f64 = 100_000.0;
/// Assumed length of an array that is not known at planning time.
const DEFAULT_ARRAY_LENGTH: f64 = 1_000.0;

/// A predicate converted to a condition on index columns.
pub struct IndexQual {
    pub condition: KeyCondition,
    /// Whether the condition matches exactly the rows that the predicate does, so that no recheck
    /// is needed.
    pub exact: bool,
}

/// Matches predicates against the columns of one index.
pub struct IndexQualMatcher<'a> {
    /// The columns that the predicates refer to.
    columns: &'a TableColumns<'a>,
    index: &'a IndexDesc,
    /// For each index column, its expression in terms of the row. Empty if the index has no
    /// expressions.
    expressions: Vec<Option<Scalar>>,
    /// Returns true if an expression is constant for the duration of the scan.
    is_bound: &'a dyn Fn(&Scalar) -> bool,
    /// Resolves composite types.
    text: &'a TextContext,
}

impl<'a> IndexQualMatcher<'a> {
    pub fn new(
        columns: &'a TableColumns<'a>,
        index: &'a IndexDesc,
        is_bound: &'a dyn Fn(&Scalar) -> bool,
        text: &'a TextContext,
    ) -> IndexQualMatcher<'a> {
        let in_row = |expression: &RowExpression| columns.to_row_expr(expression.to_scalar(columns.table)?);
        let expressions = match index.is_plain() {
            true => Vec::new(),
            false => index.columns.iter().map(|part| part.expression().and_then(in_row)).collect(),
        };
        IndexQualMatcher { columns, index, expressions, is_bound, text }
    }

    /// Converts a predicate into an index condition, if possible.
    pub fn find(&self, predicate: &Scalar) -> Option<IndexQual> {
        if let Some(qual) = self.find_ctid_condition(predicate) {
            return Some(qual);
        }
        if let Some((column, value, support)) = self.find_supported(predicate)
            && !self.kind(column).is_array()
        {
            let condition = KeyCondition::Matches { column, value, pattern: Pattern::Supported(support) };
            return Some(IndexQual { condition, exact: false });
        }
        let exact_qual = |condition| Some(IndexQual { condition, exact: true });
        match predicate {
            Scalar::Call { function, args, .. } => {
                let [left, right] = args.as_slice() else { return None };
                if let Some(pattern) = pattern_of(function.symbol)
                    && let Some((column, ty)) = self.column(left)
                    // Prefix ranges do not apply to `bytea`, or to folded or collated keys.
                    && !matches!(ty.repr(), Repr::Bytea | Repr::FoldedText) && self.is_key_type(column, ty)
                    && (self.is_bound)(right)
                {
                    let condition = KeyCondition::Matches { column, value: right.clone(), pattern };
                    return Some(IndexQual { condition, exact: false });
                }
                let comparison = match function.symbol {
                    "=" => Comparison::Eq,
                    _ => function.comparison().filter(|c| *c != Comparison::Ne)?,
                };
                let (column, ty, comparison, value) = match (self.column(left), self.column(right)) {
                    (Some((column, ty)), _) if (self.is_bound)(right) => (column, ty, comparison, right),
                    (_, Some((column, ty))) if (self.is_bound)(left) => {
                        (column, ty, comparison.commuted(), left)
                    }
                    _ => return None,
                };
                if comparison != Comparison::Eq
                    && !(self.text.has_ordered_keys(ty) && self.is_key_type(column, ty))
                {
                    return None;
                }
                let condition = KeyCondition::Compare { column, comparison, value: comparable(value, ty)? };
                Some(IndexQual { condition, exact: self.is_exact(column, ty, value.ty().kind) })
            }
            // A bare boolean column means `column = true`.
            Scalar::Column { ty, .. } if ty.kind == TypeKind::Bool => self.boolean_condition(predicate, true),
            Scalar::Not(inner) => match &**inner {
                Scalar::IsNull(operand) => {
                    exact_qual(KeyCondition::Null { column: self.plain_column(operand)?, negated: true })
                }
                other => self.boolean_condition(other, false),
            },
            Scalar::IsNull(operand) => {
                exact_qual(KeyCondition::Null { column: self.plain_column(operand)?, negated: false })
            }
            Scalar::InList { left, items, .. } => {
                let (column, ty) = self.column(left)?;
                let value = |item: &Scalar| comparable(item, ty).filter(self.is_bound);
                let values = items.iter().map(value).collect::<Option<Vec<_>>>()?;
                let exact = items.iter().all(|i| self.is_exact(column, ty, i.ty().kind));
                Some(IndexQual { condition: KeyCondition::OneOf { column, values }, exact })
            }
            Scalar::AnyArray { left, operator, array, all: false } if operator.symbol == "=" => {
                let (column, ty) = self.column(left)?;
                let element = array.ty().kind.element()?;
                // Check that the element type is comparable with the column's keys.
                comparable(&Scalar::constant(Datum::Null, element), ty)?;
                (self.is_bound)(array).then_some(())?;
                let condition = KeyCondition::OneOfArray { column, array: (**array).clone() };
                Some(IndexQual { condition, exact: self.is_exact(column, ty, element) })
            }
            Scalar::And(items) => {
                let mut quals: Vec<IndexQual> = items.iter().filter_map(|item| self.find(item)).collect();
                let mut keys = 1.0;
                quals.retain(|f| {
                    keys *= f.condition.point_count(&|n| self.kind(n)).unwrap_or(1.0).max(1.0);
                    keys <= MAX_KEYS
                });
                let exact = quals.len() == items.len() && quals.iter().all(|f| f.exact);
                let mut conditions: Vec<KeyCondition> = quals.into_iter().map(|f| f.condition).collect();
                match conditions.len() {
                    0 => None,
                    1 => Some(IndexQual { condition: conditions.remove(0), exact }),
                    _ => Some(IndexQual { condition: KeyCondition::All(conditions), exact }),
                }
            }
            Scalar::Or(items) => {
                let quals = items.iter().map(|item| self.find(item)).collect::<Option<Vec<_>>>()?;
                let exact = quals.iter().all(|f| f.exact);
                let conditions = quals.into_iter().map(|f| f.condition).collect();
                Some(IndexQual { condition: KeyCondition::Any(conditions), exact })
            }
            Scalar::Let { .. } => self.find(&predicate.inline_let()?),
            _ => None,
        }
    }

    /// If the predicate's operator supports an index on one operand, and that is a column of this
    /// index, returns the column, the other operand and the support.
    fn find_supported(&self, predicate: &Scalar) -> Option<(usize, Scalar, &'static IndexSupport)> {
        let Scalar::Call { function, args, .. } = predicate else { return None };
        (0..2).find_map(|side: usize| {
            let support = function.index_support[side]?;
            let (column, value) = (self.plain_column(&args[side])?, &args[1 - side]);
            (self.is_bound)(value).then(|| (column, value.clone(), support))
        })
    }

    /// Converts `ctid = ANY (array)` into a condition on the first column of the row's key. Other
    /// equalities on `ctid` have been replaced by ones on the key.
    fn find_ctid_condition(&self, predicate: &Scalar) -> Option<IndexQual> {
        let Scalar::AnyArray { left, operator, array, all: false } = predicate else { return None };
        let ctid = CtidExpr::of(left).filter(|_| operator.symbol == "=" && (self.is_bound)(array))?;
        let (column, kind) = (self.plain_column(&ctid.key[0])?, ctid.key[0].ty().kind);
        let condition = KeyCondition::OneOfArray { column, array: ctid.first_key_values(array)? };
        Some(IndexQual { condition, exact: ctid.key.len() == 1 && self.is_exact(column, kind, kind) })
    }

    /// Converts a predicate into a condition on an inverted index, if possible. Whether it is lossy
    /// depends on the value, so the predicate stays in the filter ([`filter_without_recheck`]).
    pub fn find_terms(&self, predicate: &Scalar) -> Option<KeyCondition> {
        if let Some((column, window)) = self.find_window(predicate) {
            return Some(KeyCondition::Spatial { column, window, nearest: None });
        }
        if let Some((column, value, support)) = self.find_supported(predicate) {
            let search = SearchStrategy::Supported(support, self.kind(column).element()?);
            return Some(KeyCondition::Terms { column, value, search });
        }
        let is_text = |kind| matches!(kind, TypeKind::Text | TypeKind::Varchar);
        let are_same = |own, other| own == other || is_text(own) && is_text(other);
        let terms = |side: &Scalar, search: Option<SearchStrategy>, value: &Scalar| {
            let column = self.plain_column(side)?;
            let (class, kind) = (self.index.columns[column].opclass.as_deref(), side.ty().kind);
            let search = match (TermKind::for_opclass(class, kind), predicate) {
                (TermKind::Scalar(_), Scalar::Call { function, .. }) => {
                    let is_equality = function.symbol == "=" && are_same(kind, value.ty().kind);
                    is_equality.then_some(SearchStrategy::Element)
                }
                (TermKind::Scalar(_) | TermKind::Spatial(_), _) => None,
                _ => search,
            };
            let (search, has_keys) = (search?, class != Some(JSONB_PATH_OPS));
            let is_supported = (self.is_bound)(value) && (has_keys || !search.is_for_keys());
            is_supported.then(|| KeyCondition::Terms { column, value: value.clone(), search })
        };
        match predicate {
            Scalar::Call { function, args, .. } => {
                let [left, right] = args.as_slice() else { return None };
                // Between an array and a scalar, an extension gives the symbols another meaning.
                if function.extension.is_some() && left.ty().kind != right.ty().kind {
                    return None;
                }
                let of = |side: &Scalar, symbol| SearchStrategy::for_operator(symbol, side.ty().kind);
                let commuted = match function.symbol {
                    "<@" => "@>",
                    symbol @ ("&&" | "=" | "@@") => symbol,
                    _ => "",
                };
                terms(left, of(left, function.symbol), right)
                    .or_else(|| terms(right, of(right, commuted), left))
            }
            Scalar::AnyArray { left, operator, array, all: false } if operator.symbol == "=" => {
                let is_compatible = are_same(left.ty().kind, array.ty().kind.element()?);
                is_compatible.then(|| terms(array, Some(SearchStrategy::Element), left))?
            }
            _ => None,
        }
    }

    /// If a spatial index can answer a predicate, returns the column and the window of its
    /// [`KeyCondition::Spatial`].
    pub fn find_window(&self, predicate: &Scalar) -> Option<(usize, Vec<Scalar>)> {
        let Scalar::Call { function, args, .. } = predicate else { return None };
        if is_spatial_search(function) { self.spatial_operands(args) } else { None }
    }

    /// If one of the first two arguments is a column of a spatial index, returns it, and the other
    /// one followed by any third.
    pub fn spatial_operands(&self, args: &[Scalar]) -> Option<(usize, Vec<Scalar>)> {
        (0..2).find_map(|side: usize| {
            let column = self.plain_column(args.get(side)?).filter(|_| self.index.is_spatial())?;
            let others: Vec<Scalar> = [args.get(1 - side)?].into_iter().chain(args.get(2)).cloned().collect();
            (self.kind(column).is_spatial() && others.iter().all(self.is_bound)).then_some((column, others))
        })
    }

    /// Returns `CASE WHEN predicate THEN value END`, with `value` in place of index column `n`. A
    /// search for it reads nothing if rows with that key would fail the predicate.
    pub fn guard(&self, n: usize, value: &Scalar, predicate: &Scalar) -> Option<Scalar> {
        let mut test = (value.ty().kind == self.kind(n)).then(|| predicate.clone())?;
        crate::optimize::columns::replace(&mut test, &|part| {
            (self.plain_column(part) == Some(n)).then(|| value.clone())
        });
        let whens = (self.is_bound)(&test).then(|| vec![(test, value.clone())])?;
        Some(Scalar::Case { whens, otherwise: None, ty: value.ty() })
    }

    /// Returns the type of an index column.
    pub fn kind(&self, column: usize) -> TypeKind {
        self.index.columns[column].ty(self.columns.table).kind
    }

    /// Returns true if the keys of an index column are in the order of the type `ty`.
    fn is_key_type(&self, column: usize, ty: TypeKind) -> bool {
        self.index.columns[column].key_type(self.columns.table) == ty
    }

    /// Returns true if keys decide the comparison of a column, as type `ty`, with a `value`.
    /// Collated keys also answer bytewise equality, but may be equal for more strings.
    fn is_exact(&self, column: usize, ty: TypeKind, value: TypeKind) -> bool {
        let has_same_equality =
            self.index.columns[column].collator.is_deterministic() && (ty != TypeKind::Bpchar || value == ty);
        (self.is_key_type(column, ty) || has_same_equality) && !depends_on_time_zone(ty, value)
    }

    fn boolean_condition(&self, column: &Scalar, value: bool) -> Option<IndexQual> {
        let column = self.plain_column(column).filter(|_| column.ty().kind == TypeKind::Bool)?;
        let value = Scalar::constant(Datum::Bool(value), TypeKind::Bool);
        let condition = KeyCondition::Compare { column, comparison: Comparison::Eq, value };
        Some(IndexQual { condition, exact: true })
    }

    /// Returns the index column that an expression is identical to.
    fn plain_column(&self, scalar: &Scalar) -> Option<usize> {
        let Scalar::Column { index, .. } = scalar else {
            let is_same_expr = |own: &Option<Scalar>| own.as_ref().is_some_and(|own| own.is_same(scalar));
            return self.expressions.iter().position(is_same_expr);
        };
        let column = self.columns.position(*index)?;
        self.index.columns.iter().position(|key| key.column() == Some(column))
    }

    /// Like [`IndexQualMatcher::plain_column`], but also accepts an order-preserving cast of a
    /// column. Returns the index column and the type in which it is compared.
    fn column(&self, scalar: &Scalar) -> Option<(usize, TypeKind)> {
        let kind = scalar.ty().kind;
        if kind.is_collated() {
            let position = self.plain_column(scalar.uncollated())?;
            return self.is_key_type(position, kind).then_some((position, kind));
        }
        let position = self.plain_column(scalar).or_else(|| self.plain_column(comparison_column(scalar)?))?;
        Some((position, self.kind(position)))
    }
}

/// Returns the conditions of an inverted index scan's filter that remain if its terms decide the
/// operator of its search strategy. Returns `None` for other scans, and if the filter does not
/// contain that operator. `columns` has the table position of each column of the scan.
pub fn filter_without_recheck(
    (table, columns): (&TableDesc, &[usize]),
    access: &AccessPath,
    filter: &Scalar,
) -> Option<Vec<Scalar>> {
    let [KeyCondition::Terms { column, value, search }] = access.conditions.as_slice() else { return None };
    let (row, text) = (TableColumns { table, columns, offset: 0 }, TextContext::default());
    let is_searched_value = |operand: &Scalar| operand.is_same(value);
    let matcher = IndexQualMatcher::new(&row, &table.indexes[access.index], &is_searched_value, &text);
    let is_recheck = |predicate: &Scalar| {
        // Equal arrays are found by containment, which says nothing about their other elements.
        let is_equality = matches!(predicate, Scalar::Call { function, .. } if function.symbol == "=");
        !(is_equality && *search == SearchStrategy::Contains)
            && matches!(
                matcher.find_terms(predicate),
                Some(KeyCondition::Terms { column: own, search: strategy, .. })
                    if own == *column && strategy == *search
            )
    };
    let mut predicates = match filter {
        Scalar::And(items) => items.clone(),
        one => vec![one.clone()],
    };
    predicates.remove(predicates.iter().position(is_recheck)?);
    Some(predicates)
}

/// Returns the column reference in a comparison operand that is a column or an order-preserving
/// cast of one. The cast from `timestamp` to `timestamptz` is included, although it does not
/// preserve the order around a daylight saving gap.
pub fn comparison_column(side: &Scalar) -> Option<&Scalar> {
    let (function, args, to) = match side {
        Scalar::Column { .. } => return Some(side),
        Scalar::Call { function, args, ty, .. } => (*function, args, ty.kind),
        _ => return None,
    };
    let [column @ Scalar::Column { ty: from, .. }] = args.as_slice() else { return None };
    let keeps_order = match from.kind {
        TypeKind::Int2 | TypeKind::Int4 | TypeKind::Int8 => {
            is_integer(to) || matches!(to, TypeKind::Float8 | TypeKind::Numeric)
        }
        TypeKind::Float4 => to == TypeKind::Float8,
        TypeKind::Bpchar => to == TypeKind::Text,
        TypeKind::Date => matches!(to, TypeKind::Timestamp | TypeKind::TimestampTz),
        TypeKind::Timestamp => to == TypeKind::TimestampTz,
        _ => false,
    };
    let CastMethod::Call(method) = cast(from.kind, to)?.method else { return None };
    (keeps_order && std::ptr::eq(method, function)).then_some(column)
}

fn pattern_of(symbol: &str) -> Option<Pattern> {
    match symbol {
        "~~" => Some(Pattern::Like),
        "~" => Some(Pattern::Regex),
        "^@" => Some(Pattern::Prefix),
        _ => None,
    }
}

fn is_integer(kind: TypeKind) -> bool {
    matches!(kind, TypeKind::Int2 | TypeKind::Int4 | TypeKind::Int8)
}

/// Returns `value` if it can be compared with the keys of a column of type `to` (see
/// `types::neighbors`).
fn comparable(value: &Scalar, to: TypeKind) -> Option<Scalar> {
    use cairn_sql_types::builtin::*;
    let from = value.ty().kind;
    let strings = [Text, Varchar, Name, Bpchar];
    let is_oid = |kind: TypeKind| kind == Oid || kind.is_oid_alias();
    let same = |kinds: &[TypeKind]| kinds.contains(&from) && kinds.contains(&to);
    let is_compatible = from == to
        // A `char(n)` comparison ignores trailing spaces, but the keys of other string types
        // contain them.
        || same(&strings) && from != Bpchar
        || is_oid(from) && is_oid(to)
        || is_integer(to) && (is_integer(from) || matches!(from, TypeKind::Float4 | TypeKind::Float8 | TypeKind::Numeric))
        || matches!(
            (to, from),
            (TypeKind::Float4, TypeKind::Float8)
                | (TypeKind::Float8, TypeKind::Float4)
                | (TypeKind::Date, TypeKind::Timestamp | TypeKind::TimestampTz)
                | (TypeKind::Timestamp, TypeKind::TimestampTz)
        );
    is_compatible.then(|| value.clone())
}

impl KeyCondition {
    /// Returns the first and last index column that the condition refers to.
    pub fn column_range(&self) -> (usize, usize) {
        match self {
            KeyCondition::Compare { column, .. }
            | KeyCondition::OneOf { column, .. }
            | KeyCondition::OneOfArray { column, .. }
            | KeyCondition::Null { column, .. }
            | KeyCondition::Matches { column, .. }
            | KeyCondition::Spatial { column, .. }
            | KeyCondition::Terms { column, .. } => (*column, *column),
            KeyCondition::Nearest { .. } => (0, 0),
            KeyCondition::All(items) | KeyCondition::Any(items) => items
                .iter()
                .map(KeyCondition::column_range)
                .fold((usize::MAX, 0), |(first, last), (a, b)| (first.min(a), last.max(b))),
        }
    }

    /// Returns true if `test` holds for all operands of the condition.
    pub fn all_operands(&self, test: &dyn Fn(&Scalar) -> bool) -> bool {
        match self {
            KeyCondition::Compare { value, .. }
            | KeyCondition::Matches { value, .. }
            | KeyCondition::Nearest { value, .. }
            | KeyCondition::Terms { value, .. } => test(value),
            KeyCondition::OneOf { values, .. } => values.iter().all(test),
            KeyCondition::Spatial { window, nearest, .. } => window.iter().chain(nearest).all(test),
            KeyCondition::OneOfArray { array, .. } => test(array),
            KeyCondition::Null { .. } => true,
            KeyCondition::All(items) | KeyCondition::Any(items) => items.iter().all(|i| i.all_operands(test)),
        }
    }

    /// Returns the number of value lists whose sizes multiply in this condition.
    pub fn list_count(&self) -> usize {
        match self {
            KeyCondition::OneOf { .. } | KeyCondition::OneOfArray { .. } => 1,
            KeyCondition::All(items) => items.iter().map(KeyCondition::list_count).sum(),
            KeyCondition::Any(items) => items.iter().map(KeyCondition::list_count).max().unwrap_or(0).max(1),
            _ => 0,
        }
    }

    /// Returns true if the number of values is known at planning time, so that
    /// [`usable_conditions`] can limit it.
    pub fn has_known_size(&self) -> bool {
        match self {
            KeyCondition::OneOfArray { array, .. } => {
                matches!(array, Scalar::Const { .. } | Scalar::Array { .. })
            }
            KeyCondition::All(_) | KeyCondition::Any(_) => {
                let (first, last) = self.column_range();
                first == last
            }
            _ => true,
        }
    }

    /// If the condition selects discrete values of one column, returns their estimated number.
    /// `column_type` returns the type of an index column.
    pub fn point_count(&self, column_type: &dyn Fn(usize) -> TypeKind) -> Option<f64> {
        match self {
            KeyCondition::Compare { column, comparison: Comparison::Eq, value } => {
                has_unique_match(column_type(*column), value.ty().kind).then_some(1.0)
            }
            KeyCondition::OneOf { column, values } => values
                .iter()
                .all(|v| has_unique_match(column_type(*column), v.ty().kind))
                .then_some(values.len() as f64),
            KeyCondition::OneOfArray { column, array } => {
                let element = array.ty().kind.element()?;
                let length = match array {
                    Scalar::Const { value: Datum::Array(array), .. } => array.items.len() as f64,
                    Scalar::Array { items, .. } => items.len() as f64,
                    _ => DEFAULT_ARRAY_LENGTH,
                };
                has_unique_match(column_type(*column), element).then_some(length)
            }
            KeyCondition::Null { negated: false, .. } => Some(1.0),
            KeyCondition::Any(items) => {
                let (first, last) = self.column_range();
                let values: Option<Vec<f64>> =
                    items.iter().map(|item| item.point_count(column_type)).collect();
                (first == last).then_some(values?.iter().sum())
            }
            _ => None,
        }
    }

    /// Returns true if the spans for this condition contain only matching keys, given that each of
    /// the first `prefix_len` columns has a single value per span. This requires that only the last
    /// constrained column is a range.
    pub fn is_exact_for_prefix(
        &self,
        mut prefix_len: usize,
        column_type: &dyn Fn(usize) -> TypeKind,
    ) -> bool {
        match self {
            KeyCondition::Any(items) => {
                items.iter().all(|item| item.is_exact_for_prefix(prefix_len, column_type))
            }
            KeyCondition::All(items) => {
                let single = |column: usize| {
                    items
                        .iter()
                        .any(|i| i.column_range() == (column, column) && i.point_count(column_type).is_some())
                };
                while single(prefix_len) {
                    prefix_len += 1;
                }
                items.iter().all(|item| item.is_exact_for_prefix(prefix_len, column_type))
            }
            one => one.column_range().0 <= prefix_len,
        }
    }
}

/// Returns true if at most one value of type `column` can equal a given value of type `value`. For
/// example, large integers are rounded when they are compared with floats.
pub fn has_unique_match(column: TypeKind, value: TypeKind) -> bool {
    !matches!((column, value), (TypeKind::Int8, TypeKind::Float4 | TypeKind::Float8))
        && !depends_on_time_zone(column, value)
}

/// Returns true if a `date` or `timestamp` column is compared with a `timestamptz`. The index
/// condition is then lossy, and the filter must recheck it.
fn depends_on_time_zone(column: TypeKind, value: TypeKind) -> bool {
    matches!((column, value), (TypeKind::Date | TypeKind::Timestamp, TypeKind::TimestampTz))
}

/// Selects the conditions that an index scan can use, starting at column `first`. Returns their
/// positions and the number of leading columns that are constrained to discrete values. Columns
/// after the first one that is not so constrained cannot be searched.
pub fn usable_conditions(
    quals: &[Option<IndexQual>],
    first: usize,
    column_type: &dyn Fn(usize) -> TypeKind,
) -> (Vec<usize>, usize) {
    let (mut used, mut prefix_len, mut keys) = (Vec::new(), first, 1.0);
    loop {
        let starts_here = |f: &IndexQual| {
            // A row comparison may also mention columns that equalities have already fixed.
            let (start, end) = f.condition.column_range();
            start.max(first) == prefix_len && end >= first
        };
        let on_column: Vec<usize> =
            (0..quals.len()).filter(|i| quals[*i].as_ref().is_some_and(starts_here)).collect();
        let values = |i: &usize| {
            let condition = &quals[*i].as_ref()?.condition;
            condition
                .point_count(column_type)
                .filter(|_| condition.column_range() == (prefix_len, prefix_len))
        };
        let min_points = on_column.iter().filter_map(values).min_by(f64::total_cmp);
        if let Some(values) = min_points {
            keys *= values.max(1.0);
            if prefix_len > first && keys > MAX_KEYS {
                return (used, prefix_len);
            }
        }
        used.extend(on_column);
        if min_points.is_none() {
            return (used, prefix_len);
        }
        prefix_len += 1;
    }
}
