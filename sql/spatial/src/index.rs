//! The keys of a spatial index, and the ranges of them that a search reads.
//!
//! A shape has one entry: its *key* and its bounding box. The key consists of the box's *size
//! class*, and the position of its lowest corner on a Z-order curve. The boxes of one class that
//! overlap a window have that corner in the window, extended downward by the size of the class.
//!
//! Indexes store entries, so their computation must never change.

use std::array::from_fn;
use std::ops::Range;

use crate::bounds::Bounds;
use crate::sphere::{self, MEAN_RADIUS_METERS, METERS_PER_RADIAN, Spheroid};
use crate::{Shape, measure};

/// The size class, followed by 96 bits of position.
pub type Key = u128;

const POSITION_BITS: u32 = 96;
const KEY_BYTES: usize = 13;

/// The class of boxes without extent. It is the last with a box, so the first entry of an index
/// tells if it has only points. The sides in class `POINTS - n` are below 4^n steps of the grid.
const POINTS: u8 = 32;

/// The keys of all shapes that have a box.
pub const BOUNDED: Range<Key> = 0..(POINTS as Key + 1) << POSITION_BITS;

/// The key of empty shapes and of NULL.
pub const UNBOUNDED: Range<Key> = BOUNDED.end..BOUNDED.end + 1;

/// A window is covered by at most this many ranges in each class, or by fewer if they have at most
/// `MAX_EXCESS` times its volume. A range costs about as much as 50 entries.
const MAX_RANGES: usize = 12;
const MAX_EXCESS: u128 = 4;

/// Exceeds the rounding errors of a distance, relative to the coordinates.
const SLACK: f64 = 1e-12;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Space {
    /// The grid has steps of 2^-20 between -2^27 and 2^27, which suits both degrees and meters. Its
    /// outermost cells extend to infinity.
    Plane,
    /// The grid has steps of 2^-31 in the cube around the unit sphere, or 3 mm on the Earth.
    Earth,
}

/// A position on the grid.
type Steps = [u64; 3];

/// The keys of one size class whose positions share a prefix. They fill a box of the grid.
#[derive(Clone, Copy, Debug)]
pub struct Cell {
    space: Space,
    first: Key,
    corner: Steps,
    /// The number of bits after the prefix.
    bits: u32,
}

impl Space {
    pub fn bounds(self, shape: &Shape) -> Option<Bounds> {
        match self {
            Space::Plane => Bounds::of(shape),
            Space::Earth => sphere::bounds(shape),
        }
    }

    /// Implements `<->`.
    pub fn distance(self, a: &Shape, b: &Shape) -> Option<f64> {
        match self {
            Space::Plane => measure::distance(a, b),
            Space::Earth => Spheroid::SPHERE.distance(a, b),
        }
    }

    /// Returns a lower bound of [`Space::distance`] for shapes whose boxes are `gap` apart.
    pub fn least_distance(self, gap: f64) -> f64 {
        match self {
            Space::Plane => gap * (1.0 - SLACK),
            Space::Earth => 2.0 * libm::asin((gap / 2.0 - SLACK).clamp(0.0, 1.0)) * MEAN_RADIUS_METERS,
        }
    }

    /// Returns a box that overlaps that of each shape that is within `radius` of `shape`, or for
    /// which `&&` is true.
    pub fn window(self, shape: &Shape, radius: f64) -> Option<Bounds> {
        let margin = match self {
            // The square of a smaller distance underflows.
            Space::Plane => radius.max(1e-150) * (1.0 + SLACK),
            Space::Earth => radius.max(0.0) / METERS_PER_RADIAN[0] + SLACK,
        };
        // Rounded boxes can overlap although the exact ones are up to two steps apart.
        let Bounds { min, max } = self.bounds(shape)?.expanded([margin; 3]).rounded();
        Some(Bounds { min: min.map(f64::next_down), max: max.map(f64::next_up) }.rounded())
    }

