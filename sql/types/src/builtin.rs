//! The table of built-in types, corresponding to PostgreSQL's `pg_type.dat`. A macro generates a
//! [`TypeKind`] constant and a [`TypeInfo`] for each type and its array type.

use crate::text_type::TextType;
use crate::{Repr, TypeKind, citext, cube, hstore, ltree, query_int, snapshot, spatial, text_search};

/// PostgreSQL's type categories (`pg_type.typcategory`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
#[expect(missing_docs, reason = "named as in PostgreSQL's documentation of pg_type")]
pub enum Category {
    Array = b'A',
    Boolean = b'B',
    Composite = b'C',
    DateTime = b'D',
    Enum = b'E',
    Geometric = b'G',
    Network = b'I',
    Numeric = b'N',
    Pseudo = b'P',
    Range = b'R',
    String = b'S',
    Timespan = b'T',
    User = b'U',
    BitString = b'V',
    Unknown = b'X',
    Internal = b'Z',
}

/// The `pg_type` properties of a type.
#[derive(Debug)]
pub struct TypeInfo {
    pub kind: TypeKind,
    /// `pg_type.typname`.
    pub name: &'static str,
    /// The name that `format_type` prints.
    pub display: &'static str,
    /// `pg_type.typlen`: -1 for variable length.
    pub length: i16,
    /// `pg_type.typcategory`.
    pub category: Category,
    /// `pg_type.typispreferred`.
    pub preferred: bool,
    /// The input, output, comparison and hash functions, if the representation does not imply them.
    pub text_type: Option<&'static TextType>,
}

macro_rules! types {
    ($(
        $kind:ident $oid:literal $name:literal $display:literal $length:literal $category:ident $preferred:literal
        $repr:ident $(of $element:ident)? $(, $array:ident $array_oid:literal)? $(=> $functions:path)?;
    )*) => {
        #[expect(non_upper_case_globals, reason = "used like enum variants, including in patterns")]
        #[expect(missing_docs, reason = "named like PostgreSQL's types")]
        impl TypeKind {
            $(
                pub const $kind: TypeKind = types!(@kind $oid $repr $($element)? $(, $array_oid)?);
                $(pub const $array: TypeKind = TypeKind::$kind.array().expect("type has an array type");)?
            )*
        }

        $(
            #[expect(non_upper_case_globals, reason = "alias of a TypeKind constant")]
            #[expect(missing_docs, reason = "alias of a TypeKind constant")]
            pub const $kind: TypeKind = TypeKind::$kind;
            $(
                #[expect(non_upper_case_globals, reason = "alias of a TypeKind constant")]
                #[expect(missing_docs, reason = "alias of a TypeKind constant")]
                pub const $array: TypeKind = TypeKind::$array;
            )?
        )*

        const ALL: &[TypeInfo] = &[$(
            TypeInfo {
                kind: TypeKind::$kind, name: $name, display: $display, length: $length,
                category: Category::$category, preferred: $preferred,
                text_type: types!(@functions $($functions)?),
            },
            $(TypeInfo {
                kind: TypeKind::$array, name: concat!("_", $name), display: concat!($display, "[]"), length: -1,
                category: Category::Array, preferred: false, text_type: None,
            },)?
        )*];
    };
    (@functions) => { None };
    (@functions $functions:path) => { Some(&$functions) };
    (@kind $oid:literal $repr:ident) => { TypeKind::scalar($oid, 0, Repr::$repr) };
    (@kind $oid:literal $repr:ident, $array:literal) => { TypeKind::scalar($oid, $array, Repr::$repr) };
    (@kind $oid:literal $repr:ident $element:ident) => { TypeKind::vector($oid, TypeKind::$element) };
}

