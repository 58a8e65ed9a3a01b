//! PostgreSQL-compatible hash functions. Applications use them for advisory lock keys and for
//! partitioning data, so the results must match PostgreSQL's.
//!
//! Bytes are hashed with Bob Jenkins' lookup3, using PostgreSQL's initial state. Each function has
//! a 32-bit form and an extended, seeded 64-bit form. With seed 0, the low 32 bits of the extended
//! hash equal the 32-bit hash.

use cairn_sql_types::builtin::*;
use cairn_sql_types::jsonb::{JsonbRef, JsonbValue};
use cairn_sql_types::lookup3::{Seed, hash_bytes, hash_u32};
use cairn_sql_types::numeric::{Numeric as Num, write_binary};
use cairn_sql_types::order::comparison_text;
use cairn_sql_types::range::Range;
use cairn_sql_types::{Datum, Repr, TypeKind};

use super::args::int8;
use super::{Body, Builtin};

/// Hashes a 64-bit integer so that equal integers of all widths have the same hash.
fn hash_int8(value: i64, seed: Seed) -> u64 {
    let high = (value >> 32) as u32;
    hash_u32(value as u32 ^ if value >= 0 { high } else { !high }, seed)
}

fn hash_float8(value: f64, seed: Seed) -> u64 {
    let value = if value.is_nan() { f64::NAN } else { value };
    if value == 0.0 { seed.unwrap_or(0) } else { hash_bytes(&value.to_le_bytes(), seed) }
}

/// Hashes the base-10,000 digits, without leading and trailing zeros, and XORs in the weight.
fn hash_numeric(value: &Num, seed: Seed) -> u64 {
    if !matches!(value, Num::Finite(_)) {
        return seed.unwrap_or(0);
    }
    let mut binary = Vec::new();
    write_binary(value, &mut binary);
    let weight = i16::from_be_bytes([binary[2], binary[3]]);
    let digits: Vec<[u8; 2]> = binary[8..].chunks_exact(2).map(|digit| [digit[1], digit[0]]).collect();
    let Some(first) = digits.iter().position(|digit| *digit != [0, 0]) else {
        return seed.unwrap_or(0).wrapping_sub(1) & if seed.is_some() { u64::MAX } else { u32::MAX.into() };
    };
    let last = digits.iter().rposition(|digit| *digit != [0, 0]).expect("a nonzero digit was found above");
    let weight = i64::from(weight) - first as i64;
    let hash = hash_bytes(digits[first..=last].as_flattened(), seed) ^ weight as u64;
    if seed.is_some() { hash } else { hash & u64::from(u32::MAX) }
}

/// Rotates each 32-bit half left by one bit.
fn rotate_halves(hash: u64) -> u64 {
    hash << 1 & 0xffff_fffe_ffff_fffe | hash >> 31 & 0x1_0000_0001
}

fn hash_jsonb(node: JsonbRef<'_>, seed: Seed) -> u64 {
    const ARRAY: u64 = 0x4000_0000_4000_0000;
    const OBJECT: u64 = 0x2000_0000_2000_0000;
    fn add(node: JsonbRef<'_>, seed: Seed, hash: &mut u64) {
        let leaf = match node.value() {
            JsonbValue::Array(array) => {
                *hash ^= ARRAY;
                return array.iter().for_each(|item| add(item, seed, hash));
            }
            JsonbValue::Object(object) => {
                *hash ^= OBJECT;
                for (key, value) in object.iter() {
                    *hash = rotate_halves(*hash) ^ hash_bytes(key.as_bytes(), seed);
                    add(value, seed, hash);
                }
                return;
            }
            JsonbValue::Null => seed.unwrap_or(0).wrapping_add(1),
            JsonbValue::String(text) => hash_bytes(text.as_bytes(), seed),
            JsonbValue::Number(number) => hash_numeric(&number.to_numeric(), seed),
            JsonbValue::Bool(value) => match seed {
                None | Some(0) => {
                    if value {
                        2
                    } else {
                        4
                    }
                }
                Some(_) => hash_u32(value.into(), seed),
            },
        };
        *hash = rotate_halves(*hash) ^ leaf;
    }
    // A top-level scalar is hashed as a one-element array.
    let mut hash = if node.is_scalar() { ARRAY } else { 0 };
    add(node, seed, &mut hash);
    hash
}

