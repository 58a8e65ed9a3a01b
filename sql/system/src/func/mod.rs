//! Built-in functions that read the catalog or the state of the session.

mod catalog;
mod index_property;
mod information_schema;
mod privileges;
mod session;
mod table_activity;

use cairn_sql_expr::func::SystemFunctions;

pub(crate) static FUNCTIONS: SystemFunctions = SystemFunctions {
    scalar: &[
        session::LISTS,
        catalog::LISTS,
        privileges::LISTS,
        index_property::LISTS,
        table_activity::LISTS,
        information_schema::LISTS,
    ],
    table: &[catalog::SETS, privileges::SETS],
};

#[cfg(test)]
mod tests {
    use cairn_sql_expr::func::all_functions;
    use cairn_sql_types::regproc::FIRST_CAIRN_OID;

    #[test]
    fn signatures_are_unique() {
        crate::install();
        let mut known = std::collections::BTreeSet::new();
        let mut oids = std::collections::BTreeSet::new();
        for (oid, function) in all_functions() {
            assert!(oid < FIRST_CAIRN_OID || oids.insert(oid), "list {} in oids.txt", function.name);
            assert!(known.insert((function.name, function.args)), "{}{:?}", function.name, function.args);
        }
    }
}
