//! Property tests of value ordering, hashing and key encoding, and of merging partial aggregates.

use cairn_kv::encoding::Direction;
use cairn_sql_catalog::rowenc::inverted::{SearchStrategy, TermKind, TermSearch, extract_terms};
use cairn_sql_catalog::rowenc::value::{decode_datum, encode_datum};
use cairn_sql_expr::EvalContext;
use cairn_sql_expr::func::aggregate::{Aggregate, AggregateKind};
use cairn_sql_expr::func::all_aggregates;
use cairn_sql_types::batch::Column;
use cairn_sql_types::jsonb::contains;
use cairn_sql_types::key::{key_is_exact, put_key, take_key};
use cairn_sql_types::{
    Datum, Interval, Repr, TextContext, Type, TypeKind, compare, hash, numeric, parse_text, read_binary,
    text_of, write_binary,
};
use proptest::prelude::*;

fn numeric_value() -> impl Strategy<Value = Datum> {
    let text = prop_oneof![
        Just("NaN".to_owned()),
        Just("Infinity".to_owned()),
        Just("-Infinity".to_owned()),
        "-?[0-9]{1,3}(\\.[0-9]{0,3})?0*",
        "-?[0-9]{1,25}e-?[0-9]",
    ];
    text.prop_map(|t| Datum::numeric(numeric::parse(&t).unwrap().unwrap()))
}

/// Generates values of type `kind` from a narrow range, so that equal values occur.
fn values(kind: TypeKind) -> BoxedStrategy<Datum> {
    match kind {
        TypeKind::Bool => any::<bool>().prop_map(Datum::Bool).boxed(),
        TypeKind::Int2 => any::<i16>().prop_map(Datum::Int2).boxed(),
        TypeKind::Int4 => prop_oneof![any::<i32>(), -3..3].prop_map(Datum::Int4).boxed(),
        TypeKind::Int8 => prop_oneof![any::<i64>(), -300..300i64].prop_map(Datum::Int8).boxed(),
        TypeKind::Float4 => any::<f32>().prop_map(Datum::Float4).boxed(),
        TypeKind::Float8 => {
            prop_oneof![any::<f64>(), Just(0.0), Just(-0.0), Just(f64::NAN)].prop_map(Datum::Float8).boxed()
        }
        TypeKind::Numeric => numeric_value().boxed(),
        TypeKind::Text => "[a\u{0}é]{0,3}".prop_map(Datum::text).boxed(),
        TypeKind::Bpchar => "[a ]{0,4}".prop_map(Datum::text).boxed(),
        TypeKind::Citext => "[aAéÉ]{0,3}".prop_map(Datum::text).boxed(),
        TypeKind::Bytea => proptest::collection::vec(prop_oneof![Just(0u8), Just(255), any::<u8>()], 0..4)
            .prop_map(|b| Datum::Bytea(b.into()))
            .boxed(),
        TypeKind::Date => any::<i32>().prop_map(Datum::Date).boxed(),
        TypeKind::Timestamp => any::<i64>().prop_map(Datum::Timestamp).boxed(),
        TypeKind::Interval => (-3..3i32, -40..40i32, -90_000_000_000..90_000_000_000i64)
            .prop_map(|(months, days, micros)| Datum::Interval(Interval { months, days, micros }))
            .boxed(),
        TypeKind::Uuid => any::<[u8; 16]>().prop_map(Datum::Uuid).boxed(),
        TypeKind::Oid => any::<u32>().prop_map(Datum::Oid).boxed(),
        TypeKind::Int4Array => {
            let item = prop_oneof![Just(Datum::Null), (-2..2i32).prop_map(Datum::Int4)];
            proptest::collection::vec(item, 0..3).prop_map(|i| Datum::array(TypeKind::Int4, i)).boxed()
        }
        TypeKind::Jsonb => json().prop_map(move |text| parse_value(&text, kind)).boxed(),
        TypeKind::Inet => {
            prop_oneof!["(10|9)\\.[01]\\.0\\.[0-3]/(8|9|31|32)", "(::|1::|::1:)[0-3]/(0|64|127|128)"]
                .prop_map(|text| parse_value(&text, TypeKind::Inet))
                .boxed()
        }
        TypeKind::MacAddr => any::<[u8; 6]>().prop_map(Datum::MacAddr).boxed(),
        TypeKind::TimeTz => (0..4i64, -2..2i32)
            .prop_map(|(hour, zone)| Datum::TimeTz(hour * 3_600_000_000, zone * 3600))
            .boxed(),
        TypeKind::Money | TypeKind::PgLsn => any::<i64>().prop_map(Datum::Int8).boxed(),
        TypeKind::Point => (-2..2i32, -2..2i32)
            .prop_map(|(x, y)| parse_value(&format!("({x},{y})"), TypeKind::Point))
            .boxed(),
        TypeKind::VarBit => "[01]{0,18}".prop_map(|text| parse_value(&text, TypeKind::VarBit)).boxed(),
        TypeKind::Int4Range | TypeKind::NumRange => {
            range().prop_map(move |text| parse_value(&text, kind)).boxed()
        }
        TypeKind::Int4Multirange => proptest::collection::vec(range(), 0..3)
            .prop_map(move |ranges| parse_value(&format!("{{{}}}", ranges.join(",")), kind))
            .boxed(),
        other => panic!("no values of {other:?}"),
    }
}

