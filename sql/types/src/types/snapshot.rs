//! Snapshots of transactions' ids, as `pg_snapshot` and `txid_snapshot` hold them: `10:20:12,15`.

use std::fmt;

use super::TypeKind;
use super::text::invalid_syntax;
use crate::Result;

/// The greatest number of a transaction.
const MOST: u64 = i64::MAX as u64;

/// What a snapshot sees of transactions by their ids.
#[derive(Debug)]
pub struct Snapshot {
    /// All below it were over.
    pub least: u64,
    /// None from it on had begun.
    pub end: u64,
    /// Those between that were under way, in order.
    pub open: Vec<u64>,
}

impl Snapshot {
    /// Reads the text form.
    pub fn parse(input: &str, kind: TypeKind) -> Result<Snapshot> {
        Snapshot::read(input).ok_or_else(|| invalid_syntax(kind.name(), input))
    }

    fn read(input: &str) -> Option<Snapshot> {
        let mut parts = input.splitn(3, ':');
        let mut number = || parts.next()?.parse::<u64>().ok().filter(|id| (1..=MOST).contains(id));
        let (least, end) = (number()?, number()?);
        let mut open: Vec<u64> = match parts.next()? {
            "" => Vec::new(),
            list => list.split(',').map(|id| id.parse().ok()).collect::<Option<_>>()?,
        };
        let fits = least <= end && open.is_sorted() && open.iter().all(|id| (least..end).contains(id));
        open.dedup();
        fits.then_some(Snapshot { least, end, open })
    }

    /// Appends the binary form: the count of those under way, the bounds, and those.
    pub fn write_binary(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&(self.open.len() as i32).to_be_bytes());
        for id in [self.least, self.end].iter().chain(&self.open) {
            out.extend_from_slice(&id.to_be_bytes());
        }
    }

    /// Reads the binary form. `None`: it is malformed.
    pub fn read_binary(input: &[u8]) -> Option<Snapshot> {
        let (count, rest) = input.split_first_chunk()?;
        let count = usize::try_from(i32::from_be_bytes(*count)).ok()?;
        let ids: Vec<u64> =
            rest.chunks_exact(8).map(|id| u64::from_be_bytes(id.try_into().expect("eight bytes"))).collect();
        let [least, end, open @ ..] = ids.as_slice() else { return None };
        let is_whole = rest.len() == ids.len() * 8 && open.len() == count;
        is_whole.then(|| Snapshot { least: *least, end: *end, open: open.to_vec() })
    }

    /// Whether what a transaction did is seen.
    pub fn sees(&self, id: u64) -> bool {
        id < self.least || id < self.end && self.open.binary_search(&id).is_err()
    }
}

impl fmt::Display for Snapshot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let open: Vec<String> = self.open.iter().map(u64::to_string).collect();
        write!(f, "{}:{}:{}", self.least, self.end, open.join(","))
    }
}
