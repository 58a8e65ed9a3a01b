//! The catalog consistency check that follows each DDL statement in builds with debug assertions.
//!
//! It examines the objects that the statement changed and their neighbors, so its cost does not
//! grow with the size of the catalog. To add an invariant, add a function to [`CHECKS`]. Write it
//! from the side of the object that holds the reference: a child checks itself against its parents.

use std::collections::BTreeSet;

use cairn_sql_catalog::dependency::{ObjectRef, Part};
use cairn_sql_catalog::{Catalog, Descriptor, DescriptorKind, FIRST_USER_OID, Inherited, TableDesc};
use cairn_sql_types::{Oid, Result, SqlError, SqlState};

use crate::table::inheritance::{check, column};
use crate::{Ddl, SchemaChanges};

/// The result of a check. An error describes the violation.
type Verdict = std::result::Result<(), String>;

/// The invariants. Each may assume those before it.
const CHECKS: [fn(&Catalog, &Descriptor) -> Verdict; 6] = [
    references_exist,
    annotated_parts_exist,
    table_is_well_formed,
    foreign_key_links_agree,
    child_matches_parents,
    partition_has_clones,
];

/// Returns a violation, described by the format arguments, unless the condition holds.
macro_rules! require {
    ($condition:expr, $($message:tt)+) => {
        let holds: bool = $condition;
        if !holds {
            return Err(format!($($message)+));
        }
    };
}

impl Ddl<'_> {
    /// Checks the objects that have changed since the transaction's changes were `before`, and
    /// their neighbors. Fails with XX000, naming the object and the violation.
    pub fn check_consistency(&self, before: &SchemaChanges) -> Result<()> {
        let (catalog, committed) = (self.catalog(), self.node.catalog_of(self.database));
        let mut objects = BTreeSet::new();
        for id in self.changes.descriptors.changed_since(&before.descriptors) {
            let old = match before.descriptors.get(&id) {
                Some(old) => old.as_ref(),
                None => committed.get(id).or_else(|| before.temporary.relations.get(&id)),
            };
            objects.insert(id);
            objects.extend(neighbors(&catalog, id, old));
        }
        objects
            .into_iter()
            .filter_map(|id| catalog.get(id))
            .try_for_each(|object| check_object(&catalog, object))
    }
}

/// Returns the objects whose invariants a change to the object `id` can break.
fn neighbors(catalog: &Catalog, id: Oid, old: Option<&Descriptor>) -> Vec<Oid> {
    let new = catalog.get(id);
    let tables = old.into_iter().chain(new).filter_map(Descriptor::as_table);
    let mut found: Vec<Oid> = tables.flat_map(|table| &table.foreign_keys).map(|key| key.table).collect();
    // Every change to a partition writes a new version of its parent. Checking all its siblings
    // each time would take quadratic time.
    let shape = |object: &Descriptor| {
        let table = object.as_table()?;
        let keys = (&table.indexes, &table.foreign_keys, &table.referenced_by);
        Some(format!("{:?}", (&table.columns, &table.checks, &table.triggers, keys)))
    };
    if let Some(old) = old
        && shape(old).is_none_or(|old| new.and_then(shape) != Some(old))
    {
        found.extend(catalog.candidate_dependents(old));
    }
    found
}

fn check_object(catalog: &Catalog, object: &Descriptor) -> Result<()> {
    CHECKS.iter().try_for_each(|check| check(catalog, object)).map_err(|violation| {
        let message =
            format!("catalog is inconsistent: {} \"{}\": {violation}", object.kind_noun(), object.name);
        SqlError::new(SqlState::INTERNAL, message)
    })
}

/// Everything that an object depends on exists.
fn references_exist(catalog: &Catalog, object: &Descriptor) -> Verdict {
    for (_, dependency) in catalog.dependencies_of(object) {
        let ObjectRef { object: id, part } = dependency.referenced;
        // Most built-in objects have no descriptor.
        let exists = catalog.get(id).map_or(id < FIRST_USER_OID, |referenced| has_part(referenced, part));
        require!(
            exists,
            "{:?} depends on {part:?} of object {id}, which does not exist",
            dependency.dependent
        );
    }
    Ok(())
}

