//! Detects when a query groups or joins by doubles that are too large to tell neighbouring integers apart.
//!
//! Identifiers such as ICCIDs are often sent as JSON numbers, whose columns are doubles.

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};

use datafusion::arrow::array::{AsArray as _, BooleanArray};
use datafusion::arrow::buffer::BooleanBuffer;
use datafusion::arrow::datatypes::{DataType, Float64Type};
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::{Transformed, TreeNode as _};
use datafusion::common::{DFSchema, Result};
use datafusion::logical_expr::{Expr, Filter, LogicalPlan};
use datafusion::physical_expr::ScalarFunctionExpr;
use datafusion::physical_optimizer::PhysicalOptimizerRule;
use datafusion::physical_plan::filter::FilterExec;
use datafusion::physical_plan::ExecutionPlan;

use super::function;
use super::types::Typed;

/// 2^53 + 1 is rounded to this double.
const AMBIGUOUS_MIN: f64 = (1_u64 << 53) as f64;
const FUNCTION_NAME: &str = "observe_keys";

/// Observes the keys of a running query.
#[derive(Clone, Default)]
pub struct InexactKeys {
    first: Arc<OnceLock<f64>>,
}

impl InexactKeys {
    /// Adds filters that keep all rows to an optimized plan. Returns no observer if no key is a double.
    pub fn observe(plan: LogicalPlan) -> Result<(LogicalPlan, Option<Self>)> {
        let observer = Self::default();
        let observed = plan.transform_up_with_subqueries(|mut plan| {
            let mut is_changed = false;
            for (input, keys) in keyed_inputs(&mut plan) {
                is_changed |= observer.add_filters(input, &keys)?;
            }
            Ok(Transformed::new_transformed(plan, is_changed))
        })?;
        Ok((observed.data, observed.transformed.then_some(observer)))
    }

    /// The notice for the rows that the query has read so far.
    pub fn notice(&self) -> Option<String> {
        Some(format!(
            "the query groups or joins by doubles such as {:e}, which cannot tell neighbouring integers apart; send \
             such values as text, or retype the column of a message field to text",
            self.first.get()?
        ))
    }

    /// Observes the doubles from which `keys` are computed, also below projections. Returns whether there are any.
    fn add_filters(&self, input: &mut Arc<LogicalPlan>, keys: &[Expr]) -> Result<bool> {
        let schema = input.schema().clone();
        let may_be_identifier = |key: &&Expr| {
            let kind = Typed::new((*key).clone(), &schema).kind;
            kind != DataType::Boolean && !kind.is_temporal()
        };
        let columns = BTreeSet::from_iter(keys.iter().filter(may_be_identifier).flat_map(Expr::column_refs));
        let (doubles, others): (Vec<usize>, Vec<usize>) = columns
            .into_iter()
            .filter_map(|column| schema.maybe_index_of_column(column))
            .partition(|index| schema.field(*index).data_type() == &DataType::Float64);
        let column = |schema: &DFSchema, index: &usize| Expr::Column(schema.qualified_field(*index).into());
        let is_changed_below = match Arc::make_mut(input) {
            LogicalPlan::Projection(projection) => {
                let sources = Vec::from_iter(others.iter().map(|index| projection.expr[*index].clone()));
                self.add_filters(&mut projection.input, &sources)?
            }
            LogicalPlan::SubqueryAlias(alias) => {
                let sources = Vec::from_iter(others.iter().map(|index| column(alias.input.schema(), index)));
                self.add_filters(&mut alias.input, &sources)?
            }
            _ => false,
        };
        if doubles.is_empty() {
            return Ok(is_changed_below);
        }
        let doubles = doubles.iter().map(|index| Typed::new(column(&schema, index), &schema));
        let condition = self.condition(doubles.collect());
        *input = Arc::new(LogicalPlan::Filter(Filter::try_new(condition, input.clone())?));
        Ok(true)
    }

    fn condition(&self, doubles: Vec<Typed>) -> Expr {
        let first = self.first.clone();
        let condition = function::apply(FUNCTION_NAME, doubles, DataType::Boolean, move |columns| {
            let mut values = columns.iter().flat_map(|it| it.as_primitive::<Float64Type>()).flatten();
            if let Some(value) = values.find(|value| value.is_finite() && value.abs() >= AMBIGUOUS_MIN) {
                first.get_or_init(|| value);
            }
            let all = BooleanBuffer::new_set(columns[0].len());
            Ok(Arc::new(BooleanArray::new(all, None)))
        });
        condition.expr
    }
}

/// Tells the planner that the observing filters keep all rows. Otherwise, a join could hold its larger input in memory.
#[derive(Debug)]
pub struct KeepRowEstimates;

impl PhysicalOptimizerRule for KeepRowEstimates {
    fn name(&self) -> &str {
        "keep_row_estimates"
    }

    fn optimize(&self, plan: Arc<dyn ExecutionPlan>, _: &ConfigOptions) -> Result<Arc<dyn ExecutionPlan>> {
        let is_observer = |filter: &&FilterExec| {
            let call = filter.predicate().downcast_ref::<ScalarFunctionExpr>();
            call.is_some_and(|call| call.name() == FUNCTION_NAME)
        };
        let estimated = plan.transform_up(|node| match node.downcast_ref::<FilterExec>().filter(is_observer) {
            Some(filter) => Ok(Transformed::yes(
                Arc::new(filter.clone().with_default_selectivity(100)?) as _,
            )),
            None => Ok(Transformed::no(node)),
        });
        Ok(estimated?.data)
    }

    fn schema_check(&self) -> bool {
        true
    }
}

/// The inputs of an operator, each with the expressions by which it treats rows as equal.
fn keyed_inputs(plan: &mut LogicalPlan) -> Vec<(&mut Arc<LogicalPlan>, Vec<Expr>)> {
    match plan {
        LogicalPlan::Aggregate(aggregate) => {
            let distinct = aggregate.aggr_expr.iter().flat_map(function_keys);
            let keys = aggregate.group_expr.iter().cloned().chain(distinct).collect();
            vec![(&mut aggregate.input, keys)]
        }
        LogicalPlan::Window(window) => {
            let keys = window.window_expr.iter().flat_map(function_keys).collect();
            vec![(&mut window.input, keys)]
        }
        LogicalPlan::Join(join) => {
            let (left, right) = join.on.iter().cloned().unzip();
            vec![(&mut join.left, left), (&mut join.right, right)]
        }
        _ => Vec::new(),
    }
}

fn function_keys(call: &Expr) -> Vec<Expr> {
    match call {
        Expr::Alias(alias) => function_keys(&alias.expr),
        Expr::AggregateFunction(call) if call.params.distinct || call.func.name() == "approx_distinct" => {
            call.params.args.clone()
        }
        Expr::WindowFunction(call) => call.params.partition_by.clone(),
        _ => Vec::new(),
    }
}
