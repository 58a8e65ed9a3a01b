//! Blocks and statements.

use std::sync::Arc;

use super::reader::Reader;
use super::{
    Code, Condition, Destination, Diagnostic, Handlers, Movement, Scope, Slot, Source, Step, Surroundings,
    Target, Wanted, state_named,
};
use crate::parse::lex::{self, Kind, Token};
use crate::types::{Type, TypeKind};
use crate::{Result, SqlError, SqlState};

/// How deep blocks and loops may nest.
const MAX_DEPTH: usize = 200;

/// The state of compiling a body.
pub(super) struct Compiler<'c, 'b, 'a> {
    pub code: Code,
    pub reader: Reader<'c>,
    pub around: &'c Surroundings<'b, 'a>,
    /// Present scope.
    pub scope: usize,
    /// Blocks and loops around, the innermost last.
    frames: Vec<Frame>,
    /// Whether each block so far has handlers.
    blocks: Vec<bool>,
    /// Steps that leave blocks, and which.
    leaves: Vec<(usize, Vec<usize>)>,
    /// Loops that run here at once.
    loops: usize,
    depth: usize,
    /// Line and name of the statement at work.
    pub present: (u32, &'static str),
}

/// A block or loop that EXIT may leave.
struct Frame {
    label: Option<String>,
    /// Number of the block; none: it is a loop.
    block: Option<usize>,
    /// One of its handlers is at work.
    is_handling: bool,
    /// Jumps to where it goes on, and behind it.
    continues: Vec<usize>,
    exits: Vec<usize>,
}

/// Compiles a body.
pub fn compile(source: &str, around: &Surroundings<'_, '_>) -> Result<Code> {
    let mut reader = Reader::new(source)?;
    let mut columns_first = false;
    while reader.eat("#")? {
        match reader.name()?.as_str() {
            "variable_conflict" => match reader.name()?.as_str() {
                "use_column" => columns_first = true,
                "error" | "use_variable" => {}
                _ => return Err(reader.unexpected()),
            },
            "print_strict_params" => {
                reader.name()?;
            }
            _ => return Err(reader.unexpected()),
        }
    }
    let mut code = Code::default();
    let mut names = Vec::new();
    for arg in around.args.iter().chain(&around.others) {
        let slot = code.slot(arg.clone());
        if !arg.name.is_empty() {
            names.push((arg.name.clone(), slot));
        }
    }
    for (n, _) in around.args.iter().enumerate() {
        names.push((format!("${}", n + 1).into(), n));
    }
    code.found = code.slot(Slot::new("found", TypeKind::Bool));
    names.push(("found".into(), code.found));
    code.scopes.push(Scope { parent: None, label: Some(around.name.into()), names });
    code.columns_first = columns_first;
    let mut compiler = Compiler {
        code,
        reader,
        around,
        scope: 0,
        frames: Vec::new(),
        blocks: Vec::new(),
        leaves: Vec::new(),
        loops: 0,
        depth: 0,
        present: (1, "statement block"),
    };
    compiler.body_of_all().map_err(|error| match error.fields().position {
        Some(_) => error,
        None => {
            let line = compiler.reader.line();
            error.context(format!("compilation of PL/pgSQL function \"{}\" near line {line}", around.name))
        }
    })?;
    Ok(compiler.code)
}

impl<'c> Compiler<'c, '_, '_> {
    /// The outermost block and the end.
    fn body_of_all(&mut self) -> Result<()> {
        let label = self.label()?;
        self.block(label)?;
        self.reader.eat(";")?;
        if self.reader.token.kind != Kind::End {
            return Err(self.reader.unexpected());
        }
        self.present = (0, "end");
        self.push(Step::End);
        // Only now it is known which blocks have handlers.
        for (step, blocks) in std::mem::take(&mut self.leaves) {
            if let Step::Leave { blocks: count, .. } = &mut self.code.steps[step] {
                *count = blocks.into_iter().filter(|block| self.blocks[*block]).count();
            }
        }
        Ok(())
    }

    pub fn push(&mut self, step: Step) -> usize {
        self.code.steps.push(step);
        self.code.lines.push(self.present);
        self.code.steps.len() - 1
    }

    fn here(&self) -> usize {
        self.code.steps.len()
    }

    /// Has a jump go to where the next step will be.
    fn land(&mut self, jump: usize) {
        let here = self.here();
        match &mut self.code.steps[jump] {
            Step::Jump(to)
            | Step::Unless(_, to)
            | Step::Count { end: to, .. }
            | Step::EachOn { end: to, .. }
            | Step::RowsOn { end: to, .. } => *to = here,
            _ => unreachable!("it is a jump"),
        }
    }

