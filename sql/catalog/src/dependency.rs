//! Dependencies between objects: the equivalent of PostgreSQL's `pg_depend`, computed instead of
//! stored.
//!
//! Each descriptor reports the dependencies of its parts ([`Descriptor::dependencies`]), and stored
//! definitions refer to objects by OID. There is thus no separate table to keep
//! consistent. A transaction that adds a reference to an object holds that object's lock until it
//! commits, and DROP examines the descriptors while holding the same lock
//! (`sql/ddl/src/dependents.rs`), so it cannot miss a new dependent.

use std::collections::BTreeSet;

use cairn_sql_types::{Domain, Oid, StoredDefinition, Type, TypeKind};

use crate::descriptor::cast::UserCastMethod;
use crate::object_index::ObjectKey;
use crate::tree::{Definition, objects_in};
use crate::{
    CastDesc, Catalog, ColumnDesc, Descriptor, DescriptorKind, FunctionRef, IndexColumn, ObjectHeader,
    OperatorDesc, RoutineDesc, RowExpression, TableDesc, TypeDesc, TypeForm,
};

/// A part of an object that can be dropped on its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Part {
    /// The object itself.
    Whole,
    /// A column by attribute number, or a field of a composite type by 1-based position.
    Column(i16),
    /// A column's default.
    Default(i16),
    /// A constraint by OID. A constraint with an index uses the index's OID. A domain constraint
    /// uses its 1-based position.
    Constraint(Oid),
    Index(Oid),
    Trigger(Oid),
    Policy(Oid),
    /// The membership of a table or schema in a publication.
    Publication(Oid),
    Rule(Oid),
    Statistics(Oid),
    /// The array type of a type.
    Array,
}

/// An object, or a part of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ObjectRef {
    /// OID of the object's descriptor.
    pub object: Oid,
    pub part: Part,
}

/// Determines what happens to a dependent object when the referenced object is dropped
/// (`pg_depend.deptype`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DependencyType {
    /// The drop fails unless CASCADE is specified.
    Normal,
    /// The dependent object is dropped silently.
    Auto,
}

/// A dependency of one part of an object on another object or part.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Dependency {
    /// The dependent part.
    pub dependent: Part,
    /// The object or part that it depends on.
    pub referenced: ObjectRef,
    pub kind: DependencyType,
}

impl ObjectRef {
    pub fn whole(object: Oid) -> ObjectRef {
        ObjectRef { object, part: Part::Whole }
    }
}

impl Dependency {
    /// Creates a dependency that prevents dropping `referenced` without CASCADE.
    pub fn normal(dependent: Part, referenced: ObjectRef) -> Dependency {
        Dependency { dependent, referenced, kind: DependencyType::Normal }
    }

    /// Creates a dependency that drops `dependent` together with `referenced`.
    pub fn auto(dependent: Part, referenced: ObjectRef) -> Dependency {
        Dependency { dependent, referenced, kind: DependencyType::Auto }
    }
}

impl Descriptor {
    /// Returns the dependencies of all parts of this object, including those on its own parts.
    pub fn dependencies(&self) -> Vec<Dependency> {
        let mut deps = Vec::new();
        if !self.kind.is_shared() {
            deps.push(Dependency::normal(Part::Whole, ObjectRef::whole(self.schema)));
        }
        match self {
            Descriptor::Relation(relation) => relation.add_deps(&mut deps),
            Descriptor::Type(ty) => ty.add_deps(&mut deps),
            Descriptor::TextSearch(search) => {
                let used = search.definition.references().into_iter();
                deps.extend(used.map(|id| Dependency::normal(Part::Whole, ObjectRef::whole(id))));
            }
            Descriptor::Routine(routine) => routine.add_deps(&mut deps),
            Descriptor::Collation(_) => {}
            Descriptor::Operator(operator) => operator.add_deps(&mut deps),
            Descriptor::Cast(cast) => cast.add_deps(&mut deps),
            Descriptor::Publication(publication) => publication.add_deps(&mut deps),
            Descriptor::Database(database) => {
                deps.extend(database.event_triggers.iter().map(|trigger| {
                    Dependency::normal(Part::Trigger(trigger.id), ObjectRef::whole(trigger.function))
                }));
            }
            Descriptor::Extension(extension) => {
                let required = extension.installed.iter().flat_map(|version| &version.requires);
                deps.extend(required.map(|id| Dependency::normal(Part::Whole, ObjectRef::whole(*id))));
            }
            Descriptor::Schema(_)
            | Descriptor::ExtensionFile(_)
            | Descriptor::RoleSettings(_)
            | Descriptor::Tablespace(_) => {}
        }
        let collations = self.declared_collations().into_iter();
        deps.extend(collations.map(|(part, oid)| Dependency::normal(part, ObjectRef::whole(oid))));
        let mut named = Vec::new();
        for (dependent, stored) in self.queries() {
            let used = Definition::read(stored, |definition| {
                definition.references(self.as_table().map(|table| table.id))
            });
            named.extend(used.into_iter().flatten().map(|used| Dependency::normal(dependent, used)));
        }
        // System views cannot be dropped.
        named.retain(|needed| needed.referenced.object >= crate::FIRST_USER_OID);
        let named = named.into_iter();
        deps.extend(named.filter(|needed| needed.referenced != self.part_ref(Part::Whole)));
        deps
    }

