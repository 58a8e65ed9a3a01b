//! The fixed OIDs of built-in routines.
//!
//! Rows store these OIDs as `regproc`, so they must be equal in all builds. A routine that exists
//! in core PostgreSQL has the same OID as there. `oids.txt` lists all others.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use cairn_sql_types::bootstrap::FUNCTIONS;
use cairn_sql_types::regproc::FIRST_CAIRN_OID;
use cairn_sql_types::{Oid, TypeKind};

use super::BuiltinRoutine;

/// The OIDs in `oids.txt`, by [`signature`].
static LISTED: LazyLock<BTreeMap<&str, Oid>> = LazyLock::new(|| entries().collect());

/// Returns the OID of the routine with this name and these argument types.
pub(super) fn lookup(name: &str, args: &[Oid]) -> Option<Oid> {
    let postgres =
        |args: &[Oid]| FUNCTIONS.named(name).find(|entry| entry.args == args).map(|entry| entry.oid);
    // Cairn declares some functions, such as `to_json`, with `any` in place of `anyelement`.
    let to_polymorphic =
        |arg: &Oid| if *arg == TypeKind::Any.oid() { TypeKind::AnyElement.oid() } else { *arg };
    postgres(args)
        .or_else(|| postgres(&args.iter().map(to_polymorphic).collect::<Vec<_>>()))
        .or_else(|| LISTED.get(signature(name, args).as_str()).copied())
}

/// Indexes routines by OID. Fails with one message for each routine that has no OID or the OID of
/// another routine.
pub(super) fn index(
    routines: impl Iterator<Item = BuiltinRoutine>,
) -> Result<BTreeMap<Oid, BuiltinRoutine>, Vec<String>> {
    let describe = |routine: BuiltinRoutine| signature(routine.name(), &routine.arg_oids());
    let mut last_oid = LISTED.values().copied().max().unwrap_or(FIRST_CAIRN_OID);
    let (mut by_oid, mut problems) = (BTreeMap::new(), Vec::new());
    for routine in routines {
        let Some(oid) = lookup(routine.name(), &routine.arg_oids()) else {
            last_oid += 1;
            problems.push(format!(
                "{} has no OID: add the line \"{last_oid} {}\" to sql/expr/src/func/oids.txt",
                routine.name(),
                describe(routine)
            ));
            continue;
        };
        if let Some(other) = by_oid.insert(oid, routine) {
            problems.push(format!(
                "\"{}\" and \"{}\" share OID {oid}: remove one, or give it an unused OID in oids.txt",
                describe(other),
                describe(routine)
            ));
        }
    }
    if problems.is_empty() { Ok(by_oid) } else { Err(problems) }
}

/// Returns the signature and the OID in each line of `oids.txt`.
fn entries() -> impl Iterator<Item = (&'static str, Oid)> {
    include_str!("oids.txt").lines().filter(|line| !line.starts_with('#')).map(|line| {
        let entry = line.split_once(' ').and_then(|(oid, signature)| Some((signature, oid.parse().ok()?)));
        entry.expect("each line of oids.txt has an OID and a signature")
    })
}

/// Formats a signature as in `oids.txt`: the name, followed by the OIDs of the argument types.
fn signature(name: &str, args: &[Oid]) -> String {
    args.iter().fold(name.to_owned(), |text, arg| format!("{text} {arg}"))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use cairn_sql_types::Datum;

    use super::*;
    use crate::func::{Body, Builtin};

    /// The OIDs of system views start here.
    const FIRST_VIEW_OID: Oid = 12_000;

    /// This also covers the lines of removed routines, whose OIDs must not be reused.
    #[test]
    fn listed_oids_and_signatures_are_unique() {
        let (mut signatures, mut oids) = (BTreeSet::new(), BTreeSet::new());
        for (signature, oid) in entries() {
            assert!(signatures.insert(signature), "oids.txt lists \"{signature}\" twice");
            assert!(
                oids.insert(oid),
                "oids.txt gives OID {oid} to \"{signature}\" and to an earlier routine"
            );
            let range = FIRST_CAIRN_OID..FIRST_VIEW_OID;
            assert!(range.contains(&oid), "the OID of \"{signature}\" must be in {range:?}");
        }
    }

    #[test]
    fn missing_and_shared_oids_are_reported() {
        const fn function(name: &'static str) -> Builtin {
            Builtin::new(name, &[TypeKind::Text], TypeKind::Text, Body::Plain(|_| Ok(Datum::Null)))
        }
        static ROUTINES: [Builtin; 3] = [function("unlisted"), function("soundex"), function("soundex")];
        let problems = index(ROUTINES.iter().map(BuiltinRoutine::Scalar)).unwrap_err();
        let [missing, shared] = problems.as_slice() else { panic!("{problems:?}") };
        assert!(
            missing.starts_with("unlisted has no OID") && missing.contains(" unlisted 25\""),
            "{missing}"
        );
        assert!(shared.contains("share OID 9324"), "{shared}");
    }
}
