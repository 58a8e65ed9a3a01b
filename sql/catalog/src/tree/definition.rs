//! Stored query trees, and the objects to which they refer.
//!
//! A descriptor holds each [`Definition`] as a [`StoredDefinition`], which is decoded once. It is
//! encoded as JSON, like PostgreSQL's `pg_node_tree`. The names of the tree's fields and variants
//! are therefore part of the stored format, which `sql/tests/scripts/definitions.jsonl` pins.

use std::collections::BTreeSet;

use cairn_sql_types::collation::Derivation;
use cairn_sql_types::{Oid, Repr, Result, SqlError, SqlState, StoredDefinition, Type, TypeKind};
use serde::{Deserialize, Serialize};

use super::{
    Action, Body, CallStyle, Column, ConflictTarget, Constant, Expr, Form, Function, Id, Node, NodeMut,
    Relation, Source, Statement, is_default, relations,
};
use crate::FIRST_USER_OID;
use crate::dependency::{ObjectRef, Part, type_ref};

/// The version of the encoding, which a definition stores.
const FORMAT: u32 = 1;

/// Bytes of stack that suffice to encode, decode or walk the deepest tree that the binder accepts.
const STACK_BYTES: usize = 8 << 20;

/// Encodings up to this length are too shallow to need [`STACK_BYTES`].
const SHALLOW_BYTES: usize = 2048;

/// A stored expression, or the statements of a view, rule action or routine body. Its constants
/// are [`Constant::Text`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Definition {
    format: u32,
    #[serde(default, skip_serializing_if = "is_default")]
    pub expr: Option<Expr>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub statements: Vec<Statement>,
    /// True for a routine body that was written as RETURN.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_return: bool,
    /// The fields of the anonymous record types in the tree, innermost first. The modifier of such
    /// a type is an index into this list.
    #[serde(default, skip_serializing_if = "is_default")]
    pub records: Vec<Vec<Column>>,
    /// The indexes and array types that constants name, each with the object that it belongs to.
    #[serde(default, skip_serializing_if = "is_default")]
    pub owners: Vec<(Oid, Oid)>,
}

/// The outcome of decoding a [`StoredDefinition`].
struct Decoded {
    tree: Result<Definition>,
    encoded_bytes: usize,
}

impl Drop for Decoded {
    // Any thread can drop the last reference to a descriptor.
    fn drop(&mut self) {
        if let Ok(tree) = &mut self.tree {
            with_stack(self.encoded_bytes, || *tree = Definition::of_statements(Vec::new()));
        }
    }
}

impl Definition {
    pub fn of_expr(expr: Expr) -> Definition {
        Definition { expr: Some(expr), ..Definition::of_statements(Vec::new()) }
    }

    pub fn of_statements(statements: Vec<Statement>) -> Definition {
        Definition {
            format: FORMAT,
            expr: None,
            statements,
            is_return: false,
            records: Vec::new(),
            owners: Vec::new(),
        }
    }

    /// Returns the stored form. Panics if the tree has a node that only exists in memory.
    pub fn encode(&self) -> StoredDefinition {
        StoredDefinition::new(
            serde_json::to_string(self).expect("a definition has only nodes that can be stored"),
        )
    }

    /// Passes the tree of a stored definition to `read`, with enough stack to walk it. Fails with
    /// XX001 if it is malformed, which none in a node's catalog is
    /// ([`crate::codec::check_released`]).
    pub fn read<T>(stored: &StoredDefinition, read: impl FnOnce(&Definition) -> T) -> Result<T> {
        with_stack(stored.len(), || {
            let decoded =
                stored.decoded(|text| Decoded { tree: Definition::decode(text), encoded_bytes: text.len() });
            decoded.tree.as_ref().map(read).map_err(SqlError::clone)
        })
    }

    fn decode(stored: &str) -> Result<Definition> {
        let corrupt = |reason: String| {
            SqlError::new(SqlState::DATA_CORRUPTED, format!("stored definition is malformed: {reason}"))
        };
        let mut decoder = serde_json::Deserializer::from_str(stored);
        decoder.disable_recursion_limit();
        match Definition::deserialize(&mut decoder) {
            Ok(definition) if definition.format == FORMAT => Ok(definition),
            Ok(definition) => Err(corrupt(format!("unknown format {}", definition.format))),
            Err(error) => Err(corrupt(error.to_string())),
        }
    }

