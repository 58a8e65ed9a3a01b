//! Which tables of a family a statement reads, and which it writes to.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use cairn_txn::LockStrength;

use super::Context;
use super::triggers::check_unmodified;
use super::writer::{TableWriter, WriteOperation, WriteState};
use crate::catalog::TableDesc;
use crate::catalog::family::{Family, Member};
use crate::exec::triggers::Event;
use crate::expr::EvalContext;
use crate::plan::{Moment, Rules};
use crate::storage::key::{PREFIX_LEN, index_prefix};
use crate::types::{Datum, Oid, is_equal};
use crate::{Result, SqlError, SqlState};

/// Writers to the tables of a family, each made when it is first needed.
#[derive(Debug)]
pub struct Members {
    /// The tables.
    pub family: Arc<Family>,
    rules: Arc<Rules>,
    operation: WriteOperation,
    writers: Vec<OnceLock<TableWriter>>,
}

impl Members {
    /// Those of a table that a statement changes; `None`: it is alone.
    pub fn new(table: Oid, rules: &Arc<Rules>, operation: WriteOperation) -> Option<Arc<Members>> {
        let family = rules.families.iter().find(|family| family.table.id == table)?.clone();
        let writers = family.members.iter().map(|_| OnceLock::new()).collect();
        Some(Arc::new(Members { family, rules: rules.clone(), operation, writers }))
    }

    /// The writer to a member.
    pub fn writer(&self, member: usize) -> Result<&TableWriter> {
        if let Some(writer) = self.writers[member].get() {
            return Ok(writer);
        }
        let writer = TableWriter::of_member(&self.family, member, &self.rules, &self.operation)?;
        Ok(self.writers[member].get_or_init(|| writer))
    }

    /// The member that has a row, by its whole key.
    pub fn of_key(&self, key: &[u8]) -> Result<usize> {
        let prefix = &key[..PREFIX_LEN];
        let is_its = |member: &Member| index_prefix(member.table.indexes[0].id) == prefix;
        self.family.members.iter().position(is_its).ok_or_else(|| {
            SqlError::new(SqlState::INTERNAL, "a row to be changed is of none of the tables of the statement")
        })
    }
}

impl TableWriter {
    /// Where a new row of the table that a statement names goes: itself, or one of its partitions by its place among the members.
    pub fn place(&self, row: &[Datum], eval: &EvalContext) -> Result<Option<usize>> {
        self.place_from(None, row, eval)
    }

    /// The same of a row that may be in a member already. Foreign keys change those of a partition that is leaving, where they stay.
    fn place_from(&self, from: Option<usize>, row: &[Datum], eval: &EvalContext) -> Result<Option<usize>> {
        match &self.members {
            Some(members) if members.family.partitions.is_some() => {
                let is_gone = |part: &TableDesc| {
                    members.rules.detached.contains(&part.id)
                        && from.is_none_or(|from| !members.family.members_in(&[part.id]).contains(&from))
                };
                members.family.member_for(row, eval, &is_gone).map(Some).map_err(|error| self.discreet(error))
            }
            _ => Ok(None),
        }
    }

    /// The writer to a place of [`TableWriter::place`].
    pub fn at(&self, place: Option<usize>) -> Result<&TableWriter> {
        match (place, &self.members) {
            (Some(member), Some(members)) => members.writer(member),
            _ => Ok(self),
        }
    }

    /// The table at that place, where it is another one.
    pub fn member(&self, place: Option<usize>) -> Option<&Member> {
        Some(&self.members.as_ref()?.family.members[place?])
    }

    /// Whether new rows need an id: of partitions that is not known before.
    pub fn takes_ids(&self) -> bool {
        self.hidden.is_some() || self.table.is_partitioned()
    }

    /// A row of the table that the statement names as one of this, which is a member; `id`: where it needs one.
    pub fn as_own(&self, member: &Member, row: Vec<Datum>, id: u64) -> Vec<Datum> {
        let mut own = member.own_row(row);
        if let Some(hidden) = self.hidden {
            own[hidden] = Datum::Int8(id as i64);
        }
        own
    }

    /// Where a row of the member at `place` belongs by now, if that is elsewhere.
    pub fn moves(&self, place: Option<usize>, row: &[Datum], eval: &EvalContext) -> Result<Option<usize>> {
        let Some(member) = self.member(place) else { return Ok(None) };
        Ok(self.place_from(place, &member.seen_row(row), eval)?.filter(|other| Some(*other) != place))
    }

