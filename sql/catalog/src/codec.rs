//! The on-disk encoding of descriptors.
//!
//! Descriptors are stored as protocol buffers, so fields can be added. An older binary ignores
//! unknown fields, which is unsafe for some features. Each descriptor therefore carries a format
//! number, and a binary rejects formats newer than [`FORMAT`].
//!
//! A new field that holds an OID, or a definition that contains one, must also be handled by
//! [`Renumbering`].

mod collation;
mod define;
mod partition;
mod policy;
mod publication;
mod release;
mod renumber;
mod routine;
mod rule;
mod statistics;
mod text_search;

pub use release::{DUMP_AND_RESTORE, check_released, time_stamp_default};
pub use renumber::Renumbering;

use cairn_sql_parser::ast::{ExclusionOp, TriggerState};
use cairn_sql_types::collation::{Derivation, Locale};
use cairn_sql_types::domain::{Domain, DomainCheck};
use cairn_sql_types::regconfig::SearchKind;
use cairn_sql_types::{
    Datum, EnumLabel, EnumLabels, Field, Result, SqlError, SqlState, StoredDefinition, Type, TypeKind,
};
use prost::Message;

use self::partition::{decode_key, encode_bound, encode_key};
use crate::change_log::{LogLevel, LogScope};
use crate::dependency::Part;
use crate::descriptor::extension::ExtensionMembership;
use crate::descriptor::extension_package::ExtensionFileDesc;
use crate::descriptor::role_settings::RoleSettingsDesc;
use crate::descriptor::tablespace::{MAX_TABLESPACES, Placement, TablespaceDesc};
use crate::descriptor::text_search::TextSearchDesc;
use crate::privilege::{AclItem, DefaultPrivileges, Privileges};
pub use crate::proto::StoredStats;
use crate::proto::{
    StoredAcl, StoredAclItem, StoredCheck, StoredColumn, StoredColumnStats, StoredComment, StoredDatabase,
    StoredDefaultPrivileges, StoredDomainCheck, StoredEventTrigger, StoredExpression, StoredFkTriggerState,
    StoredForeignKey, StoredIndex, StoredIndexColumn, StoredIndexStats, StoredLabel, StoredMember,
    StoredPart, StoredPartitionFkName, StoredPolicy, StoredRule, StoredSequence, StoredSetting, StoredTable,
    StoredTrigger, StoredType, StoredView,
};
use crate::rowenc::value;
use crate::{
    CastDesc, CheckDesc, ColumnDesc, ColumnStats, ColumnStorage, DatabaseDesc, DeferredKey, Descriptor,
    DescriptorKind, DroppedColumn, ExtensionDesc, FIRST_USER_OID, ForeignKeyDesc, Identity, IndexColumn,
    IndexDesc, IndexKey, IndexMethod, Inherited, NotNullDesc, ObjectHeader, OnCommit, OperatorDesc,
    PartitionBound, ReferentialAction, ReplicaIdentity, RoutineDesc, RowExpression, SchemaDesc, SequenceDesc,
    TableDesc, TableStats, TypeDesc, TypeForm, ViewDesc, choose_name, oids,
};

/// The newest descriptor format that this binary reads. Each descriptor is written in the oldest
/// format that can represent it:
///
/// - 1: the initial format
/// - 2: triggers, generated columns, and partial, expression and other non-plain indexes
/// - 3: inheritance and partitioning
/// - 4: row-level security and extensions
/// - 5: rules
/// - 6: aggregates, operators and casts
/// - 7: event triggers
/// - 8: exclusion operators other than `=` and `&&`, and arrays of domains
/// - 9: statistics objects
/// - 10: collations that use ICU
/// - 11: publications and role settings in rows of their own
/// - 12: domains in operators, casts and the states of aggregates; NOT NULL constraints that are
///   NOT VALID or NO INHERIT
/// - 13: distributed schemas, and tables that were distributed from cluster version 4 on
/// - 14: tablespaces, and the objects in them
/// - 15: extension files, extensions with scripts, and their members
pub const FORMAT: u32 = 15;

/// Set for a deferrable unique constraint or an exclusion constraint.
const FLAG_DEFERRED_KEY: u32 = 1;
const FLAG_EXCLUSION: u32 = 2;
const FLAG_DEFERRABLE: u32 = 4;
const FLAG_INITIALLY_DEFERRED: u32 = 8;
const FLAG_TEMPORAL: u32 = 16;

/// Referential actions, indexed by their stored number.
const ACTIONS: [ReferentialAction; 5] = [
    ReferentialAction::NoAction,
    ReferentialAction::Restrict,
    ReferentialAction::Cascade,
    ReferentialAction::SetNull,
    ReferentialAction::SetDefault,
];

impl From<&TableStats> for StoredStats {
    fn from(stats: &TableStats) -> StoredStats {
        StoredStats {
            rows: stats.rows,
            row_bytes: stats.row_bytes,
            columns: stats
                .columns
                .iter()
                .map(|c| StoredColumnStats {
                    distinct: c.distinct,
                    null_fraction: c.null_fraction,
                    histogram: c.histogram.clone(),
                    common: c.common.iter().map(|(value, _)| value.clone()).collect(),
                    fractions: c.common.iter().map(|(_, fraction)| *fraction).collect(),
                })
                .collect(),
            groups: stats.groups.iter().map(Into::into).collect(),
            indexes: stats
                .expression_indexes
                .iter()
                .map(|&(index, distinct)| StoredIndexStats { index, distinct })
                .collect(),
            collected_at: stats.collected_at,
            is_automatic: stats.is_automatic,
        }
    }
}

impl From<StoredStats> for TableStats {
    fn from(s: StoredStats) -> TableStats {
        TableStats {
            row_bytes: s.row_bytes,
            rows: s.rows,
            columns: s
                .columns
                .into_iter()
                .map(|c| {
                    let common = c.common.into_iter().zip(c.fractions).collect();
                    ColumnStats::from_stored(c.distinct, c.null_fraction, common, c.histogram)
                })
                .collect(),
            groups: s.groups.into_iter().map(Into::into).collect(),
            expression_indexes: s.indexes.iter().map(|i| (i.index, i.distinct)).collect(),
            collected_at: s.collected_at,
            is_automatic: s.is_automatic,
        }
    }
}

