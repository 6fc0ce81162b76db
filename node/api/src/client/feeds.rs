//! Client methods for feeds.

use super::{escape, query, ApiClient, ApiResponse, ClientError};
use crate::feeds::{FeedParams, FeedRecords, FeedView};

const PATH: &str = "/api/v1/feeds";

impl ApiClient {
    /// Returns the oldest and the end offset of each partition of a feed.
    pub async fn get_feed(&self, topic: &str) -> Result<ApiResponse<FeedView>, ClientError> {
        self.get_as(&path(topic)).await
    }

    /// Reads the next records of one partition.
    pub async fn read_feed(
        &self,
        topic: &str,
        shard: u16,
        params: &FeedParams,
    ) -> Result<ApiResponse<FeedRecords>, ClientError> {
        let query = query(&[
            ("after", params.after.clone()),
            ("from", params.from.clone()),
            ("wait", params.wait.clone()),
            ("timeout_ms", params.timeout_ms.clone()),
        ]);
        self.get_as(&format!("{}/{shard}{query}", path(topic))).await
    }
}

fn path(topic: &str) -> String {
    format!("{PATH}/{}", escape(topic))
}