    /// Fails where triggers that come before a new row have made one of another partition of it.
    pub fn check_place(&self, place: Option<usize>, row: &[Datum], eval: &EvalContext) -> Result<()> {
        if self.at(place)?.triggers.is_none() || self.moves(place, row, eval)?.is_none() {
            return Ok(());
        }
        let message = "moving row to another partition during a BEFORE FOR EACH ROW trigger is not supported";
        Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message))
    }

    /// Gives a row of one of several tables, found by its key, other values. As a row of the table that the statement names it was
    /// `seen`, and is to become `changed`. Returns that as it is then, and its table; `None`: it is left alone. One that belongs to
    /// another partition moves there.
    pub async fn update_member(
        &self,
        cx: &mut Context<'_>,
        state: &mut WriteState,
        key: &[u8],
        (seen, changed): (&[Datum], Vec<Datum>),
    ) -> Result<Option<(Vec<Datum>, Oid)>> {
        let place = Some(self.place_of(key)?);
        let (writer, member) = (self.at(place)?, self.member(place).expect("it has the row"));
        let is_changed = |own: usize| {
            member.seen_at(own).is_some_and(|at| !is_equal(&seen[at], &changed[at], writer.kind(own)))
        };
        let Some((old, value)) = writer.locked_row(cx, key, writer.strength(is_changed)).await? else {
            return Ok(None);
        };
        let mut new = member.changed_row(&old, changed);
        if !writer.before_change(cx, &old, key, Some(&mut new)).await? {
            return Ok(None);
        }
        writer.generate(&mut new, cx.eval)?;
        self.check_policies(cx, Moment::Update, Some(member), &new).await?;
        let target = match self.table.is_partitioned() {
            true => self.moves(place, &new, cx.eval)?,
            false => None,
        };
        let Some(target) = target else {
            writer.check_calls(cx, &new).await?;
            check_unmodified(cx, key, Some(&value), "updated").await?;
            writer.update(cx.txn, state, &old, key, &new, cx.eval).await?;
            writer.after_row(cx, &mut state.events, Event::Update, Some(&old), Some(&new)).await?;
            self.after_member(&mut state.events, Event::Update, member, Some(&old), Some(&new));
            return Ok(Some((member.seen_row(&new), member.table.id)));
        };
        cx.txn.lock_row(key, LockStrength::Exclusive).await?;
        if !writer.before_change(cx, &old, key, None).await? {
            return Ok(None);
        }
        let (other, into) = (self.at(Some(target))?, self.member(Some(target)).expect("it is a member"));
        let id = if other.hidden.is_some() { cx.node.new_row_ids(1).await? } else { 0 };
        let mut row = other.as_own(into, member.seen_row(&new), id);
        if !other.before_insert(cx, &mut row).await? {
            return Ok(None);
        }
        self.check_place(Some(target), &row, cx.eval)?;
        other.generate(&mut row, cx.eval)?;
        other.check_calls(cx, &row).await?;
        check_unmodified(cx, key, Some(&value), "updated").await?;
        // To those who refer to it, it is there with another key.
        writer.remove(cx.txn, state, &old, key, Some(&new)).await?;
        self.after_member(&mut state.events, Event::Update, member, Some(&old), Some(&new));
        writer.after_row(cx, &mut state.events, Event::Delete, Some(&old), None).await?;
        other.insert(cx.txn, state, &row, cx.eval).await?;
        other.after_row(cx, &mut state.events, Event::Insert, None, Some(&row)).await?;
        Ok(Some((into.seen_row(&row), into.table.id)))
    }

    /// Deletes such a row; false: it is left alone.
    pub async fn delete_member(
        &self,
        cx: &mut Context<'_>,
        state: &mut WriteState,
        key: &[u8],
    ) -> Result<bool> {
        let place = Some(self.place_of(key)?);
        let (writer, member) = (self.at(place)?, self.member(place).expect("it has the row"));
        let Some((old, value)) = writer.locked_row(cx, key, LockStrength::Exclusive).await? else {
            return Ok(false);
        };
        if !writer.before_change(cx, &old, key, None).await? {
            return Ok(false);
        }
        check_unmodified(cx, key, Some(&value), "deleted").await?;
        writer.delete(cx.txn, state, &old, key).await?;
        writer.after_row(cx, &mut state.events, Event::Delete, Some(&old), None).await?;
        self.after_member(&mut state.events, Event::Delete, member, Some(&old), None);
        Ok(true)
    }

    /// Which of several tables has a row.
    fn place_of(&self, key: &[u8]) -> Result<usize> {
        self.members.as_ref().expect("the statement changes several tables as one").of_key(key)
    }

    /// Locks a row and reads it; returns the stored value, too.
    async fn locked_row(
        &self,
        cx: &mut Context<'_>,
        key: &[u8],
        strength: LockStrength,
    ) -> Result<Option<(Vec<Datum>, Bytes)>> {
        // A newer version than the one read makes this fail, and the statement runs again.
        let Some(value) = cx.txn.get_locked(key, strength).await? else { return Ok(None) };
        let mut row = Vec::new();
        self.layout.row.decode(&key[PREFIX_LEN..], &value, &mut row)?;
        Ok(Some((row, value)))
    }
}
