//! What needs what: PostgreSQL's `pg_depend`, without a table of its own.
//!
//! Each descriptor says what its parts need ([`TableDesc::dependencies`]), and stored texts of expressions name by OID
//! whatever they use ([`referenced`]). So nothing has to be kept in step: who refers to an object holds its lock until
//! the reference is committed, and who drops one looks at the descriptors under that lock (`ddl/dependents.rs`).

use std::collections::BTreeSet;
use std::sync::Arc;

use super::cast::Conversion;
use super::{Catalog, ColumnDesc, FunctionRef, RelationKind, TableDesc, TypeForm, ViewDesc, ViewRelation};
use crate::parse::lex::{self, Kind, Token};
use crate::types::{Domain, Oid, TypeKind};

/// A part of an object that can go by itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Part {
    /// All of it.
    Whole,
    /// A column by its attribute number, or a field of a composite type by its place from 1.
    Column(i16),
    /// A column's default.
    Default(i16),
    /// A constraint by its OID: that of its index, where it has one; of a domain the place from 1.
    Constraint(Oid),
    /// An index.
    Index(Oid),
    /// A trigger.
    Trigger(Oid),
    /// A policy.
    Policy(Oid),
    /// A rule.
    Rule(Oid),
    /// Of a type: the type of arrays over it.
    Array,
}

/// An object, or a part of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ObjectRef {
    /// OID of its descriptor.
    pub object: Oid,
    /// Which part.
    pub part: Part,
}

/// What becomes of something when that which it needs is dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Strength {
    /// It is in the way, unless CASCADE is said.
    Normal,
    /// It goes, too, and nobody is told.
    Auto,
}

/// A part of an object needs something.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Dependency {
    /// Which part.
    pub by: Part,
    /// What it needs.
    pub on: ObjectRef,
    /// What happens when that goes.
    pub strength: Strength,
}

impl ObjectRef {
    /// All of an object.
    pub fn whole(object: Oid) -> ObjectRef {
        ObjectRef { object, part: Part::Whole }
    }
}

impl Dependency {
    /// `by` stands in the way when `on` is dropped.
    pub fn normal(by: Part, on: ObjectRef) -> Dependency {
        Dependency { by, on, strength: Strength::Normal }
    }

    /// `by` goes with `on`.
    pub fn auto(by: Part, on: ObjectRef) -> Dependency {
        Dependency { by, on, strength: Strength::Auto }
    }
}

impl TableDesc {
    /// What the parts of this object need, of itself and of others.
    pub fn dependencies(&self) -> Vec<Dependency> {
        let mut all = Vec::new();
        if self.kind != RelationKind::Database {
            all.push(Dependency::normal(Part::Whole, ObjectRef::whole(self.schema)));
        }
        match self.kind {
            RelationKind::Table => self.needs_of_table(&mut all),
            RelationKind::Sequence => {
                let owner = self.sequence.as_ref().and_then(|sequence| sequence.owned_by);
                all.extend(owner.map(|(object, column)| {
                    Dependency::auto(Part::Whole, ObjectRef { object, part: Part::Column(column) })
                }));
            }
            RelationKind::Type => self.needs_of_type(&mut all),
            RelationKind::View => {
                self.needs_of_triggers(&mut all);
                self.needs_of_view(&mut all);
            }
            RelationKind::MaterializedView => {
                self.needs_of_table(&mut all);
                self.needs_of_view(&mut all);
            }
            RelationKind::Routine => self.needs_of_routine(&mut all),
            RelationKind::Operator => self.needs_of_operator(&mut all),
            RelationKind::Cast => self.needs_of_cast(&mut all),
            RelationKind::Database => {
                let triggers = self.event_triggers.iter();
                all.extend(triggers.map(|trigger| {
                    Dependency::normal(Part::Trigger(trigger.id), ObjectRef::whole(trigger.function))
                }));
            }
            RelationKind::Schema | RelationKind::Extension => {}
        }
        for rule in &self.rules {
            let by = Part::Rule(rule.id);
            all.push(Dependency::auto(by, self.own(Part::Whole)));
            let used = rule.uses.iter().filter(|used| **used != self.own(Part::Whole));
            all.extend(used.map(|used| Dependency::normal(by, *used)));
        }
        let named = self.bound_texts().flat_map(|(by, text)| named_in(text, by));
        all.extend(named.filter(|needed| needed.on != self.own(Part::Whole)));
        all.extend(self.bindings().flat_map(|(by, bindings)| used_columns(&bindings.relations, by)));
        all
    }

