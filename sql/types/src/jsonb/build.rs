//! Construction of jsonb documents.

use std::borrow::Cow;

use super::{
    ARRAY, FALSE, FORMAT_VERSION, Jsonb, JsonbRef, MAX_HEIGHT, NULL, OBJECT, STRING, TRUE, WIDE, key_order,
    put_number,
};
use crate::json::{JsonVisitor, too_deep};
use crate::numeric::{self, Numeric};
use crate::{Result, SqlError, SqlState, interrupt};

/// PostgreSQL's limit on the size of a jsonb container.
const MAX_BYTES: usize = 0x0fff_ffff;

/// Builds a document from values in document order. The caller must close each container that it
/// begins, and must put a key before each value in an object.
pub struct JsonbBuilder {
    bytes: Vec<u8>,
    open: Vec<OpenContainer>,
}

/// An array or object that has not been closed yet.
struct OpenContainer {
    is_object: bool,
    start: usize,
    /// End offset of each entry, relative to `start`. In an object, keys and values alternate.
    ends: Vec<usize>,
}

impl Default for JsonbBuilder {
    fn default() -> JsonbBuilder {
        JsonbBuilder { bytes: vec![FORMAT_VERSION], open: Vec::new() }
    }
}

impl JsonbBuilder {
    /// Returns the number of bytes written so far.
    pub fn size(&self) -> usize {
        self.bytes.len()
    }

    pub fn begin_array(&mut self) {
        self.open.push(OpenContainer { is_object: false, start: self.bytes.len(), ends: Vec::new() });
    }

    pub fn begin_object(&mut self) {
        self.open.push(OpenContainer { is_object: true, start: self.bytes.len(), ends: Vec::new() });
    }

    /// Closes the innermost container. If a key occurs more than once, the last value wins.
    pub fn close(&mut self) -> Result<()> {
        let OpenContainer { is_object, start, ends } =
            self.open.pop().expect("close() requires an open container");
        interrupt::reserve(self.bytes.len() - start + ends.len() * size_of::<&[u8]>());
        let data = self.bytes.split_off(start);
        let entry = |i: usize| &data[if i == 0 { 0 } else { ends[i - 1] }..ends[i]];
        let mut entries: Vec<&[u8]> = (0..ends.len()).map(entry).collect();
        let mut first_value = 0;
        if is_object {
            let mut members: Vec<(&[u8], &[u8])> =
                entries.as_chunks::<2>().0.iter().map(|[key, value]| (*key, *value)).collect();
            members.sort_by(|a, b| key_order(a.0, b.0));
            let last = |i: &usize| members.get(i + 1).is_none_or(|next| next.0 != members[*i].0);
            let unique: Vec<usize> = (0..members.len()).filter(last).collect();
            entries =
                unique.iter().map(|i| members[*i].0).chain(unique.iter().map(|i| members[*i].1)).collect();
            first_value = unique.len();
        }
        let height =
            entries[first_value..].iter().map(|value| JsonbRef(value).height()).max().unwrap_or(0) + 1;
        if height > MAX_HEIGHT {
            return Err(too_deep());
        }
        let size: usize = entries.iter().map(|entry| entry.len()).sum();
        if size > MAX_BYTES {
            let what = if is_object { "object" } else { "array" };
            let message =
                format!("total size of jsonb {what} elements exceeds the maximum of {MAX_BYTES} bytes");
            return Err(SqlError::new(SqlState::PROGRAM_LIMIT, message));
        }
        let is_wide = size.max(entries.len()) > usize::from(u16::MAX);
        self.bytes.push(if is_object { OBJECT } else { ARRAY } | if is_wide { WIDE } else { 0 });
        self.bytes.extend_from_slice(&height.to_le_bytes());
        let mut put = |number: usize| match is_wide {
            true => self.bytes.extend_from_slice(&(number as u32).to_le_bytes()),
            false => self.bytes.extend_from_slice(&(number as u16).to_le_bytes()),
        };
        put(entries.len());
        let mut end = 0;
        for entry in &entries {
            end += entry.len();
            put(end);
        }
        entries.iter().for_each(|entry| self.bytes.extend_from_slice(entry));
        self.finish_entry();
        Ok(())
    }

    /// Appends the key of the next value.
    pub fn put_key(&mut self, key: &str) {
        self.bytes.extend_from_slice(key.as_bytes());
        self.finish_entry();
    }

    pub fn put_null(&mut self) {
        self.bytes.push(NULL);
        self.finish_entry();
    }

    pub fn put_bool(&mut self, value: bool) {
        self.bytes.push(if value { TRUE } else { FALSE });
        self.finish_entry();
    }

    pub fn put_string(&mut self, text: &str) {
        self.bytes.push(STRING);
        self.bytes.extend_from_slice(text.as_bytes());
        self.finish_entry();
    }

    /// Appends a number. NaN and infinities become strings, because JSON cannot represent them.
    pub fn put_number(&mut self, value: &Numeric) {
        if put_number(value, &mut self.bytes).is_none() {
            let mut text = Vec::new();
            numeric::write_text(value, &mut text);
            self.bytes.push(STRING);
            self.bytes.extend_from_slice(&text);
        }
        self.finish_entry();
    }

    /// Copies a value from another document.
    pub fn put_node(&mut self, node: JsonbRef<'_>) {
        self.bytes.extend_from_slice(node.0);
        self.finish_entry();
    }

    /// Records the end offset of the entry just written to the innermost container.
    fn finish_entry(&mut self) {
        interrupt::checkpoint();
        if let Some(open) = self.open.last_mut() {
            open.ends.push(self.bytes.len() - open.start);
        }
    }

    /// Returns the document. Panics if it is incomplete.
    pub fn finish(self) -> Jsonb {
        assert!(self.open.is_empty() && self.bytes.len() > 1, "jsonb document is incomplete");
        Jsonb(self.bytes.into())
    }
}

impl JsonVisitor for JsonbBuilder {
    const UNESCAPES_STRINGS: bool = true;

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
        let value = numeric::parse(digits)?.expect("JSON number is valid numeric syntax");
        self.put_number(&value);
        Ok(())
    }

    fn literal(&mut self, value: Option<bool>) -> Result<()> {
        match value {
            Some(value) => self.put_bool(value),
            None => self.put_null(),
        }
        Ok(())
    }
}
