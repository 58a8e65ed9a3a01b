//! The built-in operator classes, with PostgreSQL's names and OIDs.

use cairn_sql_types::{Repr, Type, TypeKind};

use crate::{IndexColumn, IndexMethod, TableDesc};

/// An operator class. The fields are its OID, its name, the family's OID, the family's name, the
/// input type, whether it is the default for that type, and the key type (0 if it is the input
/// type).
pub struct OpClass(pub u32, pub &'static str, pub u32, pub &'static str, pub u32, pub bool, pub u32);

static BTREE_CLASSES: &[OpClass] = &[
    OpClass(1978, "int4_ops", 1976, "integer_ops", 23, true, 0),
    OpClass(1979, "int2_ops", 1976, "integer_ops", 21, true, 0),
    OpClass(1981, "oid_ops", 1989, "oid_ops", 26, true, 0),
    OpClass(3122, "date_ops", 434, "datetime_ops", 1082, true, 0),
    OpClass(3123, "float8_ops", 1970, "float_ops", 701, true, 0),
    OpClass(3124, "int8_ops", 1976, "integer_ops", 20, true, 0),
    OpClass(3125, "numeric_ops", 1988, "numeric_ops", 1700, true, 0),
    OpClass(3126, "text_ops", 1994, "text_ops", 25, true, 0),
    OpClass(3127, "timestamptz_ops", 434, "datetime_ops", 1184, true, 0),
    OpClass(3128, "timestamp_ops", 434, "datetime_ops", 1114, true, 0),
    OpClass(4217, "text_pattern_ops", 2095, "text_pattern_ops", 25, false, 0),
    OpClass(4218, "varchar_pattern_ops", 2095, "text_pattern_ops", 25, false, 0),
    OpClass(4219, "bpchar_pattern_ops", 2097, "bpchar_pattern_ops", 1042, false, 0),
    OpClass(10000, "array_ops", 397, "array_ops", 2277, true, 0),
    OpClass(10002, "bit_ops", 423, "bit_ops", 1560, true, 0),
    OpClass(10003, "bool_ops", 424, "bool_ops", 16, true, 0),
    OpClass(10004, "bpchar_ops", 426, "bpchar_ops", 1042, true, 0),
    OpClass(10006, "bytea_ops", 428, "bytea_ops", 17, true, 0),
    OpClass(10007, "char_ops", 429, "char_ops", 18, true, 0),
    OpClass(10009, "cidr_ops", 1974, "network_ops", 869, false, 0),
    OpClass(10012, "float4_ops", 1970, "float_ops", 700, true, 0),
    OpClass(10015, "inet_ops", 1974, "network_ops", 869, true, 0),
    OpClass(10022, "interval_ops", 1982, "interval_ops", 1186, true, 0),
    OpClass(10024, "macaddr_ops", 1984, "macaddr_ops", 829, true, 0),
    OpClass(10026, "macaddr8_ops", 3371, "macaddr8_ops", 774, true, 0),
    OpClass(10028, "name_ops", 1994, "text_ops", 19, true, 2275),
    OpClass(10032, "oidvector_ops", 1991, "oidvector_ops", 30, true, 0),
    OpClass(10034, "record_ops", 2994, "record_ops", 2249, true, 0),
    OpClass(10036, "record_image_ops", 3194, "record_image_ops", 2249, false, 0),
    OpClass(10038, "time_ops", 1996, "time_ops", 1083, true, 0),
    OpClass(10041, "timetz_ops", 2000, "timetz_ops", 1266, true, 0),
    OpClass(10043, "varbit_ops", 2002, "varbit_ops", 1562, true, 0),
    OpClass(10044, "varchar_ops", 1994, "text_ops", 25, false, 0),
    OpClass(10047, "money_ops", 2099, "money_ops", 790, true, 0),
    OpClass(10050, "tid_ops", 2789, "tid_ops", 27, true, 0),
    OpClass(10053, "xid8_ops", 5067, "xid8_ops", 5069, true, 0),
    OpClass(10065, "uuid_ops", 2968, "uuid_ops", 2950, true, 0),
    OpClass(10067, "pg_lsn_ops", 3253, "pg_lsn_ops", 3220, true, 0),
    OpClass(10069, "enum_ops", 3522, "enum_ops", 3500, true, 0),
    OpClass(10071, "tsvector_ops", 3626, "tsvector_ops", 3614, true, 0),
    OpClass(10074, "tsquery_ops", 3683, "tsquery_ops", 3615, true, 0),
    OpClass(10076, "range_ops", 3901, "range_ops", 3831, true, 0),
    OpClass(10080, "multirange_ops", 4199, "multirange_ops", 4537, true, 0),
    OpClass(10088, "jsonb_ops", 4033, "jsonb_ops", 3802, true, 0),
    OpClass(13806, "citext_ops", 13807, "citext_ops", 16100, true, 0),
    OpClass(13808, "btree_hstore_ops", 13809, "btree_hstore_ops", 16102, true, 0),
    OpClass(13820, "ltree_ops", 13821, "ltree_ops", 16104, true, 0),
    OpClass(13822, "cube_ops", 13823, "cube_ops", 16112, true, 0),
    OpClass(13888, "btree_geometry_ops", 13889, "btree_geometry_ops", 16170, true, 0),
    OpClass(13890, "btree_geography_ops", 13891, "btree_geography_ops", 16172, true, 0),
    OpClass(13840, "vector_ops", 13841, "vector_ops", 16160, true, 0),
    OpClass(13842, "halfvec_ops", 13843, "halfvec_ops", 16162, true, 0),
    OpClass(13844, "sparsevec_ops", 13845, "sparsevec_ops", 16164, true, 0),
];