    /// Returns the OIDs of the objects that this one depends on, excluding itself and its schema.
    pub fn referenced_objects(&self) -> BTreeSet<Oid> {
        let needed = self.dependencies().into_iter().map(|needed| needed.referenced.object);
        needed.filter(|id| *id != self.id && *id != self.schema).collect()
    }

    /// Returns the user-defined types in the object's declaration: those of its columns, fields,
    /// arguments and result, or a domain's base type.
    pub fn declared_types(&self) -> BTreeSet<(Part, Oid)> {
        let column = |column: &ColumnDesc| (Part::Column(column.attnum), column.ty);
        let mut deps: Vec<(Part, Type)> = Vec::new();
        match self {
            Descriptor::Relation(table) => deps.extend(table.columns.iter().map(column)),
            Descriptor::Type(ty) => {
                for (position, field) in (1..).zip(ty.fields().unwrap_or_default()) {
                    deps.push((Part::Column(position), field.ty));
                }
                deps.extend(ty.domain().map(|domain| (Part::Whole, domain.base)));
            }
            Descriptor::Routine(routine) => {
                let routine = &routine.definition;
                deps.extend(routine.args.iter().map(|arg| (Part::Whole, arg.ty)));
                deps.push((Part::Whole, routine.result.ty));
            }
            _ => {}
        }
        deps.into_iter().filter_map(|(part, ty)| Some((part, type_ref(ty)?.object))).collect()
    }

    /// Returns the user-defined types that its values directly contain, and its parent tables.
    pub fn components(&self) -> BTreeSet<Oid> {
        if self.kind == DescriptorKind::Routine {
            return BTreeSet::new();
        }
        let subtype = match self.as_type().map(|ty| &ty.form) {
            Some(TypeForm::Range { subtype: of, .. } | TypeForm::Multirange(of)) => type_ref(*of),
            _ => None,
        };
        let declared = self.declared_types().into_iter().map(|(_, id)| id);
        let parents = self.as_table().into_iter().flat_map(|table| &table.parents);
        declared.chain(subtype.map(|ty| ty.object)).chain(parents.copied()).collect()
    }
}

impl ObjectHeader {
    fn part_ref(&self, part: Part) -> ObjectRef {
        ObjectRef { object: self.id, part }
    }
}

impl TableDesc {
    fn add_deps(&self, deps: &mut Vec<Dependency>) {
        if self.has_rows() {
            self.add_table_deps(deps);
        } else if self.is_view() {
            self.add_trigger_deps(deps);
        }
        let owner = self.sequence.as_ref().and_then(|sequence| sequence.owned_by);
        deps.extend(owner.map(|(object, column)| {
            Dependency::auto(Part::Whole, ObjectRef { object, part: Part::Column(column) })
        }));
        for rule in &self.rules {
            deps.push(Dependency::auto(Part::Rule(rule.id), self.part_ref(Part::Whole)));
        }
    }