    /// Returns a stored definition as `change` leaves it. A malformed one stays as it is.
    pub fn edit(stored: &StoredDefinition, change: impl FnOnce(&mut Definition)) -> StoredDefinition {
        let edited = Definition::read(stored, |definition| {
            let mut definition = definition.clone();
            change(&mut definition);
            definition.encode()
        });
        edited.ok().filter(|edited| edited != stored).unwrap_or_else(|| stored.clone())
    }

    /// Returns true if two stored definitions mean the same, however they were written.
    pub fn is_same(a: &StoredDefinition, b: &StoredDefinition) -> bool {
        a == b || Definition::read(a, |a| Definition::read(b, |b| a == b)).flatten().unwrap_or(false)
    }

    /// Returns the expression or the statements.
    pub fn roots(&self) -> impl Iterator<Item = Node<'_>> {
        self.expr.iter().map(Node::Expr).chain(self.statements.iter().map(Node::Statement))
    }

    /// Calls `visit` with every node, children first.
    pub fn walk(&mut self, visit: &mut dyn FnMut(NodeMut<'_>)) {
        self.expr.iter_mut().for_each(|expr| NodeMut::Expr(expr).walk(visit));
        self.statements.iter_mut().for_each(|statement| NodeMut::Statement(statement).walk(visit));
    }

    /// Calls `visit` with every expression, operands first.
    pub fn for_each_expr(&mut self, visit: &mut dyn FnMut(&mut Expr)) {
        self.walk(&mut |node| {
            if let NodeMut::Expr(expr) = node {
                visit(expr);
            }
        });
    }

    /// Calls `visit` with every type in the tree, but not with those in `records`.
    pub fn for_each_type(&mut self, visit: &mut dyn FnMut(&mut Type)) {
        self.walk(&mut |node| {
            let columns: Vec<&mut Vec<Column>> = match node {
                NodeMut::Expr(expr) => return visit(&mut expr.ty),
                NodeMut::Query(query) => match &mut query.body {
                    Body::Set(_, links) => {
                        links.iter_mut().map(|link| &mut link.columns).chain([&mut query.columns]).collect()
                    }
                    _ => vec![&mut query.columns],
                },
                NodeMut::Relation(Relation { source: Source::Functions { calls, .. }, .. }) => {
                    calls.iter_mut().map(|call| &mut call.columns).collect()
                }
                NodeMut::Statement(Statement::Modify(modify)) => vec![&mut modify.columns],
                _ => return,
            };
            columns.into_iter().flatten().for_each(|column| visit(&mut column.ty));
        });
    }

    /// Replaces the OID of every object, as RESTORE must. `map_kind` does so for a type.
    pub fn renumber(&mut self, map: &dyn Fn(&mut Oid), map_kind: &dyn Fn(TypeKind) -> TypeKind) {
        let mut map_type = |ty: &mut Type| {
            let (mut domain, mut collation) = (ty.domain(), ty.collation.to_stored());
            domain.iter_mut().chain(collation.iter_mut().filter(|oid| **oid != Oid::MAX)).for_each(map);
            *ty = ty.with_domain(domain);
            (ty.kind, ty.collation) = (map_kind(ty.kind), Derivation::from_stored(collation));
        };
        self.for_each_type(&mut map_type);
        self.owners.iter_mut().flat_map(|(part, owner)| [part, owner]).for_each(map);
        self.records.iter_mut().flatten().for_each(|field| map_type(&mut field.ty));
        self.walk(&mut |node| match node {
            NodeMut::Expr(expr) => match &mut expr.form {
                Form::Const(Constant::Text(text)) if names_objects(expr.ty) => *text = map_numbers(text, map),
                Form::Collate(oid) => map(oid),
                Form::Call(call)
                | Form::SetFunction(call)
                | Form::Aggregate { call, .. }
                | Form::Window { call, .. } => {
                    if let Function::Routine(oid) = &mut call.function {
                        map(oid);
                    }
                    if let CallStyle::UserOperator(oid) = &mut call.style {
                        map(oid);
                    }
                }
                _ => {}
            },
            NodeMut::Query(query) => {
                if let Body::Select(select) = &mut query.body {
                    select.grouped_tables.iter_mut().for_each(map);
                }
            }
            NodeMut::Relation(Relation { source: Source::Table { oid, .. }, .. }) => map(oid),
            _ => {}
        });
    }

    /// Renumbers the fields of the composite type `kind` after the field `dropped` is removed.
    pub fn drop_field(&mut self, kind: TypeKind, dropped: i16) {
        // No field has the number 0, so a value that was given for the dropped one is ignored.
        let map = |number: &mut i16| {
            *number = if *number == dropped { 0 } else { *number - i16::from(*number > dropped) }
        };
        self.walk(&mut |node| match node {
            NodeMut::Expr(expr) => match &mut expr.form {
                Form::Field(number, _) if expr.args[0].ty.kind == kind => map(number),
                Form::Row(numbers) if expr.ty.kind == kind => numbers.iter_mut().for_each(map),
                _ => {}
            },
            NodeMut::Relation(Relation { source: Source::Functions { calls, .. }, .. }) => {
                let calls = calls.iter_mut().filter(|call| call.value.ty.kind == kind);
                calls.flat_map(|call| &mut call.fields).for_each(map);
            }
            _ => {}
        });
    }

    /// Calls `visit` with the table and the name of each constraint that ON CONFLICT names.
    pub fn for_each_constraint(&mut self, visit: &mut dyn FnMut(Oid, &mut String)) {
        self.walk(&mut |node| {
            if let NodeMut::Statement(Statement::Modify(modify)) = node
                && let (table, Action::Insert(_, Some(conflict))) = (modify.oid(), &mut modify.action)
                && let ConflictTarget::Constraint(name) = &mut conflict.target
            {
                visit(table, name);
            }
        });
    }

    /// Returns the objects, columns and fields that it uses. `owner` is the table whose rows it
    /// receives as [`super::ROW`] and [`super::NEW_ROW`], if their columns are to be listed.
    pub fn references(&self, owner: Option<Oid>) -> BTreeSet<ObjectRef> {
        let mut collector = Collector { owners: &self.owners, scope: Vec::new(), found: BTreeSet::new() };
        collector.scope.extend(
            owner
                .into_iter()
                .flat_map(|oid| [super::ROW, super::NEW_ROW].map(|id| (id, Columns::Table(oid)))),
        );
        self.roots().for_each(|root| collector.node(root));
        collector.found
    }

    /// Returns the tables whose primary key lets a query select columns that it does not group by.
    pub fn grouped_tables(&self) -> Vec<Oid> {
        let mut tables = Vec::new();
        for root in self.roots() {
            root.walk(&mut |node| {
                if let Node::Query(query) = node {
                    tables.extend(query.select().into_iter().flat_map(|select| &select.grouped_tables));
                }
                true
            });
        }
        tables
    }
}

