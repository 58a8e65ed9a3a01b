//! Statements: queries and changes become plans, the rest [`Utility`].

use std::sync::Arc;

use super::change::column_position;
use super::coerce::NOWHERE;
use super::inherit::Heritage;
use super::like::Copied;
use super::reference::Changes;
use super::row_expression::{Purpose, own_name};
use super::view::unplaced;
use super::{Binder, serial_type};
use crate::ast::{
    self, CastContext, ColumnDef, Constraint, CopySource, Expr, ExprKind, Ident, KeyConstraint,
    SequenceOptions, Statement,
};
use crate::catalog::operator_class::operator_class;
use crate::catalog::routine::CalledRoutine;
use crate::catalog::storage_option::{Storage, checked};
use crate::catalog::{ColumnDesc, GIST_TERMS, Identity, IndexMethod, Inherited, RelationKind, TableDesc};
use crate::error::{Result, SqlError, SqlState};
use crate::expr::Scalar;
use crate::notify::Message;
use crate::plan::logical::Plan;
use crate::plan::{
    BoundCopy, CopyTarget, ExplainOptions, NewColumn, NewTable, OutputColumn, Planned, QueryKind, Utility,
    plan, print,
};
use crate::types::keyword::quote_identifier;
use crate::types::{Category, Datum, Field, Type, TypeKind};

/// A bound statement.
#[allow(clippy::large_enum_variant)]
pub enum Bound {
    /// A query or a change of rows.
    Query(QueryKind, Plan),
    /// Anything else.
    Utility(Utility),
}

