//! Parses window specifications and frames, for OVER and the WINDOW clause.

use cairn_sql_types::error::{Result, SqlError, SqlState};

use super::Parser;
use crate::ast::{Frame, FrameBound, FrameExclusion, FrameUnit, Window};

impl Parser<'_> {
    /// Parses the window name or specification after OVER.
    pub(super) fn over(&mut self) -> Result<Window> {
        if self.is("(") {
            return self.window();
        }
        let position = self.token.start;
        let base = Some(self.ident()?);
        let (partition_by, order_by) = (Vec::new(), Vec::new());
        Ok(Window { base, is_base: true, partition_by, order_by, frame: None, position })
    }

    /// Parses a parenthesized window specification.
    pub(super) fn window(&mut self) -> Result<Window> {
        let position = self.token.start;
        self.expect("(")?;
        let is_clause = self.is_any(&["partition", "order", "range", "rows", "groups"]);
        let mut window = Window {
            base: if !is_clause && self.at_ident() { Some(self.ident()?) } else { None },
            is_base: false,
            partition_by: Vec::new(),
            order_by: Vec::new(),
            frame: None,
            position,
        };
        if self.eat_words(&["partition", "by"])? {
            window.partition_by = self.comma_separated(Parser::expr)?;
        }
        if self.is_word("order") {
            window.order_by = self.order_by()?;
        }
        if self.is_any(&["range", "rows", "groups"]) {
            window.frame = Some(self.frame()?);
        }
        self.expect(")")?;
        Ok(window)
    }

    fn frame(&mut self) -> Result<Frame> {
        let position = self.token.start;
        let unit = if self.eat_word("rows")? {
            FrameUnit::Rows
        } else if self.eat_word("groups")? {
            FrameUnit::Groups
        } else {
            self.expect_word("range")?;
            FrameUnit::Range
        };
        let frame_error = |message: &str, at: usize| {
            Err(SqlError::new(SqlState::WINDOWING_ERROR, format!("frame {message}")).at(at))
        };
        let is_between = self.eat_word("between")?;
        let first = self.token.start;
        let (start, start_is_following) = self.frame_bound()?;
        if start == FrameBound::Unbounded && start_is_following {
            return frame_error("start cannot be UNBOUNDED FOLLOWING", first);
        }
        let mut end = FrameBound::CurrentRow;
        if is_between {
            self.expect_word("and")?;
            let second = self.token.start;
            let is_following;
            (end, is_following) = self.frame_bound()?;
            match (&start, &end) {
                (_, FrameBound::Unbounded) if !is_following => {
                    return frame_error("end cannot be UNBOUNDED PRECEDING", second);
                }
                (FrameBound::CurrentRow, FrameBound::Preceding(_)) => {
                    return frame_error("starting from current row cannot have preceding rows", second);
                }
                (FrameBound::Following(_), FrameBound::Preceding(_) | FrameBound::CurrentRow) => {
                    return frame_error("starting from following row cannot have preceding rows", second);
                }
                _ => {}
            }
        } else if let FrameBound::Following(_) = start {
            return frame_error("starting from following row cannot end with current row", first);
        }
        let exclusion = if !self.eat_word("exclude")? || self.eat_words(&["no", "others"])? {
            FrameExclusion::NoOthers
        } else if self.eat_words(&["current", "row"])? {
            FrameExclusion::CurrentRow
        } else if self.eat_word("group")? {
            FrameExclusion::Group
        } else {
            self.expect_word("ties")?;
            FrameExclusion::Ties
        };
        Ok(Frame { unit, start, end, exclusion, is_between, position })
    }

    /// Parses a frame bound. The returned flag is true for FOLLOWING.
    fn frame_bound(&mut self) -> Result<(FrameBound, bool)> {
        if self.eat_words(&["current", "row"])? {
            return Ok((FrameBound::CurrentRow, false));
        }
        let is_unbounded = self.is_word("unbounded")
            && (self.peek_is_word(1, "preceding")? || self.peek_is_word(1, "following")?);
        let offset = if is_unbounded {
            self.advance()?;
            None
        } else {
            Some(Box::new(self.expr()?))
        };
        let is_following = self.eat_word("following")?;
        if !is_following {
            self.expect_word("preceding")?;
        }
        let bound = match offset {
            None => FrameBound::Unbounded,
            Some(offset) if is_following => FrameBound::Following(offset),
            Some(offset) => FrameBound::Preceding(offset),
        };
        Ok((bound, is_following))
    }
}
