//! Refuses definitions that the older nodes of a partly upgraded cluster would misread.

use cairn_sql_catalog::Descriptor;
use cairn_sql_catalog::version_gate::{Gate, require};
use cairn_sql_parser::parse::lex;
use cairn_sql_types::regconfig::Language;
use cairn_sql_types::{Result, Type, TypeKind};

use crate::Ddl;

impl Ddl<'_> {
    /// Fails with 0A000 if the descriptor needs a cluster version that is not active yet.
    pub(crate) fn check_cluster_version(&self, object: &Descriptor) -> Result<()> {
        if self.node.db().is_active(Gate::ExtendedSchemas) {
            return Ok(());
        }
        if object.as_table().is_some_and(|table| table.unenforced_constraints().next().is_some()) {
            require(self.node.db(), Gate::ExtendedSchemas, "NOT ENFORCED")?;
        }
        if declares(object, |ty| matches!(ty.kind, TypeKind::Xml | TypeKind::XmlArray)) {
            require(self.node.db(), Gate::ExtendedSchemas, "type xml")?;
        }
        if declares(object, |ty| matches!(ty.kind, TypeKind::Regdictionary | TypeKind::RegdictionaryArray)) {
            require(self.node.db(), Gate::ExtendedSchemas, "type regdictionary")?;
        }
        if let Some(feature) = stored_texts(object).into_iter().find_map(gated_feature) {
            require(self.node.db(), Gate::ExtendedSchemas, &feature)?;
        }
        Ok(())
    }
}

/// Returns whether the type of a column, field, domain, argument or result satisfies `test`.
fn declares(object: &Descriptor, test: fn(Type) -> bool) -> bool {
    match object {
        Descriptor::Relation(table) => table.columns.iter().any(|column| test(column.ty)),
        Descriptor::Type(ty) => {
            ty.fields().unwrap_or_default().iter().any(|field| test(field.ty))
                || ty.domain().is_some_and(|domain| test(domain.base))
        }
        Descriptor::Routine(routine) => {
            routine.definition.args.iter().any(|arg| test(arg.ty)) || test(routine.definition.result.ty)
        }
        _ => false,
    }
}

/// Returns the expressions and queries that an object holds in stored form.
fn stored_texts(object: &Descriptor) -> Vec<&str> {
    let mut texts: Vec<&str> = object.bound_texts().map(|(_, text)| text.as_str()).collect();
    if let Some(table) = object.as_table() {
        texts.extend(table.columns.iter().filter_map(|column| column.default.as_deref()));
        texts.extend(table.row_expressions().map(|expression| expression.text.as_str()));
        texts.extend(table.checks.iter().map(|check| check.condition.as_str()));
        texts.extend(table.triggers.iter().filter_map(|trigger| trigger.condition.as_deref()));
        let policies = table.policies.iter().flat_map(|policy| policy.conditions());
        texts.extend(policies.chain(&table.view).map(|view| view.query.as_str()));
    }
    if let Some(domain) = object.as_type().and_then(|ty| ty.domain()) {
        texts.extend(domain.default.as_deref());
        texts.extend(domain.checks.iter().map(|check| check.condition.as_str()));
    }
    if let Some(routine) = object.as_routine() {
        texts.extend(routine.definition.args.iter().filter_map(|arg| arg.default.as_deref()));
    }
    texts
}

/// Names the first construct in stored text that needs [`Gate::ExtendedSchemas`]. In that form,
/// only keywords are unquoted and in upper case, and every string constant has a cast.
fn gated_feature(text: &str) -> Option<String> {
    let tokens = lex::tokens(text)?;
    let words: Vec<&str> = tokens.iter().map(|token| &text[token.start..token.end]).collect();
    words.windows(3).find_map(|window| match *window {
        [name, "(", _] if name.starts_with("JSON") || name.starts_with("XML") => Some(name.to_owned()),
        [_, "IS", test @ ("JSON" | "DOCUMENT")] => Some(format!("IS {test}")),
        [_, "::", ty @ ("xml" | "regdictionary")] => Some(format!("type {ty}")),
        // The constant may be an array.
        [constant, "::", "regconfig"] => constant
            .split(|c: char| !c.is_ascii_alphabetic())
            .find(|name| *name != "english" && matches!(Language::named(name), Ok(Some(_))))
            .map(|name| format!("text search language \"{name}\"")),
        _ => None,
    })
}
