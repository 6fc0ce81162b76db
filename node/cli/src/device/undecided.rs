//! Warns of the devices that a condition omits because their values have another type.

use actors::expr::{Expr, ExprDialect, FieldPath, NameRoot};
use node_api::client::ApiClient;
use node_api::query::QueryBody;

use crate::output;

/// Costs a scan of the fleet if the condition reads a twin. Prints nothing if the fleet cannot be searched.
pub async fn warn_of_undecided_devices(client: &ApiClient, condition: Option<&str>, filter: Option<&str>) {
    let Some(undecided) = condition.and_then(undecided_condition) else {
        return;
    };
    let query = QueryBody {
        condition: Some(undecided.clone()),
        filter: filter.map(str::to_owned),
        count: Some(true),
        ..QueryBody::default()
    };
    if let devices @ 1.. = client.count_devices(&query).await.map_or(0, |it| it.body.count) {
        output::warn(&format!(
            "warning: the condition omits {devices} of the devices because their values cannot be converted or have \
             another type, such as the text '5' instead of the number 5. This condition finds them: {undecided}"
        ));
    }
}

/// Matches the devices for which `condition` is NULL although they have all of its fields.
fn undecided_condition(condition: &str) -> Option<String> {
    let condition = Expr::parse(condition, ExprDialect::Device).ok()?;
    let names = condition.names();
    let is_in_twin = |name: &FieldPath| matches!(name.root, NameRoot::Tags | NameRoot::Desired | NameRoot::Reported);
    let present: String = names.iter().map(|name| format!(" AND {name} IS NOT NULL")).collect();
    let undecided = format!("({condition}) IS NULL{present}");
    names.iter().any(is_in_twin).then_some(undecided)
}
