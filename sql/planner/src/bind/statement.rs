//! The binder's entry point for statements. Queries and data-modifying statements become query
//! trees; all others become a [`Utility`]. Also binds CREATE TABLE, COPY and the arguments of
//! EXECUTE.

use std::sync::Arc;

use cairn_sql_catalog::descriptor::routine::CalledRoutine;
use cairn_sql_catalog::descriptor::storage_option::{OptionTarget, validate};
use cairn_sql_catalog::notify::NotifyMessage;
use cairn_sql_catalog::operator_class::{default_opclass_name, operator_class};
use cairn_sql_catalog::tree::{self, NO_POSITION};
use cairn_sql_catalog::{
    ColumnDesc, DescriptorKind, INVERTED_GIST_OPS, Identity, IndexMethod, Inherited, ObjectHeader, TableDesc,
};
use cairn_sql_expr::Scalar;
use cairn_sql_parser::ast::{
    self, CastContext, ColumnDef, Constraint, CopySource, Expr, ExprKind, Ident, KeyConstraint,
    SequenceOptions, Statement,
};
use cairn_sql_types::error::{Result, SqlError, SqlState};
use cairn_sql_types::{Category, Datum, Field, StoredDefinition, Type, TypeKind};

use super::ddl::inherit::InheritedDefs;
use super::ddl::like::CopiedDefs;
use super::ddl::row_expression::RowExprKind;
use super::dml::column_position;
use super::{Binder, serial_type, without_position};
use crate::lower::TableChanges;
use crate::plan::{
    BoundCopy, CopyTarget, NewColumn, NewTable, OutputColumn, PlannedStatement, Utility, plan, plan_for,
};
use crate::rewrite::Rewriter;

/// A bound statement.
#[allow(clippy::large_enum_variant)]
pub enum BoundStatement {
    /// A query or a data-modifying statement.
    Query(tree::Statement),
    /// Any other statement.
    Utility(Utility),
}