    /// The objects that its parts need, but for itself and what it lies in.
    pub fn needed(&self) -> BTreeSet<Oid> {
        let needed = self.dependencies().into_iter().map(|needed| needed.on.object);
        let viewed = self.view.iter().flat_map(|view| &view.relations).map(|relation| relation.id);
        let members = self.bindings().flat_map(|(_, bindings)| &bindings.members).map(|member| member.object);
        needed.chain(viewed).chain(members).filter(|id| *id != self.id && *id != self.schema).collect()
    }

    /// The users' types that it is declared with: those of columns, fields, arguments and results, and what a domain is over.
    pub fn declared_types(&self) -> BTreeSet<(Part, Oid)> {
        let column = |column: &ColumnDesc| (Part::Column(column.attnum), column.ty.kind, column.domain);
        let mut all: Vec<(Part, TypeKind, Option<Oid>)> = self.columns.iter().map(column).collect();
        for (place, field) in (1..).zip(self.fields().unwrap_or_default()) {
            all.push((Part::Column(place), field.ty.kind, field.domain));
        }
        all.extend(self.domain().map(|domain| (Part::Whole, domain.base.kind, domain.over)));
        if let Some(routine) = &self.routine {
            all.extend(routine.args.iter().map(|arg| (Part::Whole, arg.ty.kind, arg.domain)));
            all.push((Part::Whole, routine.result.ty.kind, routine.result.domain));
        }
        let declared = |(part, kind, domain): (Part, TypeKind, Option<Oid>)| {
            Some((part, domain.map(domain_ref).or_else(|| type_ref(kind))?.object))
        };
        all.into_iter().filter_map(declared).collect()
    }

    /// Returns the user-defined types that its values directly contain, and its parent tables.
    pub fn components(&self) -> BTreeSet<Oid> {
        if self.routine.is_some() {
            return BTreeSet::new();
        }
        let subtype = match self.definition.as_ref().map(|definition| &definition.form) {
            Some(TypeForm::Range { of, .. } | TypeForm::Multirange(of)) => type_ref(*of),
            _ => None,
        };
        let declared = self.declared_types().into_iter().map(|(_, id)| id);
        declared.chain(subtype.map(|ty| ty.object)).chain(self.parents.iter().copied()).collect()
    }

    fn own(&self, part: Part) -> ObjectRef {
        ObjectRef { object: self.id, part }
    }

