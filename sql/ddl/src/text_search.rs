//! CREATE, ALTER and DROP of text search configurations and dictionaries.
//!
//! A write finds a row's old index entries by computing them again, so a configuration must not
//! change while an index expression uses it.

use cairn_kv::boxed;
use cairn_sql_catalog::dependency::ObjectRef;
use cairn_sql_catalog::descriptor::text_search::{SearchDefinition, TextSearchDesc};
use cairn_sql_catalog::{Descriptor, DescriptorKind, ObjectHeader, oids};
use cairn_sql_expr::func::search_token_type;
use cairn_sql_parser::ast::{
    DefElem, DefElemValue, Ident, MappingChange, ObjectName, TextSearchAction, TextSearchChange,
    TextSearchStatement,
};
use cairn_sql_planner::bind::INVALID_DEFINITION;
use cairn_sql_types::regconfig::{SIMPLE_TEMPLATE, SNOWBALL_TEMPLATE, SearchKind, TokenMapping};
use cairn_sql_types::{Oid, Result, SqlError, SqlState};

use crate::Ddl;

impl Ddl<'_> {
    /// Executes CREATE, ALTER or DROP TEXT SEARCH.
    #[boxed]
    pub async fn change_text_search(&mut self, statement: &TextSearchStatement) -> Result<()> {
        let kind = statement.kind;
        match &statement.action {
            TextSearchAction::Create(name, options) => {
                let schema = self.creation_schema(name).map_err(|mut error| {
                    error.fields_mut().position = None;
                    error
                })?;
                let definition = match kind {
                    SearchKind::Configuration => self.define_configuration(options)?,
                    SearchKind::Dictionary => self.define_dictionary(options)?,
                };
                let id = self.node.new_oid().await?;
                let header = ObjectHeader::new(DescriptorKind::TextSearch(kind), id, schema, &name.name);
                // Migration scripts catch this SQLSTATE, because there is no IF NOT EXISTS.
                self.claim_search_name(kind, &header, SqlState::UNIQUE_VIOLATION).await?;
                self.put_object(TextSearchDesc { header, definition }).await
            }
            TextSearchAction::Alter(name, change) => self.alter_text_search(kind, name, change).await,
            TextSearchAction::Drop { names, if_exists, cascade } => {
                let mut roots = Vec::new();
                for name in names {
                    match self.user_search_object(kind, name) {
                        Err(error) if *if_exists && error.state() == SqlState::UNDEFINED_OBJECT => {
                            self.notice(SqlState::SUCCESS, format!("{}, skipping", error.message()));
                        }
                        found => {
                            let found = found?;
                            self.check_drop_privilege(&found)?;
                            roots.push(ObjectRef::whole(found.id));
                        }
                    }
                }
                self.drop_objects(&roots, *cascade).await
            }
        }
    }

    /// Resolves the object that a statement changes, which must be user-defined.
    pub(crate) fn user_search_object(&self, kind: SearchKind, name: &ObjectName) -> Result<Descriptor> {
        let id = self.search_object(kind, name)?;
        let found = self.catalog().get(id).filter(|found| found.as_text_search().is_some()).cloned();
        found.ok_or_else(|| SqlError::unsupported(format!("changing the built-in {} {name}", kind.noun())))
    }

    fn search_object(&self, kind: SearchKind, name: &ObjectName) -> Result<Oid> {
        let schema = name.schema.as_deref();
        self.check_schema_usage(schema)?;
        let found = self.catalog_view().search_object_oid(kind, schema, &name.name);
        found.ok_or_else(|| kind.undefined(schema, &name.name))
    }

    /// Locks an object's name. Fails with `state` if another object has it.
    async fn claim_search_name(
        &mut self,
        kind: SearchKind,
        object: &ObjectHeader,
        state: SqlState,
    ) -> Result<()> {
        let (noun, name) = (kind.noun(), &object.name);
        if object.schema == oids::TEMPORARY {
            return Err(SqlError::unsupported(format!("a temporary {noun}")));
        }
        self.lock_name(object.schema, name).await?;
        let catalog = self.catalog();
        if catalog.find_search_object(kind, object.schema, name).is_some_and(|id| id != object.id) {
            let schema = catalog.schema_name(object.schema);
            return Err(SqlError::new(
                state,
                format!("{noun} \"{name}\" already exists in schema \"{schema}\""),
            ));
        }
        Ok(())
    }

    fn define_configuration(&self, options: &[DefElem]) -> Result<SearchDefinition> {
        let (mut has_parser, mut copied) = (false, None);
        for option in options {
            let value = option_value(option)?;
            match option.name.name.as_str() {
                "parser" if builtin_name(&value) == Some("default") => has_parser = true,
                "parser" => return Err(undefined(format!("text search parser \"{value}\""))),
                "copy" => {
                    copied =
                        self.catalog().search_mapping(self.search_object(SearchKind::Configuration, &value)?);
                }
                other => {
                    let message = format!("text search configuration parameter \"{other}\" not recognized");
                    return Err(SqlError::new(SqlState::SYNTAX_ERROR, message));
                }
            }
        }
        if has_parser && copied.is_some() {
            return Err(SqlError::new(SqlState::SYNTAX_ERROR, "cannot specify both PARSER and COPY options"));
        }
        Ok(SearchDefinition::Configuration(copied.unwrap_or_default()))
    }

    fn define_dictionary(&self, options: &[DefElem]) -> Result<SearchDefinition> {
        let (mut template, mut others) = (None, Vec::new());
        for option in options {
            match option.name.name.as_str() {
                "template" => template = Some(option_value(option)?),
                name => others.push((name.to_owned(), option_value(option)?.name)),
            }
        }
        let name =
            template.ok_or_else(|| SqlError::new(INVALID_DEFINITION, "text search template is required"))?;
        let template = match builtin_name(&name) {
            Some("simple") => SIMPLE_TEMPLATE,
            Some("snowball") => SNOWBALL_TEMPLATE,
            Some("ispell" | "synonym" | "thesaurus") => {
                return Err(SqlError::unsupported(format!("text search template \"{name}\"")));
            }
            _ => {
                let is_extension =
                    |id: &Oid| self.catalog().get(*id).and_then(Descriptor::as_extension).is_some();
                let found = self.search_object(SearchKind::Dictionary, &name).ok().filter(is_extension);
                found.ok_or_else(|| undefined(format!("text search template \"{name}\"")))?
            }
        };
        SearchDefinition::dictionary(template, others)
    }

    async fn alter_text_search(
        &mut self,
        kind: SearchKind,
        name: &ObjectName,
        change: &TextSearchChange,
    ) -> Result<()> {
        let id = self.user_search_object(kind, name)?.id;
        let old = self.lock_owned_as(id, Descriptor::as_text_search).await?;
        let old = old.ok_or_else(|| kind.undefined(name.schema.as_deref(), &name.name))?;
        let mut new = (*old).clone();
        match (change, &mut new.definition) {
            (TextSearchChange::OwnerTo(role), _) => return self.set_owner(&old, role).await,
            (TextSearchChange::RenameTo(to), _) => {
                self.check_privilege(old.schema, cairn_sql_catalog::privilege::Privileges::CREATE)?;
                new.header.name.clone_from(&to.name);
            }
            (TextSearchChange::SetSchema(to), _) => {
                new.header.schema = self.resolve_new_schema(old.schema, to)?
            }
            (TextSearchChange::Options(changes), SearchDefinition::Dictionary { template, options, .. }) => {
                for option in changes {
                    options.retain(|(name, _)| *name != option.name.name);
                    if option.value.is_some() {
                        options.push((option.name.name.clone(), option_value(option)?.name));
                    }
                }
                new.definition = SearchDefinition::dictionary(*template, options.clone())?;
            }
            (TextSearchChange::Mapping(tokens, change), SearchDefinition::Configuration(mapping)) => {
                self.change_mapping(mapping, tokens, change)?;
            }
            _ => unreachable!("the parser matches the change to the kind"),
        }
        self.claim_search_name(kind, &new, SqlState::DUPLICATE_OBJECT).await?;
        if new.definition != old.definition {
            self.check_definition_change(&old).await?;
        }
        self.put_object(new).await
    }

    fn change_mapping(
        &mut self,
        mapping: &mut TokenMapping,
        names: &[Ident],
        change: &MappingChange,
    ) -> Result<()> {
        let tokens = names.iter().map(|name| search_token_type(&name.name)).collect::<Result<Vec<u8>>>()?;
        if let MappingChange::Replace { old, new } = change {
            let old = self.search_object(SearchKind::Dictionary, old)?;
            let new = self.search_object(SearchKind::Dictionary, new)?;
            for (token, dictionary) in mapping {
                if *dictionary == old && (tokens.is_empty() || tokens.contains(token)) {
                    *dictionary = new;
                }
            }
            return Ok(());
        }
        for (token, name) in tokens.into_iter().zip(names) {
            let existed = mapping.iter().any(|(other, _)| *other == token);
            mapping.retain(|(other, _)| *other != token);
            let what = format!("mapping for token type \"{}\"", name.name);
            match change {
                MappingChange::Add(_) if existed => {
                    return Err(SqlError::new(SqlState::UNIQUE_VIOLATION, format!("{what} already exists")));
                }
                MappingChange::Add(dictionaries) | MappingChange::Set(dictionaries) => {
                    for dictionary in dictionaries {
                        mapping.push((token, self.search_object(SearchKind::Dictionary, dictionary)?));
                    }
                }
                MappingChange::Drop { if_exists: false } if !existed => return Err(undefined(what)),
                MappingChange::Drop { .. } if !existed => {
                    self.notice(SqlState::SUCCESS, format!("{what} does not exist, skipping"));
                }
                MappingChange::Drop { .. } | MappingChange::Replace { .. } => {}
            }
        }
        mapping.sort_by_key(|(token, _)| *token);
        Ok(())
    }

    /// Fails if an index or partition key uses a locked object, directly or through a
    /// configuration.
    async fn check_definition_change(&mut self, object: &ObjectHeader) -> Result<()> {
        let mut affected = self.catalog().dependents_of(object.id);
        affected.retain(|id| self.catalog().search_mapping(*id).is_some());
        for configuration in &affected {
            // CREATE INDEX locks only the configuration, not its dictionaries.
            self.lock_object(*configuration).await?;
        }
        affected.push(object.id);
        self.check_not_indexed(object, &affected)
    }
}

fn option_value(option: &DefElem) -> Result<ObjectName> {
    let (schema, name) = match &option.value {
        Some(DefElemValue::Name(name)) => (name.schema.clone(), name.name.clone()),
        Some(DefElemValue::Text(text)) => (None, text.clone()),
        _ => {
            return Err(SqlError::new(
                SqlState::SYNTAX_ERROR,
                format!("{} requires a parameter", option.name.name),
            ));
        }
    };
    Ok(ObjectName { schema, name, ..ObjectName::default() })
}

/// Returns the unqualified name if it can refer to an object in `pg_catalog`.
fn builtin_name(name: &ObjectName) -> Option<&str> {
    name.schema.as_deref().is_none_or(|schema| schema == "pg_catalog").then_some(name.name.as_str())
}

fn undefined(what: String) -> SqlError {
    SqlError::new(SqlState::UNDEFINED_OBJECT, format!("{what} does not exist"))
}