/// Encodes a descriptor.
pub fn encode(object: &Descriptor) -> Result<Vec<u8>> {
    // Only relations use `next_attnum`. Other objects store 1, or 0 if bootstrap created them.
    let common = StoredTable {
        format: required_format(object),
        next_attnum: 1,
        tablespace: object.tablespace().into(),
        ..encode_header(object)
    };
    let stored = match object {
        Descriptor::Relation(table) => encode_relation(table, common)?,
        Descriptor::Type(ty) => StoredTable { definition: Some(encode_definition(ty)), ..common },
        Descriptor::TextSearch(search) => {
            StoredTable { text_search: Some((&search.definition).into()), ..common }
        }
        Descriptor::Routine(routine) => StoredTable { routine: Some((&routine.definition).into()), ..common },
        Descriptor::Collation(collation) => {
            StoredTable { locale: Some((&collation.locale).into()), ..common }
        }
        Descriptor::Operator(operator) => {
            StoredTable { operator: Some((&operator.definition).into()), ..common }
        }
        Descriptor::Cast(cast) => StoredTable { cast: Some((&cast.definition).into()), ..common },
        Descriptor::Tablespace(tablespace) => StoredTable {
            tablespace: tablespace.number.into(),
            regions: tablespace.placement.regions.clone(),
            survives_region: tablespace.placement.survives_region,
            ..common
        },
        Descriptor::Extension(extension) => {
            StoredTable { installed_version: extension.installed.clone(), ..common }
        }
        Descriptor::ExtensionFile(file) => StoredTable { contents: file.contents.clone(), ..common },
        Descriptor::Schema(schema) => StoredTable {
            next_attnum: (schema.id >= FIRST_USER_OID && !schema.is_initial).into(),
            bucket: schema.bucket.map(u32::from),
            default_privileges: encode_default_privileges(&schema.default_privileges),
            ..common
        },
        Descriptor::Database(database) => StoredTable {
            next_attnum: (database.id >= FIRST_USER_OID).into(),
            subscriptions: database.subscriptions.clone(),
            database: Some(StoredDatabase::from(&**database)),
            locale: (database.locale != Locale::default()).then(|| (&database.locale).into()),
            event_triggers: database.event_triggers.iter().map(StoredEventTrigger::from).collect(),
            default_privileges: encode_default_privileges(&database.default_privileges),
            ..common
        },
        Descriptor::Publication(publication) => {
            StoredTable { publication: Some((&**publication).into()), ..common }
        }
        Descriptor::RoleSettings(of_role) => {
            StoredTable { role_settings: encode_settings(&of_role.settings), ..common }
        }
    };
    Ok(stored.encode_to_vec())
}

/// Encodes the tombstone of an initial database or schema. It decodes to a descriptor with an empty
/// name.
pub(crate) fn encode_tombstone(object: &ObjectHeader) -> Vec<u8> {
    let header = ObjectHeader::new(object.kind, object.id, 0, "");
    StoredTable { format: 1, next_attnum: 1, ..encode_header(&header) }.encode_to_vec()
}

/// Returns a `StoredTable` with only the header's fields set.
fn encode_header(header: &ObjectHeader) -> StoredTable {
    let comment =
        |(part, text): (&Part, &String)| StoredComment { part: encode_part(*part), text: text.clone() };
    let acl = |(part, list): (&Part, &Vec<AclItem>)| StoredAcl {
        part: encode_part(*part),
        list: list.iter().map(StoredAclItem::from).collect(),
    };
    StoredTable {
        id: header.id,
        schema: header.schema,
        name: header.name.clone(),
        kind: match header.kind {
            DescriptorKind::Table => 0,
            DescriptorKind::Sequence => 1,
            DescriptorKind::Type => 2,
            DescriptorKind::View => 3,
            DescriptorKind::MaterializedView => 4,
            DescriptorKind::Routine => 5,
            DescriptorKind::TextSearch(SearchKind::Configuration) => 140,
            DescriptorKind::TextSearch(SearchKind::Dictionary) => 141,
            DescriptorKind::Schema => 6,
            DescriptorKind::Database => 7,
            DescriptorKind::Extension => 8,
            DescriptorKind::Collation => 110,
            DescriptorKind::Operator => 9,
            DescriptorKind::Cast => 10,
            DescriptorKind::Publication => 11,
            DescriptorKind::RoleSettings => 12,
            DescriptorKind::Tablespace => 13,
            DescriptorKind::ExtensionFile => 14,
        },
        version: header.version,
        owner: header.owner,
        comments: header.comments.iter().map(comment).collect(),
        grants: header.grants.iter().map(acl).collect(),
        membership: header.membership.as_ref().map(|membership| StoredMember {
            extension: membership.extension,
            initial_grants: membership.initial_grants.iter().map(acl).collect(),
            dump_condition: membership.dump_condition.clone(),
        }),
        ..StoredTable::default()
    }
}

/// Adds the fields of a relation to `common`, which holds the format and the header.
fn encode_relation(table: &TableDesc, common: StoredTable) -> Result<StoredTable> {
    let columns = table.columns.iter().map(encode_column).collect::<Result<_>>()?;
    Ok(StoredTable {
        columns,
        indexes: table.indexes.iter().map(|index| encode_index(index, table)).collect(),
        next_attnum: table.next_attnum as i32,
        stats: table.stats.as_deref().map(StoredStats::from),
        dropped: table
            .dropped
            .iter()
            .map(|d| StoredColumn { attnum: d.attnum as i32, ..encode_type(d.ty) })
            .collect(),
        sequence: table.sequence.as_ref().map(|s| StoredSequence {
            start: s.start,
            increment: s.increment,
            min: s.min,
            max: s.max,
            cycle: s.cycle,
            owner_table: s.owned_by.map_or(0, |(table, _)| table),
            owner_attnum: s.owned_by.map_or(0, |(_, attnum)| attnum as i32),
            type_oid: s.ty.oid(),
            cache: s.cache,
            state_id: s.state_id,
            key_byte: s.is_placed().then_some(u32::from(s.key_byte)),
        }),
        checks: table.checks.iter().map(StoredCheck::from).collect(),
        foreign_keys: table.foreign_keys.iter().map(StoredForeignKey::from).collect(),
        referenced_by: table.referenced_by.clone(),
        options: table.options.clone(),
        replica_identity: match table.replica_identity {
            ReplicaIdentity::Default => 0,
            ReplicaIdentity::Full => 1,
            ReplicaIdentity::Nothing => 2,
            ReplicaIdentity::Index(index) => index,
        },
        view: table.view.as_ref().map(StoredView::from),
        of_type: table.of_type.unwrap_or(0),
        triggers: table.triggers.iter().map(StoredTrigger::from).collect(),
        fk_trigger_states: table
            .fk_trigger_states
            .iter()
            .map(|(key, state)| StoredFkTriggerState { key: *key, state: state.letter().into() })
            .collect(),
        partition_fk_names: table
            .partition_fk_names
            .iter()
            .map(|(&(key, partition), name)| StoredPartitionFkName { key, partition, name: name.clone() })
            .collect(),
        detach_pending: table.detach_pending,
        unlogged: table.unlogged,
        tablespace: table.tablespace.into(),
        buckets_inverted_indexes: table.buckets_inverted_indexes,
        parents: table.parents.clone(),
        partition_key: table.partition_key.as_ref().map(|key| encode_key(key, table)),
        bound: table.bound.as_ref().map(encode_bound).transpose()?,
        policies: table.policies.iter().map(StoredPolicy::from).collect(),
        statistics_objects: table.statistics_objects.iter().map(Into::into).collect(),
        row_security: table.row_security,
        forces_row_security: table.forces_row_security,
        rules: table.rules.iter().map(StoredRule::from).collect(),
        ..common
    })
}