fn hash_range(range: &Range, seed: Seed) -> u64 {
    let Some((lower, upper)) = &range.bounds else { return rotate_halves(hash_u32(1, seed)) };
    let flags = [
        (lower.is_inclusive, 2),
        (upper.is_inclusive, 4),
        (lower.value.is_none(), 8),
        (upper.value.is_none(), 16),
    ];
    let flags = flags.iter().filter(|(holds, _)| *holds).map(|(_, flag)| flag).sum();
    let end = |value: &Option<Datum>| value.as_ref().map_or(0, |value| hash(value, range.subtype, seed));
    rotate_halves(hash_u32(flags, seed) ^ end(&lower.value)) ^ end(&upper.value)
}

/// Combines element hashes as `hash * 31 + element`, beginning with `start`.
fn combine_hashes(start: u64, parts: impl Iterator<Item = u64>) -> u64 {
    parts.fold(start, |hash, part| (hash << 5).wrapping_sub(hash).wrapping_add(part))
}

/// Returns the hash that PostgreSQL's hash function for type `kind` computes. `seed` selects the
/// extended form.
pub fn hash(value: &Datum, kind: TypeKind, seed: Seed) -> u64 {
    let hash = match value {
        Datum::Null => 0,
        Datum::Bool(v) => hash_u32((*v).into(), seed),
        Datum::Char(v) => hash_u32(i32::from(*v as i8) as u32, seed),
        Datum::Int2(v) => hash_u32(i32::from(*v) as u32, seed),
        Datum::Int4(v) | Datum::Date(v) => hash_u32(*v as u32, seed),
        Datum::Oid(v) => hash_u32(*v, seed),
        Datum::Enum(v) => hash_int8(*v, seed),
        Datum::Int8(v) if kind == TypeKind::MacAddr8 => {
            hash_bytes(&cairn_sql_types::packed64::to_unsigned(*v).to_be_bytes(), seed)
        }
        Datum::Int8(v) if kind.repr() == Repr::Packed64 && kind != TypeKind::Money => {
            hash_int8(cairn_sql_types::packed64::to_unsigned(*v) as i64, seed)
        }
        Datum::Int8(v) | Datum::Time(v) | Datum::Timestamp(v) => hash_int8(*v, seed),
        Datum::TimeTz(time, west) => hash_int8(*time, seed) ^ hash_u32(*west as u32, seed),
        Datum::Interval(v) => hash_int8(v.span() as i64, seed),
        Datum::Float4(v) => hash_float8((*v).into(), seed),
        Datum::Float8(v) => hash_float8(*v, seed),
        Datum::Numeric(v) => hash_numeric(v, seed),
        Datum::Text(v) if kind == TypeKind::Ltree => cairn_sql_types::ltree::hash(v, seed),
        Datum::Text(v) => hash_bytes(comparison_text(v, kind).as_bytes(), seed),
        Datum::TsVector(v) => hash_bytes(v.to_text().as_bytes(), seed),
        Datum::Bytea(v) => hash_bytes(v, seed),
        Datum::Uuid(v) => hash_bytes(v, seed),
        Datum::MacAddr(v) => hash_bytes(v, seed),
        Datum::Inet(v) => {
            let mut bytes = Vec::new();
            v.write_binary(false, &mut bytes);
            bytes.drain(2..4);
            hash_bytes(&bytes, seed)
        }
        Datum::Bits(v) => hash_bytes(&v.bytes, seed),
        Datum::Vector(v) => {
            combine_hashes(1, v.values().iter().map(|value| hash_float8((*value).into(), seed)))
        }
        Datum::Geometry(v) => {
            v.iter().fold(0, |hash, number| rotate_halves(hash) ^ hash_float8(*number, seed))
        }
        Datum::Jsonb(v) => hash_jsonb(v.root(), seed),
        Datum::Range(v) => hash_range(v, seed),
        Datum::Multirange(v) => combine_hashes(1, v.ranges.iter().map(|range| hash_range(range, seed))),
        Datum::Array(v) if kind == TypeKind::OidVector => {
            let oids: Vec<u8> =
                v.items.iter().flat_map(|item| (item.as_i64().unwrap_or(0) as u32).to_le_bytes()).collect();
            hash_bytes(&oids, seed)
        }
        Datum::Array(v) => combine_hashes(1, v.items.iter().map(|item| hash(item, v.element, seed))),
        Datum::Record(v) => combine_hashes(0, v.fields.iter().map(|(kind, field)| hash(field, *kind, seed))),
    };
    if seed.is_some() { hash } else { hash & u64::from(u32::MAX) }
}

