//! Composite values, their text form (`(1,"a b",)`), and the registry of anonymous record types.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::RwLock;

use crate::context::TextContext;
use crate::text::BLANKS;
use crate::{
    Array, Datum, Repr, Result, SqlError, SqlState, Type, TypeKind, interrupt, parse_text, write_text,
};

/// A composite value. Each field carries its type, so the value can be processed without looking up
/// the composite type.
#[derive(Clone, Debug)]
pub struct Record {
    pub fields: Vec<(TypeKind, Datum)>,
    /// The field names as a text array, if the value is a query row whose type does not provide
    /// them.
    pub names: Option<Arc<Array>>,
    /// Levels of records in this value, itself included.
    nesting: usize,
}

/// Deepest nesting of records. Comparing, encoding and dropping a value all recurse.
const MAX_NESTING: usize = 256;

impl Record {
    /// Creates a record. If it has no declared type, follow with [`Datum::checked_nesting`].
    pub fn new(fields: Vec<(TypeKind, Datum)>, names: Option<Arc<Array>>) -> Record {
        let nesting = 1 + fields.iter().map(|(_, value)| value.nesting()).max().unwrap_or(0);
        Record { fields, names, nesting }
    }

    /// Implements [`crate::compare`]. Like PostgreSQL's `record_cmp`, it checks the field types
    /// only up to the first unequal field.
    pub(crate) fn compare(&self, other: &Record) -> Ordering {
        for (index, ((left, a), (right, b))) in self.fields.iter().zip(&other.fields).enumerate() {
            if left != right {
                interrupt::raise(|| dissimilar_fields(*left, *right, index, &TextContext::default()));
                return left.cmp(right);
            }
            let order = crate::compare(a, b, *left);
            if order.is_ne() {
                return order;
            }
        }
        if self.fields.len() != other.fields.len() {
            interrupt::raise(different_field_counts);
        }
        self.fields.len().cmp(&other.fields.len())
    }
}

/// Returns the error (42804) for comparing records whose types differ in the 0-based field `index`.
pub fn dissimilar_fields(left: TypeKind, right: TypeKind, index: usize, context: &TextContext) -> SqlError {
    let [left, right] = [left, right].map(|kind| context.type_name(kind.uncollated()));
    let message =
        format!("cannot compare dissimilar column types {left} and {right} at record column {}", index + 1);
    SqlError::new(SqlState::DATATYPE_MISMATCH, message)
}

/// Returns the error (42804) for comparing records with different numbers of fields.
pub fn different_field_counts() -> SqlError {
    let message = "cannot compare record types with different numbers of columns";
    SqlError::new(SqlState::DATATYPE_MISMATCH, message)
}

impl Datum {
    /// Fails with 54001 if records are nested too deeply. The catalog bounds declared types, but a
    /// loop can wrap an anonymous record in another any number of times.
    pub fn checked_nesting(self) -> Result<Datum> {
        if self.nesting() > MAX_NESTING {
            let detail = format!("Records can be nested at most {MAX_NESTING} levels deep.");
            return Err(crate::json::too_deep().detail(detail));
        }
        Ok(self)
    }

    fn nesting(&self) -> usize {
        match self {
            Datum::Record(record) => record.nesting,
            Datum::Array(array) if array.element.repr() == Repr::Record => {
                array.items.iter().map(Datum::nesting).max().unwrap_or(0)
            }
            _ => 0,
        }
    }
}

/// A field of a composite type.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Field {
    pub name: String,
    pub ty: Type,
    /// OID of the field's domain, if it has one.
    pub domain: Option<u32>,
}

impl Field {
    /// Creates a field without a domain.
    pub fn new(name: impl Into<String>, ty: Type) -> Field {
        Field { name: name.into(), ty: ty.referenced(), domain: None }
    }
}

/// Process-wide registry of the field lists of anonymous record types. As in PostgreSQL, the typmod
/// of a `record` type is an index into this registry.
static RECORD_TYPES: RwLock<RecordTypeRegistry> =
    RwLock::new(RecordTypeRegistry { by_typmod: Vec::new(), typmods: BTreeMap::new() });

/// The fields and their collations, which the comparison of fields ignores.
type RecordShape = (Arc<[Field]>, Vec<u32>);

struct RecordTypeRegistry {
    by_typmod: Vec<Arc<[Field]>>,
    typmods: BTreeMap<RecordShape, i32>,
}

/// Limit on the record types that are registered for row expressions, so that a client cannot
/// exhaust memory by sending new ones.
const MAX_RECORD_TYPES: usize = 8192;

impl Type {
    /// Returns a `record` type for a function's output columns. No limit applies, because there is
    /// at most one per function and combination of argument types.
    pub fn record_of(fields: &[Field]) -> Type {
        Type::register_record(fields, usize::MAX)
    }

