//! The five domains of `information_schema`. Tools that copy PostgreSQL's view definitions cast to
//! them. Cairn's own views use their base types.

use std::sync::LazyLock;

use cairn_sql_catalog::{DescriptorKind, ObjectHeader, TypeDesc, TypeForm, oids};
use cairn_sql_types::collation::{self, Derivation};
use cairn_sql_types::domain::{Domain, DomainCheck};
use cairn_sql_types::{Oid, Type, TypeKind};

use crate::cell::OWNER;

/// The descriptors of these domains, shared by all databases. Stored definitions refer to their
/// OIDs, so those must not change.
pub static STANDARD_DOMAINS: LazyLock<[TypeDesc; 5]> = LazyLock::new(|| {
    let over = |kind, modifier| Domain {
        base: Type::with_modifier(kind, modifier).with_collation(Derivation::implicit(collation::C)),
        not_null: None,
        default: None,
        checks: Vec::new(),
    };
    let check = |name: &str, condition: &str| {
        vec![DomainCheck { name: name.into(), condition: condition.into(), validated: true }]
    };
    let cardinal_number =
        Domain { checks: check("cardinal_number_domain_check", "VALUE >= 0"), ..over(TypeKind::Int4, -1) };
    let time_stamp =
        Domain { default: Some("CURRENT_TIMESTAMP(2)".into()), ..over(TypeKind::TimestampTz, 2) };
    // The modifier 7 stands for varchar(3).
    let yes_or_no =
        Domain { checks: check("yes_or_no_check", "VALUE IN ('YES', 'NO')"), ..over(TypeKind::Varchar, 7) };
    [
        descriptor(13_211, "cardinal_number", cardinal_number),
        descriptor(13_212, "character_data", over(TypeKind::Varchar, -1)),
        descriptor(13_213, "sql_identifier", over(TypeKind::Name, -1)),
        descriptor(13_214, "time_stamp", time_stamp),
        descriptor(13_215, "yes_or_no", yes_or_no),
    ]
});

fn descriptor(id: Oid, name: &str, domain: Domain) -> TypeDesc {
    let header = ObjectHeader::new(DescriptorKind::Type, id, oids::INFORMATION_SCHEMA, name).owned_by(OWNER);
    TypeDesc { header, array: 0, form: TypeForm::Domain(domain) }
}
