//! Parses PL/pgSQL blocks and statements, and emits their steps in one pass. Forward jumps are
//! emitted with a placeholder target and patched later. The grammar follows PostgreSQL's
//! `pl_gram.y`.

use std::sync::Arc;

use cairn_sql_parser::parse::lex::{self, Token, TokenKind};
use cairn_sql_parser::parse::redact;
use cairn_sql_types::{Result, SqlError, SqlState, Type, TypeKind};

use super::reader::TokenReader;
use super::{
    AssignTarget, CompileContext, Diagnostic, ExceptionCondition, ExceptionHandlers, FetchDirection,
    QuerySource, RoutineCode, RowTarget, Scope, Slot, Step, condition_sqlstate,
};
use crate::plan::variables::VariableConflict;

/// Maximum nesting depth of blocks, loops and conditionals.
const MAX_DEPTH: usize = 200;

/// The state of the compiler for one body.
pub(super) struct Compiler<'c, 'b, 'a> {
    pub code: RoutineCode,
    pub reader: TokenReader<'c>,
    pub context: &'c CompileContext<'b, 'a>,
    /// Index of the current scope.
    pub scope: usize,
    /// The enclosing blocks and loops, innermost last.
    frames: Vec<ControlFrame>,
    /// For each block so far, whether it has an EXCEPTION clause.
    blocks: Vec<bool>,
    /// The [`Step::LeaveBlocks`] steps still to patch, each with the blocks that it leaves.
    leaves: Vec<(usize, Vec<usize>)>,
    /// The current nesting depth of loops.
    loops: usize,
    depth: usize,
    /// Line and name of the statement being compiled.
    pub current_statement: (u32, &'static str),
}

/// An enclosing block or loop, which EXIT can leave.
struct ControlFrame {
    label: Option<String>,
    /// Index of the block; `None` for a loop.
    block: Option<usize>,
    /// Whether one of its exception handlers is being compiled.
    is_handling: bool,
    /// The jumps of CONTINUE and EXIT statements that are still to patch.
    continues: Vec<usize>,
    exits: Vec<usize>,
}

/// Compiles a PL/pgSQL body.
pub fn compile(source: &str, context: &CompileContext<'_, '_>) -> Result<RoutineCode> {
    compile_body(source, context).map_err(|error| redact::syntax_error(source, error))
}

fn compile_body(source: &str, context: &CompileContext<'_, '_>) -> Result<RoutineCode> {
    let mut reader = TokenReader::new(source)?;
    let mut conflict = VariableConflict::Error;
    while reader.eat("#")? {
        match reader.name()?.as_str() {
            "variable_conflict" => match reader.name()?.as_str() {
                "error" => conflict = VariableConflict::Error,
                "use_variable" => conflict = VariableConflict::UseVariable,
                "use_column" => conflict = VariableConflict::UseColumn,
                _ => return Err(reader.unexpected()),
            },
            "print_strict_params" => {
                reader.name()?;
            }
            _ => return Err(reader.unexpected()),
        }
    }
    let mut code = RoutineCode::default();
    let mut names = Vec::new();
    for arg in context.args.iter().chain(&context.special_variables) {
        let slot = code.add_slot(arg.clone());
        if !arg.name.is_empty() {
            names.push((arg.name.clone(), slot));
        }
    }
    for (n, _) in context.args.iter().enumerate() {
        names.push((format!("${}", n + 1).into(), n));
    }
    code.found = code.add_slot(Slot::new("found", TypeKind::Bool));
    names.push(("found".into(), code.found));
    code.scopes.push(Scope { parent: None, label: Some(context.name.into()), names, slot_limit: None });
    code.conflict = conflict;
    let mut compiler = Compiler {
        code,
        reader,
        context,
        scope: 0,
        frames: Vec::new(),
        blocks: Vec::new(),
        leaves: Vec::new(),
        loops: 0,
        depth: 0,
        current_statement: (1, "statement block"),
    };
    compiler.compile_body().map_err(|error| match error.fields().position {
        Some(_) => error,
        None => {
            let line = compiler.reader.line();
            error.context(format!("compilation of PL/pgSQL function \"{}\" near line {line}", context.name))
        }
    })?;
    Ok(compiler.code)
}

impl<'c> Compiler<'c, '_, '_> {
    /// Compiles the outermost block, which must end the text.
    fn compile_body(&mut self) -> Result<()> {
        let label = self.label()?;
        self.block(label)?;
        self.reader.eat(";")?;
        if self.reader.token.kind != TokenKind::End {
            return Err(self.reader.unexpected());
        }
        self.current_statement = (0, "end");
        self.emit(Step::End);
        // Only now is it known which blocks have handlers.
        for (step, blocks) in std::mem::take(&mut self.leaves) {
            if let Step::LeaveBlocks { blocks: count, .. } = &mut self.code.steps[step] {
                *count = blocks.into_iter().filter(|block| self.blocks[*block]).count();
            }
        }
        Ok(())
    }

    pub fn emit(&mut self, step: Step) -> usize {
        self.code.steps.push(step);
        self.code.lines.push(self.current_statement);
        self.code.steps.len() - 1
    }

    fn next_step_index(&self) -> usize {
        self.code.steps.len()
    }

    /// Points a jump at the next step to be emitted.
    fn patch_jump(&mut self, jump: usize) {
        let here = self.next_step_index();
        match &mut self.code.steps[jump] {
            Step::Jump(to)
            | Step::JumpUnless(_, to)
            | Step::ForIntStart { end: to, .. }
            | Step::ForeachNext { end: to, .. }
            | Step::ForRowsNext { end: to, .. } => *to = here,
            _ => unreachable!("expected a jump step"),
        }
    }

    pub fn fragment(&mut self, text: &str, to: Option<Type>) -> usize {
        self.code.add_fragment(text, false, to, self.scope)
    }

    /// Compiles an expression up to the symbol or keyword `end`, and consumes that too.
    fn expression(&mut self, end: &str, to: Option<Type>) -> Result<usize> {
        let text = self.reader.until(&[end], "expression")?;
        self.check_expression(text)?;
        self.reader.advance()?;
        Ok(self.fragment(text, to))
    }

    /// Checks the syntax of an expression, and reports errors at their position in the body.
    pub fn check_expression(&self, text: &str) -> Result<()> {
        cairn_sql_parser::parse::parse_plpgsql_expr(text)
            .map(|_| ())
            .map_err(|error| self.relocate_error(error, text))
    }

