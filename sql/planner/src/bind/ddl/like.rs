//! CREATE TABLE ... (LIKE source) and CREATE TABLE ... OF type: copies columns, constraints and
//! indexes from another table or a composite type.

use std::sync::Arc;

use cairn_sql_catalog::tree::{NO_POSITION, objects_in};
use cairn_sql_catalog::{
    ColumnDesc, DeferredKey, DescriptorKind, IndexDesc, IndexKey, IndexMethod, Inherited, RowExpression,
    TableDesc,
};
use cairn_sql_parser::ast::{
    self, ColumnDef, Constraint, CreateIndex, CreateTable, ExclusionConstraint, Expr, ExprKind, Ident,
    IndexItem, KeyConstraint, ObjectName, OrderItem, SequenceOptions, TableLikeClause, TypeName,
};
use cairn_sql_types::collation::COLLATIONS_BY_OID;
use cairn_sql_types::error::{Result, SqlError, SqlState};
use cairn_sql_types::name::TYPES_BY_OID;
use cairn_sql_types::{Field, Oid, Repr, Type};

use crate::bind::Binder;
use crate::bind::statement::to_column_desc;
use crate::plan::{NewCheck, NewColumn};

/// The OID of a composite type and the types of its fields.
type OfType = (Oid, Vec<Type>);

/// The constraints and indexes that a new table copies from other tables.
#[derive(Default)]
pub(crate) struct CopiedDefs {
    pub keys: Vec<KeyConstraint>,
    pub exclusions: Vec<ExclusionConstraint>,
    pub indexes: Vec<CreateIndex>,
    pub checks: Vec<NewCheck>,
    pub likes: Vec<(TableLikeClause, Arc<TableDesc>)>,
    pub like_types: Vec<Oid>,
}

