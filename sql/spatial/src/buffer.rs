//! Buffers in the plane: the union of a rectangle along each segment and a wedge at each vertex.

use std::f64::consts::{FRAC_PI_2, PI, TAU};

use crate::bounds::Bounds;
use crate::overlay::{Operation, overlay, unite};
use crate::segment::{Segment, cross, dot, length, segments, without_repeats};
use crate::{Coord, Error, Result, Shape, checkpoint, invalid};

const MAX_QUADRANT_SEGMENTS: i32 = 10_000;

#[derive(Clone, Copy)]
pub struct Style {
    /// The number of segments in a quarter circle.
    quadrant_segments: i32,
    cap: Corner,
    join: Corner,
    /// The greatest extent of a sharp join, as a multiple of the radius.
    mitre_limit: f64,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Corner {
    Round,
    Flat,
    Sharp,
}

impl Style {
    /// Parses options such as `quad_segs=4 endcap=flat join=mitre mitre_limit=2`.
    pub fn parse(options: &str) -> Result<Style> {
        let mut style =
            Style { quadrant_segments: 8, cap: Corner::Round, join: Corner::Round, mitre_limit: 5.0 };
        for option in options.split_ascii_whitespace() {
            let (name, value) = option.split_once('=').unwrap_or((option, ""));
            match (name, value, value.parse::<f64>()) {
                ("quad_segs", _, Ok(count)) if count <= MAX_QUADRANT_SEGMENTS.into() => {
                    style.quadrant_segments = (count as i32).max(1)
                }
                ("mitre_limit" | "miter_limit", _, Ok(limit)) if limit.is_finite() => {
                    style.mitre_limit = limit
                }
                ("endcap", "round", _) => style.cap = Corner::Round,
                ("endcap", "flat" | "butt", _) => style.cap = Corner::Flat,
                ("endcap", "square", _) => style.cap = Corner::Sharp,
                ("join", "round", _) => style.join = Corner::Round,
                ("join", "bevel", _) => style.join = Corner::Flat,
                ("join", "mitre" | "miter", _) => style.join = Corner::Sharp,
                ("side", "both", _) => {}
                ("side", "left" | "right", _) => {
                    return Err(Error::Unsupported("a buffer on one side".into()));
                }
                _ => return invalid(&format!("invalid buffer parameter \"{option:.40}\"")),
            }
        }
        Ok(style)
    }

    /// Returns the offsets between `from` and its clockwise rotation by `angle`, without those two.
    fn corner(&self, corner: Corner, from: Coord, angle: f64, limit: f64) -> Vec<Coord> {
        let rotated = |angle: f64| {
            // Multiples of a right angle are exact.
            let [sin, cos] =
                [libm::sin(angle), libm::cos(angle)].map(|x| if x.abs() < 5e-16 { 0.0 } else { x });
            Coord { x: from.x * cos + from.y * sin, y: from.y * cos - from.x * sin }
        };
        let (sin, cos) = libm::sincos(angle / 2.0);
        match corner {
            Corner::Round => {
                let steps = (angle / FRAC_PI_2 * f64::from(self.quadrant_segments)).round();
                (1..steps as i32).map(|n| rotated(angle / steps * f64::from(n))).collect()
            }
            Corner::Sharp if limit * cos >= 1.0 => vec![rotated(angle / 2.0) / cos],
            Corner::Sharp if limit > cos => {
                let reach = (limit - cos) / sin;
                vec![from + rotated(FRAC_PI_2) * reach, rotated(angle) + rotated(angle - FRAC_PI_2) * reach]
            }
            _ => Vec::new(),
        }
    }
}

/// Returns the points within `radius` of a shape. A negative radius shrinks its polygons.
pub fn buffer(shape: &Shape, radius: f64, style: Style) -> Result<Shape> {
    let mut pieces: Vec<Shape> =
        shape.polygons().into_iter().map(|rings| Shape::Polygon(rings.to_vec())).collect();
    if radius == 0.0 {
        return unite(&pieces);
    }
    let area = (radius < 0.0).then(|| unite(&std::mem::take(&mut pieces))).transpose()?;
    for path in area.as_ref().unwrap_or(shape).paths() {
        add_pieces(&without_repeats(path), radius.abs(), style, &mut pieces);
    }
    pieces.iter().try_for_each(Shape::check)?;
    match area {
        Some(area) => overlay(Operation::Difference, &area, &unite(&pieces)?),
        None if shape.dimension() == 0 && pieces.len() == 1 => Ok(pieces.remove(0)),
        None => unite(&pieces),
    }
}

/// Adjacent pieces share whole edges, so that rounding leaves no gaps between them.
fn add_pieces(path: &[Coord], radius: f64, style: Style, pieces: &mut Vec<Shape>) {
    let polygon = |mut ring: Vec<Coord>| {
        checkpoint();
        ring.push(ring[0]);
        Shape::Polygon(vec![ring])
    };
    if let [center] = *path {
        let east = Coord { x: radius, y: 0.0 };
        let circle = [east].into_iter().chain(style.corner(Corner::Round, east, TAU, 0.0));
        return pieces.extend(match style.cap {
            Corner::Round => Some(polygon(circle.map(|offset| center + offset).collect())),
            Corner::Sharp => Bounds::of_path(path).map(|bounds| bounds.expanded([radius; 3]).polygon()),
            Corner::Flat => None,
        });
    }
    let left = |[a, b]: Segment| Coord { x: a.y - b.y, y: b.x - a.x } / length([a, b]) * radius;
    let wedge = |center: Coord, from: Coord, between: Vec<Coord>, to: Coord| {
        polygon(
            [Coord::zero(), from]
                .into_iter()
                .chain(between)
                .chain([to])
                .map(|offset| center + offset)
                .collect(),
        )
    };
    let cap = |center: Coord, from: Coord| {
        (style.cap != Corner::Flat)
            .then(|| wedge(center, from, style.corner(style.cap, from, PI, 1.0), -from))
    };
    let last = [path[path.len() - 2], path[path.len() - 1]];
    let mut previous = (path[0] == last[1]).then(|| left(last));
    for [a, b] in segments(path) {
        let offset = left([a, b]);
        pieces.extend(match previous.replace(offset) {
            None => cap(a, -offset),
            Some(before) => {
                let turn = libm::atan2(cross(before, offset), dot(before, offset));
                let (from, to) = if turn < 0.0 { (before, offset) } else { (-offset, -before) };
                (from != to).then(|| {
                    wedge(a, from, style.corner(style.join, from, turn.abs(), style.mitre_limit), to)
                })
            }
        });
        pieces.push(polygon(vec![a, a + offset, b + offset, b, b - offset, a - offset]));
    }
    pieces.extend(cap(last[1], left(last)).filter(|_| path[0] != last[1]));
}
