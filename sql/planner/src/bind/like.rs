//! Tables after the likeness of others: LIKE and OF.

use std::sync::Arc;

use super::Binder;
use super::coerce::NOWHERE;
use super::utility::described;
use super::view::unplaced;
use crate::ast::{
    ColumnDef, Constraint, CreateIndex, CreateTable, ExclusionConstraint, Expr, ExprKind, Ident, IndexItem,
    KeyConstraint, Like, ObjectName, OrderItem, SequenceOptions, TypeName,
};
use crate::catalog::row_expression;
use crate::catalog::{
    ColumnDesc, IndexDesc, IndexKey, IndexMethod, Inherited, LateKey, RelationKind, RowExpression, TableDesc,
};
use crate::error::{Result, SqlError, SqlState};
use crate::parse::parse_expression;
use crate::plan::{NewCheck, NewColumn};
use crate::types::name::TYPES_BY_OID;
use crate::types::{Oid, Repr, Type, TypeKind};

/// A composite type and those of its fields.
type Typed = (Oid, Vec<Type>);

/// What a table gets from those that it is like, besides columns.
#[derive(Default)]
pub(super) struct Copied {
    pub keys: Vec<KeyConstraint>,
    pub exclusions: Vec<ExclusionConstraint>,
    pub indexes: Vec<CreateIndex>,
    pub checks: Vec<NewCheck>,
    pub likes: Vec<(Like, Arc<TableDesc>)>,
}

impl Binder<'_> {
    /// The columns of a new table: those that are `written`, and between them those of LIKE.
    pub(super) fn written_and_copied(
        &mut self,
        table: &CreateTable,
        written: &[ColumnDef],
        copied: &mut Copied,
    ) -> Result<Vec<NewColumn>> {
        let (mut columns, mut at) = (Vec::<NewColumn>::new(), 0);
        for like in table.likes.iter().map(Some).chain([None]) {
            let end = like.map_or(written.len(), |like| like.at);
            let others: Vec<ColumnDesc> = columns.iter().zip(1..).map(|(c, n)| described(c, n)).collect();
            let next = others.len() as i16 + 1;
            let new = self.new_columns(&table.name.name, &others, &written[at..end], next)?;
            if let Some(twice) = new.iter().find(|new| columns.iter().any(|other| other.name == new.name)) {
                return Err(specified_twice(&twice.name));
            }
            columns.extend(new);
            at = end;
            if let Some(like) = like {
                self.columns_like(like, &mut columns, copied)?;
            }
        }
        Ok(columns)
    }

    /// Adds the columns of LIKE.
    fn columns_like(&mut self, like: &Like, columns: &mut Vec<NewColumn>, copied: &mut Copied) -> Result<()> {
        let name = &like.table;
        if let Some(view) = self.catalog.system_view(name.schema.as_deref(), &name.name) {
            return Err(SqlError::unsupported(format!("a table like {}", view.name)).at(name.position));
        }
        let Some(source) = self.catalog.table(name.schema.as_deref(), &name.name) else {
            return Err(self.no_relation(name));
        };
        self.check_schema(name.schema.as_deref(), source.schema, name.position)?;
        if source.kind == RelationKind::Sequence {
            let message = format!("relation \"{}\" is invalid in LIKE clause", source.name);
            return Err(SqlError::new(SqlState::WRONG_OBJECT_TYPE, message)
                .detail("This operation is not supported for sequences.")
                .at(name.position));
        }
        let first = columns.len();
        for column in source.columns.iter().filter(|column| !column.hidden) {
            if columns.iter().any(|other| other.name == column.name) {
                return Err(specified_twice(&column.name));
            }
            let identity = column.identity.filter(|_| like.identity);
            columns.push(NewColumn {
                domain: column.domain,
                collation: column.storage.collation.clone(),
                not_null: column.not_null,
                default: column.default.clone().filter(|_| like.defaults && column.identity.is_none()),
                sequence: identity.map(|_| self.options_of_sequence(column)),
                identity,
                ..NewColumn::new(column.name.clone(), column.ty)
            });
        }
        // Attribute numbers here and there.
        let number = |attnum: i16| -> Option<i16> {
            let mut shown = source.columns.iter().filter(|column| !column.hidden);
            let place = shown.position(|column| column.attnum == attnum);
            place.map(|place| (first + place) as i16 + 1)
        };
        if like.generated {
            let shown = source.columns.iter().filter(|column| !column.hidden);
            for (column, new) in shown.zip(&mut columns[first..]) {
                let renumbered = |expression: &RowExpression| {
                    let text = row_expression::with_columns(&expression.text, |attnum| {
                        number(attnum).map(|number| format!("\"${number}\""))
                    });
                    let used = expression.columns.iter().filter_map(|attnum| number(*attnum));
                    RowExpression::new(text, expression.ty, used.collect())
                };
                new.generated = column.generated.as_ref().map(renumbered);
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
                    condition: check.over(&number),
                    columns: check.columns.iter().filter_map(named).collect(),
                    no_inherit: check.no_inherit,
                    validated: true,
                    inherited: Inherited::default(),
                });
            }
        }
        if like.indexes {
            for index in &source.indexes {
                copy_index(&source, index, name.position, copied)?;
            }
        }
        copied.likes.push((like.clone(), source));
        Ok(())
    }

    /// What makes an index for another table, with columns of the same names, that is like one.
    pub fn index_like(
        &self,
        table: &TableDesc,
        index: &IndexDesc,
    ) -> Result<(Vec<Constraint>, Vec<CreateIndex>)> {
        let mut copied = Copied::default();
        copy_index(table, index, NOWHERE, &mut copied)?;
        let exclusions = copied.exclusions.into_iter().map(|new| Constraint::Exclusion(Box::new(new)));
        Ok((copied.keys.into_iter().map(Constraint::Key).chain(exclusions).collect(), copied.indexes))
    }

    /// What an identity column's sequence is like.
    fn options_of_sequence(&self, column: &ColumnDesc) -> SequenceOptions {
        let oid = column.default.as_ref().and_then(|text| text.split('\'').nth(1)?.parse().ok());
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

    /// The composite type of OF, with the columns that it gives; of another table those that were written.
    pub(super) fn columns_of_type(&mut self, table: &CreateTable) -> Result<(Option<Typed>, Vec<ColumnDef>)> {
        let Some(name) = &table.of else { return Ok((None, table.columns.clone())) };
        let ty = self.resolve_type(name).map_err(unplaced)?;
        let fields = self.settings.text.fields(ty.kind).filter(|_| ty.kind.repr() == Repr::Record);
        let Some(fields) = fields.map(<[_]>::to_vec) else {
            let message = format!("type {} is not a composite type", self.shown(ty));
            return Err(SqlError::new(SqlState::WRONG_OBJECT_TYPE, message));
        };
        let mut columns = Vec::with_capacity(fields.len());
        for field in &fields {
            let written = table.columns.iter().find(|column| column.name.name == field.name);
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
                not_null: false,
                default: None,
                identity: None,
                generated: None,
                constraints: Vec::new(),
            });
            columns.push(with_type(column, field.ty.kind, None));
        }
        if let Some(other) = table.columns.iter().find(|c| !fields.iter().any(|f| f.name == c.name.name)) {
            let message = format!("column \"{}\" does not exist", other.name.name);
            return Err(SqlError::new(SqlState::UNDEFINED_COLUMN, message));
        }
        // With their modifiers, which names do not give.
        let types = fields.iter().map(|field| field.ty).collect();
        Ok((Some((ty.kind.oid(), types)), columns))
    }
}