impl Binder<'_> {
    /// Binds a statement.
    pub fn statement(&mut self, statement: &Statement) -> Result<Bound> {
        self.is_outermost = true;
        let utility = match statement {
            Statement::Query(query) => return Ok(Bound::Query(QueryKind::Select, self.query(query)?)),
            Statement::Insert(insert) => return Ok(Bound::Query(QueryKind::Insert, self.insert(insert)?)),
            Statement::Update(update) => return Ok(Bound::Query(QueryKind::Update, self.update(update)?)),
            Statement::Delete(delete) => return Ok(Bound::Query(QueryKind::Delete, self.delete(delete)?)),
            Statement::Merge(merge) => return Ok(Bound::Query(QueryKind::Merge, self.merge(merge)?)),
            Statement::CreateTable(table) if table.partition_of.is_some() || !table.inherits.is_empty() => {
                // It is bound once its parents are locked.
                let (name, written) = (table.name.clone(), Some(Arc::new((**table).clone())));
                let (temporary, if_not_exists) = (table.temporary, table.if_not_exists);
                Utility::CreateTable(NewTable {
                    name,
                    written,
                    temporary,
                    if_not_exists,
                    ..NewTable::default()
                })
            }
            Statement::CreateTable(table) => Utility::CreateTable(self.new_table(table, &mut Vec::new())?),
            Statement::DropTable(drop) => Utility::DropTable(drop.clone()),
            Statement::CreateView(view) => Utility::CreateView(self.new_view(view)?),
            Statement::DropView(drop) => Utility::DropView(drop.clone()),
            Statement::DropMaterializedView(drop) => Utility::DropMaterializedView(drop.clone()),
            Statement::RefreshView(refresh) => Utility::RefreshView(refresh.clone()),
            Statement::CreateIndex(index) => Utility::CreateIndex((**index).clone()),
            Statement::DropIndex(drop) => Utility::DropIndex(drop.clone()),
            Statement::CreateSequence(sequence) => Utility::CreateSequence((**sequence).clone()),
            Statement::AlterSequence(alter) => Utility::AlterSequence((**alter).clone()),
            Statement::DropSequence(drop) => Utility::DropSequence(drop.clone()),
            Statement::CreateType(new) => Utility::CreateType {
                new: (**new).clone(),
                fields: self.new_fields(&new.definition).map_err(unplaced)?,
            },
            Statement::AlterType(alter) => Utility::AlterType((**alter).clone()),
            Statement::DropType(drop) => Utility::DropType(drop.clone()),
            Statement::CreateDomain(new) => Utility::CreateDomain {
                name: new.name.clone(),
                domain: self.new_domain(new).map_err(unplaced)?,
            },
            Statement::DropDomain(drop) => Utility::DropDomain(drop.clone()),
            Statement::CreateRoutine(create) => Utility::CreateRoutine(Box::new(self.new_routine(create)?)),
            Statement::AlterRoutine(alter) => Utility::AlterRoutine {
                signature: self.signature(&alter.routine, false)?,
                alter: alter.clone(),
            },
            Statement::DropRoutine(drop) => {
                let signatures = drop.routines.iter().map(|routine| self.signature(routine, drop.if_exists));
                Utility::DropRoutine { signatures: signatures.collect::<Result<_>>()?, drop: drop.clone() }
            }
            Statement::CreateAggregate(create) => Utility::CreateAggregate(create.clone()),
            Statement::CreateOperator(create) => Utility::CreateOperator(create.clone()),
            Statement::AlterOperator(alter) => Utility::AlterOperator(alter.clone()),
            Statement::DropOperator(drop) => Utility::DropOperator(drop.clone()),
            Statement::CreateCast(create) => Utility::CreateCast(create.clone()),
            Statement::DropCast(drop) => Utility::DropCast(drop.clone()),
            Statement::CreateTrigger(create) => Utility::CreateTrigger(Box::new(self.new_trigger(create)?)),
            Statement::DropTrigger(drop) => Utility::DropTrigger(drop.clone()),
            Statement::CreateRule(create) => Utility::CreateRule(Box::new(self.new_rule(create)?)),
            Statement::DropRule(drop) => Utility::DropRule(drop.clone()),
            Statement::RenameMember(rename) => Utility::RenameMember(rename.clone()),
            Statement::DropAbsent(drop) => Utility::DropAbsent(drop.clone()),
            Statement::CreatePolicy(create) => Utility::CreatePolicy(create.clone()),
            Statement::AlterPolicy(alter) => Utility::AlterPolicy(alter.clone()),
            Statement::DropPolicy(drop) => Utility::DropPolicy(drop.clone()),
            Statement::Do(block) => Utility::Do(block.clone()),
            Statement::Call(call) => {
                let (called, args) = self.procedure_call(call)?;
                let column =
                    |field: &Field| OutputColumn { name: field.name.clone(), ty: field.ty, source: (0, 0) };
                let columns = match called.routine().outputs().next() {
                    Some(_) => called.columns.iter().map(column).collect(),
                    None => Vec::new(),
                };
                // A parameter in the place of an OUT argument is never evaluated, so it needs no type.
                let known = self.params.iter().map(|ty| ty.filter(|ty| ty.kind != TypeKind::Unknown));
                let parameter_types = known.map(|ty| ty.unwrap_or(Type::new(TypeKind::Text))).collect();
                Utility::Call { called, args, parameter_types, columns }
            }
            Statement::CreateExtension(create) => Utility::CreateExtension(create.clone()),
            Statement::AlterExtension(alter) => Utility::AlterExtension(alter.clone()),
            Statement::DropExtension(drop) => Utility::DropExtension(drop.clone()),
            Statement::CreateSchema(schema) => Utility::CreateSchema(schema.clone()),
            Statement::AlterSchema(alter) => Utility::AlterSchema(alter.clone()),
            Statement::DropSchema(drop) => Utility::DropSchema(drop.clone()),
            Statement::CreateDatabase(new) => Utility::CreateDatabase((**new).clone()),
            Statement::AlterDatabase(alter) => Utility::AlterDatabase((**alter).clone()),
            Statement::EventTrigger(statement) => Utility::EventTrigger(statement.clone()),
            Statement::AlterLargeObject(alter) => Utility::AlterLargeObject(alter.clone()),
            Statement::DropDatabase(drop) => Utility::DropDatabase(drop.clone()),
            Statement::GrantRights(grant) => Utility::GrantRights((**grant).clone()),
            Statement::DefaultRights(alter) => Utility::DefaultRights((**alter).clone()),
            Statement::Comment(comment) => Utility::Comment((**comment).clone()),
            Statement::Owned(owned) => Utility::Owned(owned.clone()),
            Statement::Truncate(truncate) => Utility::Truncate(truncate.clone()),
            Statement::Reindex(reindex) => Utility::Reindex(reindex.clone()),
            Statement::AlterTable(alter) => Utility::AlterTable((**alter).clone()),
            Statement::SplitAt(split) => Utility::SplitAt(split.clone()),
            Statement::RelocateLease(relocate) => Utility::RelocateLease(*relocate),
            Statement::Begin(modes) => Utility::Begin(modes.clone()),
            Statement::Commit { chain } => Utility::Commit { chain: *chain },
            Statement::Rollback { chain } => Utility::Rollback { chain: *chain },
            Statement::Savepoint(name) => Utility::Savepoint(name.clone()),
            Statement::Release(name) => Utility::Release(name.clone()),
            Statement::RollbackTo(name) => Utility::RollbackTo(name.clone()),
            Statement::SetTransaction(modes) => Utility::SetTransaction(modes.clone()),
            Statement::SetSnapshot(name) => Utility::SetSnapshot(name.clone()),
            Statement::SetConstraints(set) => Utility::SetConstraints(set.clone()),
            Statement::SetSessionCharacteristics(modes) => Utility::SetSessionCharacteristics(modes.clone()),
            Statement::Set(set) => Utility::Set(set.clone()),
            Statement::Show(name) => Utility::Show(name.clone()),
            Statement::ShowRanges(of) => Utility::ShowRanges(of.clone()),
            Statement::Reset(name) => Utility::Reset(name.clone()),
            Statement::Explain(explain) => {
                let options = ExplainOptions {
                    analyze: explain.analyze,
                    verbose: explain.verbose,
                    costs: explain.costs,
                    timing: explain.timing,
                    summary: explain.summary,
                    document: explain.document,
                };
                let plan = plan(&explain.statement, self.catalog, &self.params, self.settings)?;
                if let Planned::Query(query) = &plan {
                    self.params = query.parameter_types.iter().copied().map(Some).collect();
                }
                Utility::Explain { plan, options }
            }
            Statement::Analyze(analyze) => Utility::Analyze(analyze.clone()),
            Statement::Vacuum(vacuum) => Utility::Vacuum(vacuum.clone()),
            Statement::Copy(copy) => Utility::Copy(self.copy(copy)?),
            Statement::Prepare(prepare) => {
                let types = prepare
                    .types
                    .iter()
                    .map(|ty| match ty.name.as_str() {
                        "unknown" => Ok(None),
                        _ => self.resolve_type(ty).map(Some),
                    })
                    .collect::<Result<Vec<_>>>()?;
                let statement = Box::new(prepare.statement.clone());
                Utility::Prepare { name: prepare.name.clone(), types, statement }
            }
            Statement::Execute(execute) => Utility::Execute(execute.clone()),
            Statement::CreateTableAsExecute(table, execute) => {
                Utility::CreateTableAsExecute(table.clone(), execute.clone())
            }
            Statement::Deallocate(name) => Utility::Deallocate(name.clone()),
            Statement::Declare(declare) => {
                let query = Statement::Query(declare.query.clone());
                let Planned::Query(plan) = plan(&query, self.catalog, &self.params, self.settings)? else {
                    unreachable!("a query is planned as one")
                };
                if plan.changes_rows {
                    let message = "DECLARE CURSOR must not contain data-modifying statements in WITH";
                    return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message));
                }
                Utility::Declare { declare: declare.clone(), plan }
            }
            Statement::Fetch(fetch) => Utility::Fetch(fetch.clone()),
            Statement::Close(name) => Utility::Close(name.clone()),
            Statement::Discard(target) => Utility::Discard(*target),
            Statement::Checkpoint => Utility::Checkpoint,
            Statement::Listen(channel) => Utility::Listen(channel.clone()),
            Statement::Unlisten(channel) => Utility::Unlisten(channel.clone()),
            Statement::Notify(channel, payload) => Utility::Notify(Message::new(&channel.name, payload)?),
            Statement::LockTable(lock) => Utility::LockTable(lock.clone()),
            Statement::Role(role) => Utility::Role(role.clone()),
        };
        Ok(Bound::Utility(utility))
    }

    /// CREATE TABLE. What is worth telling of parents is told whatever comes of it.
    pub fn new_table(&mut self, table: &ast::CreateTable, notices: &mut Vec<SqlError>) -> Result<NewTable> {
        let mut heritage = Heritage::new(table);
        let new = self.table_with(table, &mut heritage);
        notices.append(&mut heritage.notices);
        new
    }

    fn table_with(&mut self, table: &ast::CreateTable, heritage: &mut Heritage) -> Result<NewTable> {
        self.find_parents(table, heritage)?;
        let (of, written) = match &table.partition_of {
            Some(_) => (None, heritage.typed(&table.columns)?),
            None => self.columns_of_type(table)?,
        };
        let mut constraints: Vec<Constraint> =
            written.iter().flat_map(|column| column.constraints.iter().cloned()).collect();
        constraints.extend(table.constraints.iter().cloned());
        let mut copied = Copied::default();
        let mut columns = match heritage.parents.is_empty() {
            true => self.written_and_copied(table, &written, &mut copied)?,
            false => {
                let plain = |column: &ColumnDef| ColumnDef { generated: None, ..column.clone() };
                let plain: Vec<ColumnDef> = written.iter().map(plain).collect();
                let own = self.written_and_copied(table, &plain, &mut copied)?;
                self.with_inherited(heritage, table, own, &written, &mut copied)?
            }
        };
        if let Some((_, types)) = &of {
            // With their modifiers, which names do not give.
            columns.iter_mut().zip(types).for_each(|(column, ty)| column.ty = *ty);
        }
        constraints.extend(copied.keys.into_iter().map(Constraint::Key));
        let (mut query, mut view, mut uses) = (None, None, Vec::new());
        if let Some(source) = &table.query {
            if table.materialized {
                let (described, used) = self.materialized(source, table)?;
                (view, uses) = (Some(described), used);
            }
            let statement = Statement::Query(source.clone());
            let Planned::Query(plan) = plan(&statement, self.catalog, &self.params, self.settings)? else {
                unreachable!("a query is planned as one")
            };
            if plan.as_of.is_some() {
                return Err(
                    SqlError::unsupported("AS OF SYSTEM TIME in CREATE TABLE AS").at(table.name.position)
                );
            }
            if table.names.len() > plan.columns.len() {
                return Err(SqlError::new(SqlState::SYNTAX_ERROR, "too many column names were specified"));
            }
            let mut binder = Binder::new(self.catalog, self.settings, &self.params);
            let (_, notes) = binder.with_notes(|binder| binder.statement(&statement))?;
            let domains = self.output_domains(source, &notes);
            for (n, column) in plan.columns.iter().enumerate() {
                let name = table.names.get(n).map_or(&column.name, |name| &name.name);
                // What a row is made of is known to this process only.
                let is_row = matches!(column.ty.kind, TypeKind::Record | TypeKind::RecordArray);
                let ty = if is_row { Type::new(column.ty.kind) } else { column.ty };
                let domain = domains.get(n).copied().flatten();
                // A function's result lacks the length or precision that its domain enforces.
                let ty = domain.and_then(|oid| self.domain(oid)).map_or(ty, |domain| domain.base);
                columns.push(NewColumn { domain, ..NewColumn::new(name.clone(), ty) });
            }
            query = Some(plan);
        }
        let (mut keys, mut checks, mut foreign_keys) = (Vec::new(), copied.checks, Vec::new());
        let mut exclusions = copied.exclusions;
        let described: Vec<ColumnDesc> = columns.iter().zip(1..).map(|(c, n)| described(c, n)).collect();
        for constraint in constraints {
            match constraint {
                Constraint::Key(key) => keys.push(key),
                Constraint::Check(check) => {
                    checks.push(self.new_check(&check, &table.name.name, &described)?)
                }
                Constraint::ForeignKey(key) => foreign_keys.push(key),
                Constraint::Exclusion(exclusion) => exclusions.push(*exclusion),
            }
        }
        // There are no rows yet.
        checks.iter_mut().for_each(|check| check.validated = true);
        foreign_keys.iter_mut().for_each(|key| key.not_valid = false);
        if table.partitioned.is_some() && checks.iter().any(|check| check.no_inherit) {
            let message =
                format!("cannot add NO INHERIT constraint to partitioned table \"{}\"", table.name.name);
            return Err(SqlError::new(SqlState::INVALID_TABLE_DEFINITION, message));
        }
        let checks = heritage.with_checks(&table.name.name, checks)?;
        let shape = TableDesc { name: table.name.name.clone(), columns: described, ..TableDesc::default() };
        let partitioned = table.partitioned.as_ref().map(|by| self.partition_key(by, &shape)).transpose()?;
        let bound = match &table.partition_of {
            Some((_, values)) => Some(self.partition_bound(values, &heritage.parents[0])?),
            None => None,
        };
        let mut primary = None;
        for constraint in &keys {
            if constraint.using_index.is_some() {
                let message = "cannot use an existing index in CREATE TABLE";
                return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message).at(constraint.position));
            }
            check_key_columns(constraint, |name| columns.iter().any(|c| c.name == name))?;
            if constraint.primary_key && primary.replace(constraint).is_some() {
                return Err(SqlError::new(
                    SqlState::INVALID_TABLE_DEFINITION,
                    format!("multiple primary keys for table \"{}\" are not allowed", table.name.name),
                )
                .at(constraint.position));
            }
            for name in &constraint.columns {
                let column = columns.iter_mut().find(|c| c.name == name.name).expect("it was checked");
                check_key_type(column.ty)?;
                column.not_null |= constraint.primary_key;
            }
        }
        Ok(NewTable {
            name: table.name.clone(),
            unlogged: table.unlogged,
            temporary: table.temporary,
            on_commit: table.on_commit,
            if_not_exists: table.if_not_exists,
            columns,
            keys,
            checks,
            foreign_keys,
            exclusions,
            indexes: copied.indexes,
            likes: copied.likes,
            of: of.map(|(ty, _)| ty),
            query,
            options: checked(Storage::Table, &table.options)?,
            no_data: table.no_data,
            view,
            uses,
            parents: heritage.parents.iter().map(|parent| parent.id).collect(),
            written: (!heritage.parents.is_empty()).then(|| Arc::new(table.clone())),
            partitioned,
            bound,
        })
    }

    /// Columns of a table that has others already; attribute numbers go on from `next`.
    pub fn new_columns(
        &mut self,
        table: &str,
        others: &[ColumnDesc],
        defined: &[ColumnDef],
        next: i16,
    ) -> Result<Vec<NewColumn>> {
        let mut columns: Vec<NewColumn> = Vec::with_capacity(defined.len());
        for column in defined {
            if columns.iter().any(|c| c.name == column.name.name) {
                return Err(SqlError::new(
                    SqlState::DUPLICATE_COLUMN,
                    format!("column \"{}\" specified more than once", column.name.name),
                ));
            }
            columns.push(self.new_column(column)?);
        }
        if defined.iter().any(|column| column.generated.is_some()) {
            let new = columns.iter().zip(next..).map(|(column, attnum)| described(column, attnum));
            let all: Vec<ColumnDesc> = others.iter().cloned().chain(new).collect();
            let is_generated = |position: &usize| match position.checked_sub(others.len()) {
                None => others[*position].generated.is_some(),
                Some(new) => defined[new].generated.is_some(),
            };
            let generated: Vec<usize> = (0..all.len()).filter(is_generated).collect();
            for (new, (column, defined)) in columns.iter_mut().zip(defined).enumerate() {
                let Some(expr) = &defined.generated else { continue };
                let position = others.len() + new;
                column.generated = Some(self.generation(expr, table, &all, position, &generated)?);
            }
        }
        Ok(columns)
    }

    fn new_column(&mut self, column: &ColumnDef) -> Result<NewColumn> {
        let serial = serial_type(&column.ty.name).filter(|_| column.ty.schema.is_none());
        if serial.is_some() && column.ty.array {
            return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, "array of serial is not implemented")
                .at(column.ty.position));
        }
        let (ty, domain) = match serial {
            Some(kind) => (Type::new(kind), None),
            None => self.resolve_domain(&column.ty)?,
        };
        self.check_column_type(&column.name.name, ty).map_err(|error| error.at(column.name.position))?;
        if let Some(collation) = &column.collation {
            self.check_collation(Some(&collation.name), ty).map_err(|error| error.at(collation.position))?;
        }
        if serial.is_some() && (column.identity.is_some() || column.generated.is_some()) {
            let other = if column.identity.is_some() { "identity" } else { "generation expression" };
            let message = format!("both default and {other} specified for column \"{}\"", column.name.name);
            return Err(SqlError::new(SqlState::SYNTAX_ERROR, message));
        }
        if serial.is_some()
            && let Some(default) = &column.default
        {
            return Err(SqlError::new(
                SqlState::SYNTAX_ERROR,
                format!("multiple default values specified for column \"{}\"", column.name.name),
            )
            .at(default.position));
        }
        if column.identity.is_some() {
            check_identity_type(ty)?;
        }
        let sequence = match &column.identity {
            Some(identity) => Some(identity.options.clone()),
            None => serial.map(|_| SequenceOptions::default()),
        };
        let default = match &column.default {
            Some(expr) => self.default_text(&column.name, ty, expr)?,
            None => None,
        };
        Ok(NewColumn {
            name: column.name.name.clone(),
            ty,
            domain,
            collation: self
                .collation_of(column.collation.as_ref().map(|collation| collation.name.as_str()), domain),
            not_null: column.not_null || sequence.is_some(),
            default,
            sequence,
            identity: column.identity.as_ref().map(Identity::from),
            generated: None,
            inherited: Inherited::default(),
        })
    }

    /// Refuses types that no column has.
    pub(super) fn check_column_type(&self, column: &str, ty: Type) -> Result<()> {
        if matches!(ty.kind.category(), Category::Pseudo | Category::Unknown) {
            let message = format!("column \"{column}\" has pseudo-type {}", self.shown(ty));
            return Err(SqlError::new(SqlState::INVALID_TABLE_DEFINITION, message));
        }
        Ok(())
    }

    /// A default's text; `None` for NULL.
    pub fn default_text(&mut self, column: &Ident, ty: Type, expr: &Expr) -> Result<Option<String>> {
        if contains_column(expr) {
            return Err(SqlError::new(
                SqlState::FEATURE_NOT_SUPPORTED,
                "cannot use column reference in DEFAULT expression",
            )
            .at(expr.position));
        }
        let (value, text) = self.new_default(expr, ty)?;
        let column = ColumnDesc { name: column.name.clone(), ty, ..ColumnDesc::default() };
        let value = self.as_default(value, &column, expr.position)?;
        Ok((!matches!(value, Scalar::Const { value: Datum::Null, .. })).then_some(text))
    }

    /// A default, and the text that the catalog keeps of it. It is converted whenever it is used; a constant that does not say
    /// its type is one of `ty`.
    pub(super) fn new_default(&mut self, expr: &Expr, ty: Type) -> Result<(Scalar, String)> {
        let (value, notes) = self.with_notes(|binder| {
            let value = binder.lone_expr(expr, "DEFAULT expressions")?;
            let is_unknown = value.ty().kind == TypeKind::Unknown && ty.kind.category() != Category::Pseudo;
            let to = if is_unknown { Type::new(ty.kind) } else { value.ty() };
            binder.coerce(value, to, CastContext::Assignment, expr.position)
        })?;
        if value.any(&mut |s| matches!(s, Scalar::Param { .. })) {
            return Err(
                SqlError::new(SqlState::UNDEFINED_PARAMETER, "there is no parameter $1").at(expr.position)
            );
        }
        Ok((value, print::stored_expression(expr, &notes, &|column| quote_identifier(&column.name))))
    }

    /// Checks a key of a table that has, or will have, these columns.
    pub fn check_key(&self, key: &KeyConstraint, columns: &[ColumnDesc]) -> Result<()> {
        check_key_columns(key, |name| columns.iter().any(|c| c.name == name && !c.hidden))?;
        for name in &key.columns {
            if let Some(column) = columns.iter().find(|c| c.name == name.name) {
                check_key_type(column.ty)?;
            }
        }
        Ok(())
    }

    fn copy(&mut self, copy: &ast::Copy) -> Result<BoundCopy> {
        let options = copy.options.clone();
        let (name, names) = match &copy.source {
            CopySource::Query(statement) => {
                let Planned::Query(plan) = plan(statement, self.catalog, &self.params, self.settings)? else {
                    return Err(SqlError::unsupported("COPY of this statement"));
                };
                if !plan.returns_rows {
                    return Err(SqlError::new(
                        SqlState::FEATURE_NOT_SUPPORTED,
                        "COPY query must have a RETURNING clause",
                    ));
                }
                return Ok(BoundCopy { target: CopyTarget::To(plan), options });
            }
            CopySource::Table { name, columns } => (name, columns),
        };
        let table = self.catalog.table(name.schema.as_deref(), &name.name);
        if let Some(view) = table.as_ref().filter(|table| table.is_view()) {
            let (way, hint) = match copy.from {
                true => ("to", "To enable copying to a view, provide an INSTEAD OF INSERT trigger."),
                false => ("from", "Try the COPY (SELECT ...) TO variant."),
            };
            let message = format!("cannot copy {way} view \"{}\"", view.name);
            return Err(SqlError::new(SqlState::WRONG_OBJECT_TYPE, message).hint(hint));
        }
        let Some(table) = table.filter(|t| t.kind == RelationKind::Table) else {
            return Err(self.no_relation(name));
        };
        self.check_schema(name.schema.as_deref(), table.schema, NOWHERE)?;
        if table.is_partitioned() && !copy.from {
            let message = format!("cannot copy from partitioned table \"{}\"", table.name);
            return Err(SqlError::new(SqlState::WRONG_OBJECT_TYPE, message)
                .hint("Try the COPY (SELECT ...) TO variant."));
        }
        let mut columns = Vec::new();
        for name in names {
            let position = column_position(&table, name)?;
            if columns.contains(&position) {
                return Err(SqlError::new(
                    SqlState::DUPLICATE_COLUMN,
                    format!("column \"{}\" specified more than once", name.name),
                )
                .at(name.position));
            }
            if table.columns[position].generated.is_some() {
                let message = format!("column \"{}\" is a generated column", name.name);
                return Err(SqlError::new(SqlState::INVALID_COLUMN_REFERENCE, message)
                    .detail("Generated columns cannot be used in COPY."));
            }
            columns.push(position);
        }
        if names.is_empty() {
            let is_copied = |column: &ColumnDesc| !column.hidden && column.generated.is_none();
            columns = (0..table.columns.len()).filter(|i| is_copied(&table.columns[*i])).collect();
        }
        let target = if copy.from {
            let mut defaults = Vec::new();
            for position in 0..table.columns.len() {
                // The hidden row id is the executor's to give.
                if !columns.contains(&position) && !table.columns[position].hidden {
                    defaults.push((position, self.default_value(&table, position)?));
                }
            }
            let mut restricted = Vec::new();
            for position in &columns {
                let column = &table.columns[*position];
                if column.domain.is_some() {
                    let value = Scalar::Column { index: *position, ty: column.ty };
                    restricted.push((*position, self.belonging(value, column.domain)?));
                }
            }
            if table.is_partitioned() {
                self.family(&table)?;
            }
            let rules = self.rules([(table.clone(), Changes { inserts: true, ..Changes::default() })])?;
            let is_held = self.is_held(self.on_behalf(), &table)?;
            let filter = copy.filter.as_ref().map(|filter| self.copied(filter, &table)).transpose()?;
            CopyTarget::From { table, columns, defaults, restricted, filter, rules: Arc::new(rules), is_held }
        } else {
            let query = copied_table(name, columns.iter().map(|i| table.columns[*i].name.clone()));
            let Planned::Query(plan) = plan(&query, self.catalog, &self.params, self.settings)? else {
                unreachable!("a query is planned as one")
            };
            CopyTarget::To(plan)
        };
        Ok(BoundCopy { target, options })
    }

    /// WHERE of COPY FROM.
    fn copied(&mut self, filter: &Expr, table: &TableDesc) -> Result<Scalar> {
        let condition = self.over_row(filter, &table.name, &table.columns, own_name, Purpose::Copied)?;
        let is_generated = |scalar: &Scalar| match scalar {
            Scalar::Column { index, .. } => {
                table.columns.get(*index).is_some_and(|column| column.generated.is_some())
            }
            _ => false,
        };
        if condition.any(&mut |scalar| is_generated(scalar)) {
            let message = "generated columns are not supported in COPY FROM WHERE conditions";
            return Err(SqlError::new(SqlState::INVALID_COLUMN_REFERENCE, message).at(filter.position));
        }
        Ok(condition)
    }

    /// The arguments of EXECUTE, converted to the statement's parameter types.
    pub fn arguments(&mut self, execute: &ast::Execute, types: &[Type]) -> Result<Vec<Scalar>> {
        if execute.args.len() != types.len() {
            return Err(SqlError::new(
                SqlState::SYNTAX_ERROR,
                format!("wrong number of parameters for prepared statement \"{}\"", execute.name.name),
            )
            .detail(format!(
                "Expected {} parameters but got {}.",
                types.len(),
                execute.args.len()
            )));
        }
        let mut values = Vec::with_capacity(types.len());
        for (i, (arg, ty)) in execute.args.iter().zip(types).enumerate() {
            let value = self.lone_expr(arg, "EXECUTE parameters")?;
            if let Some((index, position)) = self.param_positions.first() {
                return Err(SqlError::new(
                    SqlState::UNDEFINED_PARAMETER,
                    format!("there is no parameter ${}", index + 1),
                )
                .at(*position));
            }
            match self.try_coerce(value, *ty, CastContext::Assignment, arg.position)? {
                Ok(value) => values.push(value),
                Err(from) => {
                    return Err(SqlError::new(
                        SqlState::DATATYPE_MISMATCH,
                        format!(
                            "parameter ${} of type {} cannot be coerced to the expected type {}",
                            i + 1,
                            self.shown(from),
                            self.shown(*ty)
                        ),
                    )
                    .hint("You will need to rewrite or cast the expression.")
                    .at(arg.position));
                }
            }
        }
        Ok(values)
    }
}