impl Binder<'_> {
    pub fn bind_statement(&mut self, statement: &Statement) -> Result<BoundStatement> {
        self.is_outermost = true;
        let utility = match statement {
            Statement::Query(_)
            | Statement::Stored(_)
            | Statement::Insert(_)
            | Statement::Update(_)
            | Statement::Delete(_)
            | Statement::Merge(_) => {
                return self.bind_query_statement(statement).map(BoundStatement::Query);
            }
            Statement::CreateTable(table) if table.partition_of.is_some() || !table.inherits.is_empty() => {
                // Binding is deferred until the parents are locked.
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
            Statement::CreateTable(table) => {
                Utility::CreateTable(self.bind_create_table(table, &mut Vec::new())?)
            }
            Statement::DropTable(drop) => Utility::DropTable(drop.clone()),
            Statement::CreateView(view) => Utility::CreateView(self.bind_create_view(view)?),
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
                fields: self.bind_type_fields(&new.definition).map_err(without_position)?,
            },
            Statement::AlterType(alter) => Utility::AlterType((**alter).clone()),
            Statement::DropType(drop) => Utility::DropType(drop.clone()),
            Statement::CreateDomain(new) => {
                Utility::CreateDomain { name: new.name.clone(), domain: self.bind_create_domain(new)? }
            }
            Statement::DropDomain(drop) => Utility::DropDomain(drop.clone()),
            Statement::CreateRoutine(create) => {
                Utility::CreateRoutine(Box::new(self.bind_create_routine(create)?))
            }
            Statement::AlterRoutine(alter) => Utility::AlterRoutine {
                signature: self.resolve_signature(&alter.routine, false)?,
                alter: alter.clone(),
            },
            Statement::DropRoutine(drop) => {
                let signatures =
                    drop.routines.iter().map(|routine| self.resolve_signature(routine, drop.if_exists));
                Utility::DropRoutine { signatures: signatures.collect::<Result<_>>()?, drop: drop.clone() }
            }
            Statement::CreateAggregate(create) => Utility::CreateAggregate(create.clone()),
            Statement::Collation(command) => Utility::Collation(command.clone()),
            Statement::CreateOperator(create) => Utility::CreateOperator(create.clone()),
            Statement::AlterOperator(alter) => Utility::AlterOperator(alter.clone()),
            Statement::DropOperator(drop) => Utility::DropOperator(drop.clone()),
            Statement::CreateCast(create) => Utility::CreateCast(create.clone()),
            Statement::DropCast(drop) => Utility::DropCast(drop.clone()),
            Statement::TextSearch(statement) => Utility::TextSearch(statement.clone()),
            Statement::CreateTrigger(create) => {
                Utility::CreateTrigger(Box::new(self.bind_create_trigger(create)?))
            }
            Statement::DropTrigger(drop) => Utility::DropTrigger(drop.clone()),
            Statement::CreateRule(create) => Utility::CreateRule(Box::new(self.bind_create_rule(create)?)),
            Statement::DropRule(drop) => Utility::DropRule(drop.clone()),
            Statement::RenameTriggerOrRule(rename) => Utility::RenameMember(rename.clone()),
            Statement::DropUnsupported(drop) => Utility::DropAbsent(drop.clone()),
            Statement::CreatePolicy(create) => Utility::CreatePolicy(create.clone()),
            Statement::AlterPolicy(alter) => Utility::AlterPolicy(alter.clone()),
            Statement::Statistics(statement) => Utility::Statistics(statement.clone()),
            Statement::Publication(statement) => Utility::Publication(statement.clone()),
            Statement::DropPolicy(drop) => Utility::DropPolicy(drop.clone()),
            Statement::Do(block) => Utility::Do(block.clone()),
            Statement::Call(call) => {
                let call = self.bind_procedure_call(call)?;
                let (called, args) = self.with_planner(|planner| planner.procedure_arguments(&call))?;
                let column =
                    |field: &Field| OutputColumn { name: field.name.clone(), ty: field.ty, source: (0, 0) };
                let columns = match called.routine().outputs().next() {
                    Some(_) => called.columns.iter().map(column).collect(),
                    None => Vec::new(),
                };
                // A parameter in the place of an OUT argument is never evaluated, so it needs no
                // type.
                let known = self.params.iter().map(|ty| ty.filter(|ty| ty.kind != TypeKind::Unknown));
                let parameter_types = known.map(|ty| ty.unwrap_or(Type::new(TypeKind::Text))).collect();
                Utility::Call { called, args, parameter_types, columns }
            }
            Statement::CreateExtension(create) => Utility::CreateExtension(create.clone()),
            Statement::AlterExtension(alter) => Utility::AlterExtension(alter.clone()),
            Statement::ExtensionFile(statement) => Utility::ExtensionFile(statement.clone()),
            Statement::DropExtension(drop) => Utility::DropExtension(drop.clone()),
            Statement::CreateSchema(schema) => Utility::CreateSchema(schema.clone()),
            Statement::AlterSchema(alter) => Utility::AlterSchema(alter.clone()),
            Statement::DropSchema(drop) => Utility::DropSchema(drop.clone()),
            Statement::CreateDatabase(new) => Utility::CreateDatabase((**new).clone()),
            Statement::AlterDatabase(alter) => Utility::AlterDatabase((**alter).clone()),
            Statement::EventTrigger(statement) => Utility::EventTrigger(statement.clone()),
            Statement::AlterLargeObject(alter) => Utility::AlterLargeObject(alter.clone()),
            Statement::DropDatabase(drop) => Utility::DropDatabase(drop.clone()),
            Statement::Tablespace(statement) => Utility::Tablespace(statement.clone()),
            Statement::GrantPrivileges(grant) => Utility::GrantRights((**grant).clone()),
            Statement::AlterDefaultPrivileges(alter) => Utility::DefaultRights((**alter).clone()),
            Statement::Comment(comment) => Utility::Comment((**comment).clone()),
            Statement::ReassignOrDropOwned(owned) => Utility::Owned(owned.clone()),
            Statement::Truncate(truncate) => Utility::Truncate(truncate.clone()),
            Statement::Reindex(reindex) => Utility::Reindex(reindex.clone()),
            Statement::AlterTable(alter) => Utility::AlterTable((**alter).clone()),
            Statement::SplitAt(split) => Utility::SplitAt(split.clone()),
            Statement::RelocateLease(relocate) => Utility::RelocateLease(*relocate),
            Statement::Begin(modes) => Utility::Begin(modes.clone()),
            Statement::Commit { chain } => Utility::Commit { chain: *chain },
            Statement::PrepareTransaction => Utility::PrepareTransaction,
            Statement::FinishPrepared { commits } => Utility::FinishPrepared { commits: *commits },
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
            Statement::ShowRanges(of_type) => Utility::ShowRanges(of_type.clone()),
            Statement::Reset(name) => Utility::Reset(name.clone()),
            Statement::Explain(explain) => {
                let options = explain.options;
                let plan = plan(&explain.statement, self.catalog, &self.params, self.settings)?;
                if let PlannedStatement::Query(query) = &plan
                    && !options.generic_plan
                {
                    self.params = query.parameter_types.iter().copied().map(Some).collect();
                }
                Utility::Explain { plan, options }
            }
            Statement::Analyze(analyze) => Utility::Analyze(analyze.clone()),
            Statement::Vacuum(vacuum) => Utility::Vacuum(vacuum.clone()),
            Statement::Copy(copy) => Utility::Copy(self.bind_copy(copy)?),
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
                let PlannedStatement::Query(plan) = plan(&query, self.catalog, &self.params, self.settings)?
                else {
                    unreachable!("a query always yields a query plan")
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
            Statement::Job(statement) => Utility::Job(statement.clone()),
            Statement::Subscription(statement) => {
                Utility::Subscription { statement: statement.clone(), tables: None }
            }
            Statement::Checkpoint => Utility::Checkpoint,
            Statement::Listen(channel) => Utility::Listen(channel.clone()),
            Statement::Unlisten(channel) => Utility::Unlisten(channel.clone()),
            Statement::Notify(channel, payload) => {
                Utility::Notify(NotifyMessage::new(&channel.name, payload)?)
            }
            Statement::LockTable(lock) => Utility::LockTable(lock.clone()),
            Statement::Role(role) => Utility::Role(role.clone()),
        };
        Ok(BoundStatement::Utility(utility))
    }

    /// Binds CREATE TABLE. Notices about merged columns and constraints are added to `notices` even
    /// if binding fails.
    pub fn bind_create_table(
        &mut self,
        table: &ast::CreateTable,
        notices: &mut Vec<SqlError>,
    ) -> Result<NewTable> {
        let mut inherited = InheritedDefs::new(table);
        let new = self.build_new_table(table, &mut inherited);
        notices.append(&mut inherited.notices);
        new
    }

    fn build_new_table(
        &mut self,
        table: &ast::CreateTable,
        inherited: &mut InheritedDefs,
    ) -> Result<NewTable> {
        self.find_parents(table, inherited)?;
        let (of_type, written) = match &table.partition_of {
            Some(_) => (None, inherited.with_parent_types(&table.columns)?),
            None => self.expand_of_type(table)?,
        };
        let mut constraints: Vec<Constraint> =
            written.iter().flat_map(|column| column.constraints.iter().cloned()).collect();
        constraints.extend(table.constraints.iter().cloned());
        let mut copied = CopiedDefs::default();
        let mut columns = match inherited.parents.is_empty() {
            true => self.expand_like_clauses(table, &written, &mut copied)?,
            false => {
                let plain = |column: &ColumnDef| ColumnDef { generated: None, ..column.clone() };
                let plain: Vec<ColumnDef> = written.iter().map(plain).collect();
                let own = self.expand_like_clauses(table, &plain, &mut copied)?;
                self.merge_inherited_columns(inherited, table, own, &written, &mut copied)?
            }
        };
        if let Some((_, types)) = &of_type {
            // Restore the type modifiers, which the type names in the definitions lack.
            columns.iter_mut().zip(types).for_each(|(column, ty)| column.ty = *ty);
        }
        let copied_keys = copied.keys.len();
        constraints.extend(copied.keys.into_iter().map(Constraint::Key));
        let (mut query, mut view, mut uses) = (None, None, Vec::new());
        if let Some(source) = &table.query {
            if table.materialized {
                let (descs, used) = self.bind_materialized_view(source, table)?;
                (view, uses) = (Some(descs), used);
            }
            let statement = Statement::Query(source.clone());
            let PlannedStatement::Query(plan) =
                plan_for(&statement, self.catalog, &self.params, self.settings, !table.no_data)?
            else {
                unreachable!("a query always yields a query plan")
            };
            if plan.as_of.is_some() {
                return Err(
                    SqlError::unsupported("AS OF SYSTEM TIME in CREATE TABLE AS").at(table.name.position)
                );
            }
            if table.names.len() > plan.columns.len() {
                return Err(SqlError::new(SqlState::SYNTAX_ERROR, "too many column names were specified"));
            }
            for (n, column) in plan.columns.iter().enumerate() {
                let name = table.names.get(n).map_or(&column.name, |name| &name.name);
                let ty = column.ty;
                self.check_column_type(name, ty)?;
                // A function's result lacks the length or precision that its domain enforces.
                let ty = ty.domain().and_then(|oid| self.settings.text.type_of(oid)).unwrap_or(ty);
                let ty = self.derived_column_type(name, ty.with_collation(column.ty.collation), false)?;
                columns.push(NewColumn::new(name.clone(), ty));
            }
            query = Some(plan);
        }
        let (mut keys, mut checks, mut foreign_keys) = (Vec::new(), copied.checks, Vec::new());
        let mut exclusions = copied.exclusions;
        let descs: Vec<ColumnDesc> = columns.iter().zip(1..).map(|(c, n)| to_column_desc(c, n)).collect();
        for constraint in constraints {
            match constraint {
                Constraint::Key(key) => keys.push(key),
                Constraint::NotNull { column, definition, .. } => {
                    let Some(found) = columns.iter_mut().find(|found| found.name == column.name) else {
                        let message = format!(
                            "column \"{}\" of relation \"{}\" does not exist",
                            column.name, table.name.name
                        );
                        return Err(SqlError::new(SqlState::UNDEFINED_COLUMN, message));
                    };
                    definition.merge_into(&mut found.not_null, &column.name)?;
                }
                Constraint::Check(check) => {
                    checks.push(self.bind_new_check(&check, &table.name.name, &descs)?)
                }
                Constraint::ForeignKey(key) => foreign_keys.push(key),
                Constraint::Exclusion(exclusion) => exclusions.push(*exclusion),
            }
        }
        // A new table is empty, so its constraints are valid.
        checks.iter_mut().for_each(|check| check.validated = !check.not_enforced);
        foreign_keys.iter_mut().for_each(|key| key.not_valid = false);
        if table.partitioned.is_some() && checks.iter().any(|check| check.no_inherit) {
            let message =
                format!("cannot add NO INHERIT constraint to partitioned table \"{}\"", table.name.name);
            return Err(SqlError::new(SqlState::INVALID_TABLE_DEFINITION, message));
        }
        let checks = inherited.merge_checks(&table.name.name, checks)?;
        let shape = TableDesc {
            header: ObjectHeader { name: table.name.name.clone(), ..ObjectHeader::default() },
            columns: descs,
            ..TableDesc::default()
        };
        let partitioned =
            table.partitioned.as_ref().map(|by| self.bind_partition_key(by, &shape)).transpose()?;
        let bound = match &table.partition_of {
            Some((_, values)) => Some(self.bind_partition_bound(values, &inherited.parents[0])?),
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
                let column =
                    columns.iter_mut().find(|c| c.name == name.name).expect("key columns were checked above");
                check_key_type(column.ty)?;
                // A partition inherits the key of its parent together with these constraints.
                if constraint.primary_key && (bound.is_none() || column.inherited_not_null.is_none()) {
                    ast::NotNull::default().merge_into(&mut column.not_null, &column.name)?;
                }
            }
        }
        Ok(NewTable {
            name: table.name.clone(),
            unlogged: table.unlogged,
            tablespace: table.tablespace.clone(),
            temporary: table.temporary,
            on_commit: table.on_commit,
            if_not_exists: table.if_not_exists,
            columns,
            keys,
            copied_keys,
            checks,
            foreign_keys,
            exclusions,
            indexes: copied.indexes,
            likes: copied.likes,
            like_types: copied.like_types,
            of: of_type.map(|(ty, _)| ty),
            query,
            options: validate(OptionTarget::Table, &table.options)?,
            no_data: table.no_data,
            view,
            uses,
            parents: inherited.parents.iter().map(|parent| parent.id).collect(),
            written: (!inherited.parents.is_empty()).then(|| Arc::new(table.clone())),
            partitioned,
            bound,
        })
    }

    /// Binds the columns `defined` of a table that already has the columns `others`. Attribute
    /// numbers start at `next`.
    pub fn bind_column_defs(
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
            columns.push(self.bind_column_def(column)?);
        }
        if defined.iter().any(|column| column.generated.is_some()) {
            let new = columns.iter().zip(next..).map(|(column, attnum)| to_column_desc(column, attnum));
            let all: Vec<ColumnDesc> = others.iter().cloned().chain(new).collect();
            let is_generated = |position: &usize| match position.checked_sub(others.len()) {
                None => others[*position].generated.is_some(),
                Some(new) => defined[new].generated.is_some(),
            };
            let generated: Vec<usize> = (0..all.len()).filter(is_generated).collect();
            for (new, (column, defined)) in columns.iter_mut().zip(defined).enumerate() {
                let Some(expr) = &defined.generated else { continue };
                let position = others.len() + new;
                column.generated = Some(self.bind_generation_expr(expr, table, &all, position, &generated)?);
            }
        }
        Ok(columns)
    }

    fn bind_column_def(&mut self, column: &ColumnDef) -> Result<NewColumn> {
        let serial = serial_type(&column.ty.name).filter(|_| column.ty.schema.is_none());
        if serial.is_some() && column.ty.array {
            return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, "array of serial is not implemented")
                .at(column.ty.position));
        }
        let ty = match serial {
            Some(kind) => Type::new(kind),
            None => self.resolve_type(&column.ty)?,
        };
        self.check_column_type(&column.name.name, ty).map_err(|error| error.at(column.name.position))?;
        let ty = self.declare_collation(ty, column.collation.as_ref())?;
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
            Some(expr) => self.define_default(&column.name, ty, expr)?,
            None => None,
        };
        let mut not_null = column.not_null.clone();
        if sequence.is_some() {
            ast::NotNull::default().merge_into(&mut not_null, &column.name.name)?;
        }
        Ok(NewColumn {
            name: column.name.name.clone(),
            ty,
            not_null,
            inherited_not_null: None,
            default,
            sequence,
            identity: column.identity.as_ref().map(Identity::from),
            generated: None,
            inherited: Inherited::default(),
        })
    }

    /// Rejects pseudo-types as column types.
    pub(super) fn check_column_type(&self, column: &str, ty: Type) -> Result<()> {
        let ty = if ty.kind == TypeKind::CstringArray { TypeKind::Cstring.into() } else { ty };
        if ty.kind.is_pseudo() {
            let message = format!("column \"{column}\" has pseudo-type {}", self.format_type(ty));
            return Err(SqlError::new(SqlState::INVALID_TABLE_DEFINITION, message));
        }
        Ok(())
    }

    /// Binds a column default and returns its stored form. Returns `None` if the default is NULL,
    /// unless the column's type is a domain: there, NULL overrides the default of the domain.
    pub fn define_default(
        &mut self,
        column: &Ident,
        ty: Type,
        expr: &Expr,
    ) -> Result<Option<StoredDefinition>> {
        if contains_column(expr) {
            return Err(SqlError::new(
                SqlState::FEATURE_NOT_SUPPORTED,
                "cannot use column reference in DEFAULT expression",
            )
            .at(expr.position));
        }
        let (value, text) = self.bind_default(expr, ty)?;
        let column = ColumnDesc { name: column.name.clone(), ty: ty.base(), ..ColumnDesc::default() };
        let value = self.coerce_default(value, &column)?;
        let is_null = matches!(
            self.with_planner(|planner| planner.standalone(&value))?,
            Scalar::Const { value: Datum::Null, .. }
        );
        // PostgreSQL omits only a bare NULL, and not one that is cast to a length or a precision.
        let has_length = ty.modifier >= 0 && ty.kind != TypeKind::Interval;
        Ok((!is_null || has_length || ty.domain().is_some()).then_some(text))
    }

    /// Binds a default and returns it with its stored form. An unknown literal gets the type
    /// `ty`. Other values are cast each time the default is used.
    pub(super) fn bind_default(&mut self, expr: &Expr, ty: Type) -> Result<(tree::Expr, StoredDefinition)> {
        let value = self.define(|binder| {
            let value = binder.bind_standalone_expr(expr, "DEFAULT expressions")?;
            let is_unknown = value.ty.kind == TypeKind::Unknown && ty.kind.category() != Category::Pseudo;
            if is_unknown {
                binder.coerce(value, Type::new(ty.kind), CastContext::Assignment)
            } else {
                Ok(value)
            }
        })?;
        Ok((value.clone(), self.store_expr(value)?))
    }

    /// Checks a PRIMARY KEY or UNIQUE constraint against a table's columns. The table need not
    /// exist yet.
    pub fn check_key(&self, key: &KeyConstraint, columns: &[ColumnDesc]) -> Result<()> {
        check_key_columns(key, |name| columns.iter().any(|c| c.name == name && !c.hidden))?;
        for name in &key.columns {
            if let Some(column) = columns.iter().find(|c| c.name == name.name) {
                check_key_type(column.ty)?;
            }
        }
        Ok(())
    }

    fn bind_copy(&mut self, copy: &ast::Copy) -> Result<BoundCopy> {
        let options = copy.options.clone();
        let (name, names) = match &copy.source {
            CopySource::Query(statement) => {
                let PlannedStatement::Query(plan) =
                    plan(statement, self.catalog, &self.params, self.settings)?
                else {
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
            let (direction, hint) = match copy.from {
                true => ("to", "To enable copying to a view, provide an INSTEAD OF INSERT trigger."),
                false => ("from", "Try the COPY (SELECT ...) TO variant."),
            };
            let message = format!("cannot copy {direction} view \"{}\"", view.name);
            return Err(SqlError::new(SqlState::WRONG_OBJECT_TYPE, message).hint(hint));
        }
        let Some(table) =
            table.filter(|t| matches!(t.kind, DescriptorKind::Table | DescriptorKind::MaterializedView))
        else {
            return Err(self.undefined_relation(name));
        };
        self.check_schema_usage(name.schema.as_deref(), table.schema, NO_POSITION)?;
        if table.kind == DescriptorKind::MaterializedView && copy.from {
            let message = format!("cannot copy to materialized view \"{}\"", table.name);
            return Err(SqlError::new(SqlState::WRONG_OBJECT_TYPE, message));
        }
        if table.view.as_ref().is_some_and(|view| view.is_unpopulated) {
            let message = format!("cannot copy from unpopulated materialized view \"{}\"", table.name);
            return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message)
                .hint("Use the REFRESH MATERIALIZED VIEW command."));
        }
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
            let (mut planner, mut defaults) = (self.planner(), Vec::new());
            for position in 0..table.columns.len() {
                // The executor assigns the hidden row id.
                let column = &table.columns[position];
                let has_default = || {
                    let of_domain = column.ty.domain().and_then(|oid| self.domain(oid)?.default);
                    column.default.is_some() || of_domain.is_some()
                };
                if !column.hidden
                    && (!columns.contains(&position) || options.default.is_some() && has_default())
                {
                    defaults.push((position, planner.default_value(&table, position)?));
                }
            }
            let mut domain_checks = Vec::new();
            for position in &columns {
                let column = &table.columns[*position];
                if column.ty.domain().is_some() {
                    let value = Scalar::Column { index: *position, ty: column.ty };
                    domain_checks.push((*position, planner.constrain(value, column.ty)?));
                }
            }
            if table.is_partitioned() {
                planner.use_inheritance_tree(&table)?;
            }
            let rules = planner.write_constraints([(
                table.clone(),
                TableChanges { inserts: true, ..TableChanges::default() },
            )])?;
            let has_row_security = Rewriter::new(self).is_row_security_active(&table)?;
            let filter =
                copy.filter.as_ref().map(|filter| self.bind_copy_filter(filter, &table)).transpose()?;
            CopyTarget::From {
                table,
                columns,
                defaults,
                domain_checks,
                filter,
                constraints: Arc::new(rules),
                has_row_security,
            }
        } else {
            let query = copy_to_query(name, columns.iter().map(|i| table.columns[*i].name.clone()));
            let PlannedStatement::Query(plan) = plan(&query, self.catalog, &self.params, self.settings)?
            else {
                unreachable!("a query always yields a query plan")
            };
            CopyTarget::To(plan)
        };
        Ok(BoundCopy { target, options })
    }

    /// Binds the WHERE clause of COPY FROM.
    fn bind_copy_filter(&mut self, filter: &Expr, table: &TableDesc) -> Result<Scalar> {
        let condition = self.bind_over_row(filter, &table.name, &table.columns, RowExprKind::CopyWhere)?;
        let condition = self.planner().over_rows(&condition, &table.columns, 1)?;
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

    /// Binds the arguments of EXECUTE and casts them to the prepared statement's parameter types.
    pub fn bind_execute_args(&mut self, execute: &ast::Execute, types: &[Type]) -> Result<Vec<Scalar>> {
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
            let value = self.bind_standalone_expr(arg, "EXECUTE parameters")?;
            if let Some((index, position)) = self.param_positions.first() {
                return Err(SqlError::new(
                    SqlState::UNDEFINED_PARAMETER,
                    format!("there is no parameter ${}", index + 1),
                )
                .at(*position));
            }
            let mut planner = self.planner();
            match self.try_coerce(value.clone(), *ty, CastContext::Assignment)? {
                // Only a plan can call the functions in a domain's constraints, and it checks its
                // parameters.
                Ok(checked) if ty.domain().is_some() && planner.standalone(&checked)?.calls_routines() => {
                    values.push(planner.standalone(&self.coerce(
                        value,
                        ty.base(),
                        CastContext::Assignment,
                    )?)?)
                }
                Ok(value) => values.push(planner.standalone(&value)?),
                Err(from) => {
                    return Err(SqlError::new(
                        SqlState::DATATYPE_MISMATCH,
                        format!(
                            "parameter ${} of type {} cannot be coerced to the expected type {}",
                            i + 1,
                            self.format_type(from),
                            self.format_type(*ty)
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

/// Builds `SELECT columns FROM ONLY table` for COPY TO.
fn copy_to_query(name: &ast::ObjectName, columns: impl Iterator<Item = String>) -> Statement {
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
    Statement::Query(Box::new(ast::Query::new(ast::QueryBody::Select(Box::new(select)), position)))
}

/// Returns a provisional descriptor for a new column.
pub(super) fn to_column_desc(column: &NewColumn, attnum: i16) -> ColumnDesc {
    let NewColumn { name, ty, generated, .. } = column;
    let (name, generated) = (name.clone(), generated.clone());
    ColumnDesc { name, ty: *ty, attnum, generated, ..ColumnDesc::default() }
}

/// Fails unless the type is valid for an identity column. No domain is.
pub fn check_identity_type(ty: Type) -> Result<()> {
    match ty.kind {
        TypeKind::Int2 | TypeKind::Int4 | TypeKind::Int8 if ty.domain().is_none() => Ok(()),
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
        // Only key columns must be distinct; an INCLUDE column may repeat one.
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

/// Returns the operator class to record for an index column that names none, or `None` if the
/// default needs no name. Fails if the type has no default class. `has_scalars` allows scalar types
/// in a GIN index, as `btree_gin` does.
pub(super) fn default_operator_class(
    ty: Type,
    method: IndexMethod,
    has_scalars: bool,
) -> Result<Option<String>> {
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
        IndexMethod::IvfFlat if kind == TypeKind::Vector => check_index_dimensions(ty, method).map(|()| None),
        IndexMethod::Hnsw | IndexMethod::IvfFlat => Err(no_operator_class(kind.into(), method)),
        IndexMethod::Gist | IndexMethod::SpGist if kind.category() == Category::Geometric => {
            Err(SqlError::unsupported(format!("an index of type {} over {ty}", method.name())))
        }
        IndexMethod::SpGist | IndexMethod::Brin if kind.is_spatial() => {
            Err(SqlError::unsupported(format!("an index of type {} over {ty}", method.name())))
        }
        IndexMethod::Gist => {
            let class = default_opclass_name(method, ty).filter(|class| INVERTED_GIST_OPS.contains(class));
            Ok(class.map(str::to_owned))
        }
        _ => Ok(None),
    }
}

/// Rejects key types that have no order-preserving encoding.
pub(super) fn check_key_type(ty: Type) -> Result<()> {
    if !ty.kind.is_ordered() {
        return Err(no_operator_class(ty, IndexMethod::BTree));
    }
    Ok(())
}

/// Checks that an operator class exists and accepts `ty`. Returns its name unless it is the type's
/// default.
pub(super) fn check_operator_class(class: &Ident, ty: Type, method: IndexMethod) -> Result<Option<String>> {
    let is_general = matches!(method, IndexMethod::Gist | IndexMethod::SpGist);
    if is_general && ty.kind.category() == Category::Geometric {
        return Err(SqlError::unsupported(format!("an index of type {} over {ty}", method.name())));
    }
    let name = class.name.as_str();
    if matches!(name, "record_image_ops" | "gist_geometry_ops_nd") {
        return Err(SqlError::unsupported(format!("operator class \"{name}\"")).at(class.position));
    }
    // The classes of `btree_gist` are named `gist_` followed by the B-tree class.
    let of_extension = || operator_class(IndexMethod::BTree, name.strip_prefix("gist_")?, ty);
    let own = operator_class(method, name, ty);
    let found = if method == IndexMethod::Gist { own.or_else(of_extension) } else { own };
    let (accepts, is_default) = found.ok_or_else(|| unknown_class(class, method))?;
    if !accepts {
        return Err(SqlError::new(
            SqlState::DATATYPE_MISMATCH,
            format!("operator class \"{name}\" does not accept data type {}", Type::new(ty.kind)),
        ));
    }
    if method.is_vector() {
        check_index_dimensions(ty, method)?;
    }
    let names_terms = method == IndexMethod::Gist && INVERTED_GIST_OPS.contains(&name);
    Ok((names_terms || !is_default).then(|| name.to_owned()))
}

/// Applies pgvector's limits to the key of a vector index.
fn check_index_dimensions(ty: Type, method: IndexMethod) -> Result<()> {
    let max = match ty.kind {
        TypeKind::Vector => 2000,
        TypeKind::HalfVec => 4000,
        TypeKind::Bit => 64_000,
        _ => i32::MAX,
    };
    if ty.modifier < 0 {
        return Err(SqlError::new(SqlState::INVALID_PARAMETER_VALUE, "column does not have dimensions"));
    }
    if ty.modifier > max {
        let message = format!("column cannot have more than {max} dimensions for {} index", method.name());
        return Err(SqlError::new(SqlState::PROGRAM_LIMIT, message));
    }
    Ok(())
}

fn unknown_class(class: &Ident, method: IndexMethod) -> SqlError {
    let (name, method) = (&class.name, method.name());
    let message = format!("operator class \"{name}\" does not exist for access method \"{method}\"");
    SqlError::new(SqlState::UNDEFINED_OBJECT, message)
}

/// Returns true if an expression references a column outside its subqueries.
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
