//! Built-in functions that read the catalog or the state of the session.

mod catalog;
mod check_function;
mod citus;
mod collation;
mod extension;
mod identify;
mod index_property;
mod information_schema;
mod privileges;
mod replication;
mod server_files;
mod session;
mod table_activity;
mod tablespace;
mod temp_files;
mod types;

use cairn_sql_expr::func::RoutineList;

pub(crate) static ROUTINES: &[RoutineList] = &[
    RoutineList::Scalar(session::LISTS),
    RoutineList::Since(4, &[RoutineList::Scalar(&[tablespace::REGION, session::ASSIGNED_XID])]),
    RoutineList::OfCatalog(CATALOG_ROUTINES),
];

static CATALOG_ROUTINES: &[RoutineList] = &[
    RoutineList::Table(&[session::SETS, identify::SETS]),
    RoutineList::Scalar(identify::LISTS),
    RoutineList::Scalar(catalog::LISTS),
    RoutineList::Scalar(citus::LISTS),
    RoutineList::Scalar(collation::LISTS),
    RoutineList::Table(&[extension::AVAILABLE]),
    RoutineList::Since(4, &[RoutineList::Scalar(extension::LISTS), RoutineList::Table(&[extension::SETS])]),
    RoutineList::Scalar(privileges::LISTS),
    RoutineList::Since(
        4,
        &[RoutineList::Scalar(&[
            identify::DESCRIBE,
            privileges::MAKE_ITEM,
            &privileges::ON_SERVERS,
            &privileges::ON_WRAPPERS,
        ])],
    ),
    RoutineList::Scalar(replication::LISTS),
    RoutineList::Table(&[replication::SETS]),
    RoutineList::Since(4, &[RoutineList::Table(&[replication::CONTROL_DATA])]),
    RoutineList::Scalar(server_files::LISTS),
    RoutineList::Scalar(index_property::LISTS),
    RoutineList::Scalar(table_activity::LISTS),
    RoutineList::Scalar(information_schema::LISTS),
    RoutineList::Scalar(types::LISTS),
    RoutineList::Table(&[types::SETS, check_function::SETS]),
    RoutineList::Table(&[catalog::SETS, privileges::SETS, temp_files::SETS]),
];

#[cfg(test)]
mod tests {
    use cairn_sql_expr::func::{all_routines, register, routine_by_oid};

    /// `all_routines` panics with instructions if a routine has no OID, or if two share one.
    #[test]
    fn every_routine_has_its_own_oid() {
        crate::install();
        for (oid, routine) in all_routines() {
            assert_eq!(routine.oid(), oid);
            assert_eq!(routine_by_oid(oid).map(|found| found.name()), Some(routine.name()));
        }
    }

    #[test]
    #[should_panic(expected = "already built with other routines")]
    fn registry_cannot_be_built_with_different_routines() {
        crate::install();
        register(&[]);
    }
}
