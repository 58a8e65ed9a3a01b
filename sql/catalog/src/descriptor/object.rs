//! [`Descriptor`], the descriptor of an object of any kind, and the header that all kinds share.
//!
//! Code that works for every kind takes an [`ObjectHeader`] if it needs only the name, owner or
//! ACL, and a `Descriptor` otherwise. All other code takes the struct of one kind.

use std::collections::BTreeMap;
use std::ops::{Deref, DerefMut};
use std::sync::Arc;

use cairn_kv::Timestamp;
use cairn_sql_types::Oid;

use crate::dependency::Part;
use crate::descriptor::extension::ExtensionMembership;
use crate::descriptor::extension_package::ExtensionFileDesc;
use crate::descriptor::publication::PublicationDesc;
use crate::descriptor::role_settings::RoleSettingsDesc;
use crate::descriptor::tablespace::TablespaceDesc;
use crate::descriptor::text_search::TextSearchDesc;
use crate::privilege::{AclItem, DefaultPrivileges};
use crate::{
    CastDesc, DatabaseDesc, DescriptorKind, EventTriggerDesc, ExtensionDesc, OperatorDesc, RoutineDesc,
    SchemaDesc, TableDesc, TypeDesc, oids,
};

/// One version of a catalog object. It dereferences to the object's header, whose `kind` agrees
/// with the variant.
///
/// Clones share the descriptor. A change copies it first, so a published version never changes.
#[derive(Clone, Debug)]
pub enum Descriptor {
    /// A table, view, materialized view or sequence.
    Relation(Arc<TableDesc>),
    Type(Arc<TypeDesc>),
    TextSearch(Arc<TextSearchDesc>),
    Routine(Arc<RoutineDesc>),
    Collation(Arc<crate::CollationDesc>),
    Operator(Arc<OperatorDesc>),
    Cast(Arc<CastDesc>),
    Extension(Arc<ExtensionDesc>),
    ExtensionFile(Arc<ExtensionFileDesc>),
    Schema(Arc<SchemaDesc>),
    Database(Arc<DatabaseDesc>),
    Publication(Arc<PublicationDesc>),
    RoleSettings(Arc<RoleSettingsDesc>),
    Tablespace(Arc<TablespaceDesc>),
}

/// The fields that objects of all kinds have. The struct of each kind dereferences to it.
#[derive(Clone, Debug, Default)]
pub struct ObjectHeader {
    /// The object's OID.
    pub id: Oid,
    /// OID of the containing schema. For an object outside of schemas, the OID of its database.
    /// Zero for a database.
    pub schema: Oid,
    pub name: String,
    pub kind: DescriptorKind,
    /// Incremented by every change.
    pub version: u64,
    /// OID of the owning role. Zero in a new descriptor stands for the current role.
    pub owner: Oid,
    /// The ACLs of the object and of its columns. A missing entry means the default privileges.
    pub grants: BTreeMap<Part, Vec<AclItem>>,
    /// Comments on the object and on its parts (COMMENT ON).
    pub comments: BTreeMap<Part, String>,
    /// Set if the object is a member of an extension.
    pub membership: Option<Box<ExtensionMembership>>,
    /// True for a routine whose arguments or bound body use a temporary object. It is temporary in
    /// any schema, because no other session could call it.
    pub uses_temp_objects: bool,
    /// Commit timestamp of this version, as observed by this node. Zero if it committed before the
    /// node started. A transaction that changes the descriptor must have refreshed past this
    /// timestamp. Not stored.
    pub changed_at: Timestamp,
}

impl ObjectHeader {
    /// Creates the header of a new object in `schema`, without an owner.
    pub fn new(kind: DescriptorKind, id: Oid, schema: Oid, name: &str) -> ObjectHeader {
        ObjectHeader { id, schema, name: name.to_owned(), kind, ..ObjectHeader::default() }
    }

    /// Returns the header with this owner.
    pub fn owned_by(self, owner: Oid) -> ObjectHeader {
        ObjectHeader { owner, ..self }
    }

    /// Returns the OID of the extension of which the object is a member.
    pub fn member_of(&self) -> Option<Oid> {
        self.membership.as_ref().map(|membership| membership.extension)
    }

    /// Returns the ACLs of the object and its columns, including the initial ones of a member.
    pub fn acls_mut(&mut self) -> impl Iterator<Item = &mut Vec<AclItem>> {
        let initial =
            self.membership.iter_mut().flat_map(|membership| membership.initial_grants.values_mut());
        self.grants.values_mut().chain(initial)
    }

    /// Returns whether the object is visible only to the session that created it.
    pub fn is_temporary(&self) -> bool {
        self.schema == oids::TEMPORARY || self.uses_temp_objects
    }
}

impl Descriptor {
    /// Returns whether both share the same descriptor in memory.
    pub fn ptr_eq(&self, other: &Descriptor) -> bool {
        std::ptr::eq(self.header(), other.header())
    }