/// A definition that names its type by OID, without modifiers.
pub(super) fn with_type(mut column: ColumnDef, kind: TypeKind, domain: Option<Oid>) -> ColumnDef {
    let element = kind.element().unwrap_or(kind).oid();
    column.ty.schema = Some(TYPES_BY_OID.to_owned());
    let (named, is_array) = domain.map_or((element, kind.is_array()), crate::types::domain::split);
    (column.ty.name, column.ty.array) = (named.to_string(), is_array);
    column.ty.modifiers = Vec::new();
    column
}

fn specified_twice(column: &str) -> SqlError {
    SqlError::new(SqlState::DUPLICATE_COLUMN, format!("column \"{column}\" specified more than once"))
}

pub(super) fn copy_index(
    table: &TableDesc,
    index: &IndexDesc,
    position: usize,
    copied: &mut Copied,
) -> Result<()> {
    if index.name.is_empty() {
        return Ok(());
    }
    let ident = |name: &str| Ident { name: name.to_owned(), position };
    let name = |at: usize| ident(&table.columns[at].name);
    let options = index.options.iter().filter_map(|option| option.split_once('='));
    let options = options.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
    let late = |is_so: fn(&LateKey) -> bool| index.late.as_ref().is_some_and(is_so);
    let (deferrable, deferred) = (late(|late| late.deferrable), late(|late| late.deferred));
    let is_exclusion = late(|late| late.exclusion);
    if (index.constraint || index.primary_key) && !is_exclusion {
        copied.keys.push(KeyConstraint {
            name: None,
            primary_key: index.primary_key,
            columns: index.positions().map(name).collect(),
            included: index.included.iter().map(|at| name(*at)).collect(),
            nulls_not_distinct: index.nulls_not_distinct,
            options,
            using_index: None,
            deferrable,
            deferred,
            position,
        });
        return Ok(());
    }
    let column = |at: usize| Expr { kind: ExprKind::Column(vec![name(at)]), position };
    // In their texts columns have their names, which are the new table's, too.
    let shown = |expression: &RowExpression| parse_expression(&expression.named(table));
    let mut columns = Vec::with_capacity(index.columns.len());
    for part in &index.columns {
        let expr = match &part.key {
            IndexKey::Column(at) => column(*at),
            IndexKey::Expression(_, expression) => shown(expression)?,
        };
        // The others do not know of it.
        let nulls_first = Some(part.nulls_first).filter(|_| index.method == IndexMethod::default());
        columns.push(IndexItem {
            order: OrderItem { expr, descending: part.descending, nulls_first, by_bytes: false },
            collation: part.collation.as_deref().map(|name| ObjectName {
                schema: None,
                name: name.to_owned(),
                position,
                only: false,
            }),
            class: part.class.as_deref().map(ident),
        });
    }
    let included = |at: &usize| IndexItem {
        order: OrderItem { expr: column(*at), descending: false, nulls_first: None, by_bytes: false },
        collation: None,
        class: None,
    };
    let new = CreateIndex {
        name: None,
        table: ObjectName { position, ..ObjectName::default() },
        unique: index.unique,
        if_not_exists: false,
        concurrently: false,
        method: Some(ident(index.method.name())),
        columns,
        included: index.included.iter().map(included).collect(),
        nulls_not_distinct: index.nulls_not_distinct,
        options,
        filter: index.predicate.as_ref().map(shown).transpose()?,
        is_copy: true,
    };
    if is_exclusion {
        let conflicts = index.columns.iter().map(|part| part.conflict).collect();
        copied.exclusions.push(ExclusionConstraint { index: new, conflicts, deferrable, deferred });
    } else {
        copied.indexes.push(new);
    }
    Ok(())
}