/// `SELECT columns FROM table`.
fn copied_table(name: &ast::ObjectName, columns: impl Iterator<Item = String>) -> Statement {
    let position = name.position;
    let items = columns
        .map(|name| {
            let kind = ExprKind::Column(vec![Ident { name, position }]);
            ast::SelectItem::Expr { expr: Expr { kind, position }, alias: None }
        })
        .collect();
    let select = ast::Select {
        distinct: ast::Distinct::All,
        items,
        from: vec![ast::TableRef::Table {
            name: ast::ObjectName { only: true, ..name.clone() },
            alias: None,
        }],
        filter: None,
        group_by: Vec::new(),
        group_distinct: false,
        having: None,
        windows: Vec::new(),
        position,
    };
    Statement::Query(Box::new(ast::Query {
        with: Vec::new(),
        body: ast::QueryBody::Select(Box::new(select)),
        order_by: Vec::new(),
        limit: None,
        with_ties: false,
        offset: None,
        locking: Vec::new(),
        as_of: None,
        is_cursor: false,
        position,
    }))
}

/// A column as it will be.
pub(super) fn described(column: &NewColumn, attnum: i16) -> ColumnDesc {
    let NewColumn { name, ty, domain, generated, .. } = column;
    let (name, generated) = (name.clone(), generated.clone());
    ColumnDesc { name, ty: *ty, domain: *domain, attnum, generated, ..ColumnDesc::default() }
}