    /// Converts an error position from an offset in `part` to an offset in the body.
    pub fn relocate_error(&self, mut error: SqlError, part: &str) -> SqlError {
        let offset = (part.as_ptr() as usize).wrapping_sub(self.reader.source.as_ptr() as usize);
        if offset < self.reader.source.len() {
            let position = &mut error.fields_mut().position;
            *position = position.map(|position| position + offset);
        }
        error
    }

    /// Parses an optional `<<label>>`.
    fn label(&mut self) -> Result<Option<String>> {
        if !self.reader.eat("<<")? {
            return Ok(None);
        }
        let label = self.reader.name()?;
        self.reader.expect(">>")?;
        Ok(Some(label))
    }

    fn end_label(&mut self, label: Option<&str>) -> Result<()> {
        if !self.reader.at_name() {
            return Ok(());
        }
        let start_pos = self.reader.token;
        let end = self.reader.name()?;
        if label == Some(end.as_str()) {
            return Ok(());
        }
        let message = match label {
            None => format!("end label \"{end}\" specified for unlabeled block"),
            Some(label) => format!("end label \"{end}\" differs from block's label \"{label}\""),
        };
        Err(SqlError::new(SqlState::SYNTAX_ERROR, message).at(start_pos.start))
    }

    fn nested<T>(&mut self, inner: impl FnOnce(&mut Self) -> Result<T>) -> Result<T> {
        if self.depth >= MAX_DEPTH {
            let message = "stack depth limit exceeded";
            return Err(SqlError::new(SqlState::STATEMENT_TOO_COMPLEX, message).at(self.reader.token.start));
        }
        self.depth += 1;
        let done = inner(self);
        self.depth -= 1;
        done
    }

    fn push_frame(&mut self, label: Option<&str>, is_loop: bool) {
        let block = (!is_loop).then_some(self.blocks.len());
        self.blocks.extend(block.map(|_| false));
        self.frames.push(ControlFrame {
            label: label.map(str::to_owned),
            block,
            is_handling: false,
            continues: Vec::new(),
            exits: Vec::new(),
        });
    }

    /// Ends the innermost block or loop, and points its EXIT jumps here.
    fn pop_frame(&mut self) {
        let frame = self.frames.pop().expect("a frame is open");
        frame.exits.into_iter().for_each(|jump| self.patch_jump(jump));
    }

    /// Points the CONTINUE jumps of the innermost loop here.
    fn patch_continues(&mut self) {
        let continues = std::mem::take(&mut self.frames.last_mut().expect("a frame is open").continues);
        continues.into_iter().for_each(|jump| self.patch_jump(jump));
    }

    /// Compiles DECLARE … BEGIN … END.
    fn block(&mut self, label: Option<String>) -> Result<()> {
        self.nested(|c| c.block_inner(label))
    }

    fn block_inner(&mut self, label: Option<String>) -> Result<()> {
        let outer = (self.scope, self.current_statement);
        self.current_statement = (self.reader.line(), "statement block");
        self.open_scope(label.as_deref());
        self.push_frame(label.as_deref(), false);
        if self.reader.eat_word("declare")? {
            self.declarations()?;
        }
        self.current_statement = (self.reader.line(), "statement block");
        self.reader.expect_word("begin")?;
        // Emit a placeholder, because whether the block has handlers is known only at its end.
        let enter = self.emit(Step::Jump(0));
        self.patch_jump(enter);
        self.statements(&["exception", "end"])?;
        if self.reader.is_word("exception") {
            self.handlers(enter)?;
        }
        self.reader.expect_word("end")?;
        self.end_label(label.as_deref())?;
        self.pop_frame();
        (self.scope, self.current_statement) = outer;
        Ok(())
    }

    pub fn open_scope(&mut self, label: Option<&str>) {
        let scope = Scope { parent: Some(self.scope), label: label.map(Arc::from), ..Scope::default() };
        self.code.scopes.push(scope);
        self.scope = self.code.scopes.len() - 1;
    }

    fn handlers(&mut self, enter: usize) -> Result<()> {
        self.current_statement = (self.reader.line(), "statement block");
        self.reader.advance()?;
        let frame = self.frames.last_mut().expect("the block was entered");
        frame.is_handling = true;
        self.blocks[frame.block.expect("the frame is a block")] = true;
        self.emit(Step::LeaveBlocks { blocks: 1, handled: 0 });
        let mut ends = vec![self.emit(Step::Jump(0))];
        let outer = self.scope;
        self.open_scope(None);
        let state = self.code.add_slot(Slot::new("sqlstate", TypeKind::Text));
        let message = self.code.add_slot(Slot::new("sqlerrm", TypeKind::Text));
        let names = &mut self.code.scopes[self.scope].names;
        names.extend([("sqlstate".into(), state), ("sqlerrm".into(), message)]);
        let mut clauses = Vec::new();
        while self.reader.eat_word("when")? {
            let mut conditions = Vec::new();
            loop {
                let start_pos = self.reader.token;
                let name = self.reader.name()?;
                if name == "sqlstate" {
                    let code = self.reader.string()?;
                    conditions.push(ExceptionCondition::State(parse_sqlstate(&code, start_pos.start)?));
                } else if name == "others" {
                    conditions.push(ExceptionCondition::Others);
                } else {
                    let found = condition_sqlstate(&name).map(ExceptionCondition::State);
                    conditions.push(found.ok_or_else(|| unknown_condition(&name).at(start_pos.start))?);
                }
                if !self.reader.eat_word("or")? {
                    break;
                }
            }
            self.reader.expect_word("then")?;
            clauses.push((conditions, self.next_step_index()));
            self.statements(&["when", "end"])?;
            self.emit(Step::EndHandler);
            ends.push(self.emit(Step::Jump(0)));
        }
        if clauses.is_empty() {
            return Err(self.reader.unexpected());
        }
        ends.into_iter().for_each(|jump| self.patch_jump(jump));
        self.scope = outer;
        self.code.handlers.push(ExceptionHandlers { clauses, state, message });
        self.code.steps[enter] = Step::EnterBlock(self.code.handlers.len() - 1);
        Ok(())
    }

    fn statements(&mut self, ends: &[&str]) -> Result<()> {
        while !self.reader.is_any(ends) {
            if self.reader.token.kind == TokenKind::End {
                return Err(self.reader.unexpected());
            }
            let outer = self.current_statement;
            self.statement()?;
            self.current_statement = outer;
        }
        Ok(())
    }