    /// Returns a `record` type for a row expression. If the registry is full, returns plain
    /// `record`, whose fields are unknown.
    pub fn row_of(fields: &[Field]) -> Type {
        Type::register_record(fields, MAX_RECORD_TYPES)
    }

    fn register_record(fields: &[Field], limit: usize) -> Type {
        let shape: RecordShape =
            (fields.into(), fields.iter().map(|field| field.ty.collation_oid()).collect());
        let existing = RECORD_TYPES.read().typmods.get(&shape).copied();
        let modifier = existing.unwrap_or_else(|| {
            let mut registry = RECORD_TYPES.write();
            let number = registry.by_typmod.len();
            if number >= limit {
                return -1;
            }
            // Another thread may have registered the same fields in the meantime. A duplicate entry
            // is harmless.
            registry.by_typmod.push(shape.0.clone());
            registry.typmods.insert(shape, number as i32);
            number as i32
        });
        Type::with_modifier(TypeKind::Record, modifier)
    }

    /// Returns the fields of a registered anonymous record type.
    pub fn record_fields(self) -> Option<Arc<[Field]>> {
        let number = usize::try_from(self.modifier).ok().filter(|_| self.kind == TypeKind::Record)?;
        RECORD_TYPES.read().by_typmod.get(number).cloned()
    }
}

/// Appends the text form.
pub fn write(record: &Record, context: &TextContext, out: &mut Vec<u8>) {
    out.push(b'(');
    for (i, (kind, value)) in record.fields.iter().enumerate() {
        if i > 0 {
            out.push(b',');
        }
        if value.is_null() {
            continue;
        }
        let start = out.len();
        write_text(value, Type::new(*kind), context, out);
        quote_if_needed(start, out, b"()");
    }
    out.push(b')');
}

/// Quotes and escapes the record field or range bound in `out[start..]` if needed. `brackets` lists
/// the enclosing characters, which also force quoting.
pub fn quote_if_needed(start: usize, out: &mut Vec<u8>, brackets: &[u8]) {
    let special = |b: &u8| {
        matches!(b, b'"' | b'\\' | b',') || brackets.contains(b) || b.is_ascii_whitespace() || *b == 0x0b
    };
    if out.len() > start && !out[start..].iter().any(special) {
        return;
    }
    let text = out.split_off(start);
    out.push(b'"');
    for b in text {
        interrupt::checkpoint();
        if matches!(b, b'"' | b'\\') {
            out.push(b);
        }
        out.push(b);
    }
    out.push(b'"');
}

/// Parses a value of a composite type.
pub fn parse(input: &str, kind: TypeKind, context: &TextContext) -> Result<Datum> {
    let malformed = |detail: &str| {
        SqlError::new(SqlState::INVALID_TEXT, format!("malformed record literal: \"{input}\"")).detail(detail)
    };
    let Some(fields) = context.fields(kind) else {
        return Err(SqlError::unsupported("input of anonymous composite types"));
    };
    let mut rest = input
        .trim_start_matches(BLANKS)
        .strip_prefix('(')
        .ok_or_else(|| malformed("Missing left parenthesis."))?;
    let mut values = Vec::with_capacity(fields.len());
    for (i, field) in fields.iter().enumerate() {
        if i > 0 {
            rest = rest.strip_prefix(',').ok_or_else(|| malformed("Too few columns."))?;
        }
        let (text, after) = take_field(rest, &[')']).ok_or_else(|| malformed("Unexpected end of input."))?;
        rest = after;
        let value = match text {
            None => Datum::Null,
            Some(text) => parse_text(&text, field.ty, context)?,
        };
        values.push((field.ty.kind, context.check_domain(value, field.domain)?));
    }
    let rest = rest.strip_prefix(')').ok_or_else(|| malformed("Too many columns."))?;
    if !rest.trim_matches(BLANKS).is_empty() {
        return Err(malformed("Junk after right parenthesis."));
    }
    Ok(Datum::record(values))
}

/// Parses one field. Returns its text (`None` for NULL) and the remaining input, which starts with
/// a comma or a `closing` character. Returns `None` if the input ends first.
pub fn take_field<'a>(text: &'a str, closing: &[char]) -> Option<(Option<String>, &'a str)> {
    if text.starts_with(',') || text.starts_with(closing) {
        return Some((None, text));
    }
    let mut value = String::new();
    let mut in_quotes = false;
    let mut characters = text.char_indices().peekable();
    while let Some((at, c)) = characters.next() {
        interrupt::checkpoint();
        match c {
            '\\' => value.push(characters.next()?.1),
            '"' if in_quotes && characters.next_if(|(_, next)| *next == '"').is_some() => value.push('"'),
            '"' => in_quotes = !in_quotes,
            _ if !in_quotes && (c == ',' || closing.contains(&c)) => return Some((Some(value), &text[at..])),
            _ => value.push(c),
        }
    }
    None
}