    /// Returns the index entry of a shape.
    pub fn entry(self, shape: &Shape) -> Vec<u8> {
        let Some(bounds) = self.bounds(shape) else { return encode_key(UNBOUNDED.start).to_vec() };
        let (min, max) = (self.steps(bounds.min), self.steps(bounds.max));
        let size = (0..3).fold(0, |size, i| size | (max[i] - min[i]));
        let class = match bounds.min == bounds.max {
            true => POINTS,
            false => POINTS - 1 - (size.max(1).ilog2() / 2) as u8,
        };
        let (mut entry, rounded) = (encode_key(self.key(class, min)).to_vec(), bounds.rounded());
        for corner in [rounded.min, rounded.max].iter().take(if class == POINTS { 1 } else { 2 }) {
            entry.extend(corner[..self.axes()].iter().flat_map(|x| (*x as f32).to_be_bytes()));
        }
        entry
    }

    /// Returns the key of an entry and a box around its shape, or `None` if it is corrupt.
    pub fn decode(self, entry: &[u8]) -> Option<(Key, Option<Bounds>)> {
        let (head, rest) = entry.split_at_checked(KEY_BYTES)?;
        let (mut key, mut bounds) = ([0; 16], Bounds::at([0.0; 3]));
        key[16 - KEY_BYTES..].copy_from_slice(head);
        let number = |n: usize| rest.as_chunks().0.get(n).map(|bytes| f32::from_be_bytes(*bytes));
        if head[0] > POINTS {
            return Some((Key::from_be_bytes(key), None));
        }
        for axis in 0..self.axes() {
            let min = number(axis)?;
            let max = if head[0] == POINTS { min.next_up() } else { number(self.axes() + axis)? };
            (bounds.min[axis], bounds.max[axis]) = (min.into(), max.into());
        }
        Some((Key::from_be_bytes(key), Some(bounds)))
    }

    fn axes(self) -> usize {
        if self == Space::Plane { 2 } else { 3 }
    }

    /// Returns the length of a step, and the position of 0, which is in the middle of the grid.
    fn grid(self) -> (f64, i64) {
        match self {
            Space::Plane => (1.0 / (1_u64 << 20) as f64, 1 << 47),
            Space::Earth => (1.0 / (1_u64 << 31) as f64, 1 << 31),
        }
    }

    fn steps(self, point: [f64; 3]) -> Steps {
        let (step, origin) = self.grid();
        let steps = |x: f64| (((x / step).floor() as i64).clamp(-origin, origin - 1) + origin) as u64;
        from_fn(|i| if i < self.axes() { steps(point[i]) } else { 0 })
    }

    /// Interleaves the bits of the coordinates. The first axis has the lowest.
    fn key(self, class: u8, steps: Steps) -> Key {
        const fn spread(axes: usize) -> [u32; 256] {
            let (mut table, mut byte) = ([0; 256], 1);
            while byte < 256 {
                table[byte] = table[byte / 2] << axes | byte as u32 & 1;
                byte += 1;
            }
            table
        }
        static SPREAD: [[u32; 256]; 2] = [spread(2), spread(3)];
        let axes = self.axes();
        (0..POSITION_BITS as usize / 8 / axes).rev().fold(class.into(), |key: Key, byte| {
            let [x, y, z] = steps.map(|steps| SPREAD[axes - 2][(steps >> (8 * byte)) as usize & 255]);
            key << (8 * axes) | Key::from(x | y << 1 | z << 2)
        })
    }
}

impl Cell {
    /// Returns the whole size class of a key in [`BOUNDED`].
    pub fn class_of(space: Space, key: Key) -> Cell {
        Cell { space, first: key >> POSITION_BITS << POSITION_BITS, corner: [0; 3], bits: POSITION_BITS }
    }

    pub fn keys(&self) -> Range<Key> {
        self.first..self.first + (1 << self.bits)
    }

    /// Returns the key that a box would have in the class of this cell.
    pub fn key_at(&self, bounds: &Bounds) -> Key {
        self.space.key(self.class(), self.space.steps(bounds.min))
    }

