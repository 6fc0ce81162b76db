//! Untyped pagination for list endpoints.

use node_api::client::PageRange;
use serde_json::Value;

use super::{client, ClusterTarget};
use crate::failure::CliError;

/// Fetches up to the requested number of items and merges them into one page.
pub async fn list(
    target: &ClusterTarget,
    path: &str,
    filters: &[(&str, Option<String>)],
    range: PageRange<'_>,
) -> Result<Value, CliError> {
    Ok(client(target)?.get_pages(path, filters, range).await?.body)
}
