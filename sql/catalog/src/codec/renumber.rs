//! Copies descriptors under new OIDs, for CREATE DATABASE … TEMPLATE and RESTORE.
//!
//! Renumbering works on the stored form, in which every OID is a plain number and no expression is
//! bound.

use std::collections::BTreeMap;
use std::sync::Arc;

use cairn_sql_types::{Datum, Oid, Record, Result, StoredDefinition, Type, TypeKind};
use prost::Message;

use super::{corrupt, decode, decode_part, encode, encode_part};
use crate::dependency::Part;
use crate::descriptor::constraint::FIRST_DERIVED_OID;
use crate::proto::{StoredColumn, StoredExpression, StoredIndexColumn, StoredPart, StoredTable};
use crate::tree::Definition;
use crate::{Descriptor, FIRST_USER_OID};

/// Maps old OIDs to new ones.
#[derive(Debug, Default)]
pub struct Renumbering(pub BTreeMap<Oid, Oid>);

impl Renumbering {
    /// Returns the OIDs of an object and of its parts. The copy needs a new OID for each.
    pub fn own_oids(object: &Descriptor) -> Vec<Oid> {
        let mut all = vec![object.id];
        if let Some(table) = object.as_table() {
            all.extend(table.indexes.iter().map(|index| index.id));
            all.extend(table.checks.iter().map(|check| check.id));
            let not_nulls = table.not_null_constraints().map(|(_, constraint)| constraint.id);
            all.extend(not_nulls.filter(|id| *id < FIRST_DERIVED_OID));
            all.extend(table.foreign_keys.iter().map(|key| key.id));
            all.extend(table.triggers.iter().map(|trigger| trigger.id));
            all.extend(table.policies.iter().map(|policy| policy.id));
            all.extend(table.statistics_objects.iter().map(|object| object.id));
            all.extend(table.rules.iter().map(|rule| rule.id));
            all.extend(table.sequence.iter().map(|sequence| sequence.state_id));
        }
        if let Some(ty) = object.as_type() {
            all.push(ty.array);
            all.extend(ty.labels().into_iter().flat_map(|labels| labels.iter()).map(|label| label.id));
        }
        if let Some(publication) = object.as_publication() {
            all.extend(publication.members.iter().map(|member| member.id));
        }
        all.extend(object.event_triggers().iter().map(|trigger| trigger.id));
        all.extend(object.default_privileges().iter().map(|defaults| defaults.id));
        all.extend(object.subscriptions().iter().map(|subscription| subscription.id));
        all
    }

    /// Returns a copy of the descriptor that uses the new OIDs.
    pub fn copy(&self, object: &Descriptor) -> Result<Descriptor> {
        let bytes = encode(object)?;
        let mut stored =
            StoredTable::decode(bytes.as_slice()).map_err(|error| corrupt(&error.to_string()))?;
        self.map_object_oid(&mut stored.id);
        self.map_object_oid(&mut stored.schema);
        stored.version = 1;
        self.map_oids(stored.subscriptions.iter_mut().map(|subscription| &mut subscription.id));
        self.map_oids(stored.membership.iter_mut().map(|membership| &mut membership.extension));
        self.map_oids(stored.installed_version.iter_mut().flat_map(|version| &mut version.requires));
        self.map_table_structure(&mut stored);
        self.map_attachments(&mut stored)?;
        if let Some(sequence) = &mut stored.sequence {
            self.map_oid(&mut sequence.owner_table);
            self.map_oid(&mut sequence.state_id);
        }
        if let Some(definition) = &mut stored.definition {
            self.map_oid(&mut definition.array);
            definition.labels.iter_mut().for_each(|label| self.map_oid(&mut label.id));
            definition.fields.iter_mut().for_each(|field| self.map_column(field));
            definition.checks.iter_mut().for_each(|check| self.map_text(&mut check.condition));
        }
        if let Some(search) = &mut stored.text_search {
            self.map_oids(search.dictionaries.iter_mut().chain(&mut search.template));
        }
        stored.view.iter_mut().for_each(|view| self.map_text(&mut view.query));
        stored.routine.iter_mut().for_each(|routine| routine.renumber(self));
        stored.operator.iter_mut().for_each(|operator| operator.renumber(self));
        stored.cast.iter_mut().for_each(|cast| cast.renumber(self));
        let mut copy = decode(&stored.encode_to_vec())?;
        if let Some(table) = copy.as_table_mut() {
            table.renumber_derived_constraints();
        }
        let columns = copy.as_table_mut().into_iter().flat_map(|table| &mut table.columns);
        for missing in columns.filter_map(|column| column.missing.as_mut()) {
            *missing = self.map_value(missing);
        }
        Ok(copy)
    }

    /// Returns a copy of a value that uses the new OIDs. Arrays and records contain the types of
    /// their elements and fields.
    pub fn map_value(&self, value: &Datum) -> Datum {
        match value {
            Datum::Array(array) => {
                let items = array.items.iter().map(|item| self.map_value(item)).collect();
                array.with_items(self.map_kind(array.element), items)
            }
            Datum::Record(record) => {
                let fields = record
                    .fields
                    .iter()
                    .map(|(kind, base)| (self.map_kind(*kind), self.map_value(base)))
                    .collect();
                Datum::Record(Arc::new(Record::new(fields, record.names.clone())))
            }
            other => other.clone(),
        }
    }

    /// Returns the type under its new OID.
    pub fn map_kind(&self, kind: TypeKind) -> TypeKind {
        let (mut oid, (mut partner, representation)) = (kind.oid(), kind.to_stored());
        self.map_oids([&mut oid, &mut partner]);
        TypeKind::from_stored(oid, partner, representation).unwrap_or(kind)
    }

