//! The user keys that a command's [`Effects`] touch.
//!
//! Every part of [`Effects`] is addressed by a user key or a span of user keys. Transaction records
//! and commit markers are addressed by their anchor key, and thresholds by the start key of their
//! shard.

use crate::effects::{Effects, RawWrite};
use crate::mvcc::{Strength, block};
use crate::{Result, local_keys, mvcc};

/// Callback that receives a single key, or the start key and exclusive end key of a span.
type SpanVisitor<'a> = dyn FnMut(&[u8], Option<&[u8]>) + 'a;

impl Effects {
    /// Calls `visit` for every affected user key and span. Fails if a stored key is malformed.
    pub fn for_each_span(&self, visit: &mut SpanVisitor<'_>) -> Result<()> {
        for write in &self.writes {
            visit(&write.key, None);
        }
        for RawWrite { key: stored, value } in &self.locks {
            match (mvcc::parse_lock_key(stored)?, value) {
                ((key, Strength::Block, _), Some(value)) => {
                    let after = [&block::last_key(stored, value)?[..], &[0]].concat();
                    visit(key, Some(&after));
                }
                ((key, ..), _) => visit(key, None),
            }
        }
        for write in &self.local {
            visit(&local_keys::parse_anchor(&write.key)?, None);
        }
        if let Some(update) = &self.thresholds {
            visit(&update.start, None);
        }
        for span in &self.resolves {
            visit(&span.start, Some(&span.end));
        }
        for span in &self.clears {
            visit(&span.start, Some(&span.end));
        }
        for load in &self.loads {
            load.for_each(|key, _| {
                visit(key, None);
                Ok(())
            })?;
        }
        Ok(())
    }
}