// Extension types have OIDs above PostgreSQL's built-in OIDs and below the user range. Drivers
// either know an OID in the built-in range or reject it.
types! {
    Bool 16 "bool" "boolean" 1 Boolean true Bool, BoolArray 1000;
    Bytea 17 "bytea" "bytea" -1 User false Bytea, ByteaArray 1001;
    InternalChar 18 "char" "\"char\"" 1 Internal false Char, CharArray 1002;
    Name 19 "name" "name" 64 String false Name, NameArray 1003;
    Int8 20 "int8" "bigint" 8 Numeric false Int8, Int8Array 1016;
    Int2 21 "int2" "smallint" 2 Numeric false Int2, Int2Array 1005;
    Int2Vector 22 "int2vector" "int2vector" -1 Array false Array of Int2;
    Int4 23 "int4" "integer" 4 Numeric false Int4, Int4Array 1007;
    Regproc 24 "regproc" "regproc" 4 Numeric false Oid, RegprocArray 1008;
    Text 25 "text" "text" -1 String true Text, TextArray 1009;
    Oid 26 "oid" "oid" 4 Numeric true Oid, OidArray 1028;
    Tid 27 "tid" "tid" 6 User false Packed64, TidArray 1010;
    Xid 28 "xid" "xid" 4 User false Oid, XidArray 1011;
    Cid 29 "cid" "cid" 4 User false Oid, CidArray 1012;
    OidVector 30 "oidvector" "oidvector" -1 Array false Array of Oid;
    Json 114 "json" "json" -1 User false Json, JsonArray 199;
    Xml 142 "xml" "xml" -1 User false CanonicalText, XmlArray 143 => crate::xml::FUNCTIONS;
    Jsonb 3802 "jsonb" "jsonb" -1 User false Jsonb, JsonbArray 3807;
    JsonPath 4072 "jsonpath" "jsonpath" -1 User false JsonPath, JsonPathArray 4073;
    Cidr 650 "cidr" "cidr" -1 Network false Inet, CidrArray 651;
    Point 600 "point" "point" 16 Geometric false Geometry, PointArray 1017;
    Lseg 601 "lseg" "lseg" 32 Geometric false Geometry, LsegArray 1018;
    Path 602 "path" "path" -1 Geometric false Geometry, PathArray 1019;
    Box 603 "box" "box" 32 Geometric false Geometry, BoxArray 1020;
    Polygon 604 "polygon" "polygon" -1 Geometric false Geometry, PolygonArray 1027;
    Line 628 "line" "line" 24 Geometric false Geometry, LineArray 629;
    Circle 718 "circle" "circle" 24 Geometric false Geometry, CircleArray 719;
    MacAddr8 774 "macaddr8" "macaddr8" 8 User false Packed64, MacAddr8Array 775;
    Money 790 "money" "money" 8 Numeric false Packed64, MoneyArray 791;
    MacAddr 829 "macaddr" "macaddr" 6 User false MacAddr, MacAddrArray 1040;
    Inet 869 "inet" "inet" -1 Network true Inet, InetArray 1041;
    Bit 1560 "bit" "bit" -1 BitString false Bits, BitArray 1561;
    VarBit 1562 "varbit" "bit varying" -1 BitString true Bits, VarBitArray 1563;
    Int4Range 3904 "int4range" "int4range" -1 Range false Range, Int4RangeArray 3905;
    NumRange 3906 "numrange" "numrange" -1 Range false Range, NumRangeArray 3907;
    TsRange 3908 "tsrange" "tsrange" -1 Range false Range, TsRangeArray 3909;
    TstzRange 3910 "tstzrange" "tstzrange" -1 Range false Range, TstzRangeArray 3911;
    DateRange 3912 "daterange" "daterange" -1 Range false Range, DateRangeArray 3913;
    Int8Range 3926 "int8range" "int8range" -1 Range false Range, Int8RangeArray 3927;
    Int4Multirange 4451 "int4multirange" "int4multirange" -1 Range false Multirange, Int4MultirangeArray 6150;
    NumMultirange 4532 "nummultirange" "nummultirange" -1 Range false Multirange, NumMultirangeArray 6151;
    TsMultirange 4533 "tsmultirange" "tsmultirange" -1 Range false Multirange, TsMultirangeArray 6152;
    TstzMultirange 4534 "tstzmultirange" "tstzmultirange" -1 Range false Multirange, TstzMultirangeArray 6153;
    DateMultirange 4535 "datemultirange" "datemultirange" -1 Range false Multirange, DateMultirangeArray 6155;
    Int8Multirange 4536 "int8multirange" "int8multirange" -1 Range false Multirange, Int8MultirangeArray 6157;
    PgNodeTree 194 "pg_node_tree" "pg_node_tree" -1 Internal false Text;
    Float4 700 "float4" "real" 4 Numeric false Float4, Float4Array 1021;
    Float8 701 "float8" "double precision" 8 Numeric true Float8, Float8Array 1022;
    Unknown 705 "unknown" "unknown" -2 Unknown false Text;
    Aclitem 1033 "aclitem" "aclitem" 16 User false Text, AclitemArray 1034;
    Bpchar 1042 "bpchar" "character" -1 String false Bpchar, BpcharArray 1014;
    Varchar 1043 "varchar" "character varying" -1 String false Text, VarcharArray 1015;
    Citext 16100 "citext" "citext" -1 String false FoldedText, CitextArray 16101 => citext::FUNCTIONS;
    Hstore 16102 "hstore" "hstore" -1 User false CanonicalText, HstoreArray 16103 => hstore::FUNCTIONS;
    Ltree 16104 "ltree" "ltree" -1 User false FoldedText, LtreeArray 16105 => ltree::FUNCTIONS;
    Lquery 16106 "lquery" "lquery" -1 User false CanonicalText, LqueryArray 16107 => ltree::LQUERY_FUNCTIONS;
    Ltxtquery 16108 "ltxtquery" "ltxtquery" -1 User false CanonicalText, LtxtqueryArray 16109 => ltree::LTXTQUERY_FUNCTIONS;
    QueryInt 16110 "query_int" "query_int" -1 User false CanonicalText, QueryIntArray 16111 => query_int::FUNCTIONS;
    Cube 16112 "cube" "cube" -1 User false FoldedText, CubeArray 16113 => cube::FUNCTIONS;
    Vector 16160 "vector" "vector" -1 User false Vector, VectorArray 16161;
    HalfVec 16162 "halfvec" "halfvec" -1 User false Vector, HalfVecArray 16163;
    SparseVec 16164 "sparsevec" "sparsevec" -1 User false Vector, SparseVecArray 16165;
    Geometry 16170 "geometry" "geometry" -1 User false CanonicalText, GeometryArray 16171 => spatial::FUNCTIONS;
    Geography 16172 "geography" "geography" -1 User false CanonicalText, GeographyArray 16173 => spatial::FUNCTIONS;
    Box2d 16174 "box2d" "box2d" -1 User false CanonicalText, Box2dArray 16175 => spatial::HELPER_FUNCTIONS;
    Box3d 16176 "box3d" "box3d" -1 User false CanonicalText, Box3dArray 16177 => spatial::HELPER_FUNCTIONS;
    Spheroid 16178 "spheroid" "spheroid" -1 User false CanonicalText, SpheroidArray 16179 => spatial::HELPER_FUNCTIONS;
    Date 1082 "date" "date" 4 DateTime false Date, DateArray 1182;
    Time 1083 "time" "time without time zone" 8 DateTime false Time, TimeArray 1183;
    Timestamp 1114 "timestamp" "timestamp without time zone" 8 DateTime false Timestamp, TimestampArray 1115;
    TimestampTz 1184 "timestamptz" "timestamp with time zone" 8 DateTime true TimestampTz, TimestampTzArray 1185;
    TimeTz 1266 "timetz" "time with time zone" 12 DateTime false TimeTz, TimeTzArray 1270;
    Interval 1186 "interval" "interval" 16 Timespan true Interval, IntervalArray 1187;
    Numeric 1700 "numeric" "numeric" -1 Numeric false Numeric, NumericArray 1231;
    Refcursor 1790 "refcursor" "refcursor" -1 User false Text, RefcursorArray 2201;
    Regprocedure 2202 "regprocedure" "regprocedure" 4 Numeric false Oid, RegprocedureArray 2207;
    Regoper 2203 "regoper" "regoper" 4 Numeric false Oid, RegoperArray 2208;
    Regoperator 2204 "regoperator" "regoperator" 4 Numeric false Oid, RegoperatorArray 2209;
    Regclass 2205 "regclass" "regclass" 4 Numeric false Oid, RegclassArray 2210;
    Regtype 2206 "regtype" "regtype" 4 Numeric false Oid, RegtypeArray 2211;
    TsVector 3614 "tsvector" "tsvector" -1 User false TsVector, TsVectorArray 3643;
    TsQuery 3615 "tsquery" "tsquery" -1 User false CanonicalText, TsQueryArray 3645 => text_search::FUNCTIONS;
    Regconfig 3734 "regconfig" "regconfig" 4 Numeric false Oid, RegconfigArray 3735;
    Regdictionary 3769 "regdictionary" "regdictionary" 4 Numeric false Oid, RegdictionaryArray 3770;
    Regnamespace 4089 "regnamespace" "regnamespace" 4 Numeric false Oid, RegnamespaceArray 4090;
    Regrole 4096 "regrole" "regrole" 4 Numeric false Oid, RegroleArray 4097;
    PgLsn 3220 "pg_lsn" "pg_lsn" 8 User false Packed64, PgLsnArray 3221;
    Xid8 5069 "xid8" "xid8" 8 User false Packed64, Xid8Array 271;
    PgSnapshot 5038 "pg_snapshot" "pg_snapshot" -1 User false CanonicalText, PgSnapshotArray 5039 => snapshot::FUNCTIONS;
    TxidSnapshot 2970 "txid_snapshot" "txid_snapshot" -1 User false CanonicalText, TxidSnapshotArray 2949 => snapshot::FUNCTIONS;
    Uuid 2950 "uuid" "uuid" 16 User false Uuid, UuidArray 2951;
    Void 2278 "void" "void" 4 Pseudo false Pseudo;
    Trigger 2279 "trigger" "trigger" 4 Pseudo false Pseudo;
    EventTrigger 3838 "event_trigger" "event_trigger" 4 Pseudo false Pseudo;
    Record 2249 "record" "record" -1 Pseudo false Record, RecordArray 2287;
    Cstring 2275 "cstring" "cstring" -2 Pseudo false Text, CstringArray 1263;
    Any 2276 "any" "\"any\"" 4 Pseudo false Pseudo;
    AnyArray 2277 "anyarray" "anyarray" -1 Pseudo false Pseudo;
    AnyEnum 3500 "anyenum" "anyenum" 4 Pseudo false Pseudo;
    AnyElement 2283 "anyelement" "anyelement" 4 Pseudo false Pseudo;
    AnyNonArray 2776 "anynonarray" "anynonarray" 4 Pseudo false Pseudo;
    AnyRange 3831 "anyrange" "anyrange" -1 Pseudo false Pseudo;
    AnyMultirange 4537 "anymultirange" "anymultirange" -1 Pseudo false Pseudo;
    AnyCompatible 5077 "anycompatible" "anycompatible" 4 Pseudo false Pseudo;
    AnyCompatibleArray 5078 "anycompatiblearray" "anycompatiblearray" -1 Pseudo false Pseudo;
    AnyCompatibleNonArray 5079 "anycompatiblenonarray" "anycompatiblenonarray" 4 Pseudo false Pseudo;
    AnyCompatibleRange 5080 "anycompatiblerange" "anycompatiblerange" -1 Pseudo false Pseudo;
    AnyCompatibleMultirange 4538 "anycompatiblemultirange" "anycompatiblemultirange" -1 Pseudo false Pseudo;
}

