//! Composite values, their text form (`(1,"a b",)`), and anonymous record types.
//!
//! A named type supplies the field names of its values, so that renaming a field changes no stored
//! value. The type `record` cannot: one expression may yield rows with different fields. Such a
//! value carries its own [`FieldNames`], which [`Datum::row`] attaches.

use std::borrow::Cow;
use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

use parking_lot::Mutex;

use crate::container_text::{Quoting, TextSink};
use crate::context::TextContext;
use crate::text::BLANKS;
use crate::{Array, Datum, Repr, Result, SqlError, SqlState, Type, TypeKind, interrupt, parse_text};

/// A composite value. Each field carries its type, so the value can be processed without looking up
/// the composite type.
#[derive(Clone, Debug)]
pub struct Record {
    pub fields: Vec<(TypeKind, Datum)>,
    /// Ignored if the value has a named type. `None` stands for `f1`, `f2` and so on.
    pub names: Option<FieldNames>,
    /// Levels of records in this value, itself included.
    nesting: usize,
}

/// The field names of an anonymous record. The rows of one source share them.
#[derive(Clone, Debug)]
pub enum FieldNames {
    /// A text array, as plans and temporary files hold it.
    Array(Arc<Array>),
    /// Also has the declared types, with their modifiers and domains.
    Fields(Arc<[Field]>),
}

impl FieldNames {
    /// Returns the names as a text array.
    pub fn to_array(&self) -> Arc<Array> {
        match self {
            FieldNames::Array(names) => names.clone(),
            FieldNames::Fields(fields) => {
                let items = fields.iter().map(|field| Datum::text(field.name.as_str())).collect();
                Arc::new(Array { element: TypeKind::Text, items, shape: None })
            }
        }
    }

    fn get(&self, index: usize) -> Option<&str> {
        match self {
            FieldNames::Array(names) => names.items.get(index)?.as_str(),
            FieldNames::Fields(fields) => Some(&fields.get(index)?.name),
        }
    }
}

/// Deepest nesting of records. Comparing, encoding and dropping a value all recurse.
const MAX_NESTING: usize = 256;

impl Record {
    /// Creates a record. If it has no declared type, follow with [`Datum::checked_nesting`].
    pub fn new(fields: Vec<(TypeKind, Datum)>, names: Option<FieldNames>) -> Record {
        let nesting = 1 + fields.iter().map(|(_, value)| value.nesting()).max().unwrap_or(0);
        Record { fields, names, nesting }
    }

