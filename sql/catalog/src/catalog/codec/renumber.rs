//! A descriptor under other OIDs, for the copy of a database. It is done to the stored form, which has each OID as a plain
//! number, and nothing that was bound.

use std::collections::BTreeMap;
use std::sync::Arc;

use prost::Message;

use super::{
    StoredColumn, StoredExpression, StoredIndexColumn, StoredPart, StoredTable, StoredView, corrupt, decode,
    encode, part_of, stored_part,
};
use crate::Result;
use crate::catalog::dependency::{self, Part};
use crate::catalog::{FIRST_USER_OID, TableDesc};
use crate::types::{Datum, Oid, Record, TypeKind};

/// New OIDs by the old ones.
#[derive(Debug, Default)]
pub struct Renumbering(pub BTreeMap<Oid, Oid>);

impl Renumbering {
    /// The OIDs that an object and its parts have, and need new ones for.
    pub fn own_oids(object: &TableDesc) -> Vec<Oid> {
        let mut all = vec![object.id];
        all.extend(object.indexes.iter().map(|index| index.id));
        all.extend(object.checks.iter().map(|check| check.id));
        all.extend(object.foreign_keys.iter().map(|key| key.id));
        all.extend(object.triggers.iter().map(|trigger| trigger.id));
        all.extend(object.event_triggers.iter().map(|trigger| trigger.id));
        all.extend(object.policies.iter().map(|policy| policy.id));
        all.extend(object.rules.iter().map(|rule| rule.id));
        all.extend(object.future_rights.iter().map(|future| future.id));
        all.extend(object.sequence.iter().map(|sequence| sequence.state));
        all.extend(object.definition.iter().map(|definition| definition.array));
        all.extend(object.labels().into_iter().flat_map(|labels| labels.iter()).map(|label| label.id));
        all
    }

    /// The copy of an object.
    pub fn copy(&self, object: &TableDesc) -> Result<TableDesc> {
        let bytes = encode(object)?;
        let mut stored =
            StoredTable::decode(bytes.as_slice()).map_err(|error| corrupt(&error.to_string()))?;
        self.place(&mut stored.id);
        self.place(&mut stored.schema);
        stored.version = 1;
        self.rows(&mut stored);
        self.attachments(&mut stored)?;
        if let Some(sequence) = &mut stored.sequence {
            self.oid(&mut sequence.owner_table);
            self.oid(&mut sequence.state);
        }
        if let Some(definition) = &mut stored.definition {
            self.oid(&mut definition.array);
            definition.labels.iter_mut().for_each(|label| self.oid(&mut label.id));
            definition.fields.iter_mut().for_each(|field| self.column(field));
            definition.checks.iter_mut().for_each(|check| self.text(&mut check.condition));
        }
        stored.view.iter_mut().for_each(|view| self.view(view));
        stored.routine.iter_mut().for_each(|routine| routine.renumber(self));
        stored.operator.iter_mut().for_each(|operator| operator.renumber(self));
        stored.cast.iter_mut().for_each(|cast| cast.renumber(self));
        let mut copy = decode(&stored.encode_to_vec())?;
        for missing in copy.columns.iter_mut().filter_map(|column| column.missing.as_mut()) {
            *missing = self.value(missing);
        }
        Ok(copy)
    }

    /// The copy of a value: a composite one has the types of its fields in it.
    pub fn value(&self, value: &Datum) -> Datum {
        match value {
            Datum::Array(array) => {
                let items = array.items.iter().map(|item| self.value(item)).collect();
                array.with_items(self.kind(array.element), items)
            }
            Datum::Record(record) => {
                let fields =
                    record.fields.iter().map(|(kind, own)| (self.kind(*kind), self.value(own))).collect();
                Datum::Record(Arc::new(Record::new(fields, record.names.clone())))
            }
            other => other.clone(),
        }
    }

    fn kind(&self, kind: TypeKind) -> TypeKind {
        let (mut oid, (mut partner, representation)) = (kind.oid(), kind.stored());
        self.oids([&mut oid, &mut partner]);
        TypeKind::restore(oid, partner, representation).unwrap_or(kind)
    }