    fn is_assignment(&self) -> Result<bool> {
        if !self.reader.at_name() && self.reader.token.kind != TokenKind::Param {
            return Ok(false);
        }
        // Scan over `name`, `.name` and `[…]` up to `:=` or `=`.
        let (mut start_pos, mut depth) = (self.reader.token.end, 0);
        loop {
            let token = lex::scan(self.reader.source, start_pos)?;
            let text = &self.reader.source[token.start..token.end];
            match text {
                "[" => depth += 1,
                "]" if depth > 0 => depth -= 1,
                _ if depth > 0 && token.kind != TokenKind::End => {}
                ":=" | "=" => return Ok(true),
                "." => start_pos = lex::scan(self.reader.source, token.end)?.end,
                _ => return Ok(false),
            }
            start_pos = start_pos.max(token.end);
        }
    }

    fn statement(&mut self) -> Result<()> {
        let line = self.reader.line();
        let label = self.label()?;
        if self.reader.is_any(&["declare", "begin"]) {
            self.block(label)?;
            return self.reader.expect(";");
        }
        if self.reader.is_any(&["loop", "while", "for", "foreach"]) {
            self.current_statement.0 = line;
            self.nested(|c| c.loop_statement(label))?;
            return self.reader.expect(";");
        }
        if label.is_some() {
            return Err(self.reader.unexpected());
        }
        if self.is_assignment()? {
            self.current_statement = (line, "assignment");
            let start = self.reader.token.start;
            let (target, ty) = self.target()?;
            self.reader.advance()?;
            let offset = self.reader.token.start - start;
            let value = self.expression(";", None)?;
            let fragment = &mut self.code.fragments[value];
            let whole = &self.reader.source[start..start + offset + fragment.text.len()];
            (fragment.target_type, fragment.assignment) = (ty, Some((whole.into(), offset)));
            self.emit(Step::Assign(target, value));
            return Ok(());
        }
        let word = self.reader.text().to_ascii_lowercase();
        let name =
            STATEMENTS.iter().find(|(first, _)| *first == word).map_or("SQL statement", |(_, name)| name);
        self.current_statement = (line, name);
        match word.as_str() {
            "if" => self.nested(Self::if_statement),
            "case" => self.nested(Self::case),
            "exit" | "continue" => self.exit(),
            "return" => self.return_statement(),
            "raise" => self.raise(),
            "null" => {
                self.reader.advance()?;
                self.reader.expect(";")
            }
            "perform" => {
                self.reader.advance()?;
                let text = self.reader.until(&[";"], "expression")?;
                self.reader.advance()?;
                let statement = self.sql(&format!("SELECT {text}"), text)?;
                self.emit(Step::Perform(statement));
                Ok(())
            }
            "execute" => self.execute(),
            "assert" => {
                self.reader.advance()?;
                let text = self.reader.until(&[",", ";"], "expression")?;
                let condition = self.fragment(text, Some(TypeKind::Bool.into()));
                let message = match self.reader.eat(",")? {
                    true => Some(self.expression(";", Some(TypeKind::Text.into()))?),
                    false => self.reader.advance().map(|_| None)?,
                };
                self.emit(Step::Assert(condition, message));
                Ok(())
            }
            "get" => self.diagnostics(),
            "open" => self.open(),
            "fetch" | "move" => self.fetch(),
            "close" => {
                self.reader.advance()?;
                let cursor = self.cursor_variable()?;
                self.emit(Step::Close(cursor));
                self.reader.expect(";")
            }
            "commit" | "rollback" => {
                self.reader.advance()?;
                let mut chain = false;
                if self.reader.eat_word("and")? {
                    chain = !self.reader.eat_word("no")?;
                    self.reader.expect_word("chain")?;
                }
                self.emit(Step::EndTransaction { commit: word == "commit", chain });
                self.reader.expect(";")
            }
            "call" => {
                let text = self.reader.until(&[";"], "expression")?;
                self.reader.advance()?;
                let statement = self.sql(text, text)?;
                self.emit(Step::Call(statement));
                Ok(())
            }
            _ => self.plain_sql(),
        }
    }

    /// Resolves a possibly label-qualified name. Returns the variable's slot and the number of name
    /// parts used.
    pub fn find(&self, parts: &[String]) -> Option<(usize, usize)> {
        let mut scope = Some(self.scope);
        while let Some(at) = scope {
            let Scope { parent, label, names, .. } = &self.code.scopes[at];
            let named =
                |name: &str| names.iter().rev().find(|(other, _)| **other == *name).map(|(_, slot)| *slot);
            if let Some(slot) = named(&parts[0]) {
                return Some((slot, 1));
            }
            if parts.len() > 1
                && label.as_deref() == Some(parts[0].as_str())
                && let Some(slot) = named(&parts[1])
            {
                return Some((slot, 2));
            }
            scope = *parent;
        }
        None
    }

    /// Parses an assignment target. Also returns the type to cast the value to, if known.
    fn target(&mut self) -> Result<(AssignTarget, Option<Type>)> {
        let start_pos = self.reader.token;
        let parts = match self.reader.token.kind {
            TokenKind::Param => vec![self.reader.text().to_owned()],
            _ => Vec::new(),
        };
        let parts =
            if parts.is_empty() { self.reader.path()? } else { self.reader.advance().map(|_| parts)? };
        let Some((slot, used)) = self.find(&parts) else {
            let message = format!("\"{}\" is not a known variable", parts.join("."));
            return Err(SqlError::new(SqlState::SYNTAX_ERROR, message).at(start_pos.start));
        };
        let variable = &self.code.slots[slot];
        if variable.is_constant {
            let message = format!("variable \"{}\" is declared CONSTANT", variable.name);
            return Err(SqlError::new(SqlState(*b"22005"), message).at(start_pos.start));
        }
        let ty = variable.ty;
        // Subscripts, and field names after them, select a part of the variable.
        let mut ahead = self.reader.clone();
        while ahead.is("[") || ahead.is(".") {
            if ahead.eat("[")? {
                ahead.until(&["]"], "expression")?;
            } else {
                ahead.advance()?;
            }
            ahead.advance()?;
        }
        let has_subscripts = ahead.previous_end != self.reader.previous_end;
        if let Some(field) = parts.get(used) {
            // The fields of a `record` parameter are unknown while its function is being created.
            if !variable.is_row() && ty.kind != TypeKind::Record {
                let message = format!("\"{}\" is not a known variable", parts.join("."));
                return Err(SqlError::new(SqlState::SYNTAX_ERROR, message).at(start_pos.start));
            }
            let fields = variable.fixed_fields().map_or(&[][..], |fields| fields);
            let ty = fields.iter().find(|other| other.name == *field).map(|field| field.ty);
            let target = AssignTarget::Field(slot, field.as_str().into());
            if !has_subscripts && parts.len() == used + 1 {
                return Ok((target, ty));
            }
            return Ok((self.part_target(target, &parts[used - 1], (start_pos, used + 1), ahead)?, None));
        }
        if has_subscripts {
            return Ok((
                self.part_target(AssignTarget::Slot(slot), &parts[used - 1], (start_pos, used), ahead)?,
                None,
            ));
        }
        let is_row = variable.is_record || variable.fields.is_some();
        Ok((AssignTarget::Slot(slot), (!is_row).then_some(ty)))
    }

