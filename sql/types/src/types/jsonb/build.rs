//! Making documents.

use std::borrow::Cow;

use super::{
    ARRAY, FALSE, FORMAT, Jsonb, MAX_HEIGHT, NULL, Node, OBJECT, STRING, TRUE, WIDE, key_order, put_number,
};
use crate::interrupt;
use crate::types::json::{Events, too_deep};
use crate::types::numeric::{self, Numeric};
use crate::{Result, SqlError, SqlState};

/// PostgreSQL's limit.
const MAX_BYTES: usize = 0x0fff_ffff;

/// Makes a document of its parts in the order in which they are written. Each container that is begun is ended; in an object
/// a key stands before each value.
pub struct Builder {
    bytes: Vec<u8>,
    open: Vec<Open>,
}

/// A container that is not ended yet.
struct Open {
    is_object: bool,
    start: usize,
    /// Ends of the elements, or in turns of keys and values, behind `start`.
    ends: Vec<usize>,
}

impl Default for Builder {
    fn default() -> Builder {
        Builder { bytes: vec![FORMAT], open: Vec::new() }
    }
}

impl Builder {
    /// Bytes that there are so far.
    pub fn size(&self) -> usize {
        self.bytes.len()
    }

    /// Begins an array.
    pub fn begin_array(&mut self) {
        self.open.push(Open { is_object: false, start: self.bytes.len(), ends: Vec::new() });
    }

    /// Begins an object.
    pub fn begin_object(&mut self) {
        self.open.push(Open { is_object: true, start: self.bytes.len(), ends: Vec::new() });
    }

    /// Ends the innermost container. The last value of a key counts.
    pub fn close(&mut self) -> Result<()> {
        let Open { is_object, start, ends } = self.open.pop().expect("what ends was begun");
        interrupt::reserve(self.bytes.len() - start + ends.len() * size_of::<&[u8]>());
        let data = self.bytes.split_off(start);
        let part = |i: usize| &data[if i == 0 { 0 } else { ends[i - 1] }..ends[i]];
        let mut parts: Vec<&[u8]> = (0..ends.len()).map(part).collect();
        let mut values = 0;
        if is_object {
            let mut members: Vec<(&[u8], &[u8])> =
                parts.as_chunks::<2>().0.iter().map(|[key, value]| (*key, *value)).collect();
            members.sort_by(|a, b| key_order(a.0, b.0));
            let last = |i: &usize| members.get(i + 1).is_none_or(|next| next.0 != members[*i].0);
            let kept: Vec<usize> = (0..members.len()).filter(last).collect();
            parts = kept.iter().map(|i| members[*i].0).chain(kept.iter().map(|i| members[*i].1)).collect();
            values = kept.len();
        }
        let height = parts[values..].iter().map(|value| Node(value).height()).max().unwrap_or(0) + 1;
        if height > MAX_HEIGHT {
            return Err(too_deep());
        }
        let size: usize = parts.iter().map(|part| part.len()).sum();
        if size > MAX_BYTES {
            let what = if is_object { "object" } else { "array" };
            let message =
                format!("total size of jsonb {what} elements exceeds the maximum of {MAX_BYTES} bytes");
            return Err(SqlError::new(SqlState::PROGRAM_LIMIT, message));
        }
        let is_wide = size.max(parts.len()) > usize::from(u16::MAX);
        self.bytes.push(if is_object { OBJECT } else { ARRAY } | if is_wide { WIDE } else { 0 });
        self.bytes.extend_from_slice(&height.to_le_bytes());
        let mut put = |number: usize| match is_wide {
            true => self.bytes.extend_from_slice(&(number as u32).to_le_bytes()),
            false => self.bytes.extend_from_slice(&(number as u16).to_le_bytes()),
        };
        put(parts.len());
        let mut end = 0;
        for part in &parts {
            end += part.len();
            put(end);
        }
        parts.iter().for_each(|part| self.bytes.extend_from_slice(part));
        self.is_through();
        Ok(())
    }

    /// The key of the next value.
    pub fn put_key(&mut self, key: &str) {
        self.bytes.extend_from_slice(key.as_bytes());
        self.is_through();
    }

    /// `null`
    pub fn put_null(&mut self) {
        self.bytes.push(NULL);
        self.is_through();
    }

    /// `true` or `false`
    pub fn put_bool(&mut self, value: bool) {
        self.bytes.push(if value { TRUE } else { FALSE });
        self.is_through();
    }

    /// A string.
    pub fn put_string(&mut self, text: &str) {
        self.bytes.push(STRING);
        self.bytes.extend_from_slice(text.as_bytes());
        self.is_through();
    }

    /// A number; those that JSON does not have become strings.
    pub fn put_number(&mut self, value: &Numeric) {
        if put_number(value, &mut self.bytes).is_none() {
            let mut text = Vec::new();
            numeric::write_text(value, &mut text);
            self.bytes.push(STRING);
            self.bytes.extend_from_slice(&text);
        }
        self.is_through();
    }

    /// A value of another document.
    pub fn put_node(&mut self, node: Node<'_>) {
        self.bytes.extend_from_slice(node.0);
        self.is_through();
    }

    /// Notes the end of a part of the innermost container.
    fn is_through(&mut self) {
        interrupt::checkpoint();
        if let Some(open) = self.open.last_mut() {
            open.ends.push(self.bytes.len() - open.start);
        }
    }

    /// The document.
    pub fn finish(self) -> Jsonb {
        assert!(self.open.is_empty() && self.bytes.len() > 1, "a document is one value");
        Jsonb(self.bytes.into())
    }
}

impl Events for Builder {
    const READS_STRINGS: bool = true;

    fn start(&mut self, is_object: bool) -> Result<()> {
        if is_object {
            self.begin_object()
        } else {
            self.begin_array()
        }
        Ok(())
    }

    fn end(&mut self, _: bool) -> Result<()> {
        self.close()
    }

    fn key(&mut self, key: Cow<'_, str>) -> Result<()> {
        self.put_key(&key);
        Ok(())
    }

    fn string(&mut self, text: Cow<'_, str>) -> Result<()> {
        self.put_string(&text);
        Ok(())
    }

    fn number(&mut self, digits: &str) -> Result<()> {
        let value = numeric::parse(digits)?.expect("a number of JSON is a numeric");
        self.put_number(&value);
        Ok(())
    }

    fn word(&mut self, value: Option<bool>) -> Result<()> {
        match value {
            Some(value) => self.put_bool(value),
            None => self.put_null(),
        }
        Ok(())
    }
}
