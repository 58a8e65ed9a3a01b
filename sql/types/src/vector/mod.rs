//! The types `vector`, `halfvec` and `sparsevec`, with the formats and errors of pgvector 0.8.

mod binary;
pub mod distance;
mod text;

use std::cmp::Ordering;
use std::sync::Arc;

use cairn_kv::encoding::{self, Direction};
use half::f16;

use crate::{Datum, Result, SqlError, SqlState, TypeKind};

/// Maximum number of stored elements: the dimensions, or the non-zero elements of a `sparsevec`.
const MAX_ELEMENTS: usize = 16_000;
const MAX_SPARSE_DIMENSIONS: usize = 1_000_000_000;

/// A value of one of the three types. It has at least 1 dimension, and its elements are finite.
#[derive(Clone, Debug)]
pub struct Vector {
    kind: TypeKind,
    dimensions: usize,
    /// For a `sparsevec`, the ascending 0-based positions of `values`. Otherwise empty.
    indices: Vec<u32>,
    /// A `halfvec` has only values that half precision can represent. A `sparsevec` has no zeros.
    values: Vec<f32>,
}

impl From<Vector> for Datum {
    fn from(vector: Vector) -> Datum {
        Datum::Vector(Arc::new(vector))
    }
}

impl Vector {
    /// Creates a value of type `kind` from all its elements. Fails if their number or one of them
    /// is out of range.
    pub fn new(kind: TypeKind, mut values: Vec<f32>) -> Result<Vector> {
        let dimensions = check_dimensions(kind, values.len() as i64)?;
        if kind == TypeKind::SparseVec {
            return Vector::sparse(
                dimensions,
                (0..).zip(values).filter(|(_, value)| *value != 0.0).collect(),
            );
        }
        check_finite(kind, &values)?;
        if kind == TypeKind::HalfVec {
            for value in &mut values {
                let rounded = round(kind, *value);
                if rounded.is_infinite() {
                    let mut shown = Vec::new();
                    text::write_element(*value, &mut shown);
                    return Err(out_of_range(&String::from_utf8_lossy(&shown), kind));
                }
                *value = rounded;
            }
        }
        Ok(Vector { kind, dimensions, indices: Vec::new(), values })
    }

    /// Creates a `sparsevec` from non-zero elements with their 0-based positions.
    fn sparse(dimensions: usize, elements: Vec<(i64, f32)>) -> Result<Vector> {
        check_non_zero_count(elements.len())?;
        let mut previous = -1;
        for (index, _) in &elements {
            if !(0..dimensions as i64).contains(index) {
                return Err(data_exception("sparsevec index out of bounds"));
            }
            match index.cmp(&previous) {
                Ordering::Less => return Err(data_exception("sparsevec indices must be in ascending order")),
                Ordering::Equal => {
                    return Err(data_exception("sparsevec indices must not contain duplicates"));
                }
                Ordering::Greater => previous = *index,
            }
        }
        let (indices, values): (Vec<u32>, Vec<f32>) =
            elements.into_iter().map(|(index, value)| (index as u32, value)).unzip();
        check_finite(TypeKind::SparseVec, &values)?;
        Ok(Vector { kind: TypeKind::SparseVec, dimensions, indices, values })
    }

    pub fn kind(&self) -> TypeKind {
        self.kind
    }

    pub fn is_sparse(&self) -> bool {
        self.kind == TypeKind::SparseVec
    }

    pub fn dimensions(&self) -> usize {
        self.dimensions
    }

    /// Returns all elements, or the non-zero ones of a `sparsevec`.
    pub fn values(&self) -> &[f32] {
        &self.values
    }

