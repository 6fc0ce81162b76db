//! Runs SQL queries, whose results are streamed.

use reqwest::Method;

use super::{check_status, json_body, ApiClient, ApiRequest, ApiResponse, ClientError};
use crate::sql::SqlRequest;

const PATH: &str = "/api/v1/sql";

impl ApiClient {
    /// Starts a query. The body is a [`crate::sql::SqlResult`] with one row per line. It ends early, as invalid JSON,
    /// if the query fails after its first rows.
    pub async fn query_sql(&self, query: &SqlRequest) -> Result<reqwest::Response, ClientError> {
        let request = ApiRequest {
            path: PATH,
            headers: Vec::new(),
            body: Some(json_body(query)?),
        };
        let unread = |response| std::future::ready(Ok(response));
        let response = self.send_unchecked(&Method::POST, request.into(), unread).await?;
        let status = response.status();
        if status.is_success() {
            return Ok(response);
        }
        let text = response.text().await.unwrap_or_default();
        let checked = check_status(ApiResponse::from_text(status.as_u16(), &text), &Method::POST, PATH);
        Err(checked.expect_err("the status is not 2xx"))
    }
}
