//! The recursion of ALTER TABLE to inheritance children and partitions.
//!
//! [`rule`] states, for every action, which other tables it reaches, which privilege it needs on
//! them, and what ONLY means. [`Ddl::plan_steps`] expands an action into one [`Step`] per table and
//! checks all steps before any of them runs. The code that executes a step changes one table.
//!
//! An action is expanded when its turn comes, because earlier actions of the statement can change
//! the tables that it reaches. The tree cannot change otherwise: DDL on a descendant needs the lock
//! on the named table, which this transaction holds.
//!
//! The behavior is that of PostgreSQL (`ATPrepCmd` in `tablecmds.c`).

use std::collections::{BTreeMap, BTreeSet};

use cairn_kv::boxed;
use cairn_sql_catalog::{Catalog, Inherited, TableDesc};
use cairn_sql_parser::ast::{AlterAction, ColumnStorage, Constraint};
use cairn_sql_types::{Oid, Result, SqlError, SqlState};

use super::inheritance::{check, column, invalid, is_in_partition_key, wrong_type};
use crate::Ddl;

pub(super) const NO_ONLY_HINT: &str = "Do not specify the ONLY keyword.";

/// The part of an action that concerns one table. A table can have a step for each of its parents.
#[derive(Clone, Copy, Debug)]
pub(super) struct Step {
    pub table: Oid,
    pub effect: Effect,
}

/// What a [`Step`] does to its table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Effect {
    /// Executes the action on the table that the statement names.
    Named,
    /// Repeats the action on a descendant.
    Repeat,
    /// Repeats the action on a partition's clone of a foreign key, which has this OID.
    RepeatOnClone(Oid),
    /// Counts one more parent for a column or constraint that the child already has.
    Merge,
    /// Gives this status to a column or constraint that a parent drops and the child keeps.
    Keep(Inherited),
}

/// How an action treats the descendants of the named table.
struct Rule<'a> {
    recursion: Recursion<'a>,
    privilege: Privilege,
    only: Only<'a>,
    /// The existing column or constraint that the action changes, if no table may inherit it from a
    /// parent that the action does not reach.
    changes: Option<(Member<'a>, Change)>,
}

/// The tables that an action reaches besides the named one.
#[derive(Clone, Copy)]
enum Recursion<'a> {
    None,
    /// Every descendant once, after its parents.
    Descendants,
    /// The children, recursively. A child that already has the member merges it, which ends the
    /// recursion there.
    Add(Member<'a>),
    /// The children, recursively. A child keeps the member if it has a local definition or another
    /// parent, which ends the recursion there.
    Drop(Member<'a>),
    /// The partitions that have a clone of the foreign key with this OID.
    Clones(Oid),
}

/// The privilege that an action needs on a descendant that it changes. The named table always
/// requires ownership.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Privilege {
    None,
    Owner,
}

/// The meaning of ONLY.
enum Only<'a> {
    /// The action changes the named table alone.
    Allowed,
    /// The action recurses anyway.
    Ignored,
    /// An error if the action would reach another table.
    Rejected(SqlError),
    /// An error even if the table has no children.
    Unsupported(SqlError),
    /// The children keep the dropped member, which usually becomes a local definition.
    KeepInChildren(Member<'a>),
}

