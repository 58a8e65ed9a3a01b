//! Entry points for CREATE, ALTER and DROP, and their grammar for tables, indexes and sequences.
//! Also parses TRUNCATE, REINDEX and CLUSTER. Other object kinds are handled by the sibling
//! modules.

use cairn_sql_types::error::{Result, SqlError, SqlState};

use super::Parser;
use super::lex::TokenKind;
use super::unsupported::unsupported_option;
use crate::ast::{
    ABSENT, AlterAction, AlterObjectKind, AlterSequence, AlterTable, ColumnDef, ColumnStorage, Constraint,
    CreateIndex, CreateSequence, CreateTable, Drop, DropUnsupported, Expr, ExprKind, Generation, Ident,
    IdentityDef, IndexItem, NotNull, ObjectName, OnCommit, OrderItem, Reindex, ReindexTarget,
    ReplicaIdentity, SequenceChange, SequenceOptions, Statement, StorageOptions, TableLikeClause, Truncate,
    TypeName,
};

impl Parser<'_> {
    /// Parses any CREATE statement.
    pub(super) fn create(&mut self) -> Result<Statement> {
        let position = self.advance()?.start;
        let or_replace = self.eat_words(&["or", "replace"])?;
        let temporary = self.temporary()?;
        if !temporary && !or_replace && self.eat_words(&["materialized", "view"])? {
            return self.create_materialized_view();
        }
        if self.is_any(&["view", "recursive"]) {
            return self.create_view(or_replace, temporary);
        }
        if !temporary && self.is_any(&["function", "procedure"]) {
            return self.create_routine(or_replace);
        }
        if !temporary && self.is_word("aggregate") {
            return self.create_aggregate(or_replace);
        }
        if !temporary
            && (self.is_word("trigger") || self.is_word("constraint") && self.peek_is_word(1, "trigger")?)
        {
            return self.create_trigger(or_replace);
        }
        if !temporary && !or_replace && self.eat_word("publication")? {
            return self.create_publication();
        }
        if !temporary && !or_replace && self.eat_word("subscription")? {
            return self.create_subscription();
        }
        if !temporary && !or_replace && self.eat_words(&["event", "trigger"])? {
            return self.create_event_trigger();
        }
        if !temporary && self.eat_extension_file()? {
            return self.create_extension_file(or_replace);
        }
        if !temporary && self.is_word("rule") {
            return self.create_rule(or_replace);
        }
        if or_replace {
            return Err(self.unexpected());
        }
        let unlogged = !temporary && self.eat_word("unlogged")?;
        if self.eat_word("table")? {
            return self.create_table(unlogged, temporary);
        }
        if self.eat_word("sequence")? {
            return self.create_sequence(unlogged, temporary);
        }
        if unlogged || temporary {
            return Err(self.unexpected());
        }
        if self.is_word("index") || self.is_word("unique") && self.peek_is_word(1, "index")? {
            let unique = self.eat_word("unique")?;
            self.advance()?;
            return self.create_index(unique);
        }
        if self.eat_word("type")? {
            return self.create_type();
        }
        if self.eat_word("domain")? {
            return self.create_domain();
        }
        if self.eat_word("schema")? {
            return self.create_schema();
        }
        if self.eat_word("extension")? {
            return self.create_extension();
        }
        if self.eat_word("collation")? {
            return self.create_collation();
        }
        if self.eat_word("operator")? {
            return self.create_operator();
        }
        if self.eat_word("cast")? {
            return self.create_cast();
        }
        if self.eat_word("policy")? {
            return self.create_policy();
        }
        if self.eat_word("statistics")? {
            return self.create_statistics();
        }
        if let Some(kind) = self.text_search_kind()? {
            return self.create_text_search(kind);
        }
        if self.eat_word("database")? {
            return self.create_database();
        }
        if self.eat_word("tablespace")? {
            return self.create_tablespace();
        }
        if self.at_role()? {
            return self.create_role();
        }
        Err(self.unexpected().at(position))
    }

    /// Consumes `[LOCAL | GLOBAL] TEMP[ORARY]`. Returns true if it was present.
    pub(super) fn temporary(&mut self) -> Result<bool> {
        if self.is_any(&["local", "global"])
            && (self.peek_is_word(1, "temp")? || self.peek_is_word(1, "temporary")?)
        {
            self.advance()?;
        }
        Ok(self.eat_word("temporary")? || self.eat_word("temp")?)
    }

    fn create_table(&mut self, unlogged: bool, temporary: bool) -> Result<Statement> {
        let if_not_exists = self.eat_words(&["if", "not", "exists"])?;
        let name = self.object_name()?;
        let mut table = CreateTable { unlogged, temporary, if_not_exists, ..CreateTable::named(name) };
        if self.eat_words(&["partition", "of"])? {
            self.partition_of(&mut table)?;
        } else if self.eat_word("of")? {
            let ObjectName { schema, name, position, .. } = self.object_name()?;
            table.of_type = Some(TypeName { schema, name, modifiers: Vec::new(), array: false, position });
            if self.is("(") {
                self.parenthesized(|p| p.typed_element(&mut table))?;
            }
        } else if self.is("(") && (self.peek_is(2, ",")? || self.peek_is(2, ")")?) {
            // A list of column names without types, which is valid only in CREATE TABLE AS.
            self.advance()?;
            self.comma_separated(|p| {
                table.names.push(p.ident()?);
                Ok(())
            })?;
            self.expect(")")?;
        } else if self.eat("(")? {
            if !self.is(")") {
                self.comma_separated(|p| p.table_element(&mut table))?;
            }
            self.expect(")")?;
        }
        if table.partition_of.is_none() && table.of_type.is_none() && self.eat_word("inherits")? {
            table.inherits = self.parenthesized(Parser::object_name)?;
        }
        table.partitioned = self.partition_by()?;
        if self.is_word("using") {
            return Err(SqlError::unsupported("a table access method").at(self.token.start));
        }
        table.options = self.storage_options()?;
        if self.eat_words(&["on", "commit"])? {
            table.on_commit = if self.eat_word("drop")? {
                OnCommit::Drop
            } else if self.eat_words(&["delete", "rows"])? {
                OnCommit::DeleteRows
            } else {
                self.expect_words(&["preserve", "rows"])?;
                OnCommit::PreserveRows
            };
            if !temporary && table.name.schema.as_deref() != Some("pg_temp") {
                let message = "ON COMMIT can only be used on temporary tables";
                return Err(SqlError::new(SqlState::INVALID_TABLE_DEFINITION, message));
            }
        }
        table.tablespace = self.tablespace()?;
        if self.eat_word("as")? {
            if self.is_word("execute") {
                let execute = self.execute_clause()?;
                self.with_data(&mut table)?;
                return Ok(Statement::CreateTableAsExecute(Box::new(table), execute));
            }
            self.create_as_query(&mut table)?;
        } else if !table.names.is_empty() {
            return Err(self.unexpected());
        }
        Ok(Statement::CreateTable(Box::new(table)))
    }

    /// Parses `query [WITH [NO] DATA]`.
    pub(super) fn create_as_query(&mut self, table: &mut CreateTable) -> Result<()> {
        table.query = Some(Box::new(self.query()?));
        self.with_data(table)
    }

    /// Parses `[WITH [NO] DATA]`.
    fn with_data(&mut self, table: &mut CreateTable) -> Result<()> {
        table.no_data = self.eat_words(&["with", "no", "data"])?;
        if !table.no_data {
            self.eat_words(&["with", "data"])?;
        }
        Ok(())
    }

    /// Parses an optional `WITH (...)` list of storage parameters, or WITHOUT OIDS.
    pub(super) fn storage_options(&mut self) -> Result<StorageOptions> {
        if self.eat_words(&["without", "oids"])? || !self.is_word("with") || !self.peek_is(1, "(")? {
            return Ok(Vec::new());
        }
        self.advance()?;
        let mut options = self.storage_parameters()?;
        // Dumps of PostgreSQL 11 and older have this option.
        let is_off = |value: &str| ["false", "off", "0"].iter().any(|off| value.eq_ignore_ascii_case(off));
        options.retain(|(name, value)| name != "oids" || !is_off(value));
        if options.iter().any(|(name, _)| name == "oids") {
            return Err(SqlError::new(
                SqlState::FEATURE_NOT_SUPPORTED,
                "tables declared WITH OIDS are not supported",
            ));
        }
        Ok(options)
    }

    /// Parses a storage parameter name, which may have a prefix such as `toast.`.
    fn parameter_name(&mut self) -> Result<String> {
        let name = self.option_name()?;
        if self.eat(".")? { Ok(format!("{name}.{}", self.option_name()?)) } else { Ok(name) }
    }

    pub(super) fn storage_parameters(&mut self) -> Result<StorageOptions> {
        self.parenthesized(|p| {
            let name = p.parameter_name()?;
            if !p.eat("=")? {
                return Ok((name, "true".to_owned()));
            }
            let sign = if p.eat("-")? { "-" } else { "" };
            Ok((name, format!("{sign}{}", p.option_word()?)))
        })
    }

    pub(super) fn tablespace(&mut self) -> Result<Option<String>> {
        Ok(if self.eat_word("tablespace")? { Some(self.ident()?.name) } else { None })
    }

    /// Parses the optional USING INDEX TABLESPACE of a constraint.
    pub(super) fn index_tablespace(&mut self) -> Result<Option<String>> {
        Ok(if self.eat_words(&["using", "index", "tablespace"])? { Some(self.ident()?.name) } else { None })
    }

    fn table_element(&mut self, table: &mut CreateTable) -> Result<()> {
        if self.eat_word("like")? {
            let at = table.columns.len();
            let like = self.table_like_clause(at)?;
            table.likes.push(like);
            return Ok(());
        }
        if self.at_table_constraint()? {
            table.constraints.push(self.table_constraint(&table.name)?);
        } else {
            let column = self.column(&table.name)?;
            table.columns.push(column);
        }
        Ok(())
    }

    /// Parses a LIKE clause after the keyword.
    fn table_like_clause(&mut self, column_index: usize) -> Result<TableLikeClause> {
        let table = self.object_name()?;
        let mut like = TableLikeClause {
            table,
            column_index,
            defaults: false,
            constraints: false,
            generated: false,
            identity: false,
            indexes: false,
            comments: false,
            storage: false,
            compression: false,
            statistics: false,
        };
        loop {
            let including = self.eat_word("including")?;
            if !including && !self.eat_word("excluding")? {
                return Ok(like);
            }
            let what = self.text().to_ascii_lowercase();
            match what.as_str() {
                "all" => {
                    (like.defaults, like.constraints, like.indexes) = (including, including, including);
                    (like.generated, like.identity, like.statistics) = (including, including, including);
                    (like.comments, like.storage, like.compression) = (including, including, including);
                }
                "defaults" => like.defaults = including,
                "constraints" => like.constraints = including,
                "generated" => like.generated = including,
                "identity" => like.identity = including,
                "indexes" => like.indexes = including,
                "comments" => like.comments = including,
                "storage" => like.storage = including,
                "compression" => like.compression = including,
                "statistics" => like.statistics = including,
                _ => return Err(self.unexpected()),
            }
            self.advance()?;
        }
    }

    /// Parses an element of a typed table or partition: a table constraint, or options for a
    /// column.
    pub(super) fn typed_element(&mut self, table: &mut CreateTable) -> Result<()> {
        if self.at_table_constraint()? {
            table.constraints.push(self.table_constraint(&table.name)?);
            return Ok(());
        }
        let name = self.ident()?;
        self.eat_words(&["with", "options"])?;
        let ty = TypeName {
            schema: None,
            name: String::new(),
            modifiers: Vec::new(),
            array: false,
            position: name.position,
        };
        let column = self.column_options(name, ty, &table.name)?;
        table.columns.push(column);
        Ok(())
    }

    fn column(&mut self, table: &ObjectName) -> Result<ColumnDef> {
        let name = self.ident()?;
        let ty = self.type_name()?;
        self.column_options(name, ty, table)
    }

    /// Parses the constraints and options after a column's name and type.
    fn column_options(&mut self, name: Ident, ty: TypeName, table: &ObjectName) -> Result<ColumnDef> {
        let mut column = ColumnDef {
            name,
            ty,
            collation: None,
            not_null: None,
            default: None,
            identity: None,
            generated: None,
            constraints: Vec::new(),
        };
        let mut has_null_clause = false;
        loop {
            let position = self.token.start;
            let constraint_name = if self.eat_word("constraint")? { Some(self.ident()?) } else { None };
            let column_error = |what: &str, column: &ColumnDef| {
                let message =
                    format!("{what} for column \"{}\" of table \"{}\"", column.name.name, table.name);
                Err(SqlError::new(SqlState::SYNTAX_ERROR, message).at(position))
            };
            if self.eat_words(&["not", "null"])? {
                let no_inherit = self.eat_words(&["no", "inherit"])?;
                let declared = NotNull { name: constraint_name.map(|name| name.name), no_inherit };
                declared.merge_into(&mut column.not_null, &column.name.name)?;
            } else if self.eat_word("null")? {
                has_null_clause = true;
            } else if self.eat_word("default")? {
                if column.default.replace(self.default_expr()?).is_some() {
                    return column_error("multiple default values specified", &column);
                }
            } else if self.is_any(&["primary", "unique", "check", "references"]) {
                let constraint = self.column_constraint(&column.name, constraint_name, position)?;
                column.constraints.push(constraint);
            } else if self.eat_word("generated")? {
                if let Some(what) = self.generated(&mut column)? {
                    return column_error(what, &column);
                }
            } else if self.is_word("collate") {
                column.collation = self.collation()?;
            } else if constraint_name.is_some() {
                return Err(self.unexpected());
            } else {
                return Ok(column);
            }
            let is_primary = column
                .constraints
                .iter()
                .any(|other| matches!(other, Constraint::Key(key) if key.primary_key));
            let conflict = match &column {
                _ if has_null_clause
                    && (column.not_null.is_some() || column.identity.is_some() || is_primary) =>
                {
                    "conflicting NULL/NOT NULL declarations"
                }
                ColumnDef { default: Some(_), identity: Some(_), .. } => {
                    "both default and identity specified"
                }
                ColumnDef { default: Some(_), generated: Some(_), .. } => {
                    "both default and generation expression specified"
                }
                ColumnDef { identity: Some(_), generated: Some(_), .. } => {
                    "both identity and generation expression specified"
                }
                _ => continue,
            };
            return column_error(conflict, &column);
        }
    }

    /// Parses an optional COLLATE clause of a column. The result has the position of the keyword.
    pub(super) fn collation(&mut self) -> Result<Option<ObjectName>> {
        let position = self.token.start;
        if !self.eat_word("collate")? {
            return Ok(None);
        }
        let name = self.ident_if(|_| true)?;
        Ok(Some(ObjectName { position, ..self.object_name_after(name)? }))
    }

    /// Parses a DEFAULT expression, stopping before a following NOT NULL.
    pub(super) fn default_expr(&mut self) -> Result<Expr> {
        self.expr_above(super::expr::DEFAULT_EXPR_PRECEDENCE)
    }

    /// Parses an identity or generation clause after GENERATED. Returns an error message if the
    /// column already has such a clause.
    fn generated(&mut self, column: &mut ColumnDef) -> Result<Option<&'static str>> {
        let position = self.token.start;
        let always = self.generated_when()?;
        if self.eat_word("identity")? {
            let identity = IdentityDef { always, options: self.identity_options()? };
            let is_duplicate = column.identity.replace(identity).is_some();
            return Ok(is_duplicate.then_some("multiple identity specifications"));
        }
        if !always {
            let message = "for a generated column, GENERATED ALWAYS must be specified";
            return Err(SqlError::new(SqlState::SYNTAX_ERROR, message).at(position));
        }
        self.expect("(")?;
        let expr = self.expr()?;
        self.expect(")")?;
        let is_virtual = self.eat_word("virtual")? || !self.eat_word("stored")?;
        let is_duplicate = column.generated.replace(Generation { expr, is_virtual }).is_some();
        Ok(is_duplicate.then_some("multiple generation clauses specified"))
    }

    /// Parses `ALWAYS AS` (true) or `BY DEFAULT AS` (false).
    fn generated_when(&mut self) -> Result<bool> {
        let always = !self.eat_words(&["by", "default"])?;
        if always {
            self.expect_word("always")?;
        }
        self.expect_word("as")?;
        Ok(always)
    }

    /// Parses the optional parenthesized sequence options of an identity column.
    fn identity_options(&mut self) -> Result<SequenceOptions> {
        if !self.eat("(")? {
            return Ok(SequenceOptions::default());
        }
        let position = self.token.start;
        let options = self.sequence_options()?;
        if self.is_any(&["logged", "unlogged"]) {
            return Err(
                SqlError::unsupported("LOGGED or UNLOGGED for an identity column").at(self.token.start)
            );
        }
        if options.ty.is_some() {
            let message = "conflicting or redundant options";
            return Err(SqlError::new(SqlState::SYNTAX_ERROR, message).at(position));
        }
        self.expect(")")?;
        Ok(options)
    }

    fn create_index(&mut self, unique: bool) -> Result<Statement> {
        let concurrently = self.eat_word("concurrently")?;
        let if_not_exists = self.eat_words(&["if", "not", "exists"])?;
        let name = if self.is_word("on") { None } else { Some(self.ident()?) };
        if if_not_exists && name.is_none() {
            return Err(self.unexpected());
        }
        self.expect_word("on")?;
        let table = self.relation_name()?;
        let method = if self.eat_word("using")? { Some(self.ident()?) } else { None };
        let columns = self.parenthesized(Parser::index_item)?;
        let included =
            if self.eat_word("include")? { self.parenthesized(Parser::index_item)? } else { Vec::new() };
        let nulls_not_distinct = self.nulls_not_distinct()?;
        let options = self.storage_options()?;
        let tablespace = self.tablespace()?;
        let filter = if self.eat_word("where")? { Some(self.expr()?) } else { None };
        Ok(Statement::CreateIndex(Box::new(CreateIndex {
            name,
            table,
            unique,
            if_not_exists,
            concurrently,
            method,
            columns,
            included,
            nulls_not_distinct,
            options,
            filter,
            tablespace,
        })))
    }

    /// Parses an optional `NULLS [NOT] DISTINCT`. Returns true for NOT DISTINCT.
    pub(super) fn nulls_not_distinct(&mut self) -> Result<bool> {
        Ok(!self.eat_words(&["nulls", "distinct"])? && self.eat_words(&["nulls", "not", "distinct"])?)
    }

    /// Parses an index element: a column, function call or parenthesized expression, followed by
    /// its options.
    pub(super) fn index_item(&mut self) -> Result<IndexItem> {
        let position = self.token.start;
        let expr = if self.is("(") {
            self.advance()?;
            let expr = self.expr()?;
            self.expect(")")?;
            expr
        } else if self.at_ident() && !self.peek_is(1, "(")? && !self.peek_is(1, ".")? {
            let ident = self.ident()?;
            self.node(position, ExprKind::Column(vec![ident]))?
        } else {
            let begin = (self.token, self.previous_end);
            let expr = self.primary()?;
            let is_call = matches!(
                expr.kind,
                ExprKind::Function(_)
                    | ExprKind::Coalesce(_)
                    | ExprKind::NullIf(..)
                    | ExprKind::MinMax { .. }
                    | ExprKind::Cast { .. }
            );
            if !is_call {
                self.rewind(begin.0, begin.1);
                return Err(self.unexpected());
            }
            expr
        };
        let collation = if self.eat_word("collate")? {
            let name = self.ident_if(|_| true)?;
            Some(self.object_name_after(name)?)
        } else {
            None
        };
        let class = if self.at_ident() && !self.is_word("nulls") {
            let ObjectName { name, position, .. } = self.object_name()?;
            Some(Ident { name, position })
        } else {
            None
        };
        let class_options =
            if class.is_some() && self.is("(") { self.storage_parameters()? } else { Vec::new() };
        let descending = if self.eat_word("desc")? {
            true
        } else {
            self.eat_word("asc")?;
            false
        };
        let nulls_first = if self.eat_words(&["nulls", "first"])? {
            Some(true)
        } else if self.eat_words(&["nulls", "last"])? {
            Some(false)
        } else {
            None
        };
        let order = OrderItem { expr, descending, nulls_first, by_bytes: false };
        Ok(IndexItem { order, collation, class, class_options })
    }

    fn create_sequence(&mut self, unlogged: bool, temporary: bool) -> Result<Statement> {
        let if_not_exists = self.eat_words(&["if", "not", "exists"])?;
        let name = self.object_name()?;
        let options = self.sequence_options()?;
        check_sequence_name(&options)?;
        if options.restart.is_some() {
            return Err(SqlError::unsupported("RESTART in CREATE SEQUENCE").at(name.position));
        }
        Ok(Statement::CreateSequence(Box::new(CreateSequence {
            name,
            unlogged,
            temporary,
            if_not_exists,
            options,
        })))
    }

    fn alter_sequence(&mut self) -> Result<Statement> {
        self.advance()?;
        let if_exists = self.eat_words(&["if", "exists"])?;
        let name = self.object_name()?;
        let change = if self.eat_words(&["rename", "to"])? {
            SequenceChange::RenameTo(self.ident()?)
        } else if self.eat_words(&["owner", "to"])? {
            SequenceChange::OwnerTo(self.role_name()?)
        } else if self.eat_words(&["set", "schema"])? {
            SequenceChange::SetSchema(self.ident()?)
        } else if self.eat_words(&["set", "logged"])? {
            SequenceChange::SetUnlogged(false)
        } else if self.eat_words(&["set", "unlogged"])? {
            SequenceChange::SetUnlogged(true)
        } else {
            let options = self.sequence_options()?;
            check_sequence_name(&options)?;
            if options == SequenceOptions::default() {
                return Err(self.unexpected());
            }
            SequenceChange::Options(Box::new(options))
        };
        Ok(Statement::AlterSequence(Box::new(AlterSequence { name, if_exists, change })))
    }

    fn sequence_options(&mut self) -> Result<SequenceOptions> {
        self.more_sequence_options(SequenceOptions::default())
    }

    /// Parses sequence options and adds them to `options`. Rejects duplicates.
    fn more_sequence_options(&mut self, mut options: SequenceOptions) -> Result<SequenceOptions> {
        loop {
            let position = self.token.start;
            let is_new = if self.eat_word("as")? {
                options.ty.replace(self.type_name()?).is_none()
            } else if self.eat_word("increment")? {
                self.eat_word("by")?;
                options.increment.replace(self.signed_integer()?).is_none()
            } else if self.eat_word("minvalue")? {
                options.min.replace(Some(self.signed_integer()?)).is_none()
            } else if self.eat_words(&["no", "minvalue"])? {
                options.min.replace(None).is_none()
            } else if self.eat_word("maxvalue")? {
                options.max.replace(Some(self.signed_integer()?)).is_none()
            } else if self.eat_words(&["no", "maxvalue"])? {
                options.max.replace(None).is_none()
            } else if self.eat_word("start")? {
                self.eat_word("with")?;
                options.start.replace(self.signed_integer()?).is_none()
            } else if self.eat_word("restart")? {
                let has_value =
                    self.eat_word("with")? || self.token.kind == TokenKind::Integer || self.is("-");
                let value = if has_value { Some(self.signed_integer()?) } else { None };
                options.restart.replace(value).is_none()
            } else if self.eat_word("cache")? {
                options.cache.replace(self.signed_integer()?).is_none()
            } else if self.eat_word("cycle")? {
                options.cycle.replace(true).is_none()
            } else if self.eat_words(&["no", "cycle"])? {
                options.cycle.replace(false).is_none()
            } else if self.eat_words(&["owned", "by"])? {
                options.owned_by.replace(self.owner_column()?).is_none()
            } else if self.eat_words(&["sequence", "name"])? {
                options.name.replace(self.object_name()?).is_none()
            } else {
                return Ok(options);
            };
            if !is_new {
                return Err(
                    SqlError::new(SqlState::SYNTAX_ERROR, "conflicting or redundant options").at(position)
                );
            }
        }
    }

    /// Parses the target of OWNED BY: `table.column` or NONE.
    fn owner_column(&mut self) -> Result<Option<(ObjectName, Ident)>> {
        if self.eat_word("none")? {
            return Ok(None);
        }
        let mut parts = vec![self.ident()?];
        while self.eat(".")? {
            parts.push(self.label()?);
        }
        let column = parts.pop().expect("name has at least one part");
        let Some(table) = parts.pop() else {
            return Err(SqlError::new(SqlState::SYNTAX_ERROR, "invalid OWNED BY option")
                .hint("Specify OWNED BY table.column or OWNED BY NONE.")
                .at(column.position));
        };
        let schema = parts.pop().map(|part| part.name);
        Ok(Some((ObjectName { schema, name: table.name, position: table.position, only: false }, column)))
    }

    /// Parses any DROP statement.
    pub(super) fn drop_objects(&mut self) -> Result<Statement> {
        self.advance()?;
        if self.at_role()? {
            return self.drop_role();
        }
        if self.eat_word("database")? {
            return self.drop_database();
        }
        if self.eat_word("tablespace")? {
            return self.drop_tablespace();
        }
        if let Some(kind) = self.routine_kind() {
            return self.drop_routine(kind);
        }
        if self.is_word("trigger") {
            return self.drop_trigger();
        }
        if self.is_word("rule") {
            return self.drop_rule();
        }
        if self.eat_word("policy")? {
            return self.drop_policy();
        }
        if self.eat_word("statistics")? {
            return self.drop_statistics();
        }
        if let Some(kind) = self.text_search_kind()? {
            return self.drop_text_search(kind);
        }
        if self.eat_extension_file()? {
            return self.drop_extension_file();
        }
        if self.eat_word("extension")? {
            return self.drop_extension();
        }
        if self.eat_word("collation")? {
            return self.drop_collation();
        }
        if self.eat_word("operator")? {
            return self.drop_operator();
        }
        if self.eat_word("cast")? {
            return self.drop_cast();
        }
        if self.eat_words(&["owned", "by"])? {
            return self.drop_owned();
        }
        if self.eat_word("publication")? {
            return self.drop_publication();
        }
        if self.eat_word("subscription")? {
            return self.drop_subscription();
        }
        if self.eat_words(&["event", "trigger"])? {
            return self.drop_event_trigger();
        }
        for kind in ABSENT {
            if self.eat_words(kind.words)? {
                let if_exists = self.eat_words(&["if", "exists"])?;
                let names = self.comma_separated(Parser::object_name)?;
                self.cascade()?;
                return Ok(Statement::DropUnsupported(DropUnsupported { kind, names, if_exists }));
            }
        }
        let kind = match self.text().to_ascii_lowercase().as_str() {
            "table" => Statement::DropTable as fn(Drop) -> Statement,
            "view" => Statement::DropView,
            "materialized" if self.peek_is_word(1, "view")? => {
                self.advance()?;
                Statement::DropMaterializedView
            }
            "index" => Statement::DropIndex,
            "sequence" => Statement::DropSequence,
            "type" => Statement::DropType,
            "domain" => Statement::DropDomain,
            "schema" => Statement::DropSchema,
            _ => return Err(self.unexpected()),
        };
        let index = self.is_word("index");
        self.advance()?;
        let concurrently = index && self.eat_word("concurrently")?;
        let if_exists = self.eat_words(&["if", "exists"])?;
        let names = self.comma_separated(Parser::object_name)?;
        let cascade = self.cascade()?;
        Ok(kind(Drop { names, if_exists, cascade, concurrently }))
    }

    pub(super) fn cascade(&mut self) -> Result<bool> {
        let cascade = self.eat_word("cascade")?;
        if !cascade {
            self.eat_word("restrict")?;
        }
        Ok(cascade)
    }

    pub(super) fn truncate(&mut self) -> Result<Statement> {
        self.advance()?;
        self.eat_word("table")?;
        let tables = self.comma_separated(Parser::relation_name)?;
        let restart_identity = self.eat_words(&["restart", "identity"])?;
        if !restart_identity {
            self.eat_words(&["continue", "identity"])?;
        }
        let cascade = self.cascade()?;
        Ok(Statement::Truncate(Truncate { tables, restart_identity, cascade }))
    }

    pub(super) fn reindex(&mut self) -> Result<Statement> {
        self.advance()?;
        let mut concurrently = false;
        if self.is("(") {
            self.parenthesized(|p| {
                let position = p.token.start;
                match p.option_name()?.as_str() {
                    "concurrently" => concurrently = p.option_bool()?,
                    option @ ("verbose" | "tablespace") => {
                        return Err(unsupported_option("REINDEX", option, position));
                    }
                    option => {
                        let message = format!("unrecognized REINDEX option \"{option}\"");
                        return Err(SqlError::new(SqlState::SYNTAX_ERROR, message).at(position));
                    }
                }
                Ok(())
            })?;
        }
        let target = if self.eat_word("table")? {
            ReindexTarget::Table
        } else if self.eat_word("schema")? {
            ReindexTarget::Schema
        } else if self.eat_word("database")? {
            ReindexTarget::Database
        } else if self.eat_word("system")? {
            ReindexTarget::System
        } else {
            self.expect_word("index")?;
            ReindexTarget::Index
        };
        concurrently |= self.eat_word("concurrently")?;
        let is_unnamed =
            matches!(target, ReindexTarget::Database | ReindexTarget::System) && !self.at_ident();
        let name = if is_unnamed { ObjectName::default() } else { self.object_name()? };
        Ok(Statement::Reindex(Reindex { target, name, concurrently }))
    }

    /// Parses any ALTER statement.
    pub(super) fn alter(&mut self) -> Result<Statement> {
        let first = self.advance()?;
        if self.is_word("sequence") {
            return self.alter_sequence();
        }
        if self.at_role()? {
            return self.alter_role();
        }
        if self.eat_word("system")? {
            return self.alter_system();
        }
        if let Some(kind) = self.routine_kind() {
            return self.alter_routine(kind);
        }
        if self.eat_word("default")? {
            return self.alter_default_privileges();
        }
        if self.eat_word("type")? {
            return self.alter_type();
        }
        if self.eat_word("domain")? {
            return self.alter_domain();
        }
        if self.eat_word("schema")? {
            return self.alter_schema();
        }
        if self.eat_word("database")? {
            return self.alter_database();
        }
        if self.eat_word("tablespace")? {
            return self.alter_tablespace();
        }
        if self.is_any(&["trigger", "rule"]) {
            let is_rule = self.is_word("rule");
            self.advance()?;
            return self.rename_trigger_or_rule(is_rule);
        }
        if self.is_word("range") {
            return self.admin_statement(first);
        }
        if self.eat_word("policy")? {
            return self.alter_policy();
        }
        if self.eat_word("statistics")? {
            return self.alter_statistics();
        }
        if let Some(kind) = self.text_search_kind()? {
            return self.alter_text_search(kind);
        }
        if self.eat_word("extension")? {
            return self.alter_extension();
        }
        if self.eat_word("collation")? {
            return self.alter_collation();
        }
        if self.eat_word("operator")? {
            return self.alter_operator();
        }
        if self.eat_words(&["large", "object"])? {
            return self.alter_large_object();
        }
        if self.eat_word("publication")? {
            return self.alter_publication();
        }
        if self.eat_word("subscription")? {
            return self.alter_subscription();
        }
        if self.eat_words(&["event", "trigger"])? {
            return self.alter_event_trigger();
        }
        let object_kind = match self.text().to_ascii_lowercase().as_str() {
            "table" => AlterObjectKind::Table,
            "index" => AlterObjectKind::Index,
            "view" => AlterObjectKind::View,
            "materialized" if self.peek_is_word(1, "view")? => {
                self.advance()?;
                AlterObjectKind::MaterializedView
            }
            _ => return Err(self.unexpected()),
        };
        let is_index = object_kind == AlterObjectKind::Index;
        self.advance()?;
        if self.eat_words(&["all", "in", "tablespace"])? {
            return Err(SqlError::unsupported("ALL IN TABLESPACE"));
        }
        let if_exists = self.eat_words(&["if", "exists"])?;
        let name = self.relation_name()?;
        if self.is_any(&["split", "merge"]) && !if_exists {
            return self.admin_statement(first);
        }
        let actions = if self.is_word("rename") {
            vec![self.rename(is_index)?]
        } else if is_index {
            self.comma_separated(Parser::alter_index_action)?
        } else {
            self.comma_separated(|p| p.alter_subcommand(&name))?
        };
        Ok(Statement::AlterTable(Box::new(AlterTable { name, if_exists, object_kind, actions })))
    }

    /// Parses CLUSTER, which must name a table.
    pub(super) fn cluster(&mut self) -> Result<Statement> {
        self.advance()?;
        if self.eat("(")? {
            self.expect_words(&["verbose"])?;
            self.expect(")")?;
        } else {
            self.eat_word("verbose")?;
        }
        let name = self.object_name()?;
        let index = if self.eat_word("using")? { Some(self.ident()?) } else { None };
        let actions = vec![AlterAction::Cluster(index)];
        let alter = AlterTable { name, if_exists: false, object_kind: AlterObjectKind::Cluster, actions };
        Ok(Statement::AlterTable(Box::new(alter)))
    }

    fn rename(&mut self, index: bool) -> Result<AlterAction> {
        self.advance()?;
        if self.eat_word("to")? {
            return Ok(AlterAction::RenameTable(self.ident()?));
        }
        if index {
            return Err(self.unexpected());
        }
        if self.eat_word("constraint")? {
            let from = self.ident()?;
            self.expect_word("to")?;
            return Ok(AlterAction::RenameConstraint { from, to: self.ident()? });
        }
        self.eat_word("column")?;
        let from = self.ident()?;
        self.expect_word("to")?;
        Ok(AlterAction::RenameColumn { from, to: self.ident()? })
    }

    fn alter_index_action(&mut self) -> Result<AlterAction> {
        let position = self.token.start;
        if self.eat_words(&["attach", "partition"])? {
            return Ok(AlterAction::AttachIndex(self.object_name()?));
        }
        if self.eat_words(&["set", "tablespace"])? {
            return Ok(AlterAction::SetTablespace(self.ident()?.name));
        }
        match self.set_or_reset()? {
            Some(action) => Ok(action),
            None if self.is_any(&["alter", "depends", "no"]) => {
                Err(SqlError::unsupported("this action of ALTER INDEX").at(position))
            }
            None => Err(self.unexpected()),
        }
    }

    /// Parses `SET (...)` or `RESET (...)`, if present.
    fn set_or_reset(&mut self) -> Result<Option<AlterAction>> {
        if self.is_word("set") && self.peek_is(1, "(")? {
            self.advance()?;
            return Ok(Some(AlterAction::SetOptions(self.storage_parameters()?)));
        }
        if self.eat_word("reset")? {
            return Ok(Some(AlterAction::ResetOptions(self.parameter_names()?)));
        }
        Ok(None)
    }

    fn parameter_names(&mut self) -> Result<Vec<String>> {
        self.parenthesized(Parser::parameter_name)
    }

    /// Parses one subcommand of ALTER TABLE.
    fn alter_subcommand(&mut self, table: &ObjectName) -> Result<AlterAction> {
        if !self.eat_word("add")? {
            return self.alter_action();
        }
        if self.at_table_constraint()? {
            return self.table_constraint(table).map(AlterAction::AddConstraint);
        }
        self.eat_word("column")?;
        let if_not_exists = self.eat_words(&["if", "not", "exists"])?;
        Ok(AlterAction::AddColumn { column: Box::new(self.column(table)?), if_not_exists })
    }

    /// Parses a subcommand other than ADD.
    fn alter_action(&mut self) -> Result<AlterAction> {
        let position = self.token.start;
        if self.eat_word("drop")? {
            let constraint = self.eat_word("constraint")?;
            if !constraint {
                self.eat_word("column")?;
            }
            let if_exists = self.eat_words(&["if", "exists"])?;
            let name = self.ident()?;
            let cascade = self.cascade()?;
            return Ok(if constraint {
                AlterAction::DropConstraint { name, if_exists, cascade }
            } else {
                AlterAction::DropColumn { name, if_exists, cascade }
            });
        }
        if self.eat_words(&["owner", "to"])? {
            return Ok(AlterAction::OwnerTo(self.role_name()?));
        }
        if self.eat_words(&["set", "schema"])? {
            return Ok(AlterAction::SetSchema(self.ident()?));
        }
        if self.eat_words(&["validate", "constraint"])? {
            return Ok(AlterAction::ValidateConstraint(self.ident()?));
        }
        if self.eat_words(&["alter", "constraint"])? {
            return self.alter_constraint();
        }
        if self.eat_word("alter")? {
            self.eat_word("column")?;
            let column = self.ident()?;
            if self.eat_words(&["set", "default"])? {
                return Ok(AlterAction::SetDefault { column, default: Some(self.expr()?) });
            }
            if self.eat_words(&["drop", "default"])? {
                return Ok(AlterAction::SetDefault { column, default: None });
            }
            if self.eat_words(&["set", "not", "null"])? {
                return Ok(AlterAction::SetNotNull { column, not_null: true });
            }
            if self.eat_words(&["drop", "not", "null"])? {
                return Ok(AlterAction::SetNotNull { column, not_null: false });
            }
            return self.alter_column(column);
        }
        if let Some(action) = self.set_or_reset()? {
            return Ok(action);
        }
        if self.eat_words(&["cluster", "on"])? {
            return Ok(AlterAction::ClusterOn(Some(self.ident()?)));
        }
        if self.eat_words(&["set", "without", "cluster"])? {
            return Ok(AlterAction::ClusterOn(None));
        }
        if self.eat_words(&["set", "without", "oids"])? {
            // A no-op: tables have had no OID column since PostgreSQL 12.
            return Ok(AlterAction::ResetOptions(Vec::new()));
        }
        if self.eat_words(&["set", "logged"])? {
            return Ok(AlterAction::SetUnlogged(false));
        }
        if self.eat_words(&["set", "unlogged"])? {
            return Ok(AlterAction::SetUnlogged(true));
        }
        if self.eat_words(&["set", "tablespace"])? {
            return Ok(AlterAction::SetTablespace(self.ident()?.name));
        }
        if self.eat_words(&["replica", "identity"])? {
            let identity = if self.eat_word("default")? {
                ReplicaIdentity::Default
            } else if self.eat_word("full")? {
                ReplicaIdentity::Full
            } else if self.eat_word("nothing")? {
                ReplicaIdentity::Nothing
            } else {
                self.expect_words(&["using", "index"])?;
                ReplicaIdentity::Index(self.ident()?)
            };
            return Ok(AlterAction::ReplicaIdentity(identity));
        }
        if let Some(action) = self.set_trigger_state()? {
            return Ok(action);
        }
        if let Some(action) = self.inheritance_action()? {
            return Ok(action);
        }
        if let Some(action) = self.row_security()? {
            return Ok(action);
        }
        let unsupported_words: &[&str] = match self.text().to_ascii_lowercase().as_str() {
            "set" => &["access"],
            "enable" | "disable" => &["always", "replica", "rule"],
            "not" if self.eat_words(&["not", "of"])? => return Ok(AlterAction::OfType(None)),
            "of" if self.eat_word("of")? => return Ok(AlterAction::OfType(Some(self.simple_type_name()?))),
            _ => &[],
        };
        let next = self.peek(1)?;
        if unsupported_words.iter().any(|other| self.text_of(next).eq_ignore_ascii_case(other)) {
            let action = format!("{} {}", self.text(), self.text_of(next)).to_uppercase();
            return Err(SqlError::unsupported(format!("ALTER TABLE … {action}")).at(position));
        }
        if self.is_any(&["set", "enable", "disable", "no", "cluster", "replica", "force"]) {
            // The first keyword is valid, so report the error at the next token.
            self.advance()?;
        }
        Err(self.unexpected())
    }

    /// Parses the ALTER COLUMN actions other than those on DEFAULT and NOT NULL.
    fn alter_column(&mut self, column: Ident) -> Result<AlterAction> {
        if self.is_word("type") || self.eat_words(&["set", "data"])? {
            self.expect_word("type")?;
            let ty = self.type_name()?;
            let collation = self.collation()?;
            let using = if self.eat_word("using")? { Some(self.expr()?) } else { None };
            return Ok(AlterAction::SetType { column, ty, collation, using });
        }
        if self.eat_words(&["set", "expression"])? {
            self.expect_word("as")?;
            self.expect("(")?;
            let expr = self.expr()?;
            self.expect(")")?;
            return Ok(AlterAction::SetExpression { column, expr });
        }
        if self.eat_words(&["add", "generated"])? {
            let always = self.generated_when()?;
            self.expect_word("identity")?;
            let identity = IdentityDef { always, options: self.identity_options()? };
            return Ok(AlterAction::AddIdentity { column, identity });
        }
        if self.eat_word("drop")? {
            let is_identity = self.eat_word("identity")?;
            if !is_identity {
                self.expect_word("expression")?;
            }
            let if_exists = self.eat_words(&["if", "exists"])?;
            return Ok(if is_identity {
                AlterAction::DropIdentity { column, if_exists }
            } else {
                AlterAction::DropExpression { column, if_exists }
            });
        }
        let storage = if self.eat_words(&["set", "statistics"])? {
            ColumnStorage::Statistics(if self.eat_word("default")? { -1 } else { self.signed_integer()? })
        } else if self.eat_words(&["set", "storage"])? {
            ColumnStorage::Storage(self.ident_if(|_| true)?.name)
        } else if self.eat_words(&["set", "compression"])? {
            ColumnStorage::Compression(self.ident_if(|_| true)?.name)
        } else {
            match self.set_or_reset()? {
                Some(AlterAction::SetOptions(options)) => ColumnStorage::Set(options),
                Some(AlterAction::ResetOptions(names)) => ColumnStorage::Reset(names),
                _ => return self.set_identity(column),
            }
        };
        Ok(AlterAction::SetColumnStorage { column, storage })
    }

    /// Parses one or more of SET GENERATED, SET with a sequence option, and RESTART.
    fn set_identity(&mut self, column: Ident) -> Result<AlterAction> {
        let (mut always, mut options) = (None, SequenceOptions::default());
        loop {
            if self.is_word("restart") || self.is_word("set") && !self.peek_is_word(1, "generated")? {
                self.eat_word("set")?;
                let before = options.clone();
                options = self.more_sequence_options(options)?;
                if options == before {
                    return Err(self.unexpected());
                }
            } else if self.eat_words(&["set", "generated"])? {
                let is_always = !self.eat_words(&["by", "default"])?;
                if is_always {
                    self.expect_word("always")?;
                }
                always = Some(is_always);
            } else if always.is_none() && options == SequenceOptions::default() {
                return Err(self.unexpected());
            } else {
                return Ok(AlterAction::SetIdentity { column, always, options });
            }
        }
    }
}

/// Rejects SEQUENCE NAME, which is valid only for identity columns.
fn check_sequence_name(options: &SequenceOptions) -> Result<()> {
    match &options.name {
        None => Ok(()),
        Some(name) => {
            let message = "invalid sequence option SEQUENCE NAME";
            Err(SqlError::new(SqlState::SYNTAX_ERROR, message).at(name.position))
        }
    }
}
