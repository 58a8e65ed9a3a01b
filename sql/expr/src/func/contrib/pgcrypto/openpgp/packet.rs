//! Splits and joins OpenPGP packets, within the memory limit of the statement.

use std::io::Read;

use cairn_sql_types::text::MAX_TEXT_BYTES;
use cairn_sql_types::{Result, interrupt};
use pgp::composed::PacketBodyReader;
use pgp::packet::PacketHeader;
use pgp::ser::Serialize;
use pgp::types::Tag;

use super::corrupt;

/// Number of bytes between two checks for cancellation. It is a multiple of every block size.
pub(super) const CHUNK_BYTES: usize = 1 << 16;

/// Maximum number of packets in a message or key.
const MAX_PACKETS: usize = 10_000;

/// The tag and body of a packet.
pub(super) type Packet = (Tag, Vec<u8>);

pub(super) fn read_all(mut input: &[u8]) -> Result<Vec<Packet>> {
    let mut packets = Vec::new();
    while !input.is_empty() {
        if packets.len() == MAX_PACKETS {
            return Err(corrupt(()));
        }
        let header = PacketHeader::try_from_reader(&mut input).map_err(corrupt)?;
        let mut body = PacketBodyReader::new(header, &mut input).map_err(corrupt)?;
        packets.push((header.tag(), read_to_end(&mut body).map_err(corrupt)?));
    }
    Ok(packets)
}

/// Returns a packet whose body is `prefix` followed by `data`.
pub(super) fn write(tag: Tag, prefix: &[u8], data: &[u8]) -> Result<Vec<u8>> {
    interrupt::reserve(data.len());
    let length = u32::try_from(prefix.len() + data.len()).map_err(corrupt)?;
    let header = PacketHeader::new_fixed(tag, length).to_bytes().map_err(corrupt)?;
    Ok([&header[..], prefix, data].concat())
}

/// Reads a source whose length is unknown. Compressed data can expand 1,000 times.
pub(super) fn read_to_end(source: &mut dyn Read) -> std::io::Result<Vec<u8>> {
    let mut output = Vec::new();
    while Read::take(&mut *source, CHUNK_BYTES as u64).read_to_end(&mut output)? > 0 {
        if output.len() > MAX_TEXT_BYTES {
            return Err(std::io::ErrorKind::InvalidData.into());
        }
        interrupt::reserve(output.len());
    }
    Ok(output)
}
