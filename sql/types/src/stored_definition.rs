//! The form in which descriptors hold expressions and queries.

use std::any::Any;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::ops::Deref;
use std::sync::{Arc, OnceLock};

/// A query tree with its encoding. It is immutable, and all clones share one decoded tree.
///
/// The catalog defines the tree, and reads it with `Definition::read`. This type is below the
/// catalog because domains and syntax trees hold definitions too. It dereferences to the encoding,
/// which also determines equality.
#[derive(Clone, Default)]
pub struct StoredDefinition(Arc<Forms>);

#[derive(Default)]
struct Forms {
    encoded: String,
    decoded: OnceLock<Box<dyn Any + Send + Sync>>,
}

impl StoredDefinition {
    /// Wraps an encoding without checking it.
    pub fn new(encoded: impl Into<String>) -> StoredDefinition {
        StoredDefinition(Arc::new(Forms { encoded: encoded.into(), decoded: OnceLock::new() }))
    }

    /// Returns the result of `decode`, which only the first call runs. Panics if that call had
    /// another type.
    pub fn decoded<T: Any + Send + Sync>(&self, decode: impl FnOnce(&str) -> T) -> &T {
        let decoded = self.0.decoded.get_or_init(|| Box::new(decode(&self.0.encoded)));
        decoded.downcast_ref().expect("only the catalog decodes definitions")
    }
}

impl Deref for StoredDefinition {
    type Target = str;

    fn deref(&self) -> &str {
        &self.0.encoded
    }
}

impl PartialEq for StoredDefinition {
    fn eq(&self, other: &StoredDefinition) -> bool {
        self.0.encoded == other.0.encoded
    }
}

impl Eq for StoredDefinition {}

impl Hash for StoredDefinition {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.0.encoded.hash(state);
    }
}

impl fmt::Debug for StoredDefinition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.0.encoded, f)
    }
}