    fn needs_of_table(&self, all: &mut Vec<Dependency>) {
        all.extend(self.of.map(|ty| Dependency::normal(Part::Whole, ObjectRef::whole(ty))));
        let strength = if self.is_partition() { Strength::Auto } else { Strength::Normal };
        let parents = self.parents.iter().map(|parent| ObjectRef::whole(*parent));
        all.extend(parents.map(|on| Dependency { by: Part::Whole, on, strength }));
        for column in &self.columns {
            let part = Part::Column(column.attnum);
            let ty = column.domain.map(domain_ref).or_else(|| type_ref(column.ty.kind));
            all.extend(ty.map(|ty| Dependency::normal(part, ty)));
            if let Some(generated) = &column.generated {
                let used = generated.columns.iter().map(|attnum| self.own(Part::Column(*attnum)));
                all.extend(used.map(|used| Dependency::normal(part, used)));
                all.extend(named_in(&generated.text, part));
            }
            if let Some(text) = &column.default {
                let default = Part::Default(column.attnum);
                all.push(Dependency::auto(default, self.own(part)));
                all.extend(named_in(text, default));
            }
        }
        for index in &self.indexes {
            let mut by = Part::Index(index.id);
            if index.constraint || index.primary_key {
                let constraint = Part::Constraint(index.id);
                all.push(Dependency::auto(by, self.own(constraint)));
                by = constraint;
            }
            all.extend(index.parent.and_then(|whole| self.part_of(by, Part::Index(whole))));
            let of_key = index.positions().chain(index.included.iter().copied());
            let of_key = of_key.map(|position| self.columns[position].attnum);
            let of_expressions =
                index.expressions().flat_map(|expression| expression.columns.iter().copied());
            let columns = of_key.chain(of_expressions).map(Part::Column);
            all.extend(columns.map(|column| Dependency::auto(by, self.own(column))));
            all.extend(index.expressions().flat_map(|expression| named_in(&expression.text, by)));
        }
        for check in &self.checks {
            let by = Part::Constraint(check.id);
            all.extend(self.of_columns(by, &check.columns));
            all.extend(named_in(&check.condition, by));
        }
        self.needs_of_triggers(all);
        for policy in &self.policies {
            let by = Part::Policy(policy.id);
            all.push(Dependency::auto(by, self.own(Part::Whole)));
            let used = policy.conditions().flat_map(|condition| needs_of_query(condition, by));
            // Its conditions name the table itself.
            all.extend(used.filter(|needed| needed.on != self.own(Part::Whole)));
        }
        for key in &self.foreign_keys {
            let by = Part::Constraint(key.id);
            all.extend(self.of_columns(by, &key.columns));
            if let Some(whole) = key.parent {
                // It goes with that of the partitioned table, whatever becomes of what both refer to.
                all.extend(self.part_of(by, Part::Constraint(whole)));
                continue;
            }
            let referenced = key.referenced.iter().map(|attnum| Part::Column(*attnum));
            all.extend(referenced.map(|part| Dependency::normal(by, ObjectRef { object: key.table, part })));
        }
    }

    fn needs_of_routine(&self, all: &mut Vec<Dependency>) {
        let Some(routine) = &self.routine else { return };
        let types = routine.args.iter().map(|arg| (arg.ty.kind, arg.domain));
        for (kind, domain) in types.chain([(routine.result.ty.kind, routine.result.domain)]) {
            let ty = domain.map(domain_ref).or_else(|| type_ref(kind));
            all.extend(ty.map(|ty| Dependency::normal(Part::Whole, ty)));
        }
        let defaults = routine.args.iter().filter_map(|arg| arg.default.as_ref());
        all.extend(defaults.flat_map(|text| named_in(text, Part::Whole)));
        let Some(aggregate) = &routine.aggregate else { return };
        all.extend(aggregate.functions().chain(&aggregate.sort_operator).filter_map(FunctionRef::needed));
        let moving = aggregate.moving.iter().map(|(course, _)| course);
        let states = std::iter::once(&aggregate.course).chain(moving).map(|course| course.state.kind);
        all.extend(states.filter_map(type_ref).map(|ty| Dependency::normal(Part::Whole, ty)));
    }

    fn needs_of_operator(&self, all: &mut Vec<Dependency>) {
        let Some(operator) = &self.operator else { return };
        all.extend(operator.function.needed());
        let types = operator.operands().into_iter().chain([operator.result]).filter_map(type_ref);
        all.extend(types.map(|ty| Dependency::normal(Part::Whole, ty)));
    }

    fn needs_of_cast(&self, all: &mut Vec<Dependency>) {
        let Some(cast) = &self.cast else { return };
        let types = [cast.from, cast.to].into_iter().filter_map(type_ref);
        all.extend(types.map(|ty| Dependency::normal(Part::Whole, ty)));
        if let Conversion::Function(function) = &cast.method {
            all.extend(function.needed());
        }
    }

