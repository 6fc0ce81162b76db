//! Saved dashboards: panels that show the results of SQL queries.

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use utoipa::ToSchema;

const PANELS_MAX: usize = 24;
const TITLE_CHARS_MAX: usize = 120;

#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct DashboardSpec {
    pub title: String,
    /// At most 24.
    pub panels: Vec<DashboardPanel>,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct DashboardPanel {
    pub title: String,
    #[serde(rename = "type")]
    pub kind: PanelKind,
    /// SQL. It may use the macros `$__timeFilter(column)` and `$__timeGroup(column, $__interval)`.
    pub query: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unit: Option<String>,
    /// Columns of 12. Default: 3 for a single value, otherwise 6.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub width: Option<u8>,
    /// The entries of the console's form, if it generated the query.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub form: Option<PanelForm>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum PanelKind {
    #[serde(alias = "timeseries")]
    TimeSeries,
    #[serde(alias = "stat")]
    SingleValue,
    Table,
    Map,
}

/// An empty string means that the entry is not set.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct PanelForm {
    pub model: String,
    pub field: String,
    pub aggregate: String,
    pub group: String,
    pub latitude: String,
    pub longitude: String,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct DashboardView {
    pub name: String,
    pub title: String,
    pub panels: Vec<DashboardPanel>,
    pub updated_at: String,
    pub by: String,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct DashboardList {
    pub items: Vec<DashboardView>,
}

impl DashboardSpec {
    /// Also accepts a [`DashboardView`], so that a response can be saved again.
    pub fn parse(mut fields: Map<String, Value>) -> Result<Self, (String, String)> {
        fields.retain(|key, _| !["name", "updated_at", "by"].contains(&key.as_str()));
        let panels = fields
            .get("panels")
            .and_then(Value::as_array)
            .map_or(&[][..], Vec::as_slice);
        if panels.len() > PANELS_MAX {
            return Err((
                "panels".to_owned(),
                format!("a dashboard has at most {PANELS_MAX} panels"),
            ));
        }
        for (index, panel) in panels.iter().enumerate() {
            let panel = DashboardPanel::deserialize(panel).map_err(|error| error.to_string());
            panel
                .and_then(|panel| panel.validate())
                .map_err(|reason| (format!("panels[{index}]"), reason))?;
        }
        let spec: Self =
            serde_json::from_value(fields.into()).map_err(|error| ("dashboard".to_owned(), error.to_string()))?;
        validate_title(&spec.title).map_err(|reason| ("title".to_owned(), reason))?;
        Ok(spec)
    }
}

impl DashboardPanel {
    pub fn columns(&self) -> u8 {
        self.width
            .unwrap_or(if self.kind == PanelKind::SingleValue { 3 } else { 6 })
    }

    fn validate(&self) -> Result<(), String> {
        if self.query.trim().is_empty() {
            return Err("the query is empty".to_owned());
        }
        if !(2..=12).contains(&self.columns()) {
            return Err("the width must be 2 to 12".to_owned());
        }
        validate_title(&self.title)
    }
}

fn validate_title(title: &str) -> Result<(), String> {
    if title.trim().is_empty() || title.chars().count() > TITLE_CHARS_MAX {
        Err(format!("the title must have 1 to {TITLE_CHARS_MAX} characters"))
    } else {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_error_names_the_panel_and_the_cause() {
        let valid = json!({ "title": "a", "type": "table", "query": "SELECT 1" });
        let parse =
            |panels| DashboardSpec::parse(serde_json::from_value(json!({ "title": "t", "panels": panels })).unwrap());
        assert!(parse(vec![valid.clone(); 24]).is_ok() && parse(vec![valid.clone(); 25]).is_err());
        for (key, value, cause) in [
            ("type", json!("pie"), "pie"),
            ("width", json!(13), "width"),
            ("query", json!(" "), "empty"),
            ("title", json!(""), "title"),
            ("colour", json!(1), "colour"),
        ] {
            let mut panel = valid.clone();
            panel[key] = value;
            let (key, reason) = parse(vec![valid.clone(), panel]).unwrap_err();
            assert!(key == "panels[1]" && reason.contains(cause), "{key}: {reason}");
        }
    }
}
