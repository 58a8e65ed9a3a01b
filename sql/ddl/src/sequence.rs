//! CREATE SEQUENCE and ALTER SEQUENCE. See `sql/catalog/src/descriptor/sequence.rs` for how a
//! change replaces the sequence's counter.

use std::sync::Arc;

use cairn_kv::boxed;
use cairn_sql_catalog::descriptor::sequence::{SequenceState, limits, set_position, suspend};
use cairn_sql_catalog::session::CatalogSession;
use cairn_sql_catalog::{DescriptorKind, ObjectHeader, SequenceDesc, TableDesc};
use cairn_sql_parser::ast::{
    AlterSequence, CreateSequence, Ident, ObjectName, SequenceChange, SequenceOptions,
};
use cairn_sql_types::{Oid, Result, SqlError, SqlState, Type, TypeKind};

use crate::table::column::column_position;
use crate::table::identity::linked_sequence_error;
use crate::{Ddl, duplicate_relation};

impl Ddl<'_> {
    /// Executes CREATE SEQUENCE.
    #[boxed]
    pub async fn create_sequence(&mut self, new: &CreateSequence) -> Result<()> {
        let schema = self.schema_for_new_object(&new.name, new.temporary)?;
        let name = &new.name.name;
        if !self.lock_name(schema, name).await? {
            if new.if_not_exists {
                self.check_may_reuse(self.catalog().find(schema, name).map(|found| found.id))?;
                let message = format!("relation \"{name}\" already exists, skipping");
                self.notice(SqlState::DUPLICATE_TABLE, message);
                return Ok(());
            }
            return Err(duplicate_relation(name));
        }
        let id = self.node.new_oid().await?;
        let mut sequence =
            build_sequence_desc(None, declared_sequence_type(&new.options)?, &new.options, id)?;
        if let Some(owner) = &new.options.owned_by {
            sequence.owned_by = self.resolve_owned_by(owner.as_ref(), schema, self.acting.current.id).await?;
        }
        self.put_sequence(id, schema, name, sequence, new.unlogged).await?;
        Ok(())
    }

    /// Stores a new sequence. If it is linked to an existing table, it gets that table's owner.
    pub(crate) async fn put_sequence(
        &mut self,
        id: Oid,
        schema: Oid,
        name: &str,
        sequence: SequenceDesc,
        unlogged: bool,
    ) -> Result<Arc<TableDesc>> {
        let sequence = SequenceDesc { key_byte: self.sequence_key_byte(schema, &sequence), ..sequence };
        let mut header = ObjectHeader::new(DescriptorKind::Sequence, id, schema, name);
        if let Some((table, _)) = sequence.owned_by
            && let Some(table) = self.catalog().table(table)
        {
            header.owner = table.owner;
        }
        self.put(TableDesc {
            header,
            unlogged,
            next_attnum: 1,
            sequence: Some(sequence),
            ..TableDesc::default()
        })
        .await
    }

    /// Resolves the column of OWNED BY. Its table must be in the sequence's `schema` and belong to
    /// the sequence's owner `role`.
    async fn resolve_owned_by(
        &mut self,
        owner: Option<&(ObjectName, Ident)>,
        schema: Oid,
        role: Oid,
    ) -> Result<Option<(Oid, i16)>> {
        let Some((table, column)) = owner else { return Ok(None) };
        let table = self.lock_table(table).await?;
        let (has_same_owner, is_in_schema) = (table.owner == role, table.schema == schema);
        if !has_same_owner || !is_in_schema {
            let message = match has_same_owner {
                false => "sequence must have same owner as table it is linked to",
                true => "sequence must be in same schema as table it is linked to",
            };
            return Err(SqlError::new(SqlState::OBJECT_NOT_IN_STATE, message));
        }
        let position = column_position(&table, &column.name)?;
        Ok(Some((table.id, table.columns[position].attnum)))
    }

    /// Executes ALTER SEQUENCE.
    #[boxed]
    pub async fn alter_sequence(&mut self, alter: &AlterSequence) -> Result<()> {
        self.check_schema_usage(alter.name.schema.as_deref())?;
        let Some(found) = self.find(&alter.name) else {
            if !alter.if_exists {
                return Err(self.undefined_relation(&alter.name));
            }
            let message = format!("relation \"{}\" does not exist, skipping", alter.name.name);
            self.notice(SqlState::SUCCESS, message);
            return Ok(());
        };
        let Some(table) = self.lock_owned(found.id).await? else {
            return Err(self.undefined_relation(&alter.name));
        };
        let Some(sequence) = &table.sequence else { return Err(table.not_a_sequence()) };
        let options = match &alter.change {
            SequenceChange::Options(options) => &**options,
            SequenceChange::SetUnlogged(unlogged) => return self.set_unlogged(&table, *unlogged).await,
            SequenceChange::OwnerTo(role) => {
                let owner = self.resolve_role(role)?.id;
                let linked = sequence.owned_by.and_then(|(id, _)| self.catalog().table(id).cloned());
                if let Some(linked) = linked.filter(|linked| owner != linked.owner && owner != table.owner) {
                    let message = format!("cannot change owner of sequence \"{}\"", table.name);
                    let detail =
                        format!("Sequence \"{}\" is linked to table \"{}\".", table.name, linked.name);
                    return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message).detail(detail));
                }
                return self.set_owner(&table, role).await;
            }
            SequenceChange::SetSchema(schema) => return self.set_schema(&table, schema).await,
            SequenceChange::RenameTo(to) => return self.rename_sequence(&table, &to.name).await,
        };
        let ty = declared_sequence_type(options)?;
        let Some(owner) = &options.owned_by else { return self.change_sequence(&table, ty, options).await };
        if let Some((dependent, _)) = self.identity_column_of(&table) {
            return Err(linked_sequence_error(&table, &dependent));
        }
        let owned_by = self.resolve_owned_by(owner.as_ref(), table.schema, table.owner).await?;
        let given = SequenceDesc { owned_by, ..sequence.clone() };
        self.put(TableDesc { sequence: Some(given), ..(*table).clone() }).await?;
        // A dump links a serial column to its sequence in this way.
        self.follow_schema(table.id).await?;
        let table = self.locked(table.id);
        let others = SequenceOptions { owned_by: None, ..options.clone() };
        if others == SequenceOptions::default() {
            return Ok(());
        }
        self.change_sequence(&table, ty, &others).await
    }

    /// Applies options, except OWNED BY, to a locked sequence.
    pub(crate) async fn change_sequence(
        &mut self,
        table: &TableDesc,
        ty: Option<TypeKind>,
        options: &SequenceOptions,
    ) -> Result<()> {
        let sequence = table.sequence.as_ref().expect("the descriptor is a sequence");
        let mut changed = build_sequence_desc(Some(sequence), ty, options, sequence.state_id)?;
        let restart = options.restart.map(|value| value.unwrap_or(changed.start));
        self.replace_sequence_state(&mut changed, sequence, restart).await?;
        self.put(TableDesc { sequence: Some(changed), ..table.clone() }).await?;
        Ok(())
    }

    /// Gives the sequence a new state, which starts at `restart` or, if that is `None`, at the
    /// current position.
    async fn replace_sequence_state(
        &mut self,
        new: &mut SequenceDesc,
        old: &SequenceDesc,
        restart: Option<i64>,
    ) -> Result<()> {
        self.eval.session.release_sequences().await;
        let temporary = self.txn.options.temporary.clone().filter(|store| store.contains(old.state_id));
        let position = match &temporary {
            Some(store) => {
                store.with_counter(old.state_id, |_, position| *position).expect("it is a sequence")
            }
            None => {
                let counter = old.counter();
                let position = suspend(self.node.db(), self.txn, &counter).await?;
                self.changes.suspended_sequences.push(counter.key);
                position
            }
        };
        let state = restart.map_or(position, SequenceState::next_is);
        let value = state.value;
        if value < new.min {
            let message = format!("RESTART value ({value}) cannot be less than MINVALUE ({})", new.min);
            return Err(invalid(message));
        }
        if value > new.max {
            let message = format!("RESTART value ({value}) cannot be greater than MAXVALUE ({})", new.max);
            return Err(invalid(message));
        }
        new.state_id = self.node.new_oid().await?;
        temporary.iter().for_each(|store| store.add_sequence(new.counter()));
        // No other transaction can see the new state before this one commits. A sequence without a
        // stored state is at its start value.
        if state != SequenceState::next_is(new.start) {
            let options = self.eval.session.aux_txn_options();
            set_position(self.node.db(), &options, &new.counter(), state).await?;
        }
        Ok(())
    }

    /// Moves the counter of a locked sequence to a key that starts with `key_byte`.
    #[boxed]
    pub(crate) async fn move_sequence(&mut self, table: &TableDesc, key_byte: u8) -> Result<()> {
        let Some(old) = table.sequence.as_ref().filter(|old| old.key_byte != key_byte) else { return Ok(()) };
        let mut new = SequenceDesc { key_byte, ..old.clone() };
        self.replace_sequence_state(&mut new, old, None).await?;
        self.put(TableDesc { sequence: Some(new), ..table.clone() }).await.map(drop)
    }

    /// Resets a sequence to its start value, for TRUNCATE … RESTART IDENTITY.
    pub(crate) async fn restart_sequence(&mut self, id: Oid) -> Result<()> {
        let Some(table) = self.lock(id).await? else { return Ok(()) };
        let Some(old) = &table.sequence else { return Ok(()) };
        let mut new = old.clone();
        self.replace_sequence_state(&mut new, old, Some(old.start)).await?;
        self.put(TableDesc { sequence: Some(new), ..(*table).clone() }).await?;
        Ok(())
    }

    pub(crate) async fn rename_sequence(&mut self, sequence: &TableDesc, to: &str) -> Result<()> {
        if !self.lock_name(sequence.schema, to).await? {
            return Err(duplicate_relation(to));
        }
        self.rewrite_sequence_dependents(sequence.id).await?;
        self.put(sequence.renamed(to)).await?;
        Ok(())
    }

    /// Writes new versions of a sequence's dependents before it is renamed or moved. Earlier
    /// versions of Cairn stored defaults with the sequence's name, and this stores them with its
    /// OID.
    pub(crate) async fn rewrite_sequence_dependents(&mut self, sequence: Oid) -> Result<()> {
        for dependent in self.catalog().dependents_of(sequence) {
            if let Some(dependent) = self.lock_object(dependent).await? {
                self.put_object(dependent).await?;
            }
        }
        Ok(())
    }
}