impl Binder<'_> {
    /// Returns the columns of a new table in order: those in `written`, interleaved with those that
    /// LIKE clauses copy.
    pub(crate) fn expand_like_clauses(
        &mut self,
        table: &CreateTable,
        written: &[ColumnDef],
        copied: &mut CopiedDefs,
    ) -> Result<Vec<NewColumn>> {
        let (mut columns, mut at) = (Vec::<NewColumn>::new(), 0);
        for like in table.likes.iter().map(Some).chain([None]) {
            let end = like.map_or(written.len(), |like| like.column_index);
            let others: Vec<ColumnDesc> =
                columns.iter().zip(1..).map(|(c, n)| to_column_desc(c, n)).collect();
            let next = others.len() as i16 + 1;
            let new = self.bind_column_defs(&table.name.name, &others, &written[at..end], next)?;
            if let Some(duplicate) = new.iter().find(|new| columns.iter().any(|other| other.name == new.name))
            {
                return Err(duplicate_column(&duplicate.name));
            }
            columns.extend(new);
            at = end;
            if let Some(like) = like {
                self.expand_like_clause(like, &mut columns, copied)?;
            }
        }
        Ok(columns)
    }

    /// Appends the columns of one LIKE clause, and adds its constraints and indexes to `copied`.
    fn expand_like_clause(
        &mut self,
        like: &TableLikeClause,
        columns: &mut Vec<NewColumn>,
        copied: &mut CopiedDefs,
    ) -> Result<()> {
        let name = &like.table;
        if let Some(view) = self.catalog.system_view(name.schema.as_deref(), &name.name) {
            return Err(
                SqlError::unsupported(format!("LIKE on system relation {}", view.name)).at(name.position)
            );
        }
        if let Some(source) = self.catalog.composite_type(name.schema.as_deref(), &name.name) {
            self.check_schema_usage(name.schema.as_deref(), source.schema, name.position)?;
            for field in source.fields().unwrap_or_default() {
                if columns.iter().any(|other| other.name == field.name) {
                    return Err(duplicate_column(&field.name));
                }
                columns.push(NewColumn::new(field.name.clone(), field.ty));
            }
            copied.like_types.push(source.id);
            return Ok(());
        }
        let Some(source) = self.catalog.table(name.schema.as_deref(), &name.name) else {
            return Err(self.undefined_relation(name));
        };
        self.check_schema_usage(name.schema.as_deref(), source.schema, name.position)?;
        if source.kind == DescriptorKind::Sequence {
            let message = format!("relation \"{}\" is invalid in LIKE clause", source.name);
            return Err(SqlError::new(SqlState::WRONG_OBJECT_TYPE, message)
                .detail("This operation is not supported for sequences.")
                .at(name.position));
        }
        let first = columns.len();
        for column in source.columns.iter().filter(|column| !column.hidden) {
            if columns.iter().any(|other| other.name == column.name) {
                return Err(duplicate_column(&column.name));
            }
            let identity = column.identity.filter(|_| like.identity);
            columns.push(NewColumn {
                not_null: column.not_null_constraint.as_ref().map(|constraint| ast::NotNull {
                    name: Some(constraint.name.clone()),
                    no_inherit: constraint.no_inherit,
                }),
                default: column.default.clone().filter(|_| like.defaults && column.identity.is_none()),
                sequence: identity.map(|_| self.identity_sequence_options(column)),
                identity,
                ..NewColumn::new(column.name.clone(), column.ty)
            });
        }
        // Maps an attribute number of the source table to one of the new table.
        let number = |attnum: i16| -> Option<i16> {
            let mut shown = source.columns.iter().filter(|column| !column.hidden);
            let offset = shown.position(|column| column.attnum == attnum);
            offset.map(|offset| (first + offset) as i16 + 1)
        };
        if like.generated {
            let shown = source.columns.iter().filter(|column| !column.hidden);
            for (column, new) in shown.zip(&mut columns[first..]) {
                new.generated = column.generated.as_ref().map(|expression| expression.remap(&number));
            }
        }
        if like.constraints {
            for check in &source.checks {
                let named = |attnum: &i16| {
                    let number = number(*attnum)?;
                    Some((number, columns[number as usize - 1].name.clone()))
                };
                copied.checks.push(NewCheck {
                    name: Some(check.name.clone()),
                    condition: check.remap_condition(&number),
                    columns: check.columns.iter().filter_map(named).collect(),
                    no_inherit: check.no_inherit,
                    not_enforced: check.not_enforced,
                    validated: true,
                    inherited: Inherited::default(),
                });
            }
        }
        if like.indexes {
            for index in &source.indexes {
                copy_index(&source, index, name.position, copied);
            }
        }
        copied.likes.push((like.clone(), source));
        Ok(())
    }

    /// Returns the definitions that recreate `index` on another table with the same column names.
    pub fn clone_index_definition(
        &self,
        table: &TableDesc,
        index: &IndexDesc,
    ) -> Result<(Vec<Constraint>, Vec<CreateIndex>)> {
        let mut copied = CopiedDefs::default();
        copy_index(table, index, NO_POSITION, &mut copied);
        let exclusions = copied.exclusions.into_iter().map(|new| Constraint::Exclusion(Box::new(new)));
        Ok((copied.keys.into_iter().map(Constraint::Key).chain(exclusions).collect(), copied.indexes))
    }

    /// Returns the options of an identity column's sequence.
    fn identity_sequence_options(&self, column: &ColumnDesc) -> SequenceOptions {
        let oid = column.default.as_ref().and_then(|stored| Some(objects_in(stored).first()?.object));
        let found = oid.and_then(|oid| self.catalog.relation(oid));
        let Some(found) = found.as_ref().and_then(|found| found.sequence.as_ref()) else {
            return SequenceOptions::default();
        };
        SequenceOptions {
            start: Some(found.start),
            increment: Some(found.increment),
            min: Some(Some(found.min)),
            max: Some(Some(found.max)),
            cache: Some(found.cache),
            cycle: Some(found.cycle),
            ..SequenceOptions::default()
        }
    }

    /// Resolves the type of an OF clause. Fails with 42809 unless it is a stand-alone composite
    /// type.
    pub fn resolve_of_type(&self, name: &TypeName) -> Result<(Type, Vec<Field>)> {
        let ty = self.resolve_type(name)?;
        // The row type of a relation has the relation's OID.
        let is_standalone = ty.kind.repr() == Repr::Record && self.catalog.relation(ty.kind.oid()).is_none();
        let fields = self.settings.text.fields(ty.kind).filter(|_| is_standalone && ty.domain().is_none());
        let Some(fields) = fields.map(<[_]>::to_vec) else {
            let error = |what: &str| {
                SqlError::new(SqlState::WRONG_OBJECT_TYPE, format!("type {} is {what}", self.format_type(ty)))
            };
            return Err(match ty.kind.repr() == Repr::Record && ty.domain().is_none() {
                true => error("the row type of another table")
                    .detail("A typed table must use a stand-alone composite type created with CREATE TYPE."),
                false => error("not a composite type"),
            });
        };
        Ok((ty, fields))
    }

    /// Returns the composite type of an OF clause and the column definitions derived from it.
    /// Without OF, returns the columns as written.
    pub(crate) fn expand_of_type(&mut self, table: &CreateTable) -> Result<(Option<OfType>, Vec<ColumnDef>)> {
        let Some(name) = &table.of_type else { return Ok((None, table.columns.clone())) };
        let (ty, fields) = self.resolve_of_type(name)?;
        let mut columns = Vec::with_capacity(fields.len());
        for field in &fields {
            let mut options = table.columns.iter().filter(|column| column.name.name == field.name);
            let written = options.next();
            if options.next().is_some() {
                return Err(duplicate_column(&field.name));
            }
            let name = Ident { name: field.name.clone(), position: name.position };
            let column = written.cloned().unwrap_or(ColumnDef {
                name,
                ty: TypeName {
                    schema: None,
                    name: String::new(),
                    modifiers: Vec::new(),
                    array: false,
                    position: 0,
                },
                collation: None,
                not_null: None,
                default: None,
                identity: None,
                generated: None,
                constraints: Vec::new(),
            });
            columns.push(with_type(column, field.ty));
        }
        if let Some(other) = table.columns.iter().find(|c| !fields.iter().any(|f| f.name == c.name.name)) {
            let message = format!("column \"{}\" does not exist", other.name.name);
            return Err(SqlError::new(SqlState::UNDEFINED_COLUMN, message));
        }
        // Return the field types too, because the type names in the definitions lack modifiers.
        let types = fields.iter().map(|field| field.ty).collect();
        Ok((Some((ty.kind.oid(), types)), columns))
    }
}

