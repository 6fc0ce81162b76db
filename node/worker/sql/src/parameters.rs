//! Binds `$1`, `$2` and so on before planning, so that a parameter works wherever a constant does, and prunes files
//! like one. Values are placed in the syntax tree and are never parsed as SQL.

use std::ops::ControlFlow;
use std::sync::Arc;

use arrow_pg::datatypes::df::deserialize_parameters_with_server_types;
use arrow_pg::datatypes::into_pg_type;
use datafusion::arrow::datatypes::DataType;
use datafusion::common::tree_node::{TreeNode as _, TreeNodeRecursion};
use datafusion::common::{plan_datafusion_err, plan_err, ParamValues, Result, ScalarValue};
use datafusion::execution::{FunctionRegistry as _, SessionState};
use datafusion::logical_expr::{Expr as PlannedExpr, LogicalPlan};
use datafusion::sql::sqlparser::ast::{
    visit_expressions, visit_expressions_mut, Expr, Query, Statement, Value, Visit as _, Visitor,
};
use pgwire::api::portal::Portal;
use pgwire::api::stmt::StoredStatement;
use pgwire::api::Type;
use pgwire::messages::extendedquery::Bind;
use worker_protocol::sql::SqlParameter;

use crate::functions::{constant, timestamp_type};
use crate::output::wire_error;
use crate::statement::call;

/// What happens to parameters whose type the client did not specify.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum UntypedParameters {
    /// They remain placeholders, whose types the planner infers.
    Infer,
    /// They are treated like string literals.
    Bind,
}

/// First extends `parameters` to cover all placeholders.
pub fn has_untyped(ast: &Statement, parameters: &mut Vec<SqlParameter>) -> bool {
    let _ = visit_expressions(ast, |expr| {
        if let Some(index) = placeholder(expr).filter(|index| *index >= parameters.len()) {
            parameters.resize(index + 1, SqlParameter::default());
        }
        ControlFlow::<()>::Continue(())
    });
    let _ = ast.visit(&mut PositionTyper(parameters));
    parameters.iter().any(is_untyped)
}

/// A parameter whose type cannot be inferred is text.
pub fn resolve_types(parameters: &mut [SqlParameter], draft: Option<LogicalPlan>) {
    let mut inferred = draft
        .as_ref()
        .and_then(|plan| plan.get_parameter_types().ok())
        .unwrap_or_default();
    // The planner does not infer the type of `$1::int`.
    let mut find_cast = |expr: &PlannedExpr| {
        if let PlannedExpr::Cast(cast) = expr {
            if let PlannedExpr::Placeholder(placeholder) = &*cast.expr {
                inferred.insert(placeholder.id.clone(), Some(cast.field.data_type().clone()));
            }
        }
        Ok(TreeNodeRecursion::Continue)
    };
    if let Some(plan) = draft {
        let _ = plan.apply_with_subqueries(|node| node.apply_expressions(|expr| expr.apply(&mut find_cast)));
    }
    for (parameter, number) in parameters
        .iter_mut()
        .zip(1..)
        .filter(|(parameter, _)| is_untyped(parameter))
    {
        let kind = inferred
            .get(&format!("${number}"))
            .and_then(|kind| into_pg_type(kind.as_ref()?).ok());
        parameter.type_oid = kind.unwrap_or(Type::TEXT).oid();
    }
}