    /// Returns the name of each field of this value, which has the type `kind`.
    pub fn field_names<'a>(
        &'a self,
        kind: TypeKind,
        context: &'a TextContext,
    ) -> impl Iterator<Item = Cow<'a, str>> {
        let declared = context.fields(kind).unwrap_or_default();
        (0..self.fields.len()).map(move |index| {
            let name = declared.get(index).map(|field| field.name.as_str());
            name.or_else(|| self.names.as_ref()?.get(index))
                .map_or_else(|| format!("f{}", index + 1).into(), Cow::Borrowed)
        })
    }

    /// Returns the names and types of the fields of this value, which has the type `kind`. If the
    /// type was altered after the value was built, a field may keep its former type.
    pub fn describe(&self, kind: TypeKind, context: &TextContext) -> Arc<[Field]> {
        match (context.fields(kind), &self.names) {
            (Some(declared), _) => {
                let actual = |(index, field): (usize, &Field)| match self.other_kind(index, field.ty.kind) {
                    Some(kind) => Field::new(&field.name, Type::new(kind)),
                    None => field.clone(),
                };
                declared.iter().enumerate().map(actual).collect()
            }
            (None, Some(FieldNames::Fields(fields))) => fields.clone(),
            (None, _) => {
                let named = self.field_names(kind, context).zip(&self.fields);
                named.map(|(name, (kind, _))| Field::new(name, Type::new(*kind))).collect()
            }
        }
    }

    /// Returns the 0-based field `index` as a value of the type `expected`, or NULL if the row type
    /// has gained that field since this value was built.
    ///
    /// Fails with 42804 if the field's type has been altered since. No lock prevents that while a
    /// variable or a cursor holds the value.
    #[inline]
    pub fn field(&self, index: usize, expected: TypeKind, context: &TextContext) -> Result<Datum> {
        match self.other_kind(index, expected) {
            None => Ok(self.fields.get(index).map_or(Datum::Null, |(_, value)| value.clone())),
            Some(actual) => Err(wrong_field_type(actual, expected, index, context)),
        }
    }

    /// Returns [`Record::field`] for each of `fields`.
    pub fn values_as(&self, fields: &[Field], context: &TextContext) -> Result<Vec<Datum>> {
        fields.iter().enumerate().map(|(index, field)| self.field(index, field.ty.kind, context)).collect()
    }

    /// Returns the type of a field if its value is not represented like those of `expected`.
    #[inline]
    fn other_kind(&self, index: usize, expected: TypeKind) -> Option<TypeKind> {
        let (kind, value) = self.fields.get(index)?;
        (*kind != expected && !value.is_null() && !have_same_representation(*kind, expected)).then_some(*kind)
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

/// Returns whether the functions of either type accept the values of the other. Nested records
/// carry their own field types.
fn have_same_representation(a: TypeKind, b: TypeKind) -> bool {
    // A collation changes the representation of a string type, but not its values.
    let is_string = |repr| matches!(repr, Repr::Text | Repr::Bpchar | Repr::Name | Repr::FoldedText);
    match (a.repr(), b.repr()) {
        _ if a == TypeKind::Unknown || b == TypeKind::Unknown => true,
        (Repr::Pseudo, _) | (_, Repr::Pseudo) => true,
        (Repr::Enum, Repr::Enum) => a.oid() == b.oid(),
        (Repr::Range, Repr::Range) | (Repr::Multirange, Repr::Multirange) => {
            have_same_representation(crate::range::subtype_of(a), crate::range::subtype_of(b))
        }
        (Repr::Array, Repr::Array) => {
            a.element().zip(b.element()).is_none_or(|(a, b)| have_same_representation(a, b))
        }
        (a, b) => a == b || is_string(a) && is_string(b),
    }
}

#[cold]
fn wrong_field_type(actual: TypeKind, expected: TypeKind, index: usize, context: &TextContext) -> SqlError {
    let [actual, expected] = [actual, expected].map(|kind| context.type_name(kind.uncollated()));
    SqlError::new(SqlState::DATATYPE_MISMATCH, format!("attribute {} has wrong type", index + 1))
        .detail(format!("Table has type {actual}, but query expects {expected}."))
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
    /// Creates a row of the type `kind` from `values`, which must have the types of `fields`.
    /// Missing values are NULL. Fails like [`Datum::checked_nesting`].
    pub fn row(
        kind: TypeKind,
        fields: &Arc<[Field]>,
        values: impl IntoIterator<Item = Datum>,
    ) -> Result<Datum> {
        let mut values = values.into_iter();
        let values = fields.iter().map(|field| (field.ty.kind, values.next().unwrap_or(Datum::Null)));
        let names = (kind == TypeKind::Record).then(|| FieldNames::Fields(fields.clone()));
        Datum::Record(Arc::new(Record::new(values.collect(), names))).within_budget().checked_nesting()
    }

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
}

impl Field {
    pub fn new(name: impl Into<String>, ty: Type) -> Field {
        Field { name: name.into(), ty: ty.referenced() }
    }
}

/// The field lists of anonymous record types. As in PostgreSQL, the typmod of a `record` type
/// identifies one. It is a hash of the fields, so an expression has the same type in every table.
///
/// A client can make up any number of such types, so no table is shared between sessions. Each
/// statement has its own, and the routines of a session have one. Clones refer to the same table.
#[derive(Clone, Debug, Default)]
pub struct RecordTypes(Arc<Mutex<BTreeMap<i32, Arc<[Field]>>>>);

impl RecordTypes {
    /// Returns the `record` type with these fields.
    pub fn register(&self, fields: &[Field]) -> Type {
        // The comparison of fields ignores their collations.
        fn identity(field: &Field) -> impl Hash + Eq {
            (&field.name, field.ty.oid(), field.ty.modifier, field.ty.collation_oid())
        }
        let mut hasher = DefaultHasher::new();
        fields.iter().for_each(|field| identity(field).hash(&mut hasher));
        loop {
            let modifier = (hasher.finish() >> 33) as i32;
            let known = self.0.lock().entry(modifier).or_insert_with(|| fields.into()).clone();
            if known.iter().map(identity).eq(fields.iter().map(identity)) {
                return Type::with_modifier(TypeKind::Record, modifier);
            }
            hasher.write_u8(0);
        }
    }

    /// Returns the fields of a type from [`RecordTypes::register`], or `None` for any other type.
    pub fn fields(&self, ty: Type) -> Option<Arc<[Field]>> {
        if ty.kind == TypeKind::Record { self.0.lock().get(&ty.modifier).cloned() } else { None }
    }

    /// Adds the types of another table.
    pub fn import(&self, other: &RecordTypes) {
        if !Arc::ptr_eq(&self.0, &other.0) {
            let types = other.0.lock().clone();
            self.0.lock().extend(types);
        }
    }
}

/// Appends the text form.
pub(crate) fn write(record: &Record, context: &TextContext, out: &mut impl TextSink) {
    out.syntax(b"(");
    for (i, (kind, value)) in record.fields.iter().enumerate() {
        if i > 0 {
            out.syntax(b",");
        }
        if !value.is_null() {
            out.item(value, *kind, Quoting::Record, context);
        }
    }
    out.syntax(b")");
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
        values.push((field.ty.kind, context.check_domain(value, field.ty)?));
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
