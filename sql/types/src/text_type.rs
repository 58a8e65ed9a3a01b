//! Support functions of the types whose values are held as text but have their own input, binary
//! format or order: those with [`Repr::FoldedText`] or [`Repr::CanonicalText`].
//!
//! Each type defines a [`TextType`] in its own module, and its line in [`crate::builtin`] refers to
//! it. Callers test the representation first, so other types never pay for the indirect call.
//!
//! [`Repr::FoldedText`]: crate::Repr::FoldedText
//! [`Repr::CanonicalText`]: crate::Repr::CanonicalText

use std::borrow::Cow;
use std::cmp::Ordering;

use crate::binary::{insufficient_data, validate_utf8};
use crate::{Datum, Result, SqlError, SqlState, TypeKind};

/// The functions of a type whose values are `Datum::Text`. The held text is also the output form.
/// Functions that take a [`TypeKind`] may serve several types.
#[derive(Debug)]
pub struct TextType {
    /// Parses the text form (`typinput`).
    pub input: fn(&str, TypeKind) -> Result<Datum>,
    /// Parses the binary form (`typreceive`).
    pub receive: fn(&[u8], TypeKind) -> Result<Datum>,
    /// Appends the binary form (`typsend`).
    pub send: fn(&str, TypeKind, &mut Vec<u8>),
    pub binary_strings: BinaryStrings,
    /// Compares two values. They must be equal exactly if their folded forms are.
    pub compare: fn(&str, &str, TypeKind) -> Ordering,
    /// Returns the text that is hashed and stored in index keys, so its results must never change.
    /// Called only for `Repr::FoldedText`; canonical text is used as it is.
    pub fold: fn(&str) -> Cow<'_, str>,
}

/// Where the binary form of a type has strings that need conversion to the client encoding.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BinaryStrings {
    /// It has no strings.
    None,
    /// It is a single string.
    Whole,
    /// It is a 4-byte count followed by strings that each have a 4-byte length, or -1 for NULL.
    Counted,
    /// Conversion is not supported.
    Unsupported,
}

/// A [`TextType::compare`] function for types that sort by their held text.
pub(crate) fn compare_bytes(a: &str, b: &str, _: TypeKind) -> Ordering {
    a.cmp(b)
}

/// A [`TextType::fold`] function for types whose equal values have identical text.
pub(crate) fn unfolded(text: &str) -> Cow<'_, str> {
    text.into()
}

/// A [`TextType::send`] function for a binary form that is the version number 1 and the text.
pub(crate) fn send_versioned(text: &str, _: TypeKind, out: &mut Vec<u8>) {
    out.push(1);
    out.extend_from_slice(text.as_bytes());
}

/// The [`TextType::receive`] function that corresponds to [`send_versioned`].
pub(crate) fn receive_versioned(input: &[u8], kind: TypeKind) -> Result<Datum> {
    match input {
        [1, text @ ..] => (kind.text_type().input)(validate_utf8(text)?, kind),
        [version, ..] => {
            let message = format!("unsupported {} version number {version}", kind.name());
            Err(SqlError::new(SqlState::INVALID_BINARY, message))
        }
        [] => Err(insufficient_data()),
    }
}

#[cfg(test)]
mod tests {
    use crate::Repr;
    use crate::builtin::TYPES;

    #[test]
    fn representations_that_need_functions_have_them() {
        for info in TYPES {
            let is_needed = matches!(info.kind.repr(), Repr::FoldedText | Repr::CanonicalText);
            assert_eq!(info.text_type.is_some(), is_needed, "{}", info.name);
        }
    }
}
