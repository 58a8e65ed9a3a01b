//! Signatures of the large object functions (`lo_*`). They read and write through the transaction
//! and may wait, so the executor implements them in `sql/exec/src/large_object.rs`.

use cairn_sql_types::TypeKind;
use cairn_sql_types::builtin::{Bytea, Int4, Int8, Oid, Void};

use super::waiting::AsyncOp;
use super::{Body, Builtin};

/// The operation that a large object function performs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum LargeObjectOp {
    /// `lo_creat`, whose mode argument is ignored.
    New,
    Create,
    Open,
    Close,
    Read,
    Write,
    Seek,
    Tell,
    Truncate,
    Unlink,
    Get,
    Put,
    FromBytes,
}

const fn lo_function(
    name: &'static str,
    args: &'static [TypeKind],
    result: TypeKind,
    call: LargeObjectOp,
) -> Builtin {
    Builtin::new(name, args, result, Body::Async(AsyncOp::LargeObject(call))).volatile()
}

pub(super) static LISTS: &[&[Builtin]] = &[&[
    lo_function("lo_creat", &[Int4], Oid, LargeObjectOp::New),
    lo_function("lo_create", &[Oid], Oid, LargeObjectOp::Create),
    lo_function("lo_from_bytea", &[Oid, Bytea], Oid, LargeObjectOp::FromBytes),
    lo_function("lo_open", &[Oid, Int4], Int4, LargeObjectOp::Open),
    lo_function("lo_close", &[Int4], Int4, LargeObjectOp::Close),
    lo_function("loread", &[Int4, Int4], Bytea, LargeObjectOp::Read),
    lo_function("lowrite", &[Int4, Bytea], Int4, LargeObjectOp::Write),
    lo_function("lo_lseek", &[Int4, Int4, Int4], Int4, LargeObjectOp::Seek),
    lo_function("lo_lseek64", &[Int4, Int8, Int4], Int8, LargeObjectOp::Seek),
    lo_function("lo_tell", &[Int4], Int4, LargeObjectOp::Tell),
    lo_function("lo_tell64", &[Int4], Int8, LargeObjectOp::Tell),
    lo_function("lo_truncate", &[Int4, Int4], Int4, LargeObjectOp::Truncate),
    lo_function("lo_truncate64", &[Int4, Int8], Int4, LargeObjectOp::Truncate),
    lo_function("lo_unlink", &[Oid], Int4, LargeObjectOp::Unlink),
    lo_function("lo_get", &[Oid], Bytea, LargeObjectOp::Get),
    lo_function("lo_get", &[Oid, Int8, Int4], Bytea, LargeObjectOp::Get),
    lo_function("lo_put", &[Oid, Int8, Bytea], Void, LargeObjectOp::Put),
]];
