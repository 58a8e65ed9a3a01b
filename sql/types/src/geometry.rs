//! Input and output of the geometric types, after PostgreSQL's `geo_ops.c`.
//!
//! Every value is a flat list of `f64`. The type determines the layout:
//!
//! | type | numbers |
//! |---|---|
//! | point | x, y |
//! | lseg | both endpoints |
//! | box | the upper right corner, then the lower left corner |
//! | line | A, B, C of Ax + By + C = 0 |
//! | circle | the center, then the radius |
//! | polygon | the vertices |
//! | path | 1 if closed or 0 if open, then the points |

use std::sync::Arc;

use crate::text::{BLANKS, invalid_syntax};
use crate::{Datum, Result, SqlError, SqlState, TypeKind, builtin, float, interrupt};

/// Tolerance for comparing coordinates.
pub const EPSILON: f64 = 1e-6;

pub fn datum(numbers: impl Into<Arc<[f64]>>) -> Datum {
    Datum::Geometry(numbers.into())
}

/// Appends the text form.
pub fn write(numbers: &[f64], kind: TypeKind, digits: i32, out: &mut Vec<u8>) {
    let (open, close, points) = match kind {
        builtin::Point => return write_points(numbers, digits, out),
        builtin::Lseg => ("[", "]", numbers),
        builtin::Box => ("", "", numbers),
        builtin::Path if numbers[0] == 0.0 => ("[", "]", &numbers[1..]),
        builtin::Path => ("(", ")", &numbers[1..]),
        builtin::Line | builtin::Circle => {
            let is_line = kind == builtin::Line;
            out.push(if is_line { b'{' } else { b'<' });
            if is_line {
                float::write_f64(numbers[0], digits, out);
                out.push(b',');
                float::write_f64(numbers[1], digits, out);
            } else {
                write_points(&numbers[..2], digits, out);
            }
            out.push(b',');
            float::write_f64(numbers[2], digits, out);
            return out.push(if is_line { b'}' } else { b'>' });
        }
        _ => ("(", ")", numbers),
    };
    out.extend_from_slice(open.as_bytes());
    write_points(points, digits, out);
    out.extend_from_slice(close.as_bytes());
}

fn write_points(numbers: &[f64], digits: i32, out: &mut Vec<u8>) {
    for (i, point) in numbers.chunks_exact(2).enumerate() {
        interrupt::checkpoint();
        out.extend_from_slice(if i > 0 { b",(" } else { b"(" });
        float::write_f64(point[0], digits, out);
        out.push(b',');
        float::write_f64(point[1], digits, out);
        out.push(b')');
    }
}

/// Parses the text form.
pub fn parse(input: &str, kind: TypeKind) -> Result<Datum> {
    let mut reader = GeometryParser { rest: input.trim_start_matches(BLANKS), input, kind };
    let numbers = match kind {
        builtin::Point => reader.point()?.to_vec(),
        builtin::Lseg => reader.points(2, true)?.1,
        builtin::Box => {
            let (_, corners) = reader.points(2, false)?;
            box_from_corners([corners[0], corners[1]], [corners[2], corners[3]]).to_vec()
        }
        builtin::Polygon => {
            let count = reader.count_points()?;
            reader.points(count, false)?.1
        }
        builtin::Path => {
            let count = reader.count_points()?;
            // The whole list may be enclosed in an extra pair of parentheses.
            let is_wrapped = reader.rest.starts_with('(') && reader.rest.rfind('(') == Some(0);
            if is_wrapped {
                reader.eat('(');
            }
            let (is_open, points) = reader.points(count, true)?;
            if is_wrapped && !reader.eat(')') {
                return Err(reader.invalid());
            }
            let mut numbers = vec![if is_open { 0.0 } else { 1.0 }];
            numbers.extend(points);
            numbers
        }
        builtin::Circle => reader.circle()?,
        _ => reader.line()?,
    };
    if reader.rest.is_empty() { Ok(datum(numbers)) } else { Err(reader.invalid()) }
}