fn parse_value(text: &str, kind: TypeKind) -> Datum {
    parse_text(text, kind.into(), &TextContext::default()).unwrap()
}

/// Generates small JSON documents from a narrow range of values.
fn json() -> impl Strategy<Value = String> {
    let scalar = prop_oneof!["null|true|false", "\"[a\u{e9}]{0,2}\"", "-?[0-2](\\.[05]0?)?(e1)?"];
    scalar.prop_recursive(3, 12, 3, |part| {
        let parts = proptest::collection::vec(part.clone(), 0..3);
        let members = proptest::collection::vec(("[ab]{0,2}", part), 0..3);
        prop_oneof![
            parts.prop_map(|parts| format!("[{}]", parts.join(","))),
            members.prop_map(|members| {
                let members: Vec<String> =
                    members.into_iter().map(|(key, value)| format!("\"{key}\":{value}")).collect();
                format!("{{{}}}", members.join(","))
            }),
        ]
    })
}

fn range() -> impl Strategy<Value = String> {
    prop_oneof![
        Just("empty".to_owned()),
        ("[\\[(]", 0..4, 0..4, "[\\])]")
            .prop_map(|(open, from, length, close)| { format!("{open}{from},{}{close}", from + length) }),
        "\\(,[0-3][\\])]",
        "[\\[(][0-3],\\)",
    ]
}

const KINDS: &[TypeKind] = &[
    TypeKind::Jsonb,
    TypeKind::Inet,
    TypeKind::MacAddr,
    TypeKind::TimeTz,
    TypeKind::Money,
    TypeKind::PgLsn,
    TypeKind::Point,
    TypeKind::VarBit,
    TypeKind::Int4Range,
    TypeKind::NumRange,
    TypeKind::Int4Multirange,
    TypeKind::Bool,
    TypeKind::Int2,
    TypeKind::Int4,
    TypeKind::Int8,
    TypeKind::Float4,
    TypeKind::Float8,
    TypeKind::Numeric,
    TypeKind::Text,
    TypeKind::Bpchar,
    TypeKind::Citext,
    TypeKind::Bytea,
    TypeKind::Date,
    TypeKind::Timestamp,
    TypeKind::Interval,
    TypeKind::Uuid,
    TypeKind::Oid,
    TypeKind::Int4Array,
];

fn pair() -> impl Strategy<Value = (TypeKind, Datum, Datum)> {
    proptest::sample::select(KINDS).prop_flat_map(|kind| (Just(kind), values(kind), values(kind)))
}