    /// Builds the target for an element or subfield of `base`. `base` is the variable or field
    /// called `name`, the last of `names` dotted names that start at `first`. `end` is a reader
    /// positioned after the whole target.
    fn part_target(
        &mut self,
        base: AssignTarget,
        name: &str,
        (first, names): (Token, usize),
        end: TokenReader<'c>,
    ) -> Result<AssignTarget> {
        let mut start = first.end;
        for _ in 1..names {
            let dot = lex::scan(self.reader.source, start)?;
            start = lex::scan(self.reader.source, dot.end)?.end;
        }
        let text =
            format!("\"{}\"{}", name.replace('"', "\"\""), &self.reader.source[start..end.previous_end]);
        cairn_sql_parser::parse::parse_assignment_target(&text)?;
        self.reader = end;
        Ok(AssignTarget::Part(Box::new(base), self.fragment(&text, None)))
    }

    /// Parses a target that must not be a whole row variable.
    fn scalar_target(&mut self) -> Result<AssignTarget> {
        let position = self.reader.token.start;
        match self.target()?.0 {
            AssignTarget::Slot(slot) if self.code.slots[slot].is_row() => {
                let message = format!("\"{}\" is not a scalar variable", self.code.slots[slot].name);
                Err(SqlError::new(SqlState::SYNTAX_ERROR, message).at(position))
            }
            target => Ok(target),
        }
    }

    /// Parses the targets after INTO.
    fn parse_into(&mut self) -> Result<RowTarget> {
        let (first, _) = self.target()?;
        if let AssignTarget::Slot(slot) = first
            && (self.code.slots[slot].is_record || self.code.slots[slot].fields.is_some())
        {
            if self.reader.is(",") {
                let message = format!(
                    "record variable cannot be part of multiple-item INTO list at or near \"{}\"",
                    self.code.slots[slot].name
                );
                return Err(SqlError::new(SqlState::SYNTAX_ERROR, message).at(self.reader.token.start));
            }
            return Ok(RowTarget::Row(slot));
        }
        let mut targets = vec![first];
        while self.reader.eat(",")? {
            targets.push(self.scalar_target()?);
        }
        Ok(RowTarget::List(targets))
    }

    /// Checks a SQL statement and adds it as a fragment. `part` is the slice of the body that it
    /// came from.
    fn sql(&mut self, text: &str, part: &str) -> Result<usize> {
        cairn_sql_parser::parse::parse_one(text).map_err(|error| {
            let mut error = self.relocate_error(error, part);
            let prefix = text.len() - part.len();
            if let Some(position) = &mut error.fields_mut().position {
                *position = position.saturating_sub(prefix);
            }
            error
        })?;
        Ok(self.code.add_fragment(text, true, None, self.scope))
    }

    /// Compiles a plain SQL statement, and removes its INTO clause.
    fn plain_sql(&mut self) -> Result<()> {
        let first = self.reader.token;
        if first.kind != TokenKind::Word && !self.reader.is("(") {
            return Err(self.reader.unexpected());
        }
        let mut cut = None;
        let (mut depth, mut previous) = (0_usize, String::new());
        while !(self.reader.is(";") && depth == 0) {
            if self.reader.token.kind == TokenKind::End {
                let message = "missing \";\" at end of SQL statement";
                return Err(SqlError::new(SqlState::SYNTAX_ERROR, message).at(self.reader.token.start));
            }
            // The INTO of INSERT or MERGE, or inside CREATE, GRANT or IMPORT, belongs to SQL.
            let is_own = self.reader.is_word("into")
                && depth == 0
                && !matches!(previous.as_str(), "insert" | "merge")
                && cut.is_none()
                && !["create", "grant", "import"].iter().any(|w| first_word(self.reader.source, first) == *w);
            if is_own {
                let start = self.reader.token.start;
                self.reader.advance()?;
                let strict = self.reader.eat_word("strict")?;
                let into = self.parse_into()?;
                cut = Some((start..self.reader.previous_end, into, strict));
                previous.clear();
                continue;
            }
            match self.reader.text() {
                "(" => depth += 1,
                ")" => depth = depth.saturating_sub(1),
                _ => {}
            }
            previous = self.reader.text().to_ascii_lowercase();
            self.reader.advance()?;
        }
        let whole = &self.reader.source[first.start..self.reader.previous_end];
        self.reader.advance()?;
        let (text, into) = match cut {
            None => (whole.to_owned(), None),
            Some((range, into, strict)) => {
                let (start, end) = (range.start - first.start, range.end - first.start);
                // Replace the clause with spaces, to preserve error positions.
                let blank = " ".repeat(end - start);
                (format!("{}{blank}{}", &whole[..start], &whole[end..]), Some((into, strict)))
            }
        };
        let statement = self.sql(&text, whole)?;
        self.emit(Step::Sql(statement, into));
        Ok(())
    }

    fn if_statement(&mut self) -> Result<()> {
        let mut ends = Vec::new();
        self.reader.advance()?;
        loop {
            let condition = self.expression("then", Some(TypeKind::Bool.into()))?;
            let unless = self.emit(Step::JumpUnless(condition, 0));
            self.statements(&["elsif", "elseif", "else", "end"])?;
            if !self.reader.is_word("end") {
                ends.push(self.emit(Step::Jump(0)));
            }
            self.patch_jump(unless);
            if self.reader.eat_word("elsif")? || self.reader.eat_word("elseif")? {
                continue;
            }
            if self.reader.eat_word("else")? {
                self.statements(&["end"])?;
            }
            break;
        }
        ends.into_iter().for_each(|jump| self.patch_jump(jump));
        self.reader.expect_word("end")?;
        self.reader.expect_word("if")?;
        self.reader.expect(";")
    }