/// Returns the box spanned by two opposite corners, with the upper right corner first.
pub fn box_from_corners(a: [f64; 2], b: [f64; 2]) -> [f64; 4] {
    let order = |a: f64, b: f64| if a > b { (a, b) } else { (b, a) };
    let ((right, left), (top, bottom)) = (order(a[0], b[0]), order(a[1], b[1]));
    [right, top, left, bottom]
}

/// Returns the coefficients of the line through `point` with the given slope.
pub fn line_through(point: [f64; 2], slope: f64) -> [f64; 3] {
    let [x, y] = point;
    if slope.is_infinite() {
        [-1.0, 0.0, x]
    } else if slope == 0.0 {
        [0.0, -1.0, y]
    } else {
        let c = y - slope * x;
        // Normalize -0.0 to 0.0.
        [slope, -1.0, if c == 0.0 { 0.0 } else { c }]
    }
}

/// Returns the slope of the line through two points. A vertical line has infinite slope.
pub fn slope(a: [f64; 2], b: [f64; 2]) -> f64 {
    if approx_eq(a[0], b[0]) {
        f64::INFINITY
    } else if approx_eq(a[1], b[1]) {
        0.0
    } else {
        (a[1] - b[1]) / (a[0] - b[0])
    }
}

/// Returns true if two coordinates differ by at most [`EPSILON`], or are both NaN.
pub fn approx_eq(a: f64, b: f64) -> bool {
    a == b || (a - b).abs() <= EPSILON || a.is_nan() && b.is_nan()
}

struct GeometryParser<'a> {
    rest: &'a str,
    input: &'a str,
    kind: TypeKind,
}

impl GeometryParser<'_> {
    fn invalid(&self) -> SqlError {
        invalid_syntax(self.kind.name(), self.input)
    }

    /// Consumes `sign` and any whitespace after it. Returns false if it is not the next character.
    fn eat(&mut self, sign: char) -> bool {
        match self.rest.strip_prefix(sign) {
            Some(rest) => {
                self.rest = rest.trim_start_matches(BLANKS);
                true
            }
            None => false,
        }
    }

    fn number(&mut self) -> Result<f64> {
        let is_number_char = |c: char| c.is_ascii_alphanumeric() || matches!(c, '+' | '-' | '.');
        let end = self.rest.find(|c: char| !is_number_char(c)).unwrap_or(self.rest.len());
        let (number, rest) = self.rest.split_at(end);
        let value = float::parse_f64(number).map_err(|error| match error.state() {
            SqlState::INVALID_TEXT => self.invalid(),
            _ => error,
        })?;
        self.rest = rest.trim_start_matches(BLANKS);
        Ok(value)
    }

    fn point(&mut self) -> Result<[f64; 2]> {
        let in_parentheses = self.eat('(');
        let x = self.number()?;
        if !self.eat(',') {
            return Err(self.invalid());
        }
        let y = self.number()?;
        if in_parentheses && !self.eat(')') {
            return Err(self.invalid());
        }
        Ok([x, y])
    }

    /// Computes the number of points from the number of commas.
    fn count_points(&self) -> Result<usize> {
        let commas = self.rest.matches(',').count();
        if commas % 2 == 1 { Ok(commas.div_ceil(2)) } else { Err(self.invalid()) }
    }

    /// Parses `count` points, optionally enclosed in parentheses or in brackets. Brackets denote an
    /// open path, which the returned flag reports.
    fn points(&mut self, count: usize, may_be_open: bool) -> Result<(bool, Vec<f64>)> {
        let is_open = self.rest.starts_with('[');
        let wrapped = if is_open {
            if !may_be_open {
                return Err(self.invalid());
            }
            self.eat('[')
        } else {
            let inner = self.rest.strip_prefix('(').map(|inner| inner.trim_start_matches(BLANKS));
            let is_wrapped = inner.is_some_and(|inner| inner.starts_with('(') || !inner.contains('('));
            is_wrapped && self.eat('(')
        };
        let mut numbers = Vec::with_capacity(count * 2);
        for _ in 0..count {
            numbers.extend(self.point()?);
            self.eat(',');
        }
        if wrapped && !(self.eat(')') || is_open && self.eat(']')) {
            return Err(self.invalid());
        }
        Ok((is_open, numbers))
    }

    fn circle(&mut self) -> Result<Vec<f64>> {
        let is_angled = self.eat('<');
        let is_wrapped = !is_angled
            && self
                .rest
                .strip_prefix('(')
                .is_some_and(|inner| inner.trim_start_matches(BLANKS).starts_with('('))
            && self.eat('(');
        let [x, y] = self.point()?;
        self.eat(',');
        let radius = self.number()?;
        if radius < 0.0 || (is_angled || is_wrapped) && !(self.eat(')') || is_angled && self.eat('>')) {
            return Err(self.invalid());
        }
        Ok(vec![x, y, radius])
    }

    fn line(&mut self) -> Result<Vec<f64>> {
        let invalid_line =
            |what| SqlError::new(SqlState::INVALID_TEXT, format!("invalid line specification: {what}"));
        if !self.eat('{') {
            let (_, ends) = self.points(2, true)?;
            let (a, b) = ([ends[0], ends[1]], [ends[2], ends[3]]);
            if approx_eq(a[0], b[0]) && approx_eq(a[1], b[1]) {
                return Err(invalid_line("must be two distinct points"));
            }
            return Ok(line_through(a, slope(a, b)).to_vec());
        }
        let a = self.number()?;
        let b = if self.eat(',') { self.number()? } else { return Err(self.invalid()) };
        let c = if self.eat(',') { self.number()? } else { return Err(self.invalid()) };
        if !self.eat('}') {
            return Err(self.invalid());
        }
        if approx_eq(a, 0.0) && approx_eq(b, 0.0) {
            return Err(invalid_line("A and B cannot both be zero"));
        }
        Ok(vec![a, b, c])
    }
}

