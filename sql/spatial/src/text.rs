//! Prints shapes as WKT and as GeoJSON (RFC 7946), with the digits that PostGIS prints.

use crate::{Coord, Kind, Shape, checkpoint};

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Format {
    Wkt,
    /// Has no parentheses around the members of a MultiPoint. The caller adds the SRID.
    Ewkt,
    GeoJson,
}

/// Prints a shape with at most `decimals` digits after each decimal point.
pub fn write(shape: &Shape, format: Format, decimals: usize) -> String {
    let mut printer = Printer { out: String::new(), format, decimals };
    printer.tagged(shape);
    printer.out
}

/// Returns the shortest text that identifies a finite number, rounded half to even to `decimals`.
pub fn number(value: f64, decimals: usize) -> String {
    let size = value.abs();
    let text = if size == 0.0 || size > 1e-8 && size < 1e15 { size.to_string() } else { format!("{size:e}") };
    let (mantissa, exponent) = text.split_once('e').unwrap_or((&text, ""));
    let mut out = match mantissa.split_once('.') {
        Some((whole, fraction)) if fraction.len() > decimals => {
            let (kept, dropped) = fraction.split_at(decimals);
            let mut units: u128 = [whole, kept].concat().parse().expect("a number has at most 17 digits");
            units += u128::from(dropped > "5" || dropped == "5" && units % 2 == 1);
            let one = 10_u128.pow(decimals as u32);
            let rounded = format!("{}.{:0decimals$}", units / one, units % one);
            rounded.trim_end_matches('0').trim_end_matches('.').to_owned()
        }
        _ => mantissa.to_owned(),
    };
    if value < 0.0 && out != "0" {
        out.insert(0, '-');
    }
    if !exponent.is_empty() {
        out.extend([if size > 1.0 { "e+" } else { "e" }, exponent]);
    }
    out
}

struct Printer {
    out: String,
    format: Format,
    decimals: usize,
}

impl Printer {
    fn tagged(&mut self, shape: &Shape) {
        let kind = shape.kind();
        if self.format == Format::GeoJson {
            let key = if kind == Kind::GeometryCollection { "geometries" } else { "coordinates" };
            self.out.extend(["{\"type\":\"", kind.name(), "\",\"", key, "\":"]);
            self.body(shape);
            return self.out.push('}');
        }
        self.out.extend([
            kind.name().to_ascii_uppercase().as_str(),
            if *shape == Shape::empty(kind) { " " } else { "" },
        ]);
        self.body(shape);
    }

    fn body(&mut self, shape: &Shape) {
        match shape {
            Shape::Point(Some(point)) if self.format == Format::GeoJson => self.coord(point),
            Shape::Point(point) => self.list(point.as_slice(), Self::coord),
            Shape::Line(path) => self.list(path, Self::coord),
            Shape::Polygon(rings) => self.list(rings, |printer, ring| printer.list(ring, Self::coord)),
            Shape::Collection(Kind::GeometryCollection, members) => self.list(members, Self::tagged),
            Shape::Collection(_, members) => self.list(members, |printer, member| match member {
                Shape::Point(Some(point)) if printer.format == Format::Ewkt => printer.coord(point),
                _ => printer.body(member),
            }),
        }
    }

    fn list<T>(&mut self, items: &[T], print: fn(&mut Printer, &T)) {
        let (open, close) = match self.format {
            Format::GeoJson => ('[', ']'),
            _ if items.is_empty() => return self.out.push_str("EMPTY"),
            _ => ('(', ')'),
        };
        self.out.push(open);
        for (n, item) in items.iter().enumerate() {
            checkpoint();
            self.out.extend((n > 0).then_some(','));
            print(self, item);
        }
        self.out.push(close);
    }

    fn coord(&mut self, point: &Coord) {
        let (x, y) = (number(point.x, self.decimals), number(point.y, self.decimals));
        match self.format {
            Format::GeoJson => self.out.extend(["[", &x, ",", &y, "]"]),
            _ => self.out.extend([&x, " ", &y]),
        }
    }
}