/// Every built-in type.
pub static TYPES: &[TypeInfo] = ALL;

/// Maps an OID to its index in `TYPES` plus 1, or to 0 if no built-in type has that OID.
static INDEX_BY_OID: [u8; 16_384] = {
    let mut indexes = [0; 16_384];
    let mut i = 0;
    while i < ALL.len() {
        assert!(i < 255, "type index must fit in a byte");
        indexes[ALL[i].kind.oid() as usize] = i as u8 + 1;
        i += 1;
    }
    indexes
};

/// Shared descriptors for user-defined types, one per representation.
static ENUM: TypeInfo = user_type_info(Repr::Enum, 4, Category::Enum);
static COMPOSITE: TypeInfo = user_type_info(Repr::Record, -1, Category::Composite);
static RANGE: TypeInfo = user_type_info(Repr::Range, -1, Category::Range);
static MULTIRANGE: TypeInfo = user_type_info(Repr::Multirange, -1, Category::Range);
static ARRAY: TypeInfo = user_type_info(Repr::Array, -1, Category::Array);

/// The descriptor of all collated types.
static COLLATED: TypeInfo = TypeInfo {
    name: "text",
    display: "text",
    text_type: Some(&crate::collation::FUNCTIONS),
    ..user_type_info(Repr::FoldedText, -1, Category::String)
};

