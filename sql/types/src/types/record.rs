//! Composite values and their text form: `(1,"a b",)`.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::RwLock;

use super::context::TextContext;
use super::text::BLANKS;
use super::{Array, Datum, Repr, Type, TypeKind, parse_text, write_text};
use crate::interrupt;
use crate::{Result, SqlError, SqlState};

/// A composite value: its fields with their types, so that it can be handled without its own type.
#[derive(Clone, Debug)]
pub struct Record {
    /// In order.
    pub fields: Vec<(TypeKind, Datum)>,
    /// Texts: the names of the fields, where the value is a row of a query and its type does not tell.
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
}

impl Datum {
    /// Fails with 54001 if records are nested too deeply. The catalog bounds declared types, but a
    /// loop can wrap an anonymous record in another any number of times.
    pub fn checked_nesting(self) -> Result<Datum> {
        if self.nesting() > MAX_NESTING {
            let detail = format!("Records can be nested at most {MAX_NESTING} levels deep.");
            return Err(super::json::too_deep().detail(detail));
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
    /// Name.
    pub name: String,
    /// Type.
    pub ty: Type,
    /// The domain whose values it has.
    pub domain: Option<u32>,
}

impl Field {
    /// A field that is of no domain.
    pub fn new(name: impl Into<String>, ty: Type) -> Field {
        Field { name: name.into(), ty, domain: None }
    }
}

/// What rows without a type of their own are made of. The modifier of a type `record` is a number here, as with PostgreSQL.
static SHAPES: RwLock<Shapes> = RwLock::new(Shapes { all: Vec::new(), numbers: BTreeMap::new() });

struct Shapes {
    all: Vec<Arc<[Field]>>,
    numbers: BTreeMap<Arc<[Field]>, i32>,
}

/// How many shapes are kept for rows that statements make: whoever writes ever new ones must not fill the memory.
const MAX_SHAPES: usize = 8192;

impl Type {
    /// `record` with the columns of a function: there are no more of them than such functions for each type that they go with.
    pub fn record_of(fields: &[Field]) -> Type {
        Type::shaped(fields, usize::MAX)
    }

    /// `record` with the fields of a row, as long as there is room to know them.
    pub fn row_of(fields: &[Field]) -> Type {
        Type::shaped(fields, MAX_SHAPES)
    }

    fn shaped(fields: &[Field], most: usize) -> Type {
        let known = SHAPES.read().numbers.get(fields).copied();
        let modifier = known.unwrap_or_else(|| {
            let mut shapes = SHAPES.write();
            let number = shapes.all.len();
            if number >= most {
                return -1;
            }
            // Another one may have added it meanwhile: two numbers for a shape do no harm.
            let shape: Arc<[Field]> = fields.into();
            shapes.all.push(shape.clone());
            shapes.numbers.insert(shape, number as i32);
            number as i32
        });
        Type { kind: TypeKind::Record, modifier }
    }

    /// The fields of such a type.
    pub fn record_fields(self) -> Option<Arc<[Field]>> {
        let number = usize::try_from(self.modifier).ok().filter(|_| self.kind == TypeKind::Record)?;
        SHAPES.read().all.get(number).cloned()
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
        quote(start, out, b"()");
    }
    out.push(b')');
}

/// Quotes what was appended from `start` where the text of a field, or of a range's end, needs it. `brackets`: what may
/// stand around them.
pub fn quote(start: usize, out: &mut Vec<u8>, brackets: &[u8]) {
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
        values.push((field.ty.kind, context.belonging(value, field.domain)?));
    }
    let rest = rest.strip_prefix(')').ok_or_else(|| malformed("Too many columns."))?;
    if !rest.trim_matches(BLANKS).is_empty() {
        return Err(malformed("Junk after right parenthesis."));
    }
    Ok(Datum::record(values))
}

/// Takes the text of one field, nothing for NULL, and what is behind it: a comma, or what closes the whole.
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
