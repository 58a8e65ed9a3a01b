//! The built-in operator classes, with PostgreSQL's names and OIDs.

use super::{IndexColumn, IndexMethod, TableDesc};
use crate::types::{Repr, Type, TypeKind};

/// An operator class: its OID and name, those of its family, the type that it is for, whether it is that type's default, and
/// what type the keys have, if another one.
pub struct Class(pub u32, pub &'static str, pub u32, pub &'static str, pub u32, pub bool, pub u32);

static ORDERED: &[Class] = &[
    Class(1978, "int4_ops", 1976, "integer_ops", 23, true, 0),
    Class(1979, "int2_ops", 1976, "integer_ops", 21, true, 0),
    Class(1981, "oid_ops", 1989, "oid_ops", 26, true, 0),
    Class(3122, "date_ops", 434, "datetime_ops", 1082, true, 0),
    Class(3123, "float8_ops", 1970, "float_ops", 701, true, 0),
    Class(3124, "int8_ops", 1976, "integer_ops", 20, true, 0),
    Class(3125, "numeric_ops", 1988, "numeric_ops", 1700, true, 0),
    Class(3126, "text_ops", 1994, "text_ops", 25, true, 0),
    Class(3127, "timestamptz_ops", 434, "datetime_ops", 1184, true, 0),
    Class(3128, "timestamp_ops", 434, "datetime_ops", 1114, true, 0),
    Class(4217, "text_pattern_ops", 2095, "text_pattern_ops", 25, false, 0),
    Class(4218, "varchar_pattern_ops", 2095, "text_pattern_ops", 25, false, 0),
    Class(4219, "bpchar_pattern_ops", 2097, "bpchar_pattern_ops", 1042, false, 0),
    Class(10000, "array_ops", 397, "array_ops", 2277, true, 0),
    Class(10002, "bit_ops", 423, "bit_ops", 1560, true, 0),
    Class(10003, "bool_ops", 424, "bool_ops", 16, true, 0),
    Class(10004, "bpchar_ops", 426, "bpchar_ops", 1042, true, 0),
    Class(10006, "bytea_ops", 428, "bytea_ops", 17, true, 0),
    Class(10007, "char_ops", 429, "char_ops", 18, true, 0),
    Class(10009, "cidr_ops", 1974, "network_ops", 869, false, 0),
    Class(10012, "float4_ops", 1970, "float_ops", 700, true, 0),
    Class(10015, "inet_ops", 1974, "network_ops", 869, true, 0),
    Class(10022, "interval_ops", 1982, "interval_ops", 1186, true, 0),
    Class(10024, "macaddr_ops", 1984, "macaddr_ops", 829, true, 0),
    Class(10026, "macaddr8_ops", 3371, "macaddr8_ops", 774, true, 0),
    Class(10028, "name_ops", 1994, "text_ops", 19, true, 2275),
    Class(10032, "oidvector_ops", 1991, "oidvector_ops", 30, true, 0),
    Class(10034, "record_ops", 2994, "record_ops", 2249, true, 0),
    Class(10036, "record_image_ops", 3194, "record_image_ops", 2249, false, 0),
    Class(10038, "time_ops", 1996, "time_ops", 1083, true, 0),
    Class(10041, "timetz_ops", 2000, "timetz_ops", 1266, true, 0),
    Class(10043, "varbit_ops", 2002, "varbit_ops", 1562, true, 0),
    Class(10044, "varchar_ops", 1994, "text_ops", 25, false, 0),
    Class(10047, "money_ops", 2099, "money_ops", 790, true, 0),
    Class(10050, "tid_ops", 2789, "tid_ops", 27, true, 0),
    Class(10053, "xid8_ops", 5067, "xid8_ops", 5069, true, 0),
    Class(10065, "uuid_ops", 2968, "uuid_ops", 2950, true, 0),
    Class(10067, "pg_lsn_ops", 3253, "pg_lsn_ops", 3220, true, 0),
    Class(10069, "enum_ops", 3522, "enum_ops", 3500, true, 0),
    Class(10071, "tsvector_ops", 3626, "tsvector_ops", 3614, true, 0),
    Class(10074, "tsquery_ops", 3683, "tsquery_ops", 3615, true, 0),
    Class(10076, "range_ops", 3901, "range_ops", 3831, true, 0),
    Class(10080, "multirange_ops", 4199, "multirange_ops", 4537, true, 0),
    Class(10088, "jsonb_ops", 4033, "jsonb_ops", 3802, true, 0),
    Class(13806, "citext_ops", 13807, "citext_ops", 16100, true, 0),
    Class(13808, "btree_hstore_ops", 13809, "btree_hstore_ops", 16102, true, 0),
];

