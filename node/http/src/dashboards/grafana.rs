//! Converts a dashboard to Grafana's JSON model. Panel queries already use Grafana's macros, so they stay unchanged.

use node_api::dashboards::{DashboardPanel, DashboardView, PanelKind};
use serde_json::{json, Value};

const PLUGIN: &str = "grafana-postgresql-datasource";
const GRID_COLUMNS: u32 = 24;

pub fn dashboard(dashboard: &DashboardView) -> Value {
    let (mut x, mut y, mut bottom, mut panels) = (0, 0, 0, Vec::new());
    for (id, source) in (1..).zip(&dashboard.panels) {
        let (w, h) = (
            2 * u32::from(source.columns()),
            if source.kind == PanelKind::SingleValue { 4 } else { 9 },
        );
        if x + w > GRID_COLUMNS {
            (x, y) = (0, bottom);
        }
        panels.push(panel(source, id, &json!({ "x": x, "y": y, "w": w, "h": h })));
        (x, bottom) = (x + w, u32::max(bottom, y + h));
    }
    json!({
        "title": dashboard.title,
        "tags": ["holdfast"],
        "schemaVersion": 39,
        "time": { "from": "now-24h", "to": "now" },
        "templating": { "list": [{ "name": "holdfast", "label": "Holdfast", "type": "datasource", "query": PLUGIN }] },
        "panels": panels,
    })
}

fn panel(panel: &DashboardPanel, id: u32, position: &Value) -> Value {
    let (kind, format, options) = match panel.kind {
        PanelKind::TimeSeries => ("timeseries", "time_series", json!({})),
        PanelKind::SingleValue => (
            "stat",
            "table",
            json!({ "reduceOptions": { "calcs": ["first"], "fields": "/.*/" }, "colorMode": "none" }),
        ),
        PanelKind::Table => ("table", "table", json!({})),
        PanelKind::Map => ("geomap", "table", json!({ "view": { "id": "fit" } })),
    };
    let datasource = json!({ "type": PLUGIN, "uid": "${holdfast}" });
    let unit = panel
        .unit
        .as_ref()
        .map_or("none".to_owned(), |unit| format!("suffix:{unit}"));
    json!({
        "id": id,
        "type": kind,
        "title": panel.title,
        "gridPos": position,
        "datasource": datasource,
        "maxDataPoints": 200,
        "options": options,
        "fieldConfig": { "defaults": { "unit": unit }, "overrides": [] },
        "targets": [{
            "refId": "A",
            "datasource": datasource,
            "editorMode": "code",
            "rawQuery": true,
            "format": format,
            "rawSql": panel.query,
        }],
    })
}