/// Runs `walk` with enough stack for a tree whose encoding has this length.
fn with_stack<T>(encoded_bytes: usize, walk: impl FnOnce() -> T) -> T {
    let needed = if encoded_bytes > SHALLOW_BYTES { STACK_BYTES / 2 } else { 128 << 10 };
    stacker::maybe_grow(needed, STACK_BYTES, walk)
}

/// Returns true if values of this type are OIDs of objects.
fn names_objects(ty: Type) -> bool {
    ty.kind.element().unwrap_or(ty.kind).is_oid_alias()
}

/// Maps each number in the text of an OID, or of an array of OIDs.
fn map_numbers(text: &str, map: &dyn Fn(&mut Oid)) -> String {
    let pieces = text.split_inclusive(|c: char| !c.is_ascii_digit()).map(|piece| {
        let digits = piece.trim_end_matches(|c: char| !c.is_ascii_digit());
        let Ok(mut oid) = digits.parse() else { return piece.to_owned() };
        map(&mut oid);
        format!("{oid}{}", &piece[digits.len()..])
    });
    pieces.collect()
}

/// What the column numbers of a FROM item stand for.
#[derive(Clone, Copy)]
enum Columns<'a> {
    Table(Oid),
    Functions(&'a [super::TableCall]),
    Other,
}

/// Collects the references of a tree.
struct Collector<'a> {
    owners: &'a [(Oid, Oid)],
    scope: Vec<(Id, Columns<'a>)>,
    found: BTreeSet<ObjectRef>,
}

impl<'a> Collector<'a> {
    fn node(&mut self, node: Node<'a>) {
        let outer = self.scope.len();
        match node {
            Node::Expr(expr) => self.expr(expr),
            Node::Query(query) => self.declare(query.select().map_or(&[], |select| &select.from)),
            Node::Statement(Statement::Modify(modify)) => {
                self.scope.extend(modify.row_ids().into_iter().map(|id| (id, Columns::Table(modify.oid()))));
                self.declare(&modify.from);
            }
            Node::Relation(relation) => match &relation.source {
                Source::Table { oid, .. } => drop(self.found.insert(ObjectRef::whole(*oid))),
                Source::Functions { calls, .. } => {
                    let defined =
                        calls.iter().filter(|call| call.has_definitions).flat_map(|call| &call.columns);
                    self.found.extend(defined.filter_map(|column| type_ref(column.ty)));
                }
                _ => {}
            },
            Node::From(_) | Node::Statement(_) => {}
        }
        node.for_each_child(&mut |child| self.node(child));
        self.scope.truncate(outer);
    }

