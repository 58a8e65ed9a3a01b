//! Functions of large objects, which wait for the transaction to read and write them ([`crate::exec::large_object`]).

use super::waiting::Wait;
use super::{Body, Builtin};
use crate::types::TypeKind;
use crate::types::builtin::{Bytea, Int4, Int8, Oid, Void};

/// What a function does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum ObjectCall {
    /// `lo_creat`, whose argument means nothing.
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

const fn object(
    name: &'static str,
    args: &'static [TypeKind],
    result: TypeKind,
    call: ObjectCall,
) -> Builtin {
    Builtin::new(name, args, result, Body::Waits(Wait::Object(call))).volatile()
}

pub(super) static LISTS: &[&[Builtin]] = &[&[
    object("lo_creat", &[Int4], Oid, ObjectCall::New),
    object("lo_create", &[Oid], Oid, ObjectCall::Create),
    object("lo_from_bytea", &[Oid, Bytea], Oid, ObjectCall::FromBytes),
    object("lo_open", &[Oid, Int4], Int4, ObjectCall::Open),
    object("lo_close", &[Int4], Int4, ObjectCall::Close),
    object("loread", &[Int4, Int4], Bytea, ObjectCall::Read),
    object("lowrite", &[Int4, Bytea], Int4, ObjectCall::Write),
    object("lo_lseek", &[Int4, Int4, Int4], Int4, ObjectCall::Seek),
    object("lo_lseek64", &[Int4, Int8, Int4], Int8, ObjectCall::Seek),
    object("lo_tell", &[Int4], Int4, ObjectCall::Tell),
    object("lo_tell64", &[Int4], Int8, ObjectCall::Tell),
    object("lo_truncate", &[Int4, Int4], Int4, ObjectCall::Truncate),
    object("lo_truncate64", &[Int4, Int8], Int4, ObjectCall::Truncate),
    object("lo_unlink", &[Oid], Int4, ObjectCall::Unlink),
    object("lo_get", &[Oid], Bytea, ObjectCall::Get),
    object("lo_get", &[Oid, Int8, Int4], Bytea, ObjectCall::Get),
    object("lo_put", &[Oid, Int8, Bytea], Void, ObjectCall::Put),
]];
