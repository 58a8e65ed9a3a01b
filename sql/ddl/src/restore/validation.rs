//! Validates restored rows against the check constraints whose results the restore can alter.
//!
//! That happens if objects get new OIDs, or if a constraint can reach a function that has
//! changed. No session can see the restored objects yet, so functions run as they do for an index:
//! without tables or side effects. If a constraint needs more, the restore fails.

use std::collections::BTreeMap;
use std::sync::Arc;

use cairn_kv::boxed;
use cairn_sql_catalog::rowenc::large_value::decode_row;
use cairn_sql_catalog::rowenc::row::RowLayout;
use cairn_sql_catalog::tree::{Definition, Expr, Form};
use cairn_sql_catalog::{Catalog, CheckDesc, TableDesc};
use cairn_sql_expr::{CallMode, EvalContext, Program, Scalar};
use cairn_sql_types::{Datum, Domain, Oid, Result, SqlError, SqlState, StoredDefinition, Type, TypeKind};
use cairn_txn::Txn;

use super::changed_code::ChangedCode;
use super::stored_oids::{contains, fields_of, next_entries, with_binder};

/// How the target of a restore differs from its backup.
#[derive(Clone, Copy)]
pub struct Differences<'a> {
    pub(super) has_new_oids: bool,
    pub(super) changed_code: Option<&'a ChangedCode>,
}

/// The check constraints of one table, compiled.
struct RowValidator<'a> {
    catalog: &'a Catalog,
    table: &'a TableDesc,
    eval: &'a EvalContext,
    /// The named constraints of the table (`None`), and of each domain. One that did not compile
    /// fails only if there is a value to check.
    checks: BTreeMap<Option<Oid>, Vec<(&'a str, Result<Program>)>>,
}

impl Differences<'_> {
    /// Returns whether a table needs [`Differences::validate`].
    pub(super) fn affect_table(self, catalog: &Catalog, table: &TableDesc) -> bool {
        let mut of_domains = domains_in(catalog, table).into_values().flat_map(|domain| &domain.checks);
        table.has_rows()
            && !table.is_partitioned()
            && (table.checks.iter().any(|check| self.affect_check(catalog, table, check))
                || of_domains.any(|check| check.validated && self.affect(catalog, &check.condition)))
    }

    /// Validates the rows of a table that the running statement of `txn` sees. Fails with 23514 if
    /// one violates a constraint, and with 0A000 if `eval` cannot evaluate a constraint.
    #[boxed]
    pub async fn validate(
        self,
        txn: &mut Txn,
        catalog: &Arc<Catalog>,
        table: &TableDesc,
        eval: &EvalContext,
    ) -> Result<()> {
        let validator = RowValidator::new(self, catalog, table, eval);
        if validator.checks.is_empty() {
            return Ok(());
        }
        let layout = RowLayout::new(table);
        let (mut rest, mut row) = (Some(table.row_storage().scan_rows()), Vec::new());
        while rest.is_some() {
            eval.check_cancel()?;
            for (key, value) in next_entries(txn, table.row_storage(), &mut rest).await? {
                decode_row(txn, &layout, &key, &value, &mut row).await?;
                validator.validate_row(&row)?;
            }
        }
        Ok(())
    }

    fn affect_check(self, catalog: &Catalog, table: &TableDesc, check: &CheckDesc) -> bool {
        let used = table
            .columns
            .iter()
            .filter(|column| column.is_virtual() && check.columns.contains(&column.attnum));
        let computed = used.flat_map(|column| &column.generated).map(|generated| &generated.text);
        check.validated && computed.chain([&check.condition]).any(|stored| self.affect(catalog, stored))
    }

    /// Returns whether a stored expression can have another result. This examines the tree, because
    /// lowering folds constants.
    fn affect(self, catalog: &Catalog, stored: &StoredDefinition) -> bool {
        let is_affected = |expr: &Expr| match &expr.form {
            // These only select a language.
            Form::Const(_) if matches!(expr.ty.kind, TypeKind::Regconfig | TypeKind::Regdictionary) => false,
            _ => {
                self.has_new_oids
                    && contains(catalog, expr.ty.kind, &|kind| kind.is_oid_alias() || kind == TypeKind::Oid)
            }
        };
        self.changed_code.is_some_and(|code| code.is_reachable_from(catalog, stored))
            || Definition::read(stored, |tree| {
                tree.expr.as_ref().is_none_or(|expr| expr.find(&is_affected).is_some())
            })
            .unwrap_or(true)
    }
}

