//! Pagination for list routes. A node scans a limited number of rows per page, so a page can be short or empty
//! although more matches follow.

use serde_json::Value;

use super::{query, ApiClient, ApiResponse, ClientError};

/// Start position and number of items to fetch.
pub(super) struct PageRange<'a> {
    /// Name of the cursor query parameter.
    pub cursor: &'a str,
    pub from: Option<String>,
    pub limit: u32,
}

impl ApiClient {
    /// Fetches up to the requested number of items and merges them into one page.
    pub(super) async fn get_pages(
        &self,
        path: &str,
        filters: &[(&str, Option<String>)],
        range: PageRange<'_>,
    ) -> Result<ApiResponse, ClientError> {
        let mut merged: Option<Value> = None;
        let mut from = range.from;
        let mut remaining = range.limit as usize;
        loop {
            let page_params = [(range.cursor, from), ("limit", Some(remaining.to_string()))];
            let pairs: Vec<_> = filters.iter().cloned().chain(page_params).collect();
            let response = self.get(&format!("{path}{}", query(&pairs))).await?;
            let page = response.body;
            from = match &page["next"] {
                Value::Null => None,
                Value::String(text) => Some(text.clone()),
                next => Some(next.to_string()),
            };
            remaining = remaining.saturating_sub(page["items"].as_array().map_or(0, Vec::len));
            let all = match merged.take() {
                None => page,
                Some(before) => merge_pages(before, page),
            };
            if from.is_none() || remaining == 0 {
                return Ok(ApiResponse::from_json(response.status, all));
            }
            merged = Some(all);
        }
    }
}

fn merge_pages(mut before: Value, mut page: Value) -> Value {
    if let (Some(items), Some(more)) = (before["items"].as_array_mut(), page["items"].as_array_mut()) {
        items.append(more);
    }
    before["next"] = page["next"].take();
    before
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn merged_page_keeps_last_cursor() {
        let first = json!({"items": [1], "next": 7});
        let merged = merge_pages(first, json!({"items": [2, 3], "next": 9}));
        assert_eq!(merged, json!({"items": [1, 2, 3], "next": 9}));
        assert_eq!(
            merge_pages(merged, json!({"items": [], "next": null}))["next"],
            Value::Null
        );
    }
}