static HASH_CLASSES: &[OpClass] = &[
    OpClass(10001, "array_ops", 627, "array_ops", 2277, true, 0),
    OpClass(10005, "bpchar_ops", 427, "bpchar_ops", 1042, true, 0),
    OpClass(10008, "char_ops", 431, "char_ops", 18, true, 0),
    OpClass(10010, "cidr_ops", 1975, "network_ops", 869, false, 0),
    OpClass(10011, "date_ops", 435, "date_ops", 1082, true, 0),
    OpClass(10013, "float4_ops", 1971, "float_ops", 700, true, 0),
    OpClass(10014, "float8_ops", 1971, "float_ops", 701, true, 0),
    OpClass(10016, "inet_ops", 1975, "network_ops", 869, true, 0),
    OpClass(10019, "int2_ops", 1977, "integer_ops", 21, true, 0),
    OpClass(10020, "int4_ops", 1977, "integer_ops", 23, true, 0),
    OpClass(10021, "int8_ops", 1977, "integer_ops", 20, true, 0),
    OpClass(10023, "interval_ops", 1983, "interval_ops", 1186, true, 0),
    OpClass(10025, "macaddr_ops", 1985, "macaddr_ops", 829, true, 0),
    OpClass(10027, "macaddr8_ops", 3372, "macaddr8_ops", 774, true, 0),
    OpClass(10029, "name_ops", 1995, "text_ops", 19, true, 0),
    OpClass(10030, "numeric_ops", 1998, "numeric_ops", 1700, true, 0),
    OpClass(10031, "oid_ops", 1990, "oid_ops", 26, true, 0),
    OpClass(10033, "oidvector_ops", 1992, "oidvector_ops", 30, true, 0),
    OpClass(10035, "record_ops", 6194, "record_ops", 2249, true, 0),
    OpClass(10037, "text_ops", 1995, "text_ops", 25, true, 0),
    OpClass(10039, "time_ops", 1997, "time_ops", 1083, true, 0),
    OpClass(10040, "timestamptz_ops", 1999, "timestamptz_ops", 1184, true, 0),
    OpClass(10042, "timetz_ops", 2001, "timetz_ops", 1266, true, 0),
    OpClass(10045, "varchar_ops", 1995, "text_ops", 25, false, 0),
    OpClass(10046, "timestamp_ops", 2040, "timestamp_ops", 1114, true, 0),
    OpClass(10048, "bool_ops", 2222, "bool_ops", 16, true, 0),
    OpClass(10049, "bytea_ops", 2223, "bytea_ops", 17, true, 0),
    OpClass(10051, "xid_ops", 2225, "xid_ops", 28, true, 0),
    OpClass(10052, "xid8_ops", 5032, "xid8_ops", 5069, true, 0),
    OpClass(10054, "cid_ops", 2226, "cid_ops", 29, true, 0),
    OpClass(10055, "tid_ops", 2227, "tid_ops", 27, true, 0),
    OpClass(10056, "text_pattern_ops", 2229, "text_pattern_ops", 25, false, 0),
    OpClass(10057, "varchar_pattern_ops", 2229, "text_pattern_ops", 25, false, 0),
    OpClass(10058, "bpchar_pattern_ops", 2231, "bpchar_pattern_ops", 1042, false, 0),
    OpClass(10059, "aclitem_ops", 2235, "aclitem_ops", 1033, true, 0),
    OpClass(10066, "uuid_ops", 2969, "uuid_ops", 2950, true, 0),
    OpClass(10068, "pg_lsn_ops", 3254, "pg_lsn_ops", 3220, true, 0),
    OpClass(10070, "enum_ops", 3523, "enum_ops", 3500, true, 0),
    OpClass(10077, "range_ops", 3903, "range_ops", 3831, true, 0),
    OpClass(10081, "multirange_ops", 4225, "multirange_ops", 4537, true, 0),
    OpClass(10089, "jsonb_ops", 4034, "jsonb_ops", 3802, true, 0),
    OpClass(13810, "citext_ops", 13811, "citext_ops", 16100, true, 0),
    OpClass(13812, "hash_hstore_ops", 13813, "hash_hstore_ops", 16102, true, 0),
    OpClass(13892, "hash_geometry_ops", 13893, "hash_geometry_ops", 16170, true, 0),
    OpClass(13824, "hash_ltree_ops", 13825, "hash_ltree_ops", 16104, true, 0),
];

