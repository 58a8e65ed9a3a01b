//! CREATE and ALTER SEQUENCE.

use std::sync::Arc;

use super::column::column_position;
use super::identity::linked;
use super::{Ddl, exists, not_a};
use crate::ast::{AlterSequence, CreateSequence, Ident, ObjectName, SequenceChange, SequenceOptions};
use crate::catalog::sequence::{SequenceState, limits, set_position};
use crate::catalog::session::CatalogSession;
use crate::catalog::{RelationKind, SequenceDesc, TableDesc};
use crate::types::{Oid, Type, TypeKind};
use crate::{Result, SqlError, SqlState};

impl Ddl<'_> {
    /// CREATE SEQUENCE.
    pub async fn create_sequence(&mut self, new: &CreateSequence) -> Result<()> {
        let schema = self.schema_of_new(&new.name, new.temporary)?;
        let name = &new.name.name;
        if !self.lock_name(schema, name).await? {
            if new.if_not_exists {
                let message = format!("relation \"{name}\" already exists, skipping");
                self.notice(SqlState::DUPLICATE_TABLE, message);
                return Ok(());
            }
            return Err(exists(name));
        }
        let id = self.node.new_oid().await?;
        let mut sequence = described(None, type_of(&new.options)?, &new.options, id)?;
        if let Some(owner) = &new.options.owned_by {
            sequence.owned_by = self.owner(owner.as_ref(), schema, self.acting.current.id).await?;
        }
        self.put_sequence(id, schema, name, sequence, new.unlogged).await?;
        Ok(())
    }

    /// Stores a new sequence.
    pub(super) async fn put_sequence(
        &mut self,
        id: Oid,
        schema: Oid,
        name: &str,
        sequence: SequenceDesc,
        unlogged: bool,
    ) -> Result<Arc<TableDesc>> {
        self.put(TableDesc {
            id,
            schema,
            name: name.to_owned(),
            kind: RelationKind::Sequence,
            unlogged,
            next_attnum: 1,
            sequence: Some(sequence),
            ..TableDesc::default()
        })
        .await
    }

    /// The column of OWNED BY, for a sequence in a schema that belongs to a role.
    async fn owner(
        &mut self,
        owner: Option<&(ObjectName, Ident)>,
        schema: Oid,
        role: Oid,
    ) -> Result<Option<(Oid, i16)>> {
        let Some((table, column)) = owner else { return Ok(None) };
        let table = self.lock_table(table).await?;
        let (is_of_role, is_in_schema) = (table.owner == role, table.schema == schema);
        if !is_of_role || !is_in_schema {
            let message = match is_of_role {
                false => "sequence must have same owner as table it is linked to",
                true => "sequence must be in same schema as table it is linked to",
            };
            return Err(SqlError::new(SqlState::OBJECT_NOT_IN_STATE, message));
        }
        let position = column_position(&table, &column.name)?;
        Ok(Some((table.id, table.columns[position].attnum)))
    }

    /// ALTER SEQUENCE.
    pub async fn alter_sequence(&mut self, alter: &AlterSequence) -> Result<()> {
        self.may_look_in(alter.name.schema.as_deref())?;
        let Some(found) = self.find(&alter.name) else {
            if !alter.if_exists {
                return Err(self.undefined(&alter.name));
            }
            let message = format!("relation \"{}\" does not exist, skipping", alter.name.name);
            self.notice(SqlState::SUCCESS, message);
            return Ok(());
        };
        let Some(table) = self.lock_own(found.id).await? else { return Err(self.undefined(&alter.name)) };
        let Some(sequence) = &table.sequence else { return Err(not_a("sequence", &table.name)) };
        let options = match &alter.change {
            SequenceChange::Options(options) => &**options,
            SequenceChange::SetUnlogged(unlogged) => return self.set_unlogged(&table, *unlogged).await,
            SequenceChange::OwnerTo(role) => return self.set_owner(&table, role).await,
            SequenceChange::SetSchema(schema) => return self.set_schema(&table, schema).await,
            SequenceChange::RenameTo(to) => return self.rename_sequence(&table, &to.name).await,
        };
        let ty = type_of(options)?;
        let Some(owner) = &options.owned_by else { return self.change_sequence(&table, ty, options).await };
        if let Some((user, _)) = self.identity_of(&table) {
            return Err(linked(&table, &user));
        }
        let owned_by = self.owner(owner.as_ref(), table.schema, table.owner).await?;
        let given = SequenceDesc { owned_by, ..sequence.clone() };
        let table = self.put(TableDesc { sequence: Some(given), ..(*table).clone() }).await?;
        let others = SequenceOptions { owned_by: None, ..options.clone() };
        if others == SequenceOptions::default() {
            return Ok(());
        }
        self.change_sequence(&table, ty, &others).await
    }

    /// Gives a locked sequence other options, but for its owner.
    pub(super) async fn change_sequence(
        &mut self,
        table: &TableDesc,
        ty: Option<TypeKind>,
        options: &SequenceOptions,
    ) -> Result<()> {
        let sequence = table.sequence.as_ref().expect("it is one");
        let mut changed = described(Some(sequence), ty, options, sequence.state)?;
        let restart = options.restart.map(|value| value.unwrap_or(changed.start));
        self.start_anew(&mut changed, sequence, restart).await?;
        self.put(TableDesc { sequence: Some(changed), ..table.clone() }).await?;
        Ok(())
    }

    /// Goes on with a new state: from `restart`, or from where the sequence stands.
    async fn start_anew(
        &mut self,
        new: &mut SequenceDesc,
        old: &SequenceDesc,
        restart: Option<i64>,
    ) -> Result<()> {
        self.eval.session.release_sequences().await;
        let (stands_at, leaving) = self.node.sequences.leave(self.node.db(), self.txn, old).await?;
        self.changes.leaving.push(leaving);
        let state = restart.map_or(stands_at, SequenceState::next_is);
        let value = state.value;
        if value < new.min {
            let message = format!("RESTART value ({value}) cannot be less than MINVALUE ({})", new.min);
            return Err(invalid(message));
        }
        if value > new.max {
            let message = format!("RESTART value ({value}) cannot be greater than MAXVALUE ({})", new.max);
            return Err(invalid(message));
        }
        new.state = self.node.new_oid().await?;
        // Nobody sees it before this transaction commits. Without a stored state a sequence is at its start.
        if state != SequenceState::next_is(new.start) {
            let options = self.eval.session.beside();
            set_position(self.node.db(), &options, &new.counter(), state).await?;
        }
        Ok(())
    }

    /// Starts a sequence over, as TRUNCATE … RESTART IDENTITY does.
    pub(super) async fn restart_sequence(&mut self, id: Oid) -> Result<()> {
        let Some(table) = self.lock(id).await? else { return Ok(()) };
        let Some(old) = &table.sequence else { return Ok(()) };
        let mut new = old.clone();
        self.start_anew(&mut new, old, Some(old.start)).await?;
        self.put(TableDesc { sequence: Some(new), ..(*table).clone() }).await?;
        Ok(())
    }

    pub(super) async fn rename_sequence(&mut self, sequence: &TableDesc, to: &str) -> Result<()> {
        if !self.lock_name(sequence.schema, to).await? {
            return Err(exists(to));
        }
        self.store_users_anew(sequence.id).await?;
        self.put(TableDesc { name: to.to_owned(), ..sequence.clone() }).await?;
        Ok(())
    }

    /// Defaults that call a sequence may be stored with the name that it is about to lose, as earlier versions wrote them:
    /// from now on with its OID.
    pub(super) async fn store_users_anew(&mut self, sequence: Oid) -> Result<()> {
        for user in self.catalog().users_of(sequence) {
            if let Some(user) = self.lock(user).await? {
                self.put((*user).clone()).await?;
            }
        }
        Ok(())
    }
}

