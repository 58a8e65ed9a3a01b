//! Object descriptions for messages, like PostgreSQL's `pg_describe_object`.

use cairn_sql_types::{Oid, Type, bare_name};

use crate::cache::CatalogView;
use crate::dependency::{ObjectRef, Part};
use crate::{CastDefinition, Descriptor, OperatorDefinition, TableDesc};

impl CatalogView {
    /// Describes an object or a part of it, for example `column c of table t`.
    pub fn describe(&self, object: &ObjectRef) -> String {
        let Some(found) = self.catalog.get(object.object) else {
            return format!("object with OID {}", object.object);
        };
        let name = self.display_name(found);
        match (found, object.part) {
            (_, Part::Array) => format!("type {name}[]"),
            (Descriptor::Publication(publication), Part::Publication(id)) => {
                let member = publication.members.iter().find(|member| member.id == id);
                let member = member.map(|member| self.describe(&ObjectRef::whole(member.object)));
                format!("publication of {} in publication {name}", member.unwrap_or_default())
            }
            (Descriptor::Relation(table), part) => self.describe_relation(table, &name, part),
            (Descriptor::Type(ty), Part::Column(position)) => {
                let field = ty.fields().and_then(|fields| fields.get(position as usize - 1));
                format!("column {} of composite type {name}", field.map_or("", |field| &field.name))
            }
            (Descriptor::Type(ty), Part::Constraint(position)) => {
                let found = ty.domain().and_then(|domain| domain.constraints().find(|own| own.0 == position));
                format!("constraint {}", found.map_or("", |(_, name)| name))
            }
            // PostgreSQL also describes procedures and aggregates as functions here.
            (Descriptor::Routine(routine), _) => {
                format!("function {name}({})", self.format_types(&routine.definition.signature()))
            }
            (Descriptor::Operator(operator), _) => {
                let OperatorDefinition { left, right, .. } = operator.definition;
                let left = left.map_or_else(|| "NONE".to_owned(), |left| self.format_types(&[left]));
                format!("operator {name}({left},{})", self.format_types(&[right]))
            }
            (Descriptor::Cast(cast), _) => {
                let CastDefinition { from, to, .. } = cast.definition;
                format!("cast from {} to {}", self.format_types(&[from]), self.format_types(&[to]))
            }
            (Descriptor::Database(database), Part::Trigger(id)) => {
                let trigger = database.event_triggers.iter().find(|trigger| trigger.id == id);
                format!("event trigger {}", trigger.map_or("", |trigger| &trigger.name))
            }
            _ => format!("{} {name}", found.kind.noun()),
        }
    }

    /// Describes a part of a relation whose display name is `name`.
    fn describe_relation(&self, table: &TableDesc, name: &str, part: Part) -> String {
        let whole = format!("{} {name}", table.kind.noun());
        let column =
            |attnum: i16| table.position_of(attnum).map_or("", |position| &table.columns[position].name);
        match part {
            Part::Whole | Part::Array | Part::Publication(_) => whole,
            Part::Column(attnum) => format!("column {} of {whole}", column(attnum)),
            Part::Default(attnum) => format!("default value for column {} of {whole}", column(attnum)),
            Part::Constraint(id) => format!("constraint {} on {whole}", constraint_name(table, id)),
            Part::Index(id) => {
                let index = table.indexes.iter().find(|index| index.id == id);
                format!(
                    "index {}",
                    self.display_index_name(table.schema, index.map_or("", |index| &index.name))
                )
            }
            Part::Trigger(id) => {
                let trigger = table.triggers.iter().find(|trigger| trigger.id == id);
                format!("trigger {} on {whole}", trigger.map_or("", |trigger| &trigger.name))
            }
            Part::Rule(id) => {
                let rule = table.rules.iter().find(|rule| rule.id == id);
                format!("rule {} on {whole}", rule.map_or("", |rule| &rule.name))
            }
            Part::Statistics(id) => {
                let object = table.statistics_objects.iter().find(|object| object.id == id);
                let name = object.map(|object| match self.find_statistics(None, &object.name) {
                    Some((_, first)) if first.id == id => object.name.clone(),
                    _ => format!("{}.{}", self.catalog.schema_name(object.schema), object.name),
                });
                format!("statistics object {}", name.unwrap_or_default())
            }
            Part::Policy(id) => {
                let policy = table.policies.iter().find(|policy| policy.id == id);
                format!("policy {} on {whole}", policy.map_or("", |policy| &policy.name))
            }
        }
    }

    /// Formats a list of types, for example `integer,text`.
    fn format_types(&self, types: &[Type]) -> String {
        let name = |ty: &Type| {
            let (oid, is_array) = ty.named_oid();
            let user_type = self.catalog.get(oid).map(|found| self.display_name(found));
            let brackets = if is_array { "[]" } else { "" };
            user_type.map_or_else(|| bare_name(ty.kind), |name| name + brackets)
        };
        types.iter().map(name).collect::<Vec<_>>().join(",")
    }
}

fn constraint_name(table: &TableDesc, id: Oid) -> &str {
    table.constraints().find(|(other, _)| *other == id).map_or("", |(_, name)| name)
}