fn key(value: &Datum, kind: TypeKind, direction: Direction) -> Vec<u8> {
    let mut out = Vec::new();
    put_key(&mut out, value, kind, direction, direction == Direction::Desc);
    out
}

fn format_value(value: &Datum, kind: TypeKind) -> String {
    text_of(value, kind.into(), &EvalContext::constant().text).map_or("NULL".into(), |s| s.to_string())
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(4_000))]

    /// Keys sort like their values in both directions, and equal values have equal keys and hashes.
    #[test]
    fn keys_order_like_values((kind, a, b) in pair()) {
        let order = compare(&a, &b, kind);
        prop_assert_eq!(order, compare(&b, &a, kind).reverse());
        prop_assert_eq!(key(&a, kind, Direction::Asc).cmp(&key(&b, kind, Direction::Asc)), order);
        prop_assert_eq!(key(&a, kind, Direction::Desc).cmp(&key(&b, kind, Direction::Desc)), order.reverse());
        if order.is_eq() {
            prop_assert_eq!(hash(&a, kind), hash(&b, kind));
        }
        let null = key(&Datum::Null, kind, Direction::Asc);
        prop_assert!(key(&a, kind, Direction::Asc) < null);
    }

    /// Values round-trip through the storage format and the binary wire format.
    #[test]
    fn bytes_read_back((kind, a, _) in pair()) {
        let stored = decode_datum(&encode_datum(&a, kind).unwrap(), kind).unwrap();
        prop_assert_eq!(format_value(&stored, kind), format_value(&a, kind));
        let (context, mut sent) = (TextContext::default(), Vec::new());
        write_binary(&a, kind.into(), &context, &mut sent);
        if let Ok(received) = read_binary(&sent, kind.into(), &context) {
            prop_assert_eq!(format_value(&received, kind), format_value(&a, kind));
        }
    }

    /// If a document contains another, its inverted index terms include every term that a search
    /// for the other needs.
    #[test]
    fn terms_find_documents(whole in json(), part in json()) {
        let kind = TypeKind::Jsonb;
        let (whole, part) = (parse_value(&whole, kind), parse_value(&part, kind));
        let (Datum::Jsonb(a), Datum::Jsonb(b)) = (&whole, &part) else { unreachable!("both values are jsonb") };
        if contains(a.root(), b.root()) {
            let wanted = TermSearch::new(&part, kind, SearchStrategy::Contains).terms;
            prop_assert!(wanted.is_subset(&extract_terms(&whole, TermKind::Values)));
            prop_assert!(wanted.is_subset(&extract_terms(&whole, TermKind::ValuesAndKeys)));
        }
    }

    /// A key decodes to the identical value if its encoding is exact, and to an equal value
    /// otherwise.
    #[test]
    fn keys_decode((kind, a, _) in pair(), descending in any::<bool>()) {
        prop_assume!(!matches!(kind.repr(), Repr::Range | Repr::Multirange | Repr::Geometry));
        let direction = if descending { Direction::Desc } else { Direction::Asc };
        let bytes = key(&a, kind, direction);
        let mut input = bytes.as_slice();
        let back = take_key(&mut input, kind).unwrap();
        prop_assert!(input.is_empty());
        prop_assert!(compare(&a, &back, kind).is_eq());
        if key_is_exact(kind) {
            prop_assert_eq!(format_value(&a, kind), format_value(&back, kind));
        }
    }

    /// For every aggregate signature, merging partial states gives the same result as aggregating
    /// all rows at once.
    #[test]
    #[ignore = "long"]
    fn aggregates_merge(rows in proptest::collection::vec(-20..20i64, 0..20), cut in 0..20usize, null in 0..5i64) {
        cairn_sql_system::install();
        let context = EvalContext::constant();
        // Skip enum aggregates, which are the same as those of numbers; `json_object_agg`, which
        // rejects NULL keys; and ordered-set aggregates, which are never merged.
        let taken = |aggregate: &&Aggregate| {
            aggregate.direct.is_none()
                && !aggregate.args.contains(&TypeKind::AnyEnum)
                && aggregate.kind != AggregateKind::JsonObjectAgg
        };
        for aggregate in all_aggregates().map(|(_, aggregate)| aggregate).filter(taken) {
            let datum = |v: i64, kind: TypeKind| -> Datum {
                // `array_agg` rejects NULL arrays.
                if v % 5 == null && kind != TypeKind::AnyArray { return Datum::Null; }
                match kind {
                    TypeKind::Bool => Datum::Bool(v > 0),
                    TypeKind::Int2 => Datum::Int2(v as i16),
                    TypeKind::Int4 | TypeKind::Any | TypeKind::AnyElement | TypeKind::AnyNonArray => Datum::Int4(v as i32),
                    TypeKind::Int8 | TypeKind::Money | TypeKind::Tid | TypeKind::PgLsn | TypeKind::Xid8 => {
                        Datum::Int8(v)
                    }
                    TypeKind::TimeTz => Datum::TimeTz(v + 100, 0),
                    TypeKind::Bit => parse_value(&format!("{:08b}", v as u8), kind),
                    TypeKind::Vector | TypeKind::HalfVec => parse_value(&format!("[{v},1]"), kind),
                    TypeKind::Geometry => parse_value(&format!("POINT({v} 1)"), kind),
                    TypeKind::AnyRange => parse_value(&format!("[{v},{})", v + 5), TypeKind::Int4Range),
                    TypeKind::AnyMultirange => {
                        parse_value(&format!("{{[{v},{})}}", v + 5), TypeKind::Int4Multirange)
                    }
                    // Small whole numbers add up exactly in any order.
                    TypeKind::Float4 => Datum::Float4(v as f32),
                    TypeKind::Float8 => Datum::Float8(v as f64),
                    TypeKind::Numeric => Datum::numeric(v.into()),
                    TypeKind::Text | TypeKind::Bpchar | TypeKind::Citext => Datum::text(v.to_string()),
                    TypeKind::Bytea => Datum::Bytea(v.to_string().into_bytes().into()),
                    TypeKind::Date => Datum::Date(v as i32),
                    TypeKind::Time => Datum::Time(v + 100),
                    TypeKind::Timestamp | TypeKind::TimestampTz => Datum::Timestamp(v),
                    TypeKind::Interval => Datum::Interval(Interval { days: v as i32, ..Interval::default() }),
                    TypeKind::Oid => Datum::Oid((v + 100) as u32),
                    TypeKind::Inet => parse_value(&format!("10.0.0.{}", v + 100), kind),
                    TypeKind::AnyArray => Datum::array(TypeKind::Int4, vec![Datum::Int4(v as i32)]),
                    TypeKind::Record => Datum::record(vec![(TypeKind::Int8, Datum::Int8(v))]),
                    other => panic!("no argument of {other:?}"),
                }
            };
            let concrete = |kind: TypeKind| match kind {
                TypeKind::Any | TypeKind::AnyElement | TypeKind::AnyNonArray => TypeKind::Int4,
                TypeKind::AnyRange => TypeKind::Int4Range,
                TypeKind::AnyMultirange => TypeKind::Int4Multirange,
                TypeKind::AnyArray => TypeKind::Int4Array,
                kind => kind,
            };
            let types: Vec<Type> = aggregate.args.iter().map(|k| concrete(*k).into()).collect();
            let run = |part: &[i64]| {
                let mut state = aggregate.accumulator(&types, &[]);
                state.resize(1);
                let columns: Vec<Column> = aggregate
                    .args
                    .iter()
                    .map(|k| {
                        let data: Vec<Datum> = part.iter().map(|v| datum(*v, *k)).collect();
                        Column::from_datums(concrete(*k), &data)
                    })
                    .collect();
                let columns: Vec<&Column> = columns.iter().collect();
                state.update_group(&context, &columns, part.len(), 0).unwrap();
                state
            };
            let cut = cut.min(rows.len());
            let whole = run(&rows).finish(0).unwrap();
            let mut merged = run(&rows[..cut]);
            merged.merge(0, &run(&rows[cut..]).partial_state(0)).unwrap();
            let merged = merged.finish(0).unwrap();
            // Floating-point statistics such as the standard deviation may differ in the last
            // digits.
            let close = match (&whole, &merged) {
                (Datum::Float8(a), Datum::Float8(b)) => (a - b).abs() <= a.abs() * 1e-12 + 1e-9,
                (Datum::Null, Datum::Null) => true,
                (a, b) if !a.is_null() && !b.is_null() => compare(a, b, concrete(aggregate.result)).is_eq(),
                _ => false,
            };
            prop_assert!(close, "{}({:?}): {whole:?}, merged {merged:?}", aggregate.name, aggregate.args);
        }
    }
}

