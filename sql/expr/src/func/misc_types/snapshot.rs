//! Functions for `pg_snapshot` and `txid_snapshot`.

use cairn_sql_types::builtin::{Bool, Int8, PgSnapshot, TxidSnapshot, Xid8};
use cairn_sql_types::packed64::{from_unsigned, to_unsigned};
use cairn_sql_types::snapshot::XidSnapshot;
use cairn_sql_types::{Datum, Result};

use crate::func::args::*;
use crate::func::table::TableFunction;
use crate::func::{Body, Builtin};

/// Parses a snapshot argument. The type's input function has already validated the text.
fn snapshot(value: &Datum) -> Result<XidSnapshot> {
    XidSnapshot::parse(text(value), PgSnapshot)
}

/// Defines the snapshot accessors in their `pg_*` (`xid8`) and `txid_*` (`bigint`) forms.
macro_rules! snapshots {
    ($($prefix:literal $kind:ident $id:ident $to:expr, $from:expr, $sees:literal;)*) => {
        pub(super) static FUNCTIONS: &[Builtin] = &[$(
            Builtin::new(concat!($prefix, "_snapshot_xmin"), &[$kind], $id,
                Body::Plain(|a| Ok(Datum::Int8($to(snapshot(&a[0])?.xmin))))),
            Builtin::new(concat!($prefix, "_snapshot_xmax"), &[$kind], $id,
                Body::Plain(|a| Ok(Datum::Int8($to(snapshot(&a[0])?.xmax))))),
            Builtin::new($sees, &[$id, $kind], Bool,
                Body::Plain(|a| Ok(Datum::Bool(snapshot(&a[1])?.is_visible($from(int8(&a[0]))))))),
        )*];

        pub(in crate::func) static SETS: &[TableFunction] = &[$(
            TableFunction::new(concat!($prefix, "_snapshot_xip"), &[$kind], &[(concat!($prefix, "_snapshot_xip"), $id)], |_, a| {
                let open = snapshot(&a[0])?.in_progress;
                Ok(Box::new(open.into_iter().map(|id| Ok(vec![Datum::Int8($to(id))]))))
            }),
        )*];
    };
}

fn signed(id: u64) -> i64 {
    id as i64
}

fn unsigned(id: i64) -> u64 {
    id as u64
}

snapshots! {
    "pg" PgSnapshot Xid8 from_unsigned, to_unsigned, "pg_visible_in_snapshot";
    "txid" TxidSnapshot Int8 signed, unsigned, "txid_visible_in_snapshot";
}