/// Returns the data type given in the AS clause, if any.
pub(crate) fn declared_sequence_type(options: &SequenceOptions) -> Result<Option<TypeKind>> {
    match options.ty.as_ref().map(|ty| ty.name.as_str()) {
        None => Ok(None),
        Some("int8") => Ok(Some(TypeKind::Int8)),
        Some("int4") => Ok(Some(TypeKind::Int4)),
        Some("int2") => Ok(Some(TypeKind::Int2)),
        Some(_) => Err(invalid("sequence type must be smallint, integer, or bigint".into())),
    }
}

/// Builds and validates a sequence definition by applying `options`, except OWNED BY and RESTART,
/// to `old` or to the defaults. `given` is the declared data type, if any. `state_id` is the id of
/// the sequence's state.
pub(crate) fn build_sequence_desc(
    old: Option<&SequenceDesc>,
    given: Option<TypeKind>,
    options: &SequenceOptions,
    state_id: Oid,
) -> Result<SequenceDesc> {
    let ty = given.or(old.map(|old| old.ty)).unwrap_or(TypeKind::Int8);
    let (type_min, type_max) = limits(ty);
    let increment = options.increment.or(old.map(|old| old.increment)).unwrap_or(1);
    if increment == 0 {
        return Err(invalid("INCREMENT must not be zero".into()));
    }
    let ascending = increment > 0;
    // When the type changes, a limit that equalled the old type's limit follows the new type.
    let (old_type_min, old_type_max) = old.map(|old| limits(old.ty)).unwrap_or_default();
    let old_max = old.map(|old| if old.max == old_type_max { type_max } else { old.max });
    let old_min = old.map(|old| if old.min == old_type_min { type_min } else { old.min });
    let max = options.max.unwrap_or(old_max).unwrap_or(if ascending { type_max } else { -1 });
    if max > type_max || max < type_min {
        let ty = Type::new(ty);
        return Err(invalid(format!("MAXVALUE ({max}) is out of range for sequence data type {ty}")));
    }
    let min = options.min.unwrap_or(old_min).unwrap_or(if ascending { 1 } else { type_min });
    if min > type_max || min < type_min {
        let ty = Type::new(ty);
        return Err(invalid(format!("MINVALUE ({min}) is out of range for sequence data type {ty}")));
    }
    if min >= max {
        return Err(invalid(format!("MINVALUE ({min}) must be less than MAXVALUE ({max})")));
    }
    let start = options.start.or(old.map(|old| old.start)).unwrap_or(if ascending { min } else { max });
    if start < min {
        return Err(invalid(format!("START value ({start}) cannot be less than MINVALUE ({min})")));
    }
    if start > max {
        return Err(invalid(format!("START value ({start}) cannot be greater than MAXVALUE ({max})")));
    }
    let cache = options.cache.or(old.map(|old| old.cache)).unwrap_or(1);
    if cache < 1 {
        return Err(invalid(format!("CACHE ({cache}) must be greater than zero")));
    }
    let cycle = options.cycle.or(old.map(|old| old.cycle)).unwrap_or(false);
    let owned_by = old.and_then(|old| old.owned_by);
    let key_byte = old.map_or(cairn_sql_catalog::rowenc::DATA, |old| old.key_byte);
    Ok(SequenceDesc { start, increment, min, max, cycle, ty, cache, owned_by, state_id, key_byte })
}

fn invalid(message: String) -> SqlError {
    SqlError::new(SqlState::INVALID_PARAMETER_VALUE, message)
}
