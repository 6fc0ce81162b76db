//! `holdfast device list`: lists or counts devices, optionally filtered and with selected fields.

use actors::device::RegistrationStatus;
use actors::expr::{ExprDialect, FieldPath, NameRoot};
use clap::Args;
use node_api::client::{ApiResponse, ClientError};
use node_api::devices::DeviceResource;
use node_api::query::{
    DeviceCountGroup, DeviceCountView, DeviceListItems, DeviceListParams, DeviceListView, QueryBody, SelectedFields,
};
use serde_json::Value;

use super::{client, display_value, warn_of_undecided_devices, ClusterTarget};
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
    /// Order by a field or last_seen, descending with the prefix -, and print only the first --limit devices
    #[arg(long, value_name = "NAME", requires_all = ["select", "limit"], conflicts_with = "cursor", allow_hyphen_values = true)]
    sort: Option<String>,
    /// Print only the number of matching devices
    #[arg(long, conflicts_with_all = ["select", "limit", "cursor"])]
    count: bool,
    /// With --count: group by up to three fields, such as tags.site,status
    #[arg(long, value_name = "NAMES", requires = "count", value_delimiter = ',')]
    by: Vec<String>,
    /// Wait until the write with this receipt is visible in the result
    #[arg(long, value_name = "RECEIPT")]
    after: Option<String>,
    /// Maximum number of devices, 1 to 1000 [default: 100; unlimited for CSV]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=1000))]
    limit: Option<u32>,
    /// Continue after an earlier page
    #[arg(long)]
    cursor: Option<String>,
    #[command(flatten)]
    target: ClusterTarget,
}

impl DeviceListArgs {
    pub async fn run(self, format: Format) -> Result<(), CliError> {
        self.clone().print(format).await?;
        if self.cursor.is_none() {
            warn_of_undecided_devices(
                &client(&self.target)?,
                self.condition.as_deref(),
                self.filter.as_deref(),
            )
            .await;
        }
        Ok(())
    }

    async fn print(self, format: Format) -> Result<(), CliError> {
        if self.count {
            return self.print_count(format).await;
        }
        if format == Format::Csv {
            return self.print_csv().await;
        }
        let select = self.select.as_deref();
        let page = self.page(select, self.cursor.clone(), self.limit.unwrap_or(100));
        let page = page.await?;
        if format == Format::Json {
            output::json(&page.raw);
            return Ok(());
        }
        match (select, page.body.items) {
            (Some(select), items) => {
                let table = selected(select, &items);
                output::table(&table.header(), table.shown());
            }
            (None, DeviceListItems::Devices(devices)) => {
                let has_profiles = devices.iter().any(|device| device.profile.is_some());
                let mut header = vec!["id", "status", "etag", "version", "shard", "connection"];
                header.extend(has_profiles.then_some("profile"));
                let rows = devices.into_iter().map(|device| device_row(device, has_profiles));
                output::table(&header, rows.collect());
            }
            (None, DeviceListItems::Selected(_)) => {
                let reason = "the items of the list are not devices".to_owned();
                return Err(ClientError::UnexpectedBody { reason }.into());
            }
        }
        if let Some(cursor) = page.body.next {
            output::line(&format!("more results: continue with --cursor {cursor}"));
        }
        Ok(())
    }