const fn user_type_info(repr: Repr, length: i16, category: Category) -> TypeInfo {
    let kind = TypeKind::scalar(0, 0, repr);
    TypeInfo { kind, name: "???", display: "???", length, category, preferred: false, text_type: None }
}

impl TypeKind {
    fn builtin(oid: u32) -> Option<&'static TypeInfo> {
        let index = *INDEX_BY_OID.get(oid as usize)?;
        TYPES.get(usize::from(index).checked_sub(1)?)
    }

    /// Returns the built-in type with this OID.
    pub fn from_oid(oid: u32) -> Option<TypeKind> {
        TypeKind::builtin(oid).map(|info| info.kind)
    }

    /// Returns the properties that are known without the catalog. For a user-defined type, the
    /// names are placeholders.
    pub fn info(self) -> &'static TypeInfo {
        TypeKind::builtin(self.oid()).unwrap_or(match self.repr() {
            Repr::Enum => &ENUM,
            Repr::FoldedText => &COLLATED,
            Repr::Array => &ARRAY,
            Repr::Range => &RANGE,
            Repr::Multirange => &MULTIRANGE,
            _ => &COMPOSITE,
        })
    }

    /// Returns the functions of a type with [`Repr::FoldedText`] or [`Repr::CanonicalText`]. Panics
    /// for other types.
    pub fn text_type(self) -> &'static TextType {
        self.info().text_type.expect("types with this representation define their functions")
    }

    /// `pg_type.typname` of a built-in type.
    pub fn name(self) -> &'static str {
        self.info().name
    }

    /// Category for overload resolution.
    pub fn category(self) -> Category {
        self.info().category
    }

    /// Whether the type is preferred in its category.
    pub fn is_preferred(self) -> bool {
        self.info().preferred
    }

    /// Returns true for pseudo-types, including `unknown` and `record[]`.
    pub fn is_pseudo(self) -> bool {
        matches!(self.category(), Category::Pseudo | Category::Unknown) || self == TypeKind::RecordArray
    }

    /// Returns true for pseudo-types that match other types in function signatures.
    pub fn is_polymorphic(self) -> bool {
        matches!(
            self,
            TypeKind::Any
                | TypeKind::AnyArray
                | TypeKind::AnyElement
                | TypeKind::AnyNonArray
                | TypeKind::AnyEnum
                | TypeKind::AnyRange
                | TypeKind::AnyMultirange
                | TypeKind::AnyCompatible
                | TypeKind::AnyCompatibleArray
                | TypeKind::AnyCompatibleNonArray
                | TypeKind::AnyCompatibleRange
                | TypeKind::AnyCompatibleMultirange
                | TypeKind::Record
        )
    }

    /// Returns true for types that PostgreSQL provides through an extension. These can be in any
    /// schema.
    pub fn is_extension(self) -> bool {
        matches!(self.oid(), 16_100..16_384)
    }

    /// Returns the name of the extension that provides this type or its element type.
    pub fn extension(self) -> Option<&'static str> {
        let base = self.element().unwrap_or(self);
        self.is_extension().then(|| match base {
            TypeKind::HalfVec | TypeKind::SparseVec => "vector",
            TypeKind::Lquery | TypeKind::Ltxtquery => "ltree",
            TypeKind::QueryInt => "intarray",
            _ if base.is_spatial() => spatial::EXTENSION,
            _ => base.name(),
        })
    }

    /// Whether values can be sorted and hashed by [`crate::compare`] and [`crate::hash`].
    pub fn is_ordered(self) -> bool {
        !matches!(self.category(), Category::Pseudo | Category::Geometric)
            && !matches!(
                self,
                TypeKind::Json
                    | TypeKind::Xml
                    | TypeKind::JsonPath
                    | TypeKind::Lquery
                    | TypeKind::Ltxtquery
                    | TypeKind::QueryInt
                    | TypeKind::Box2d
                    | TypeKind::Box3d
                    | TypeKind::Spheroid
                    | TypeKind::Aclitem
                    | TypeKind::Xid
                    | TypeKind::Cid
                    | TypeKind::PgSnapshot
                    | TypeKind::TxidSnapshot
                    | TypeKind::Unknown
            )
    }
}
