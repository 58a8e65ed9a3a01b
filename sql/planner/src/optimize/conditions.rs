//! Rule: which predicates an index can answer, as conditions on its columns.
//!
//! A predicate may become a condition that more rows fulfil; then it stays in the filter, too.

use super::access::TableColumns;
use crate::catalog::{IndexDesc, JSONB_PATH_OPS, RowExpression};
use crate::expr::Scalar;
use crate::func::{CastMethod, Comparison, NUMBER_OF_PLACE, NUMBERS_OF_PLACES, PLACE, cast, number_of};
use crate::plan::physical::{KeyCondition, Pattern};
use crate::storage::inverted::{Kept, Search};
use crate::types::{Datum, TextContext, Type, TypeKind};

/// Most keys that conditions may make of one another: lists on several columns multiply.
const MOST_KEYS: f64 = 100_000.0;
/// Assumed length of an array that is not known yet.
const ARRAY: f64 = 1_000.0;

/// A predicate as a condition on an index's columns.
pub struct Found {
    /// The condition.
    pub condition: KeyCondition,
    /// Whether it holds for no other rows.
    pub exact: bool,
}

/// What conditions are looked for.
pub struct Finder<'a> {
    /// The columns that predicates read.
    columns: &'a TableColumns<'a>,
    /// The index.
    index: &'a IndexDesc,
    /// Its expressions over the row, by part of its key.
    expressions: Vec<Option<Scalar>>,
    /// What is a constant to the scan.
    bound: &'a dyn Fn(&Scalar) -> bool,
    /// Resolves composite types.
    text: &'a TextContext,
}

