//! Type identity ([`TypeKind`]) and value representation ([`Repr`]).
//!
//! The set of types is open because users can define their own, so no code enumerates all of them.
//! Code that handles values dispatches on [`Repr`], which is a small closed set. Code that needs
//! one specific type compares or matches against a [`TypeKind`] constant (`TypeKind::Int4`, or the
//! shorter `builtin::Int4`). Other properties, such as name, category and length, are in
//! [`crate::builtin`] for built-in types and in the catalog for user-defined types.

/// How the values of a type are represented, parsed and printed. The discriminants are persisted
/// and must not change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum Repr {
    /// Pseudo-types, which have no storable values.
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
    /// UTF-8 in which trailing spaces are insignificant.
    Bpchar = 9,
    /// UTF-8, truncated to 63 bytes.
    Name = 10,
    /// JSON as UTF-8 text.
    Json = 11,
    /// Bytes.
    Bytea = 12,
    /// One byte.
    Char = 13,
    /// Days since 2000-01-01.
    Date = 14,
    /// Microseconds since midnight.
    Time = 15,
    /// Microseconds since 2000-01-01, without a time zone.
    Timestamp = 16,
    /// Microseconds since 2000-01-01 UTC, displayed in the session's time zone.
    TimestampTz = 17,
    /// Months, days, microseconds.
    Interval = 18,
    /// 16 bytes
    Uuid = 19,
    /// An OID. The alias types display it as the object's name.
    Oid = 20,
    /// The 64-bit sort position of an enum label.
    Enum = 21,
    /// A composite value: fields with their types.
    Record = 22,
    /// An array of another type.
    Array = 23,
    /// JSON in Cairn's binary format.
    Jsonb = 24,
    /// An SQL/JSON path as UTF-8 text.
    JsonPath = 25,
    /// A network address.
    Inet = 26,
    /// A 6-byte MAC address.
    MacAddr = 27,
    /// A bit string.
    Bits = 28,
    /// A dense or sparse vector of floats.
    Vector = 160,
    /// Lexemes and their positions. See [`crate::tsvector`].
    TsVector = 161,
    /// A range over a subtype.
    Range = 29,
    /// An ordered list of ranges.
    Multirange = 30,
    /// A structured value held as its canonical text. See [`crate::text_type`].
    CanonicalText = 31,
    /// A 64-bit value with its own text format: money, pg_lsn, xid8, macaddr8 and tid.
    Packed64 = 32,
    /// Microseconds since midnight, and the zone offset in seconds west of Greenwich.
    TimeTz = 33,
    /// The coordinates of a geometric value.
    Geometry = 34,
    /// UTF-8 that is compared and hashed in a folded form, such as lower case. See
    /// [`crate::text_type`].
    FoldedText = 35,
}

/// Expands to a pattern that matches the representations that rows and columns store as plain
/// UTF-8.
#[macro_export]
macro_rules! text_repr {
    () => {
        $crate::Repr::Text
            | $crate::Repr::Bpchar
            | $crate::Repr::FoldedText
            | $crate::Repr::Name
            | $crate::Repr::Json
            | $crate::Repr::JsonPath
            | $crate::Repr::CanonicalText
    };
}

impl Repr {
    const ALL: [Repr; 38] = [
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
        Repr::Vector,
        Repr::TsVector,
        Repr::Range,
        Repr::Multirange,
        Repr::CanonicalText,
        Repr::Packed64,
        Repr::TimeTz,
        Repr::Geometry,
        Repr::FoldedText,
    ];

    /// Converts a persisted discriminant back to a `Repr`.
    pub fn from_number(number: u8) -> Option<Repr> {
        Repr::ALL.into_iter().find(|repr| *repr as u8 == number)
    }
}

/// A type without its modifier. It holds the OID, the representation and a link between array type
/// and element type, so values can be processed without a catalog lookup.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TypeKind {
    oid: u32,
    /// For a scalar type, the OID of its array type, or 0 if it has none. For an array type, the
    /// OID of its element type.
    related_oid: u32,
    repr: Repr,
    /// The element representation, if this is an array type.
    element: Repr,
}

/// Bit that is set in a table's OID to form the OID of the array type of its row type. Table OIDs
/// are below this value.
const ROW_ARRAY_BIT: u32 = 1 << 31;

impl TypeKind {
    /// Returns a table's row type, which has the same OID as the table.
    pub const fn row_type(table: u32) -> TypeKind {
        TypeKind::scalar(table, table | ROW_ARRAY_BIT, Repr::Record)
    }

    /// Maps the OID of a row type, or of its array type, to the table's OID. Returns other OIDs
    /// unchanged.
    pub const fn row_type_table(oid: u32) -> u32 {
        oid & !ROW_ARRAY_BIT
    }

    /// Creates a non-array type. `array` is the OID of its array type, or 0 if it has none.
    pub const fn scalar(oid: u32, array: u32, repr: Repr) -> TypeKind {
        TypeKind { oid, related_oid: array, repr, element: Repr::Pseudo }
    }

    /// Creates a vector type (int2vector, oidvector): an array type that is distinct from the
    /// element's regular array type.
    pub(crate) const fn vector(oid: u32, element: TypeKind) -> TypeKind {
        TypeKind { oid, related_oid: element.oid, repr: Repr::Array, element: element.repr }
    }

    /// Returns the data that is stored with the OID so that [`TypeKind::from_stored`] needs no
    /// catalog: the related OID and the packed representations.
    pub fn to_stored(self) -> (u32, u32) {
        (self.related_oid, u32::from_le_bytes([self.repr as u8, self.element as u8, 0, 0]))
    }

    /// Rebuilds a type from its stored form. Built-in types are identified by OID alone, which also
    /// covers stored data that has only the OID.
    pub fn from_stored(oid: u32, related_oid: u32, representation: u32) -> Option<TypeKind> {
        let [repr, element, ..] = representation.to_le_bytes();
        TypeKind::from_oid(oid).or_else(|| {
            let (repr, element) = (Repr::from_number(repr)?, Repr::from_number(element)?);
            if repr == Repr::Record && related_oid == 0 {
                // A row type that was stored before row types had array types.
                return Some(TypeKind::row_type(oid));
            }
            (repr != Repr::Pseudo).then_some(TypeKind { oid, related_oid, repr, element })
        })
    }

    pub const fn oid(self) -> u32 {
        self.oid
    }

    pub const fn repr(self) -> Repr {
        self.repr
    }

    /// Returns the array type of this type, or `None` if it has none or is itself an array.
    pub const fn array(self) -> Option<TypeKind> {
        match (self.repr, self.related_oid) {
            (Repr::Array, _) | (_, 0) => None,
            (element, oid) => Some(TypeKind { oid, related_oid: self.oid, repr: Repr::Array, element }),
        }
    }

    /// Returns the element type, or `None` if this is not an array type.
    pub const fn element(self) -> Option<TypeKind> {
        match self {
            TypeKind::Int2Vector => Some(TypeKind::Int2),
            TypeKind::OidVector => Some(TypeKind::Oid),
            TypeKind { repr: Repr::Array, .. } => Some(TypeKind {
                oid: self.related_oid,
                related_oid: self.oid,
                repr: self.element,
                element: Repr::Pseudo,
            }),
            _ => None,
        }
    }

    /// Returns true for OID alias types such as `regclass`, which are displayed as object names.
    pub const fn is_oid_alias(self) -> bool {
        matches!(self.repr, Repr::Oid) && !matches!(self, TypeKind::Oid | TypeKind::Xid | TypeKind::Cid)
    }

    /// Returns true for array types, including int2vector and oidvector.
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
