//! The five domains of `information_schema`. Tools that copy PostgreSQL's view definitions cast to
//! them. Cairn's own views use their base types.

use std::sync::LazyLock;

use cairn_sql_catalog::codec::time_stamp_default;
use cairn_sql_catalog::tree::{Call, Cast, CastBy, Constant, Definition, Expr, Form, Function, ROW};
use cairn_sql_catalog::{DescriptorKind, ObjectHeader, TypeDesc, TypeForm, oids};
use cairn_sql_types::collation::{self, Derivation};
use cairn_sql_types::domain::{Domain, DomainCheck};
use cairn_sql_types::{Oid, Type, TypeKind};

use crate::cell::OWNER;

/// The OIDs of the functions `int4ge` and `texteq`.
const INT4GE: Oid = 150;
const TEXTEQ: Oid = 67;

/// The descriptors of these domains, shared by all databases. Stored definitions refer to their
/// OIDs, so those must not change.
pub static STANDARD_DOMAINS: LazyLock<[TypeDesc; 5]> = LazyLock::new(|| {
    let over = |kind, modifier| Domain {
        base: Type::with_modifier(kind, modifier).with_collation(Derivation::implicit(collation::C)),
        not_null: None,
        default: None,
        checks: Vec::new(),
    };
    let checked = |name: &str, test: Form, args: [Expr; 2], domain: Domain| {
        let condition = Definition::of_expr(Expr::test(test, args.into())).encode();
        Domain { checks: vec![DomainCheck { name: name.into(), condition, validated: true }], ..domain }
    };
    let value = |kind: TypeKind| Expr::leaf(Form::Column(ROW, 1), kind);
    let constant = |text: &str, kind: TypeKind| Expr::leaf(Form::Const(Constant::Text(text.into())), kind);
    let cardinal_number = checked(
        "cardinal_number_domain_check",
        Form::Call(Call::new(Function::BuiltIn(INT4GE))),
        [value(TypeKind::Int4), constant("0", TypeKind::Int4)],
        over(TypeKind::Int4, -1),
    );
    let time_stamp = Domain { default: Some(time_stamp_default()), ..over(TypeKind::TimestampTz, 2) };
    let cast = Form::Cast(Cast { by: CastBy::BuiltIn, is_explicit: false });
    let as_text = Expr::new(cast, vec![value(TypeKind::Varchar)], TypeKind::Text);
    let yes_or_no = checked(
        "yes_or_no_check",
        Form::AnyArray { operator: TEXTEQ, all: false },
        [as_text, constant("{YES,NO}", TypeKind::TextArray)],
        // The modifier 7 stands for varchar(3).
        over(TypeKind::Varchar, 7),
    );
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