    async fn page(
        &self,
        select: Option<&str>,
        cursor: Option<String>,
        limit: u32,
    ) -> Result<ApiResponse<DeviceListView>, CliError> {
        let params = DeviceListParams {
            condition: self.condition.clone(),
            filter: self.filter.clone(),
            select: select.map(str::to_owned),
            after: self.after.clone(),
            cursor,
            sort: self.sort.clone(),
            ..DeviceListParams::default()
        };
        Ok(client(&self.target)?.list_devices(params, limit).await?)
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
            let table = selected(select, &page.body.items);
            table.print_csv(is_first);
            is_first = false;
            from = page.body.next;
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
        let query = QueryBody {
            condition: self.condition,
            filter: self.filter,
            by: self.by,
            count: Some(true),
            after: self.after,
            ..QueryBody::default()
        };
        let response = client(&self.target)?.count_devices(&query).await?;
        let table = groups(&query.by, &response.body);
        match format {
            Format::Json => output::json(&response.raw),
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

fn device_row(device: DeviceResource, has_profile_column: bool) -> Vec<String> {
    let status = match device.status {
        RegistrationStatus::Enabled => "enabled",
        RegistrationStatus::Disabled => "disabled",
    };
    let mut row = vec![
        device.id,
        status.to_owned(),
        device.etag,
        device.version.to_string(),
        device.shard.to_string(),
        device.connection.state,
    ];
    row.extend(has_profile_column.then(|| device.profile.unwrap_or_default()));
    row
}

/// One column per selected field. The id comes first unless it is selected explicitly.
fn selected(select: &str, items: &DeviceListItems) -> DeviceTable {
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
    let row = |item: Value| names.iter().map(|name| cell(&item, name).unwrap_or_default()).collect();
    let items: &[SelectedFields] = match items {
        DeviceListItems::Selected(items) => items,
        DeviceListItems::Devices(_) => &[],
    };
    DeviceTable {
        header: names.iter().map(ToString::to_string).collect(),
        rows: items.iter().map(SelectedFields::to_json).map(row).collect(),
    }
}

/// One row per group, followed by a row for the remaining devices; without groups, only the count.
fn groups(by: &[String], response: &DeviceCountView) -> DeviceTable {
    let Some(groups) = &response.groups else {
        return DeviceTable {
            header: vec!["count".into()],
            rows: vec![vec![Value::from(response.count)]],
        };
    };
    let names = by
        .iter()
        .flat_map(|name| FieldPath::parse_list(name, ExprDialect::Device).unwrap_or_default());
    let mut names: Vec<String> = names.map(|name| name.to_string()).collect();
    let row = |group: &DeviceCountGroup| {
        let values = names
            .iter()
            .map(|name| group.values.get(name).map(SelectedFields::to_json).unwrap_or_default());
        values.chain([Value::from(group.count)]).collect()
    };
    let mut rows: Vec<Vec<Value>> = groups.iter().map(row).collect();
    if let Some(others @ 1..) = response.others {
        let mut row = vec![Value::from("(others)")];
        row.resize(names.len(), Value::Null);
        row.push(Value::from(others));
        rows.push(row);
    }
    names.push("count".into());
    DeviceTable { header: names, rows }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn selected_fields_are_columns() {
        let page = json!({"items": [
            {"id": "a", "tags": {"site": "north", "floor-2": null}},
            {"id": "b", "tags": {"site": null, "floor-2": {"x": 1}}},
        ]});
        let page: DeviceListView = from_value(page).unwrap();
        let table = selected("tags.site, tags.\"floor-2\"", &page.items);
        assert_eq!(table.header, ["id", "tags.site", "tags.\"floor-2\""]);
        assert_eq!(table.shown(), [["a", "north", ""], ["b", "", "{\"x\":1}"]]);
    }

    #[test]
    fn groups_are_rows_and_the_count_is_the_last_column() {
        let one = groups(&[], &from_value(json!({"count": 7, "as_of": []})).unwrap());
        assert_eq!((one.header(), one.shown()), (vec!["count"], vec![vec!["7".to_owned()]]));
        let response = json!({"count": 9, "others": 2, "as_of": [], "groups": [
            {"status": "enabled", "count": 4, "tags.site": "north"}, {"status": "enabled", "count": 3, "tags.site": null},
        ]});
        let table = groups(&["tags.site".into(), "status".into()], &from_value(response).unwrap());
        assert_eq!(table.header, ["tags.site", "status", "count"]);
        assert_eq!(
            table.shown(),
            [["north", "enabled", "4"], ["", "enabled", "3"], ["(others)", "", "2"]]
        );
    }
}