/// Comments and privileges belong to parts that exist.
fn annotated_parts_exist(_: &Catalog, object: &Descriptor) -> Verdict {
    for part in object.comments.keys().chain(object.grants.keys()) {
        require!(has_part(object, *part), "{part:?} has a comment or privileges, but does not exist");
    }
    Ok(())
}

/// Columns and constraints are unambiguous, and the rows have a primary index.
fn table_is_well_formed(_: &Catalog, object: &Descriptor) -> Verdict {
    let Some(table) = object.as_table().filter(|table| table.has_rows()) else { return Ok(()) };
    let mut attnums: BTreeSet<i16> = table.dropped.iter().map(|column| column.attnum).collect();
    let mut names = BTreeSet::new();
    for column in &table.columns {
        let (name, attnum) = (&column.name, column.attnum);
        require!(column.hidden || names.insert(name), "two columns are named \"{name}\"");
        require!(
            attnum < table.next_attnum && attnums.insert(attnum),
            "column \"{name}\" reuses number {attnum}"
        );
    }
    let mut names = BTreeSet::new();
    for (_, name) in table.constraints() {
        require!(names.insert(name), "two constraints are named \"{name}\"");
    }
    require!(table.indexes.first().is_some_and(|index| index.unique), "the primary index is missing");
    require!(
        table.distribution_column().is_none() || table.row_storage().is_bucketed,
        "the rows are not in buckets"
    );
    require!(
        !table.has_prefixed_key() || table.identity_index().primary_key,
        "nothing keeps the row keys unique"
    );
    for position in table.indexes.iter().filter(|index| index.primary_key).flat_map(|key| key.positions()) {
        let column = &table.columns[position];
        require!(column.not_null, "primary key column \"{}\" is nullable", column.name);
    }
    Ok(())
}

/// A foreign key has a unique index to reference, and `referenced_by` lists the referencing tables.
fn foreign_key_links_agree(catalog: &Catalog, object: &Descriptor) -> Verdict {
    let Some(table) = object.as_table() else { return Ok(()) };
    for key in &table.foreign_keys {
        let name = &key.name;
        let referenced = catalog.table(key.table).filter(|other| key.referenced_index(other).is_some());
        require!(referenced.is_some(), "foreign key \"{name}\" references no unique index");
        let is_listed = referenced.is_some_and(|other| other.referenced_by.contains(&table.id));
        require!(is_listed || key.parent.is_some(), "the table that \"{name}\" references does not list it");
    }
    for id in &table.referenced_by {
        let mut keys = catalog.table(*id).into_iter().flat_map(|other| &other.foreign_keys);
        require!(
            keys.any(|key| key.table == table.id),
            "table {id} is listed as referencing it, but does not"
        );
    }
    Ok(())
}

/// A table has the columns and inheritable CHECK constraints of its parents, and counts them.
fn child_matches_parents(catalog: &Catalog, object: &Descriptor) -> Verdict {
    let Some(table) = object.as_table() else { return Ok(()) };
    let parents: Vec<&TableDesc> =
        table.parents.iter().filter_map(|id| catalog.table(*id)).map(|p| &**p).collect();
    // Other sessions change a permanent table without seeing its temporary children.
    if table.is_temporary() && parents.iter().any(|parent| !parent.is_temporary()) {
        return Ok(());
    }
    let is_partition = table.is_partition();
    require!(!is_partition || parents.len() == 1, "the partition has {} parents", parents.len());
    for parent in &parents {
        let of = &parent.name;
        require!(parent.is_partitioned() == is_partition, "its bound does not suit its parent \"{of}\"");
        require!(catalog.children(parent.id).any(|child| child.id == table.id), "\"{of}\" does not list it");
        for expected in parent.columns.iter().filter(|column| !column.hidden) {
            let name = &expected.name;
            let Some(own) = column(table, name) else {
                return Err(format!("column \"{name}\" of \"{of}\" is missing"));
            };
            let same_type = own.ty == expected.ty && own.ty.collation_oid() == expected.ty.collation_oid();
            require!(same_type, "column \"{name}\" has another type in \"{of}\"");
            // An inheritance child in an old store may lack the constraint.
            let is_nullable = is_partition && expected.not_null && !own.not_null;
            require!(!is_nullable, "column \"{name}\" is NOT NULL only in \"{of}\"");
        }
        for expected in parent.checks.iter().filter(|check| !check.no_inherit) {
            let name = &expected.name;
            let Some(own) = check(table, name).filter(|own| !own.no_inherit) else {
                return Err(format!("constraint \"{name}\" of \"{of}\" is missing"));
            };
            let same_columns = has_same_columns((table, &own.columns), (parent, &expected.columns));
            require!(same_columns, "constraint \"{name}\" uses other columns in \"{of}\"");
            require!(own.validated || !expected.validated, "constraint \"{name}\" is valid only in \"{of}\"");
        }
    }
    for own in table.columns.iter().filter(|column| !column.hidden) {
        let count = parents.iter().filter(|parent| column(parent, &own.name).is_some()).count();
        require!(!is_partition || own.inherited.inherited_only, "column \"{}\" is local", own.name);
        status_matches("column", &own.name, own.inherited, count)?;
    }
    for own in &table.checks {
        let inheritable = parents.iter().filter_map(|parent| check(parent, &own.name));
        let count = inheritable.filter(|check| !check.no_inherit).count();
        status_matches("constraint", &own.name, own.inherited, count)?;
    }
    Ok(())
}

