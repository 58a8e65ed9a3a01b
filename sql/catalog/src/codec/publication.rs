//! The stored form of publications.

use cairn_sql_types::Result;

use super::{Renumbering, narrow_attnums, widen_attnums};
use crate::ObjectHeader;
use crate::descriptor::publication::{PublicationDesc, PublicationMember};
use crate::proto::{StoredPublication, StoredPublicationMember};

impl From<&PublicationDesc> for StoredPublication {
    fn from(publication: &PublicationDesc) -> StoredPublication {
        let PublicationDesc { all_tables, actions, via_root, .. } = *publication;
        let members = publication.members.iter().map(|member| StoredPublicationMember {
            id: member.id,
            object: member.object,
            columns: widen_attnums(&member.columns),
            filter: member.filter.as_ref().map(Into::into),
        });
        StoredPublication { all_tables, actions, via_root, members: members.collect() }
    }
}

impl StoredPublication {
    pub(super) fn into_descriptor(self, header: ObjectHeader) -> Result<PublicationDesc> {
        let StoredPublication { all_tables, actions, via_root, members } = self;
        let members = members.into_iter().map(|StoredPublicationMember { id, object, columns, filter }| {
            let filter = filter.map(TryInto::try_into).transpose()?;
            Ok(PublicationMember { id, object, columns: narrow_attnums(columns), filter })
        });
        let members = members.collect::<Result<_>>()?;
        Ok(PublicationDesc { header, all_tables, actions, via_root, members })
    }

    pub(super) fn renumber(&mut self, renumbering: &Renumbering) {
        for member in &mut self.members {
            renumbering.map_oid(&mut member.id);
            renumbering.map_object_oid(&mut member.object);
            member.filter.iter_mut().for_each(|filter| renumbering.map_text(&mut filter.text));
        }
    }
}
