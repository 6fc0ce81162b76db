//! Finds the tags of an imported file that other devices have with another type. A condition matches only one type.

use node_api::client::ApiClient;
use node_api::device_files::{DeviceColumnType, DeviceFileColumn};
use node_api::query::QueryBody;

/// Each one costs a scan of the fleet, if any of them has another type.
const CHECKED_COLUMNS_MAX: usize = 32;

/// Returns no warning if the fleet cannot be searched, as with a token that may only write.
pub async fn mixed_type_warnings(client: &ApiClient, columns: &[DeviceFileColumn]) -> Vec<String> {
    let count = async |condition: String| {
        let query = QueryBody {
            condition: Some(condition),
            count: Some(true),
            ..QueryBody::default()
        };
        client.count_devices(&query).await.map_or(0, |it| it.body.count)
    };
    let checked = columns.iter().filter_map(|it| Some((it, other_type(it)?)));
    let checked = Vec::from_iter(checked.take(CHECKED_COLUMNS_MAX));
    let conditions = Vec::from_iter(checked.iter().map(|(_, (_, condition))| condition.as_str()));
    let mut warnings = Vec::new();
    if conditions.is_empty() || count(conditions.join(" OR ")).await == 0 {
        return warnings;
    }
    for (column, (other, condition)) in checked {
        if let devices @ 1.. = count(condition).await {
            let (name, kind) = (&column.name, column.kind.name());
            warnings.push(format!(
                "{name} has the type {kind} in this file, but {other} on {devices} of the registered devices, and a \
                 condition matches only one type; import the files again with --if-exists update --column-type \
                 {name}=text"
            ));
        }
    }
    warnings
}

/// The name of the other type, and a condition that matches the devices that have it.
fn other_type(column: &DeviceFileColumn) -> Option<(&'static str, String)> {
    let field = Some(&column.name).filter(|name| name.starts_with("tags."))?;
    match column.kind {
        DeviceColumnType::Number => Some(("text", format!("{field} >= ''"))),
        DeviceColumnType::Text => Some(("number", format!("{field} >= 0 OR {field} < 0"))),
        DeviceColumnType::Boolean | DeviceColumnType::Json => None,
    }
}