impl<'a> RowValidator<'a> {
    fn new(
        differences: Differences<'_>,
        catalog: &'a Arc<Catalog>,
        table: &'a TableDesc,
        eval: &'a EvalContext,
    ) -> RowValidator<'a> {
        let mut checks: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for check in table.checks.iter().filter(|check| differences.affect_check(catalog, table, check)) {
            let program = with_binder(catalog, &eval.text, |binder| {
                compile(binder.bind_table_check(table, &check.name)?)
            });
            checks.entry(None).or_default().push((check.name.as_str(), program));
        }
        for (id, domain) in domains_in(catalog, table) {
            let valid = domain.checks.iter().filter(|check| check.validated);
            for check in valid.filter(|check| differences.affect(catalog, &check.condition)) {
                let program = with_binder(catalog, &eval.text, |binder| {
                    compile(binder.planner().domain_check(&check.condition, domain)?)
                });
                checks.entry(Some(id)).or_default().push((check.name.as_str(), program));
            }
        }
        RowValidator { catalog, table, eval, checks }
    }

    fn validate_row(&self, row: &[Datum]) -> Result<()> {
        self.evaluate(None, row)?;
        self.table
            .columns
            .iter()
            .zip(row)
            .try_for_each(|(column, value)| self.validate_value(column.ty, value))
    }

    /// Validates a value, and its elements and fields, against their domains.
    fn validate_value(&self, ty: Type, value: &Datum) -> Result<()> {
        if let Some(domain) = domain_of(self.catalog, ty) {
            let (id, is_array) = ty.named_oid();
            let values = match value {
                _ if !is_array => std::slice::from_ref(value),
                Datum::Array(array) => &array.items[..],
                _ => &[],
            };
            for row in values.chunks(1) {
                self.evaluate(Some(id), row)?;
                self.validate_value(domain.base, &row[0])?;
            }
        } else if let Datum::Array(array) = value {
            let element = Type::new(ty.kind.element().unwrap_or(array.element));
            array.items.iter().try_for_each(|item| self.validate_value(element, item))?;
        } else if let Datum::Record(record) = value {
            for (field, (_, item)) in fields_of(self.catalog, ty.kind).iter().zip(&record.fields) {
                self.validate_value(field.ty, item)?;
            }
        }
        Ok(())
    }

    fn evaluate(&self, domain: Option<Oid>, row: &[Datum]) -> Result<()> {
        const REFUSALS: [SqlState; 2] = [SqlState::FEATURE_NOT_SUPPORTED, SqlState::INSUFFICIENT_PRIVILEGE];
        for (name, program) in self.checks.get(&domain).into_iter().flatten() {
            let subject = || format!("check constraint \"{name}\" of relation \"{}\"", self.table.name);
            let program = program.as_ref().map_err(SqlError::clone);
            let error = match program.and_then(|program| program.eval_row(self.eval, row)) {
                Ok(result) if result.as_bool() != Some(false) => continue,
                Ok(_) => SqlError::new(SqlState::CHECK_VIOLATION, format!("{} is violated by a restored row", subject())),
                Err(error) if REFUSALS.contains(&error.state()) => {
                    SqlError::unsupported(format!("validating {} in a restore", subject())).detail(
                        "It must not use tables or volatile functions, or run another role's function as a superuser.",
                    )
                }
                Err(error) => return Err(error.context(subject())),
            };
            return Err(
                error.hint("Restore the database into a new cluster, which keeps its OIDs and functions.")
            );
        }
        Ok(())
    }
}

fn compile(mut condition: Scalar) -> Result<Program> {
    fn isolate_calls(value: &mut Scalar) {
        if let Scalar::Routine { called, .. } = value {
            Arc::make_mut(called).mode = CallMode::Validation;
        }
        value.children_mut().into_iter().for_each(isolate_calls);
    }
    if condition.calls_volatile_builtins() {
        return Err(SqlError::unsupported("calling a volatile function"));
    }
    isolate_calls(&mut condition);
    Program::compile(&condition)
}

/// Returns the domains of a table's columns, and of their elements and fields at any depth.
fn domains_in<'a>(catalog: &'a Catalog, table: &TableDesc) -> BTreeMap<Oid, &'a Domain> {
    let mut pending: Vec<Type> = table.columns.iter().map(|column| column.ty).collect();
    let mut domains = BTreeMap::new();
    while let Some(ty) = pending.pop() {
        if let Some(domain) = domain_of(catalog, ty) {
            domains.insert(ty.named_oid().0, domain);
            pending.push(domain.base);
        } else {
            let fields = fields_of(catalog, ty.kind.element().unwrap_or(ty.kind));
            pending.extend(fields.iter().map(|field| field.ty));
        }
    }
    domains
}

/// Returns the user-defined domain of a type, or of its elements.
fn domain_of(catalog: &Catalog, ty: Type) -> Option<&Domain> {
    ty.domain().and_then(|_| catalog.get(ty.named_oid().0)?.as_type()?.domain())
}