    fn case(&mut self) -> Result<()> {
        self.reader.advance()?;
        let outer = self.scope;
        let mut operand = None;
        if !self.reader.is_word("when") {
            let text = self.reader.until(&["when"], "expression")?;
            self.check_expression(text)?;
            let value = self.fragment(text, None);
            // Use a record slot, which takes the type of the operand.
            let name = format!("__Case__Variable_{}__", self.next_step_index());
            let slot = self.code.add_slot(Slot { takes_scalars: true, ..Slot::record(&name) });
            self.open_scope(None);
            self.code.scopes[self.scope].names.push((name.as_str().into(), slot));
            self.emit(Step::Assign(AssignTarget::Slot(slot), value));
            operand = Some(name);
        }
        let mut ends = Vec::new();
        while self.reader.eat_word("when")? {
            let text = self.reader.until(&["then"], "expression")?;
            self.reader.advance()?;
            let condition = match &operand {
                Some(name) => self.fragment(&format!("\"{name}\" IN ({text})"), Some(TypeKind::Bool.into())),
                None => self.fragment(text, Some(TypeKind::Bool.into())),
            };
            let unless = self.emit(Step::JumpUnless(condition, 0));
            self.statements(&["when", "else", "end"])?;
            ends.push(self.emit(Step::Jump(0)));
            self.patch_jump(unless);
        }
        if self.reader.eat_word("else")? {
            self.statements(&["end"])?;
        } else {
            self.emit(Step::CaseNotFound);
        }
        ends.into_iter().for_each(|jump| self.patch_jump(jump));
        self.scope = outer;
        self.reader.expect_word("end")?;
        self.reader.expect_word("case")?;
        self.reader.expect(";")
    }

    /// Compiles LOOP, WHILE, FOR or FOREACH, up to the semicolon.
    fn loop_statement(&mut self, label: Option<String>) -> Result<()> {
        let outer = self.scope;
        let number = self.loops;
        self.loops += 1;
        self.code.loops = self.code.loops.max(self.loops);
        self.open_scope(label.as_deref());
        self.push_frame(label.as_deref(), true);
        if self.reader.eat_word("loop")? {
            self.current_statement.1 = "LOOP";
            let start = self.next_step_index();
            self.loop_body()?;
            self.patch_continues();
            self.emit(Step::Jump(start));
            self.pop_frame();
        } else if self.reader.eat_word("while")? {
            self.current_statement.1 = "WHILE";
            let start = self.next_step_index();
            let condition = self.expression("loop", Some(TypeKind::Bool.into()))?;
            let unless = self.emit(Step::JumpUnless(condition, 0));
            self.loop_body()?;
            self.patch_continues();
            self.emit(Step::Jump(start));
            self.patch_jump(unless);
            self.pop_frame();
        } else if self.reader.eat_word("foreach")? {
            self.foreach(number)?;
        } else {
            self.reader.advance()?;
            self.for_loop(number)?;
        }
        self.end_label(label.as_deref())?;
        self.loops -= 1;
        self.scope = outer;
        Ok(())
    }

    fn loop_body(&mut self) -> Result<()> {
        self.statements(&["end"])?;
        self.reader.expect_word("end")?;
        self.reader.expect_word("loop")
    }

    fn foreach(&mut self, number: usize) -> Result<()> {
        self.current_statement.1 = "FOREACH over array";
        let into = self.parse_into()?;
        let mut slice = 0;
        if self.reader.eat_word("slice")? {
            slice = self.reader.text().parse().map_err(|_| self.reader.unexpected())?;
            self.reader.advance()?;
        }
        self.reader.expect_word("in")?;
        self.reader.expect_word("array")?;
        let array = self.expression("loop", None)?;
        self.emit(Step::ForeachStart { number, array, slice });
        let next = self.emit(Step::ForeachNext { number, into, end: 0 });
        self.loop_body()?;
        self.patch_continues();
        self.emit(Step::Jump(next));
        self.patch_jump(next);
        self.pop_frame();
        self.emit(Step::LoopEnd { number, sets_found: true });
        Ok(())
    }

    fn for_loop(&mut self, number: usize) -> Result<()> {
        let start_pos = self.reader.token;
        // Only the text after IN shows whether this is an integer loop.
        let mut ahead = self.reader.clone();
        ahead.until(&["in"], "expression")?;
        ahead.advance()?;
        let reverse = ahead.is_word("reverse");
        let is_query =
            ahead.is_any(&["select", "with", "execute", "values", "insert", "update", "delete", "table"]);
        let bound = ahead.at_name().then(|| ahead.path().ok()).flatten().and_then(|path| self.find(&path));
        let bound = bound.filter(|(slot, _)| self.code.slots[*slot].ty.kind == TypeKind::Refcursor);
        let bound = bound.filter(|_| ahead.is("(") || ahead.is_word("loop"));
        let is_integer_loop = !is_query && bound.is_none() && has_range(&ahead)?;
        if is_integer_loop {
            self.current_statement.1 = "FOR with integer loop variable";
            let name = self.reader.name()?;
            self.reader.expect_word("in")?;
            self.reader.eat_word("reverse")?;
            let int4 = Some(TypeKind::Int4.into());
            let from = self.reader.until(&[".."], "expression")?;
            self.check_expression(from)?;
            let from = self.fragment(from, int4);
            self.reader.advance()?;
            let to = self.reader.until(&["by", "loop"], "expression")?;
            self.check_expression(to)?;
            let to = self.fragment(to, int4);
            let by = match self.reader.eat_word("by")? {
                true => Some(self.expression("loop", int4)?),
                false => self.reader.advance().map(|_| None)?,
            };
            let slot = self.code.add_slot(Slot::new(&name, TypeKind::Int4));
            self.open_scope(None);
            self.code.scopes[self.scope].names.push((name.as_str().into(), slot));
            let count = self.emit(Step::ForIntStart { number, slot, from, to, by, reverse, end: 0 });
            let body = self.next_step_index();
            self.loop_body()?;
            self.patch_continues();
            self.emit(Step::ForIntNext { number, slot, body });
            self.patch_jump(count);
        } else {
            let into = match bound {
                // A loop over a bound cursor declares its own record variable.
                Some(_) => {
                    let name = self.reader.name()?;
                    let slot = self.code.add_slot(Slot::record(&name));
                    self.open_scope(None);
                    self.code.scopes[self.scope].names.push((name.as_str().into(), slot));
                    RowTarget::Row(slot)
                }
                None => match self.parse_into() {
                    Err(error) if error.message().ends_with("is not a known variable") => {
                        let message = "loop variable of loop over rows must be a record variable or list of scalar variables";
                        return Err(SqlError::new(SqlState::DATATYPE_MISMATCH, message).at(start_pos.start));
                    }
                    into => into?,
                },
            };
            self.reader.expect_word("in")?;
            let source = if let Some((slot, _)) = bound {
                self.current_statement.1 = "FOR over cursor";
                self.reader.path()?;
                let args = self.cursor_arguments(slot)?;
                QuerySource::Bound(slot, args)
            } else if self.reader.eat_word("execute")? {
                self.current_statement.1 = "FOR over EXECUTE statement";
                self.dynamic(&["loop"])?
            } else {
                self.current_statement.1 = "FOR over SELECT rows";
                let text = self.reader.until(&["loop"], "expression")?;
                QuerySource::Query(self.sql(text, text)?)
            };
            self.reader.expect_word("loop")?;
            self.emit(Step::ForRowsStart { number, source });
            let next = self.emit(Step::ForRowsNext { number, into, end: 0 });
            self.loop_body()?;
            self.patch_continues();
            self.emit(Step::Jump(next));
            self.patch_jump(next);
        }
        self.pop_frame();
        self.emit(Step::LoopEnd { number, sets_found: true });
        Ok(())
    }

