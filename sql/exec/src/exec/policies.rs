//! Policies at work: rows that a statement writes are held against them.

use std::fmt;

use super::apply::{Once, Subquery};
use super::compile::compile_subquery;
use super::conditional::evaluate;
use super::{Context, Meters};
use crate::catalog::family::Member;
use crate::expr::Program;
use crate::plan::physical::Node;
use crate::plan::{Moment, PolicyCheck};
use crate::role::denied;
use crate::types::{Datum, Oid};
use crate::{Result, SqlError};

/// What policies ask of a table's rows.
pub struct Policies(Vec<Asked>);

struct Asked {
    moment: Moment,
    policy: Option<String>,
    condition: Program,
    subqueries: Vec<Subquery>,
}

impl fmt::Debug for Policies {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.0.iter().map(|asked| (asked.moment, &asked.policy))).finish()
    }
}

impl Policies {
    /// Compiles those of a table; `None`: there are none.
    pub fn new(table: Oid, checks: &[PolicyCheck<Node>]) -> Result<Option<Policies>> {
        let own = checks.iter().filter(|check| check.table == table).map(|check| {
            Ok(Asked {
                moment: check.moment,
                policy: check.policy.clone(),
                condition: Program::compile(&check.condition)?,
                subqueries: check.subqueries.iter().map(compile_subquery).collect::<Result<_>>()?,
            })
        });
        let own: Vec<Asked> = own.collect::<Result<_>>()?;
        Ok((!own.is_empty()).then_some(Policies(own)))
    }

    /// Fails where they refuse a row of the table of this name, or of a member of its family.
    pub async fn check(
        &self,
        table: &str,
        cx: &mut Context<'_>,
        moment: Moment,
        member: Option<&Member>,
        row: &[Datum],
    ) -> Result<()> {
        let seen = member.map(|member| member.seen_row(row));
        let row = seen.as_deref().unwrap_or(row);
        for asked in self.0.iter().filter(|asked| asked.moment == moment) {
            let mut once: Vec<Once> = asked.subqueries.iter().map(|_| None).collect();
            let meters = Meters::default();
            let passes = evaluate(&asked.condition, &asked.subqueries, &mut once, row, &meters, cx).await?;
            if passes.as_bool() != Some(true) {
                return Err(refused(table, moment, asked.policy.as_deref()));
            }
        }
        Ok(())
    }
}

fn refused(table: &str, moment: Moment, policy: Option<&str>) -> SqlError {
    let (which, how) = match moment {
        Moment::Insert | Moment::Update => ("new", ""),
        Moment::Conflict => ("new", " (USING expression)"),
        Moment::MergeUpdate | Moment::MergeDelete => ("target", " (USING expression)"),
    };
    let policy = policy.map_or_else(String::new, |policy| format!(" \"{policy}\""));
    denied(format!("{which} row violates row-level security policy{policy}{how} for table \"{table}\""))
}
