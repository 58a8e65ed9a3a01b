//! What identifies a type, and how its values are represented.
//!
//! Types are data: users make new ones, and no code lists them all. Code that handles values dispatches on their
//! [`Repr`], a small closed set; code that means one type compares with a constant of [`TypeKind`]
//! (`TypeKind::Int4`, or `builtin::Int4` where many are named), in patterns too. What else differs between types
//! (names, categories, lengths) stands in the descriptors of [`super::builtin`] and, for the users' types, in the
//! catalog.

/// How the values of a type are represented, read and written. The numbers are stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum Repr {
    /// There are none to store: pseudo-types.
    Pseudo = 0,
    /// `true` or `false`
    Bool = 1,
    /// 16 bits
    Int2 = 2,
    /// 32 bits
    Int4 = 3,
    /// 64 bits
    Int8 = 4,
    /// Single precision.
    Float4 = 5,
    /// Double precision.
    Float8 = 6,
    /// Decimal digits and a scale.
    Numeric = 7,
    /// UTF-8.
    Text = 8,
    /// UTF-8 whose blanks at the end do not count.
    Bpchar = 9,
    /// UTF-8, cut to 63 bytes.
    Name = 10,
    /// UTF-8 that is a document of JSON.
    Json = 11,
    /// Bytes.
    Bytea = 12,
    /// One byte.
    Char = 13,
    /// Days.
    Date = 14,
    /// Microseconds of a day.
    Time = 15,
    /// Microseconds of local time.
    Timestamp = 16,
    /// Microseconds in UTC, shown in the session's zone.
    TimestampTz = 17,
    /// Months, days, microseconds.
    Interval = 18,
    /// 16 bytes
    Uuid = 19,
    /// An object's identifier, or its name in text.
    Oid = 20,
    /// A label's place in the order of its type, 64 bits.
    Enum = 21,
    /// Several values, each with its type.
    Record = 22,
    /// Values of one other type.
    Array = 23,
    /// A document of JSON in bytes of its own.
    Jsonb = 24,
    /// UTF-8 that is a path into documents.
    JsonPath = 25,
    /// A network address.
    Inet = 26,
    /// A hardware address, six bytes.
    MacAddr = 27,
    /// A string of bits.
    Bits = 28,
    /// A range of the values of another type.
    Range = 29,
    /// Several ranges.
    Multirange = 30,
    /// UTF-8 in a form that only some texts have: documents and queries of text search, snapshots.
    Search = 31,
    /// 64 bits that are shown otherwise than as a number.
    Word = 32,
    /// Microseconds of a day, and seconds west of Greenwich.
    TimeTz = 33,
    /// Numbers that are a figure of the plane.
    Geometry = 34,
    /// UTF-8 whose case does not count.
    Citext = 35,
}

/// A pattern: the representations that are UTF-8, which rows and columns hold as it is.
#[macro_export]
macro_rules! text_repr {
    () => {
        $crate::types::Repr::Text
            | $crate::types::Repr::Bpchar
            | $crate::types::Repr::Citext
            | $crate::types::Repr::Name
            | $crate::types::Repr::Json
            | $crate::types::Repr::JsonPath
            | $crate::types::Repr::Search
    };
}
pub use text_repr;

impl Repr {
    const ALL: [Repr; 36] = [
        Repr::Pseudo,
        Repr::Bool,
        Repr::Int2,
        Repr::Int4,
        Repr::Int8,
        Repr::Float4,
        Repr::Float8,
        Repr::Numeric,
        Repr::Text,
        Repr::Bpchar,
        Repr::Name,
        Repr::Json,
        Repr::Bytea,
        Repr::Char,
        Repr::Date,
        Repr::Time,
        Repr::Timestamp,
        Repr::TimestampTz,
        Repr::Interval,
        Repr::Uuid,
        Repr::Oid,
        Repr::Enum,
        Repr::Record,
        Repr::Array,
        Repr::Jsonb,
        Repr::JsonPath,
        Repr::Inet,
        Repr::MacAddr,
        Repr::Bits,
        Repr::Range,
        Repr::Multirange,
        Repr::Search,
        Repr::Word,
        Repr::TimeTz,
        Repr::Geometry,
        Repr::Citext,
    ];

