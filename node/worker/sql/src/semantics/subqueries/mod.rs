//! Replaces subqueries with joins (`docs/internals/adr/0124`).
//!
//! DataFusion moves a subquery's conditions out of it, which is impossible below a limit, and changes the result of
//! window functions, of aggregates without rows and of `IN` with NULL. Here, the subquery is instead evaluated for all
//! distinct values of the outer columns at once, and joined with the outer rows by those values.

mod binding;
mod domain;
mod expressions;
mod shared;

use std::sync::Arc;

use datafusion::common::tree_node::{Transformed, TreeNode as _, TreeNodeRecursion};
use datafusion::common::{not_impl_err, Column, DFSchema, Result, Spans};
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::utils::{conjunction, split_conjunction_owned};
use datafusion::logical_expr::{
    Expr, ExprSchemable as _, Filter, Join, JoinConstraint, JoinType, LogicalPlan, Projection, Subquery,
};

use self::domain::{Domain, Names};
use self::expressions::{OuterRows, Position};
use super::relations::SHARED;

/// Leaves only the subqueries that DataFusion evaluates correctly.
pub fn flatten(plan: LogicalPlan) -> Result<LogicalPlan> {
    let (names, mut tables) = (Names::default(), shared::CommonTables::default());
    let flattened = plan.transform_up_with_subqueries(|plan| {
        let plan = if names.is_used() || tables.is_used() {
            plan.recompute_schema()?
        } else {
            plan
        };
        Ok(Transformed::yes(match plan {
            LogicalPlan::Join(join) => flatten_join(join, &names)?,
            LogicalPlan::SubqueryAlias(it) if it.alias.table().starts_with(SHARED) => tables.share(it)?,
            other => flatten_expressions(other, &names)?,
        }))
    });
    Ok(flattened?.data)
}

fn flatten_expressions(plan: LogicalPlan, names: &Names) -> Result<LogicalPlan> {
    let mut rows = match plan.inputs()[..] {
        [input] if plan.expressions().iter().any(has_subquery) => OuterRows::new(input.clone(), names),
        _ => return Ok(plan),
    };
    let flattened = if let LogicalPlan::Filter(filter) = &plan {
        let (others, plain): (Vec<_>, Vec<_>) = split_conjunction_owned(filter.predicate.clone())
            .into_iter()
            .partition(has_subquery);
        rows = OuterRows::new(select((*filter.input).clone(), plain)?, names);
        let others = others.into_iter().map(|it| rows.replace(it, Position::Conjunct));
        let others = others.collect::<Result<_>>()?;
        rows.joined().map(|input| select(input, others))
    } else {
        let preserver = (!matches!(plan, LogicalPlan::Sort(_))).then(|| NamePreserver::new(&plan));
        let replaced = plan.clone().map_expressions(|expr| {
            let name = preserver
                .as_ref()
                .filter(|_| has_subquery(&expr))
                .map(|it| it.save(&expr));
            let replaced = rows.replace(expr, Position::Value)?;
            Ok(Transformed::yes(match name {
                Some(name) => name.restore(replaced),
                None => replaced,
            }))
        })?;
        let with_input = |input: LogicalPlan| {
            let replaced = replaced.data.map_children(|_| Ok(Transformed::yes(input.clone())))?;
            replaced.data.recompute_schema()
        };
        rows.joined().map(with_input)
    };
    match flattened.transpose()? {
        Some(flattened) if flattened.schema().fields().len() == plan.schema().fields().len() => Ok(flattened),
        Some(flattened) => project(flattened, columns(plan.schema())),
        None => Ok(plan),
    }
}

