//! Object descriptions for messages, like PostgreSQL's `pg_describe_object`.

use cairn_sql_types::{Oid, TypeKind, format_type};

use crate::cache::CatalogView;
use crate::dependency::{ObjectRef, Part};
use crate::{RelationKind, TableDesc};

impl CatalogView {
    /// Describes an object or a part of it, for example `column c of table t`.
    pub fn describe(&self, object: &ObjectRef) -> String {
        let Some(table) = self.catalog.get(object.object) else {
            return format!("object with OID {}", object.object);
        };
        let noun = if table.fields().is_some() { "composite type" } else { table.kind.noun() };
        let whole = || format!("{noun} {}", self.display_name(table));
        let column = |attnum: i16| match table.fields() {
            Some(fields) => fields.get(attnum as usize - 1).map_or("", |field| &field.name),
            None => table.position_of(attnum).map_or("", |position| &table.columns[position].name),
        };
        match object.part {
            Part::Whole if table.kind == RelationKind::Type => format!("type {}", self.display_name(table)),
            Part::Whole => match &table.routine {
                Some(routine) => {
                    // PostgreSQL also describes procedures and aggregates as functions here.
                    format!(
                        "function {}({})",
                        self.display_name(table),
                        self.format_types(&routine.signature())
                    )
                }
                None => match (&table.operator, &table.cast) {
                    (Some(operator), _) => {
                        let left = operator
                            .left
                            .map_or_else(|| "NONE".to_owned(), |left| self.format_types(&[left]));
                        format!(
                            "operator {}({left},{})",
                            self.display_name(table),
                            self.format_types(&[operator.right])
                        )
                    }
                    (_, Some(cast)) => {
                        format!(
                            "cast from {} to {}",
                            self.format_types(&[cast.from]),
                            self.format_types(&[cast.to])
                        )
                    }
                    _ => whole(),
                },
            },
            Part::Array => format!("type {}[]", self.display_name(table)),
            Part::Column(attnum) => format!("column {} of {}", column(attnum), whole()),
            Part::Default(attnum) => format!("default value for column {} of {}", column(attnum), whole()),
            Part::Constraint(id) => match &table.definition {
                None => format!("constraint {} on {}", constraint_name(table, id), whole()),
                Some(_) => format!("constraint {}", constraint_name(table, id)),
            },
            Part::Index(id) => {
                let index = table.indexes.iter().find(|index| index.id == id);
                format!(
                    "index {}",
                    self.display_index_name(table.schema, index.map_or("", |index| &index.name))
                )
            }
            Part::Trigger(id) if table.kind == RelationKind::Database => {
                let trigger = table.event_triggers.iter().find(|trigger| trigger.id == id);
                format!("event trigger {}", trigger.map_or("", |trigger| &trigger.name))
            }
            Part::Trigger(id) => {
                let trigger = table.triggers.iter().find(|trigger| trigger.id == id);
                format!("trigger {} on {}", trigger.map_or("", |trigger| &trigger.name), whole())
            }
            Part::Rule(id) => {
                let rule = table.rules.iter().find(|rule| rule.id == id);
                format!("rule {} on {}", rule.map_or("", |rule| &rule.name), whole())
            }
            Part::Policy(id) => {
                let policy = table.policies.iter().find(|policy| policy.id == id);
                format!("policy {} on {}", policy.map_or("", |policy| &policy.name), whole())
            }
        }
    }
}

impl CatalogView {
    /// Formats a list of types, for example `integer,text`.
    fn format_types(&self, kinds: &[TypeKind]) -> String {
        let name = |kind: &TypeKind| {
            let scalar = kind.element().unwrap_or(*kind);
            let user_type = self.catalog.get(scalar.oid()).map(|ty| self.display_name(ty));
            let brackets = if kind.is_array() { "[]" } else { "" };
            user_type.map_or_else(|| format_type((*kind).into()), |name| name + brackets)
        };
        kinds.iter().map(name).collect::<Vec<_>>().join(",")
    }
}

fn constraint_name(table: &TableDesc, id: Oid) -> &str {
    if let Some(domain) = table.domain() {
        return domain.checks.get(id as usize - 1).map_or("", |check| &check.name);
    }
    let keys = table.indexes.iter().map(|index| (index.id, &index.name));
    let checks = table.checks.iter().map(|check| (check.id, &check.name));
    let foreign_keys = table.foreign_keys.iter().map(|key| (key.id, &key.name));
    let mut all = keys.chain(checks).chain(foreign_keys);
    all.find(|(other, _)| *other == id).map_or("", |(_, name)| name)
}