    /// Parses the command and the USING clause of EXECUTE, up to one of `ends`.
    fn dynamic(&mut self, ends: &[&str]) -> Result<QuerySource> {
        let all: Vec<&str> = ends.iter().copied().chain(["using", "into"]).collect();
        let text = self.reader.until(&all, "expression")?;
        self.check_expression(text)?;
        let command = self.fragment(text, Some(TypeKind::Text.into()));
        Ok(QuerySource::Dynamic(command, self.using(ends)?))
    }

    /// Parses an optional `USING a, b`.
    fn using(&mut self, ends: &[&str]) -> Result<Vec<usize>> {
        let mut args = Vec::new();
        if self.reader.eat_word("using")? {
            loop {
                let all: Vec<&str> = ends.iter().copied().chain([",", "into"]).collect();
                let text = self.reader.until(&all, "expression")?;
                self.check_expression(text)?;
                args.push(self.fragment(text, None));
                if !self.reader.eat(",")? {
                    break;
                }
            }
        }
        Ok(args)
    }

    fn execute(&mut self) -> Result<()> {
        self.reader.advance()?;
        let QuerySource::Dynamic(command, mut using) = self.dynamic(&[";"])? else {
            unreachable!("expected a dynamic source")
        };
        let mut into = None;
        while !self.reader.eat(";")? {
            if self.reader.eat_word("into")? {
                let strict = self.reader.eat_word("strict")?;
                into = Some((self.parse_into()?, strict));
            } else if self.reader.is_word("using") {
                using = self.using(&[";"])?;
            } else {
                return Err(self.reader.unexpected());
            }
        }
        self.emit(Step::Execute(command, using, into));
        Ok(())
    }

    fn exit(&mut self) -> Result<()> {
        let is_exit = self.reader.is_word("exit");
        let start_pos = self.reader.advance()?;
        let label = match self.reader.at_name() && !self.reader.is_word("when") {
            true => Some((self.reader.token.start, self.reader.name()?)),
            false => None,
        };
        let condition = match self.reader.eat_word("when")? {
            true => Some(self.expression(";", Some(TypeKind::Bool.into()))?),
            false => self.reader.expect(";").map(|()| None)?,
        };
        let fits = |frame: &ControlFrame| match &label {
            Some((_, label)) => frame.label.as_ref() == Some(label),
            None => frame.block.is_none(),
        };
        let Some(at) = self.frames.iter().rposition(fits) else {
            let word = if is_exit { "EXIT" } else { "CONTINUE" };
            return Err(match label {
                Some((at, label)) => {
                    let message = format!(
                        "there is no label \"{label}\" attached to any block or loop enclosing this statement"
                    );
                    SqlError::new(SqlState::SYNTAX_ERROR, message).at(at)
                }
                None => {
                    let tail = if is_exit { ", unless it has a label" } else { "" };
                    let message = format!("{word} cannot be used outside a loop{tail}");
                    SqlError::new(SqlState::SYNTAX_ERROR, message).at(start_pos.start)
                }
            });
        };
        if !is_exit && self.frames[at].block.is_some() {
            let message = format!(
                "block label \"{}\" cannot be used in CONTINUE",
                label.expect("only a label selects a block").1
            );
            return Err(SqlError::new(SqlState::SYNTAX_ERROR, message).at(start_pos.start));
        }
        let unless = condition.map(|condition| self.emit(Step::JumpUnless(condition, 0)));
        // If EXIT targets a block, that block counts as left too.
        let left = self.frames[at..].iter().filter(|frame| frame.block.is_some());
        let handled = left.clone().filter(|frame| frame.is_handling).count();
        let blocks = left.filter(|frame| !frame.is_handling).filter_map(|frame| frame.block).collect();
        let leave = self.emit(Step::LeaveBlocks { blocks: 0, handled });
        self.leaves.push((leave, blocks));
        let jump = self.emit(Step::Jump(0));
        let frame = &mut self.frames[at];
        if is_exit {
            frame.exits.push(jump)
        } else {
            frame.continues.push(jump)
        }
        if let Some(unless) = unless {
            self.patch_jump(unless);
        }
        Ok(())
    }