/// A column or constraint. Parents and children match them by name.
#[derive(Clone, Copy)]
enum Member<'a> {
    Column(&'a str),
    Constraint(&'a str),
    /// The NOT NULL constraint of the column with this name.
    NotNull(&'a str),
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Change {
    Drop,
    /// Has the position of the column's name in the statement.
    Retype(usize),
    Rename,
}

impl Ddl<'_> {
    /// Expands an action on the locked table `table` into steps, and checks them. The first step is
    /// [`Effect::Named`], and a table's first step comes after that of one of its parents. Unless
    /// `only` is set, the caller must have locked the descendants.
    ///
    /// Fails with 42501 if a privilege on a descendant is missing, and usually with 42P16 if the
    /// action would make a child differ from a parent. A column or constraint that does not exist
    /// is left for the first step to report.
    #[boxed]
    pub(super) async fn plan_steps(
        &mut self,
        table: Oid,
        action: &AlterAction,
        only: bool,
    ) -> Result<Vec<Step>> {
        let (catalog, table) = (self.catalog(), self.locked(table));
        check_identity_change(&table, action, only)?;
        let rule = rule(action, &table);
        if let Some(changes) = rule.changes {
            self.check_change(&table, changes, &BTreeSet::new())?;
        }
        let mut steps = expand(&catalog, &table, rule.recursion);
        if only {
            steps = restrict_to_only(&catalog, &table, rule.only, steps)?;
            for step in &steps {
                self.lock(step.table).await?;
            }
        }
        for descendant in unreadable_during(action, &table, &steps, &catalog) {
            self.check_not_in_use(&self.locked(descendant))?;
        }
        steps.insert(0, Step { table: table.id, effect: Effect::Named });
        let changed = steps.iter().filter(|step| !matches!(step.effect, Effect::Keep(_)));
        let tree: BTreeSet<Oid> = changed.clone().map(|step| step.table).collect();
        for step in changed.skip(1) {
            let child = self.locked(step.table);
            if rule.privilege == Privilege::Owner {
                self.check_owner(&child)?;
            }
            if let Some(changes) = rule.changes {
                self.check_change(&child, changes, &tree)?;
            }
        }
        Ok(steps)
    }

    /// Checks that a member of `table` may be changed. `tree` holds the tables in which it changes
    /// too, and is empty for the named table.
    fn check_change(
        &self,
        table: &TableDesc,
        (member, change): (Member<'_>, Change),
        tree: &BTreeSet<Oid>,
    ) -> Result<()> {
        let Some(inherited) = member.status(&self.catalog(), table) else { return Ok(()) };
        let verb = match change {
            Change::Drop => "drop",
            Change::Retype(_) => "alter",
            Change::Rename => "rename",
        };
        let locate =
            |error: SqlError| if let Change::Retype(position) = change { error.at(position) } else { error };
        let of_relation = format!(" of relation \"{}\"", table.name);
        if usize::from(inherited.parents) > table.parents.iter().filter(|id| tree.contains(id)).count() {
            let (noun, name, names_relation) = match member {
                Member::Column(name) => {
                    ("column", name, matches!(change, Change::Retype(_)) && !tree.is_empty())
                }
                Member::Constraint(name) => ("constraint", name, change == Change::Drop),
                Member::NotNull(name) => {
                    let constraint = column(table, name).and_then(|own| own.not_null_constraint.as_ref());
                    ("constraint", constraint.map_or(name, |own| own.name.as_str()), change == Change::Drop)
                }
            };
            let suffix = if names_relation { of_relation.as_str() } else { "" };
            let error = invalid(format!("cannot {verb} inherited {noun} \"{name}\"{suffix}"));
            return Err(if tree.is_empty() { locate(error) } else { error });
        }
        let (Member::Column(name), Change::Drop | Change::Retype(_)) = (member, change) else {
            return Ok(());
        };
        if is_in_partition_key(table, name) {
            return Err(locate(invalid(format!(
                "cannot {verb} column \"{name}\" because it is part of the partition key{of_relation}"
            ))));
        }
        self.check_row_type_unused(table)
    }
}

/// Returns the descendants of `table` that no open query may be reading, given their `steps`.
fn unreadable_during(action: &AlterAction, table: &TableDesc, steps: &[Step], catalog: &Catalog) -> Vec<Oid> {
    use AlterAction as A;
    match action {
        A::SetTriggerState(_) | A::ValidateConstraint(_) | A::AlterConstraint { .. } => Vec::new(),
        A::AddConstraint(Constraint::ForeignKey(_)) | A::DropConstraint { .. } if table.is_partitioned() => {
            catalog.descendants(table.id)
        }
        _ => steps.iter().map(|step| step.table).collect(),
    }
}

/// Fails if `action` would make the identity columns of a partition differ from its parent's.
fn check_identity_change(table: &TableDesc, action: &AlterAction, only: bool) -> Result<()> {
    let change = match action {
        AlterAction::AddIdentity { .. } => "add identity to a",
        AlterAction::SetIdentity { .. } => "change identity",
        AlterAction::DropIdentity { .. } => "drop identity from a",
        _ => return Ok(()),
    };
    if only && table.is_partitioned() {
        return Err(
            invalid(format!("cannot {change} column of only the partitioned table")).hint(NO_ONLY_HINT)
        );
    }
    match table.is_partition() {
        true => Err(invalid(format!("cannot {change} column of a partition"))),
        false => Ok(()),
    }
}

/// Returns the rule for an action on `table`. The match has no default arm, so that a new action
/// cannot be added without a decision.
fn rule<'a>(action: &'a AlterAction, table: &'a TableDesc) -> Rule<'a> {
    use AlterAction as A;
    let rejected = |message: &str| Only::Rejected(invalid(message));
    // Returns the constraint with this name and whether it is valid, if children inherit it.
    let inheritable = |name: &'a str| match table.not_null_column(name) {
        Some(own) => own.inheritable_not_null().map(|_| (Member::NotNull(&own.name), own.not_null)),
        None => {
            let check = check(table, name).filter(|check| !check.no_inherit);
            check.map(|check| (Member::Constraint(name), check.validated))
        }
    };
    let foreign_key = |name: &str| table.foreign_keys.iter().find(|key| key.name == name);
    match action {
        A::AddColumn { column, .. } => Rule::as_owner(
            Recursion::Add(Member::Column(&column.name.name)),
            rejected("column must be added to child tables too"),
        ),
        A::DropColumn { name, .. } => {
            let member = Member::Column(&name.name);
            let message = "cannot drop column from only the partitioned table when partitions exist";
            let only = match table.is_partitioned() {
                true => Only::Rejected(invalid(message).hint(NO_ONLY_HINT)),
                false => Only::KeepInChildren(member),
            };
            Rule::as_owner(Recursion::Drop(member), only).changing(member, Change::Drop)
        }
        A::RenameColumn { from, .. } => {
            let message = format!("inherited column \"{}\" must be renamed in child tables too", from.name);
            Rule::as_owner(Recursion::Descendants, rejected(&message))
                .changing(Member::Column(&from.name), Change::Rename)
        }
        A::SetType { column: name, .. } if column(table, &name.name).is_none() => Rule::LOCAL,
        A::SetType { column, .. } => {
            let name = &column.name;
            let message = format!("type of inherited column \"{name}\" must be changed in child tables too");
            Rule::as_owner(Recursion::Descendants, rejected(&message))
                .changing(Member::Column(name), Change::Retype(column.position))
        }
        A::SetDefault { .. }
        | A::SetExpression { .. }
        | A::SetColumnStorage { storage: ColumnStorage::Statistics(_) | ColumnStorage::Storage(_), .. } => {
            Rule::as_owner(Recursion::Descendants, Only::Allowed)
        }
        A::DropExpression { .. } => {
            let message = "ALTER TABLE / DROP EXPRESSION must be applied to child tables too";
            let error = SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message);
            Rule::as_owner(Recursion::Descendants, Only::Rejected(error))
        }
        A::AddConstraint(Constraint::NotNull { definition, .. }) if definition.no_inherit => Rule::LOCAL,
        A::AddConstraint(Constraint::NotNull { column, .. }) => Rule::as_owner(
            Recursion::Add(Member::NotNull(&column.name)),
            rejected("constraint must be added to child tables too"),
        ),
        // Partitions get the index of a key as they get any other index, from
        // `clone_to_partitions`, which ONLY suppresses.
        A::AddConstraint(Constraint::Key(_) | Constraint::Exclusion(_)) => Rule::LOCAL,
        // Partitions get a foreign key from `clone_to_partitions` too.
        A::AddConstraint(Constraint::ForeignKey(key)) if table.is_partitioned() => {
            let error = wrong_type(format!(
                "cannot use ONLY for foreign key on partitioned table \"{}\" referencing relation \"{}\"",
                table.name, key.table.name
            ));
            Rule::as_anyone(Recursion::None, Only::Unsupported(error))
        }
        A::AddConstraint(Constraint::ForeignKey(_)) => Rule::LOCAL,
        A::AddConstraint(Constraint::Check(new)) if new.no_inherit => Rule::LOCAL,
        A::AddConstraint(Constraint::Check(new)) => {
            let name = new.name.as_ref().expect("the constraint was given a name");
            Rule::as_owner(
                Recursion::Add(Member::Constraint(&name.name)),
                rejected("constraint must be added to child tables too"),
            )
        }
        A::DropConstraint { name, .. } => match inheritable(&name.name) {
            Some((member, _)) => Rule::as_owner(Recursion::Drop(member), Only::KeepInChildren(member))
                .changing(member, Change::Drop),
            // The clones of a key depend on it, and are dropped with it.
            None => Rule::LOCAL.changing(Member::Constraint(&name.name), Change::Drop),
        },
        A::RenameConstraint { from, .. } => {
            let name = &from.name;
            // The clones of a key keep their names.
            let Some((member, _)) = inheritable(name) else { return Rule::LOCAL };
            let message = format!("inherited constraint \"{name}\" must be renamed in child tables too");
            Rule::as_owner(Recursion::Descendants, rejected(&message)).changing(member, Change::Rename)
        }
        A::ValidateConstraint(name) => match (inheritable(&name.name), foreign_key(&name.name)) {
            (Some((_, false)), _) => Rule::as_anyone(
                Recursion::Descendants,
                rejected("constraint must be validated on child tables too"),
            ),
            // The rows are in the partitions.
            (_, Some(key)) if !key.validated => Rule::as_anyone(Recursion::Clones(key.id), Only::Ignored),
            _ => Rule::LOCAL,
        },
        A::AlterConstraint { name, .. } => match foreign_key(&name.name) {
            Some(key) if table.is_partitioned() => {
                let error = invalid("constraint must be altered in child tables too").hint(NO_ONLY_HINT);
                Rule::as_anyone(Recursion::Clones(key.id), Only::Unsupported(error))
            }
            _ => Rule::LOCAL,
        },
        A::SetTriggerState(_) if table.is_partitioned() => {
            Rule::as_anyone(Recursion::Descendants, Only::Allowed)
        }
        // Partitions follow through `share_identity`.
        A::AddIdentity { .. } | A::SetIdentity { .. } | A::DropIdentity { .. } => Rule::LOCAL,
        A::SetNotNull { .. } => unreachable!("this action is replaced by one on the constraint"),
        A::SetTriggerState(_)
        | A::SetColumnStorage {
            storage: ColumnStorage::Compression(_) | ColumnStorage::Set(_) | ColumnStorage::Reset(_),
            ..
        }
        | A::RenameTable(_)
        | A::SetOptions(_)
        | A::ResetOptions(_)
        | A::ClusterOn(_)
        | A::Cluster(_)
        | A::SetUnlogged(_)
        | A::SetTablespace(_)
        | A::RowSecurity(_)
        | A::ReplicaIdentity(_)
        | A::OwnerTo(_)
        | A::SetSchema(_)
        | A::Inherit(_)
        | A::NoInherit(_)
        | A::OfType(_)
        | A::SetConstraintInheritance { .. }
        | A::AttachPartition { .. }
        | A::DetachPartition { .. }
        | A::AttachIndex(_) => Rule::LOCAL,
    }
}

/// Returns the steps for the descendants of `table`.
fn expand(catalog: &Catalog, table: &TableDesc, recursion: Recursion<'_>) -> Vec<Step> {
    match recursion {
        Recursion::None => Vec::new(),
        Recursion::Descendants => {
            let descendants = catalog.descendants(table.id).into_iter();
            descendants.map(|table| Step { table, effect: Effect::Repeat }).collect()
        }
        // The named table will merge the member, skip it or fail.
        Recursion::Add(member) if member.status(catalog, table).is_some() => Vec::new(),
        Recursion::Add(member) => {
            let mut added = BTreeSet::new();
            walk(catalog, table, |child| {
                match member.status(catalog, child).is_none() && added.insert(child.id) {
                    true => Some(Effect::Repeat),
                    false => Some(Effect::Merge),
                }
            })
        }
        Recursion::Drop(member) if member.status(catalog, table).is_none() => Vec::new(),
        Recursion::Drop(member) => {
            let mut statuses = BTreeMap::new();
            walk(catalog, table, |child| {
                let status = statuses.entry(child.id).or_insert(member.status(catalog, child)?);
                status.parents = status.parents.checked_sub(1)?;
                let is_dropped = status.parents == 0 && status.inherited_only;
                Some(if is_dropped { Effect::Repeat } else { Effect::Keep(*status) })
            })
        }
        Recursion::Clones(key) => {
            let clones = foreign_key_clones(catalog, table.id, key).into_iter();
            clones.map(|(table, key)| Step { table, effect: Effect::RepeatOnClone(key) }).collect()
        }
    }
}

/// Visits the children of `table` depth-first, and those of each child for which `effect` returns
/// [`Effect::Repeat`].
fn walk(
    catalog: &Catalog,
    table: &TableDesc,
    mut effect: impl FnMut(&TableDesc) -> Option<Effect>,
) -> Vec<Step> {
    let (mut steps, mut stack) = (Vec::new(), vec![catalog.children(table.id)]);
    while let Some(children) = stack.last_mut() {
        let Some(child) = children.next() else {
            stack.pop();
            continue;
        };
        let Some(effect) = effect(child) else { continue };
        steps.push(Step { table: child.id, effect });
        if effect == Effect::Repeat {
            stack.push(catalog.children(child.id));
        }
    }
    steps
}

/// Returns the clones of a foreign key at all levels of partitions, as (table, constraint).
pub(super) fn foreign_key_clones(catalog: &Catalog, table: Oid, key: Oid) -> Vec<(Oid, Oid)> {
    let (mut found, mut next) = (vec![(table, key)], 0);
    while let Some((table, key)) = found.get(next).copied() {
        next += 1;
        for child in catalog.children(table) {
            let clones = child.foreign_keys.iter().filter(|clone| clone.parent == Some(key));
            found.extend(clones.map(|clone| (child.id, clone.id)));
        }
    }
    found.split_off(1)
}

/// Returns the steps for the descendants under ONLY, given the `steps` without it.
fn restrict_to_only(
    catalog: &Catalog,
    table: &TableDesc,
    only: Only<'_>,
    steps: Vec<Step>,
) -> Result<Vec<Step>> {
    match only {
        Only::Ignored => Ok(steps),
        Only::Allowed => Ok(Vec::new()),
        Only::Rejected(_) if steps.is_empty() => Ok(steps),
        Only::Rejected(error) | Only::Unsupported(error) => Err(error),
        Only::KeepInChildren(_) if steps.is_empty() => Ok(steps),
        Only::KeepInChildren(member) => Ok(walk(catalog, table, |child| {
            let status = member.status(catalog, child)?;
            let parents = status.parents.checked_sub(1)?;
            // Unlike a constraint, a column becomes local even if it has another parent.
            let inherited_only = status.inherited_only && parents > 0 && !matches!(member, Member::Column(_));
            Some(Effect::Keep(Inherited { parents, inherited_only }))
        })),
    }
}

impl<'a> Rule<'a> {
    /// The rule for an action that has no steps for other tables.
    const LOCAL: Rule<'a> = Rule::as_anyone(Recursion::None, Only::Allowed);

    const fn as_owner(recursion: Recursion<'a>, only: Only<'a>) -> Rule<'a> {
        Rule { recursion, privilege: Privilege::Owner, only, changes: None }
    }

    const fn as_anyone(recursion: Recursion<'a>, only: Only<'a>) -> Rule<'a> {
        Rule { recursion, privilege: Privilege::None, only, changes: None }
    }

    fn changing(self, member: Member<'a>, change: Change) -> Rule<'a> {
        Rule { changes: Some((member, change)), ..self }
    }
}

impl Member<'_> {
    /// Returns the member's inheritance status in `table`, or `None` if the table lacks it. A
    /// partition's clone of a key counts as inherited.
    fn status(self, catalog: &Catalog, table: &TableDesc) -> Option<Inherited> {
        match self {
            Member::NotNull(name) => catalog.not_null_status(table, column(table, name)?),
            Member::Column(name) => column(table, name).map(|column| column.inherited),
            Member::Constraint(name) => {
                let id = table.find_constraint(name)?;
                let is_clone = table.indexes.iter().any(|index| index.id == id && index.parent.is_some())
                    || table.foreign_keys.iter().any(|key| key.id == id && key.parent.is_some());
                let of_key = if is_clone { Inherited::ONCE } else { Inherited::default() };
                Some(check(table, name).map_or(of_key, |check| check.inherited))
            }
        }
    }
}
