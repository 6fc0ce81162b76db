//! `holdfast device list`: lists or counts devices, optionally filtered and with selected fields.

use actors::expr::{ExprDialect, FieldPath, NameRoot};
use clap::Args;
use reqwest::Method;
use serde_json::{json, Value};

use super::{call, display_value, list, show_next, show_rows, ClusterTarget, PageRange, JSON};
use crate::csv;
use crate::failure::CliError;
use crate::output::{self, Format};

/// Default CSV columns.
const CSV_FIELDS: &str = "id,status,connected,enrolled,gateway";
/// Devices requested per page.
const PAGE_ROWS: u32 = 1_000;

#[derive(Args, Clone, Debug)]
pub struct DeviceListArgs {
    /// Filter expression, such as: tags.site = 'north' AND version(reported.fw) < '2.4'
    #[arg(long = "where", value_name = "EXPRESSION")]
    condition: Option<String>,
    /// Short filter, as in the HTTP API: connected=true and id=pump-*
    #[arg(long)]
    filter: Option<String>,
    /// Comma-separated fields to show instead of the defaults: id,connected,tags.site
    #[arg(long, value_name = "NAMES")]
    select: Option<String>,
    /// Print only the number of matching devices
    #[arg(long, conflicts_with_all = ["select", "limit", "cursor"])]
    count: bool,
    /// With --count: group by up to three fields, such as tags.site,status
    #[arg(long, value_name = "NAMES", requires = "count", value_delimiter = ',')]
    by: Vec<String>,
    /// Wait until the write with this receipt is visible in the result
    #[arg(long, value_name = "RECEIPT")]
    after: Option<String>,
    /// Maximum number of devices, 1..=1000 [default: 100; unlimited for CSV]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=1000))]
    limit: Option<u32>,
    /// Continue after an earlier page
    #[arg(long)]
    cursor: Option<String>,
    #[command(flatten)]
    target: ClusterTarget,
}

impl DeviceListArgs {
    /// # Errors
    /// Fails if no node responds or the request is rejected.
    pub async fn run(self, format: Format) -> Result<(), CliError> {
        if self.count {
            return self.print_count(format).await;
        }
        if format == Format::Csv {
            return self.print_csv().await;
        }
        let select = self.select.as_deref();
        let page = self.page(select, self.cursor.clone(), self.limit.unwrap_or(100));
        let page = page.await?;
        match (format, select) {
            (Format::Json, _) => output::json(&page),
            (_, None) => {
                let columns = ["id", "status", "etag", "version", "shard"];
                show_rows(&page, &columns, Some(("/connection/state", "connection")));
                show_next(&page);
            }
            (_, Some(select)) => {
                let table = selected(select, &page);
                output::table(&table.header(), table.shown());
                show_next(&page);
            }
        }
        Ok(())
    }

    async fn page(&self, select: Option<&str>, from: Option<String>, limit: u32) -> Result<Value, CliError> {
        let filters = [
            ("where", self.condition.clone()),
            ("filter", self.filter.clone()),
            ("select", select.map(str::to_owned)),
            ("after", self.after.clone()),
        ];
        let range = PageRange {
            cursor: "cursor",
            from,
            limit,
        };
        list(&self.target, "/api/v1/devices", &filters, range).await
    }

    /// Prints each page as it arrives.
    async fn print_csv(&self) -> Result<(), CliError> {
        let select = self.select.as_deref().unwrap_or(CSV_FIELDS);
        let mut from = self.cursor.clone();
        let mut is_first = true;
        loop {
            let page = self
                .page(Some(select), from.take(), self.limit.unwrap_or(PAGE_ROWS))
                .await?;
            let table = selected(select, &page);
            table.print_csv(is_first);
            is_first = false;
            from = page["next"].as_str().map(str::to_owned);
            match (&from, self.limit) {
                (None, _) => return Ok(()),
                (Some(next), Some(_)) => {
                    output::warn(&format!("more results: continue with --cursor {next}"));
                    return Ok(());
                }
                (Some(_), None) => {}
            }
        }
    }