/// Refuses types that no sequence has.
pub fn check_identity_type(ty: Type) -> Result<()> {
    match ty.kind {
        TypeKind::Int2 | TypeKind::Int4 | TypeKind::Int8 => Ok(()),
        _ => {
            let message = "identity column type must be smallint, integer, or bigint";
            Err(SqlError::new(SqlState::INVALID_PARAMETER_VALUE, message))
        }
    }
}

fn check_key_columns(constraint: &KeyConstraint, exists: impl Fn(&str) -> bool) -> Result<()> {
    for (i, name) in constraint.columns.iter().chain(&constraint.included).enumerate() {
        if !exists(&name.name) {
            return Err(SqlError::new(
                SqlState::UNDEFINED_COLUMN,
                format!("column \"{}\" named in key does not exist", name.name),
            )
            .at(constraint.position));
        }
        // What is included may stand there again.
        if constraint.columns.iter().take(i).any(|c| c.name == name.name) && i < constraint.columns.len() {
            let kind = if constraint.primary_key { "primary key" } else { "unique" };
            return Err(SqlError::new(
                SqlState::DUPLICATE_COLUMN,
                format!("column \"{}\" appears twice in {kind} constraint", name.name),
            )
            .at(constraint.position));
        }
    }
    Ok(())
}