pub fn bind(
    ast: &mut Statement,
    parameters: &[SqlParameter],
    untyped: UntypedParameters,
    state: &mut SessionState,
) -> Result<()> {
    let mut parameters = parameters.to_vec();
    let _ = ast.visit(&mut PositionTyper(&mut parameters));
    let mut replace = |expr: &mut Expr| {
        let Some(index) = placeholder(expr) else { return Ok(()) };
        let name = format!("${}", index + 1);
        let Some(parameter) = parameters.get(index) else {
            return plan_err!("parameter {name} has no value");
        };
        if untyped == UntypedParameters::Infer && is_untyped(parameter) {
            return Ok(());
        }
        *expr = match decode(parameter)
            .map_err(|error| plan_datafusion_err!("parameter {name} is invalid: {}", error.message()))?
        {
            ScalarValue::Utf8(Some(text)) => Expr::value(Value::SingleQuotedString(text)),
            ScalarValue::Utf8(None) if is_untyped(parameter) => Expr::value(Value::Null),
            // Not every type has a literal. The optimizer replaces the call with its value.
            value => {
                state.register_udf(constant(&name, value))?;
                call(&name, Vec::new())
            }
        };
        Ok(())
    };
    let visited = visit_expressions_mut(ast, |expr| {
        replace(expr).map_or_else(ControlFlow::Break, ControlFlow::Continue)
    });
    visited.break_value().map_or(Ok(()), Err)
}

/// Types the parameters that cannot be string literals.
struct PositionTyper<'a>(&'a mut [SqlParameter]);

impl PositionTyper<'_> {
    fn assign(&mut self, expr: &Expr, kind: &Type) {
        let parameter = placeholder(expr).and_then(|index| self.0.get_mut(index));
        if let Some(parameter) = parameter.filter(|parameter| is_untyped(parameter)) {
            parameter.type_oid = kind.oid();
        }
    }
}

impl Visitor for PositionTyper<'_> {
    type Break = ();

    fn pre_visit_expr(&mut self, expr: &Expr) -> ControlFlow<()> {
        if let Expr::AnyOp { right, .. } | Expr::AllOp { right, .. } = expr {
            self.assign(right, &Type::TEXT_ARRAY);
        }
        ControlFlow::Continue(())
    }

    fn pre_visit_query(&mut self, query: &Query) -> ControlFlow<()> {
        visit_expressions(&query.limit_clause, |expr| {
            self.assign(expr, &Type::INT8);
            ControlFlow::Continue(())
        })
    }
}

/// The index of the parameter, counted from 0.
fn placeholder(expr: &Expr) -> Option<usize> {
    let Expr::Value(value) = expr else { return None };
    let Value::Placeholder(name) = &value.value else {
        return None;
    };
    usize::from(name.strip_prefix('$')?.parse::<u16>().ok()?).checked_sub(1)
}

fn is_untyped(parameter: &SqlParameter) -> bool {
    parameter.type_oid == 0 || parameter.type_oid == Type::UNKNOWN.oid()
}

fn decode(parameter: &SqlParameter) -> Result<ScalarValue> {
    let kind = Type::from_oid(parameter.type_oid)
        .filter(|_| !is_untyped(parameter))
        .unwrap_or(Type::TEXT);
    let target = match kind {
        Type::TIMESTAMPTZ => Some(timestamp_type()),
        Type::NUMERIC => Some(DataType::Float64),
        Type::BOOL => Some(DataType::Boolean),
        Type::INT2 | Type::INT4 => Some(DataType::Int64),
        _ => None,
    };
    // Arrow accepts more spellings than pgwire.
    if let (Some(target), Some(text), false) = (&target, &parameter.value, parameter.is_binary) {
        return ScalarValue::try_from_string(String::from_utf8_lossy(text).into_owned(), target);
    }
    let bind = Bind::new(
        None,
        None,
        vec![parameter.is_binary.into()],
        vec![parameter.value.clone().map(Into::into)],
        Vec::new(),
    );
    let portal = Portal::try_new(
        &bind,
        Arc::new(StoredStatement::new(String::new(), (), vec![Some(kind)])),
    )
    .map_err(wire_error)?;
    match deserialize_parameters_with_server_types(&portal, &[target.as_ref()], &[]).map_err(wire_error)? {
        ParamValues::List(mut values) if !values.is_empty() => Ok(values.remove(0).value),
        _ => Ok(ScalarValue::Null),
    }
}
