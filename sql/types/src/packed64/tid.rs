//! The `tid` type: a 32-bit block number above a 16-bit offset, written as `(block,offset)`.

use crate::text::BLANKS;

pub(super) fn write(tid: u64, out: &mut Vec<u8>) {
    out.extend_from_slice(format!("({},{})", tid >> 16, tid as u16).as_bytes());
}

/// Like PostgreSQL, ignores the text around the parentheses. DuckDB sends quotes there.
pub(super) fn parse(input: &str) -> Option<u64> {
    let (before, rest) = input.split_once('(')?;
    let (block, offset) = rest.split_once(')').filter(|_| !before.contains([',', ')']))?.0.split_once(',')?;
    let (block, offset) = (block.trim_start_matches(BLANKS), offset.trim_start_matches(BLANKS));
    let block = block.parse::<i64>().ok().filter(|block| (-0x8000_0000..=0xffff_ffff).contains(block))?;
    Some(u64::from(block as u32) << 16 | u64::from(offset.parse::<u16>().ok()?))
}