fn no_operator_class(ty: Type, method: IndexMethod) -> SqlError {
    let method = method.name();
    let message = format!("data type {ty} has no default operator class for access method \"{method}\"");
    SqlError::new(SqlState::UNDEFINED_OBJECT, message)
        .hint("You must specify an operator class for the index or define a default operator class for the data type.")
}

/// The operator class of a part of a key for which none is named, where an index has to name it. Refuses what has none;
/// `has_scalars`: what contains nothing may stand beside that in an inverted index.
pub(super) fn default_class(ty: Type, method: IndexMethod, has_scalars: bool) -> Result<Option<String>> {
    let kind = ty.kind;
    match method {
        IndexMethod::Gin => {
            let contains = matches!(kind, TypeKind::Jsonb | TypeKind::TsVector | TypeKind::Hstore)
                || kind.element().is_some_and(TypeKind::is_ordered);
            if contains || has_scalars && kind.is_ordered() {
                Ok(None)
            } else {
                Err(no_operator_class(ty, method))
            }
        }
        IndexMethod::Gist if kind == TypeKind::TsVector => Ok(Some(GIST_TERMS[0].to_owned())),
        IndexMethod::Gist if kind == TypeKind::Hstore => Ok(Some(GIST_TERMS[1].to_owned())),
        IndexMethod::Gist | IndexMethod::SpGist if kind.category() == Category::Geometric => {
            Err(SqlError::unsupported(format!("an index of type {} over {ty}", method.name())))
        }
        _ => Ok(None),
    }
}

