//! The stored form of publications.

use cairn_sql_types::{Result, SqlError};

use super::{Renumbering, narrow_attnums, widen_attnums};
use crate::descriptor::publication::{PublicationDesc, PublicationMember};
use crate::proto::{StoredPublication, StoredPublicationMember};

impl From<&PublicationDesc> for StoredPublication {
    fn from(publication: &PublicationDesc) -> StoredPublication {
        let PublicationDesc { id, owner, all_tables, actions, via_root, .. } = *publication;
        let members = publication.members.iter().map(|member| StoredPublicationMember {
            id: member.id,
            object: member.object,
            columns: widen_attnums(&member.columns),
            filter: member.filter.as_ref().map(Into::into),
        });
        let (name, members) = (publication.name.clone(), members.collect());
        StoredPublication { id, name, owner, all_tables, actions, via_root, members }
    }
}

impl TryFrom<StoredPublication> for PublicationDesc {
    type Error = SqlError;

    fn try_from(stored: StoredPublication) -> Result<PublicationDesc> {
        let StoredPublication { id, name, owner, all_tables, actions, via_root, members } = stored;
        let members = members.into_iter().map(|StoredPublicationMember { id, object, columns, filter }| {
            let filter = filter.map(TryInto::try_into).transpose()?;
            Ok(PublicationMember { id, object, columns: narrow_attnums(columns), filter })
        });
        let members = members.collect::<Result<_>>()?;
        Ok(PublicationDesc { id, name, owner, all_tables, actions, via_root, members })
    }
}

impl StoredPublication {
    pub(super) fn renumber(&mut self, renumbering: &Renumbering) {
        renumbering.map_oid(&mut self.id);
        for member in &mut self.members {
            renumbering.map_oid(&mut member.id);
            renumbering.map_object_oid(&mut member.object);
            member.filter.iter_mut().for_each(|filter| renumbering.map_text(&mut filter.text));
        }
    }
}