    /// Renumbers the columns, indexes, constraints and inheritance links of a table.
    fn map_table_structure(&self, stored: &mut StoredTable) {
        stored.columns.iter_mut().chain(&mut stored.dropped).for_each(|column| self.map_column(column));
        for index in &mut stored.indexes {
            self.map_oid(&mut index.id);
            self.map_oid(&mut index.parent);
            index.columns.iter_mut().for_each(|part| self.map_index_column(part));
            index.predicate.iter_mut().for_each(|predicate| self.map_expression(predicate));
        }
        for check in &mut stored.checks {
            self.map_oid(&mut check.id);
            self.map_text(&mut check.condition);
        }
        for key in &mut stored.foreign_keys {
            self.map_oids([&mut key.id, &mut key.table, &mut key.parent]);
        }
        stored
            .partition_fk_names
            .iter_mut()
            .for_each(|name| self.map_oids([&mut name.key, &mut name.partition]));
        self.map_oids(stored.fk_trigger_states.iter_mut().map(|entry| &mut entry.key));
        self.map_oids(stored.referenced_by.iter_mut().chain(&mut stored.parents));
        self.map_oids([&mut stored.of_type, &mut stored.replica_identity]);
        stored.partition_key.iter_mut().for_each(|key| key.renumber(self));
        stored.bound.iter_mut().for_each(|bound| bound.renumber(self));
    }

    /// Renumbers triggers, policies, rules, privileges and comments. Roles keep their OIDs, because
    /// all databases share them.
    fn map_attachments(&self, stored: &mut StoredTable) -> Result<()> {
        stored.triggers.iter_mut().for_each(|trigger| trigger.renumber(self));
        stored.event_triggers.iter_mut().for_each(|trigger| trigger.renumber(self));
        stored.policies.iter_mut().for_each(|policy| policy.renumber(self));
        stored.publication.iter_mut().for_each(|publication| publication.renumber(self));
        for object in &mut stored.statistics_objects {
            self.map_oid(&mut object.id);
            self.map_object_oid(&mut object.schema);
        }
        stored.rules.iter_mut().for_each(|rule| rule.renumber(self));
        self.map_oids(stored.default_privileges.iter_mut().map(|defaults| &mut defaults.id));
        stored.comments.iter_mut().try_for_each(|comment| self.map_part(&mut comment.part))?;
        stored.grants.iter_mut().try_for_each(|grants| self.map_part(&mut grants.part))
    }

    /// Renumbers a type, which may be a domain. The result has no modifier or collation.
    pub fn map_type(&self, ty: Type) -> Type {
        let mut domain = ty.domain();
        self.map_oids(&mut domain);
        Type::new(self.map_kind(ty.kind)).with_domain(domain)
    }

    /// Renumbers the OID of an object or of its container. Unlike `map_oid`, this also maps OIDs
    /// below `FIRST_USER_OID`. Here they can only be initial databases and schemas, while in other
    /// fields they denote other things.
    pub(super) fn map_object_oid(&self, oid: &mut Oid) {
        *oid = self.0.get(&*oid).copied().unwrap_or(*oid);
    }

    /// Renumbers any other OID. This includes the derived OID of an array of a row type or domain.
    pub(super) fn map_oid(&self, oid: &mut Oid) {
        let base = TypeKind::row_type_table(*oid);
        if let Some(new) = self.0.get(&base).filter(|_| base >= FIRST_USER_OID) {
            *oid = *oid - base + new;
        }
    }

    pub(super) fn map_oids<'a>(&self, oids: impl IntoIterator<Item = &'a mut Oid>) {
        oids.into_iter().for_each(|oid| self.map_oid(oid));
    }

    pub(super) fn map_text(&self, text: &mut String) {
        let map = |oid: &mut Oid| self.map_oid(oid);
        let renumber = |definition: &mut Definition| definition.renumber(&map, &|kind| self.map_kind(kind));
        *text = Definition::edit(&StoredDefinition::new(text.as_str()), renumber).to_string();
    }

    pub(super) fn map_column(&self, column: &mut StoredColumn) {
        self.map_oids([&mut column.type_oid, &mut column.array_or_element, &mut column.domain]);
        self.map_oids([&mut column.collation_oid, &mut column.not_null_id]);
        column.default_text.iter_mut().for_each(|text| self.map_text(text));
        column.generated.iter_mut().for_each(|generated| self.map_expression(generated));
    }

    pub(super) fn map_index_column(&self, part: &mut StoredIndexColumn) {
        self.map_oid(&mut part.collation_oid);
        part.expression.iter_mut().for_each(|expression| self.map_expression(expression));
    }

    fn map_expression(&self, expression: &mut StoredExpression) {
        self.map_text(&mut expression.text);
        self.map_oids(&mut expression.body_objects);
        self.map_oid(&mut expression.collation_oid);
        self.map_oids([&mut expression.type_oid, &mut expression.array_or_element]);
    }

    fn map_part(&self, stored: &mut StoredPart) -> Result<()> {
        let mut part = decode_part(*stored)?;
        match &mut part {
            Part::Constraint(id)
            | Part::Index(id)
            | Part::Trigger(id)
            | Part::Policy(id)
            | Part::Publication(id)
            | Part::Statistics(id)
            | Part::Rule(id) => {
                self.map_oid(id);
            }
            Part::Whole | Part::Column(_) | Part::Default(_) | Part::Array => {}
        }
        *stored = encode_part(part);
        Ok(())
    }
}