    fn needs_of_triggers(&self, all: &mut Vec<Dependency>) {
        for trigger in &self.triggers {
            let by = Part::Trigger(trigger.id);
            all.push(Dependency::auto(by, self.own(Part::Whole)));
            if let Some(whole) = trigger.parent {
                all.extend(self.part_of(by, Part::Trigger(whole)));
                continue;
            }
            all.push(Dependency::normal(by, ObjectRef::whole(trigger.function)));
            let columns = trigger.columns.iter().copied().chain(trigger.used_columns());
            all.extend(columns.map(|attnum| Dependency::normal(by, self.own(Part::Column(attnum)))));
            all.extend(trigger.condition.iter().flat_map(|text| named_in(text, by)));
        }
    }

    /// A part of a partition goes with that of the partitioned table.
    fn part_of(&self, by: Part, part: Part) -> Option<Dependency> {
        self.partition_of().map(|object| Dependency::auto(by, ObjectRef { object, part }))
    }

    /// A constraint goes with any of its columns; one without columns with the table only.
    fn of_columns<'a>(&'a self, by: Part, columns: &'a [i16]) -> impl Iterator<Item = Dependency> + 'a {
        let whole = columns.is_empty().then_some(Part::Whole);
        let parts = columns.iter().map(|attnum| Part::Column(*attnum)).chain(whole);
        parts.map(move |part| Dependency::auto(by, self.own(part)))
    }

    fn needs_of_view(&self, all: &mut Vec<Dependency>) {
        all.extend(self.view.iter().flat_map(|view| needs_of_query(view, Part::Whole)));
    }

    fn needs_of_type(&self, all: &mut Vec<Dependency>) {
        all.push(Dependency::auto(Part::Array, self.own(Part::Whole)));
        match self.definition.as_ref().map(|definition| &definition.form) {
            Some(TypeForm::Composite(fields)) => {
                for (place, field) in (1..).zip(fields) {
                    let ty = field.domain.map(domain_ref).or_else(|| type_ref(field.ty.kind));
                    all.extend(ty.map(|ty| Dependency::normal(Part::Column(place), ty)));
                }
            }
            Some(TypeForm::Domain(domain)) => self.needs_of_domain(domain, all),
            Some(TypeForm::Range { of, .. }) => {
                all.extend(type_ref(*of).map(|of| Dependency::normal(Part::Whole, of)));
            }
            Some(TypeForm::Multirange(range)) => {
                all.extend(type_ref(*range).map(|range| Dependency::auto(Part::Whole, range)));
            }
            Some(TypeForm::Enum(_)) | None => {}
        }
    }

    fn needs_of_domain(&self, domain: &Domain, all: &mut Vec<Dependency>) {
        let below = domain.over.map(ObjectRef::whole).or_else(|| type_ref(domain.base.kind));
        all.extend(below.map(|below| Dependency::normal(Part::Whole, below)));
        all.extend(domain.default.iter().flat_map(|text| named_in(text, Part::Whole)));
        for (place, check) in (1..).zip(&domain.checks) {
            let by = Part::Constraint(place);
            all.push(Dependency::auto(by, self.own(Part::Whole)));
            all.extend(named_in(&check.condition, by));
        }
    }
}

impl Catalog {
    /// What everything needs: who, and what.
    pub fn dependencies(&self) -> Vec<(ObjectRef, Dependency)> {
        self.all().flat_map(|table| self.dependencies_of(table)).collect()
    }

