//! Searches the payloads of a few devices for what the scans could not read. Parsing those of a fleet would be too slow.

use serde_json::Value;
use worker_protocol::unstored::UnstoredScope;

use super::columns::{json_path, literal};
use super::statement::message_conditions;
use super::{read_rows, SqlRequest, SqlSource};
use crate::unread::{UnreadMessages, UnreadSearch, UnreadValues, ARRAYS_MAX};
use crate::ChartError;

const DEVICES_MAX: usize = 64;
/// Of the messages without a value.
const MESSAGES_MAX: u64 = 100_000;
/// Of the messages that contain a bracket.
const ARRAY_MESSAGES_MAX: u64 = 1_000;
/// The paths by which messages with a value are skipped.
const PATHS_MAX: usize = 16;

impl SqlSource<'_> {
    pub async fn unread(&self, search: &UnreadSearch<'_>) -> Result<UnreadValues, ChartError> {
        let mut unread = UnreadValues::default();
        let document = self.columns.document_sql();
        if search.has_gaps {
            let values = search.paths.iter().filter_map(|path| self.columns.path_sql(path));
            let mut conditions = Vec::from_iter(values.take(PATHS_MAX).map(|it| format!("{} IS NULL", it.number)));
            conditions.push(format!("{document} <> ''"));
            let outputs = ["IS NULL", "= 'array'"].map(|test| {
                let only = format!("FILTER (WHERE jsonb_typeof(document) {test})");
                format!("count(*) {only}, min(device) {only}")
            });
            let outputs = format!("{}, count(*)", outputs.join(", "));
            let row = self.search(search, &outputs, conditions, MESSAGES_MAX).await?;
            let count = |at: usize| row.get(at).and_then(Value::as_u64).unwrap_or(0);
            let messages = |at: usize| UnreadMessages {
                count: count(at),
                device: row.get(at + 1).and_then(Value::as_str).unwrap_or_default().to_owned(),
            };
            (unread.undecodable, unread.lists) = (messages(0), messages(2));
            unread.is_partial =
                count(4) == MESSAGES_MAX || search.devices.len() > DEVICES_MAX || search.times != self.query.times();
        }
        let arrays = self.columns.schema.unstored.iter();
        let arrays = arrays.filter(|it| it.scope == UnstoredScope::Array && !it.path.is_empty());
        let arrays = Vec::from_iter(arrays.map(|it| &it.path).filter(|path| (search.is_wanted)(path)));
        if !arrays.is_empty() {
            let first_items = arrays.iter().map(|path| literal(&format!("{}[0]", json_path(path))));
            let outputs = Vec::from_iter(first_items.map(|item| format!("count(json_get(document, {item}))")));
            let conditions = vec![format!("{document} LIKE '%[%'")];
            let row = self
                .search(search, &outputs.join(", "), conditions, ARRAY_MESSAGES_MAX)
                .await?;
            let found = arrays
                .into_iter()
                .zip(row)
                .filter(|(_, count)| count.as_u64() > Some(0));
            unread.arrays = found.map(|(path, _)| path.clone()).take(ARRAYS_MAX).collect();
        }
        Ok(unread)
    }

    /// Aggregates the columns `device` and `document` of the first `limit` messages.
    async fn search(
        &self,
        search: &UnreadSearch<'_>,
        outputs: &str,
        mut conditions: Vec<String>,
        limit: u64,
    ) -> Result<Vec<Value>, ChartError> {
        let ids = Vec::from_iter(search.devices.iter().take(DEVICES_MAX).map(|id| literal(id)));
        conditions.push(format!("t.device IN ({})", ids.join(", ")));
        conditions.extend(message_conditions(self.query, &search.times));
        let stream = self.query.stream.as_ref();
        conditions.extend(stream.map(|_| "coalesce(t.stream, '') = $1".to_owned()));
        let (document, conditions) = (self.columns.document_sql(), conditions.join(" AND "));
        let request = SqlRequest {
            query: format!(
                "SELECT {outputs} FROM (SELECT t.device, {document} AS document FROM telemetry t WHERE {conditions} \
                 LIMIT {limit}) t"
            ),
            parameters: Vec::from_iter(stream.cloned().map(Value::String)),
            time_zone: None,
        };
        let mut result = Vec::new();
        let add = |row: &[Value]| {
            result = row.to_vec();
            Ok(())
        };
        read_rows(self.sql, self.tenant, request, add).await?;
        Ok(result)
    }
}
