//! Lists whose pages may hold less than was asked for, or nothing: a node looks at a bounded number of rows for
//! each, and what is looked for may lie behind them.

use reqwest::Method;
use serde_json::Value;

use super::{call, query, ClusterTarget};
use crate::failure::CliError;

/// Where a list begins, and how much of it is wanted.
pub struct PageRange<'a> {
    /// The parameter that says where to go on.
    pub cursor: &'a str,
    pub from: Option<String>,
    pub limit: u32,
}

/// As many items as are wanted, or all there are, as one page.
///
/// # Errors
/// No node answers, or it refuses.
pub async fn list(
    target: &ClusterTarget,
    path: &str,
    filters: &[(&str, Option<String>)],
    range: PageRange<'_>,
) -> Result<Value, CliError> {
    let mut merged: Option<Value> = None;
    let mut from = range.from;
    let mut remaining = range.limit as usize;
    loop {
        let page_params = [(range.cursor, from), ("limit", Some(remaining.to_string()))];
        let pairs: Vec<_> = filters.iter().cloned().chain(page_params).collect();
        let page = call(target, Method::GET, &format!("{path}{}", query(&pairs)), vec![], None).await?;
        let page = page.body;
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
            return Ok(all);
        }
        merged = Some(all);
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