    fn add_table_deps(&self, deps: &mut Vec<Dependency>) {
        deps.extend(self.of_type.map(|ty| Dependency::normal(Part::Whole, ObjectRef::whole(ty))));
        let kind = if self.is_partition() { DependencyType::Auto } else { DependencyType::Normal };
        let parents = self.parents.iter().map(|parent| ObjectRef::whole(*parent));
        deps.extend(parents.map(|on| Dependency { dependent: Part::Whole, referenced: on, kind }));
        let key_parts = self.partition_key.iter().flat_map(|key| &key.columns);
        for expression in key_parts.filter_map(|part| part.expression()) {
            deps.extend(text_deps(&expression.text, Part::Whole));
        }
        for column in &self.columns {
            let part = Part::Column(column.attnum);
            deps.extend(type_ref(column.ty).map(|ty| Dependency::normal(part, ty)));
            if let Some(generated) = &column.generated {
                let used = generated.columns.iter().map(|attnum| self.part_ref(Part::Column(*attnum)));
                deps.extend(used.map(|used| Dependency::normal(part, used)));
                deps.extend(text_deps(&generated.text, part));
            }
            if let Some(text) = &column.default {
                let default = Part::Default(column.attnum);
                deps.push(Dependency::auto(default, self.part_ref(part)));
                deps.extend(text_deps(text, default));
            }
        }
        for index in &self.indexes {
            let mut dependent = Part::Index(index.id);
            if index.constraint || index.primary_key {
                let constraint = Part::Constraint(index.id);
                deps.push(Dependency::auto(dependent, self.part_ref(constraint)));
                dependent = constraint;
            }
            deps.extend(
                index
                    .parent
                    .and_then(|parent_part| self.parent_part_dep(dependent, Part::Index(parent_part))),
            );
            let key_columns = index.positions().chain(index.included.iter().copied());
            let key_columns = key_columns.map(|position| self.columns[position].attnum);
            let expr_columns = index.expressions().flat_map(|expression| expression.columns.iter().copied());
            let columns = key_columns.chain(expr_columns).map(Part::Column);
            deps.extend(columns.map(|column| Dependency::auto(dependent, self.part_ref(column))));
            deps.extend(index.expressions().flat_map(|expression| text_deps(&expression.text, dependent)));
            deps.extend(index.expressions().flat_map(|expression| body_deps(expression, dependent)));
        }
        let partition_columns = self.partition_key.iter().flat_map(|key| &key.columns);
        for expression in partition_columns.filter_map(IndexColumn::expression) {
            deps.extend(body_deps(expression, Part::Whole));
        }
        for check in &self.checks {
            let dependent = Part::Constraint(check.id);
            deps.extend(self.constraint_column_deps(dependent, &check.columns));
            deps.extend(text_deps(&check.condition, dependent));
        }
        self.add_trigger_deps(deps);
        for object in &self.statistics_objects {
            let dependent = Part::Statistics(object.id);
            let on_column = |attnum: &i16| Dependency::auto(dependent, self.part_ref(Part::Column(*attnum)));
            deps.extend(object.columns.iter().map(on_column));
            if object.schema != self.schema {
                deps.push(Dependency::normal(dependent, ObjectRef::whole(object.schema)));
            }
        }
        for policy in &self.policies {
            deps.push(Dependency::auto(Part::Policy(policy.id), self.part_ref(Part::Whole)));
        }
        for key in &self.foreign_keys {
            let dependent = Part::Constraint(key.id);
            deps.extend(self.constraint_column_deps(dependent, &key.columns));
            if let Some(parent_part) = key.parent {
                // A cloned foreign key depends only on the partitioned table's constraint, not on
                // the referenced table.
                deps.extend(self.parent_part_dep(dependent, Part::Constraint(parent_part)));
                continue;
            }
            let referenced = key.referenced.iter().map(|attnum| Part::Column(*attnum));
            deps.extend(
                referenced.map(|part| Dependency::normal(dependent, ObjectRef { object: key.table, part })),
            );
        }
    }

    fn add_trigger_deps(&self, deps: &mut Vec<Dependency>) {
        for trigger in &self.triggers {
            let dependent = Part::Trigger(trigger.id);
            deps.push(Dependency::auto(dependent, self.part_ref(Part::Whole)));
            if let Some(parent_part) = trigger.parent {
                deps.extend(self.parent_part_dep(dependent, Part::Trigger(parent_part)));
                continue;
            }
            deps.push(Dependency::normal(dependent, ObjectRef::whole(trigger.function)));
            let columns = trigger.columns.iter().copied().chain(trigger.used_columns());
            deps.extend(
                columns.map(|attnum| Dependency::normal(dependent, self.part_ref(Part::Column(attnum)))),
            );
            deps.extend(trigger.condition.iter().flat_map(|text| text_deps(text, dependent)));
        }
    }

    /// Returns the automatic dependency of a partition's part on the corresponding part of the
    /// partitioned table.
    fn parent_part_dep(&self, dependent: Part, part: Part) -> Option<Dependency> {
        self.partition_of().map(|object| Dependency::auto(dependent, ObjectRef { object, part }))
    }

