//! Bounding boxes.

use std::array::from_fn;

use crate::{Coord, Shape};

/// A closed box. In the plane, the third coordinate is 0. On the Earth, the coordinates are those
/// of the unit sphere in space, so the date line and the poles are not special.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Bounds {
    pub min: [f64; 3],
    pub max: [f64; 3],
}

impl Bounds {
    /// Returns the box of a shape in the plane, unless that is empty.
    pub fn of(shape: &Shape) -> Option<Bounds> {
        match shape {
            Shape::Point(point) => Bounds::of_path(point.as_slice()),
            Shape::Line(path) => Bounds::of_path(path),
            Shape::Polygon(rings) => {
                rings.iter().filter_map(|ring| Bounds::of_path(ring)).reduce(Bounds::union)
            }
            Shape::Collection(_, members) => members.iter().filter_map(Bounds::of).reduce(Bounds::union),
        }
    }

    pub fn of_path(path: &[Coord]) -> Option<Bounds> {
        let (mut min, mut max) = (*path.first()?, path[0]);
        for p in path {
            (min.x, min.y, max.x, max.y) = (min.x.min(p.x), min.y.min(p.y), max.x.max(p.x), max.y.max(p.y));
        }
        Some(Bounds { min: [min.x, min.y, 0.0], max: [max.x, max.y, 0.0] })
    }

    pub(crate) fn at(point: [f64; 3]) -> Bounds {
        Bounds { min: point, max: point }
    }

    pub fn union(self, other: Bounds) -> Bounds {
        Bounds {
            min: from_fn(|i| self.min[i].min(other.min[i])),
            max: from_fn(|i| self.max[i].max(other.max[i])),
        }
    }

    pub fn expanded(self, by: [f64; 3]) -> Bounds {
        Bounds { min: from_fn(|i| self.min[i] - by[i]), max: from_fn(|i| self.max[i] + by[i]) }
    }

    /// Rounds outward to single precision, in which operators such as `&&` compare boxes.
    pub fn rounded(self) -> Bounds {
        let down =
            |x: f64| f64::from(if f64::from(x as f32) > x { (x as f32).next_down() } else { x as f32 });
        // The additions remove the sign of zero, which `min` and `max` leave unspecified.
        Bounds { min: self.min.map(|x| down(x) + 0.0), max: self.max.map(|x| -down(-x) + 0.0) }
    }

    pub fn overlaps(&self, other: &Bounds) -> bool {
        (0..3).all(|i| self.min[i] <= other.max[i] && other.min[i] <= self.max[i])
    }

    pub fn contains(&self, other: &Bounds) -> bool {
        (0..3).all(|i| self.min[i] <= other.min[i] && other.max[i] <= self.max[i])
    }

    pub fn distance(&self, other: &Bounds) -> f64 {
        let gap = |i: usize| (self.min[i] - other.max[i]).max(other.min[i] - self.max[i]).max(0.0);
        (gap(0).powi(2) + gap(1).powi(2) + gap(2).powi(2)).sqrt()
    }

    /// Returns the length of the longest side.
    pub(crate) fn size(&self) -> f64 {
        (0..3).map(|i| self.max[i] - self.min[i]).fold(0.0, f64::max)
    }

    /// Returns the lower left and the upper right corner of a box in the plane.
    pub fn corners(&self) -> [Coord; 2] {
        [self.min, self.max].map(|[x, y, _]| Coord { x, y })
    }

    /// Returns the rectangle, even if it has no area.
    pub fn polygon(&self) -> Shape {
        let [a, b] = self.corners();
        Shape::Polygon(vec![vec![a, Coord { y: b.y, ..a }, b, Coord { x: b.x, ..a }, a]])
    }

    /// Returns the point, line or rectangle that the box covers.
    pub fn shape(&self) -> Shape {
        match self.corners() {
            [a, b] if a == b => Shape::point(a),
            [a, b] if a.x == b.x || a.y == b.y => Shape::Line(vec![a, b]),
            _ => self.polygon(),
        }
    }
}