/// A partition has one clone of each index, foreign key and row trigger of its parent, and no other
/// table has clones.
fn partition_has_clones(catalog: &Catalog, object: &Descriptor) -> Verdict {
    let Some(table) = object.as_table() else { return Ok(()) };
    let indexes = table.indexes.iter().map(|index| index.parent);
    let keys = table.foreign_keys.iter().map(|key| key.parent);
    let triggers = table.triggers.iter().map(|trigger| trigger.parent);
    let originals: Vec<Oid> = indexes.chain(keys).chain(triggers).flatten().collect();
    let Some(parent) = table.partition_of().and_then(|parent| catalog.table(parent)) else {
        require!(originals.is_empty(), "it is not a partition, but has clones of {originals:?}");
        return Ok(());
    };
    // The index on a hidden row id has no name, and no clones.
    let indexes = parent.indexes.iter().filter(|index| !index.name.is_empty());
    let indexes = indexes.map(|index| ("index", index.id, &index.name, index.is_incomplete));
    let keys = parent.foreign_keys.iter().map(|key| ("foreign key", key.id, &key.name, false));
    let triggers = parent.triggers.iter().filter(|trigger| trigger.for_each_row);
    let triggers = triggers.map(|trigger| ("trigger", trigger.id, &trigger.name, false));
    for (noun, id, name, is_optional) in indexes.chain(keys).chain(triggers) {
        let count = originals.iter().filter(|original| **original == id).count();
        require!(count == 1 || count == 0 && is_optional, "it has {count} clones of {noun} \"{name}\"");
    }
    for own in &table.foreign_keys {
        let Some(key) = parent.foreign_keys.iter().find(|key| own.parent == Some(key.id)) else { continue };
        let is_same = has_same_columns((table, &own.columns), (parent, &key.columns))
            && (own.table, &own.referenced) == (key.table, &key.referenced)
            && (own.deferrable, own.deferred) == (key.deferrable, key.deferred)
            && (own.validated || !key.validated);
        require!(is_same, "foreign key \"{}\" differs from \"{}\" of its parent", own.name, key.name);
    }
    Ok(())
}

/// Checks the inheritance status of a column or constraint that `count` parents have.
fn status_matches(noun: &str, name: &str, status: Inherited, count: usize) -> Verdict {
    let recorded = usize::from(status.parents);
    require!(recorded == count, "{noun} \"{name}\" counts {recorded} parents instead of {count}");
    require!(count > 0 || !status.inherited_only, "{noun} \"{name}\" is neither local nor inherited");
    Ok(())
}

/// Returns whether two lists of attribute numbers, each with its table, name the same columns.
fn has_same_columns((child, own): (&TableDesc, &[i16]), (parent, expected): (&TableDesc, &[i16])) -> bool {
    let is_used = |attnum: &i16| child.matching_attnum(parent, *attnum).is_some_and(|at| own.contains(&at));
    own.len() == expected.len() && expected.iter().all(is_used)
}

