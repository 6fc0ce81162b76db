//! Lets `generate_series()` take strings and timestamps of any precision, as in PostgreSQL.

use std::sync::Arc;

use datafusion::arrow::datatypes::{DataType, TimeUnit};
use datafusion::catalog::{TableFunctionArgs, TableFunctionImpl, TableProvider};
use datafusion::common::Result;
use datafusion::execution::SessionState;
use datafusion::logical_expr::{lit, Expr};

use super::{INTERVAL, UTC};

const NAME: &str = "generate_series";

pub fn register(state: &mut SessionState) {
    let inner = state.table_functions()[NAME].function().clone();
    state.register_udtf(NAME, Arc::new(CoercingSeries(inner)));
}

#[derive(Debug)]
struct CoercingSeries(Arc<dyn TableFunctionImpl>);

impl TableFunctionImpl for CoercingSeries {
    fn call_with_args(&self, arguments: TableFunctionArgs<'_, '_>) -> Result<Arc<dyn TableProvider>> {
        let coerce = |(index, expr): (usize, &Expr)| {
            let Expr::Literal(value, _) = expr else {
                return Ok(expr.clone());
            };
            let kind = match value.data_type() {
                DataType::Utf8 if index == 2 => INTERVAL,
                DataType::Utf8 => DataType::Timestamp(TimeUnit::Nanosecond, Some(UTC.into())),
                DataType::Timestamp(_, zone) => DataType::Timestamp(TimeUnit::Nanosecond, zone),
                other => other,
            };
            value.cast_to(&kind).map(lit)
        };
        let coerced = arguments
            .exprs()
            .iter()
            .enumerate()
            .map(coerce)
            .collect::<Result<Vec<_>>>()?;
        self.0
            .call_with_args(TableFunctionArgs::new(&coerced, arguments.session()))
    }
}
