//! Log segment files. The first block of a segment is its header, and records follow.
//!
//! A file is either live (`log-…`, named by sequence number) or a spare (`log-spare-…`). A spare
//! becomes live through a rename, after its header and initial checkpoint record are synced. A live
//! segment without both is therefore corrupt. A segment that is no longer needed is renamed back to
//! a spare, and that rename is synced before the file is overwritten. A spare's contents do not
//! matter, because each reuse has a new salt.

use std::sync::Arc;

use cairn_kv::env::{Disk, DiskFile};
use cairn_kv::{Error, Result};

use super::record::{BLOCK, HEADER_BYTES, RecordHeader, le32, le64};

/// The log format that this binary writes, and the newest that it reads.
pub const LOG_FORMAT: u32 = 1;

const MAGIC: &[u8; 8] = b"CAIRNLOG";
const LIVE_PREFIX: &str = "log-";
const SPARE_PREFIX: &str = "log-spare-";

/// The cluster and store that a log or engine belongs to.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Identity {
    /// A random id, generated when the cluster is bootstrapped.
    pub cluster: [u8; 16],
    pub store: u64,
}

impl std::fmt::Display for Identity {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "store {} of cluster {:032x}", self.store, u128::from_be_bytes(self.cluster))
    }
}

impl std::fmt::Debug for Identity {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        std::fmt::Display::fmt(self, f)
    }
}

/// The first block of a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SegmentHeader {
    /// Position among the log's segments.
    pub sequence: u64,
    /// Seeds the record checksums. Each reuse of the file has a new salt.
    pub salt: u64,
    /// Number of the first record, which is the checkpoint.
    pub first_number: u64,
    pub identity: Identity,
}

impl SegmentHeader {
    /// Encodes the header block. The format version and its checksum have fixed positions at the
    /// start, so that any version of Cairn can detect a newer log.
    pub fn encode(&self) -> Vec<u8> {
        let mut block = Vec::with_capacity(BLOCK as usize);
        block.extend_from_slice(MAGIC);
        block.extend_from_slice(&LOG_FORMAT.to_le_bytes());
        block.extend_from_slice(&crc32c::crc32c(&block).to_le_bytes());
        block.extend_from_slice(&self.sequence.to_le_bytes());
        block.extend_from_slice(&self.salt.to_le_bytes());
        block.extend_from_slice(&self.first_number.to_le_bytes());
        block.extend_from_slice(&self.identity.cluster);
        block.extend_from_slice(&self.identity.store.to_le_bytes());
        block.extend_from_slice(&crc32c::crc32c(&block).to_le_bytes());
        block.resize(BLOCK as usize, 0);
        block
    }

    /// Reads and checks the header of the live segment `name`.
    pub fn read(file: &dyn DiskFile, name: &str) -> Result<SegmentHeader> {
        let corrupt = |what: &str| Error::Corruption(format!("log file {name}, offset 0: {what}"));
        let mut block = [0; 68];
        if read_full(file, 0, &mut block)? < block.len() || &block[..8] != MAGIC {
            return Err(corrupt("not a log segment"));
        }
        if le32(&block[12..]) != crc32c::crc32c(&block[..12]) {
            return Err(corrupt("segment header checksum mismatch"));
        }
        let format = le32(&block[8..]);
        if format > LOG_FORMAT {
            return Err(Error::NewerFormat { found: format, supported: LOG_FORMAT });
        }
        if le32(&block[64..]) != crc32c::crc32c(&block[..64]) {
            return Err(corrupt("segment header checksum mismatch"));
        }
        let header = SegmentHeader {
            sequence: le64(&block[16..]),
            salt: le64(&block[24..]),
            first_number: le64(&block[32..]),
            identity: Identity {
                cluster: block[40..56].try_into().expect("sixteen bytes"),
                store: le64(&block[56..]),
            },
        };
        if name != live_name(header.sequence) {
            return Err(corrupt(&format!("this is the segment {}, renamed", live_name(header.sequence))));
        }
        Ok(header)
    }
}

/// Returns the file name of a live segment.
pub fn live_name(sequence: u64) -> String {
    format!("{LIVE_PREFIX}{sequence:016x}")
}

/// Returns the file name of a spare segment.
pub fn spare_name(number: u64) -> String {
    format!("{SPARE_PREFIX}{number:016x}")
}

/// The log's files in a directory.
#[derive(Debug, Default)]
pub struct Listing {
    /// Sequence numbers of live segments, ascending.
    pub live: Vec<u64>,
    /// Numbers of spares, ascending.
    pub spares: Vec<u64>,
}