    /// Returns [`Vector::values`] with their 0-based positions.
    pub fn elements(&self) -> impl Iterator<Item = (usize, f32)> + '_ {
        let position = |n: usize| self.indices.get(n).map_or(n, |index| *index as usize);
        self.values.iter().enumerate().map(move |(n, value)| (position(n), *value))
    }

    /// Converts the value to another of the three types.
    pub fn cast(&self, kind: TypeKind) -> Result<Vector> {
        let mut values = vec![0.0; check_dimensions(kind, self.dimensions as i64)?];
        self.elements().for_each(|(index, value)| values[index] = value);
        Vector::new(kind, values)
    }

    /// Returns the Euclidean norm, computed in double precision.
    pub fn norm(&self) -> f64 {
        self.values.iter().fold(0.0, |sum, value| sum + f64::from(*value) * f64::from(*value)).sqrt()
    }

    /// Scales the vector to length 1. The zero vector stays zero.
    pub fn normalized(&self) -> Result<Vector> {
        let norm = self.norm();
        let scale = |value: f32| if norm > 0.0 { (f64::from(value) / norm) as f32 } else { 0.0 };
        if !self.is_sparse() {
            return Vector::new(self.kind, self.values.iter().copied().map(scale).collect());
        }
        let elements = self.elements().map(|(index, value)| (index as i64, scale(value)));
        Vector::sparse(self.dimensions, elements.filter(|(_, value)| *value != 0.0).collect())
    }

    /// Compares element by element. A prefix of a vector sorts before it.
    pub fn compare(&self, other: &Vector) -> Ordering {
        self.sort_key().partial_cmp(other.sort_key()).expect("no element is NaN")
    }

    /// Appends bytes that sort like [`Vector::compare`].
    pub(crate) fn put_key(&self, out: &mut Vec<u8>) {
        for (rank, value) in self.sort_key() {
            encoding::put_i64(out, rank, Direction::Asc);
            encoding::put_f64(out, value.into(), Direction::Asc);
        }
    }

    /// Describes the order without listing the zeros. An earlier position makes a negative element
    /// sort lower, and a positive one higher. The end counts as an element of minus infinity.
    fn sort_key(&self) -> impl Iterator<Item = (i64, f32)> + '_ {
        let non_zero = self.elements().filter(|(_, value)| *value != 0.0);
        non_zero.chain([(self.dimensions, f32::NEG_INFINITY)]).map(|(index, value)| {
            let rank = (max_dimensions(self.kind) + 1 - index) as i64;
            (if value < 0.0 { -rank } else { rank }, value)
        })
    }

    pub(crate) fn heap_size(&self) -> usize {
        size_of::<Vector>() + 16 + 4 * (self.indices.len() + self.values.len())
    }
}

/// Returns an error with SQLSTATE 22000, which pgvector uses for most invalid values.
pub fn data_exception(message: impl Into<String>) -> SqlError {
    SqlError::new(SqlState(*b"22000"), message.into())
}

/// Rounds an element to the precision of `kind`. The result may be infinite.
pub fn round(kind: TypeKind, value: f32) -> f32 {
    if kind == TypeKind::HalfVec { f16::from_f32(value).to_f32() } else { value }
}

/// Fails unless a vector has the dimensions that a type modifier or an aggregate expects.
pub fn expect_dimensions(expected: usize, found: usize) -> Result<()> {
    if found == expected {
        Ok(())
    } else {
        Err(data_exception(format!("expected {expected} dimensions, not {found}")))
    }
}

/// Fails unless two operands of type `kind`, which may also be `bit`, have equal dimensions.
pub fn check_same_dimensions(kind: TypeKind, left: usize, right: usize) -> Result<()> {
    if left == right {
        return Ok(());
    }
    let noun = if kind == TypeKind::Bit { "lengths" } else { "dimensions" };
    Err(data_exception(format!("different {} {noun} {left} and {right}", kind.name())))
}

/// Validates the arguments of a type name, and returns the dimensions as the type modifier.
pub(crate) fn parse_modifier(kind: TypeKind, arguments: &[i32]) -> Result<i32> {
    let (name, max) = (kind.name(), max_dimensions(kind));
    let message = match *arguments {
        [n] if n < 1 => format!("dimensions for type {name} must be at least 1"),
        [n] if n as usize > max => format!("dimensions for type {name} cannot exceed {max}"),
        [n] => return Ok(n),
        _ => "invalid type modifier".to_owned(),
    };
    Err(SqlError::new(SqlState::INVALID_PARAMETER_VALUE, message))
}

fn max_dimensions(kind: TypeKind) -> usize {
    if kind == TypeKind::SparseVec { MAX_SPARSE_DIMENSIONS } else { MAX_ELEMENTS }
}

fn check_dimensions(kind: TypeKind, dimensions: i64) -> Result<usize> {
    let max = max_dimensions(kind);
    if dimensions < 1 {
        return Err(data_exception(format!("{} must have at least 1 dimension", kind.name())));
    }
    if dimensions > max as i64 {
        let message = format!("{} cannot have more than {max} dimensions", kind.name());
        return Err(SqlError::new(SqlState::PROGRAM_LIMIT, message));
    }
    Ok(dimensions as usize)
}

fn check_non_zero_count(count: usize) -> Result<()> {
    if count > MAX_ELEMENTS {
        let message = format!("sparsevec cannot have more than {MAX_ELEMENTS} non-zero elements");
        return Err(SqlError::new(SqlState::PROGRAM_LIMIT, message));
    }
    Ok(())
}

fn check_finite(kind: TypeKind, values: &[f32]) -> Result<()> {
    // Without an early exit, the compiler can vectorize the loop.
    if values.iter().fold(true, |all, value| all & value.is_finite()) {
        return Ok(());
    }
    let what = if values.iter().any(|value| value.is_nan()) { "NaN" } else { "infinite value" };
    Err(data_exception(format!("{what} not allowed in {}", kind.name())))
}

fn out_of_range(number: &str, kind: TypeKind) -> SqlError {
    let message = format!("\"{number}\" is out of range for type {}", kind.name());
    SqlError::new(SqlState::NUMERIC_OUT_OF_RANGE, message)
}