    fn declare(&mut self, from: &'a [super::FromItem]) {
        self.scope.extend(relations(from).into_iter().map(|relation| match &relation.source {
            Source::Table { oid, .. } => (relation.id, Columns::Table(*oid)),
            Source::Functions { calls, .. } => (relation.id, Columns::Functions(calls)),
            _ => (relation.id, Columns::Other),
        }));
    }

    fn expr(&mut self, expr: &Expr) {
        match &expr.form {
            Form::Column(id, number @ 1..) => match self.scope.iter().rev().find(|(other, _)| other == id) {
                Some((_, Columns::Table(object))) => {
                    self.found.insert(ObjectRef { object: *object, part: Part::Column(*number) });
                }
                Some((_, Columns::Functions(calls))) => {
                    let mut fields = calls.iter().flat_map(|call| {
                        (0..call.columns.len()).map(move |n| Some((call.value.ty, *call.fields.get(n)?)))
                    });
                    if let Some((ty, field)) = fields.nth(*number as usize - 1).flatten() {
                        self.field(ty, field);
                    }
                }
                _ => {}
            },
            Form::Field(number, _) => self.field(expr.args[0].ty, *number),
            Form::Collate(oid) => self.object(*oid),
            Form::Const(constant) => {
                self.found.extend(type_ref(expr.ty));
                // As in PostgreSQL, the elements of an array are not tracked. Roles are not objects
                // of a database.
                if let Constant::Text(text) = constant
                    && expr.ty.kind.is_oid_alias()
                    && expr.ty.kind != TypeKind::Regrole
                {
                    let oid = text.parse().unwrap_or(0);
                    let part =
                        if expr.ty.kind == TypeKind::Regclass { Part::Index(oid) } else { Part::Array };
                    match self.owners.iter().find(|(other, _)| *other == oid) {
                        Some((_, object)) => drop(self.found.insert(ObjectRef { object: *object, part })),
                        None => self.object(oid),
                    }
                }
            }
            Form::Cast(_) | Form::Row(_) | Form::Array | Form::MakeRange | Form::Syntax { .. } => {
                self.found.extend(type_ref(expr.ty));
            }
            form => {
                // An operator in turn depends on its function.
                if let Some((CallStyle::UserOperator(oid), _) | (_, Function::Routine(oid))) =
                    form.call().map(|call| (call.style, call.function))
                {
                    self.object(oid);
                }
            }
        }
    }

    fn object(&mut self, oid: Oid) {
        self.found.extend((oid >= FIRST_USER_OID).then_some(ObjectRef::whole(oid)));
    }

    fn field(&mut self, row: Type, number: i16) {
        let object = row.kind.oid();
        if row.kind.repr() == Repr::Record && object >= FIRST_USER_OID {
            self.found.insert(ObjectRef { object, part: Part::Column(number) });
        }
    }
}

/// Encodes a [`Type`] as a list of numbers, without trailing zeros.
pub(super) mod stored_type {
    use cairn_sql_types::collation::Derivation;
    use cairn_sql_types::{Type, TypeKind};
    use serde::de::Error;
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    pub fn serialize<S: Serializer>(ty: &Type, serializer: S) -> Result<S::Ok, S::Error> {
        let ((related, repr), [collation, other]) = (ty.kind.to_stored(), ty.collation.to_stored());
        let modifier = ty.modifier.wrapping_add(1).cast_unsigned();
        let numbers = [ty.kind.oid(), modifier, related, repr, ty.domain().unwrap_or(0), collation, other];
        let length = numbers.iter().rposition(|number| *number != 0).map_or(0, |last| last + 1);
        numbers[..length].serialize(serializer)
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Type, D::Error> {
        let numbers = Vec::<u32>::deserialize(deserializer)?;
        let [oid, modifier, related, repr, domain, collation, other] =
            std::array::from_fn(|n| numbers.get(n).copied().unwrap_or(0));
        let kind =
            TypeKind::from_stored(oid, related, repr).ok_or_else(|| D::Error::custom("unknown type"))?;
        let mut ty = Type::with_modifier(kind, modifier.cast_signed().wrapping_sub(1));
        ty.collation = Derivation::from_stored([collation, other]);
        Ok(ty.with_domain((domain != 0).then_some(domain)))
    }
}
