//! Tablespaces, which place the replicas of their tables in regions.
//!
//! Each tablespace has a *number*, which determines the first byte of its keys. Tables and
//! databases record that number. Number 0 is `pg_default`, which has all other keys, and has no
//! descriptor until it is first altered. See `docs/design/regions.md`.

use std::ops::Range;
use std::sync::Arc;

use cairn_sql_types::{Oid, Result, SqlError, SqlState};

use crate::object_index::ObjectKey;
use crate::rowenc::DATA;
use crate::{Catalog, Descriptor, DescriptorKind, ObjectHeader, SequenceDesc, oids};

/// The first key bytes of the tablespaces, by number. That of number 0 is unused.
pub const TABLESPACE_BYTES: Range<u8> = 0x20..0x40;

/// The highest number of a tablespace.
pub const MAX_TABLESPACES: u8 = TABLESPACE_BYTES.end - TABLESPACE_BYTES.start - 1;

/// The OID of `pg_default`.
pub const PG_DEFAULT: Oid = 1663;

/// The OID of `pg_global`, which has no contents.
pub const PG_GLOBAL: Oid = 1664;

const MAX_REGION_BYTES: usize = 63;

/// The descriptor of a tablespace, which all databases share.
#[derive(Clone, Debug)]
pub struct TablespaceDesc {
    pub header: ObjectHeader,
    /// At most [`MAX_TABLESPACES`]. It never changes, and can be reused after DROP.
    pub number: u8,
    pub placement: Placement,
}

/// Where the replicas of a tablespace belong.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Placement {
    /// In the order of preference for leases. If empty, replicas can be anywhere.
    pub regions: Vec<String>,
    /// Whether the survival goal is `region` instead of `zone`.
    pub survives_region: bool,
}

/// A shard that has keys of a tablespace with regions.
#[derive(Clone, Debug)]
pub struct PlacedShard {
    pub tablespace: String,
    pub shard_id: u64,
    pub leaseholder: Option<u64>,
    /// Each voter's node and region, such as `1 (eu), 4 (eu), 7 (eu)`.
    pub voters: String,
    /// Why the placement is not satisfied, if it is not.
    pub problem: Option<String>,
}

impl TablespaceDesc {
    /// Creates the descriptor of a tablespace without regions.
    pub fn new(id: Oid, name: &str, number: u8) -> TablespaceDesc {
        let header = ObjectHeader::new(DescriptorKind::Tablespace, id, 0, name).owned_by(oids::POSTGRES_ROLE);
        TablespaceDesc { header, number, placement: Placement::default() }
    }
}

impl Placement {
    /// Sets options, or resets those without a value. Fails with 22023 if the result is invalid.
    pub fn change<'a>(&mut self, options: impl Iterator<Item = (&'a String, Option<&'a str>)>) -> Result<()> {
        let invalid = |message: String| SqlError::new(SqlState::INVALID_PARAMETER_VALUE, message);
        for (name, value) in options {
            match (name.as_str(), value) {
                ("regions", _) => {
                    let names = value.into_iter().flat_map(|list| list.split(','));
                    self.regions = names.map(|region| region.trim().to_owned()).collect();
                }
                ("survive", None | Some("zone")) => self.survives_region = false,
                ("survive", Some("region")) => self.survives_region = true,
                ("survive", Some(other)) => {
                    return Err(invalid(format!("invalid value for enum option \"survive\": {other}"))
                        .detail("Valid values are \"zone\" and \"region\"."));
                }
                (
                    "seq_page_cost"
                    | "random_page_cost"
                    | "effective_io_concurrency"
                    | "maintenance_io_concurrency",
                    _,
                ) => {
                    return Err(SqlError::unsupported(format!("tablespace parameter \"{name}\"")));
                }
                _ => return Err(invalid(format!("unrecognized parameter \"{name}\""))),
            }
        }
        if self.survives_region && !(3..=5).contains(&self.regions.len()) {
            return Err(invalid("a tablespace that survives a region needs 3 to 5 regions".into()));
        }
        if !self.survives_region && self.regions.len() > 1 {
            return Err(invalid("a tablespace that survives a zone has only one region".into())
                .hint("Specify one region, or 3 to 5 regions with survive = 'region'."));
        }
        for (position, region) in self.regions.iter().enumerate() {
            // Dumps copy the options into a statement without escaping them.
            let is_plain = region.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c));
            if !is_plain || !(1..=MAX_REGION_BYTES).contains(&region.len()) {
                return Err(invalid(format!("invalid region name \"{region}\"")));
            }
            if self.regions[..position].contains(region) {
                return Err(invalid(format!("region \"{region}\" is listed more than once")));
            }
        }
        Ok(())
    }

    /// Returns `spcoptions`. The list is quoted because `pg_dumpall` does not quote it.
    pub fn options(&self) -> Vec<String> {
        if self.regions.is_empty() {
            return Vec::new();
        }
        let goal = if self.survives_region { "region" } else { "zone" };
        vec![format!("regions='{}'", self.regions.join(",")), format!("survive={goal}")]
    }

    /// Returns each region with its number of voters: 3 in one region, or else 5 of which no region
    /// has more than 2.
    pub fn quotas(&self) -> impl Iterator<Item = (&str, usize)> {
        let (voters, count) = (if self.survives_region { 5 } else { 3 }, self.regions.len());
        let regions = self.regions.iter().enumerate();
        regions.map(move |(position, region)| {
            (region.as_str(), voters / count + usize::from(position < voters % count))
        })
    }

    /// Describes the first region that has too few of the nodes with these localities, if any.
    /// `noun` names such nodes.
    pub fn shortage(&self, localities: &[&str], noun: &str) -> Option<String> {
        self.quotas().find_map(|(region, needed)| {
            let count = localities.iter().filter(|locality| region_of(locality) == Some(region)).count();
            (count < needed).then(|| format!("region \"{region}\" has {count} of {needed} required {noun}"))
        })
    }

    /// Returns the position of a node's region in the list, or `usize::MAX` if it is not listed.
    pub fn rank(&self, locality: &str) -> usize {
        self.regions
            .iter()
            .position(|region| Some(region.as_str()) == region_of(locality))
            .unwrap_or(usize::MAX)
    }
}