/// Returns whether `object` has this part.
pub(crate) fn has_part(object: &Descriptor, part: Part) -> bool {
    let in_table = |has: &dyn Fn(&TableDesc) -> bool| object.as_table().is_some_and(|table| has(table));
    let has_index = |id: Oid| in_table(&|table| table.indexes.iter().any(|index| index.id == id));
    match part {
        // System columns have no descriptors, and nothing refers to a publication's members.
        Part::Whole | Part::Array | Part::Column(..=0) | Part::Publication(_) => true,
        // A query can read `last_value`, `log_cnt` and `is_called` from a sequence.
        Part::Column(1..=3) if object.kind == DescriptorKind::Sequence => true,
        Part::Column(attnum) | Part::Default(attnum) => {
            let fields = object.as_type().and_then(|ty| ty.fields()).unwrap_or_default();
            in_table(&|table| table.position_of(attnum).is_some()) || attnum as usize <= fields.len()
        }
        Part::Constraint(id) => {
            let domain = object.as_type().and_then(|ty| ty.domain());
            has_index(id)
                || in_table(&|table| table.constraints().any(|(own, _)| own == id))
                || domain.is_some_and(|domain| domain.constraints().any(|(own, _)| own == id))
        }
        Part::Index(id) => has_index(id),
        Part::Trigger(id) => {
            in_table(&|table| table.triggers.iter().any(|trigger| trigger.id == id))
                || object.event_triggers().iter().any(|trigger| trigger.id == id)
        }
        Part::Policy(id) => in_table(&|table| table.policies.iter().any(|policy| policy.id == id)),
        Part::Rule(id) => in_table(&|table| table.rules.iter().any(|rule| rule.id == id)),
        Part::Statistics(id) => {
            in_table(&|table| table.statistics_objects.iter().any(|object| object.id == id))
        }
    }
}

#[cfg(test)]
mod tests {
    use cairn_sql_catalog::{ColumnDesc, IndexColumn, IndexDesc, ObjectHeader, oids};
    use cairn_sql_types::{Type, TypeKind};

    use super::*;

    const PARENT: Oid = 20_000;
    const CHILD: Oid = 20_010;

    fn table(id: Oid, name: &str, inherited: Inherited) -> TableDesc {
        let columns = vec![IndexColumn::new(0)];
        TableDesc {
            header: ObjectHeader::new(DescriptorKind::Table, id, oids::PUBLIC, name),
            columns: vec![ColumnDesc { name: "x".into(), attnum: 1, inherited, ..ColumnDesc::default() }],
            indexes: vec![IndexDesc { id: id + 1, unique: true, columns, ..IndexDesc::default() }],
            next_attnum: 2,
            ..TableDesc::default()
        }
    }

    /// Returns the error message for a child that `damage` has changed, or an empty string.
    fn violation(damage: fn(&mut TableDesc)) -> String {
        let mut child = TableDesc { parents: vec![PARENT], ..table(CHILD, "c", Inherited::ONCE) };
        damage(&mut child);
        let mut catalog = Catalog::empty();
        catalog.put(table(PARENT, "p", Inherited::default()));
        catalog.put(child);
        let checked = check_object(&catalog, catalog.get(CHILD).unwrap());
        checked.err().map(|error| error.message().to_owned()).unwrap_or_default()
    }

    #[test]
    fn names_each_violation() {
        assert_eq!(violation(|_| ()), "");
        assert_eq!(
            violation(|child| child.columns[0].inherited.parents = 2),
            "catalog is inconsistent: table \"c\": column \"x\" counts 2 parents instead of 1"
        );
        assert!(
            violation(|child| child.parents.push(30_000)).ends_with("object 30000, which does not exist")
        );
        assert!(violation(|child| child.columns[0].name.push('y')).ends_with("of \"p\" is missing"));
        assert!(violation(|child| child.columns[0].ty = Type::new(TypeKind::Text)).contains("another type"));
        assert!(violation(|child| child.referenced_by.push(PARENT)).contains("listed as referencing"));
        assert!(violation(|child| child.indexes[0].parent = Some(PARENT + 1)).contains("has clones"));
        assert!(violation(|child| child.indexes[0].primary_key = true).ends_with("is nullable"));
    }
}