fn encode_default_privileges(all: &[DefaultPrivileges]) -> Vec<StoredDefaultPrivileges> {
    let encode = |defaults: &DefaultPrivileges| StoredDefaultPrivileges {
        id: defaults.id,
        role: defaults.role,
        kind: defaults.kind_names().0.into(),
        list: defaults.acl.iter().map(StoredAclItem::from).collect(),
    };
    all.iter().map(encode).collect()
}

fn encode_part(part: Part) -> StoredPart {
    let (kind, number) = match part {
        Part::Whole => (0, 0),
        Part::Column(attnum) => (1, attnum as u32),
        Part::Default(attnum) => (2, attnum as u32),
        Part::Constraint(id) => (3, id),
        Part::Index(id) => (4, id),
        Part::Trigger(id) => (5, id),
        Part::Array => (6, 0),
        Part::Policy(id) => (7, id),
        Part::Publication(id) => (150, id),
        Part::Rule(id) => (8, id),
        Part::Statistics(id) => (9, id),
    };
    StoredPart { kind, number }
}

fn decode_part(stored: StoredPart) -> Result<Part> {
    Ok(match stored.kind {
        0 => Part::Whole,
        1 => Part::Column(stored.number as i16),
        2 => Part::Default(stored.number as i16),
        3 => Part::Constraint(stored.number),
        4 => Part::Index(stored.number),
        5 => Part::Trigger(stored.number),
        6 => Part::Array,
        7 => Part::Policy(stored.number),
        150 => Part::Publication(stored.number),
        8 => Part::Rule(stored.number),
        9 => Part::Statistics(stored.number),
        _ => return Err(corrupt("unknown part of an object")),
    })
}

impl TryFrom<StoredDefaultPrivileges> for DefaultPrivileges {
    type Error = SqlError;

    fn try_from(stored: StoredDefaultPrivileges) -> Result<DefaultPrivileges> {
        let kind = DefaultPrivileges::KINDS.iter().find(|(_, letter, _)| u32::from(*letter) == stored.kind);
        let kind = kind.ok_or_else(|| corrupt("unknown object kind in default privileges"))?.0;
        let acl = stored.list.into_iter().map(AclItem::from).collect();
        Ok(DefaultPrivileges { id: stored.id, role: stored.role, kind, acl })
    }
}

impl From<&AclItem> for StoredAclItem {
    fn from(item: &AclItem) -> StoredAclItem {
        let AclItem { grantee, grantor, privileges, grantable } = *item;
        StoredAclItem { grantee, grantor, privileges: privileges.0.into(), grantable: grantable.0.into() }
    }
}

impl From<StoredAclItem> for AclItem {
    fn from(stored: StoredAclItem) -> AclItem {
        let StoredAclItem { grantee, grantor, privileges, grantable } = stored;
        AclItem {
            grantee,
            grantor,
            privileges: Privileges(privileges as u16),
            grantable: Privileges(grantable as u16),
        }
    }
}

impl From<&DatabaseDesc> for StoredDatabase {
    fn from(database: &DatabaseDesc) -> StoredDatabase {
        StoredDatabase {
            is_template: database.is_template,
            refuses_connections: !database.allows_connections,
            connection_limit: (database.connection_limit >= 0).then_some(database.connection_limit),
            plpgsql_comment: database.plpgsql_comment.clone(),
            log_level: database.log_level as u32,
            has_log_scope: database.log_scope.0.is_some(),
            log_scope: database.log_scope.0.iter().flatten().copied().collect(),
            settings: encode_settings(&database.settings),
        }
    }
}

fn encode_settings(settings: &[(String, String)]) -> Vec<StoredSetting> {
    settings.iter().cloned().map(|(name, value)| StoredSetting { role: 0, name, value }).collect()
}

fn decode_settings(stored: Vec<StoredSetting>) -> Vec<(String, String)> {
    stored.into_iter().map(|setting| (setting.name, setting.value)).collect()
}

fn widen_attnums(numbers: &[i16]) -> Vec<i32> {
    numbers.iter().map(|n| i32::from(*n)).collect()
}

fn narrow_attnums(numbers: Vec<i32>) -> Vec<i16> {
    numbers.into_iter().map(|n| n as i16).collect()
}

impl From<&CheckDesc> for StoredCheck {
    fn from(check: &CheckDesc) -> StoredCheck {
        StoredCheck {
            id: check.id,
            name: check.name.clone(),
            condition: check.condition.to_string(),
            columns: widen_attnums(&check.columns),
            no_inherit: check.no_inherit,
            not_enforced: check.not_enforced,
            not_valid: !check.validated,
            inherited: encode_inherited(check.inherited),
        }
    }
}

impl From<StoredCheck> for CheckDesc {
    fn from(stored: StoredCheck) -> CheckDesc {
        CheckDesc {
            id: stored.id,
            name: stored.name,
            condition: StoredDefinition::new(stored.condition),
            columns: narrow_attnums(stored.columns),
            no_inherit: stored.no_inherit,
            not_enforced: stored.not_enforced,
            validated: !stored.not_valid,
            inherited: decode_inherited(stored.inherited),
        }
    }
}