    /// Returns the automatic dependencies of a constraint on each of its columns, or on the table
    /// if it uses no columns.
    fn constraint_column_deps<'a>(
        &'a self,
        dependent: Part,
        columns: &'a [i16],
    ) -> impl Iterator<Item = Dependency> + 'a {
        let parent_part = columns.is_empty().then_some(Part::Whole);
        let parts = columns.iter().map(|attnum| Part::Column(*attnum)).chain(parent_part);
        parts.map(move |part| Dependency::auto(dependent, self.part_ref(part)))
    }
}

impl TypeDesc {
    fn add_deps(&self, deps: &mut Vec<Dependency>) {
        deps.push(Dependency::auto(Part::Array, self.part_ref(Part::Whole)));
        match &self.form {
            TypeForm::Composite(fields) => {
                for (position, field) in (1..).zip(fields) {
                    deps.extend(type_ref(field.ty).map(|ty| Dependency::normal(Part::Column(position), ty)));
                }
            }
            TypeForm::Domain(domain) => self.add_domain_deps(domain, deps),
            TypeForm::Range { subtype, .. } => {
                deps.extend(type_ref(*subtype).map(|subtype| Dependency::normal(Part::Whole, subtype)));
            }
            TypeForm::Multirange(range) => {
                deps.extend(type_ref(*range).map(|range| Dependency::auto(Part::Whole, range)));
            }
            TypeForm::Enum(_) => {}
        }
    }

    fn add_domain_deps(&self, domain: &Domain, deps: &mut Vec<Dependency>) {
        deps.extend(type_ref(domain.base).map(|base| Dependency::normal(Part::Whole, base)));
        deps.extend(domain.default.iter().flat_map(|text| text_deps(text, Part::Whole)));
        for (position, check) in (1..).zip(&domain.checks) {
            let dependent = Part::Constraint(position);
            deps.push(Dependency::auto(dependent, self.part_ref(Part::Whole)));
            deps.extend(text_deps(&check.condition, dependent));
        }
    }
}

impl RoutineDesc {
    fn add_deps(&self, deps: &mut Vec<Dependency>) {
        let routine = &self.definition;
        let types = routine.args.iter().map(|arg| arg.ty).chain([routine.result.ty]);
        deps.extend(types.filter_map(type_ref).map(|ty| Dependency::normal(Part::Whole, ty)));
        let defaults = routine.args.iter().filter_map(|arg| arg.default.as_ref());
        deps.extend(defaults.flat_map(|text| text_deps(text, Part::Whole)));
        let Some(aggregate) = &routine.aggregate else { return };
        deps.extend(
            aggregate.functions().chain(&aggregate.sort_operator).filter_map(FunctionRef::dependency),
        );
        deps.extend(
            aggregate.state_types().filter_map(type_ref).map(|ty| Dependency::normal(Part::Whole, ty)),
        );
    }
}

impl OperatorDesc {
    fn add_deps(&self, deps: &mut Vec<Dependency>) {
        let operator = &self.definition;
        deps.extend(operator.function.dependency());
        let types = operator.operands().into_iter().chain([operator.result]).filter_map(type_ref);
        deps.extend(types.map(|ty| Dependency::normal(Part::Whole, ty)));
    }
}

impl CastDesc {
    fn add_deps(&self, deps: &mut Vec<Dependency>) {
        let cast = &self.definition;
        let types = [cast.from, cast.to].into_iter().filter_map(type_ref);
        deps.extend(types.map(|ty| Dependency::normal(Part::Whole, ty)));
        if let UserCastMethod::Function(function) = &cast.method {
            deps.extend(function.dependency());
        }
    }
}

impl Catalog {
    /// Returns all dependencies in the catalog, each with its dependent object.
    pub fn dependencies(&self) -> Vec<(ObjectRef, Dependency)> {
        self.all().flat_map(|object| self.dependencies_of(object)).collect()
    }

