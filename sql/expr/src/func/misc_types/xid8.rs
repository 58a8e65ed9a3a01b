//! Functions and casts for `xid8`.

use cairn_sql_parser::ast::CastContext;
use cairn_sql_types::Datum;
use cairn_sql_types::builtin::{Int4, Xid, Xid8};
use cairn_sql_types::packed64::to_unsigned;

use crate::func::args::*;
use crate::func::{Body, Builtin};

pub(super) static FUNCTIONS: &[Builtin] = &[Builtin::new(
    "xid8cmp",
    &[Xid8, Xid8],
    Int4,
    Body::Plain(|a| Ok(Datum::Int4(int8(&a[0]).cmp(&int8(&a[1])) as i32))),
)];

pub(super) static CASTS: &[(CastContext, Builtin)] = &[(
    CastContext::Explicit,
    Builtin::new(
        "xid8_to_xid",
        &[Xid8],
        Xid,
        Body::Plain(|a| Ok(Datum::Oid(to_unsigned(int8(&a[0])) as u32))),
    ),
)];
