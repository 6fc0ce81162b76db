//! Maps the header of a device file to the fields of a device.

use actors::expr::{ExprDialect, FieldPath, NameRoot};
use actors::wire::text::quoted;
use node_api::device_files::DeviceColumnType;

use crate::options::{is_same_name, split_type, DeviceFileOptions};

/// Above the limit of an export.
const COLUMNS_MAX: usize = 2_000;
/// Also bounds the nesting of a property.
const NAME_BYTES_MAX: usize = 512;

/// The fields outside the twin, in the order of an export, each with the header names that select it.
pub const FIELDS: [(&str, &[&str]); 14] = [
    ("id", &["id", "device", "deviceid"]),
    ("status", &["status"]),
    ("gateway", &["gateway"]),
    ("profile", &["profile"]),
    ("login", &["login"]),
    ("login_token", &["logintoken"]),
    ("credentials", &["credentials"]),
    ("primary_key", &["primarykey", "key"]),
    ("secondary_key", &["secondarykey"]),
    ("password", &["password"]),
    ("password_hash", &["passwordhash"]),
    ("primary_thumbprint", &["primarythumbprint", "thumbprint"]),
    ("secondary_thumbprint", &["secondarythumbprint"]),
    ("certificates", &["certificates"]),
];
/// Columns of `holdfast device list` that cannot be written.
const READ_ONLY: [&str; 5] = ["connected", "lastseen", "enrolled", "model", "reported"];

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DeviceColumn {
    Field(&'static str),
    /// A path within the tags or the desired properties.
    Twin(FieldPath),
    Ignored,
    /// Its cells must be empty.
    Unnamed,
}

pub struct DeviceHeader {
    pub columns: Vec<DeviceColumn>,
    /// By column.
    pub declared_types: Vec<Option<DeviceColumnType>>,
    pub warnings: Vec<String>,
}

pub fn parse_header(names: &[String], options: &DeviceFileOptions) -> Result<DeviceHeader, String> {
    if names.len() > COLUMNS_MAX {
        return Err(format!("has more than {COLUMNS_MAX} columns"));
    }
    let (mut columns, mut declared_types, mut warnings) = (Vec::new(), Vec::new(), Vec::new());
    for title in names {
        let (name, kind) = split_title(title);
        let column = match parse_name(name) {
            _ if options.ignores(name) || options.ignores(title) => DeviceColumn::Ignored,
            Some(column) => column,
            None if options.ignores_unknown_columns => {
                warnings.push(format!("ignored the unknown column {}", quoted(name)));
                DeviceColumn::Ignored
            }
            None => {
                return Err(format!(
                    "column {} is unknown; leave it out with --ignore-unknown-columns, or rename it to tags.NAME, \
                     desired.NAME or one of {}",
                    quoted(name),
                    FIELDS.map(|(field, _)| field).join(", ")
                ))
            }
        };
        if matches!(column, DeviceColumn::Field(_) | DeviceColumn::Twin(_)) && columns.contains(&column) {
            return Err(format!("column {} repeats an earlier one; remove one", quoted(name)));
        }
        columns.push(column);
        declared_types.push(kind);
    }
    for declaration in &options.column_types {
        let column = parse_name(&declaration.name);
        let at = columns.iter().position(|it| Some(it) == column.as_ref());
        let at = at.ok_or_else(|| format!("has no column {}, whose type is declared", quoted(&declaration.name)))?;
        declared_types[at] = Some(declaration.kind);
    }
    for ignored in &options.ignored_columns {
        let is_named = |title: &String| is_same_name(ignored, title) || is_same_name(ignored, split_title(title).0);
        if !names.iter().any(is_named) {
            warnings.push(format!("the file has no column {} to ignore", quoted(ignored)));
        }
    }
    Ok(DeviceHeader {
        columns,
        declared_types,
        warnings,
    })
}

/// Whether a line of JSON Lines may have this field.
pub fn is_record_field(name: &str) -> bool {
    FIELDS.iter().any(|(field, _)| *field == name) || ["tags", "desired", "if_exists", "must_exist"].contains(&name)
}

/// A title such as `desired.firmware:text` declares a type.
fn split_title(title: &str) -> (&str, Option<DeviceColumnType>) {
    split_type(title, &[':']).map_or((title.trim(), None), |(name, kind)| (name, Some(kind)))
}

fn parse_name(name: &str) -> Option<DeviceColumn> {
    if name.is_empty() {
        return Some(DeviceColumn::Unnamed);
    }
    if name.len() > NAME_BYTES_MAX {
        return None;
    }
    let name = name.strip_prefix("properties.").unwrap_or(name);
    let (first, path) = name.split_at(name.find('.').unwrap_or(name.len()));
    let first = first.to_lowercase().replace([' ', '_', '-'], "");
    let root = match first.as_str() {
        "tags" => NameRoot::Tags,
        "desired" => NameRoot::Desired,
        first if READ_ONLY.contains(&first) => return Some(DeviceColumn::Ignored),
        first => {
            let field = FIELDS.iter().find(|(_, names)| names.contains(&first));
            return field
                .filter(|_| path.is_empty())
                .map(|(field, _)| DeviceColumn::Field(field));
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
