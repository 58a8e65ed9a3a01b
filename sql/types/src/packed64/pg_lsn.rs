//! The `pg_lsn` type: a log position, written as two 32-bit hexadecimal numbers: `0/16AE7F8`.

pub(super) fn write(lsn: u64, out: &mut Vec<u8>) {
    out.extend_from_slice(format!("{:X}/{:X}", lsn >> 32, lsn as u32).as_bytes());
}

pub(super) fn parse(input: &str) -> Option<u64> {
    let (high, low) = input.split_once('/')?;
    let part = |text: &str| {
        let fits = (1..=8).contains(&text.len()) && text.bytes().all(|b| b.is_ascii_hexdigit());
        fits.then(|| u64::from_str_radix(text, 16).ok()).flatten()
    };
    Some(part(high)? << 32 | part(low)?)
}