fn flatten_join(mut join: Join, names: &Names) -> Result<LogicalPlan> {
    select_before_joining(&mut join, names)?;
    // In the condition of a join, DataFusion reliably evaluates only a scalar subquery without outer columns.
    let is_movable = matches!(join.join_type, JoinType::Inner | JoinType::Left);
    let must_move = |expr: &Expr| {
        let is_test = is_movable && !matches!(expr, Expr::ScalarSubquery(_));
        Ok(subquery_of(expr).is_some_and(|it| is_test || !references(&it.subquery).is_empty()))
    };
    if let Some(condition) = join.filter.take_if(|it| it.exists(must_move).unwrap_or(true)) {
        match join.join_type {
            JoinType::Inner => return flatten_expressions(select(flatten_join(join, names)?, vec![condition])?, names),
            JoinType::Left => {
                let selected = select(
                    (*join.right).clone(),
                    vec![refer_outside(condition, join.left.schema())?],
                )?;
                join.right = Arc::new(lateral(flatten_expressions(selected, names)?));
            }
            _ => return not_impl_err!("a correlated subquery in the condition of a RIGHT JOIN or FULL JOIN"),
        }
    }
    let mut used = references(&join.right);
    used.retain(|column| join.left.schema().has_column(column));
    if used.is_empty() || !join.right.exists(|it| Ok(matches!(it, LogicalPlan::Subquery(_))))? {
        return Ok(LogicalPlan::Join(join));
    }
    let left = shared::repeatable(Arc::unwrap_or_clone(join.left))?;
    let values = used.into_iter().map(|column| (column.clone(), Expr::Column(column)));
    let domain = Domain::new(left.clone(), values.collect(), names);
    let right = domain.bind(&join.right)?;
    join.on.push((domain.key(), right.key()?));
    let joined = Join::try_new(
        Arc::new(left),
        Arc::new(lateral(right.plan)),
        join.on,
        join.filter,
        join.join_type,
        JoinConstraint::On,
        join.null_equality,
        false,
    )?;
    project(LogicalPlan::Join(joined), columns(&join.schema))
}

/// Moves the conditions with subqueries that concern only the optional side of an outer join there.
fn select_before_joining(join: &mut Join, names: &Names) -> Result<()> {
    let side = match join.join_type {
        JoinType::Left => &mut join.right,
        JoinType::Right => &mut join.left,
        _ => return Ok(()),
    };
    let Some(filter) = join.filter.take_if(|it| has_subquery(it)) else {
        return Ok(());
    };
    let is_correlated = |expr: &Expr| Ok(subquery_of(expr).is_some_and(|it| !references(&it.subquery).is_empty()));
    let (own, others): (Vec<_>, Vec<_>) = split_conjunction_owned(filter).into_iter().partition(|it| {
        has_subquery(it)
            && it.column_refs().iter().all(|column| side.schema().has_column(column))
            && !it.exists(is_correlated).unwrap_or(true)
            && !it.contains_outer()
            && references(side).is_empty()
    });
    join.filter = conjunction(others);
    if !own.is_empty() {
        *side = Arc::new(flatten_expressions(select((**side).clone(), own)?, names)?);
    }
    Ok(())
}

/// Marks a table that still refers to others.
fn lateral(plan: LogicalPlan) -> LogicalPlan {
    if references(&plan).is_empty() {
        return plan;
    }
    LogicalPlan::Subquery(Subquery {
        outer_ref_columns: plan.all_out_ref_exprs(),
        subquery: Arc::new(plan),
        spans: Spans::new(),
    })
}

fn refer_outside(expr: Expr, outer: &DFSchema) -> Result<Expr> {
    let replaced = expr.transform_up(|expr| match &expr {
        Expr::Column(column) if outer.has_column(column) => Ok(Transformed::yes(Expr::OuterReferenceColumn(
            expr.to_field(outer)?.1,
            column.clone(),
        ))),
        _ => Ok(Transformed::no(expr)),
    });
    Ok(replaced?.data)
}

/// The outer columns of a plan that is already flattened. The subqueries that remain in it refer only to its own tables.
fn references(plan: &LogicalPlan) -> Vec<Column> {
    let mut found = Vec::new();
    let _ = plan.apply(|node| {
        node.apply_expressions(|expr| {
            expr.apply(|expr| {
                match expr {
                    Expr::OuterReferenceColumn(_, column) if !found.contains(column) => found.push(column.clone()),
                    _ => {}
                }
                Ok(TreeNodeRecursion::Continue)
            })
        })
    });
    found
}

pub fn subquery_of(expr: &Expr) -> Option<&Subquery> {
    match expr {
        Expr::ScalarSubquery(query) => Some(query),
        Expr::Exists(test) => Some(&test.subquery),
        Expr::InSubquery(test) => Some(&test.subquery),
        Expr::SetComparison(test) => Some(&test.subquery),
        _ => None,
    }
}

pub fn has_subquery(expr: &Expr) -> bool {
    expr.exists(|it| Ok(subquery_of(it).is_some())).unwrap_or(true)
}

fn columns(schema: &DFSchema) -> Vec<Expr> {
    schema.iter().map(Expr::from).collect()
}

fn project(input: LogicalPlan, columns: Vec<Expr>) -> Result<LogicalPlan> {
    Projection::try_new(columns, Arc::new(input)).map(LogicalPlan::Projection)
}

fn select(input: LogicalPlan, conditions: Vec<Expr>) -> Result<LogicalPlan> {
    match conjunction(conditions) {
        Some(condition) => Filter::try_new(condition, Arc::new(input)).map(LogicalPlan::Filter),
        None => Ok(input),
    }
}