impl From<&ForeignKeyDesc> for StoredForeignKey {
    fn from(key: &ForeignKeyDesc) -> StoredForeignKey {
        let number = |action| {
            let position = ACTIONS.iter().position(|other| *other == action);
            position.expect("all actions are listed") as u32
        };
        StoredForeignKey {
            id: key.id,
            name: key.name.clone(),
            columns: widen_attnums(&key.columns),
            table: key.table,
            referenced: widen_attnums(&key.referenced),
            full: key.full,
            on_update: number(key.on_update),
            on_delete: number(key.on_delete),
            set_columns: widen_attnums(&key.set_columns),
            is_temporal: key.is_temporal,
            deferrable: key.deferrable,
            deferred: key.deferred,
            not_valid: !key.validated,
            not_enforced: key.not_enforced,
            parent: key.parent.unwrap_or(0),
        }
    }
}

impl TryFrom<StoredForeignKey> for ForeignKeyDesc {
    type Error = SqlError;

    fn try_from(stored: StoredForeignKey) -> Result<ForeignKeyDesc> {
        let action = |number: u32| {
            let action = ACTIONS.get(number as usize).copied();
            action.ok_or_else(|| corrupt("unknown referential action"))
        };
        Ok(ForeignKeyDesc {
            id: stored.id,
            name: stored.name,
            columns: narrow_attnums(stored.columns),
            table: stored.table,
            referenced: narrow_attnums(stored.referenced),
            full: stored.full,
            not_enforced: stored.not_enforced,
            on_update: action(stored.on_update)?,
            on_delete: action(stored.on_delete)?,
            set_columns: narrow_attnums(stored.set_columns),
            is_temporal: stored.is_temporal,
            deferrable: stored.deferrable,
            deferred: stored.deferred,
            validated: !stored.not_valid,
            parent: (stored.parent != 0).then_some(stored.parent),
        })
    }
}

/// Packs the number of parents into the low 16 bits. Bit 16 is set if the column or constraint has
/// no local definition.
fn encode_inherited(inherited: Inherited) -> u32 {
    u32::from(inherited.parents) | u32::from(inherited.inherited_only) << 16
}

fn decode_inherited(stored: u32) -> Inherited {
    Inherited { parents: stored as u16, inherited_only: stored >> 16 != 0 }
}

/// Returns the oldest format that can represent the descriptor.
fn required_format(object: &Descriptor) -> u32 {
    match object {
        Descriptor::ExtensionFile(_) => 15,
        _ if object.needs_extension_scripts() => 15,
        Descriptor::Tablespace(_) => 14,
        _ if object.tablespace() != 0 => 14,
        _ if object.needs_bucket_layouts() => 13,
        _ if define::has_domains(object) => 12,
        Descriptor::Relation(table)
            if table.not_null_constraints().any(|(column, own)| own.no_inherit || !column.not_null) =>
        {
            12
        }
        Descriptor::Publication(_) | Descriptor::RoleSettings(_) => 11,
        Descriptor::Collation(_) => 10,
        Descriptor::Database(database) if database.locale.collator != Default::default() => 10,
        Descriptor::Relation(table) if table.indexes.iter().any(|index| index.collation_version != 0) => 10,
        _ if !object.declared_collations().is_empty() => 10,
        Descriptor::Relation(table) => required_relation_format(table),
        Descriptor::Database(database) if !database.event_triggers.is_empty() => 7,
        Descriptor::Routine(routine) if routine.definition.aggregate.is_some() => 6,
        Descriptor::Operator(_) | Descriptor::Cast(_) => 6,
        Descriptor::Extension(_) => 4,
        // An older binary rejects the kind.
        Descriptor::TextSearch(_) => 9,
        Descriptor::Type(_) | Descriptor::Routine(_) | Descriptor::Schema(_) | Descriptor::Database(_) => 1,
    }
}

fn required_relation_format(table: &TableDesc) -> u32 {
    match table {
        _ if !table.statistics_objects.is_empty() => 9,
        _ if table.indexes.iter().flat_map(|index| &index.columns).any(has_operator) => 8,
        _ if table.columns.iter().any(|column| column.ty.domain().is_some() && column.ty.named_oid().1) => 8,
        _ if !table.rules.is_empty() => 5,
        _ if table.row_security || table.forces_row_security || !table.policies.is_empty() => 4,
        _ if !table.parents.is_empty() || table.is_partitioned() => 3,
        _ if fits_format_1(table) => 1,
        _ => 2,
    }
}

/// Returns whether a binary that reads only format 1 would handle the table correctly.
fn fits_format_1(table: &TableDesc) -> bool {
    let is_plain = |index: &IndexDesc| {
        index.is_plain()
            && index.included.is_empty()
            && !index.nulls_not_distinct
            && index.deferred_key.is_none()
    };
    table.triggers.is_empty()
        && table.indexes.iter().all(is_plain)
        && table.columns.iter().all(|column| column.generated.is_none())
}

/// Returns whether an index column needs [`StoredIndexColumn::operator`].
fn has_operator(column: &IndexColumn) -> bool {
    !matches!(column.exclusion_op, ExclusionOp::Equal | ExclusionOp::Overlapping)
}

fn encode_index_column(column: &IndexColumn, table: &TableDesc) -> StoredIndexColumn {
    let (collation, collation_oid) = collation::encode_reference(column.collation);
    let stored = StoredIndexColumn {
        descending: column.descending,
        nulls_first: column.nulls_first,
        collation,
        collation_oid,
        collator: column.collator.to_stored(),
        class: column.opclass.clone(),
        class_options: column.class_options.clone(),
        overlaps: column.exclusion_op == ExclusionOp::Overlapping,
        operator: has_operator(column).then(|| column.exclusion_op.symbol().to_owned()),
        ..StoredIndexColumn::default()
    };
    match &column.key {
        IndexKey::Column(position) => {
            StoredIndexColumn { attnum: table.columns[*position].attnum.into(), ..stored }
        }
        IndexKey::Expression(name, expression) => {
            StoredIndexColumn { expression: Some(expression.into()), name: name.clone(), ..stored }
        }
    }
}

/// `position` maps an attribute number to the column's position.
fn decode_index_column(
    column: StoredIndexColumn,
    position: &impl Fn(i32) -> Result<usize>,
) -> Result<IndexColumn> {
    let key = match column.expression {
        None => IndexKey::Column(position(column.attnum)?),
        Some(expression) => IndexKey::Expression(column.name, expression.try_into()?),
    };
    let exclusion_op = match &column.operator {
        Some(symbol) => {
            ExclusionOp::from_symbol(symbol).ok_or_else(|| corrupt("unknown exclusion operator"))?
        }
        None if column.overlaps => ExclusionOp::Overlapping,
        None => ExclusionOp::Equal,
    };
    let collation = collation::decode_reference(column.collation.as_deref(), column.collation_oid);
    let collator = collation::decode_collator(column.collator)?;
    let StoredIndexColumn { descending, nulls_first, class: opclass, class_options, .. } = column;
    Ok(IndexColumn {
        key,
        descending,
        nulls_first,
        collation,
        collator,
        opclass,
        class_options,
        exclusion_op,
    })
}

