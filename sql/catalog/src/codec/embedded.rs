//! The stored form of [`EmbeddedObjects`].

use std::sync::Arc;

use cairn_sql_types::Result;

use super::{encode_part, encode_settings};
use crate::conversion::EmbeddedObjects;
use crate::dependency::Part;
use crate::proto::{StoredComment, StoredPublication, StoredSetting, StoredTable};
use crate::{DescriptorKind, ObjectHeader};

/// Moves the embedded objects, if there are any, out of the row of `database`.
pub(super) fn take(database: &mut ObjectHeader, stored: &mut StoredTable) -> Result<Option<EmbeddedObjects>> {
    let mut objects = EmbeddedObjects::default();
    for publication in stored.embedded_publications.drain(..) {
        let mut header =
            ObjectHeader::new(DescriptorKind::Publication, publication.id, database.id, &publication.name);
        (header.owner, header.version) = (publication.owner, database.version);
        let comment = database.comments.remove(&Part::Publication(publication.id));
        header.comments.extend(comment.map(|text| (Part::Whole, text)));
        objects.publications.push(Arc::new(publication.into_descriptor(header)?));
    }
    if let Some(options) = &mut stored.database {
        for setting in options.settings.extract_if(.., |setting| setting.role != 0) {
            objects.role_settings.entry(setting.role).or_default().push((setting.name, setting.value));
        }
    }
    Ok((!objects.publications.is_empty() || !objects.role_settings.is_empty()).then_some(objects))
}

/// Reverses [`take`], for a backup of a time before the conversion.
pub(super) fn add(objects: &EmbeddedObjects, stored: &mut StoredTable) {
    for publication in &objects.publications {
        let (id, name, owner) = (publication.id, publication.name.clone(), publication.owner);
        stored.embedded_publications.push(StoredPublication { id, name, owner, ..(&**publication).into() });
        let part = encode_part(Part::Publication(id));
        stored
            .comments
            .extend(publication.comments.values().cloned().map(|text| StoredComment { part, text }));
    }
    for (&role, settings) in &objects.role_settings {
        let settings = encode_settings(settings).into_iter().map(|setting| StoredSetting { role, ..setting });
        stored.database.get_or_insert_default().settings.extend(settings);
    }
}
