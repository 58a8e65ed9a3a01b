//! The binary formats of vectors, which rows store too. All numbers are big-endian.
//!
//! - `vector` and `halfvec`: 16-bit dimensions, a 16-bit zero, and the elements.
//! - `sparsevec`: 32-bit dimensions, count and zero, the 0-based positions, and the elements.

use std::cmp::Ordering;

use half::f16;

use super::{Vector, check_dimensions, check_finite, check_non_zero_count, data_exception};
use crate::binary::{insufficient_data, wrong_format};
use crate::{Result, TypeKind};

impl Vector {
    /// Appends the binary form.
    pub fn write_binary(&self, out: &mut Vec<u8>) {
        if self.is_sparse() {
            let header = [self.dimensions as u32, self.values.len() as u32, 0];
            out.extend(header.iter().chain(&self.indices).flat_map(|number| number.to_be_bytes()));
        } else {
            out.extend([self.dimensions as u16, 0].into_iter().flat_map(u16::to_be_bytes));
        }
        if self.kind == TypeKind::HalfVec {
            out.extend(self.values.iter().flat_map(|value| f16::from_f32(*value).to_be_bytes()));
        } else {
            out.extend(self.values.iter().flat_map(|value| value.to_be_bytes()));
        }
    }

    /// Parses and validates the binary form of type `kind`.
    pub fn read_binary(mut input: &[u8], kind: TypeKind) -> Result<Vector> {
        if kind == TypeKind::SparseVec {
            return read_sparse(input);
        }
        let dimensions = check_dimensions(kind, i16::from_be_bytes(take(&mut input)?).into())?;
        check_unused(i16::from_be_bytes(take(&mut input)?).into())?;
        let values: Vec<f32> = if kind == TypeKind::HalfVec {
            words(input, dimensions)?.iter().map(|word| f16::from_be_bytes(*word).to_f32()).collect()
        } else {
            words(input, dimensions)?.iter().map(|word| f32::from_be_bytes(*word)).collect()
        };
        check_finite(kind, &values)?;
        Ok(Vector { kind, dimensions, indices: Vec::new(), values })
    }
}

fn read_sparse(mut input: &[u8]) -> Result<Vector> {
    let dimensions = check_dimensions(TypeKind::SparseVec, i32::from_be_bytes(take(&mut input)?).into())?;
    let count = usize::try_from(i32::from_be_bytes(take(&mut input)?))
        .map_err(|_| data_exception("sparsevec cannot have negative number of elements"))?;
    check_non_zero_count(count)?;
    check_unused(i32::from_be_bytes(take(&mut input)?))?;
    let (indices, values) = words::<4>(input, 2 * count)?.split_at(count);
    let indices = indices.iter().map(|word| i64::from(i32::from_be_bytes(*word)));
    let elements = indices.zip(values.iter().map(|word| f32::from_be_bytes(*word)));
    let vector = Vector::sparse(dimensions, elements.collect())?;
    if vector.values.contains(&0.0) {
        return Err(data_exception("binary representation of sparsevec cannot contain zero values"));
    }
    Ok(vector)
}

fn take<const N: usize>(input: &mut &[u8]) -> Result<[u8; N]> {
    let (word, rest) = input.split_first_chunk().ok_or_else(insufficient_data)?;
    *input = rest;
    Ok(*word)
}

/// Splits all of `input` into exactly `count` words.
fn words<const N: usize>(input: &[u8], count: usize) -> Result<&[[u8; N]]> {
    match input.len().cmp(&(N * count)) {
        Ordering::Less => Err(insufficient_data()),
        Ordering::Equal => Ok(input.as_chunks().0),
        Ordering::Greater => Err(wrong_format()),
    }
}

fn check_unused(field: i32) -> Result<()> {
    if field == 0 { Ok(()) } else { Err(data_exception(format!("expected unused to be 0, not {field}"))) }
}