/// Sets the type of a column definition, by OID and without modifiers.
pub(crate) fn with_type(mut column: ColumnDef, ty: Type) -> ColumnDef {
    (column.ty.schema, column.ty.position) = (Some(TYPES_BY_OID.to_owned()), NO_POSITION);
    let (named, is_array) = ty.named_oid();
    (column.ty.name, column.ty.array) = (named.to_string(), is_array);
    column.ty.modifiers = Vec::new();
    column
}

fn duplicate_column(column: &str) -> SqlError {
    SqlError::new(SqlState::DUPLICATE_COLUMN, format!("column \"{column}\" specified more than once"))
}

pub(crate) fn copy_index(table: &TableDesc, index: &IndexDesc, position: usize, copied: &mut CopiedDefs) {
    if index.name.is_empty() {
        return;
    }
    let ident = |name: &str| Ident { name: name.to_owned(), position };
    let name = |at: usize| ident(&table.columns[at].name);
    let options = index.options.iter().filter_map(|option| option.split_once('='));
    let options = options.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
    let late = |test: fn(&DeferredKey) -> bool| index.deferred_key.as_ref().is_some_and(test);
    let (deferrable, deferred) = (late(|late| late.deferrable), late(|late| late.deferred));
    let is_exclusion = late(|late| late.exclusion && !late.is_temporal);
    if (index.constraint || index.primary_key) && !is_exclusion {
        copied.keys.push(KeyConstraint {
            name: None,
            primary_key: index.primary_key,
            is_temporal: index.period_column().is_some(),
            columns: index.positions().map(name).collect(),
            included: index.included.iter().map(|at| name(*at)).collect(),
            nulls_not_distinct: index.nulls_not_distinct,
            options,
            using_index: None,
            tablespace: None,
            deferrable,
            deferred,
            position,
        });
        return;
    }
    let column = |at: usize| Expr { kind: ExprKind::Column(vec![name(at)]), position };
    // The column names are the same in the new table.
    let shown = |name: &str, expression: &RowExpression| {
        let tree = expression.text.clone();
        let columns = table.columns.iter().map(|column| (column.attnum, column.name.clone())).collect();
        Expr {
            kind: ExprKind::Stored(Box::new(ast::StoredExpr { tree, columns, name: name.to_owned() })),
            position,
        }
    };
    let mut columns = Vec::with_capacity(index.columns.len());
    for part in &index.columns {
        let expr = match &part.key {
            IndexKey::Column(at) => column(*at),
            IndexKey::Expression(name, expression) => shown(name, expression),
        };
        // Only B-tree indexes accept NULLS FIRST and NULLS LAST.
        let nulls_first = Some(part.nulls_first).filter(|_| index.method == IndexMethod::default());
        columns.push(IndexItem {
            order: OrderItem { expr, descending: part.descending, nulls_first, by_bytes: false },
            collation: part.collation.map(|oid| ObjectName {
                schema: Some(COLLATIONS_BY_OID.to_owned()),
                name: oid.to_string(),
                position: NO_POSITION,
                only: false,
            }),
            class: part.opclass.as_deref().map(ident),
            class_options: part
                .class_options
                .iter()
                .filter_map(|option| option.split_once('='))
                .map(|(name, value)| (name.to_owned(), value.to_owned()))
                .collect(),
        });
    }
    let included = |at: &usize| IndexItem {
        order: OrderItem { expr: column(*at), descending: false, nulls_first: None, by_bytes: false },
        collation: None,
        class: None,
        class_options: Vec::new(),
    };
    let new = CreateIndex {
        name: None,
        table: ObjectName { position, ..ObjectName::default() },
        unique: index.unique,
        if_not_exists: false,
        concurrently: false,
        tablespace: None,
        method: Some(ident(index.method.name())),
        columns,
        included: index.included.iter().map(included).collect(),
        nulls_not_distinct: index.nulls_not_distinct,
        options,
        filter: index.predicate.as_ref().map(|predicate| shown("", predicate)),
    };
    if is_exclusion {
        let conflicts = index.columns.iter().map(|part| part.exclusion_op).collect();
        copied.exclusions.push(ExclusionConstraint { index: new, conflicts, deferrable, deferred });
    } else {
        copied.indexes.push(new);
    }
}