/// Lists the log's files and ignores all others.
pub fn list(disk: &dyn Disk) -> Result<Listing> {
    let mut listing = Listing::default();
    let number = |hex: &str| (hex.len() == 16).then(|| u64::from_str_radix(hex, 16).ok()).flatten();
    for name in disk.list()? {
        if let Some(spare) = name.strip_prefix(SPARE_PREFIX) {
            listing.spares.extend(number(spare));
        } else if let Some(live) = name.strip_prefix(LIVE_PREFIX) {
            listing.live.extend(number(live));
        }
    }
    listing.live.sort_unstable();
    listing.spares.sort_unstable();
    Ok(listing)
}

/// An open live segment.
#[derive(Clone)]
pub struct Segment {
    pub header: SegmentHeader,
    pub file: Arc<dyn DiskFile>,
    /// File size, rounded down to whole blocks.
    pub capacity: u64,
}

impl Segment {
    /// Opens the live segment `sequence` and checks its header.
    pub fn open(disk: &dyn Disk, sequence: u64) -> Result<Segment> {
        let name = live_name(sequence);
        let file = disk.open(&name, false)?;
        let header = SegmentHeader::read(&*file, &name)?;
        let capacity = file.len()? / BLOCK * BLOCK;
        Ok(Segment { header, file, capacity })
    }

    pub fn name(&self) -> String {
        live_name(self.header.sequence)
    }

    /// Reads the record at `offset` into `body`. The inner error says why there is no valid record,
    /// and includes the header if that was valid. In that case `body` holds whatever was read.
    pub fn read_record(
        &self,
        offset: u64,
        body: &mut Vec<u8>,
    ) -> Result<Result<RecordHeader, InvalidRecord>> {
        body.clear();
        let header = match self.read_header(offset)? {
            Ok(header) => header,
            Err(reason) => return Ok(Err(InvalidRecord { reason, header: None })),
        };
        let invalid = |reason| Ok(Err(InvalidRecord { reason, header: Some(header) }));
        if offset + header.padded_len() > self.capacity {
            return invalid("record reaches beyond the file");
        }
        body.resize(header.body_len as usize, 0);
        let read = read_full(&*self.file, offset + HEADER_BYTES as u64, body)?;
        if read < body.len() || !header.body_is_valid(body, self.header.salt) {
            return invalid("record checksum mismatch");
        }
        Ok(Ok(header))
    }

    /// Reads the record header at `offset`. The inner error says why there is none.
    pub fn read_header(&self, offset: u64) -> Result<Result<RecordHeader, &'static str>> {
        if offset + BLOCK > self.capacity {
            return Ok(Err("end of file"));
        }
        let mut header = [0; HEADER_BYTES];
        let read = read_full(&*self.file, offset, &mut header)?;
        Ok(RecordHeader::decode(&header[..read], self.header.salt))
    }

    /// Returns the offset and number of the first valid record header after `offset` whose number
    /// is at least `min_number`. A record is written only after its predecessor is synced, so such
    /// a header proves that the earlier records were once durable.
    pub fn find_later(&self, offset: u64, min_number: u64) -> Result<Option<(u64, u64)>> {
        const CHUNK: u64 = 1 << 20;
        let mut chunk = vec![0; CHUNK as usize];
        let mut start = offset + BLOCK;
        while start < self.capacity {
            let read = read_full(&*self.file, start, &mut chunk)?;
            for at in (0..read).step_by(BLOCK as usize) {
                match RecordHeader::decode(&chunk[at..read], self.header.salt) {
                    Ok(header) if header.number >= min_number => {
                        return Ok(Some((start + at as u64, header.number)));
                    }
                    _ => {}
                }
            }
            if (read as u64) < CHUNK {
                break;
            }
            start += CHUNK;
        }
        Ok(None)
    }
}

/// Why there is no valid record at an offset.
#[derive(Clone, Copy, Debug)]
pub struct InvalidRecord {
    pub reason: &'static str,
    /// The header, if it was valid.
    pub header: Option<RecordHeader>,
}

/// Reads until `buf` is full or the file ends. Returns the number of bytes read.
pub(crate) fn read_full(file: &dyn DiskFile, offset: u64, buf: &mut [u8]) -> Result<usize> {
    let mut filled = 0;
    while filled < buf.len() {
        match file.read_at(offset + filled as u64, &mut buf[filled..])? {
            0 => break,
            read => filled += read,
        }
    }
    Ok(filled)
}
