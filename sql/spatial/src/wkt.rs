//! Parses well-known text (WKT). [`crate::text`] prints it.

use crate::{Coord, Error, Feature, Kind, Result, Shape, checkpoint, wkb};

const SYNTAX: Error = Error::Malformed("parse error - invalid geometry");

/// Parses WKT or hexadecimal EWKB, after an optional `SRID=n;`. The caller must
/// [check](Shape::check) the result.
pub fn read(text: &str) -> Result<Feature> {
    let mut parser = Parser(text);
    let mut srid = None;
    if parser.eat("SRID=") {
        srid = Some(parser.token().parse().map_err(|_| SYNTAX)?);
        parser.expect(";")?;
    }
    let rest = parser.0;
    if rest.starts_with('0') && rest.len().is_multiple_of(2) && rest.bytes().all(|b| b.is_ascii_hexdigit()) {
        let feature = wkb::read_hex(rest)?;
        return Ok(Feature { srid: srid.unwrap_or(feature.srid), ..feature });
    }
    let shape = parser.tagged(0)?;
    if parser.0.trim_ascii().is_empty() {
        Ok(Feature { srid: srid.unwrap_or(0), shape })
    } else {
        Err(SYNTAX)
    }
}

/// Holds the rest of the input.
struct Parser<'a>(&'a str);

impl<'a> Parser<'a> {
    fn tagged(&mut self, depth: usize) -> Result<Shape> {
        let kind = Kind::from_name(self.token())?.ok_or(SYNTAX)?;
        if self.eat("Z") || self.eat("M") {
            return Err(Error::third_dimension());
        }
        self.body(kind, depth)
    }

    fn body(&mut self, kind: Kind, depth: usize) -> Result<Shape> {
        Ok(match kind {
            _ if self.eat("EMPTY") => Shape::empty(kind),
            Kind::Point => match self.list(Self::coord)?[..] {
                [point] => Shape::point(point),
                _ => return Err(SYNTAX),
            },
            Kind::LineString => Shape::Line(self.list(Self::coord)?),
            Kind::Polygon => Shape::Polygon(self.list(|parser| parser.list(Self::coord))?),
            _ => {
                Shape::Collection(kind, self.list(|parser| parser.member(kind, Shape::member_depth(depth)?))?)
            }
        })
    }

    fn member(&mut self, collection: Kind, depth: usize) -> Result<Shape> {
        match collection.member() {
            Some(Kind::Point) if !self.0.trim_ascii_start().starts_with(['(', 'E', 'e']) => {
                self.coord().map(Shape::point)
            }
            Some(kind) => self.body(kind, depth),
            None => self.tagged(depth),
        }
    }

    fn list<T>(&mut self, item: impl Fn(&mut Self) -> Result<T>) -> Result<Vec<T>> {
        self.expect("(")?;
        let mut items = vec![item(self)?];
        while self.eat(",") {
            checkpoint();
            items.push(item(self)?);
        }
        self.expect(")").map(|()| items)
    }

    fn coord(&mut self) -> Result<Coord> {
        match (self.token().parse(), self.token().parse(), self.token()) {
            (Ok(x), Ok(y), "") => Ok(Coord { x, y }),
            (Ok(_), Ok(_), z) if z.parse::<f64>().is_ok() => Err(Error::third_dimension()),
            _ => Err(SYNTAX),
        }
    }

    /// Consumes a word or number, which may be empty.
    fn token(&mut self) -> &'a str {
        let text = self.0.trim_ascii_start();
        let len = text.bytes().take_while(|b| b.is_ascii_alphanumeric() || b"+-.".contains(b)).count();
        self.0 = &text[len..];
        &text[..len]
    }

    fn eat(&mut self, word: &str) -> bool {
        let found = self.0.trim_ascii_start().split_at_checked(word.len());
        let rest = found.filter(|(start, _)| start.eq_ignore_ascii_case(word)).map(|(_, rest)| rest);
        self.0 = rest.unwrap_or(self.0);
        rest.is_some()
    }

    fn expect(&mut self, word: &str) -> Result<()> {
        if self.eat(word) { Ok(()) } else { Err(SYNTAX) }
    }
}