    fn return_statement(&mut self) -> Result<()> {
        let start_pos = self.reader.advance()?;
        let mismatch = |message: &'static str, at: usize| {
            Err(SqlError::new(SqlState::DATATYPE_MISMATCH, message).at(at))
        };
        let context = self.context;
        let result = context.result.filter(|ty| !matches!(ty.kind, TypeKind::Void | TypeKind::Trigger));
        if self.reader.eat_word("next")? {
            self.current_statement.1 = "RETURN NEXT";
            if !context.is_set {
                return mismatch("cannot use RETURN NEXT in a non-SETOF function", start_pos.start);
            }
            if context.has_outputs && !self.reader.is(";") {
                return mismatch(
                    "RETURN NEXT cannot have a parameter in function with OUT parameters",
                    self.reader.token.start,
                );
            }
            let value = match self.reader.eat(";")? {
                true => None,
                false => {
                    let value = self.expression(";", None)?;
                    self.code.fragments[value].target_type =
                        result.filter(|ty| ty.kind.repr() != cairn_sql_types::Repr::Record);
                    Some(value)
                }
            };
            self.emit(Step::ReturnNext(value));
            return Ok(());
        }
        if self.reader.eat_word("query")? {
            self.current_statement.1 = "RETURN QUERY";
            if !context.is_set {
                return mismatch("cannot use RETURN QUERY in a non-SETOF function", start_pos.start);
            }
            let source = if self.reader.eat_word("execute")? {
                self.dynamic(&[";"])?
            } else {
                let text = self.reader.until(&[";"], "expression")?;
                QuerySource::Query(self.sql(text, text)?)
            };
            self.reader.expect(";")?;
            self.emit(Step::ReturnQuery(source));
            return Ok(());
        }
        if self.reader.eat(";")? {
            if !context.is_set && !context.has_outputs && result.is_some() {
                let message = "missing expression";
                return Err(lex::error_at(
                    self.reader.source,
                    self.reader.previous_end - 1,
                    self.reader.previous_end,
                    message,
                ));
            }
            self.emit(Step::Return(None));
            return Ok(());
        }
        let at = self.reader.token.start;
        if context.is_set {
            let hint = "Use RETURN NEXT or RETURN QUERY.";
            let message = "RETURN cannot have a parameter in function returning set";
            return Err(SqlError::new(SqlState::DATATYPE_MISMATCH, message).hint(hint).at(at));
        }
        if context.is_procedure {
            return mismatch("RETURN cannot have a parameter in a procedure", at);
        }
        if context.has_outputs {
            return mismatch("RETURN cannot have a parameter in function with OUT parameters", at);
        }
        if result.is_none() && !context.is_trigger {
            return mismatch("RETURN cannot have a parameter in function returning void", at);
        }
        let value = self.expression(";", None)?;
        self.code.fragments[value].target_type =
            result.filter(|ty| ty.kind.repr() != cairn_sql_types::Repr::Record);
        self.emit(Step::Return(Some(value)));
        Ok(())
    }

    fn diagnostics(&mut self) -> Result<()> {
        self.reader.advance()?;
        let stacked = self.reader.eat_word("stacked")?;
        if !stacked {
            self.reader.eat_word("current")?;
        }
        self.reader.expect_word("diagnostics")?;
        let mut items = Vec::new();
        loop {
            let target = self.scalar_target()?;
            if !self.reader.eat(":=")? {
                self.reader.expect("=")?;
            }
            let start_pos = self.reader.token;
            let name = self.reader.name()?;
            let found = DIAGNOSTICS.iter().find(|(other, ..)| *other == name);
            let Some((_, item, is_stacked_item)) = found else {
                return Err(lex::error_at(
                    self.reader.source,
                    start_pos.start,
                    start_pos.end,
                    "unrecognized GET DIAGNOSTICS item",
                ));
            };
            if *is_stacked_item != stacked && *item != Diagnostic::Context {
                let which = if stacked { "STACKED" } else { "CURRENT" };
                let message = format!(
                    "diagnostics item {} is not allowed in GET {which} DIAGNOSTICS",
                    name.to_ascii_uppercase()
                );
                return Err(SqlError::new(SqlState::SYNTAX_ERROR, message).at(start_pos.start));
            }
            items.push((target, *item));
            if !self.reader.eat(",")? {
                break;
            }
        }
        self.emit(Step::Diagnostics(stacked, items));
        self.reader.expect(";")
    }

    fn cursor_variable(&mut self) -> Result<usize> {
        let start_pos = self.reader.token;
        let path = self.reader.path()?;
        match self.find(&path) {
            Some((slot, _)) if self.code.slots[slot].ty.kind == TypeKind::Refcursor => Ok(slot),
            Some((slot, _)) => {
                let name = &self.code.slots[slot].name;
                let message = format!("variable \"{name}\" must be of type cursor or refcursor");
                Err(SqlError::new(SqlState::DATATYPE_MISMATCH, message).at(start_pos.start))
            }
            None => {
                let message = format!("\"{}\" is not a known variable", path.join("."));
                Err(SqlError::new(SqlState::SYNTAX_ERROR, message).at(start_pos.start))
            }
        }
    }

    /// Parses the arguments of a bound cursor into (parameter slot, fragment) pairs.
    fn cursor_arguments(&mut self, slot: usize) -> Result<Vec<(usize, usize)>> {
        let bound =
            self.code.cursors.iter().find(|(other, _)| *other == slot).map(|(_, bound)| bound.clone());
        let Some(bound) = bound else {
            let message = "cursor FOR loop must use a bound cursor variable";
            return Err(SqlError::new(SqlState::SYNTAX_ERROR, message).at(self.reader.token.start));
        };
        let mut args = Vec::new();
        if self.reader.eat("(")? {
            loop {
                let (start, mut param) = (self.reader.token.start, bound.params.get(args.len()).copied());
                if self.reader.at_name() && {
                    let next = self.reader.peek()?;
                    matches!(&self.reader.source[next.start..next.end], ":=" | "=>")
                } {
                    let name = self.reader.name()?;
                    self.reader.advance()?;
                    param = bound.params.iter().copied().find(|param| *self.code.slots[*param].name == *name);
                }
                let text = self.reader.until(&[",", ")"], "expression")?;
                let Some(param) = param else {
                    let message = format!("too many arguments for cursor \"{}\"", self.code.slots[slot].name);
                    return Err(SqlError::new(SqlState::SYNTAX_ERROR, message).at(self.reader.token.start));
                };
                if args.iter().any(|(other, _)| *other == param) {
                    let (param, cursor) = (&self.code.slots[param].name, &self.code.slots[slot].name);
                    let message = format!(
                        "value for parameter \"{param}\" of cursor \"{cursor}\" specified more than once"
                    );
                    return Err(SqlError::new(SqlState::SYNTAX_ERROR, message).at(start));
                }
                args.push((param, self.fragment(text, Some(self.code.slots[param].ty))));
                if !self.reader.eat(",")? {
                    break;
                }
            }
            self.reader.expect(")")?;
        }
        if args.len() < bound.params.len() {
            let message = format!("not enough arguments for cursor \"{}\"", self.code.slots[slot].name);
            return Err(SqlError::new(SqlState::SYNTAX_ERROR, message).at(self.reader.token.start));
        }
        Ok(args)
    }

    fn open(&mut self) -> Result<()> {
        self.reader.advance()?;
        let slot = self.cursor_variable()?;
        if let Some((_, bound)) = self.code.cursors.iter().find(|(other, _)| *other == slot) {
            let scroll = bound.scroll;
            let args = self.cursor_arguments(slot)?;
            self.emit(Step::Open(slot, QuerySource::Bound(slot, args), scroll));
            return self.reader.expect(";");
        }
        let mut scroll = None;
        if self.reader.eat_word("no")? {
            scroll = Some(false);
            self.reader.expect_word("scroll")?;
        } else if self.reader.eat_word("scroll")? {
            scroll = Some(true);
        }
        self.reader.expect_word("for")?;
        let source = if self.reader.eat_word("execute")? {
            self.dynamic(&[";"])?
        } else {
            let text = self.reader.until(&[";"], "expression")?;
            QuerySource::Query(self.sql(text, text)?)
        };
        self.emit(Step::Open(slot, source, scroll));
        self.reader.expect(";")
    }

    fn fetch(&mut self) -> Result<()> {
        let is_fetch = self.reader.is_word("fetch");
        let start_pos = self.reader.advance()?.start;
        let int4 = Some(TypeKind::Int4.into());
        let word = self.reader.text().to_ascii_lowercase();
        let is_direction = !matches!(self.find(std::slice::from_ref(&word)), Some((slot, _)) if self.code.slots[slot].ty.kind == TypeKind::Refcursor);
        let mut movement = FetchDirection::Next;
        if is_direction {
            let count = |c: &mut Self| -> Result<usize> {
                let text = c.reader.until(&["from", "in"], "expression")?;
                Ok(c.fragment(text, int4))
            };
            match word.as_str() {
                "next" | "prior" | "first" | "last" | "all" => {
                    self.reader.advance()?;
                    movement = match word.as_str() {
                        "prior" => FetchDirection::Prior,
                        "first" => FetchDirection::First,
                        "last" => FetchDirection::Last,
                        "all" => FetchDirection::ForwardAll,
                        _ => FetchDirection::Next,
                    };
                }
                "absolute" | "relative" => {
                    self.reader.advance()?;
                    let count = count(self)?;
                    movement = if word == "absolute" {
                        FetchDirection::Absolute(count)
                    } else {
                        FetchDirection::Relative(count)
                    };
                }
                "forward" | "backward" => {
                    self.reader.advance()?;
                    let forward = word == "forward";
                    movement = if self.reader.eat_word("all")? {
                        if forward { FetchDirection::ForwardAll } else { FetchDirection::BackwardAll }
                    } else {
                        let plain = self.reader.is_any(&["from", "in"]);
                        let count = if plain { None } else { Some(count(self)?) };
                        if forward { FetchDirection::Forward(count) } else { FetchDirection::Backward(count) }
                    };
                }
                "from" | "in" => {}
                _ => movement = FetchDirection::Forward(Some(count(self)?)),
            }
            if !self.reader.eat_word("from")? {
                self.reader.eat_word("in")?;
            }
        }
        let cursor = self.cursor_variable()?;
        let is_one = matches!(
            movement,
            FetchDirection::Next
                | FetchDirection::Prior
                | FetchDirection::First
                | FetchDirection::Last
                | FetchDirection::Absolute(_)
                | FetchDirection::Relative(_)
                | FetchDirection::Forward(None)
                | FetchDirection::Backward(None)
        );
        if is_fetch && !is_one {
            let message = "FETCH statement cannot return multiple rows";
            return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message).at(start_pos));
        }
        let into = match is_fetch {
            true => {
                self.reader.expect_word("into")?;
                Some(self.parse_into()?)
            }
            false => None,
        };
        self.emit(Step::Fetch(cursor, movement, into));
        self.reader.expect(";")
    }
}