    /// Returns the object's kind as named in messages. It distinguishes the kinds of routines.
    pub fn kind_noun(&self) -> &'static str {
        match self {
            Descriptor::Routine(routine) => routine.kind_noun(),
            other => other.kind.noun(),
        }
    }

    /// Returns the default privileges of a schema or database. Other objects have none.
    pub fn default_privileges(&self) -> &[DefaultPrivileges] {
        match self {
            Descriptor::Schema(schema) => &schema.default_privileges,
            Descriptor::Database(database) => &database.default_privileges,
            _ => &[],
        }
    }

    /// Returns the default privileges for modification, or `None` unless this is a schema or
    /// database.
    pub fn default_privileges_mut(&mut self) -> Option<&mut Vec<DefaultPrivileges>> {
        match self {
            Descriptor::Schema(schema) => Some(&mut Arc::make_mut(schema).default_privileges),
            Descriptor::Database(database) => Some(&mut Arc::make_mut(database).default_privileges),
            _ => None,
        }
    }

    /// Returns the event triggers of a database. Other objects have none.
    pub fn event_triggers(&self) -> &[EventTriggerDesc] {
        self.as_database().map_or(&[], |database| &database.event_triggers)
    }

    /// Returns the relation for modification, or `None` if this is another kind of object.
    pub fn as_table_mut(&mut self) -> Option<&mut TableDesc> {
        match self {
            Descriptor::Relation(table) => Some(Arc::make_mut(table)),
            _ => None,
        }
    }
}

impl Deref for Descriptor {
    type Target = ObjectHeader;

    fn deref(&self) -> &ObjectHeader {
        self.header()
    }
}

impl From<&Descriptor> for Descriptor {
    fn from(object: &Descriptor) -> Descriptor {
        object.clone()
    }
}

/// Implements, for each kind, the access to its header and the conversions to and from
/// [`Descriptor`].
macro_rules! descriptor_kinds {
    ($($variant:ident($desc:ty), $accessor:ident, [$kinds:pat];)*) => {
        impl Descriptor {
            pub fn header(&self) -> &ObjectHeader {
                match self {
                    $(Descriptor::$variant(desc) => &desc.header,)*
                }
            }

            /// Returns the header for modification. Copies the descriptor if it is shared.
            pub fn header_mut(&mut self) -> &mut ObjectHeader {
                match self {
                    $(Descriptor::$variant(desc) => &mut Arc::make_mut(desc).header,)*
                }
            }

            $(
                /// Returns the typed descriptor, or `None` if the object is of another kind.
                pub fn $accessor(&self) -> Option<&Arc<$desc>> {
                    match self {
                        Descriptor::$variant(desc) => Some(desc),
                        _ => None,
                    }
                }
            )*
        }

        $(
            impl Deref for $desc {
                type Target = ObjectHeader;

                fn deref(&self) -> &ObjectHeader {
                    &self.header
                }
            }

            impl DerefMut for $desc {
                fn deref_mut(&mut self) -> &mut ObjectHeader {
                    &mut self.header
                }
            }

            impl From<Arc<$desc>> for Descriptor {
                fn from(desc: Arc<$desc>) -> Descriptor {
                    assert!(matches!(desc.header.kind, $kinds), "the header is of another kind");
                    Descriptor::$variant(desc)
                }
            }

            impl From<&Arc<$desc>> for Descriptor {
                fn from(desc: &Arc<$desc>) -> Descriptor {
                    Arc::clone(desc).into()
                }
            }

            impl From<$desc> for Descriptor {
                fn from(desc: $desc) -> Descriptor {
                    Arc::new(desc).into()
                }
            }
        )*
    };
}

descriptor_kinds! {
    Relation(TableDesc), as_table,
        [DescriptorKind::Table | DescriptorKind::View | DescriptorKind::MaterializedView | DescriptorKind::Sequence];
    Type(TypeDesc), as_type, [DescriptorKind::Type];
    TextSearch(TextSearchDesc), as_text_search, [DescriptorKind::TextSearch(_)];
    Routine(RoutineDesc), as_routine, [DescriptorKind::Routine];
    Collation(crate::CollationDesc), as_collation, [DescriptorKind::Collation];
    Operator(OperatorDesc), as_operator, [DescriptorKind::Operator];
    Cast(CastDesc), as_cast, [DescriptorKind::Cast];
    Extension(ExtensionDesc), as_extension, [DescriptorKind::Extension];
    ExtensionFile(ExtensionFileDesc), as_extension_file, [DescriptorKind::ExtensionFile];
    Schema(SchemaDesc), as_schema, [DescriptorKind::Schema];
    Database(DatabaseDesc), as_database, [DescriptorKind::Database];
    Publication(PublicationDesc), as_publication, [DescriptorKind::Publication];
    RoleSettings(RoleSettingsDesc), as_role_settings, [DescriptorKind::RoleSettings];
    Tablespace(TablespaceDesc), as_tablespace, [DescriptorKind::Tablespace];
}