/// Appends the binary form. For paths and polygons, the point count precedes the coordinates.
pub fn write_binary(numbers: &[f64], kind: TypeKind, out: &mut Vec<u8>) {
    let points = match kind {
        builtin::Path => {
            out.push(u8::from(numbers[0] != 0.0));
            &numbers[1..]
        }
        _ => numbers,
    };
    if matches!(kind, builtin::Path | builtin::Polygon) {
        out.extend_from_slice(&(points.len() as i32 / 2).to_be_bytes());
    }
    points.iter().for_each(|number| out.extend_from_slice(&number.to_be_bytes()));
}

/// Parses the binary form. Returns `None` if it is malformed.
pub fn read_binary(input: &[u8], kind: TypeKind) -> Option<Datum> {
    let mut rest = input;
    let mut numbers = Vec::new();
    if kind == builtin::Path {
        numbers.push(f64::from(*rest.first()?));
        rest = &rest[1..];
    }
    let count = match kind {
        builtin::Point => 2,
        builtin::Lseg | builtin::Box => 4,
        builtin::Line | builtin::Circle => 3,
        _ => {
            let (count, tail) = rest.split_first_chunk()?;
            rest = tail;
            usize::try_from(i32::from_be_bytes(*count)).ok().filter(|count| *count > 0)?.checked_mul(2)?
        }
    };
    if rest.len() != count.checked_mul(8)? {
        return None;
    }
    numbers.extend(
        rest.chunks_exact(8).map(|bytes| f64::from_be_bytes(bytes.try_into().expect("chunk has 8 bytes"))),
    );
    if kind == builtin::Box {
        let [a, b, c, d] = numbers[..] else { return None };
        return Some(datum(box_from_corners([a, b], [c, d])));
    }
    Some(datum(numbers))
}
