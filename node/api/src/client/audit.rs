//! Client methods for the audit log.

use super::{escape, query, ApiClient, ApiResponse, ClientError};
use crate::audit::{AuditList, AuditListParams, ChainList, ChainPage, ChainParams, ChainsParams};

const PATH: &str = "/api/v1/audit";

impl ApiClient {
    /// Returns one page of matching records.
    pub async fn search_audit_log(&self, params: &AuditListParams) -> Result<ApiResponse<AuditList>, ClientError> {
        let query = query(&[
            ("since", params.since.clone()),
            ("until", params.until.clone()),
            ("who", params.who.clone()),
            ("what", params.what.clone()),
            ("device", params.device.clone()),
            ("object", params.object.clone()),
            ("kind", params.kind.clone()),
            ("order", params.order.clone()),
            ("limit", params.limit.clone()),
            ("cursor", params.cursor.clone()),
            ("timeout_ms", params.timeout_ms.clone()),
        ]);
        self.get_as(&format!("{PATH}{query}")).await
    }

    /// Returns the head of each hash chain.
    pub async fn list_audit_chains(&self, params: &ChainsParams) -> Result<ApiResponse<ChainList>, ClientError> {
        let query = query(&[("node", params.node.clone()), ("timeout_ms", params.timeout_ms.clone())]);
        self.get_as(&format!("{PATH}/chains{query}")).await
    }

    /// Returns one page of a chain's records in their hashed form.
    pub async fn read_audit_chain(
        &self,
        chain: &str,
        params: &ChainParams,
    ) -> Result<ApiResponse<ChainPage>, ClientError> {
        let query = query(&[
            ("limit", params.limit.clone()),
            ("after", params.after.clone()),
            ("node", params.node.clone()),
            ("timeout_ms", params.timeout_ms.clone()),
        ]);
        self.get_as(&format!("{PATH}/chains/{}{query}", escape(chain))).await
    }
}