static HASHED: &[Class] = &[
    Class(10001, "array_ops", 627, "array_ops", 2277, true, 0),
    Class(10005, "bpchar_ops", 427, "bpchar_ops", 1042, true, 0),
    Class(10008, "char_ops", 431, "char_ops", 18, true, 0),
    Class(10010, "cidr_ops", 1975, "network_ops", 869, false, 0),
    Class(10011, "date_ops", 435, "date_ops", 1082, true, 0),
    Class(10013, "float4_ops", 1971, "float_ops", 700, true, 0),
    Class(10014, "float8_ops", 1971, "float_ops", 701, true, 0),
    Class(10016, "inet_ops", 1975, "network_ops", 869, true, 0),
    Class(10019, "int2_ops", 1977, "integer_ops", 21, true, 0),
    Class(10020, "int4_ops", 1977, "integer_ops", 23, true, 0),
    Class(10021, "int8_ops", 1977, "integer_ops", 20, true, 0),
    Class(10023, "interval_ops", 1983, "interval_ops", 1186, true, 0),
    Class(10025, "macaddr_ops", 1985, "macaddr_ops", 829, true, 0),
    Class(10027, "macaddr8_ops", 3372, "macaddr8_ops", 774, true, 0),
    Class(10029, "name_ops", 1995, "text_ops", 19, true, 0),
    Class(10030, "numeric_ops", 1998, "numeric_ops", 1700, true, 0),
    Class(10031, "oid_ops", 1990, "oid_ops", 26, true, 0),
    Class(10033, "oidvector_ops", 1992, "oidvector_ops", 30, true, 0),
    Class(10035, "record_ops", 6194, "record_ops", 2249, true, 0),
    Class(10037, "text_ops", 1995, "text_ops", 25, true, 0),
    Class(10039, "time_ops", 1997, "time_ops", 1083, true, 0),
    Class(10040, "timestamptz_ops", 1999, "timestamptz_ops", 1184, true, 0),
    Class(10042, "timetz_ops", 2001, "timetz_ops", 1266, true, 0),
    Class(10045, "varchar_ops", 1995, "text_ops", 25, false, 0),
    Class(10046, "timestamp_ops", 2040, "timestamp_ops", 1114, true, 0),
    Class(10048, "bool_ops", 2222, "bool_ops", 16, true, 0),
    Class(10049, "bytea_ops", 2223, "bytea_ops", 17, true, 0),
    Class(10051, "xid_ops", 2225, "xid_ops", 28, true, 0),
    Class(10052, "xid8_ops", 5032, "xid8_ops", 5069, true, 0),
    Class(10054, "cid_ops", 2226, "cid_ops", 29, true, 0),
    Class(10055, "tid_ops", 2227, "tid_ops", 27, true, 0),
    Class(10056, "text_pattern_ops", 2229, "text_pattern_ops", 25, false, 0),
    Class(10057, "varchar_pattern_ops", 2229, "text_pattern_ops", 25, false, 0),
    Class(10058, "bpchar_pattern_ops", 2231, "bpchar_pattern_ops", 1042, false, 0),
    Class(10059, "aclitem_ops", 2235, "aclitem_ops", 1033, true, 0),
    Class(10066, "uuid_ops", 2969, "uuid_ops", 2950, true, 0),
    Class(10068, "pg_lsn_ops", 3254, "pg_lsn_ops", 3220, true, 0),
    Class(10070, "enum_ops", 3523, "enum_ops", 3500, true, 0),
    Class(10077, "range_ops", 3903, "range_ops", 3831, true, 0),
    Class(10081, "multirange_ops", 4225, "multirange_ops", 4537, true, 0),
    Class(10089, "jsonb_ops", 4034, "jsonb_ops", 3802, true, 0),
    Class(13810, "citext_ops", 13811, "citext_ops", 16100, true, 0),
    Class(13812, "hash_hstore_ops", 13813, "hash_hstore_ops", 16102, true, 0),
];

static INVERTED: &[Class] = &[
    Class(10064, "array_ops", 2745, "array_ops", 2277, true, 2283),
    Class(10073, "tsvector_ops", 3659, "tsvector_ops", 3614, true, 25),
    Class(10090, "jsonb_ops", 4036, "jsonb_ops", 3802, true, 25),
    Class(10091, "jsonb_path_ops", 4037, "jsonb_path_ops", 3802, false, 23),
    Class(13804, "gin_trgm_ops", 13805, "gin_trgm_ops", 25, false, 23),
    Class(13814, "gin_hstore_ops", 13815, "gin_hstore_ops", 16102, true, 25),
];

static GENERAL: &[Class] = &[
    Class(10017, "inet_ops", 3550, "network_ops", 869, false, 0),
    Class(10072, "tsvector_ops", 3655, "tsvector_ops", 3614, true, 3642),
    Class(10075, "tsquery_ops", 3702, "tsquery_ops", 3615, true, 20),
    Class(10078, "range_ops", 3919, "range_ops", 3831, true, 0),
    Class(10082, "multirange_ops", 6158, "multirange_ops", 4537, true, 3831),
    Class(13816, "gist_trgm_ops", 13817, "gist_trgm_ops", 25, false, 0),
    Class(13818, "gist_hstore_ops", 13819, "gist_hstore_ops", 16102, true, 0),
];