#[test]
fn binary_timetz_rejects_the_minimum_displacement() {
    let input = [&0_i64.to_be_bytes()[..], &i32::MIN.to_be_bytes()[..]].concat();
    let error = read_binary(&input, Type::new(TypeKind::TimeTz), &TextContext::default()).unwrap_err();
    assert!(error.to_string().contains("time zone displacement out of range"), "{error}");
}

#[test]
fn binary_snapshot_follows_the_rules_of_the_text_form() {
    let read = |ids: &[u64]| {
        let mut input = (ids.len() as i32 - 2).to_be_bytes().to_vec();
        input.extend(ids.iter().flat_map(|id| id.to_be_bytes()));
        read_binary(&input, Type::new(TypeKind::PgSnapshot), &TextContext::default())
    };
    assert_eq!(read(&[10, 20, 12, 12, 15]).unwrap().as_str(), Some("10:20:12,15"));
    let invalid: [&[u64]; 5] = [&[20, 10], &[0, 10], &[10, 20, 15, 12], &[10, 20, 5], &[10, 20, 21]];
    for ids in invalid {
        let error = read(ids).unwrap_err();
        assert!(error.to_string().contains("invalid external pg_snapshot data"), "{ids:?}: {error}");
    }
}

#[test]
fn stored_numerics_have_a_short_and_a_long_form() {
    let decode =
        |bytes: &[u8]| format_value(&decode_datum(bytes, TypeKind::Numeric).unwrap(), TypeKind::Numeric);
    for (text, stored) in [
        ("0", &[0x80, 0][..]),
        ("1.27", &[0x82, 0x7f]),
        ("1.28", &[0x82, 0x80, 0]),
        ("-1.28", &[0x82, 0x80]),
        ("-1.29", &[0x82, 0x7f, 0xff]),
        ("-9223372036854775808", &[0x80, 0, 0, 0, 0, 0, 0, 0, 0x80]),
        ("9223372036854775808", &[3, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0x80, 0]),
        ("0.0000000000000000001", &[3, 19, 0, 0, 0, 1]),
    ] {
        let bytes = encode_datum(&parse_value(text, TypeKind::Numeric), TypeKind::Numeric).unwrap();
        assert_eq!((&bytes[..], &decode(stored)[..]), (stored, text));
    }
    assert_eq!(decode(&[3, 2, 0, 0, 0, 0x7f, 0xff]), "-1.29", "older stores use the long form");
}

proptest! {
    /// Containment compares canonical text, in which keys and values can look like its syntax.
    #[test]
    fn hstore_contains_exactly_its_subsets(
        pairs in prop::collection::vec(("[a\"\\\\, ]{0,2}", prop::option::of("NULL|\"=>|, |\\\\|")), 0..12),
        kept in any::<u16>(),
    ) {
        use cairn_sql_types::hstore::Hstore;
        let whole = Hstore::new(pairs.clone());
        let part = pairs.into_iter().enumerate().filter(|(n, _)| (kept >> n) & 1 == 1);
        let part = Hstore::new(part.map(|(_, pair)| pair).collect());
        let expected = part.pairs.iter().all(|pair| whole.pairs.contains(pair));
        prop_assert_eq!(Hstore::contains_canonical(&whole.to_string(), &part.to_string()), expected);
    }
}
