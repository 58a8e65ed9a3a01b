//! The name bindings of routine bodies and rules in catalogs that predate cluster version 3.
//!
//! Those hold SQL text that refers to relations, routines, operators and types by OID. [`Bindings`]
//! has the rest of what the binder needs to convert it to a tree; see [`crate::conversion`].

use std::sync::Arc;

use cairn_sql_types::Oid;

use crate::dependency::Part;
use crate::privilege::Privileges;
use crate::settings::Settings;
use crate::{Catalog, Descriptor, ViewRelation, oids};

/// The objects to which the column, field and constraint names in stored statements are bound.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Bindings {
    /// The relations in the statements, with the column names they had at creation.
    pub relations: Vec<ViewRelation>,
    /// Fields and constraints that the text refers to by name.
    pub members: Vec<NamedMember>,
}

/// A field of a row type, or the constraint of an `ON CONFLICT ON CONSTRAINT` clause.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct NamedMember {
    /// OID of the table, view or composite type.
    pub object: Oid,
    /// Name of the field or constraint.
    pub name: String,
    /// True for a constraint, false for a field.
    pub is_constraint: bool,
}

impl NamedMember {
    /// Finds the member in a version of its object.
    pub fn find(&self, object: &Descriptor) -> Option<Part> {
        if self.is_constraint {
            let index = object.as_table()?.indexes.iter().find(|index| index.name == self.name)?;
            return Some(Part::Constraint(index.id));
        }
        let number = match object {
            Descriptor::Type(ty) => (1i16..).zip(ty.fields()?).find(|(_, field)| field.name == self.name)?.0,
            _ => object.as_table()?.columns.iter().find(|column| column.name == self.name)?.attnum,
        };
        Some(Part::Column(number))
    }
}

impl Descriptor {
    /// Returns the bindings of this object's routine body and rules, each with its owning part.
    pub fn bindings(&self) -> impl Iterator<Item = (Part, &Bindings)> {
        let body = self.as_routine().into_iter().map(|routine| (Part::Whole, &routine.definition.bindings));
        let rules = self
            .as_table()
            .into_iter()
            .flat_map(|table| &table.rules)
            .map(|rule| (Part::Rule(rule.id), &rule.bindings));
        body.chain(rules).filter_map(|(part, bindings)| Some((part, bindings.as_deref()?)))
    }

    /// Returns the texts to which [`Descriptor::bindings`] apply, each with its owning part.
    pub fn bound_texts(&self) -> impl Iterator<Item = (Part, &String)> {
        let routine = self
            .as_routine()
            .into_iter()
            .map(|routine| &routine.definition)
            .filter(|routine| routine.bindings.is_some());
        let body = routine.flat_map(|routine| &routine.sql_body).map(|text| (Part::Whole, text));
        let rules =
            self.as_table().into_iter().flat_map(|table| &table.rules).filter(|rule| rule.bindings.is_some());
        body.chain(rules.flat_map(|rule| rule.definitions().map(move |text| (Part::Rule(rule.id), text))))
    }
}

impl Catalog {
    /// Returns the search path for a body or rule of `object` that was stored without bindings.
    ///
    /// This is the routine's `SET search_path`, or else the owner's default in this database,
    /// followed by the object's own schema. It excludes `pg_temp` and schemas on which the owner
    /// lacks USAGE.
    pub fn owner_search_path(&self, object: &Descriptor) -> Arc<[String]> {
        let owner = self.roles.get(object.owner);
        let defaults = owner.into_iter().flat_map(|owner| self.session_defaults(self.database, owner));
        let defaults = defaults.map(|(name, value, _)| (name, value));
        let routine_settings = object
            .as_routine()
            .into_iter()
            .flat_map(|routine| &routine.definition.settings)
            .map(|setting| (&setting.0, &setting.1));
        let user = owner.map_or("", |owner| owner.name.as_str());
        let mut settings = Settings::new(user);
        for (name, value) in
            defaults.chain(routine_settings).filter(|(name, _)| name.eq_ignore_ascii_case("search_path"))
        {
            // As at login, an invalid default is ignored.
            let _ = settings.set(name, Some(value.as_str()), false);
        }
        let mut path = settings.search_path(user);
        path.push(self.schema_name(object.schema).to_owned());
        self.retain_usable_schemas(&mut path, object.owner);
        path.into()
    }

    /// Returns the `search_path` with which a stored call of a routine starts: its own schema,
    /// `public`, and the schemas of the extensions.
    pub fn default_stored_search_path(&self, routine: &crate::RoutineDesc) -> Vec<String> {
        let extensions = self.extensions().map(|extension| self.schema_name(extension.schema));
        let mut path = Vec::new();
        for schema in [self.schema_name(routine.schema), "public"].into_iter().chain(extensions) {
            // If `pg_catalog` is not listed, it comes first.
            if schema != "pg_catalog" && !path.iter().any(|listed| listed == schema) {
                path.push(schema.to_owned());
            }
        }
        path
    }

    /// Returns the schemas that a stored call searches if its `search_path` lists `path`. They are
    /// the same for every caller: those that the `owner` of its function may use, then `pg_temp`.
    pub fn stored_search_path(&self, mut path: Vec<String>, owner: Oid) -> Arc<[String]> {
        self.retain_usable_schemas(&mut path, owner);
        path.into_iter().chain(["pg_temp".to_owned()]).collect()
    }

    /// Removes `pg_temp` from a search path, and the schemas that do not exist or on which `role`
    /// lacks USAGE.
    pub fn retain_usable_schemas(&self, path: &mut Vec<String>, role: Oid) {
        let may_use = |schema: &Descriptor| {
            !self.privileges(role, schema, Part::Whole).intersection(Privileges::USAGE).is_empty()
        };
        path.retain(|name| {
            self.schema_named(name)
                .is_some_and(|id| id != oids::TEMPORARY && self.get(id).is_none_or(may_use))
        });
    }
}
