//! Parses GRANT and REVOKE of object privileges, ALTER DEFAULT PRIVILEGES, REASSIGN and DROP OWNED,
//! and COMMENT.

use cairn_sql_types::error::{Result, SqlError, SqlState};
use cairn_sql_types::regconfig::SearchKind;

use super::{Parser, lex, unsupported};
use crate::ast::{
    AlterDefaultPrivileges, AlterRoutine, Comment, CommentTarget, GrantObjects, GrantPrivileges, Ident,
    ObjectKind, ObjectName, ReassignOrDropOwned, RoutineChange, RoutineKind, RoutineName, Statement,
};

/// The words that can start a privilege name.
const PRIVILEGES: [&str; 16] = [
    "select",
    "insert",
    "update",
    "delete",
    "truncate",
    "references",
    "trigger",
    "maintain",
    "usage",
    "create",
    "connect",
    "temporary",
    "temp",
    "execute",
    "set",
    "alter",
];

impl Parser<'_> {
    /// Called after GRANT or REVOKE. Returns true if the statement is about privileges, and false
    /// if it is about role membership.
    pub(super) fn at_privileges(&mut self) -> Result<bool> {
        if self.is_word("all") || self.is_word("grant") {
            return Ok(true);
        }
        // A role can have the same name as a privilege. It is a privilege if ON comes before TO or
        // FROM.
        if !self.is_any(&PRIVILEGES) {
            return Ok(false);
        }
        let mut ahead = 1;
        loop {
            let token = self.peek(ahead)?;
            let word = self.text_of(token).to_ascii_lowercase();
            match word.as_str() {
                "on" => return Ok(true),
                "to" | "from" | ";" | "" => return Ok(false),
                _ => ahead += 1,
            }
        }
    }

    /// Parses the rest of a GRANT or REVOKE of privileges.
    pub(super) fn grant_privileges(&mut self, is_grant: bool) -> Result<Statement> {
        Ok(Statement::GrantPrivileges(Box::new(self.grant_body(is_grant, Parser::granted_objects)?)))
    }

    /// Parses ALTER DEFAULT PRIVILEGES after DEFAULT.
    pub(super) fn alter_default_privileges(&mut self) -> Result<Statement> {
        self.expect_word("privileges")?;
        let (mut for_roles, mut schemas) = (Vec::new(), Vec::new());
        loop {
            if self.eat_word("for")? {
                if !self.eat_word("user")? {
                    self.expect_word("role")?;
                }
                for_roles = self.comma_separated(Parser::role_name)?;
            } else if self.eat_words(&["in", "schema"])? {
                schemas = self.comma_separated(Parser::ident)?;
            } else {
                break;
            }
        }
        let is_grant = self.is_word("grant");
        if !is_grant && !self.is_word("revoke") {
            return Err(self.unexpected());
        }
        self.advance()?;
        let grant = self.grant_body(is_grant, |parser| {
            let kind = match parser.text().to_ascii_lowercase().as_str() {
                "tables" => ObjectKind::Table,
                "sequences" => ObjectKind::Sequence,
                "functions" | "routines" => ObjectKind::Routine,
                "types" => ObjectKind::Type,
                "schemas" => ObjectKind::Schema,
                _ => return Err(parser.unexpected()),
            };
            parser.advance()?;
            Ok(GrantObjects::named(kind, Vec::new()))
        })?;
        Ok(Statement::AlterDefaultPrivileges(Box::new(AlterDefaultPrivileges { for_roles, schemas, grant })))
    }

    /// Parses the body of a GRANT or REVOKE. `on` parses the objects.
    fn grant_body(
        &mut self,
        is_grant: bool,
        on: impl FnOnce(&mut Self) -> Result<GrantObjects>,
    ) -> Result<GrantPrivileges> {
        let mut grant_option = !is_grant && self.eat_words(&["grant", "option", "for"])?;
        let (mut privileges, mut columns) = (Vec::new(), Vec::new());
        if self.eat_word("all")? {
            self.eat_word("privileges")?;
            if self.is("(") {
                columns = self.parenthesized(Parser::ident)?;
            }
        } else {
            privileges = self.comma_separated(|p| {
                if p.eat_words(&["alter", "system"])? {
                    return Ok(("ALTER SYSTEM".to_owned(), Vec::new()));
                }
                let name = p.label()?.name.to_ascii_uppercase();
                let columns = if p.is("(") { p.parenthesized(Parser::ident)? } else { Vec::new() };
                Ok((name, columns))
            })?;
        }
        self.expect_word("on")?;
        let objects = on(self)?;
        self.expect_word(if is_grant { "to" } else { "from" })?;
        let grantees = self.comma_separated(|p| {
            p.eat_word("group")?;
            if p.is_word("public") {
                p.advance()?;
                return Ok(None);
            }
            p.role_name().map(Some)
        })?;
        grant_option |= is_grant && self.eat_words(&["with", "grant", "option"])?;
        let grantor = if self.eat_words(&["granted", "by"])? { Some(self.role_name()?) } else { None };
        let cascade = !is_grant && self.cascade()?;
        Ok(GrantPrivileges {
            is_grant,
            privileges,
            columns,
            objects,
            grantees,
            grant_option,
            cascade,
            grantor,
        })
    }

    /// Parses a routine keyword and signature, such as `FUNCTION f(integer)`, if present.
    pub(super) fn optional_routine(&mut self) -> Result<Option<(RoutineKind, RoutineName)>> {
        let Some(kind) = self.routine_kind() else { return Ok(None) };
        self.advance()?;
        Ok(Some((kind, self.routine_name_of(kind)?)))
    }

    fn granted_objects(&mut self) -> Result<GrantObjects> {
        let position = self.token.start;
        if self.eat_word("all")? {
            let (kind, routine_kind) = match self.text().to_ascii_lowercase().as_str() {
                "tables" => (ObjectKind::Table, RoutineKind::Function),
                "sequences" => (ObjectKind::Sequence, RoutineKind::Function),
                "functions" => (ObjectKind::Routine, RoutineKind::Function),
                "procedures" => (ObjectKind::Routine, RoutineKind::Procedure),
                "routines" => (ObjectKind::Routine, RoutineKind::Routine),
                _ => return Err(self.unexpected()),
            };
            self.advance()?;
            self.expect_words(&["in", "schema"])?;
            let names = self.comma_separated(|p| Ok(unqualified(p.ident()?)))?;
            return Ok(GrantObjects { in_schemas: true, routine_kind, ..GrantObjects::named(kind, names) });
        }
        // Privileges on an aggregate are granted with ON FUNCTION, so `aggregate` here is a table
        // name.
        if let Some(routine_kind) = self.routine_kind().filter(|_| !self.is_word("aggregate")) {
            self.advance()?;
            let routines = self.comma_separated(|p| p.routine_name_of(routine_kind))?;
            let objects = GrantObjects::named(ObjectKind::Routine, Vec::new());
            return Ok(GrantObjects { routine_kind, routines, ..objects });
        }
        // `large` alone is a table name.
        if self.eat_words(&["large", "object"])? {
            return Err(SqlError::unsupported("GRANT ON LARGE OBJECT").at(position));
        }
        let kind = match self.text().to_ascii_lowercase().as_str() {
            "table" => ObjectKind::Table,
            "sequence" => ObjectKind::Sequence,
            "schema" => ObjectKind::Schema,
            "database" => ObjectKind::Database,
            "tablespace" => ObjectKind::Tablespace,
            "type" => ObjectKind::Type,
            "domain" => ObjectKind::Domain,
            word @ ("language" | "parameter" | "foreign") => {
                let what = format!("GRANT ON {}", word.to_uppercase());
                return Err(SqlError::unsupported(what).at(position));
            }
            _ => {
                let names = self.comma_separated(Parser::object_name)?;
                return Ok(GrantObjects::named(ObjectKind::Table, names));
            }
        };
        self.advance()?;
        let names = self.comma_separated(Parser::object_name)?;
        Ok(GrantObjects::named(kind, names))
    }

    /// Parses REASSIGN OWNED.
    pub(super) fn reassign(&mut self) -> Result<Statement> {
        self.expect_words(&["reassign", "owned", "by"])?;
        let owners = self.comma_separated(Parser::role_name)?;
        self.expect_word("to")?;
        Ok(Statement::ReassignOrDropOwned(ReassignOrDropOwned {
            owners,
            new_owner: Some(self.role_name()?),
            cascade: false,
        }))
    }

    /// Parses the rest of DROP OWNED BY.
    pub(super) fn drop_owned(&mut self) -> Result<Statement> {
        let owners = self.comma_separated(Parser::role_name)?;
        Ok(Statement::ReassignOrDropOwned(ReassignOrDropOwned {
            owners,
            new_owner: None,
            cascade: self.cascade()?,
        }))
    }

    /// Parses COMMENT ON.
    pub(super) fn comment(&mut self) -> Result<Statement> {
        self.advance()?;
        self.expect_word("on")?;
        if let Some((kind, routine)) = self.optional_routine()? {
            let change = RoutineChange::Comment(self.comment_text()?);
            return Ok(Statement::AlterRoutine(Box::new(AlterRoutine { kind, routine, change })));
        }
        if self.eat_word("publication")? {
            return self.comment_on_publication();
        }
        let target = self.object_with_kind("COMMENT ON")?;
        Ok(Statement::Comment(Box::new(Comment { target, text: self.comment_text()? })))
    }

    /// Parses the kind and name of an object other than a routine. `command` is for errors.
    pub(super) fn object_with_kind(&mut self, command: &str) -> Result<CommentTarget> {
        let position = self.token.start;
        let word = self.label()?.name;
        let kind = match word.as_str() {
            "table" => Some(ObjectKind::Table),
            "view" => Some(ObjectKind::View),
            "materialized" => {
                self.expect_word("view")?;
                Some(ObjectKind::MaterializedView)
            }
            "index" => Some(ObjectKind::Index),
            "sequence" => Some(ObjectKind::Sequence),
            "type" => Some(ObjectKind::Type),
            "domain" => Some(ObjectKind::Domain),
            "schema" => Some(ObjectKind::Schema),
            "database" => Some(ObjectKind::Database),
            "tablespace" => Some(ObjectKind::Tablespace),
            "extension" => Some(ObjectKind::Extension),
            _ => None,
        };
        let target = match (kind, word.as_str()) {
            (Some(kind), _) => CommentTarget::Object(kind, self.object_name()?),
            (None, "role") => CommentTarget::Role(self.role_name()?),
            (None, "statistics") => CommentTarget::Statistics(self.object_name()?),
            (None, "column") => {
                let (table, column) = self.qualified_column()?;
                CommentTarget::Column(table, column)
            }
            (None, "constraint") => {
                let name = self.ident()?;
                self.expect_word("on")?;
                let is_domain = self.eat_word("domain")?;
                CommentTarget::Constraint { name, on: self.object_name()?, is_domain }
            }
            (None, "trigger") => {
                let name = self.ident()?;
                self.expect_word("on")?;
                CommentTarget::Trigger { name, on: self.object_name()? }
            }
            (None, "policy") => {
                let name = self.ident()?;
                self.expect_word("on")?;
                CommentTarget::Policy { name, on: self.object_name()? }
            }
            (None, "operator") if !self.is_any(&["class", "family"]) => {
                CommentTarget::Operator(Box::new(self.operator_signature()?))
            }
            (None, "collation") => CommentTarget::Collation(self.object_name()?),
            (None, "cast") => {
                let (from, to) = self.cast_types()?;
                CommentTarget::Cast(Box::new([from, to]))
            }
            (None, "text") if self.eat_words(&["search", "configuration"])? => {
                CommentTarget::TextSearch(SearchKind::Configuration, self.object_name()?)
            }
            (None, "text") if self.eat_words(&["search", "dictionary"])? => {
                CommentTarget::TextSearch(SearchKind::Dictionary, self.object_name()?)
            }
            (None, "large") => {
                self.expect_word("object")?;
                return Err(SqlError::unsupported(format!("{command} LARGE OBJECT")).at(position));
            }
            (None, word)
                if unsupported::is_unsupported_object(word)
                    || matches!(word, "operator" | "publication" | "rule" | "subscription") =>
            {
                return Err(SqlError::unsupported(format!("{command} {}", word.to_uppercase())).at(position));
            }
            (None, _) => return Err(lex::error_at(self.sql, position, self.previous_end, "syntax error")),
        };
        Ok(target)
    }

    /// Parses `IS 'text'` or `IS NULL`. An empty string counts as NULL.
    pub(super) fn comment_text(&mut self) -> Result<Option<String>> {
        self.expect_word("is")?;
        let text = if self.eat_word("null")? { None } else { Some(self.string()?) };
        Ok(text.filter(|text| !text.is_empty()))
    }

    /// Parses `[schema.]table.column`.
    fn qualified_column(&mut self) -> Result<(ObjectName, Ident)> {
        let mut parts = vec![self.ident()?];
        while self.eat(".")? {
            parts.push(self.label()?);
        }
        let column = parts.pop().expect("name has at least one part");
        let Some(table) = parts.pop() else {
            let message = "column name must be qualified";
            return Err(SqlError::new(SqlState::SYNTAX_ERROR, message));
        };
        let schema = parts.pop().map(|part| part.name);
        Ok((ObjectName { schema, name: table.name, position: table.position, only: false }, column))
    }
}

fn unqualified(name: Ident) -> ObjectName {
    ObjectName { schema: None, name: name.name, position: name.position, only: false }
}