fn encode_index(index: &IndexDesc, table: &TableDesc) -> StoredIndex {
    let attnum = |position: usize| i32::from(table.columns[position].attnum);
    StoredIndex {
        id: index.id,
        name: index.name.clone(),
        unique: index.unique,
        columns: index.columns.iter().map(|column| encode_index_column(column, table)).collect(),
        primary_key: index.primary_key,
        constraint: index.constraint,
        collation_version: index.collation_version,
        predicate: index.predicate.as_ref().map(StoredExpression::from),
        included: index.included.iter().map(|position| attnum(*position)).collect(),
        nulls_not_distinct: index.nulls_not_distinct,
        method: if index.method == IndexMethod::default() {
            String::new()
        } else {
            index.method.name().into()
        },
        options: index.options.clone(),
        deferred_key_flags: index.deferred_key.map_or(0, |late| {
            let mark = |is_set: bool, mark: u32| if is_set { mark } else { 0 };
            FLAG_DEFERRED_KEY
                | mark(late.exclusion, FLAG_EXCLUSION)
                | mark(late.is_temporal, FLAG_TEMPORAL)
                | mark(late.deferrable, FLAG_DEFERRABLE)
                | mark(late.deferred, FLAG_INITIALLY_DEFERRED)
        }),
        is_clustered: index.is_clustered,
        parent: index.parent.unwrap_or(0),
        is_incomplete: index.is_incomplete,
    }
}

/// `position` maps an attribute number to the column's position.
fn decode_index(index: StoredIndex, position: &impl Fn(i32) -> Result<usize>) -> Result<IndexDesc> {
    let column = |column: StoredIndexColumn| decode_index_column(column, position);
    let method = match index.method.as_str() {
        "" => IndexMethod::default(),
        name => IndexMethod::from_name(name).ok_or_else(|| corrupt("unknown index access method"))?,
    };
    Ok(IndexDesc {
        id: index.id,
        name: index.name,
        unique: index.unique,
        columns: index.columns.into_iter().map(column).collect::<Result<_>>()?,
        primary_key: index.primary_key,
        constraint: index.constraint,
        collation_version: index.collation_version,
        predicate: index.predicate.map(RowExpression::try_from).transpose()?,
        included: index.included.into_iter().map(position).collect::<Result<_>>()?,
        nulls_not_distinct: index.nulls_not_distinct,
        method,
        options: index.options,
        deferred_key: (index.deferred_key_flags & FLAG_DEFERRED_KEY != 0).then_some(DeferredKey {
            exclusion: index.deferred_key_flags & FLAG_EXCLUSION != 0,
            is_temporal: index.deferred_key_flags & FLAG_TEMPORAL != 0,
            deferrable: index.deferred_key_flags & FLAG_DEFERRABLE != 0,
            deferred: index.deferred_key_flags & FLAG_INITIALLY_DEFERRED != 0,
        }),
        is_clustered: index.is_clustered,
        parent: (index.parent != 0).then_some(index.parent),
        is_incomplete: index.is_incomplete,
    })
}

impl From<&RowExpression> for StoredExpression {
    fn from(expression: &RowExpression) -> StoredExpression {
        let StoredColumn { type_oid, modifier, representation, array_or_element, .. } =
            encode_type(expression.ty);
        let collation_oid = expression.ty.collation.declared().unwrap_or(0);
        let (text, columns) = (expression.text.to_string(), widen_attnums(&expression.columns));
        StoredExpression {
            text,
            columns,
            type_oid,
            modifier,
            representation,
            array_or_element,
            collation_oid,
            body_objects: expression.body_objects.to_vec(),
            is_virtual: expression.is_virtual,
        }
    }
}

impl TryFrom<StoredExpression> for RowExpression {
    type Error = SqlError;

    fn try_from(stored: StoredExpression) -> Result<RowExpression> {
        let StoredExpression {
            text,
            columns,
            type_oid,
            modifier,
            representation,
            array_or_element,
            collation_oid,
            body_objects,
            is_virtual,
        } = stored;
        let ty = StoredColumn {
            type_oid,
            modifier,
            representation,
            array_or_element,
            collation_oid,
            ..StoredColumn::default()
        };
        let mut expression =
            RowExpression::new(StoredDefinition::new(text), decode_type(&ty)?, narrow_attnums(columns));
        (expression.body_objects, expression.is_virtual) = (body_objects.into(), is_virtual);
        Ok(expression)
    }
}

impl From<&ViewDesc> for StoredView {
    fn from(view: &ViewDesc) -> StoredView {
        StoredView {
            query: view.query.to_string(),
            options: view.options.iter().flat_map(|(name, value)| [name.clone(), value.clone()]).collect(),
            is_empty: view.is_unpopulated,
        }
    }
}

impl From<StoredView> for ViewDesc {
    fn from(stored: StoredView) -> ViewDesc {
        let options = stored.options.chunks_exact(2).map(|pair| (pair[0].clone(), pair[1].clone()));
        ViewDesc {
            query: StoredDefinition::new(stored.query),
            options: options.collect(),
            is_unpopulated: stored.is_empty,
        }
    }
}

fn encode_column(column: &ColumnDesc) -> Result<StoredColumn> {
    let missing = match &column.missing {
        None | Some(Datum::Null) => None,
        Some(datum) => Some(value::encode_datum(datum, column.ty.kind)?),
    };
    let not_null = column.not_null_constraint.as_ref();
    Ok(StoredColumn {
        name: column.name.clone(),
        not_null: column.not_null,
        not_null_name: not_null.map(|constraint| constraint.name.clone()),
        not_null_id: not_null.map_or(0, |constraint| constraint.id),
        not_null_no_inherit: not_null.is_some_and(|constraint| constraint.no_inherit),
        not_null_inherited_only: not_null.is_some_and(|constraint| constraint.inherited_only),
        default_text: column.default.as_deref().map(str::to_owned),
        attnum: column.attnum as i32,
        hidden: column.hidden,
        missing,
        generated: column.generated.as_ref().map(StoredExpression::from),
        identity: match column.identity {
            None => 0,
            Some(Identity::Always) => 1,
            Some(Identity::ByDefault) => 2,
        },
        statistics: column.storage.statistics,
        storage: column.storage.storage.unwrap_or(0).into(),
        compression: column.storage.compression.unwrap_or(0).into(),
        options: column.storage.options.clone(),
        inherited: encode_inherited(column.inherited),
        ..encode_type(column.ty)
    })
}

