//! `pg_operator`: built-in and user-defined operators.

use std::sync::OnceLock;

use cairn_sql_catalog::descriptor::operator::{OperatorLink, find_linked};
use cairn_sql_expr::func::{Builtin, Comparison, cairn_operators, operator_oid, proc_oid};

use crate::cell::*;
use crate::{CatalogSource, Row, bootstrap_filter};

view! {
    PG_CATALOG "pg_operator" 2617 { "oid" Oid, "oprname" Name, "oprnamespace" Oid, "oprowner" Oid, "oprkind" InternalChar, "oprcanmerge" Bool, "oprcanhash" Bool, "oprleft" Oid, "oprright" Oid, "oprresult" Oid, "oprcom" Oid, "oprnegate" Oid, "oprcode" Regproc, "oprrest" Regproc, "oprjoin" Regproc }
}

fn rows(source: &dyn CatalogSource) -> Vec<Row> {
    crate::without_absent_routines(source, all_rows(source))
}

fn all_rows(source: &dyn CatalogSource) -> Vec<Row> {
    static BUILT_IN: OnceLock<Vec<Row>> = OnceLock::new();
    let defined = source.operators();
    let user_rows = defined.iter().map(|desc| {
        let operator = &desc.definition;
        // The link to a commutator or negator may be declared by either operator.
        let other = |link: OperatorLink| {
            let named = || {
                let ((schema, symbol), operands) = operator.linked_signature(link)?;
                let kinds: Vec<TypeKind> = operands.iter().map(|ty| ty.kind).collect();
                operator_oid(symbol, &kinds).filter(|_| *schema == PG_CATALOG_OID)
            };
            oid(find_linked(&defined, desc, link).map(|other| other.id).or_else(named).unwrap_or(0))
        };
        let estimator = |name: &Option<String>| oid(name.as_deref().and_then(proc_oid).unwrap_or(0));
        VIEW.row(&[
            ("oid", oid(desc.id)),
            ("oprname", name(&desc.name)),
            ("oprnamespace", oid(desc.schema)),
            ("oprowner", oid(desc.owner)),
            ("oprkind", letter(if operator.left.is_none() { b'l' } else { b'b' })),
            ("oprcanmerge", flag(operator.merges)),
            ("oprcanhash", flag(operator.hashes)),
            ("oprleft", oid(operator.left.map_or(0, |left| left.oid()))),
            ("oprright", oid(operator.right.oid())),
            ("oprresult", oid(operator.result.oid())),
            ("oprcom", other(OperatorLink::Commutator)),
            ("oprnegate", other(OperatorLink::Negator)),
            ("oprcode", oid(operator.function.oid())),
            ("oprrest", estimator(&operator.restrict)),
            ("oprjoin", estimator(&operator.join)),
        ])
    });
    BUILT_IN.get_or_init(built_in).iter().cloned().chain(user_rows).collect()
}

fn built_in() -> Vec<Row> {
    let base_row = VIEW.row(&[("oprnamespace", oid(PG_CATALOG_OID)), ("oprowner", oid(OWNER))]);
    let bootstrap = bootstrap_filter::operators()
        .map(|operator| with_bootstrap_row(&VIEW, base_row.clone(), operator.row));
    let oid_of = |other: Option<&Builtin>| {
        oid(other.and_then(|other| operator_oid(other.symbol, other.args)).unwrap_or(0))
    };
    let cairn_rows = cairn_operators().map(|(id, b)| {
        let (left, right) = match b.args {
            [right] => (0, right.oid()),
            [left, right] => (left.oid(), right.oid()),
            _ => (0, 0),
        };
        let equality = b.comparison() == Some(Comparison::Eq);
        VIEW.row(&[
            ("oid", oid(id)),
            ("oprname", name(b.symbol)),
            ("oprnamespace", oid(PG_CATALOG_OID)),
            ("oprowner", oid(OWNER)),
            ("oprkind", letter(if left == 0 { b'l' } else { b'b' })),
            ("oprcanmerge", flag(equality)),
            ("oprcanhash", flag(equality)),
            ("oprleft", oid(left)),
            ("oprright", oid(right)),
            ("oprresult", oid(b.result.oid())),
            ("oprcom", oid_of(b.commutator())),
            ("oprnegate", oid_of(b.negator())),
            ("oprcode", oid(id)),
            ("oprrest", oid(0)),
            ("oprjoin", oid(0)),
        ])
    });
    bootstrap.chain(cairn_rows).collect()
}