    /// What says how a table's rows are.
    fn rows(&self, stored: &mut StoredTable) {
        stored.columns.iter_mut().chain(&mut stored.dropped).for_each(|column| self.column(column));
        for index in &mut stored.indexes {
            self.oid(&mut index.id);
            self.oid(&mut index.parent);
            index.columns.iter_mut().for_each(|part| self.key(part));
            index.predicate.iter_mut().for_each(|predicate| self.expression(predicate));
        }
        for check in &mut stored.checks {
            self.oid(&mut check.id);
            self.text(&mut check.condition);
        }
        for key in &mut stored.foreign_keys {
            self.oids([&mut key.id, &mut key.table, &mut key.parent]);
        }
        stored.key_names.iter_mut().for_each(|name| self.oids([&mut name.key, &mut name.partition]));
        self.oids(stored.switched_keys.iter_mut().map(|switch| &mut switch.key));
        self.oids(stored.referenced_by.iter_mut().chain(&mut stored.parents));
        self.oids([&mut stored.of, &mut stored.replica_identity]);
        stored.partitioned.iter_mut().for_each(|key| key.renumber(self));
        stored.bound.iter_mut().for_each(|bound| bound.renumber(self));
    }

    /// What is done about an object, and said of it. Roles are the same in all databases.
    fn attachments(&self, stored: &mut StoredTable) -> Result<()> {
        stored.triggers.iter_mut().for_each(|trigger| trigger.renumber(self));
        stored.event_triggers.iter_mut().for_each(|trigger| trigger.renumber(self));
        stored.policies.iter_mut().for_each(|policy| policy.renumber(self));
        stored.rules.iter_mut().for_each(|rule| rule.renumber(self));
        self.oids(stored.future_rights.iter_mut().map(|future| &mut future.id));
        stored.comments.iter_mut().try_for_each(|comment| self.part(&mut comment.part))?;
        stored.grants.iter_mut().try_for_each(|grants| self.part(&mut grants.part))
    }

    /// Of an object itself, or of what it lies in. Only databases and schemas have low ones, which elsewhere mean other things.
    pub(super) fn place(&self, oid: &mut Oid) {
        *oid = self.0.get(&*oid).copied().unwrap_or(*oid);
    }

    /// Of anything else, or of the arrays over a table's rows or a domain.
    pub(super) fn oid(&self, oid: &mut Oid) {
        let own = TypeKind::table_of_rows(*oid);
        if let Some(new) = self.0.get(&own).filter(|_| own >= FIRST_USER_OID) {
            *oid = *oid - own + new;
        }
    }

    pub(super) fn oids<'a>(&self, oids: impl IntoIterator<Item = &'a mut Oid>) {
        oids.into_iter().for_each(|oid| self.oid(oid));
    }

    pub(super) fn text(&self, text: &mut String) {
        *text = dependency::renumbered(text, &|oid| self.oid(oid));
    }

    pub(super) fn column(&self, column: &mut StoredColumn) {
        self.oids([&mut column.type_oid, &mut column.partner, &mut column.domain]);
        column.default_text.iter_mut().for_each(|text| self.text(text));
        column.generated.iter_mut().for_each(|generated| self.expression(generated));
    }

    pub(super) fn key(&self, part: &mut StoredIndexColumn) {
        part.expression.iter_mut().for_each(|expression| self.expression(expression));
    }

    pub(super) fn view(&self, view: &mut StoredView) {
        self.text(&mut view.query);
        self.oids(view.relations.iter_mut().map(|relation| &mut relation.id));
    }

    fn expression(&self, expression: &mut StoredExpression) {
        self.text(&mut expression.text);
        self.oids([&mut expression.type_oid, &mut expression.partner]);
    }

    fn part(&self, stored: &mut StoredPart) -> Result<()> {
        let mut part = part_of(*stored)?;
        match &mut part {
            Part::Constraint(id)
            | Part::Index(id)
            | Part::Trigger(id)
            | Part::Policy(id)
            | Part::Rule(id) => {
                self.oid(id);
            }
            Part::Whole | Part::Column(_) | Part::Default(_) | Part::Array => {}
        }
        *stored = stored_part(part);
        Ok(())
    }
}