/// Returns a `StoredColumn` with only the type fields set.
fn encode_type(ty: Type) -> StoredColumn {
    let (array_or_element, representation) = ty.kind.to_stored();
    let (collation, collation_oid) = collation::encode_reference(ty.collation.declared());
    StoredColumn {
        type_oid: ty.kind.oid(),
        domain: ty.domain().unwrap_or(0),
        collation,
        collation_oid,
        modifier: ty.modifier,
        array_or_element,
        representation,
        ..StoredColumn::default()
    }
}

fn encode_definition(definition: &TypeDesc) -> StoredType {
    let stored = StoredType { array: definition.array, ..StoredType::default() };
    let ranges = |form, kinds: &[TypeKind]| StoredType {
        form,
        fields: kinds.iter().map(|kind| encode_type(Type::new(*kind))).collect(),
        ..stored.clone()
    };
    match &definition.form {
        TypeForm::Range { subtype, multirange } => ranges(3, &[*subtype, *multirange]),
        TypeForm::Multirange(range) => ranges(4, &[*range]),
        TypeForm::Enum(labels) => {
            let label =
                |l: &EnumLabel| StoredLabel { id: l.id, sort_order: l.position, name: l.name.clone() };
            StoredType { labels: labels.iter().map(label).collect(), ..stored }
        }
        TypeForm::Composite(fields) => {
            let field = |f: &Field| StoredColumn { name: f.name.clone(), ..encode_type(f.ty) };
            StoredType { form: 1, fields: fields.iter().map(field).collect(), ..stored }
        }
        TypeForm::Domain(domain) => {
            let value = StoredColumn {
                not_null: domain.not_null.is_some(),
                not_null_name: domain.not_null.clone(),
                default_text: domain.default.as_deref().map(str::to_owned),
                ..encode_type(domain.base)
            };
            let check = |check: &DomainCheck| StoredDomainCheck {
                name: check.name.clone(),
                condition: check.condition.to_string(),
                not_valid: !check.validated,
            };
            StoredType {
                form: 2,
                fields: vec![value],
                checks: domain.checks.iter().map(check).collect(),
                ..stored
            }
        }
    }
}

fn decode_definition(header: ObjectHeader, stored: StoredType) -> Result<TypeDesc> {
    let form = match stored.form {
        0 => {
            let labels = stored.labels.into_iter().map(|l| EnumLabel {
                id: l.id,
                position: l.sort_order,
                name: l.name,
                is_uncommitted: false,
            });
            TypeForm::Enum(EnumLabels::new(labels.collect()))
        }
        1 => {
            let field = |f: StoredColumn| Ok(Field { ty: decode_type(&f)?, name: f.name });
            TypeForm::Composite(stored.fields.into_iter().map(field).collect::<Result<_>>()?)
        }
        2 => {
            let value = stored.fields.into_iter().next().ok_or_else(|| corrupt("a domain has no type"))?;
            let check = |check: StoredDomainCheck| DomainCheck {
                name: check.name,
                condition: StoredDefinition::new(check.condition),
                validated: !check.not_valid,
            };
            let derived_name = || choose_name(&header.name, &[], "not_null", |_| false);
            TypeForm::Domain(Domain {
                base: decode_type(&value)?,
                not_null: value.not_null.then(|| value.not_null_name.unwrap_or_else(derived_name)),
                default: value.default_text.map(release::domain_default),
                checks: stored.checks.into_iter().map(check).collect(),
            })
        }
        3 | 4 => {
            let kinds = stored.fields.iter().map(|field| Ok(decode_type(field)?.kind));
            match kinds.collect::<Result<Vec<TypeKind>>>()?[..] {
                [subtype, multirange] => TypeForm::Range { subtype, multirange },
                [range] => TypeForm::Multirange(range),
                _ => return Err(corrupt("a range type has no subtype")),
            }
        }
        _ => return Err(corrupt("unknown kind of type")),
    };
    Ok(TypeDesc { header, array: stored.array, form })
}

/// Decodes a descriptor. Fails with `DATA_CORRUPTED` if it is malformed or its format is too new.
pub fn decode(bytes: &[u8]) -> Result<Descriptor> {
    decode_unregistered(bytes).inspect(|object| {
        if let Some(ty) = object.as_type() {
            ty.register_range_type();
        }
    })
}

/// Like [`decode`], but leaves [`TypeDesc::register_range_type`] to the caller.
pub fn decode_unregistered(bytes: &[u8]) -> Result<Descriptor> {
    let mut stored = StoredTable::decode(bytes).map_err(|e| corrupt(&e.to_string()))?;
    if stored.format > FORMAT {
        return Err(SqlError::new(
            SqlState::DATA_CORRUPTED,
            format!(
                "descriptor format {} is newer than this binary's {FORMAT}: use a newer cairn",
                stored.format
            ),
        ));
    }
    if stored.tablespace > u32::from(MAX_TABLESPACES) {
        return Err(corrupt("the number of a tablespace is out of range"));
    }
    let header = take_header(&mut stored)?;
    let missing = || corrupt("the definition is missing");
    Ok(match header.kind {
        DescriptorKind::Table
        | DescriptorKind::Sequence
        | DescriptorKind::View
        | DescriptorKind::MaterializedView => decode_relation(header, stored)?.into(),
        DescriptorKind::Type => decode_definition(header, stored.definition.ok_or_else(missing)?)?.into(),
        DescriptorKind::TextSearch(_) => {
            TextSearchDesc { header, definition: stored.text_search.ok_or_else(missing)?.try_into()? }.into()
        }
        DescriptorKind::Routine => {
            RoutineDesc { header, definition: stored.routine.ok_or_else(missing)?.try_into()? }.into()
        }
        DescriptorKind::Collation => {
            crate::CollationDesc { header, locale: stored.locale.ok_or_else(missing)?.try_into()? }.into()
        }
        DescriptorKind::Operator => {
            OperatorDesc { header, definition: stored.operator.ok_or_else(missing)?.try_into()? }.into()
        }
        DescriptorKind::Cast => {
            CastDesc { header, definition: stored.cast.ok_or_else(missing)?.try_into()? }.into()
        }
        DescriptorKind::Extension => ExtensionDesc { header, installed: stored.installed_version }.into(),
        DescriptorKind::ExtensionFile => ExtensionFileDesc { header, contents: stored.contents }.into(),
        DescriptorKind::Schema => {
            let default_privileges = decode_default_privileges(stored.default_privileges)?;
            if stored.bucket.is_some_and(|bucket| bucket >= u32::from(crate::rowenc::bucket::BUCKETS)) {
                return Err(corrupt("the bucket of a schema is out of range"));
            }
            let bucket = stored.bucket.map(|bucket| bucket as u8);
            SchemaDesc { header, default_privileges, bucket, is_initial: stored.next_attnum == 0 }.into()
        }
        DescriptorKind::Tablespace => {
            let placement = Placement { regions: stored.regions, survives_region: stored.survives_region };
            TablespaceDesc { header, number: stored.tablespace as u8, placement }.into()
        }
        DescriptorKind::Database => decode_database(header, stored)?.into(),
        DescriptorKind::Publication => {
            stored.publication.ok_or_else(missing)?.into_descriptor(header)?.into()
        }
        DescriptorKind::RoleSettings => {
            RoleSettingsDesc { header, settings: decode_settings(stored.role_settings) }.into()
        }
    })
}