    /// The representation of a number that was stored.
    pub fn from_number(number: u8) -> Option<Repr> {
        Repr::ALL.get(usize::from(number)).copied()
    }
}

/// A type without modifier: its OID, how its values are represented, and the type that goes with it: over a scalar
/// type its array type, of an array type the element type. So values are handled without looking anything up.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TypeKind {
    oid: u32,
    /// OID of the array type or, of an array type, of the element type; 0: there is none.
    partner: u32,
    repr: Repr,
    /// Of an array type: the elements' representation.
    element: Repr,
}

/// What the OID of the type of arrays over a table's rows has beside the table's own, which is below.
const OF_ROWS: u32 = 1 << 31;

impl TypeKind {
    /// The type of a table's rows, which has the table's OID.
    pub const fn of_rows(table: u32) -> TypeKind {
        TypeKind::scalar(table, table | OF_ROWS, Repr::Record)
    }

    /// The table that the OID of a type, or of the type of arrays over it, is of, if it is of one.
    pub const fn table_of_rows(oid: u32) -> u32 {
        oid & !OF_ROWS
    }

    /// A type that is no array. `array` is the OID of the array type over it, 0 where there is none.
    pub const fn scalar(oid: u32, array: u32, repr: Repr) -> TypeKind {
        TypeKind { oid, partner: array, repr, element: Repr::Pseudo }
    }

    /// A type of vectors, which are arrays beside the element type's own array type.
    pub(super) const fn vector(oid: u32, element: TypeKind) -> TypeKind {
        TypeKind { oid, partner: element.oid, repr: Repr::Array, element: element.repr }
    }

    /// What is stored beside the OID, so that [`TypeKind::restore`] needs no catalog: the partner's OID, and how
    /// values are represented.
    pub fn stored(self) -> (u32, u32) {
        (self.partner, u32::from_le_bytes([self.repr as u8, self.element as u8, 0, 0]))
    }

    /// The type that was stored. Built-in ones go by their OID alone, as in stores that hold nothing else.
    pub fn restore(oid: u32, partner: u32, representation: u32) -> Option<TypeKind> {
        let [repr, element, ..] = representation.to_le_bytes();
        TypeKind::from_oid(oid).or_else(|| {
            let (repr, element) = (Repr::from_number(repr)?, Repr::from_number(element)?);
            if repr == Repr::Record && partner == 0 {
                // Of a table's rows, from before there were arrays over them.
                return Some(TypeKind::of_rows(oid));
            }
            (repr != Repr::Pseudo).then_some(TypeKind { oid, partner, repr, element })
        })
    }

    /// PostgreSQL's OID of the type.
    pub const fn oid(self) -> u32 {
        self.oid
    }

    /// How values are represented.
    pub const fn repr(self) -> Repr {
        self.repr
    }

    /// Array type over an element type.
    pub const fn array(self) -> Option<TypeKind> {
        match (self.repr, self.partner) {
            (Repr::Array, _) | (_, 0) => None,
            (element, oid) => Some(TypeKind { oid, partner: self.oid, repr: Repr::Array, element }),
        }
    }

    /// Element type of an array type.
    pub const fn element(self) -> Option<TypeKind> {
        match self {
            TypeKind::Int2Vector => Some(TypeKind::Int2),
            TypeKind::OidVector => Some(TypeKind::Oid),
            TypeKind { repr: Repr::Array, .. } => Some(TypeKind {
                oid: self.partner,
                partner: self.oid,
                repr: self.element,
                element: Repr::Pseudo,
            }),
            _ => None,
        }
    }

    /// Whether values are OIDs that are shown as the names of what they stand for.
    pub const fn names_objects(self) -> bool {
        matches!(self.repr, Repr::Oid) && !matches!(self, TypeKind::Oid | TypeKind::Xid | TypeKind::Cid)
    }

    /// Whether the type is an array (of any representation).
    pub const fn is_array(self) -> bool {
        matches!(self.repr, Repr::Array)
    }
}

impl std::fmt::Debug for TypeKind {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match TypeKind::from_oid(self.oid) {
            Some(_) => f.write_str(self.name()),
            None => write!(f, "{:?} {}", self.repr, self.oid),
        }
    }
}