    /// Returns ascending ranges with the keys of all boxes in this class that overlap `window`.
    pub fn cover(&self, window: &Bounds) -> Vec<Range<Key>> {
        let (space, class) = (self.space, self.class());
        let part = |min: Steps, max: Steps| {
            let volume: u128 = (0..3).map(|i| u128::from(max[i] - min[i] + 1)).product();
            (space.key(class, min)..space.key(class, max) + 1, volume, min, max)
        };
        let len = |keys: &Range<Key>| keys.end - keys.start;
        let min = space.steps(window.min).map(|steps| steps.saturating_sub(self.max_size()));
        let mut parts = vec![part(min, space.steps(window.max))];
        let max_keys = MAX_EXCESS * parts[0].1;
        while parts.len() < MAX_RANGES && parts.iter().map(|part| len(&part.0)).sum::<u128>() > max_keys {
            // Split the most wasteful part at the first bit in which its keys differ (Tropf and
            // Herzog, "Multidimensional range search in dynamically balanced trees", 1981).
            let n =
                (0..parts.len()).max_by_key(|n| len(&parts[*n].0) - parts[*n].1).expect("there is a part");
            let (keys, _, min, max) = parts[n].clone();
            let bit = (keys.start ^ (keys.end - 1)).ilog2() as usize;
            let (axis, level, mut upper, mut lower) = (bit % space.axes(), bit / space.axes(), min, max);
            upper[axis] = max[axis] >> level << level;
            lower[axis] = upper[axis] - 1;
            parts[n] = part(min, lower);
            parts.insert(n + 1, part(upper, max));
        }
        parts.into_iter().map(|part| part.0).collect()
    }

    /// Returns the lower and the upper half, unless the cell has a single key.
    pub fn halves(&self) -> Option<[Cell; 2]> {
        let (bits, axes, mut corner) = (self.bits.checked_sub(1)?, self.space.axes(), self.corner);
        corner[bits as usize % axes] += 1 << (bits as usize / axes);
        Some([Cell { bits, ..*self }, Cell { bits, corner, first: self.first + (1 << bits), ..*self }])
    }

    /// Returns a box around all shapes whose keys are in the cell.
    pub fn bounds(&self) -> Bounds {
        let ((step, origin), mut bounds) = (self.space.grid(), Bounds::at([0.0; 3]));
        for axis in 0..self.space.axes() {
            let min = self.corner[axis] as i64 - origin;
            let max = min + (self.side(axis) + self.max_size()) as i64;
            bounds.min[axis] = if min > -origin { min as f64 * step } else { f64::NEG_INFINITY };
            bounds.max[axis] = if max < origin { max as f64 * step } else { f64::INFINITY };
        }
        bounds
    }

    /// Returns whether the cell is large compared with its shapes, with `target` and with the `gap`
    /// between the two. Only a few cells of each size can be.
    pub fn is_coarse(&self, target: &Bounds, gap: f64) -> bool {
        (self.side(0) as f64 - self.max_size() as f64) * self.space.grid().0 > 4.0 * gap + target.size()
    }

    fn side(&self, axis: usize) -> u64 {
        1 << (self.bits as usize).saturating_sub(axis).div_ceil(self.space.axes())
    }

    fn class(&self) -> u8 {
        (self.first >> POSITION_BITS) as u8
    }

    /// Returns the longest side of a box in this class, in steps.
    fn max_size(&self) -> u64 {
        (1 << (2 * (POINTS - self.class())).min(48)) - 1
    }
}

/// Returns the bytes with which the entries of a key start.
pub fn encode_key(key: Key) -> [u8; KEY_BYTES] {
    *key.to_be_bytes().last_chunk().expect("a key has 16 bytes")
}

/// Returns a sort key that tends to keep neighbors in the plane together.
pub(crate) fn curve_position(bounds: &Bounds) -> Key {
    Space::Plane.key(0, Space::Plane.steps(bounds.min))
}