/// Decodes the header. Moves its name, comments and ACLs out of `stored`.
fn take_header(stored: &mut StoredTable) -> Result<ObjectHeader> {
    let kind = match stored.kind {
        0 => DescriptorKind::Table,
        1 => DescriptorKind::Sequence,
        2 => DescriptorKind::Type,
        3 => DescriptorKind::View,
        4 => DescriptorKind::MaterializedView,
        5 => DescriptorKind::Routine,
        140 => DescriptorKind::TextSearch(SearchKind::Configuration),
        141 => DescriptorKind::TextSearch(SearchKind::Dictionary),
        6 => DescriptorKind::Schema,
        7 => DescriptorKind::Database,
        8 => DescriptorKind::Extension,
        110 => DescriptorKind::Collation,
        9 => DescriptorKind::Operator,
        10 => DescriptorKind::Cast,
        11 => DescriptorKind::Publication,
        12 => DescriptorKind::RoleSettings,
        13 => DescriptorKind::Tablespace,
        14 => DescriptorKind::ExtensionFile,
        _ => return Err(corrupt("unknown kind of relation")),
    };
    let comment = |comment: StoredComment| Ok((decode_part(comment.part)?, comment.text));
    let acl =
        |acl: StoredAcl| Ok((decode_part(acl.part)?, acl.list.into_iter().map(AclItem::from).collect()));
    Ok(ObjectHeader {
        id: stored.id,
        schema: stored.schema,
        name: std::mem::take(&mut stored.name),
        kind,
        version: stored.version,
        owner: if stored.owner == 0 { oids::POSTGRES_ROLE } else { stored.owner },
        comments: stored.comments.drain(..).map(comment).collect::<Result<_>>()?,
        grants: stored.grants.drain(..).map(acl).collect::<Result<_>>()?,
        membership: match stored.membership.take() {
            Some(membership) => Some(Box::new(ExtensionMembership {
                extension: membership.extension,
                initial_grants: membership.initial_grants.into_iter().map(acl).collect::<Result<_>>()?,
                dump_condition: membership.dump_condition,
            })),
            None => None,
        },
        uses_temp_objects: false,
        changed_at: cairn_kv::Timestamp::ZERO,
    })
}

fn decode_default_privileges(stored: Vec<StoredDefaultPrivileges>) -> Result<Vec<DefaultPrivileges>> {
    stored.into_iter().map(DefaultPrivileges::try_from).collect()
}

fn decode_database(header: ObjectHeader, stored: StoredTable) -> Result<DatabaseDesc> {
    // A tombstone has no options.
    let options = stored.database.unwrap_or_default();
    Ok(DatabaseDesc {
        header,
        locale: stored.locale.map(Locale::try_from).transpose()?.unwrap_or_default(),
        is_template: options.is_template,
        tablespace: stored.tablespace as u8,
        allows_connections: !options.refuses_connections,
        connection_limit: options.connection_limit.unwrap_or(-1),
        subscriptions: stored.subscriptions,
        settings: decode_settings(options.settings),
        plpgsql_comment: options.plpgsql_comment,
        log_scope: LogScope(options.has_log_scope.then_some(options.log_scope.into_iter().collect())),
        log_level: match options.log_level {
            0 => LogLevel::None,
            1 => LogLevel::Published,
            _ => LogLevel::All,
        },
        event_triggers: stored.event_triggers.into_iter().map(TryInto::try_into).collect::<Result<_>>()?,
        default_privileges: decode_default_privileges(stored.default_privileges)?,
    })
}