    /// What an object needs, also by what only others know of themselves.
    pub fn dependencies_of(&self, table: &TableDesc) -> Vec<(ObjectRef, Dependency)> {
        let needed = table.dependencies().into_iter();
        let mut all: Vec<_> = needed.map(|dependency| (table.own(dependency.by), dependency)).collect();
        // So is the primary key by which a view groups.
        let of_view = table.view.iter().map(|view| (Part::Whole, &view.relations));
        for (by, relations) in of_view.chain(table.bindings().map(|(by, bindings)| (by, &bindings.relations)))
        {
            all.extend(relations.iter().filter(|used| used.by_key).filter_map(|used| {
                let key = self.get(used.id)?.indexes.first()?.id;
                let on = ObjectRef { object: used.id, part: Part::Constraint(key) };
                Some((table.own(by), Dependency::normal(by, on)))
            }));
        }
        for (by, bindings) in table.bindings() {
            all.extend(bindings.members.iter().filter_map(|member| {
                let on = ObjectRef { object: member.object, part: member.find(self.get(member.object)?)? };
                Some((table.own(by), Dependency::normal(by, on)))
            }));
        }
        // The index by which a foreign key finds what it refers to is known to the other table only.
        for key in table.foreign_keys.iter().filter(|key| key.parent.is_none()) {
            let parent = self.get(key.table);
            let index = parent.and_then(|parent| Some(parent.indexes[key.index_of(parent)?].id));
            all.extend(index.map(|index| {
                let on = ObjectRef { object: key.table, part: Part::Index(index) };
                let dependency = Dependency::normal(Part::Constraint(key.id), on);
                (table.own(dependency.by), dependency)
            }));
            // Nor can a partition go to whose rows it may refer.
            let partitions = match parent.is_some_and(|parent| parent.is_partitioned()) {
                true => self.descendants(key.table),
                false => Vec::new(),
            };
            all.extend(partitions.into_iter().map(|partition| {
                let by = Part::Constraint(key.id);
                (table.own(by), Dependency::normal(by, ObjectRef::whole(partition)))
            }));
        }
        all
    }

    /// Objects of which some part may need some part of this one: among them are all that do, and itself.
    pub fn possible_users(&self, object: &TableDesc) -> BTreeSet<Oid> {
        // Whoever refers to a partitioned table may refer to a row of any partition.
        let above = self.ancestors(object).into_iter().chain([object.id]);
        let mut users: BTreeSet<Oid> = above.flat_map(|id| self.known_users(id)).copied().collect();
        users.insert(object.id);
        if matches!(object.kind, RelationKind::Schema | RelationKind::Database) {
            users.extend(self.all().filter(|within| within.schema == object.id).map(|within| within.id));
        }
        users
    }

    /// Objects of which some part needs some part of another one.
    pub fn users_of(&self, object: Oid) -> Vec<Oid> {
        let uses = |id: &Oid| {
            let needs =
                |user: &Arc<TableDesc>| user.dependencies().iter().any(|need| need.on.object == object);
            *id != object && self.get(*id).is_some_and(needs)
        };
        let possible = self.get(object).map_or_else(BTreeSet::new, |object| self.possible_users(object));
        possible.into_iter().filter(uses).collect()
    }
}

/// A domain, or the type of arrays over it.
fn domain_ref(oid: Oid) -> ObjectRef {
    let (object, is_array) = crate::types::domain::split(oid);
    ObjectRef { object, part: if is_array { Part::Array } else { Part::Whole } }
}

/// A user's type, or the type of arrays over it.
fn type_ref(kind: TypeKind) -> Option<ObjectRef> {
    let object = kind.element().unwrap_or(kind).oid();
    let part = if kind.is_array() { Part::Array } else { Part::Whole };
    TypeKind::from_oid(object).is_none().then_some(ObjectRef { object, part })
}

/// What a stored query names, with the columns that it uses.
fn needs_of_query(query: &ViewDesc, by: Part) -> impl Iterator<Item = Dependency> {
    named_in(&query.query, by).chain(used_columns(&query.relations, by))
}

fn used_columns(relations: &[ViewRelation], by: Part) -> impl Iterator<Item = Dependency> {
    let columns = relations.iter().flat_map(|relation| {
        let used = relation.columns.iter().filter(|column| column.is_used);
        used.map(|column| ObjectRef { object: relation.id, part: Part::Column(column.attnum) })
    });
    columns.map(move |column| Dependency::normal(by, column))
}

fn named_in(text: &str, by: Part) -> impl Iterator<Item = Dependency> {
    referenced(text).into_iter().map(move |on| Dependency::normal(by, on))
}