static PARTITIONED: &[Class] = &[
    Class(10018, "inet_ops", 3794, "network_ops", 869, true, 0),
    Class(10079, "range_ops", 3474, "range_ops", 3831, true, 0),
    Class(10086, "text_ops", 4017, "text_ops", 25, true, 0),
];

static RANGES: &[Class] = &[
    Class(10092, "bytea_minmax_ops", 4064, "bytea_minmax_ops", 17, true, 17),
    Class(10094, "char_minmax_ops", 4062, "char_minmax_ops", 18, true, 18),
    Class(10096, "name_minmax_ops", 4065, "name_minmax_ops", 19, true, 19),
    Class(10098, "int8_minmax_ops", 4054, "integer_minmax_ops", 20, true, 20),
    Class(10101, "int2_minmax_ops", 4054, "integer_minmax_ops", 21, true, 21),
    Class(10104, "int4_minmax_ops", 4054, "integer_minmax_ops", 23, true, 23),
    Class(10107, "text_minmax_ops", 4056, "text_minmax_ops", 25, true, 25),
    Class(10109, "oid_minmax_ops", 4068, "oid_minmax_ops", 26, true, 26),
    Class(10112, "tid_minmax_ops", 4069, "tid_minmax_ops", 27, true, 27),
    Class(10115, "float4_minmax_ops", 4070, "float_minmax_ops", 700, true, 700),
    Class(10118, "float8_minmax_ops", 4070, "float_minmax_ops", 701, true, 701),
    Class(10121, "macaddr_minmax_ops", 4074, "macaddr_minmax_ops", 829, true, 829),
    Class(10124, "macaddr8_minmax_ops", 4109, "macaddr8_minmax_ops", 774, true, 774),
    Class(10127, "inet_minmax_ops", 4075, "network_minmax_ops", 869, false, 869),
    Class(10131, "bpchar_minmax_ops", 4076, "bpchar_minmax_ops", 1042, true, 1042),
    Class(10133, "time_minmax_ops", 4077, "time_minmax_ops", 1083, true, 1083),
    Class(10136, "date_minmax_ops", 4059, "datetime_minmax_ops", 1082, true, 1082),
    Class(10139, "timestamp_minmax_ops", 4059, "datetime_minmax_ops", 1114, true, 1114),
    Class(10142, "timestamptz_minmax_ops", 4059, "datetime_minmax_ops", 1184, true, 1184),
    Class(10145, "interval_minmax_ops", 4078, "interval_minmax_ops", 1186, true, 1186),
    Class(10148, "timetz_minmax_ops", 4058, "timetz_minmax_ops", 1266, true, 1266),
    Class(10151, "bit_minmax_ops", 4079, "bit_minmax_ops", 1560, true, 1560),
    Class(10152, "varbit_minmax_ops", 4080, "varbit_minmax_ops", 1562, true, 1562),
    Class(10153, "numeric_minmax_ops", 4055, "numeric_minmax_ops", 1700, true, 1700),
    Class(10156, "uuid_minmax_ops", 4081, "uuid_minmax_ops", 2950, true, 2950),
    Class(10160, "pg_lsn_minmax_ops", 4082, "pg_lsn_minmax_ops", 3220, true, 3220),
];

/// Returns the operator classes of an access method.
pub fn classes(method: IndexMethod) -> &'static [Class] {
    match method {
        IndexMethod::BTree => ORDERED,
        IndexMethod::Hash => HASHED,
        IndexMethod::Gin => INVERTED,
        IndexMethod::Brin => RANGES,
        IndexMethod::Gist => GENERAL,
        IndexMethod::SpGist => PARTITIONED,
    }
}

/// The types for which a class may be that serves a type: itself, and what it passes for.
fn served(ty: Type) -> [u32; 2] {
    let passes = match ty.kind.repr() {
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
    [ty.kind.oid(), passes]
}

/// An operator class by name: whether it is for a type, and whether it is the one that is meant where none is named.
pub fn operator_class(method: IndexMethod, name: &str, ty: Type) -> Option<(bool, bool)> {
    let class = classes(method).iter().find(|class| class.1 == name)?;
    Some((served(ty).contains(&class.4), class.5))
}

/// OID of the operator class of a part of a key.
pub fn of_part(method: IndexMethod, part: &IndexColumn, table: &TableDesc) -> u32 {
    if let Some(name) = &part.class
        && let Some(class) = classes(method).iter().find(|class| class.1 == name)
    {
        return class.0;
    }
    of_type(method, part.ty(table))
}

/// OID of the operator class that is meant for a type where none is named; 0: there is none.
pub fn of_type(method: IndexMethod, ty: Type) -> u32 {
    let default = |ty: &u32| classes(method).iter().find(|class| class.5 && class.4 == *ty && *ty != 0);
    served(ty).iter().find_map(default).map_or(0, |class| class.0)
}