impl<'a> Finder<'a> {
    /// Looks for conditions on an index. `bound` tells what is a constant to the scan.
    pub fn new(
        columns: &'a TableColumns<'a>,
        index: &'a IndexDesc,
        bound: &'a dyn Fn(&Scalar) -> bool,
        text: &'a TextContext,
    ) -> Finder<'a> {
        let in_row = |expression: &RowExpression| columns.in_row(expression.over(columns.table)?);
        let expressions = match index.is_plain() {
            true => Vec::new(),
            false => index.columns.iter().map(|part| part.expression().and_then(in_row)).collect(),
        };
        Finder { columns, index, expressions, bound, text }
    }

    /// The condition that a predicate is, if it is one.
    pub fn find(&self, predicate: &Scalar) -> Option<Found> {
        if let Some(condition) = self.of_place(predicate) {
            return Some(Found { condition, exact: false });
        }
        let exactly = |condition| Some(Found { condition, exact: true });
        match predicate {
            Scalar::Call { function, args, .. } => {
                let [left, right] = args.as_slice() else { return None };
                if let Some(pattern) = pattern_of(function.symbol)
                    && let Some((column, ty)) = self.column(left)
                    // Neither bytes nor texts in other cases begin as the pattern does.
                    && !matches!(ty, TypeKind::Bytea | TypeKind::Citext)
                    && (self.bound)(right)
                {
                    let condition = KeyCondition::Matches { column, value: right.clone(), pattern };
                    return Some(Found { condition, exact: false });
                }
                let comparison = match function.symbol {
                    "=" => Comparison::Eq,
                    _ => function.comparison().filter(|c| *c != Comparison::Ne)?,
                };
                let (column, ty, comparison, value) = match (self.column(left), self.column(right)) {
                    (Some((column, ty)), _) if (self.bound)(right) => (column, ty, comparison, right),
                    (_, Some((column, ty))) if (self.bound)(left) => {
                        (column, ty, comparison.commuted(), left)
                    }
                    _ => return None,
                };
                if comparison != Comparison::Eq && !self.text.has_ordered_keys(ty) {
                    return None;
                }
                let condition = KeyCondition::Compare { column, comparison, value: comparable(value, ty)? };
                Some(Found { condition, exact: !is_zoned(ty, value.ty().kind) })
            }
            // A truth value by itself.
            Scalar::Column { ty, .. } if ty.kind == TypeKind::Bool => self.truth(predicate, true),
            Scalar::Not(inner) => match &**inner {
                Scalar::IsNull(operand) => {
                    exactly(KeyCondition::Null { column: self.plain_column(operand)?, negated: true })
                }
                other => self.truth(other, false),
            },
            Scalar::IsNull(operand) => {
                exactly(KeyCondition::Null { column: self.plain_column(operand)?, negated: false })
            }
            Scalar::InList { left, items, .. } => {
                let (column, ty) = self.column(left)?;
                let value = |item: &Scalar| comparable(item, ty).filter(self.bound);
                let values = items.iter().map(value).collect::<Option<Vec<_>>>()?;
                let exact = !items.iter().any(|i| is_zoned(ty, i.ty().kind));
                Some(Found { condition: KeyCondition::OneOf { column, values }, exact })
            }
            Scalar::AnyArray { left, operator, array, all: false } if operator.symbol == "=" => {
                let (column, ty) = self.column(left)?;
                let element = array.ty().kind.element()?;
                // Elements are compared as values of their type are.
                comparable(&Scalar::constant(Datum::Null, element), ty)?;
                (self.bound)(array).then_some(())?;
                let condition = KeyCondition::OneOfArray { column, array: (**array).clone() };
                Some(Found { condition, exact: !is_zoned(ty, element) })
            }
            Scalar::And(items) => {
                let mut found: Vec<Found> = items.iter().filter_map(|item| self.find(item)).collect();
                let mut keys = 1.0;
                found.retain(|f| {
                    keys *= f.condition.values(&|n| self.kind(n)).unwrap_or(1.0).max(1.0);
                    keys <= MOST_KEYS
                });
                let exact = found.len() == items.len() && found.iter().all(|f| f.exact);
                let mut conditions: Vec<KeyCondition> = found.into_iter().map(|f| f.condition).collect();
                match conditions.len() {
                    0 => None,
                    1 => Some(Found { condition: conditions.remove(0), exact }),
                    _ => Some(Found { condition: KeyCondition::All(conditions), exact }),
                }
            }
            Scalar::Or(items) => {
                let found = items.iter().map(|item| self.find(item)).collect::<Option<Vec<_>>>()?;
                let exact = found.iter().all(|f| f.exact);
                let conditions = found.into_iter().map(|f| f.condition).collect();
                Some(Found { condition: KeyCondition::Any(conditions), exact })
            }
            Scalar::Let { .. } => self.find(&predicate.spread()?),
            _ => None,
        }
    }

    /// The condition on the column by which `ctid` tells rows apart that a predicate about `ctid` is.
    fn of_place(&self, predicate: &Scalar) -> Option<KeyCondition> {
        let of = |side: &Scalar| self.plain_column(numbered(side)?);
        let call = |function, value: &Scalar, kind| {
            let (args, ty) = (vec![value.clone()], Type::new(kind));
            Scalar::Call { function, args, ty, position: usize::MAX }
        };
        match predicate {
            Scalar::Call { function, args, .. } => {
                let [left, right] = args.as_slice() else { return None };
                let comparison =
                    if function.symbol == "=" { Comparison::Eq } else { function.comparison()? };
                let (column, comparison, place) = match of(left) {
                    Some(column) => (column, comparison, right),
                    None => (of(right)?, comparison.commuted(), left),
                };
                let compare = |comparison, value| KeyCondition::Compare { column, comparison, value };
                let number = |number| Scalar::constant(Datum::Int8(number), TypeKind::Int8);
                if comparison == Comparison::Eq {
                    let value = call(&NUMBER_OF_PLACE, place, TypeKind::Int8);
                    return (self.bound)(place).then(|| compare(Comparison::Eq, value));
                }
                // Clients split tables into ranges, which they write out.
                let Scalar::Const { value, .. } = place else { return None };
                let end = number_of(value).filter(|number| *number >= 0)?;
                match comparison {
                    Comparison::Lt | Comparison::Le => Some(compare(Comparison::Le, number(end))),
                    Comparison::Gt | Comparison::Ge => {
                        let behind = compare(Comparison::Lt, number(0));
                        Some(KeyCondition::Any(vec![behind, compare(Comparison::Ge, number(end))]))
                    }
                    Comparison::Eq | Comparison::Ne => None,
                }
            }
            Scalar::AnyArray { left, operator, array, all: false } if operator.symbol == "=" => {
                let column = of(left).filter(|_| (self.bound)(array))?;
                let array = call(&NUMBERS_OF_PLACES, array, TypeKind::Int8Array);
                Some(KeyCondition::OneOfArray { column, array })
            }
            _ => None,
        }
    }

    /// The condition on an inverted index that a predicate is, if it is one. Rows found may not fulfil it.
    pub fn find_terms(&self, predicate: &Scalar) -> Option<KeyCondition> {
        let is_text = |kind| matches!(kind, TypeKind::Text | TypeKind::Varchar);
        let are_same = |own, other| own == other || is_text(own) && is_text(other);
        let terms = |side: &Scalar, search: Option<Search>, value: &Scalar| {
            let column = self.plain_column(side)?;
            let (class, kind) = (self.index.columns[column].class.as_deref(), side.ty().kind);
            let search = match (Kept::of(class, kind), predicate) {
                (Kept::Whole(_), Scalar::Call { function, .. }) => {
                    let is_it = function.symbol == "=" && are_same(kind, value.ty().kind);
                    is_it.then_some(Search::Element)
                }
                (Kept::Whole(_), _) => None,
                _ => search,
            };
            let (search, has_keys) = (search?, class != Some(JSONB_PATH_OPS));
            let answers = (self.bound)(value) && (has_keys || !search.is_for_keys());
            answers.then(|| KeyCondition::Terms { column, value: value.clone(), search })
        };
        match predicate {
            Scalar::Call { function, args, .. } => {
                let [left, right] = args.as_slice() else { return None };
                let of = |side: &Scalar, symbol| Search::of_operator(symbol, side.ty().kind);
                let commuted = match function.symbol {
                    "<@" => "@>",
                    symbol @ ("&&" | "=" | "@@") => symbol,
                    _ => "",
                };
                terms(left, of(left, function.symbol), right)
                    .or_else(|| terms(right, of(right, commuted), left))
            }
            Scalar::AnyArray { left, operator, array, all: false } if operator.symbol == "=" => {
                let fits = are_same(left.ty().kind, array.ty().kind.element()?);
                fits.then(|| terms(array, Some(Search::Element), left))?
            }
            _ => None,
        }
    }

    /// The type of a column of the index.
    pub fn kind(&self, column: usize) -> TypeKind {
        self.index.columns[column].ty(self.columns.table).kind
    }

    fn truth(&self, column: &Scalar, value: bool) -> Option<Found> {
        let column = self.plain_column(column).filter(|_| column.ty().kind == TypeKind::Bool)?;
        let value = Scalar::constant(Datum::Bool(value), TypeKind::Bool);
        let condition = KeyCondition::Compare { column, comparison: Comparison::Eq, value };
        Some(Found { condition, exact: true })
    }

    /// The column of the index that an expression is.
    fn plain_column(&self, scalar: &Scalar) -> Option<usize> {
        let Scalar::Column { index, .. } = scalar else {
            let is_own = |own: &Option<Scalar>| own.as_ref().is_some_and(|own| own.same(scalar));
            return self.expressions.iter().position(is_own);
        };
        let column = self.columns.position(*index)?;
        self.index.columns.iter().position(|key| key.column() == Some(column))
    }

    /// The same, where it may be converted for the sake of the other side of a comparison, and its type.
    fn column(&self, scalar: &Scalar) -> Option<(usize, TypeKind)> {
        let position = self.plain_column(scalar).or_else(|| self.plain_column(compared(scalar)?))?;
        Some((position, self.kind(position)))
    }
}