    pub fn fragment(&mut self, text: &str, to: Option<Type>) -> usize {
        self.code.fragment(text, false, to.map(|ty| (ty, None)), self.scope)
    }

    /// An expression up to some symbol or word, which is taken, too.
    fn expression(&mut self, end: &str, to: Option<Type>) -> Result<usize> {
        let text = self.reader.until(&[end], "expression")?;
        self.check_expression(text)?;
        self.reader.advance()?;
        Ok(self.fragment(text, to))
    }

    /// Syntax errors of an expression are those of the body.
    pub fn check_expression(&self, text: &str) -> Result<()> {
        crate::parse::parse_body_expression(text).map(|_| ()).map_err(|error| self.moved(error, text))
    }

    /// An error in a part of the body, with its place in the whole.
    pub fn moved(&self, mut error: SqlError, part: &str) -> SqlError {
        let offset = (part.as_ptr() as usize).wrapping_sub(self.reader.source.as_ptr() as usize);
        if offset < self.reader.source.len() {
            let position = &mut error.fields_mut().position;
            *position = position.map(|position| position + offset);
        }
        error
    }

    /// `<<label>>`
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
        let place = self.reader.token;
        let end = self.reader.name()?;
        if label == Some(end.as_str()) {
            return Ok(());
        }
        let message = match label {
            None => format!("end label \"{end}\" specified for unlabeled block"),
            Some(label) => format!("end label \"{end}\" differs from block's label \"{label}\""),
        };
        Err(SqlError::new(SqlState::SYNTAX_ERROR, message).at(place.start))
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

    fn enter(&mut self, label: Option<&str>, is_loop: bool) {
        let block = (!is_loop).then_some(self.blocks.len());
        self.blocks.extend(block.map(|_| false));
        self.frames.push(Frame {
            label: label.map(str::to_owned),
            block,
            is_handling: false,
            continues: Vec::new(),
            exits: Vec::new(),
        });
    }

    /// Ends a frame: what leaves it goes on here.
    fn leave(&mut self) {
        let frame = self.frames.pop().expect("it was entered");
        frame.exits.into_iter().for_each(|jump| self.land(jump));
    }

    /// The jumps of CONTINUE land here.
    fn go_on_here(&mut self) {
        let continues = std::mem::take(&mut self.frames.last_mut().expect("it was entered").continues);
        continues.into_iter().for_each(|jump| self.land(jump));
    }

    /// DECLARE … BEGIN … END.
    fn block(&mut self, label: Option<String>) -> Result<()> {
        self.nested(|c| c.block_inner(label))
    }

    fn block_inner(&mut self, label: Option<String>) -> Result<()> {
        let outer = (self.scope, self.present);
        self.present = (self.reader.line(), "statement block");
        self.open_scope(label.as_deref());
        self.enter(label.as_deref(), false);
        if self.reader.eat_word("declare")? {
            self.declarations()?;
        }
        self.present = (self.reader.line(), "statement block");
        self.reader.expect_word("begin")?;
        // Whether there are handlers shows at its end only.
        let enter = self.push(Step::Jump(0));
        self.land(enter);
        self.statements(&["exception", "end"])?;
        if self.reader.is_word("exception") {
            self.handlers(enter)?;
        }
        self.reader.expect_word("end")?;
        self.end_label(label.as_deref())?;
        self.leave();
        (self.scope, self.present) = outer;
        Ok(())
    }

    pub fn open_scope(&mut self, label: Option<&str>) {
        let scope = Scope { parent: Some(self.scope), label: label.map(Arc::from), names: Vec::new() };
        self.code.scopes.push(scope);
        self.scope = self.code.scopes.len() - 1;
    }

    fn handlers(&mut self, enter: usize) -> Result<()> {
        self.present = (self.reader.line(), "statement block");
        self.reader.advance()?;
        let frame = self.frames.last_mut().expect("the block was entered");
        frame.is_handling = true;
        self.blocks[frame.block.expect("it is a block")] = true;
        self.push(Step::Leave { blocks: 1, handled: 0 });
        let mut ends = vec![self.push(Step::Jump(0))];
        let outer = self.scope;
        self.open_scope(None);
        let state = self.code.slot(Slot::new("sqlstate", TypeKind::Text));
        let message = self.code.slot(Slot::new("sqlerrm", TypeKind::Text));
        let names = &mut self.code.scopes[self.scope].names;
        names.extend([("sqlstate".into(), state), ("sqlerrm".into(), message)]);
        let mut all = Vec::new();
        while self.reader.eat_word("when")? {
            let mut conditions = Vec::new();
            loop {
                let place = self.reader.token;
                let name = self.reader.name()?;
                if name == "sqlstate" {
                    let code = self.reader.string()?;
                    conditions.push(Condition::State(state_of(&code, place.start)?));
                } else if name == "others" {
                    conditions.push(Condition::Others);
                } else {
                    let found = state_named(&name).map(Condition::State);
                    conditions.push(found.ok_or_else(|| unknown_condition(&name).at(place.start))?);
                }
                if !self.reader.eat_word("or")? {
                    break;
                }
            }
            self.reader.expect_word("then")?;
            all.push((conditions, self.here()));
            self.statements(&["when", "end"])?;
            self.push(Step::Handled);
            ends.push(self.push(Step::Jump(0)));
        }
        if all.is_empty() {
            return Err(self.reader.unexpected());
        }
        ends.into_iter().for_each(|jump| self.land(jump));
        self.scope = outer;
        self.code.handlers.push(Handlers { all, state, message });
        self.code.steps[enter] = Step::Enter(self.code.handlers.len() - 1);
        Ok(())
    }

