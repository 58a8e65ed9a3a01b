//! Functions for extensions and their files.

use cairn_sql_catalog::role::permission_denied;
use cairn_sql_expr::EvalContext;
use cairn_sql_expr::func::args::{oid, text};
use cairn_sql_expr::func::table::Rows;
use cairn_sql_expr::func::{Body, Builtin, TableFunction};
use cairn_sql_types::builtin::{Name, Regclass, Text, Void};
use cairn_sql_types::{Datum, Result};

use super::catalog::catalog_source;
use crate::pg_catalog::pg_extension;

pub(super) static LISTS: &[&[Builtin]] = &[&[Builtin::new(
    "pg_extension_config_dump",
    &[Regclass, Text],
    Void,
    Body::Context(|c, a| c.session.mark_config_table(oid(&a[0]), text(&a[1])).map(|()| Datum::text(""))),
)
.volatile()]];

pub(super) static AVAILABLE: &[TableFunction] = &[TableFunction::new(
    "pg_available_extensions",
    &[],
    &[("name", Name), ("default_version", Text), ("comment", Text)],
    |c, _| {
        let rows = pg_extension::available(&*catalog_source(c)?).into_iter();
        Ok(Box::new(rows.map(|row| Ok(vec![row[0].clone(), row[1].clone(), row[3].clone()]))))
    },
)];

pub(super) static SETS: &[TableFunction] = &[
    TableFunction::new(
        "pg_extension_update_paths",
        &[Name],
        &[("source", Text), ("target", Text), ("path", Text)],
        |c, a| update_paths(c, text(&a[0])),
    ),
    TableFunction::new("cairn_extension_files", &[], &[("name", Text), ("contents", Text)], |c, _| files(c)),
];

fn update_paths(context: &EvalContext, extension: &str) -> Result<Rows> {
    let catalog = catalog_source(context)?.objects();
    let package = catalog.extension_package(extension)?;
    let (versions, mut rows) = (package.versions(), Vec::new());
    for &source in &versions {
        let paths = package.paths_from(Some(source));
        for &target in versions.iter().filter(|target| **target != source) {
            let path = paths.get(target).map_or(Datum::Null, |path| {
                Datum::text(path.iter().fold(source.to_owned(), |shown, script| shown + "--" + script.to))
            });
            rows.push(vec![Datum::text(source), Datum::text(target), path]);
        }
    }
    Ok(Box::new(rows.into_iter().map(Ok)))
}

fn files(context: &EvalContext) -> Result<Rows> {
    let source = catalog_source(context)?;
    if !source.is_superuser() {
        return Err(permission_denied("permission denied for function cairn_extension_files"));
    }
    let files: Vec<_> = source.objects().extension_files().cloned().collect();
    let rows = files.into_iter();
    Ok(Box::new(
        rows.map(|file| Ok(vec![Datum::text(file.name.as_str()), Datum::text(file.contents.as_str())])),
    ))
}
