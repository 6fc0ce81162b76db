//! System functions that drivers and connection pools call on their own.

use std::sync::Arc;

use datafusion::arrow::array::{AsArray as _, Int32Array};
use datafusion::arrow::datatypes::DataType;
use datafusion::common::ScalarValue;
use datafusion::logical_expr::{create_udf, ColumnarValue, ScalarUDF, Volatility};
use pgwire::api::Type;

use super::constant;

/// Built-in types have lower object ids.
const FIRST_USER_OID: u32 = 16_384;

pub fn functions() -> [Arc<ScalarUDF>; 2] {
    // A session holds no locks.
    let unlock_all = constant("pg_advisory_unlock_all", ScalarValue::Utf8(None));
    [unlock_all, Arc::new(to_regtype())]
}

/// The object id of a built-in type, or NULL.
fn to_regtype() -> ScalarUDF {
    let oid = |name: &str| (0..FIRST_USER_OID).find(|oid| Type::from_oid(*oid).is_some_and(|it| it.name() == name));
    let look_up = move |arguments: &[ColumnarValue]| {
        let names = arguments[0].to_array(1)?;
        let oids = names.as_string::<i32>().iter().map(|name| Some(oid(name?)? as i32));
        Ok(ColumnarValue::Array(Arc::new(oids.collect::<Int32Array>())))
    };
    let (name, stable) = (vec![DataType::Utf8], Volatility::Stable);
    create_udf("to_regtype", name, DataType::Int32, stable, Arc::new(look_up))
}
