//! The types `pg_snapshot` and `txid_snapshot`, whose text form is `xmin:xmax:xip_list`, for
//! example `10:20:12,15`.

use std::fmt;

use crate::binary::wrong_format;
use crate::text::invalid_syntax;
use crate::text_type::{BinaryStrings, TextType, compare_bytes, unfolded};
use crate::{Datum, Result, SqlError, SqlState, TypeKind};

pub(crate) const FUNCTIONS: TextType = TextType {
    input: |text, kind| Ok(Datum::text(XidSnapshot::parse(text, kind)?.to_string())),
    receive: |input, _| Ok(Datum::text(XidSnapshot::read_binary(input)?.to_string())),
    send: |text, _, out| {
        if let Some(snapshot) = XidSnapshot::read(text) {
            snapshot.write_binary(out);
        }
    },
    binary_strings: BinaryStrings::None,
    compare: compare_bytes,
    fold: unfolded,
};

const MAX_XID: u64 = i64::MAX as u64;

/// A snapshot that defines which transaction IDs are visible.
#[derive(Debug)]
pub struct XidSnapshot {
    /// All lower transaction IDs had completed.
    pub xmin: u64,
    /// This and all higher transaction IDs had not started.
    pub xmax: u64,
    /// The transactions from `xmin` up to `xmax` that were in progress, in ascending order.
    pub in_progress: Vec<u64>,
}

impl XidSnapshot {
    /// Parses the text form.
    pub fn parse(input: &str, kind: TypeKind) -> Result<XidSnapshot> {
        XidSnapshot::read(input).ok_or_else(|| invalid_syntax(kind.name(), input))
    }

    fn read(input: &str) -> Option<XidSnapshot> {
        let mut parts = input.splitn(3, ':');
        let mut number = || parts.next()?.parse::<u64>().ok();
        let (xmin, xmax) = (number()?, number()?);
        let in_progress: Vec<u64> = match parts.next()? {
            "" => Vec::new(),
            list => list.split(',').map(|id| id.parse().ok()).collect::<Option<_>>()?,
        };
        XidSnapshot::new(xmin, xmax, in_progress)
    }

    /// Returns `None` if an ID is out of range or out of order. Removes duplicates.
    fn new(xmin: u64, xmax: u64, mut in_progress: Vec<u64>) -> Option<XidSnapshot> {
        let is_valid = (1..=xmax).contains(&xmin)
            && xmax <= MAX_XID
            && in_progress.is_sorted()
            && in_progress.iter().all(|id| (xmin..xmax).contains(id));
        in_progress.dedup();
        is_valid.then_some(XidSnapshot { xmin, xmax, in_progress })
    }

    /// Appends the binary form: the number of in-progress IDs, xmin, xmax and the IDs.
    pub fn write_binary(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&(self.in_progress.len() as i32).to_be_bytes());
        for id in [self.xmin, self.xmax].iter().chain(&self.in_progress) {
            out.extend_from_slice(&id.to_be_bytes());
        }
    }

    /// Parses the binary form. It must satisfy the same rules as the text form, because values are
    /// held as text.
    pub fn read_binary(input: &[u8]) -> Result<XidSnapshot> {
        let (count, rest) = input.split_first_chunk().ok_or_else(wrong_format)?;
        let (ids, remainder) = rest.as_chunks::<8>();
        let ids: Vec<u64> = ids.iter().copied().map(u64::from_be_bytes).collect();
        let [xmin, xmax, in_progress @ ..] = ids.as_slice() else { return Err(wrong_format()) };
        if !remainder.is_empty() || usize::try_from(i32::from_be_bytes(*count)) != Ok(in_progress.len()) {
            return Err(wrong_format());
        }
        XidSnapshot::new(*xmin, *xmax, in_progress.to_vec())
            .ok_or_else(|| SqlError::new(SqlState::INVALID_BINARY, "invalid external pg_snapshot data"))
    }

    /// Returns true if the transaction is visible in this snapshot.
    pub fn is_visible(&self, id: u64) -> bool {
        id < self.xmin || id < self.xmax && self.in_progress.binary_search(&id).is_err()
    }
}

impl fmt::Display for XidSnapshot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let in_progress: Vec<String> = self.in_progress.iter().map(u64::to_string).collect();
        write!(f, "{}:{}:{}", self.xmin, self.xmax, in_progress.join(","))
    }
}
