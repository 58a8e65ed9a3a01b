//! UUID generation: `gen_random_uuid` and the `uuid-ossp` extension (RFC 4122).

use cairn_sql_types::Datum;
use cairn_sql_types::builtin::{Text, Uuid};

use crate::EvalContext;
use crate::func::args::*;
use crate::func::string::digest::{md5, sha1};
use crate::func::{Body, Builtin};

/// Number of 100 ns intervals between the UUID epoch (1582-10-15) and the Unix epoch.
pub(crate) const UUID_EPOCH_OFFSET: u64 = 122_192_928_000_000_000;

/// The DNS namespace. The other standard namespaces differ only in the fourth byte.
const NAMESPACE_DNS: [u8; 16] =
    [0x6b, 0xa7, 0xb8, 0x10, 0x9d, 0xad, 0x11, 0xd1, 0x80, 0xb4, 0x00, 0xc0, 0x4f, 0xd4, 0x30, 0xc8];

const fn namespace(last: u8) -> Datum {
    let mut space = NAMESPACE_DNS;
    space[3] = last;
    Datum::Uuid(space)
}

/// Builds a UUID from `bytes` by setting the version and variant bits.
pub(crate) fn make_uuid(mut bytes: [u8; 16], version: u8) -> Datum {
    bytes[6] = bytes[6] & 0x0f | version << 4;
    bytes[8] = bytes[8] & 0x3f | 0x80;
    Datum::Uuid(bytes)
}

pub(crate) fn random_bytes(c: &EvalContext) -> [u8; 16] {
    let mut bytes = [0; 16];
    bytes[..8].copy_from_slice(&c.session.random().to_be_bytes());
    bytes[8..].copy_from_slice(&c.session.random().to_be_bytes());
    bytes
}

/// Generates a version 1 (time-based) UUID with a random node ID.
fn time_based_uuid(c: &EvalContext) -> Datum {
    let [high, time @ ..] = (c.session.clock_micros() * 10 + UUID_EPOCH_OFFSET).to_be_bytes();
    let mut bytes = random_bytes(c);
    // The field order is `time_low`, `time_mid`, `time_hi`.
    bytes[..8].copy_from_slice(&[time[3], time[4], time[5], time[6], time[1], time[2], high, time[0]]);
    // Set the multicast bit, so that the node ID cannot equal a real MAC address.
    bytes[10] |= 1;
    make_uuid(bytes, 1)
}

/// Generates a name-based UUID (version 3 or 5) from a namespace and a name.
fn name_based_uuid(args: &[Datum], version: u8, digest: fn(&[u8]) -> Vec<u8>) -> Datum {
    let Datum::Uuid(space) = &args[0] else { unreachable!("the function is declared over uuid") };
    let hash = digest(&[&space[..], text(&args[1]).as_bytes()].concat());
    make_uuid(std::array::from_fn(|at| hash[at]), version)
}

pub(crate) static LISTS: &[&[Builtin]] = &[FUNCTIONS];

static FUNCTIONS: &[Builtin] = &[
    Builtin::new("gen_random_uuid", &[], Uuid, Body::Context(|c, _| Ok(make_uuid(random_bytes(c), 4))))
        .volatile(),
    Builtin::new("uuid_generate_v1", &[], Uuid, Body::Context(|c, _| Ok(time_based_uuid(c)))).volatile(),
    Builtin::new("uuid_generate_v1mc", &[], Uuid, Body::Context(|c, _| Ok(time_based_uuid(c)))).volatile(),
    Builtin::new(
        "uuid_generate_v3",
        &[Uuid, Text],
        Uuid,
        Body::Plain(|a| Ok(name_based_uuid(a, 3, |d| md5(d).to_vec()))),
    ),
    Builtin::new("uuid_generate_v4", &[], Uuid, Body::Context(|c, _| Ok(make_uuid(random_bytes(c), 4))))
        .volatile(),
    Builtin::new("uuid_generate_v5", &[Uuid, Text], Uuid, Body::Plain(|a| Ok(name_based_uuid(a, 5, sha1)))),
    Builtin::new("uuid_nil", &[], Uuid, Body::Plain(|_| Ok(Datum::Uuid([0; 16])))),
    Builtin::new("uuid_ns_dns", &[], Uuid, Body::Plain(|_| Ok(namespace(0x10)))),
    Builtin::new("uuid_ns_url", &[], Uuid, Body::Plain(|_| Ok(namespace(0x11)))),
    Builtin::new("uuid_ns_oid", &[], Uuid, Body::Plain(|_| Ok(namespace(0x12)))),
    Builtin::new("uuid_ns_x500", &[], Uuid, Body::Plain(|_| Ok(namespace(0x14)))),
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_based_uuids_match_reference() {
        let of = |space: Datum, name: &str, version, digest| match name_based_uuid(
            &[space, Datum::text(name)],
            version,
            digest,
        ) {
            Datum::Uuid(bytes) => uuid::Uuid::from_bytes(bytes).to_string(),
            other => panic!("{other:?}"),
        };
        let by_md5 = of(namespace(0x10), "www.example.com", 3, |data| md5(data).to_vec());
        assert_eq!(by_md5, "5df41881-3aed-3515-88a7-2f4a814cf09e");
        assert_eq!(of(namespace(0x11), "x", 5, sha1), "4cd605e7-afa2-5360-b5b9-c5e9fb5c76f4");
    }
}