static GIN_CLASSES: &[OpClass] = &[
    OpClass(10064, "array_ops", 2745, "array_ops", 2277, true, 2283),
    OpClass(10073, "tsvector_ops", 3659, "tsvector_ops", 3614, true, 25),
    OpClass(10090, "jsonb_ops", 4036, "jsonb_ops", 3802, true, 25),
    OpClass(10091, "jsonb_path_ops", 4037, "jsonb_path_ops", 3802, false, 23),
    OpClass(13804, "gin_trgm_ops", 13805, "gin_trgm_ops", 25, false, 23),
    OpClass(13814, "gin_hstore_ops", 13815, "gin_hstore_ops", 16102, true, 25),
    OpClass(13826, "gin__int_ops", 13827, "gin__int_ops", 1007, false, 23),
];

static GIST_CLASSES: &[OpClass] = &[
    OpClass(10017, "inet_ops", 3550, "network_ops", 869, false, 0),
    OpClass(10072, "tsvector_ops", 3655, "tsvector_ops", 3614, true, 3642),
    OpClass(10075, "tsquery_ops", 3702, "tsquery_ops", 3615, true, 20),
    OpClass(10078, "range_ops", 3919, "range_ops", 3831, true, 0),
    OpClass(10082, "multirange_ops", 6158, "multirange_ops", 4537, true, 3831),
    OpClass(13816, "gist_trgm_ops", 13817, "gist_trgm_ops", 25, false, 0),
    OpClass(13818, "gist_hstore_ops", 13819, "gist_hstore_ops", 16102, true, 0),
    OpClass(13828, "gist_ltree_ops", 13829, "gist_ltree_ops", 16104, true, 0),
    OpClass(13830, "gist__ltree_ops", 13831, "gist__ltree_ops", 16105, true, 0),
    OpClass(13832, "gist__int_ops", 13833, "gist__int_ops", 1007, true, 0),
    OpClass(13834, "gist__intbig_ops", 13835, "gist__intbig_ops", 1007, false, 0),
    OpClass(13894, "gist_geometry_ops_2d", 13895, "gist_geometry_ops_2d", 16170, true, 0),
    OpClass(13896, "gist_geography_ops", 13897, "gist_geography_ops", 16172, true, 0),
    OpClass(13836, "gist_cube_ops", 13837, "gist_cube_ops", 16112, true, 0),
];

static SPGIST_CLASSES: &[OpClass] = &[
    OpClass(10018, "inet_ops", 3794, "network_ops", 869, true, 0),
    OpClass(10079, "range_ops", 3474, "range_ops", 3831, true, 0),
    OpClass(10086, "text_ops", 4017, "text_ops", 25, true, 0),
];

