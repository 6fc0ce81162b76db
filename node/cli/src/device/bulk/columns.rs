//! Maps the header of a device file to the fields of a device.

use actors::expr::{ExprDialect, FieldPath, NameRoot};
use actors::wire::text::quoted;

/// The fields with plain text, in the order of an export, each with the header names that select it.
pub const TEXT_FIELDS: [(&str, &[&str]); 8] = [
    ("id", &["id", "device", "deviceid"]),
    ("status", &["status"]),
    ("gateway", &["gateway"]),
    ("credentials", &["credentials"]),
    ("primary_key", &["primarykey", "key"]),
    ("secondary_key", &["secondarykey"]),
    ("primary_thumbprint", &["primarythumbprint", "thumbprint"]),
    ("secondary_thumbprint", &["secondarythumbprint"]),
];
/// Columns of `holdfast device list` that cannot be written.
const READ_ONLY: [&str; 5] = ["connected", "lastseen", "enrolled", "model", "reported"];

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DeviceColumn {
    Text(&'static str),
    /// A path within the tags or the desired properties.
    Twin(FieldPath),
    ReadOnly,
    /// Its cells must be empty.
    Unnamed,
}

pub fn parse_header(names: &[String]) -> Result<Vec<DeviceColumn>, String> {
    let mut columns = Vec::new();
    for name in names {
        let column = parse_name(name.trim()).ok_or_else(|| {
            let fields = TEXT_FIELDS.map(|(field, _)| field).join(", ");
            format!(
                "column {} is unknown; remove it, or rename it to tags.NAME, desired.NAME or one of {fields}",
                quoted(name)
            )
        })?;
        if matches!(column, DeviceColumn::Text(_) | DeviceColumn::Twin(_)) && columns.contains(&column) {
            return Err(format!("column {} repeats an earlier one; remove one", quoted(name)));
        }
        columns.push(column);
    }
    Ok(columns)
}

fn parse_name(name: &str) -> Option<DeviceColumn> {
    if name.is_empty() {
        return Some(DeviceColumn::Unnamed);
    }
    let name = name.strip_prefix("properties.").unwrap_or(name);
    let (first, path) = name.split_at(name.find('.').unwrap_or(name.len()));
    let first = first.to_lowercase().replace([' ', '_', '-'], "");
    let root = match first.as_str() {
        "tags" => NameRoot::Tags,
        "desired" => NameRoot::Desired,
        first if READ_ONLY.contains(&first) => return Some(DeviceColumn::ReadOnly),
        first => {
            let field = TEXT_FIELDS.iter().find(|(_, names)| names.contains(&first));
            return field
                .filter(|_| path.is_empty())
                .map(|(field, _)| DeviceColumn::Text(field));
        }
    };
    let steps: Vec<String> = if path.contains('"') {
        let paths = FieldPath::parse_list(&format!("{first}{path}"), ExprDialect::Device).ok()?;
        paths.into_iter().next()?.steps
    } else {
        path.split('.').skip(1).map(|step| step.trim().to_owned()).collect()
    };
    let is_valid = steps.iter().all(|step| !step.is_empty());
    is_valid.then_some(DeviceColumn::Twin(FieldPath { root, steps }))
}