/// AS.
pub(super) fn type_of(options: &SequenceOptions) -> Result<Option<TypeKind>> {
    match options.ty.as_ref().map(|ty| ty.name.as_str()) {
        None => Ok(None),
        Some("int8") => Ok(Some(TypeKind::Int8)),
        Some("int4") => Ok(Some(TypeKind::Int4)),
        Some("int2") => Ok(Some(TypeKind::Int2)),
        Some(_) => Err(invalid("sequence type must be smallint, integer, or bigint".into())),
    }
}

/// A sequence by its options, on top of what it was, but for OWNED BY and RESTART. `given` is its type, if one was said;
/// `state` is where its state will be.
pub(super) fn described(
    old: Option<&SequenceDesc>,
    given: Option<TypeKind>,
    options: &SequenceOptions,
    state: Oid,
) -> Result<SequenceDesc> {
    let ty = given.or(old.map(|old| old.ty)).unwrap_or(TypeKind::Int8);
    let (type_min, type_max) = limits(ty);
    let increment = options.increment.or(old.map(|old| old.increment)).unwrap_or(1);
    if increment == 0 {
        return Err(invalid("INCREMENT must not be zero".into()));
    }
    let up = increment > 0;
    // A limit that was the type's goes with the type.
    let (old_least, old_greatest) = old.map(|old| limits(old.ty)).unwrap_or_default();
    let old_max = old.map(|old| old.max).filter(|max| given.is_none() || *max != old_greatest);
    let old_min = old.map(|old| old.min).filter(|min| given.is_none() || *min != old_least);
    let max = options.max.unwrap_or(old_max).unwrap_or(if up { type_max } else { -1 });
    if max > type_max || max < type_min {
        let ty = Type::new(ty);
        return Err(invalid(format!("MAXVALUE ({max}) is out of range for sequence data type {ty}")));
    }
    let min = options.min.unwrap_or(old_min).unwrap_or(if up { 1 } else { type_min });
    if min > type_max || min < type_min {
        let ty = Type::new(ty);
        return Err(invalid(format!("MINVALUE ({min}) is out of range for sequence data type {ty}")));
    }
    if min >= max {
        return Err(invalid(format!("MINVALUE ({min}) must be less than MAXVALUE ({max})")));
    }
    let start = options.start.or(old.map(|old| old.start)).unwrap_or(if up { min } else { max });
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
    Ok(SequenceDesc { start, increment, min, max, cycle, ty, cache, owned_by, state })
}

fn invalid(message: String) -> SqlError {
    SqlError::new(SqlState::INVALID_PARAMETER_VALUE, message)
}
