//! Well-known binary (WKB), and its extended form (EWKB), which can have an SRID.

use crate::{Coord, Error, Feature, Kind, Result, Shape, checkpoint};

const HAS_SRID: u32 = 0x2000_0000;
const HAS_Z_OR_M: u32 = 0xc000_0000;
const WRONG_SIZE: Error = Error::Malformed("WKB structure does not match expected size");

/// Both coordinates of an empty point. Stored values must not depend on the platform's NaN.
const EMPTY: f64 = f64::from_bits(0x7ff8 << 48);

const HEX_DIGITS: &[u8; 16] = b"0123456789ABCDEF";

/// Parses WKB or EWKB. The caller must [check](Shape::check) the result if the input is untrusted.
pub fn read(bytes: &[u8]) -> Result<Feature> {
    let mut reader = Reader { bytes, is_big_endian: false };
    let feature = reader.feature(0)?;
    if reader.bytes.is_empty() { Ok(feature) } else { Err(WRONG_SIZE) }
}

/// Returns EWKB, which is also WKB if `srid` is 0.
pub fn write(shape: &Shape, srid: i32, is_big_endian: bool) -> Vec<u8> {
    let mut writer = Writer { bytes: Vec::with_capacity(32), is_big_endian };
    writer.shape(shape, srid);
    writer.bytes
}

pub fn to_hex(bytes: &[u8]) -> String {
    let digits =
        bytes.iter().flat_map(|byte| [byte >> 4, byte & 15].map(|half| HEX_DIGITS[usize::from(half)]));
    String::from_utf8(digits.collect()).expect("the digits are ASCII")
}

/// Decodes pairs of hexadecimal digits. Other characters give arbitrary bytes.
pub fn from_hex(text: &str) -> Vec<u8> {
    hex_bytes(text).collect()
}

/// Combines [`from_hex`] and [`read`]. For a point, it allocates nothing.
pub fn read_hex(text: &str) -> Result<Feature> {
    let mut buffer = [0; 128];
    let Some(bytes) = buffer.get_mut(..text.len() / 2) else { return read(&from_hex(text)) };
    bytes.iter_mut().zip(hex_bytes(text)).for_each(|(slot, byte)| *slot = byte);
    read(bytes)
}

fn hex_bytes(text: &str) -> impl Iterator<Item = u8> {
    let value = |digit: u8| (digit & 15) + 9 * (digit >> 6);
    text.as_bytes().as_chunks().0.iter().map(move |&[high, low]| value(high) << 4 | value(low))
}

struct Reader<'a> {
    bytes: &'a [u8],
    is_big_endian: bool,
}

impl Reader<'_> {
    fn feature(&mut self, depth: usize) -> Result<Feature> {
        self.is_big_endian = match self.take()? {
            [order @ (0 | 1)] => order == 0,
            _ => return Err(Error::Malformed("invalid byte order in WKB")),
        };
        let code = u32::from_le_bytes(self.take()?);
        let srid = if code & HAS_SRID == 0 { 0 } else { i32::from_le_bytes(self.take()?) };
        let shape = match (Kind::from_code(code & !HAS_SRID), code & 0x0fff_ffff) {
            (Some(Kind::Point), _) => {
                Shape::Point(Some(self.coord()?).filter(|p| !(p.x.is_nan() && p.y.is_nan())))
            }
            (Some(Kind::LineString), _) => Shape::Line(self.list(Self::coord)?),
            (Some(Kind::Polygon), _) => Shape::Polygon(self.list(|reader| reader.list(Self::coord))?),
            (Some(kind), _) => Shape::Collection(
                kind,
                self.list(|reader| Ok(reader.feature(Shape::member_depth(depth)?)?.shape))?,
            ),
            (None, 1..=7) if code & HAS_Z_OR_M != 0 => return Err(Error::third_dimension()),
            (None, 1001..=3017) => return Err(Error::third_dimension()),
            (None, 8..=17) => return Err(Error::Unsupported("a curve or surface geometry".into())),
            (None, _) => return Err(Error::Malformed("unknown WKB type")),
        };
        Ok(Feature { srid, shape })
    }

    fn list<T>(&mut self, item: impl Fn(&mut Self) -> Result<T>) -> Result<Vec<T>> {
        checkpoint();
        let count = u32::from_le_bytes(self.take()?) as usize;
        // The count is not to be trusted.
        let mut items = Vec::with_capacity(count.min(1024));
        for _ in 0..count {
            items.push(item(self)?);
        }
        Ok(items)
    }

    fn coord(&mut self) -> Result<Coord> {
        Ok(Coord { x: f64::from_le_bytes(self.take()?), y: f64::from_le_bytes(self.take()?) })
    }

    /// Returns the next number in little-endian order.
    fn take<const N: usize>(&mut self) -> Result<[u8; N]> {
        let Some((&(mut number), rest)) = self.bytes.split_first_chunk::<N>() else { return Err(WRONG_SIZE) };
        self.bytes = rest;
        if self.is_big_endian {
            number.reverse();
        }
        Ok(number)
    }
}

struct Writer {
    bytes: Vec<u8>,
    is_big_endian: bool,
}

impl Writer {
    fn shape(&mut self, shape: &Shape, srid: i32) {
        checkpoint();
        self.bytes.push((!self.is_big_endian).into());
        self.word(shape.kind() as u32 | if srid == 0 { 0 } else { HAS_SRID });
        if srid != 0 {
            self.word(srid as u32);
        }
        match shape {
            Shape::Point(point) => self.coord(point.unwrap_or(Coord { x: EMPTY, y: EMPTY })),
            Shape::Line(path) => self.path(path),
            Shape::Polygon(rings) => {
                self.word(rings.len() as u32);
                rings.iter().for_each(|ring| self.path(ring));
            }
            Shape::Collection(_, members) => {
                self.word(members.len() as u32);
                members.iter().for_each(|member| self.shape(member, 0));
            }
        }
    }

    fn path(&mut self, path: &[Coord]) {
        self.word(path.len() as u32);
        path.iter().for_each(|point| self.coord(*point));
    }

    fn coord(&mut self, point: Coord) {
        for number in [point.x, point.y] {
            self.bytes.extend(if self.is_big_endian { number.to_be_bytes() } else { number.to_le_bytes() });
        }
    }

    fn word(&mut self, word: u32) {
        self.bytes.extend(if self.is_big_endian { word.to_be_bytes() } else { word.to_le_bytes() });
    }
}