    async fn print_count(self, format: Format) -> Result<(), CliError> {
        let mut query = json!({"count": true, "by": self.by});
        for (name, value) in [
            ("where", self.condition),
            ("filter", self.filter),
            ("after", self.after),
        ] {
            if let Some(value) = value {
                query[name] = value.into();
            }
        }
        let response = call(&self.target, Method::POST, "/api/v1/query", vec![], Some((JSON, query)));
        let response = response.await?.body;
        let table = groups(&self.by, &response);
        match format {
            Format::Json => output::json(&response),
            Format::Table => output::table(&table.header(), table.shown()),
            Format::Csv => table.print_csv(true),
        }
        Ok(())
    }
}

#[derive(Debug, PartialEq)]
struct DeviceTable {
    header: Vec<String>,
    rows: Vec<Vec<Value>>,
}

impl DeviceTable {
    fn header(&self) -> Vec<&str> {
        self.header.iter().map(String::as_str).collect()
    }

    fn shown(&self) -> Vec<Vec<String>> {
        let shown = |row: &Vec<Value>| row.iter().map(display_value).collect();
        self.rows.iter().map(shown).collect()
    }

    fn print_csv(&self, with_header: bool) {
        let header = with_header.then(|| csv::header(self.header()));
        let rows: String = self.rows.iter().map(csv::line).collect();
        output::text(&(header.unwrap_or_default() + &rows));
    }
}

/// One column per selected field. The id comes first unless it is selected explicitly.
fn selected(select: &str, page: &Value) -> DeviceTable {
    // The server has already rejected an invalid selection.
    let mut names = FieldPath::parse_list(select, ExprDialect::Device).unwrap_or_default();
    if !names.iter().any(|name| name.root == NameRoot::Id) {
        let id = FieldPath {
            root: NameRoot::Id,
            steps: Vec::new(),
        };
        names.insert(0, id);
    }
    let cell = |item: &Value, name: &FieldPath| {
        let root = item.get(name.root.text());
        let found = name.steps.iter().try_fold(root?, |value, step| value.get(step));
        found.cloned()
    };
    let row = |item: &Value| names.iter().map(|name| cell(item, name).unwrap_or_default()).collect();
    let items = page["items"].as_array().into_iter().flatten();
    DeviceTable {
        header: names.iter().map(ToString::to_string).collect(),
        rows: items.map(row).collect(),
    }
}

/// One row per group, followed by a row for the remaining devices; without groups, only the count.
fn groups(by: &[String], response: &Value) -> DeviceTable {
    let Some(groups) = response["groups"].as_array() else {
        return DeviceTable {
            header: vec!["count".into()],
            rows: vec![vec![response["count"].clone()]],
        };
    };
    let names = by
        .iter()
        .flat_map(|name| FieldPath::parse_list(name, ExprDialect::Device).unwrap_or_default());
    let names: Vec<String> = names.map(|name| name.to_string()).chain(["count".into()]).collect();
    let row = |group: &Value| names.iter().map(|name| group[name.as_str()].clone()).collect();
    let mut rows: Vec<Vec<Value>> = groups.iter().map(row).collect();
    if response["others"].as_u64().is_some_and(|others| others > 0) {
        let mut row = vec![Value::from("(others)")];
        row.resize(names.len() - 1, Value::Null);
        row.push(response["others"].clone());
        rows.push(row);
    }
    DeviceTable { header: names, rows }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn selected_fields_are_columns() {
        let page = json!({"items": [
            {"id": "a", "tags": {"site": "north", "floor-2": null}},
            {"id": "b", "tags": {"site": null, "floor-2": {"x": 1}}},
        ]});
        let table = selected("tags.site, tags.\"floor-2\"", &page);
        assert_eq!(table.header, ["id", "tags.site", "tags.\"floor-2\""]);
        assert_eq!(table.shown(), [["a", "north", ""], ["b", "", "{\"x\":1}"]]);
    }

    #[test]
    fn groups_are_rows_and_the_count_is_the_last_column() {
        let one = groups(&[], &json!({"count": 7}));
        assert_eq!((one.header(), one.shown()), (vec!["count"], vec![vec!["7".to_owned()]]));
        let response = json!({"count": 9, "others": 2, "groups": [
            {"status": "enabled", "count": 4, "tags.site": "north"}, {"status": "enabled", "count": 3, "tags.site": null},
        ]});
        let table = groups(&["tags.site".into(), "status".into()], &response);
        assert_eq!(table.header, ["tags.site", "status", "count"]);
        assert_eq!(
            table.shown(),
            [["north", "enabled", "4"], ["", "enabled", "3"], ["(others)", "", "2"]]
        );
    }
}
