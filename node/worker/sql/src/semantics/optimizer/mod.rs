//! Keeps DataFusion's optimizers from drawing conclusions that change a result.

mod barriers;
mod distinctness;
mod filter_pushdown;
mod grouping_sets;
mod sort_keys;
pub mod unique_keys;

use std::sync::Arc;

use datafusion::common::tree_node::Transformed;
use datafusion::common::Result;
use datafusion::execution::{SessionState, SessionStateBuilder};
use datafusion::logical_expr::LogicalPlan;
use datafusion::optimizer::extract_equijoin_predicate::ExtractEquijoinPredicate;
use datafusion::optimizer::{Optimizer, OptimizerRule as _};
use datafusion::physical_optimizer::optimizer::PhysicalOptimizer;

use super::guards::protect_merged_conditions;
use super::inexact_keys::KeepRowEstimates;
use crate::tables::mark_newest_scans;

const REMOVED_PHYSICAL_RULES: [&str; 4] = [
    // It repeats the logical pushdown, but also copies `random()` from a projection into a condition.
    "FilterPushdown",
    // It answers from estimates, such as one distinct value after `x = 1`, although no row may match.
    "aggregate_statistics",
    // It drops groups that a window function needs, and confuses a sort key with a column of the same name.
    "LimitAggregation",
    // It keeps too few rows for consecutive windows that read ahead.
    "LimitPushPastWindows",
];

pub fn with_optimizer_rules(builder: SessionStateBuilder) -> SessionStateBuilder {
    let mut logical = Optimizer::new().rules;
    let extraction = ExtractEquijoinPredicate::new();
    let position = logical.iter().position(|rule| rule.name() == extraction.name());
    let position = position.expect("the rule is one of the defaults");
    logical.insert(position, Arc::new(distinctness::DistinctnessAsEquality));
    for rule in &mut logical {
        if unique_keys::RULES.contains(&rule.name()) {
            *rule = Arc::new(unique_keys::WithoutKeys(rule.clone()));
        } else if rule.name() == "push_down_filter" {
            *rule = Arc::new(filter_pushdown::OnlyConditionsOnColumns(rule.clone()));
        }
    }
    let mut physical = PhysicalOptimizer::new().rules;
    for name in REMOVED_PHYSICAL_RULES {
        let position = physical.iter().position(|rule| rule.name() == name);
        physical.remove(position.expect("the rule is one of the defaults"));
    }
    for rule in physical.iter_mut().filter(|rule| rule.name() == "FilterPushdown(Post)") {
        *rule = Arc::new(filter_pushdown::WhereNamesAreUnique(rule.clone()));
    }
    physical.insert(0, Arc::new(barriers::InsertBarriers));
    physical.insert(0, Arc::new(KeepRowEstimates));
    builder
        .with_optimizer_rules(logical)
        .with_physical_optimizer_rules(physical)
}

/// Returns a plan that is ready for the physical planner, and must not be optimized again.
pub fn optimize(state: &SessionState, plan: &LogicalPlan) -> Result<LogicalPlan> {
    let plan = plan
        .clone()
        .transform_up_with_subqueries(grouping_sets::keys_as_columns)?;
    let plan = protect_merged_conditions(mark_newest_scans(state.optimize(&plan.data)?)?)?;
    let finished = plan.transform_up_with_subqueries(|plan| sort_keys::as_columns(plan).map(Transformed::yes));
    Ok(finished?.data)
}
