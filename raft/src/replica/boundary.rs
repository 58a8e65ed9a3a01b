//! Why a range begins where it does ([`Boundary`]). A split says it first; an entry of the range's own log can say otherwise.

use cairn_kv::effects::Applier;
use cairn_kv::engine::Cf;
use cairn_kv::{Timestamp, local_keys};
use prost::Message as _;

use super::{Outcome, Replica};
use crate::RangeId;
use crate::command::{BOUNDARY_FORMAT, Boundary, Mark, REGROUP_FORMAT, RangeDescriptor, encode_mark};
use crate::driver::Core;
use crate::store::{Inner, ProposeError};
use crate::together::is_supported;
use crate::waiter::Reply;

impl Replica {
    /// Applies another reason for the range's first key, and what the mark says of crews ([`super::regroup`]).
    pub(super) fn apply_mark(&mut self, mark: Mark, applier: &mut Applier<'_>) -> Outcome {
        let Mark { boundary, crew, since, roll } = mark;
        let before = (*self.descriptor).clone();
        let (format, generation) = (before.format.max(BOUNDARY_FORMAT), before.generation + 1);
        let mut marked = RangeDescriptor { format, generation, boundary, ..before };
        if crew != 0 {
            marked = RangeDescriptor { format: REGROUP_FORMAT, crew, since, roll: None, ..marked };
        } else if roll.is_some() {
            marked = RangeDescriptor { format: REGROUP_FORMAT, roll, ..marked };
        }
        applier.batch().put(Cf::Local, local_keys::range_descriptor(&marked.start), marked.encode_to_vec());
        self.take_descriptor(marked);
        if crew == 0 { Outcome::Members } else { Outcome::Crew }
    }
}

impl Core {
    /// Has a range begin where it does for another reason.
    pub(crate) fn mark(
        &mut self,
        inner: &Inner,
        (range, boundary): (RangeId, Boundary),
        reply: Reply,
        now: Timestamp,
    ) {
        let checked = self.check_crew(inner, range, now).map_err(ProposeError::Unavailable);
        let Some(replica) = self.touch(range) else {
            // It is looked for anew.
            return reply.send(Err(ProposeError::Outside(Box::default())));
        };
        match checked.and_then(|()| replica.check_bounds_may_change(is_supported(inner, replica, now))) {
            Ok(()) => {
                let mark = Mark { boundary: boundary as i32, ..Mark::default() };
                replica.propose_bounds(|sequence, index| encode_mark(sequence, index, &mark), reply);
            }
            Err(refusal) => reply.send(Err(refusal)),
        }
    }
}