/// Where stored text names objects by OID, as if these were schemas.
const BY_OID: [&str; 3] = ["pg_type", "pg_class", "pg_proc"];

/// The objects that the text of a stored expression or query names.
pub fn referenced(text: &str) -> Vec<ObjectRef> {
    // Most defaults and conditions name none.
    if ![":regclass", "OPERATOR("].iter().chain(&BY_OID).any(|word| text.contains(word)) {
        return Vec::new();
    }
    let object = |(token, part): (Token, Part)| {
        let object = text.get(token.start + 1..token.end - 1)?.parse().ok()?;
        Some(ObjectRef { object, part })
    };
    mentions(text, |ty| ty == "regclass").into_iter().filter_map(object).collect()
}

/// The same text where objects have other OIDs.
pub fn renumbered(text: &str, renumber: &dyn Fn(&mut Oid)) -> String {
    let (mut out, mut copied) = (String::with_capacity(text.len()), 0);
    for (token, _) in mentions(text, |ty| ty.starts_with("reg")) {
        let written = &text[token.start..token.end];
        if written.replace("NULL", "").contains(char::is_alphabetic) {
            continue;
        }
        out += &text[copied..token.start];
        // An array has several.
        for piece in written.split_inclusive(|c: char| !c.is_ascii_digit()) {
            let digits = piece.trim_end_matches(|c: char| !c.is_ascii_digit());
            match digits.parse() {
                Ok(mut object) => {
                    renumber(&mut object);
                    out += &format!("{object}{}", &piece[digits.len()..]);
                }
                Err(_) => out += piece,
            }
        }
        copied = token.end;
    }
    out + &text[copied..]
}

/// Where a text has OIDs of objects; of its constants, in those of some types.
fn mentions(text: &str, names_objects: fn(&str) -> bool) -> Vec<(Token, Part)> {
    let Some(tokens) = lex::tokens(text) else { return Vec::new() };
    let word = |i: usize| tokens.get(i).map_or("", |token| &text[token.start..token.end]);
    let mut found = Vec::new();
    for (i, token) in tokens.iter().enumerate() {
        let is_mention = match token.kind {
            // `pg_type."16390"`
            Kind::Quoted if i >= 2 && word(i - 1) == "." => BY_OID.contains(&word(i - 2)),
            // `OPERATOR("16390".+)`
            Kind::Quoted => i >= 2 && word(i - 1) == "(" && word(i - 2) == "OPERATOR",
            // `'16390'::regclass`
            Kind::String => word(i + 1) == "::" && names_objects(word(i + 2)),
            _ => false,
        };
        if is_mention {
            let is_array = word(i + 1) == "[" && word(i + 2) == "]";
            found.push((*token, if is_array { Part::Array } else { Part::Whole }));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_tell_what_they_name() {
        let text = "(\"$1\" = ANY ('{1}'::pg_type.\"20001\"[])) AND nextval('20002'::regclass) > 'pg_type.\"3\"'::text \
                    AND pg_proc.\"20004\"(1) AND (\"$2\")::pg_type.\"20005\" IS NULL OR 1 OPERATOR(\"20006\".+) 2";
        let found = referenced(text);
        let array = ObjectRef { object: 20_001, part: Part::Array };
        let others = [20_002, 20_004, 20_005, 20_006].map(ObjectRef::whole);
        assert_eq!(found, [&[array], &others[..]].concat());
        assert!(referenced("'x'::regclass").is_empty() && referenced("1 + 1").is_empty());
    }

    #[test]
    fn only_what_names_objects_is_renumbered() {
        let text = |oid: u32| {
            format!(
                "'{{{oid},NULL,{oid}}}'::regclass[], '{oid}'::regtype, pg_proc.\"{oid}\"(7), 't7'::regclass, '7'::text"
            )
        };
        assert_eq!(renumbered(&text(7), &|oid| *oid += 10), text(17));
    }
}
