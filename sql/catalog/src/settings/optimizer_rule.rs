//! The optional optimizer rules, which `cairn.disabled_optimizer_rules` turns off by name.

macro_rules! rules {
    ($($rule:ident $name:literal,)*) => {
        /// A transformation that only affects speed. See `docs/design/optimizer.md`.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum OptimizerRule {
            $($rule,)*
        }

        impl OptimizerRule {
            /// The names of all rules, in declaration order.
            pub const NAMES: &'static [&'static str] = &[$($name,)*];
        }
    };
}

rules! {
    Decorrelation "decorrelation",
    ImpliedConditions "implied_conditions",
    IncrementalSort "incremental_sort",
    InitPlan "init_plan",
    JoinOrder "join_order",
    JoinRemoval "join_removal",
    LateColumns "late_columns",
    LateProjection "late_projection",
    MinMax "min_max",
    OrFactoring "or_factoring",
    OuterJoinReduction "outer_join_reduction",
    ParameterizedJoin "parameterized_join",
    Semijoin "semijoin",
    SortedGrouping "sorted_grouping",
}

/// A set of [`OptimizerRule`]s, with one bit for each.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct OptimizerRules(pub(super) i64);

impl OptimizerRules {
    /// Parses a comma-separated list of rule names. Returns `None` if a name is unknown.
    pub fn parse(list: &str) -> Option<OptimizerRules> {
        let mut bits = 0;
        for name in list.split(',').map(str::trim).filter(|name| !name.is_empty()) {
            bits |= 1 << OptimizerRule::NAMES.iter().position(|known| known.eq_ignore_ascii_case(name))?;
        }
        Some(OptimizerRules(bits))
    }

    pub fn contains(self, rule: OptimizerRule) -> bool {
        self.0 & (1 << rule as u32) != 0
    }
}

impl super::Settings {
    /// Returns the value of `cairn.disabled_optimizer_rules`.
    pub fn disabled_optimizer_rules(&self) -> OptimizerRules {
        OptimizerRules(self.number("cairn.disabled_optimizer_rules"))
    }
}