fn decode_relation(header: ObjectHeader, stored: StoredTable) -> Result<TableDesc> {
    let columns = stored.columns.into_iter().map(decode_column).collect::<Result<Vec<_>>>()?;
    let position = |attnum: i32| {
        columns
            .iter()
            .position(|c| c.attnum as i32 == attnum)
            .ok_or_else(|| corrupt("an index names a column that does not exist"))
    };
    let indexes = stored.indexes.into_iter().map(|index| decode_index(index, &position));
    let indexes = indexes.collect::<Result<Vec<_>>>()?;
    let partition_key = stored.partition_key.map(|key| decode_key(key, &position)).transpose()?;
    let dropped = stored
        .dropped
        .into_iter()
        .map(|d| Ok(DroppedColumn { attnum: d.attnum as i16, ty: decode_type(&d)? }))
        .collect::<Result<Vec<_>>>()?;
    let numbers = columns.iter().map(|c| c.attnum).chain(dropped.iter().map(|d| d.attnum));
    if numbers.into_iter().any(|n| n < 1 || n as i32 >= stored.next_attnum) {
        return Err(corrupt("a column number is out of range"));
    }
    let mut table = TableDesc {
        header,
        columns,
        indexes,
        next_attnum: stored.next_attnum as i16,
        stats: stored.stats.map(|stats| TableStats::from(stats).into()),
        planner_stats: Default::default(),
        estimated_rows: Default::default(),
        dropped,
        sequence: stored.sequence.map(|s| SequenceDesc {
            start: s.start,
            increment: s.increment,
            min: s.min,
            max: s.max,
            cycle: s.cycle,
            ty: TypeKind::from_oid(s.type_oid).unwrap_or(TypeKind::Int8),
            cache: s.cache.max(1),
            owned_by: (s.owner_table != 0).then_some((s.owner_table, s.owner_attnum as i16)),
            state_id: if s.state_id == 0 { stored.id } else { s.state_id },
            key_byte: s.key_byte.map_or(crate::rowenc::DATA, |byte| byte as u8),
        }),
        checks: stored.checks.into_iter().map(CheckDesc::from).collect(),
        foreign_keys: stored.foreign_keys.into_iter().map(ForeignKeyDesc::try_from).collect::<Result<_>>()?,
        referenced_by: stored.referenced_by,
        options: stored.options,
        replica_identity: match stored.replica_identity {
            0 => ReplicaIdentity::Default,
            1 => ReplicaIdentity::Full,
            2 => ReplicaIdentity::Nothing,
            index => ReplicaIdentity::Index(index),
        },
        view: stored.view.map(ViewDesc::from),
        of_type: (stored.of_type != 0).then_some(stored.of_type),
        on_commit: OnCommit::default(),
        triggers: stored.triggers.into_iter().map(TryInto::try_into).collect::<Result<_>>()?,
        fk_trigger_states: stored
            .fk_trigger_states
            .into_iter()
            .map(|switch| {
                let state = decode_letter(switch.state).and_then(TriggerState::from_letter);
                Ok((switch.key, state.ok_or_else(|| corrupt("unknown state of a foreign key"))?))
            })
            .collect::<Result<_>>()?,
        partition_fk_names: stored
            .partition_fk_names
            .into_iter()
            .map(|entry| ((entry.key, entry.partition), entry.name))
            .collect(),
        detach_pending: stored.detach_pending,
        unlogged: stored.unlogged,
        tablespace: stored.tablespace as u8,
        buckets_inverted_indexes: stored.buckets_inverted_indexes,
        parents: stored.parents,
        partition_key,
        bound: stored.bound.map(PartitionBound::try_from).transpose()?,
        policies: stored.policies.into_iter().map(TryInto::try_into).collect::<Result<_>>()?,
        statistics_objects: stored
            .statistics_objects
            .into_iter()
            .map(TryInto::try_into)
            .collect::<Result<_>>()?,
        row_security: stored.row_security,
        forces_row_security: stored.forces_row_security,
        rules: stored.rules.into_iter().map(TryInto::try_into).collect::<Result<_>>()?,
        row_fields: Default::default(),
        layout_changed_at: cairn_kv::Timestamp::ZERO,
        indexes_after_snapshot: Vec::new(),
    };
    table.derive_not_null_constraints();
    Ok(table)
}

fn decode_column(column: StoredColumn) -> Result<ColumnDesc> {
    let ty = decode_type(&column)?;
    let missing = column.missing.map(|bytes| value::decode_datum(&bytes, ty.kind)).transpose()?;
    Ok(ColumnDesc {
        name: column.name,
        ty,
        not_null: column.not_null,
        not_null_constraint: (column.not_null_id != 0).then(|| NotNullDesc {
            id: column.not_null_id,
            name: column.not_null_name.unwrap_or_default(),
            no_inherit: column.not_null_no_inherit,
            inherited_only: column.not_null_inherited_only,
        }),
        default: column.default_text.map(StoredDefinition::new),
        attnum: column.attnum as i16,
        hidden: column.hidden,
        missing,
        generated: column.generated.map(RowExpression::try_from).transpose()?,
        identity: match column.identity {
            0 => None,
            1 => Some(Identity::Always),
            _ => Some(Identity::ByDefault),
        },
        storage: ColumnStorage {
            statistics: column.statistics,
            storage: decode_letter(column.storage),
            compression: decode_letter(column.compression),
            options: column.options,
        },
        inherited: decode_inherited(column.inherited),
    })
}

fn decode_letter(stored: u32) -> Option<u8> {
    u8::try_from(stored).ok().filter(|letter| *letter != 0)
}

fn decode_type(column: &StoredColumn) -> Result<Type> {
    let kind = TypeKind::from_stored(column.type_oid, column.array_or_element, column.representation);
    let collation = collation::decode_reference(column.collation.as_deref(), column.collation_oid);
    let ty = Type::with_modifier(kind.ok_or_else(|| corrupt("unknown column type"))?, column.modifier);
    let ty = ty.with_domain((column.domain != 0).then_some(column.domain));
    Ok(ty.with_collation(collation.map_or(Derivation::OF_TYPE, Derivation::implicit)))
}

fn corrupt(reason: &str) -> SqlError {
    SqlError::new(SqlState::DATA_CORRUPTED, format!("stored descriptor is malformed: {reason}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the stored form of an object without any kind-specific field.
    fn stored(kind: u32, id: u32, next_attnum: i32) -> StoredTable {
        let name = "name".to_owned();
        StoredTable {
            format: 1,
            id,
            name,
            kind,
            version: 2,
            next_attnum,
            owner: 10,
            ..StoredTable::default()
        }
    }

    #[test]
    fn objects_other_than_relations_keep_their_bytes() {
        let database = Some(StoredDatabase::default());
        let definition = Some(StoredType { array: 20_001, ..StoredType::default() });
        for stored in [
            StoredTable { definition, ..stored(2, 20_000, 1) },
            stored(6, 20_000, 1),
            // The `public` schema of an initial database, and a copy of it.
            stored(6, oids::PUBLIC, 0),
            stored(6, 20_000, 0),
            StoredTable { database: database.clone(), ..stored(7, oids::TEMPLATE1, 0) },
            StoredTable { database, ..stored(7, 20_000, 1) },
            StoredTable { format: 4, ..stored(8, 20_000, 1) },
        ] {
            let bytes = stored.encode_to_vec();
            assert_eq!(encode(&decode(&bytes).unwrap()).unwrap(), bytes, "{stored:?}");
        }
    }

    #[test]
    fn tombstone_has_only_oid_and_kind() {
        let bytes = encode_tombstone(&DatabaseDesc::new(oids::TEMPLATE1, "template1", 10));
        assert_eq!(bytes, [0x08, 1, 0x10, 1, 0x28, 7, 0x48, 1]);
        assert!(decode(&bytes).unwrap().name.is_empty());
    }

    #[test]
    fn missing_definition_is_corruption() {
        for kind in [2, 5, 9, 10] {
            let error = decode(&stored(kind, 20_000, 1).encode_to_vec()).unwrap_err();
            assert_eq!(error.state(), SqlState::DATA_CORRUPTED);
        }
    }
}