impl SequenceDesc {
    /// Returns the number of the tablespace that has the counter.
    pub fn tablespace(&self) -> u8 {
        if TABLESPACE_BYTES.contains(&self.key_byte) { self.key_byte - TABLESPACE_BYTES.start } else { 0 }
    }
}

impl Descriptor {
    /// Returns the number of the tablespace of a relation or database. It is 0 for other objects.
    pub fn tablespace(&self) -> u8 {
        match self {
            Descriptor::Relation(table) => {
                table.sequence.as_ref().map_or(table.tablespace, SequenceDesc::tablespace)
            }
            Descriptor::Database(database) => database.tablespace,
            _ => 0,
        }
    }

    /// Sets [`Descriptor::tablespace`] in the copy of an object, before its data is written.
    pub fn set_tablespace(&mut self, number: u8) {
        if self.tablespace() == number {
            return;
        }
        match self {
            Descriptor::Relation(table) if table.has_rows() => Arc::make_mut(table).tablespace = number,
            Descriptor::Relation(table) => {
                if let Some(sequence) = &mut Arc::make_mut(table).sequence {
                    sequence.key_byte = key_byte(number);
                }
            }
            Descriptor::Database(database) => Arc::make_mut(database).tablespace = number,
            _ => {}
        }
    }
}

impl Catalog {
    /// Returns the tablespaces that have descriptors, in OID order.
    pub fn stored_tablespaces(&self) -> impl Iterator<Item = &Arc<TablespaceDesc>> {
        self.objects_with(ObjectKey::Container(0)).filter_map(Descriptor::as_tablespace)
    }

    /// Returns all tablespaces but `pg_global`, in OID order.
    pub fn tablespaces(&self) -> impl Iterator<Item = Arc<TablespaceDesc>> {
        let unaltered =
            self.get(PG_DEFAULT).is_none().then(|| TablespaceDesc::new(PG_DEFAULT, "pg_default", 0));
        unaltered.map(Arc::new).into_iter().chain(self.stored_tablespaces().cloned())
    }

    /// Finds a tablespace. Fails with 42704 if there is none, and with 22023 for `pg_global`.
    pub fn tablespace_named(&self, name: &str) -> Result<Arc<TablespaceDesc>> {
        self.tablespaces().find(|found| found.name == name).ok_or_else(|| match name {
            "pg_global" => {
                let message = "only shared relations can be placed in pg_global tablespace";
                SqlError::new(SqlState::INVALID_PARAMETER_VALUE, message)
            }
            _ => SqlError::new(SqlState::UNDEFINED_OBJECT, format!("tablespace \"{name}\" does not exist")),
        })
    }

    pub fn tablespace_numbered(&self, number: u8) -> Option<Arc<TablespaceDesc>> {
        self.tablespaces().find(|found| found.number == number)
    }

    /// Returns the number of the current database's tablespace.
    pub fn database_tablespace(&self) -> u8 {
        self.database_by_id(self.database).map_or(0, |database| database.tablespace)
    }

    /// Returns the lowest number that no tablespace has. Fails with 54000 if there is none.
    pub fn free_tablespace_number(&self) -> Result<u8> {
        (1..=MAX_TABLESPACES).find(|number| self.tablespace_numbered(*number).is_none()).ok_or_else(|| {
            SqlError::new(
                SqlState::PROGRAM_LIMIT,
                format!("cannot create more than {MAX_TABLESPACES} tablespaces"),
            )
        })
    }
}

/// Returns the first key byte of the undistributed tables in a tablespace.
pub fn key_byte(number: u8) -> u8 {
    if number == 0 { DATA } else { TABLESPACE_BYTES.start + number }
}

/// Returns the value of the tier `region` in a locality such as `region=eu,zone=a`.
pub fn region_of(locality: &str) -> Option<&str> {
    locality.split(',').find_map(|tier| tier.strip_prefix("region="))
}
