//! Encoding of [`Bindings`].

use super::Renumbering;
use crate::proto::{StoredBindings, StoredMember};
use crate::{Bindings, NamedMember};

impl From<&Bindings> for StoredBindings {
    fn from(bindings: &Bindings) -> StoredBindings {
        let member =
            |NamedMember { object, name, is_constraint }| StoredMember { object, name, is_constraint };
        StoredBindings {
            relations: bindings.relations.iter().map(Into::into).collect(),
            members: bindings.members.iter().cloned().map(member).collect(),
        }
    }
}

impl From<StoredBindings> for Bindings {
    fn from(stored: StoredBindings) -> Bindings {
        let member =
            |StoredMember { object, name, is_constraint }| NamedMember { object, name, is_constraint };
        Bindings {
            relations: stored.relations.into_iter().map(Into::into).collect(),
            members: stored.members.into_iter().map(member).collect(),
        }
    }
}

impl StoredBindings {
    pub(super) fn renumber(&mut self, renumbering: &Renumbering) {
        renumbering.map_oids(self.relations.iter_mut().map(|relation| &mut relation.id));
        renumbering.map_oids(self.members.iter_mut().map(|member| &mut member.object));
    }
}