    /// Returns the dependencies of an object, including those that can be determined only from
    /// other descriptors.
    pub fn dependencies_of(&self, object: &Descriptor) -> Vec<(ObjectRef, Dependency)> {
        let needed = object.dependencies().into_iter();
        let mut deps: Vec<_> =
            needed.map(|dependency| (object.part_ref(dependency.dependent), dependency)).collect();
        // A query that groups by a primary key, and selects other columns, depends on that key.
        for (dependent, stored) in object.queries() {
            let keys = Definition::read(stored, |definition| {
                let grouped = definition.grouped_tables().into_iter();
                let mut keys: Vec<_> = grouped
                    .filter_map(|id| Some((id, self.table(id)?.immediate_primary_key()?.id)))
                    .collect();
                definition.clone().for_each_constraint(&mut |id, name| {
                    let index = self
                        .table(id)
                        .and_then(|table| table.indexes.iter().find(|index| index.name == *name));
                    keys.extend(index.map(|index| (id, index.id)));
                });
                keys
            });
            deps.extend(keys.into_iter().flatten().map(|(table, key)| {
                let referenced = ObjectRef { object: table, part: Part::Constraint(key) };
                (object.part_ref(dependent), Dependency::normal(dependent, referenced))
            }));
        }
        // A foreign key depends on the unique index of the referenced columns. Only the referenced
        // table's descriptor identifies that index.
        for key in object
            .as_table()
            .into_iter()
            .flat_map(|table| &table.foreign_keys)
            .filter(|key| key.parent.is_none())
        {
            let parent = self.table(key.table);
            let index = parent.and_then(|parent| Some(parent.indexes[key.referenced_index(parent)?].id));
            deps.extend(index.map(|index| {
                let referenced = ObjectRef { object: key.table, part: Part::Index(index) };
                let dependency = Dependency::normal(Part::Constraint(key.id), referenced);
                (object.part_ref(dependency.dependent), dependency)
            }));
            // It also depends on every partition of the referenced table.
            let partitions = match parent.is_some_and(|parent| parent.is_partitioned()) {
                true => self.descendants(key.table),
                false => Vec::new(),
            };
            deps.extend(partitions.into_iter().map(|partition| {
                let dependent = Part::Constraint(key.id);
                (object.part_ref(dependent), Dependency::normal(dependent, ObjectRef::whole(partition)))
            }));
        }
        deps
    }

    /// Returns a superset of the objects that depend on `object` or on one of its parts. It
    /// includes `object` itself.
    pub fn candidate_dependents(&self, object: &Descriptor) -> BTreeSet<Oid> {
        // A foreign key to a partitioned table may reference a row in any partition.
        let ancestors = object.as_table().map_or_else(Vec::new, |table| self.ancestors(table));
        let tables = ancestors.into_iter().chain([object.id]);
        let mut dependents: BTreeSet<Oid> =
            tables.flat_map(|id| self.possible_dependents(id)).copied().collect();
        dependents.insert(object.id);
        if matches!(object.kind, DescriptorKind::Schema | DescriptorKind::Database) {
            dependents.extend(self.objects_with(ObjectKey::Container(object.id)).map(|member| member.id));
        }
        dependents
    }

    /// Returns the other objects that depend on `object` or on one of its parts.
    pub fn dependents_of(&self, object: Oid) -> Vec<Oid> {
        let uses = |id: &Oid| {
            let needs = |dependent: &Descriptor| {
                dependent.dependencies().iter().any(|need| need.referenced.object == object)
            };
            *id != object && self.get(*id).is_some_and(needs)
        };
        let possible =
            self.get(object).map_or_else(BTreeSet::new, |object| self.candidate_dependents(object));
        possible.into_iter().filter(uses).collect()
    }
}

/// Returns a reference to a user-defined type or to its array type. Returns `None` for a built-in
/// type.
pub(crate) fn type_ref(ty: impl Into<Type>) -> Option<ObjectRef> {
    let (object, is_array) = ty.into().named_oid();
    let part = if is_array { Part::Array } else { Part::Whole };
    TypeKind::from_oid(object).is_none().then_some(ObjectRef { object, part })
}

fn text_deps(text: &StoredDefinition, dependent: Part) -> impl Iterator<Item = Dependency> {
    objects_in(text).into_iter().map(move |referenced| Dependency::normal(dependent, referenced))
}

/// Returns the dependencies on the objects that only the bodies of its functions name.
fn body_deps(expression: &RowExpression, dependent: Part) -> Vec<Dependency> {
    let mut ids: BTreeSet<Oid> = expression.body_objects.iter().copied().collect();
    ids.retain(|id| objects_in(&expression.text).iter().all(|named| named.object != *id));
    ids.into_iter().map(|id| Dependency::normal(dependent, ObjectRef::whole(id))).collect()
}