/// The column that a side of a comparison is: by itself, or converted for the sake of the other side in a way that keeps
/// the order.
pub fn compared(side: &Scalar) -> Option<&Scalar> {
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

/// The column whose number `ctid` is made of.
fn numbered(side: &Scalar) -> Option<&Scalar> {
    match side {
        Scalar::Call { function, args, .. } if std::ptr::eq(*function, &PLACE) => args.first(),
        // An outer join may have found no row.
        Scalar::Case { whens, otherwise: None, .. } if whens.len() == 1 => numbered(&whens[0].1),
        _ => None,
    }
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

/// A value that the keys of a column can be compared with (`types::neighbors`).
fn comparable(value: &Scalar, to: TypeKind) -> Option<Scalar> {
    use crate::types::builtin::*;
    let from = value.ty().kind;
    let strings = [Text, Varchar, Name, Bpchar];
    let is_oid = |kind: TypeKind| kind == Oid || kind.names_objects();
    let same = |kinds: &[TypeKind]| kinds.contains(&from) && kinds.contains(&to);
    let fits = from == to
        // Compared as char(n), blanks at the end of other strings do not count, but their keys have them.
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
    fits.then(|| value.clone())
}

impl KeyCondition {
    /// The first and the last of its columns.
    pub fn columns(&self) -> (usize, usize) {
        match self {
            KeyCondition::Compare { column, .. }
            | KeyCondition::OneOf { column, .. }
            | KeyCondition::OneOfArray { column, .. }
            | KeyCondition::Null { column, .. }
            | KeyCondition::Matches { column, .. }
            | KeyCondition::Terms { column, .. } => (*column, *column),
            KeyCondition::All(items) | KeyCondition::Any(items) => items
                .iter()
                .map(KeyCondition::columns)
                .fold((usize::MAX, 0), |(first, last), (a, b)| (first.min(a), last.max(b))),
        }
    }

    /// Whether all that it compares with is such.
    pub fn all_values(&self, test: &dyn Fn(&Scalar) -> bool) -> bool {
        match self {
            KeyCondition::Compare { value, .. }
            | KeyCondition::Matches { value, .. }
            | KeyCondition::Terms { value, .. } => test(value),
            KeyCondition::OneOf { values, .. } => values.iter().all(test),
            KeyCondition::OneOfArray { array, .. } => test(array),
            KeyCondition::Null { .. } => true,
            KeyCondition::All(items) | KeyCondition::Any(items) => items.iter().all(|i| i.all_values(test)),
        }
    }

    /// How many lists of values multiply in it.
    pub fn lists(&self) -> usize {
        match self {
            KeyCondition::OneOf { .. } | KeyCondition::OneOfArray { .. } => 1,
            KeyCondition::All(items) => items.iter().map(KeyCondition::lists).sum(),
            KeyCondition::Any(items) => items.iter().map(KeyCondition::lists).max().unwrap_or(0).max(1),
            _ => 0,
        }
    }

    /// Whether the plan tells how many values it has, which [`usable`] limits then.
    pub fn is_counted(&self) -> bool {
        match self {
            KeyCondition::OneOfArray { array, .. } => {
                matches!(array, Scalar::Const { .. } | Scalar::Array { .. })
            }
            KeyCondition::All(_) | KeyCondition::Any(_) => {
                let (first, last) = self.columns();
                first == last
            }
            _ => true,
        }
    }

    /// Whether only single values of one column fulfil it, and about how many. `column_type` is the type of a column of
    /// the index.
    pub fn values(&self, column_type: &dyn Fn(usize) -> TypeKind) -> Option<f64> {
        match self {
            KeyCondition::Compare { column, comparison: Comparison::Eq, value } => {
                is_distinct(column_type(*column), value.ty().kind).then_some(1.0)
            }
            KeyCondition::OneOf { column, values } => values
                .iter()
                .all(|v| is_distinct(column_type(*column), v.ty().kind))
                .then_some(values.len() as f64),
            KeyCondition::OneOfArray { column, array } => {
                let element = array.ty().kind.element()?;
                let length = match array {
                    Scalar::Const { value: Datum::Array(array), .. } => array.items.len() as f64,
                    Scalar::Array { items, .. } => items.len() as f64,
                    _ => ARRAY,
                };
                is_distinct(column_type(*column), element).then_some(length)
            }
            KeyCondition::Null { negated: false, .. } => Some(1.0),
            KeyCondition::Any(items) => {
                let (first, last) = self.columns();
                let values: Option<Vec<f64>> = items.iter().map(|item| item.values(column_type)).collect();
                (first == last).then_some(values?.iter().sum())
            }
            _ => None,
        }
    }

    /// Whether the keys visited are only those of rows that fulfil it, where the columns before `known` have a single value
    /// in each span: no more than the last of its columns is left open at any place.
    pub fn is_settled(&self, mut known: usize, column_type: &dyn Fn(usize) -> TypeKind) -> bool {
        match self {
            KeyCondition::Any(items) => items.iter().all(|item| item.is_settled(known, column_type)),
            KeyCondition::All(items) => {
                let single = |column: usize| {
                    items.iter().any(|i| i.columns() == (column, column) && i.values(column_type).is_some())
                };
                while single(known) {
                    known += 1;
                }
                items.iter().all(|item| item.is_settled(known, column_type))
            }
            one => one.columns().0 <= known,
        }
    }
}

/// Whether at most one value of a column is equal to one of another type. Large integers are rounded when they are
/// compared with floats.
pub fn is_distinct(column: TypeKind, value: TypeKind) -> bool {
    !matches!((column, value), (TypeKind::Int8, TypeKind::Float4 | TypeKind::Float8))
        && !is_zoned(column, value)
}

/// Whether local times are compared with moments: which are equal is found out by the filter.
fn is_zoned(column: TypeKind, value: TypeKind) -> bool {
    matches!((column, value), (TypeKind::Date | TypeKind::Timestamp, TypeKind::TimestampTz))
}

/// Which of the conditions that predicates are an access can use, by position, and how many leading columns have single
/// values in it. Behind a column that has not, no other one can be searched for.
pub fn usable(
    found: &[Option<Found>],
    first: usize,
    column_type: &dyn Fn(usize) -> TypeKind,
) -> (Vec<usize>, usize) {
    let (mut used, mut known, mut keys) = (Vec::new(), first, 1.0);
    loop {
        let begins = |f: &Found| f.condition.columns().0 == known;
        let here: Vec<usize> = (0..found.len()).filter(|i| found[*i].as_ref().is_some_and(begins)).collect();
        let values = |i: &usize| {
            let condition = &found[*i].as_ref()?.condition;
            condition.values(column_type).filter(|_| condition.columns() == (known, known))
        };
        let fewest = here.iter().filter_map(values).min_by(f64::total_cmp);
        if let Some(values) = fewest {
            keys *= values.max(1.0);
            if known > first && keys > MOST_KEYS {
                return (used, known);
            }
        }
        used.extend(here);
        if fewest.is_none() {
            return (used, known);
        }
        known += 1;
    }
}