static BRIN_CLASSES: &[OpClass] = &[
    OpClass(10092, "bytea_minmax_ops", 4064, "bytea_minmax_ops", 17, true, 17),
    OpClass(10094, "char_minmax_ops", 4062, "char_minmax_ops", 18, true, 18),
    OpClass(10096, "name_minmax_ops", 4065, "name_minmax_ops", 19, true, 19),
    OpClass(10098, "int8_minmax_ops", 4054, "integer_minmax_ops", 20, true, 20),
    OpClass(10101, "int2_minmax_ops", 4054, "integer_minmax_ops", 21, true, 21),
    OpClass(10104, "int4_minmax_ops", 4054, "integer_minmax_ops", 23, true, 23),
    OpClass(10107, "text_minmax_ops", 4056, "text_minmax_ops", 25, true, 25),
    OpClass(10109, "oid_minmax_ops", 4068, "oid_minmax_ops", 26, true, 26),
    OpClass(10112, "tid_minmax_ops", 4069, "tid_minmax_ops", 27, true, 27),
    OpClass(10115, "float4_minmax_ops", 4070, "float_minmax_ops", 700, true, 700),
    OpClass(10118, "float8_minmax_ops", 4070, "float_minmax_ops", 701, true, 701),
    OpClass(10121, "macaddr_minmax_ops", 4074, "macaddr_minmax_ops", 829, true, 829),
    OpClass(10124, "macaddr8_minmax_ops", 4109, "macaddr8_minmax_ops", 774, true, 774),
    OpClass(10127, "inet_minmax_ops", 4075, "network_minmax_ops", 869, false, 869),
    OpClass(10131, "bpchar_minmax_ops", 4076, "bpchar_minmax_ops", 1042, true, 1042),
    OpClass(10133, "time_minmax_ops", 4077, "time_minmax_ops", 1083, true, 1083),
    OpClass(10136, "date_minmax_ops", 4059, "datetime_minmax_ops", 1082, true, 1082),
    OpClass(10139, "timestamp_minmax_ops", 4059, "datetime_minmax_ops", 1114, true, 1114),
    OpClass(10142, "timestamptz_minmax_ops", 4059, "datetime_minmax_ops", 1184, true, 1184),
    OpClass(10145, "interval_minmax_ops", 4078, "interval_minmax_ops", 1186, true, 1186),
    OpClass(10148, "timetz_minmax_ops", 4058, "timetz_minmax_ops", 1266, true, 1266),
    OpClass(10151, "bit_minmax_ops", 4079, "bit_minmax_ops", 1560, true, 1560),
    OpClass(10152, "varbit_minmax_ops", 4080, "varbit_minmax_ops", 1562, true, 1562),
    OpClass(10153, "numeric_minmax_ops", 4055, "numeric_minmax_ops", 1700, true, 1700),
    OpClass(10156, "uuid_minmax_ops", 4081, "uuid_minmax_ops", 2950, true, 2950),
    OpClass(10160, "pg_lsn_minmax_ops", 4082, "pg_lsn_minmax_ops", 3220, true, 3220),
];

static HNSW_CLASSES: &[OpClass] = &[
    OpClass(13846, "vector_l2_ops", 13847, "vector_l2_ops", 16160, false, 0),
    OpClass(13848, "vector_ip_ops", 13849, "vector_ip_ops", 16160, false, 0),
    OpClass(13850, "vector_cosine_ops", 13851, "vector_cosine_ops", 16160, false, 0),
    OpClass(13852, "vector_l1_ops", 13853, "vector_l1_ops", 16160, false, 0),
    OpClass(13854, "halfvec_l2_ops", 13855, "halfvec_l2_ops", 16162, false, 0),
    OpClass(13856, "halfvec_ip_ops", 13857, "halfvec_ip_ops", 16162, false, 0),
    OpClass(13858, "halfvec_cosine_ops", 13859, "halfvec_cosine_ops", 16162, false, 0),
    OpClass(13860, "halfvec_l1_ops", 13861, "halfvec_l1_ops", 16162, false, 0),
    OpClass(13862, "sparsevec_l2_ops", 13863, "sparsevec_l2_ops", 16164, false, 0),
    OpClass(13864, "sparsevec_ip_ops", 13865, "sparsevec_ip_ops", 16164, false, 0),
    OpClass(13866, "sparsevec_cosine_ops", 13867, "sparsevec_cosine_ops", 16164, false, 0),
    OpClass(13868, "sparsevec_l1_ops", 13869, "sparsevec_l1_ops", 16164, false, 0),
    OpClass(13870, "bit_hamming_ops", 13871, "bit_hamming_ops", 1560, false, 0),
    OpClass(13872, "bit_jaccard_ops", 13873, "bit_jaccard_ops", 1560, false, 0),
];