macro_rules! hashes {
    ($($kind:ident $name:literal $extended:literal;)*) => {
        static FUNCTIONS: &[Builtin] = &[$(
            Builtin::new($name, &[$kind], Int4, Body::Typed(|_, types, a| {
                Ok(Datum::Int4(hash(&a[0], types[0].kind, None) as i32))
            })),
            Builtin::new(concat!($name, $extended), &[$kind, Int8], Int8, Body::Typed(|_, types, a| {
                Ok(Datum::Int8(hash(&a[0], types[0].kind, Some(int8(&a[1]) as u64)) as i64))
            })),
        )*];
    };
}

hashes! {
    InternalChar "hashchar" "extended";
    Int2 "hashint2" "extended";
    Int4 "hashint4" "extended";
    Int8 "hashint8" "extended";
    Float4 "hashfloat4" "extended";
    Float8 "hashfloat8" "extended";
    Oid "hashoid" "extended";
    OidVector "hashoidvector" "extended";
    Text "hashtext" "extended";
    Name "hashname" "extended";
    Bpchar "hashbpchar" "extended";
    Inet "hashinet" "extended";
    MacAddr "hashmacaddr" "extended";
    MacAddr8 "hashmacaddr8" "extended";
    Tid "hashtid" "extended";
    AnyEnum "hashenum" "extended";
    Numeric "hash_numeric" "_extended";
    AnyArray "hash_array" "_extended";
    AnyRange "hash_range" "_extended";
    AnyMultirange "hash_multirange" "_extended";
    Record "hash_record" "_extended";
    Time "time_hash" "_extended";
    TimeTz "timetz_hash" "_extended";
    Timestamp "timestamp_hash" "_extended";
    Interval "interval_hash" "_extended";
    Uuid "uuid_hash" "_extended";
    PgLsn "pg_lsn_hash" "_extended";
    Jsonb "jsonb_hash" "_extended";
    Citext "citext_hash" "_extended";
    Hstore "hstore_hash" "_extended";
    Ltree "hash_ltree" "_extended";
}

pub(super) static LISTS: &[&[Builtin]] = &[FUNCTIONS];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hashes_match_postgresql() {
        let text = |text: &str| hash(&Datum::text(text), Text, None) as u32 as i32;
        let expected = (-1_477_818_771, -785_388_649, -503_982_153);
        assert_eq!((text(""), text("abc"), text("a longer text than a dozen")), expected);
        assert_eq!(hash(&Datum::Int4(1), Int4, None) as u32 as i32, -1_905_060_026);
        assert_eq!(hash(&Datum::Int4(1), Int4, Some(7)) as i64, -6_563_890_024_097_284_161);
        let number = |number: i64| hash(&Datum::numeric(Num::from(number)), Numeric, None) as u32 as i32;
        assert_eq!((number(123_450_000), number(0)), (1_564_532_203, -1));
        let array = Datum::array(Int4, vec![Datum::Int4(1), Datum::Int4(2)]);
        assert_eq!(hash(&array, Int4Array, None) as u32 as i32, -2_087_800_271);
    }
}
