//! GRANT and REVOKE of rights on objects; COMMENT.

use super::{Parser, foreign, lex};
use crate::ast::{
    AlterRoutine, Comment, Commented, DefaultRights, GrantObjects, GrantRights, Ident, ObjectKind,
    ObjectName, Owned, RoutineChange, RoutineKind, RoutineName, Statement,
};
use crate::error::{Result, SqlError, SqlState};

/// Rights that are words of the grammar, or none in it.
const RIGHTS: [&str; 15] = [
    "select",
    "insert",
    "update",
    "delete",
    "truncate",
    "references",
    "trigger",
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
    /// Whether a GRANT or REVOKE, behind that word, is one of rights rather than of roles.
    pub(super) fn at_rights(&mut self) -> Result<bool> {
        if self.is_word("all") || self.is_word("grant") {
            return Ok(true);
        }
        // A role may be called like a right: ON tells, before anything that belongs to roles.
        if !self.is_any(&RIGHTS) {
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

    /// GRANT and REVOKE of rights, behind that word.
    pub(super) fn grant_rights(&mut self, grants: bool) -> Result<Statement> {
        Ok(Statement::GrantRights(Box::new(self.rights(grants, Parser::granted_objects)?)))
    }

    /// ALTER DEFAULT PRIVILEGES, behind DEFAULT.
    pub(super) fn default_rights(&mut self) -> Result<Statement> {
        self.expect_word("privileges")?;
        let (mut by, mut schemas) = (Vec::new(), Vec::new());
        loop {
            if self.eat_word("for")? {
                if !self.eat_word("user")? {
                    self.expect_word("role")?;
                }
                by = self.comma_separated(Parser::role_name)?;
            } else if self.eat_words(&["in", "schema"])? {
                schemas = self.comma_separated(Parser::ident)?;
            } else {
                break;
            }
        }
        let grants = self.is_word("grant");
        if !grants && !self.is_word("revoke") {
            return Err(self.unexpected());
        }
        self.advance()?;
        let grant = self.rights(grants, |parser| {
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
        Ok(Statement::DefaultRights(Box::new(DefaultRights { by, schemas, grant })))
    }

    /// The rest of a GRANT or REVOKE whose objects `on` reads.
    fn rights(
        &mut self,
        grants: bool,
        on: impl FnOnce(&mut Self) -> Result<GrantObjects>,
    ) -> Result<GrantRights> {
        let mut option = !grants && self.eat_words(&["grant", "option", "for"])?;
        let (mut rights, mut columns) = (Vec::new(), Vec::new());
        if self.eat_word("all")? {
            self.eat_word("privileges")?;
            if self.is("(") {
                columns = self.parenthesized(Parser::ident)?;
            }
        } else {
            rights = self.comma_separated(|p| {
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
        self.expect_word(if grants { "to" } else { "from" })?;
        let grantees = self.comma_separated(|p| {
            p.eat_word("group")?;
            if p.is_word("public") {
                p.advance()?;
                return Ok(None);
            }
            p.role_name().map(Some)
        })?;
        option |= grants && self.eat_words(&["with", "grant", "option"])?;
        let grantor = if self.eat_words(&["granted", "by"])? { Some(self.role_name()?) } else { None };
        let cascade = !grants && self.cascade()?;
        Ok(GrantRights { grants, rights, columns, objects, grantees, option, cascade, grantor })
    }

    /// `FUNCTION f(integer)`, where that stands here.
    fn one_routine(&mut self) -> Result<Option<(RoutineKind, RoutineName)>> {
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
        // Rights on an aggregate are those on a function; this is a table's name.
        if let Some(routine_kind) = self.routine_kind().filter(|_| !self.is_word("aggregate")) {
            self.advance()?;
            let routines = self.comma_separated(|p| p.routine_name_of(routine_kind))?;
            let objects = GrantObjects::named(ObjectKind::Routine, Vec::new());
            return Ok(GrantObjects { routine_kind, routines, ..objects });
        }
        let kind = match self.text().to_ascii_lowercase().as_str() {
            "table" => ObjectKind::Table,
            "sequence" => ObjectKind::Sequence,
            "schema" => ObjectKind::Schema,
            "database" => ObjectKind::Database,
            "type" => ObjectKind::Type,
            "domain" => ObjectKind::Domain,
            word @ ("language" | "tablespace" | "parameter" | "foreign" | "large") => {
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

    /// REASSIGN OWNED.
    pub(super) fn reassign(&mut self) -> Result<Statement> {
        self.expect_words(&["reassign", "owned", "by"])?;
        let by = self.comma_separated(Parser::role_name)?;
        self.expect_word("to")?;
        Ok(Statement::Owned(Owned { by, to: Some(self.role_name()?), cascade: false }))
    }

    /// DROP OWNED, behind its words.
    pub(super) fn drop_owned(&mut self) -> Result<Statement> {
        let by = self.comma_separated(Parser::role_name)?;
        Ok(Statement::Owned(Owned { by, to: None, cascade: self.cascade()? }))
    }

    /// COMMENT.
    pub(super) fn comment(&mut self) -> Result<Statement> {
        self.advance()?;
        self.expect_word("on")?;
        let position = self.token.start;
        if let Some((kind, routine)) = self.one_routine()? {
            let change = RoutineChange::Comment(self.said()?);
            return Ok(Statement::AlterRoutine(Box::new(AlterRoutine { kind, routine, change })));
        }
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
            "extension" => Some(ObjectKind::Extension),
            _ => None,
        };
        let on = match (kind, word.as_str()) {
            (Some(kind), _) => Commented::Object(kind, self.object_name()?),
            (None, "role") => Commented::Role(self.role_name()?),
            (None, "column") => {
                let (table, column) = self.named_column()?;
                Commented::Column(table, column)
            }
            (None, "constraint") => {
                let name = self.ident()?;
                self.expect_word("on")?;
                let is_domain = self.eat_word("domain")?;
                Commented::Constraint { name, on: self.object_name()?, is_domain }
            }
            (None, "trigger") => {
                let name = self.ident()?;
                self.expect_word("on")?;
                Commented::Trigger { name, on: self.object_name()? }
            }
            (None, "policy") => {
                let name = self.ident()?;
                self.expect_word("on")?;
                Commented::Policy { name, on: self.object_name()? }
            }
            (None, "operator") if !self.is_any(&["class", "family"]) => {
                Commented::Operator(Box::new(self.operator_signature()?))
            }
            (None, "cast") => {
                let (from, to) = self.cast_types()?;
                Commented::Cast(Box::new([from, to]))
            }
            (None, word) if foreign::is_object(word) || matches!(word, "operator" | "rule") => {
                return Err(SqlError::unsupported(format!("COMMENT ON {}", word.to_uppercase())).at(position));
            }
            (None, _) => return Err(lex::error_at(self.sql, position, self.previous_end, "syntax error")),
        };
        Ok(Statement::Comment(Box::new(Comment { on, text: self.said()? })))
    }

    /// `IS 'text'`
    fn said(&mut self) -> Result<Option<String>> {
        self.expect_word("is")?;
        let text = if self.eat_word("null")? { None } else { Some(self.string()?) };
        Ok(text.filter(|text| !text.is_empty()))
    }

    /// `table.column`
    fn named_column(&mut self) -> Result<(ObjectName, Ident)> {
        let mut parts = vec![self.ident()?];
        while self.eat(".")? {
            parts.push(self.label()?);
        }
        let column = parts.pop().expect("a name has a part");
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
