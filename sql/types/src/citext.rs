//! The `citext` type: text that keeps its case but is compared and hashed in lower case. Follows
//! PostgreSQL's `contrib/citext`.

use crate::Datum;
use crate::binary::validate_utf8;
use crate::case_mapping::to_lower;
use crate::text_type::{BinaryStrings, TextType};

pub(crate) const FUNCTIONS: TextType = TextType {
    input: |text, _| Ok(Datum::text(text)),
    receive: |input, _| Ok(Datum::text(validate_utf8(input)?)),
    send: |text, _, out| out.extend_from_slice(text.as_bytes()),
    binary_strings: BinaryStrings::Whole,
    compare: |a, b, _| to_lower(a).cmp(&to_lower(b)),
    fold: |text| to_lower(text).into(),
};