/// Statement names for the CONTEXT of errors, by first keyword.
const STATEMENTS: &[(&str, &str)] = &[
    ("if", "IF"),
    ("case", "CASE"),
    ("exit", "EXIT"),
    ("continue", "CONTINUE"),
    ("return", "RETURN"),
    ("raise", "RAISE"),
    ("perform", "PERFORM"),
    ("execute", "EXECUTE"),
    ("assert", "ASSERT"),
    ("get", "GET DIAGNOSTICS"),
    ("open", "OPEN"),
    ("fetch", "FETCH"),
    ("move", "MOVE"),
    ("close", "CLOSE"),
    ("commit", "COMMIT"),
    ("rollback", "ROLLBACK"),
    ("call", "CALL"),
];

/// The items of GET DIAGNOSTICS, and whether each requires STACKED.
const DIAGNOSTICS: &[(&str, Diagnostic, bool)] = &[
    ("row_count", Diagnostic::RowCount, false),
    ("pg_routine_oid", Diagnostic::RoutineOid, false),
    ("pg_context", Diagnostic::Context, false),
    ("pg_exception_context", Diagnostic::Context, true),
    ("returned_sqlstate", Diagnostic::State, true),
    ("column_name", Diagnostic::Column, true),
    ("constraint_name", Diagnostic::Constraint, true),
    ("pg_datatype_name", Diagnostic::DataType, true),
    ("message_text", Diagnostic::Message, true),
    ("table_name", Diagnostic::Table, true),
    ("schema_name", Diagnostic::Schema, true),
    ("pg_exception_detail", Diagnostic::Detail, true),
    ("pg_exception_hint", Diagnostic::Hint, true),
];

fn first_word(source: &str, token: lex::Token) -> String {
    source[token.start..token.end].to_ascii_lowercase()
}

/// Returns whether `..` occurs before the next LOOP keyword.
fn has_range(ahead: &TokenReader<'_>) -> Result<bool> {
    let (mut start_pos, mut depth) = (ahead.token.start, 0_usize);
    loop {
        let token = lex::scan(ahead.source, start_pos)?;
        let text = &ahead.source[token.start..token.end];
        match text {
            ".." if depth == 0 => return Ok(true),
            "(" => depth += 1,
            ")" => depth = depth.saturating_sub(1),
            _ if token.kind == TokenKind::End || text == ";" => return Ok(false),
            _ if depth == 0 && token.kind == TokenKind::Word && text.eq_ignore_ascii_case("loop") => {
                return Ok(false);
            }
            _ => {}
        }
        start_pos = token.end;
    }
}

/// Parses a SQLSTATE literal.
pub(super) fn parse_sqlstate(code: &str, position: usize) -> Result<SqlState> {
    let bytes: Option<[u8; 5]> = code.as_bytes().try_into().ok();
    let is_one = |bytes: &[u8; 5]| bytes.iter().all(|b| b.is_ascii_digit() || b.is_ascii_uppercase());
    bytes
        .filter(is_one)
        .map(SqlState)
        .ok_or_else(|| SqlError::new(SqlState::SYNTAX_ERROR, "invalid SQLSTATE code").at(position))
}

pub(super) fn unknown_condition(name: &str) -> SqlError {
    SqlError::new(SqlState::UNDEFINED_OBJECT, format!("unrecognized exception condition \"{name}\""))
}