/// Refuses keys of types that have no order-preserving encoding.
pub(super) fn check_key_type(ty: Type) -> Result<()> {
    if !ty.kind.is_ordered() {
        return Err(no_operator_class(ty, IndexMethod::BTree));
    }
    Ok(())
}

/// Checks an operator class: those of ordered indexes have their type's order, which is that of the "C" collation. Returns the
/// name if it is not the type's own.
pub(super) fn check_operator_class(class: &Ident, ty: Type, method: IndexMethod) -> Result<Option<String>> {
    let is_general = matches!(method, IndexMethod::Gist | IndexMethod::SpGist);
    if is_general && ty.kind.category() == Category::Geometric {
        return Err(SqlError::unsupported(format!("an index of type {} over {ty}", method.name())));
    }
    let name = class.name.as_str();
    if name == "record_image_ops" {
        return Err(SqlError::unsupported(format!("operator class \"{name}\"")).at(class.position));
    }
    // GiST has more by extensions: those of scalars are named after the ordered ones.
    let of_extension = || match name {
        "gist__int_ops" | "gist__intbig_ops" => Some((ty.kind == TypeKind::Int4Array, false)),
        _ => operator_class(IndexMethod::BTree, name.strip_prefix("gist_")?, ty),
    };
    let own = operator_class(method, name, ty);
    let found = if method == IndexMethod::Gist { own.or_else(of_extension) } else { own };
    let (accepts, is_default) = found.ok_or_else(|| unknown_class(class, method))?;
    if !accepts {
        return Err(SqlError::new(
            SqlState::DATATYPE_MISMATCH,
            format!("operator class \"{name}\" does not accept data type {}", Type::new(ty.kind)),
        ));
    }
    let names_terms = method == IndexMethod::Gist && GIST_TERMS.contains(&name);
    Ok((names_terms || !is_default).then(|| name.to_owned()))
}

fn unknown_class(class: &Ident, method: IndexMethod) -> SqlError {
    let (name, method) = (&class.name, method.name());
    let message = format!("operator class \"{name}\" does not exist for access method \"{method}\"");
    SqlError::new(SqlState::UNDEFINED_OBJECT, message)
}

/// Whether an expression names a column, subqueries aside.
pub(super) fn contains_column(expr: &Expr) -> bool {
    let mut stack = vec![expr];
    while let Some(expr) = stack.pop() {
        if let ExprKind::Column(_) | ExprKind::Wildcard(_) = &expr.kind {
            return true;
        }
        stack.extend(expr.children());
    }
    false
}
