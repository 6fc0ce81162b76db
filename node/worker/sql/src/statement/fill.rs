//! Translates `locf()` and `interpolate()` to window functions over the buckets of `time_bucket_gapfill()`.

use std::ops::ControlFlow;

use datafusion::common::{plan_err, DataFusionError, Result};
use datafusion::sql::sqlparser::ast::{
    visit_expressions_mut, Expr, FunctionArguments, GroupByExpr, Select, SelectItem, Statement, VisitMut as _,
    VisitorMut,
};
use datafusion::sql::sqlparser::dialect::PostgreSqlDialect;
use datafusion::sql::sqlparser::parser::Parser;

use super::short_name;
use crate::functions::gapfill;

pub fn rewrite(ast: &mut Statement) -> Result<()> {
    ast.visit(&mut FillRewriter).break_value().map_or(Ok(()), Err)
}

struct FillRewriter;

impl VisitorMut for FillRewriter {
    type Break = DataFusionError;

    fn post_visit_select(&mut self, select: &mut Select) -> ControlFlow<DataFusionError> {
        let groups = group_expressions(select);
        for item in &mut select.projection {
            // Keeps the column's name short.
            if let SelectItem::UnnamedExpr(expr) = item {
                if let Some(name) = fill_function(expr).filter(|_| !groups.is_empty()) {
                    *item = SelectItem::ExprWithAlias {
                        alias: format!("{name}{}", arguments(expr)).as_str().into(),
                        expr: expr.clone(),
                    };
                }
            }
            visit_expressions_mut(item, |expr| {
                replace(expr, &groups).map_or_else(ControlFlow::Break, ControlFlow::Continue)
            })?;
        }
        ControlFlow::Continue(())
    }
}

/// With positions and aliases resolved.
fn group_expressions(select: &Select) -> Vec<Expr> {
    let GroupByExpr::Expressions(groups, _) = &select.group_by else {
        return Vec::new();
    };
    let resolve = |group: &Expr| {
        let selected = select
            .projection
            .iter()
            .zip(1..)
            .find_map(|(item, position)| match (item, group) {
                (SelectItem::ExprWithAlias { expr, alias }, Expr::Identifier(name)) => {
                    alias.value.eq_ignore_ascii_case(&name.value).then_some(expr)
                }
                (SelectItem::ExprWithAlias { expr, .. } | SelectItem::UnnamedExpr(expr), Expr::Value(value)) => {
                    (value.to_string().parse() == Ok(position)).then_some(expr)
                }
                _ => None,
            });
        selected.unwrap_or(group).clone()
    };
    groups.iter().map(resolve).collect()
}

fn fill_function(expr: &Expr) -> Option<String> {
    short_name(expr).filter(|name| matches!(expr, Expr::Function(_)) && (name == "locf" || name == "interpolate"))
}

fn arguments(expr: &Expr) -> &FunctionArguments {
    match expr {
        Expr::Function(function) => &function.args,
        _ => &FunctionArguments::None,
    }
}

fn replace(expr: &mut Expr, groups: &[Expr]) -> Result<()> {
    let Some(name) = fill_function(expr) else { return Ok(()) };
    let value = match arguments(expr) {
        FunctionArguments::List(list) if list.args.len() == 1 => &list.args[0],
        _ => return plan_err!("{name}() takes one argument"),
    };
    let (buckets, keys): (Vec<_>, Vec<_>) = groups
        .iter()
        .partition(|group| short_name(group).as_deref() == Some(gapfill::NAME));
    let [bucket] = buckets[..] else {
        return plan_err!("{name}() needs one {}() in GROUP BY", gapfill::NAME);
    };
    let partition = match keys.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ") {
        keys if keys.is_empty() => keys,
        keys => format!("PARTITION BY {keys}"),
    };
    let neighbors = |of: String| {
        ["ASC", "DESC"].map(|order| {
            format!(
                "last_value({of}) IGNORE NULLS OVER ({partition} ORDER BY {bucket} {order} ROWS UNBOUNDED PRECEDING)"
            )
        })
    };
    let time = format!("date_part('epoch', {bucket})");
    let [before, after] = neighbors(value.to_string());
    let [start, end] = neighbors(format!("CASE WHEN ({value}) IS NOT NULL THEN {time} END"));
    let text = match &*name {
        "locf" => before,
        _ => format!("coalesce({value}, {before} + ({after} - {before}) * ({time} - {start}) / ({end} - {start}))"),
    };
    *expr = Parser::new(&PostgreSqlDialect {}).try_with_sql(&text)?.parse_expr()?;
    Ok(())
}