    fn statements(&mut self, ends: &[&str]) -> Result<()> {
        while !self.reader.is_any(ends) {
            if self.reader.token.kind == Kind::End {
                return Err(self.reader.unexpected());
            }
            let outer = self.present;
            self.statement()?;
            self.present = outer;
        }
        Ok(())
    }

    fn is_assignment(&self) -> Result<bool> {
        if !self.reader.at_name() && self.reader.token.kind != Kind::Param {
            return Ok(false);
        }
        // `name`, `.name` and `[…]` up to `:=` or `=`.
        let (mut place, mut depth) = (self.reader.token.end, 0);
        loop {
            let token = lex::scan(self.reader.source, place)?;
            let text = &self.reader.source[token.start..token.end];
            match text {
                "[" => depth += 1,
                "]" if depth > 0 => depth -= 1,
                _ if depth > 0 && token.kind != Kind::End => {}
                ":=" | "=" => return Ok(true),
                "." => place = lex::scan(self.reader.source, token.end)?.end,
                _ => return Ok(false),
            }
            place = place.max(token.end);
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
            self.present.0 = line;
            self.nested(|c| c.repeated(label))?;
            return self.reader.expect(";");
        }
        if label.is_some() {
            return Err(self.reader.unexpected());
        }
        if self.is_assignment()? {
            self.present = (line, "assignment");
            let start = self.reader.token.start;
            let (target, ty) = self.target()?;
            self.reader.advance()?;
            let offset = self.reader.token.start - start;
            let value = self.expression(";", None)?;
            let fragment = &mut self.code.fragments[value];
            let whole = &self.reader.source[start..start + offset + fragment.text.len()];
            (fragment.to, fragment.shown) = (ty, Some((whole.into(), offset)));
            self.push(Step::Assign(target, value));
            return Ok(());
        }
        let word = self.reader.text().to_ascii_lowercase();
        let name =
            STATEMENTS.iter().find(|(first, _)| *first == word).map_or("SQL statement", |(_, name)| name);
        self.present = (line, name);
        match word.as_str() {
            "if" => self.nested(Self::conditional),
            "case" => self.nested(Self::case),
            "exit" | "continue" => self.exit(),
            "return" => self.returned(),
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
                self.push(Step::Perform(statement));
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
                self.push(Step::Assert(condition, message));
                Ok(())
            }
            "get" => self.diagnostics(),
            "open" => self.open(),
            "fetch" | "move" => self.fetch(),
            "close" => {
                self.reader.advance()?;
                let cursor = self.cursor_variable()?;
                self.push(Step::Close(cursor));
                self.reader.expect(";")
            }
            "commit" | "rollback" => {
                self.reader.advance()?;
                let mut chain = false;
                if self.reader.eat_word("and")? {
                    chain = !self.reader.eat_word("no")?;
                    self.reader.expect_word("chain")?;
                }
                self.push(Step::EndTransaction { commit: word == "commit", chain });
                self.reader.expect(";")
            }
            "call" => {
                let text = self.reader.until(&[";"], "expression")?;
                self.reader.advance()?;
                let statement = self.sql(text, text)?;
                self.push(Step::Call(statement));
                Ok(())
            }
            _ => self.plain_sql(),
        }
    }

    /// The variable of a name; `None`: there is none.
    pub fn find(&self, parts: &[String]) -> Option<(usize, usize)> {
        let mut scope = Some(self.scope);
        while let Some(at) = scope {
            let Scope { parent, label, names } = &self.code.scopes[at];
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

    /// What an assignment is to, and the type that it takes.
    fn target(&mut self) -> Result<(Target, Option<Wanted>)> {
        let place = self.reader.token;
        let parts = match self.reader.token.kind {
            Kind::Param => vec![self.reader.text().to_owned()],
            _ => Vec::new(),
        };
        let parts =
            if parts.is_empty() { self.reader.path()? } else { self.reader.advance().map(|_| parts)? };
        let Some((slot, used)) = self.find(&parts) else {
            let message = format!("\"{}\" is not a known variable", parts.join("."));
            return Err(SqlError::new(SqlState::SYNTAX_ERROR, message).at(place.start));
        };
        let variable = &self.code.slots[slot];
        if variable.is_constant {
            let message = format!("variable \"{}\" is declared CONSTANT", variable.name);
            return Err(SqlError::new(SqlState(*b"22005"), message).at(place.start));
        }
        let ty = (variable.ty, variable.domain);
        // `[…]` and names behind it are parts.
        let mut ahead = self.reader.clone();
        while ahead.is("[") || ahead.is(".") {
            if ahead.eat("[")? {
                ahead.until(&["]"], "expression")?;
            } else {
                ahead.advance()?;
            }
            ahead.advance()?;
        }
        let has_links = ahead.previous_end != self.reader.previous_end;
        if let Some(field) = parts.get(used) {
            if !variable.is_record && variable.fields.is_none() {
                let message = format!("\"{}\" is not a known variable", parts.join("."));
                return Err(SqlError::new(SqlState::SYNTAX_ERROR, message).at(place.start));
            }
            let fields = variable.fields.as_deref().unwrap_or_default();
            let ty = fields.iter().find(|other| other.name == *field).map(|field| (field.ty, None));
            let target = Target::Field(slot, field.as_str().into());
            if !has_links && parts.len() == used + 1 {
                return Ok((target, ty));
            }
            return Ok((self.part_of(target, &parts[used - 1], (place, used + 1), ahead)?, None));
        }
        if has_links {
            return Ok((self.part_of(Target::Slot(slot), &parts[used - 1], (place, used), ahead)?, None));
        }
        let is_row = variable.is_record || variable.fields.is_some();
        Ok((Target::Slot(slot), (!is_row).then_some(ty)))
    }

    /// A part of a variable called `name`, or of a field of it: `base`, which is the last of so many names from `first` on. `end`
    /// stands behind it.
    fn part_of(
        &mut self,
        base: Target,
        name: &str,
        (first, names): (Token, usize),
        end: Reader<'c>,
    ) -> Result<Target> {
        let mut start = first.end;
        for _ in 1..names {
            let dot = lex::scan(self.reader.source, start)?;
            start = lex::scan(self.reader.source, dot.end)?.end;
        }
        let text =
            format!("\"{}\"{}", name.replace('"', "\"\""), &self.reader.source[start..end.previous_end]);
        crate::parse::parse_part(&text)?;
        self.reader = end;
        Ok(Target::Part(Box::new(base), self.fragment(&text, None)))
    }

    /// What follows INTO.
    fn into(&mut self) -> Result<Destination> {
        let (first, _) = self.target()?;
        if let Target::Slot(slot) = first
            && (self.code.slots[slot].is_record || self.code.slots[slot].fields.is_some())
        {
            if self.reader.is(",") {
                let message = format!(
                    "record variable cannot be part of multiple-item INTO list at or near \"{}\"",
                    self.code.slots[slot].name
                );
                return Err(SqlError::new(SqlState::SYNTAX_ERROR, message).at(self.reader.token.start));
            }
            return Ok(Destination::Row(slot));
        }
        let mut targets = vec![first];
        while self.reader.eat(",")? {
            targets.push(self.target()?.0);
        }
        Ok(Destination::List(targets))
    }

    /// A statement of SQL; `part` is where it stands in the body.
    fn sql(&mut self, text: &str, part: &str) -> Result<usize> {
        crate::parse::parse_one(text).map_err(|error| {
            let mut error = self.moved(error, part);
            let prefix = text.len() - part.len();
            if let Some(position) = &mut error.fields_mut().position {
                *position = position.saturating_sub(prefix);
            }
            error
        })?;
        Ok(self.code.fragment(text, true, None, self.scope))
    }

    /// A statement that is none of PL/pgSQL's: its INTO is cut out.
    fn plain_sql(&mut self) -> Result<()> {
        let first = self.reader.token;
        if first.kind != Kind::Word && !self.reader.is("(") {
            return Err(self.reader.unexpected());
        }
        let mut cut = None;
        let (mut depth, mut previous) = (0_usize, String::new());
        while !(self.reader.is(";") && depth == 0) {
            if self.reader.token.kind == Kind::End {
                let message = "missing \";\" at end of SQL statement";
                return Err(SqlError::new(SqlState::SYNTAX_ERROR, message).at(self.reader.token.start));
            }
            // INSERT INTO, and SELECT … INTO of CREATE TABLE, are no INTO of PL/pgSQL.
            let is_own = self.reader.is_word("into")
                && depth == 0
                && !matches!(previous.as_str(), "insert" | "merge")
                && cut.is_none()
                && !["create", "grant", "import"].iter().any(|w| first_word(self.reader.source, first) == *w);
            if is_own {
                let start = self.reader.token.start;
                self.reader.advance()?;
                let strict = self.reader.eat_word("strict")?;
                let into = self.into()?;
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
                // Blanks keep the places of what follows.
                let blank = " ".repeat(end - start);
                (format!("{}{blank}{}", &whole[..start], &whole[end..]), Some((into, strict)))
            }
        };
        let statement = self.sql(&text, whole)?;
        self.push(Step::Sql(statement, into));
        Ok(())
    }

    fn conditional(&mut self) -> Result<()> {
        let mut ends = Vec::new();
        self.reader.advance()?;
        loop {
            let condition = self.expression("then", Some(TypeKind::Bool.into()))?;
            let unless = self.push(Step::Unless(condition, 0));
            self.statements(&["elsif", "elseif", "else", "end"])?;
            if !self.reader.is_word("end") {
                ends.push(self.push(Step::Jump(0)));
            }
            self.land(unless);
            if self.reader.eat_word("elsif")? || self.reader.eat_word("elseif")? {
                continue;
            }
            if self.reader.eat_word("else")? {
                self.statements(&["end"])?;
            }
            break;
        }
        ends.into_iter().for_each(|jump| self.land(jump));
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
            // It has the type of whatever it is given.
            let name = format!("__Case__Variable_{}__", self.here());
            let slot = self.code.slot(Slot::record(&name));
            self.open_scope(None);
            self.code.scopes[self.scope].names.push((name.as_str().into(), slot));
            self.push(Step::Assign(Target::Slot(slot), value));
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
            let unless = self.push(Step::Unless(condition, 0));
            self.statements(&["when", "else", "end"])?;
            ends.push(self.push(Step::Jump(0)));
            self.land(unless);
        }
        if self.reader.eat_word("else")? {
            self.statements(&["end"])?;
        } else {
            self.push(Step::CaseNotFound);
        }
        ends.into_iter().for_each(|jump| self.land(jump));
        self.scope = outer;
        self.reader.expect_word("end")?;
        self.reader.expect_word("case")?;
        self.reader.expect(";")
    }

    /// LOOP, WHILE, FOR and FOREACH, up to the semicolon.
    fn repeated(&mut self, label: Option<String>) -> Result<()> {
        let outer = self.scope;
        let number = self.loops;
        self.loops += 1;
        self.code.loops = self.code.loops.max(self.loops);
        self.open_scope(label.as_deref());
        self.enter(label.as_deref(), true);
        if self.reader.eat_word("loop")? {
            self.present.1 = "LOOP";
            let start = self.here();
            self.body()?;
            self.go_on_here();
            self.push(Step::Jump(start));
            self.leave();
        } else if self.reader.eat_word("while")? {
            self.present.1 = "WHILE";
            let start = self.here();
            let condition = self.expression("loop", Some(TypeKind::Bool.into()))?;
            let unless = self.push(Step::Unless(condition, 0));
            self.body()?;
            self.go_on_here();
            self.push(Step::Jump(start));
            self.land(unless);
            self.leave();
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

    fn body(&mut self) -> Result<()> {
        self.statements(&["end"])?;
        self.reader.expect_word("end")?;
        self.reader.expect_word("loop")
    }

    fn foreach(&mut self, number: usize) -> Result<()> {
        self.present.1 = "FOREACH over array";
        let into = self.into()?;
        let mut slice = 0;
        if self.reader.eat_word("slice")? {
            slice = self.reader.text().parse().map_err(|_| self.reader.unexpected())?;
            self.reader.advance()?;
        }
        self.reader.expect_word("in")?;
        self.reader.expect_word("array")?;
        let array = self.expression("loop", None)?;
        self.push(Step::Each { number, array, slice });
        let next = self.push(Step::EachOn { number, into, end: 0 });
        self.body()?;
        self.go_on_here();
        self.push(Step::Jump(next));
        self.land(next);
        self.leave();
        self.push(Step::LoopEnd { number, tells: true });
        Ok(())
    }

    fn for_loop(&mut self, number: usize) -> Result<()> {
        let place = self.reader.token;
        // Whether it counts shows behind IN only.
        let mut ahead = self.reader.clone();
        ahead.until(&["in"], "expression")?;
        ahead.advance()?;
        let reverse = ahead.is_word("reverse");
        let is_query =
            ahead.is_any(&["select", "with", "execute", "values", "insert", "update", "delete", "table"]);
        let bound = ahead.at_name().then(|| ahead.path().ok()).flatten().and_then(|path| self.find(&path));
        let bound = bound.filter(|(slot, _)| self.code.slots[*slot].ty.kind == TypeKind::Refcursor);
        let bound = bound.filter(|_| ahead.is("(") || ahead.is_word("loop"));
        let counts = !is_query && bound.is_none() && has_range(&ahead)?;
        if counts {
            self.present.1 = "FOR with integer loop variable";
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
            let slot = self.code.slot(Slot::new(&name, TypeKind::Int4));
            self.open_scope(None);
            self.code.scopes[self.scope].names.push((name.as_str().into(), slot));
            let count = self.push(Step::Count { number, slot, from, to, by, reverse, end: 0 });
            let body = self.here();
            self.body()?;
            self.go_on_here();
            self.push(Step::CountOn { number, slot, body });
            self.land(count);
        } else {
            let into = match bound {
                // The loop of a bound cursor has a record of its own.
                Some(_) => {
                    let name = self.reader.name()?;
                    let slot = self.code.slot(Slot::record(&name));
                    self.open_scope(None);
                    self.code.scopes[self.scope].names.push((name.as_str().into(), slot));
                    Destination::Row(slot)
                }
                None => match self.into() {
                    Err(error) if error.message().ends_with("is not a known variable") => {
                        let message = "loop variable of loop over rows must be a record variable or list of scalar variables";
                        return Err(SqlError::new(SqlState::DATATYPE_MISMATCH, message).at(place.start));
                    }
                    into => into?,
                },
            };
            self.reader.expect_word("in")?;
            let source = if let Some((slot, _)) = bound {
                self.present.1 = "FOR over cursor";
                self.reader.path()?;
                let args = self.cursor_arguments(slot)?;
                Source::Bound(slot, args)
            } else if self.reader.eat_word("execute")? {
                self.present.1 = "FOR over EXECUTE statement";
                self.dynamic(&["loop"])?
            } else {
                self.present.1 = "FOR over SELECT rows";
                let text = self.reader.until(&["loop"], "expression")?;
                Source::Query(self.sql(text, text)?)
            };
            self.reader.expect_word("loop")?;
            self.push(Step::Rows { number, source });
            let next = self.push(Step::RowsOn { number, into, end: 0 });
            self.body()?;
            self.go_on_here();
            self.push(Step::Jump(next));
            self.land(next);
        }
        self.leave();
        self.push(Step::LoopEnd { number, tells: true });
        Ok(())
    }

    /// The text of EXECUTE with what follows USING, up to some word.
    fn dynamic(&mut self, ends: &[&str]) -> Result<Source> {
        let all: Vec<&str> = ends.iter().copied().chain(["using", "into"]).collect();
        let text = self.reader.until(&all, "expression")?;
        self.check_expression(text)?;
        let command = self.fragment(text, Some(TypeKind::Text.into()));
        Ok(Source::Dynamic(command, self.using(ends)?))
    }

    /// `USING a, b`, if it is there.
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
        let Source::Dynamic(command, mut using) = self.dynamic(&[";"])? else { unreachable!("it is one") };
        let mut into = None;
        while !self.reader.eat(";")? {
            if self.reader.eat_word("into")? {
                let strict = self.reader.eat_word("strict")?;
                into = Some((self.into()?, strict));
            } else if self.reader.is_word("using") {
                using = self.using(&[";"])?;
            } else {
                return Err(self.reader.unexpected());
            }
        }
        self.push(Step::Execute(command, using, into));
        Ok(())
    }

    fn exit(&mut self) -> Result<()> {
        let is_exit = self.reader.is_word("exit");
        let place = self.reader.advance()?;
        let label = match self.reader.at_name() && !self.reader.is_word("when") {
            true => Some((self.reader.token.start, self.reader.name()?)),
            false => None,
        };
        let condition = match self.reader.eat_word("when")? {
            true => Some(self.expression(";", Some(TypeKind::Bool.into()))?),
            false => self.reader.expect(";").map(|()| None)?,
        };
        let fits = |frame: &Frame| match &label {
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
                    SqlError::new(SqlState::SYNTAX_ERROR, message).at(place.start)
                }
            });
        };
        if !is_exit && self.frames[at].block.is_some() {
            let message =
                format!("block label \"{}\" cannot be used in CONTINUE", label.expect("it has one").1);
            return Err(SqlError::new(SqlState::SYNTAX_ERROR, message).at(place.start));
        }
        let unless = condition.map(|condition| self.push(Step::Unless(condition, 0)));
        // A block that is itself what EXIT leaves is left, too.
        let left = self.frames[at..].iter().filter(|frame| frame.block.is_some());
        let handled = left.clone().filter(|frame| frame.is_handling).count();
        let blocks = left.filter(|frame| !frame.is_handling).filter_map(|frame| frame.block).collect();
        let leave = self.push(Step::Leave { blocks: 0, handled });
        self.leaves.push((leave, blocks));
        let jump = self.push(Step::Jump(0));
        let frame = &mut self.frames[at];
        if is_exit {
            frame.exits.push(jump)
        } else {
            frame.continues.push(jump)
        }
        if let Some(unless) = unless {
            self.land(unless);
        }
        Ok(())
    }

    fn returned(&mut self) -> Result<()> {
        let place = self.reader.advance()?;
        let refused = |message: &'static str, at: usize| {
            Err(SqlError::new(SqlState::DATATYPE_MISMATCH, message).at(at))
        };
        let around = self.around;
        let result = around.result.filter(|(ty, _)| !matches!(ty.kind, TypeKind::Void | TypeKind::Trigger));
        if self.reader.eat_word("next")? {
            self.present.1 = "RETURN NEXT";
            if !around.is_set {
                return refused("cannot use RETURN NEXT in a non-SETOF function", place.start);
            }
            if around.has_outputs && !self.reader.is(";") {
                return refused(
                    "RETURN NEXT cannot have a parameter in function with OUT parameters",
                    self.reader.token.start,
                );
            }
            let value = match self.reader.eat(";")? {
                true => None,
                false => {
                    let value = self.expression(";", None)?;
                    self.code.fragments[value].to =
                        result.filter(|(ty, _)| ty.kind.repr() != crate::types::Repr::Record);
                    Some(value)
                }
            };
            self.push(Step::ReturnNext(value));
            return Ok(());
        }
        if self.reader.eat_word("query")? {
            self.present.1 = "RETURN QUERY";
            if !around.is_set {
                return refused("cannot use RETURN QUERY in a non-SETOF function", place.start);
            }
            let source = if self.reader.eat_word("execute")? {
                self.dynamic(&[";"])?
            } else {
                let text = self.reader.until(&[";"], "expression")?;
                Source::Query(self.sql(text, text)?)
            };
            self.reader.expect(";")?;
            self.push(Step::ReturnQuery(source));
            return Ok(());
        }
        if self.reader.eat(";")? {
            if !around.is_set && !around.has_outputs && result.is_some() {
                let message = "missing expression";
                return Err(lex::error_at(
                    self.reader.source,
                    self.reader.previous_end - 1,
                    self.reader.previous_end,
                    message,
                ));
            }
            self.push(Step::Return(None));
            return Ok(());
        }
        let at = self.reader.token.start;
        if around.is_set {
            let hint = "Use RETURN NEXT or RETURN QUERY.";
            let message = "RETURN cannot have a parameter in function returning set";
            return Err(SqlError::new(SqlState::DATATYPE_MISMATCH, message).hint(hint).at(at));
        }
        if around.is_procedure {
            return refused("RETURN cannot have a parameter in a procedure", at);
        }
        if around.has_outputs {
            return refused("RETURN cannot have a parameter in function with OUT parameters", at);
        }
        if result.is_none() && !around.is_trigger {
            return refused("RETURN cannot have a parameter in function returning void", at);
        }
        let value = self.expression(";", None)?;
        self.code.fragments[value].to = result.filter(|(ty, _)| ty.kind.repr() != crate::types::Repr::Record);
        self.push(Step::Return(Some(value)));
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
            let (target, _) = self.target()?;
            if !self.reader.eat(":=")? {
                self.reader.expect("=")?;
            }
            let place = self.reader.token;
            let name = self.reader.name()?;
            let found = DIAGNOSTICS.iter().find(|(other, ..)| *other == name);
            let Some((_, item, of_stacked)) = found else {
                return Err(lex::error_at(
                    self.reader.source,
                    place.start,
                    place.end,
                    "unrecognized GET DIAGNOSTICS item",
                ));
            };
            if *of_stacked != stacked && *item != Diagnostic::Context {
                let which = if stacked { "STACKED" } else { "CURRENT" };
                let message = format!(
                    "diagnostics item {} is not allowed in GET {which} DIAGNOSTICS",
                    name.to_ascii_uppercase()
                );
                return Err(SqlError::new(SqlState::SYNTAX_ERROR, message).at(place.start));
            }
            items.push((target, *item));
            if !self.reader.eat(",")? {
                break;
            }
        }
        self.push(Step::Diagnostics(stacked, items));
        self.reader.expect(";")
    }

    fn cursor_variable(&mut self) -> Result<usize> {
        let place = self.reader.token;
        let path = self.reader.path()?;
        match self.find(&path) {
            Some((slot, _)) if self.code.slots[slot].ty.kind == TypeKind::Refcursor => Ok(slot),
            Some((slot, _)) => {
                let name = &self.code.slots[slot].name;
                let message = format!("variable \"{name}\" must be of type cursor or refcursor");
                Err(SqlError::new(SqlState::DATATYPE_MISMATCH, message).at(place.start))
            }
            None => {
                let message = format!("\"{}\" is not a known variable", path.join("."));
                Err(SqlError::new(SqlState::SYNTAX_ERROR, message).at(place.start))
            }
        }
    }

    /// The arguments of a bound cursor, for the slots of its parameters.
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
                let mut param = bound.params.get(args.len()).copied();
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
            self.push(Step::Open(slot, Source::Bound(slot, args), scroll));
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
            Source::Query(self.sql(text, text)?)
        };
        self.push(Step::Open(slot, source, scroll));
        self.reader.expect(";")
    }

    fn fetch(&mut self) -> Result<()> {
        let is_fetch = self.reader.is_word("fetch");
        let place = self.reader.advance()?.start;
        let int4 = Some(TypeKind::Int4.into());
        let word = self.reader.text().to_ascii_lowercase();
        let is_direction = !matches!(self.find(std::slice::from_ref(&word)), Some((slot, _)) if self.code.slots[slot].ty.kind == TypeKind::Refcursor);
        let mut movement = Movement::Next;
        if is_direction {
            let count = |c: &mut Self| -> Result<usize> {
                let text = c.reader.until(&["from", "in"], "expression")?;
                Ok(c.fragment(text, int4))
            };
            match word.as_str() {
                "next" | "prior" | "first" | "last" | "all" => {
                    self.reader.advance()?;
                    movement = match word.as_str() {
                        "prior" => Movement::Prior,
                        "first" => Movement::First,
                        "last" => Movement::Last,
                        "all" => Movement::ForwardAll,
                        _ => Movement::Next,
                    };
                }
                "absolute" | "relative" => {
                    self.reader.advance()?;
                    let count = count(self)?;
                    movement = if word == "absolute" {
                        Movement::Absolute(count)
                    } else {
                        Movement::Relative(count)
                    };
                }
                "forward" | "backward" => {
                    self.reader.advance()?;
                    let forward = word == "forward";
                    movement = if self.reader.eat_word("all")? {
                        if forward { Movement::ForwardAll } else { Movement::BackwardAll }
                    } else {
                        let plain = self.reader.is_any(&["from", "in"]);
                        let count = if plain { None } else { Some(count(self)?) };
                        if forward { Movement::Forward(count) } else { Movement::Backward(count) }
                    };
                }
                "from" | "in" => {}
                _ => movement = Movement::Forward(Some(count(self)?)),
            }
            if !self.reader.eat_word("from")? {
                self.reader.eat_word("in")?;
            }
        }
        let cursor = self.cursor_variable()?;
        let is_one = matches!(
            movement,
            Movement::Next
                | Movement::Prior
                | Movement::First
                | Movement::Last
                | Movement::Absolute(_)
                | Movement::Relative(_)
                | Movement::Forward(None)
                | Movement::Backward(None)
        );
        if is_fetch && !is_one {
            let message = "FETCH statement cannot return multiple rows";
            return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message).at(place));
        }
        let into = match is_fetch {
            true => {
                self.reader.expect_word("into")?;
                Some(self.into()?)
            }
            false => None,
        };
        self.push(Step::Fetch(cursor, movement, into));
        self.reader.expect(";")
    }
}

/// What statements are called in the context of errors, by their first word.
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

/// Items of GET DIAGNOSTICS, and whether they are of the error that is handled.
const DIAGNOSTICS: &[(&str, Diagnostic, bool)] = &[
    ("row_count", Diagnostic::RowCount, false),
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

/// Whether `..` stands between what follows and LOOP.
fn has_range(ahead: &Reader<'_>) -> Result<bool> {
    let (mut place, mut depth) = (ahead.token.start, 0_usize);
    loop {
        let token = lex::scan(ahead.source, place)?;
        let text = &ahead.source[token.start..token.end];
        match text {
            ".." if depth == 0 => return Ok(true),
            "(" => depth += 1,
            ")" => depth = depth.saturating_sub(1),
            _ if token.kind == Kind::End || text == ";" => return Ok(false),
            _ if depth == 0 && token.kind == Kind::Word && text.eq_ignore_ascii_case("loop") => {
                return Ok(false);
            }
            _ => {}
        }
        place = token.end;
    }
}

/// A SQLSTATE as it is written.
pub(super) fn state_of(code: &str, position: usize) -> Result<SqlState> {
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