static IVFFLAT_CLASSES: &[OpClass] = &[
    OpClass(13874, "vector_l2_ops", 13875, "vector_l2_ops", 16160, true, 0),
    OpClass(13876, "vector_ip_ops", 13877, "vector_ip_ops", 16160, false, 0),
    OpClass(13878, "vector_cosine_ops", 13879, "vector_cosine_ops", 16160, false, 0),
    OpClass(13880, "halfvec_l2_ops", 13881, "halfvec_l2_ops", 16162, false, 0),
    OpClass(13882, "halfvec_ip_ops", 13883, "halfvec_ip_ops", 16162, false, 0),
    OpClass(13884, "halfvec_cosine_ops", 13885, "halfvec_cosine_ops", 16162, false, 0),
    OpClass(13886, "bit_hamming_ops", 13887, "bit_hamming_ops", 1560, false, 0),
];

/// Returns the operator classes of an access method.
pub fn classes(method: IndexMethod) -> &'static [OpClass] {
    match method {
        IndexMethod::BTree => BTREE_CLASSES,
        IndexMethod::Hash => HASH_CLASSES,
        IndexMethod::Gin => GIN_CLASSES,
        IndexMethod::Brin => BRIN_CLASSES,
        IndexMethod::Gist => GIST_CLASSES,
        IndexMethod::SpGist => SPGIST_CLASSES,
        IndexMethod::Hnsw => HNSW_CLASSES,
        IndexMethod::IvfFlat => IVFFLAT_CLASSES,
    }
}

/// Returns the extension in whose schema an index definition finds an operator class.
pub fn extension_of_class(name: &str) -> Option<&'static str> {
    if name.ends_with("_trgm_ops") {
        return Some("pg_trgm");
    }
    if name.contains("__int") {
        return Some("intarray");
    }
    let by_type = || TypeKind::from_oid(GIST_CLASSES.iter().find(|class| class.1 == name)?.4)?.extension();
    HNSW_CLASSES.iter().any(|class| class.1 == name).then_some("vector").or_else(by_type)
}

/// Returns the input types whose operator classes apply to `ty`: the type itself, and a polymorphic
/// or binary-coercible type (0 if there is none).
fn input_types(ty: Type) -> [u32; 2] {
    let coerced = match ty.kind.repr() {
        _ if ty.kind.is_array() => TypeKind::AnyArray.oid(),
        Repr::Enum => TypeKind::AnyEnum.oid(),
        Repr::Record => TypeKind::Record.oid(),
        Repr::Range => TypeKind::AnyRange.oid(),
        Repr::Multirange => TypeKind::AnyMultirange.oid(),
        _ => match ty.kind {
            TypeKind::Varchar => TypeKind::Text.oid(),
            TypeKind::Cidr => TypeKind::Inet.oid(),
            _ => 0,
        },
    };
    [ty.kind.oid(), coerced]
}

/// Looks up an operator class by name. Returns whether it accepts `ty`, and whether it is the
/// default for its input type.
pub fn operator_class(method: IndexMethod, name: &str, ty: Type) -> Option<(bool, bool)> {
    let class = classes(method).iter().find(|class| class.1 == name)?;
    Some((input_types(ty).contains(&class.4), class.5))
}

/// Returns the OID of a key column's operator class.
pub fn opclass_of_column(method: IndexMethod, part: &IndexColumn, table: &TableDesc) -> u32 {
    if let Some(name) = &part.opclass
        && let Some(class) = classes(method).iter().find(|class| class.1 == name)
    {
        return class.0;
    }
    default_opclass(method, part.ty(table))
}

/// Returns the name of a type's default operator class.
pub fn default_opclass_name(method: IndexMethod, ty: Type) -> Option<&'static str> {
    let oid = default_opclass(method, ty);
    classes(method).iter().find(|class| class.0 == oid).map(|class| class.1)
}

/// Returns the OID of a type's default operator class, or 0 if there is none.
pub fn default_opclass(method: IndexMethod, ty: Type) -> u32 {
    let default = |ty: &u32| classes(method).iter().find(|class| class.5 && class.4 == *ty && *ty != 0);
    input_types(ty).iter().find_map(default).map_or(0, |class| class.0)
}
