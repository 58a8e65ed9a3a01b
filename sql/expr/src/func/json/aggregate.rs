//! The accumulator of `json_agg`, `json_object_agg` and their `jsonb` counterparts.

use std::collections::BTreeSet;

use cairn_sql_types::batch::Column;
use cairn_sql_types::jsonb::{Jsonb, JsonbBuilder};
use cairn_sql_types::{Datum, Repr, Result, SqlError, SqlState, Type, TypeKind, interrupt};

use super::build::{append_jsonb, to_object_key, write_json};
use super::constructor::duplicate_key;
use crate::EvalContext;
use crate::func::aggregate::{Accumulator, Aggregate, malformed_state};

/// Line break that `json_agg` writes before each array or composite element except the first, as
/// PostgreSQL does.
const LINE_BREAK: &str = "\n ";

/// Collects the encoded inputs of each group and assembles them in `finish`.
pub struct JsonAgg {
    /// The result is an object, and each state alternates between keys and values.
    is_object: bool,
    /// The result is `jsonb` instead of `json`.
    is_jsonb: bool,
    /// The `_strict` variants omit NULL values. The state keeps them, because their keys count as
    /// duplicates.
    is_strict: bool,
    /// The `_unique` variants reject duplicate keys.
    is_unique: bool,
    states: Vec<Option<Vec<Datum>>>,
}

impl JsonAgg {
    pub fn new(is_object: bool, function: &Aggregate) -> JsonAgg {
        JsonAgg {
            is_object,
            is_jsonb: function.result == TypeKind::Jsonb,
            is_strict: function.name.ends_with("_strict"),
            is_unique: function.name.contains("_unique"),
            states: Vec::new(),
        }
    }

    /// Encodes one input value as it will appear in the result.
    fn encode_value(&self, value: &Datum, ty: Type, context: &EvalContext) -> Result<Datum> {
        if self.is_strict && value.is_null() {
            return Ok(Datum::Null);
        }
        if self.is_jsonb {
            let mut builder = JsonbBuilder::default();
            append_jsonb(value, ty, context, &mut builder)?;
            return Ok(Datum::Jsonb(builder.finish()));
        }
        let is_structured = !value.is_null() && matches!(ty.kind.repr(), Repr::Array | Repr::Record);
        let mut out =
            if is_structured && !self.is_object { LINE_BREAK.as_bytes().to_vec() } else { Vec::new() };
        write_json(value, ty, false, context, &mut out);
        Ok(Datum::text(String::from_utf8(out).expect("JSON is UTF-8")))
    }
}

impl Accumulator for JsonAgg {
    fn resize(&mut self, groups: usize) {
        self.states.resize(groups.max(self.states.len()), None);
    }

    fn update(&mut self, context: &EvalContext, args: &[&Column], groups: &[u32]) -> Result<()> {
        let types: Vec<Type> = args.iter().map(|arg| Type::new(arg.kind())).collect();
        for (i, group) in groups.iter().enumerate() {
            interrupt::checkpoint();
            let group = *group as usize;
            let mut parts = Vec::with_capacity(2);
            if self.is_object {
                let Some(key) = to_object_key(&args[0].get(i), types[0], context)? else {
                    return Err(match self.is_jsonb {
                        true => {
                            SqlError::new(SqlState::INVALID_PARAMETER_VALUE, "field name must not be null")
                        }
                        false => SqlError::new(SqlState(*b"22004"), "null value not allowed for object key"),
                    });
                };
                parts.push(Datum::Text(key));
            }
            let last = args.len() - 1;
            parts.push(self.encode_value(&args[last].get(i), types[last], context)?);
            self.states[group].get_or_insert_default().extend(parts);
        }
        Ok(())
    }

    fn partial_state(&self, group: usize) -> Datum {
        self.states[group].as_ref().map_or(Datum::Null, |parts| Datum::array(TypeKind::Text, parts.clone()))
    }

    fn merge(&mut self, group: usize, partial: &Datum) -> Result<()> {
        match partial {
            Datum::Null => {}
            Datum::Array(parts) => self.states[group].get_or_insert_default().extend_from_slice(&parts.items),
            _ => return Err(malformed_state()),
        }
        Ok(())
    }

    fn finish(&self, group: usize) -> Result<Datum> {
        let Some(parts) = &self.states[group] else { return Ok(Datum::Null) };
        if self.is_unique {
            let mut seen = BTreeSet::new();
            if let Some(key) = parts.iter().step_by(2).map(Datum::as_str).find(|key| !seen.insert(*key)) {
                return Err(duplicate_key(key.filter(|_| !self.is_jsonb)));
            }
        }
        let entries = parts.chunks(if self.is_object { 2 } else { 1 });
        let parts = entries.filter(|entry| !entry.iter().any(Datum::is_null)).flatten();
        if self.is_jsonb {
            return build_jsonb(parts, self.is_object).map(Datum::Jsonb);
        }
        let mut out = String::from(if self.is_object { "{ " } else { "[" });
        for (i, part) in parts.enumerate() {
            interrupt::checkpoint();
            let text = part.as_str().ok_or_else(malformed_state)?;
            let is_first = i == 0 && !self.is_object;
            let text = if is_first { text.strip_prefix(LINE_BREAK).unwrap_or(text) } else { text };
            let is_key = self.is_object && i % 2 == 0;
            out.push_str(match (i, self.is_object && !is_key) {
                (0, _) => "",
                (_, true) => " : ",
                (_, false) => ", ",
            });
            if is_key {
                let mut quoted = Vec::new();
                cairn_sql_types::json::write_string(text, &mut quoted);
                out.push_str(std::str::from_utf8(&quoted).expect("JSON is UTF-8"));
            } else {
                out.push_str(text);
            }
        }
        out.push_str(if self.is_object { " }" } else { "]" });
        Ok(Datum::text(out))
    }

    fn memory(&self) -> usize {
        let part = |part: &Datum| 24 + part.heap_size();
        self.states.iter().flatten().map(|parts| 24 + parts.iter().map(part).sum::<usize>()).sum()
    }
}

fn build_jsonb<'a>(parts: impl Iterator<Item = &'a Datum>, is_object: bool) -> Result<Jsonb> {
    let mut builder = JsonbBuilder::default();
    if is_object {
        builder.begin_object()
    } else {
        builder.begin_array()
    }
    for part in parts {
        interrupt::checkpoint();
        match part {
            Datum::Text(key) => builder.put_key(key),
            Datum::Jsonb(value) => builder.put_node(value.root()),
            _ => return Err(malformed_state()),
        }
    }
    builder.close()?;
    Ok(builder.finish())
}
