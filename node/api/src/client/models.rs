//! Client methods for device models and payload decoders.

use std::time::Duration;

use reqwest::Method;
use serde_json::Value;

use super::path::{escape, query};
use super::{ApiClient, ApiResponse, ClientError};
use crate::decoders::{DecoderBody, DecoderList, DecoderTestView, DecoderView};
use crate::models::{
    ModelAssignment, ModelAssignmentBody, ModelDraft, ModelEnforcement, ModelList, ModelReport, ModelSettingsBody,
    ModelView, SampleParams, StandingAssignmentList,
};

type Result<T> = std::result::Result<ApiResponse<T>, ClientError>;

const MODELS: &str = "/api/v1/models";
const ASSIGNMENTS: &str = "/api/v1/model-assignments";
const DECODERS: &str = "/api/v1/decoders";
/// Longer than the node's deadline for a scan.
const SCAN_DEADLINE: Duration = Duration::from_secs(70);

impl ApiClient {
    pub async fn list_models(&self) -> Result<ModelList> {
        self.get_as(MODELS).await
    }

    /// See [`crate::models::ModelParams::format`].
    pub async fn model(&self, id: &str, format: &str) -> std::result::Result<ApiResponse, ClientError> {
        self.get(&format!("{MODELS}/{}?format={format}", escape(id))).await
    }

    pub async fn put_model(
        &self,
        id: &str,
        document: &Value,
        enforcement: Option<ModelEnforcement>,
    ) -> Result<ModelView> {
        let query = query(&[("enforcement", enforcement.map(|it| it.name().to_owned()))]);
        self.send_as(Method::PUT, &format!("{MODELS}/{}{query}", escape(id)), Some(document))
            .await
    }

    pub async fn put_model_settings(&self, id: &str, body: &ModelSettingsBody) -> Result<ModelView> {
        self.send_as(Method::PUT, &format!("{MODELS}/{}/settings", escape(id)), Some(body))
            .await
    }

    pub async fn list_model_assignments(&self) -> Result<StandingAssignmentList> {
        self.get_as(ASSIGNMENTS).await
    }

    pub async fn delete_model_assignment(&self, id: &str) -> Result<()> {
        self.send_as(Method::DELETE, &format!("{ASSIGNMENTS}/{}", escape(id)), None::<&()>)
            .await
    }

    pub async fn delete_model(&self, id: &str) -> Result<()> {
        self.send_as(Method::DELETE, &format!("{MODELS}/{}", escape(id)), None::<&()>)
            .await
    }

    /// Handles one page of devices.
    pub async fn assign_model(&self, id: &str, body: &ModelAssignmentBody) -> Result<ModelAssignment> {
        self.send_as(Method::POST, &format!("{MODELS}/{}/assign", escape(id)), Some(body))
            .await
    }

    pub async fn model_report(self, id: &str, sample: SampleParams) -> Result<ModelReport> {
        self.scan(format!("{MODELS}/{}/report", escape(id)), sample).await
    }

    pub async fn infer_model(self, id: &str, sample: SampleParams) -> Result<ModelDraft> {
        self.scan(format!("{MODELS}/{}/draft", escape(id)), sample).await
    }

    pub async fn list_decoders(&self) -> Result<DecoderList> {
        self.get_as(DECODERS).await
    }

    pub async fn decoder(&self, name: &str) -> Result<DecoderView> {
        self.get_as(&format!("{DECODERS}/{}", escape(name))).await
    }

    pub async fn put_decoder(&self, name: &str, decoder: &DecoderBody) -> Result<DecoderView> {
        self.send_as(Method::PUT, &format!("{DECODERS}/{}", escape(name)), Some(decoder))
            .await
    }

    pub async fn delete_decoder(&self, name: &str) -> Result<()> {
        self.send_as(Method::DELETE, &format!("{DECODERS}/{}", escape(name)), None::<&()>)
            .await
    }

    /// Without a name, tests every message that a decoder or its content type declares as other than JSON.
    pub async fn test_decoder(self, name: Option<&str>, sample: SampleParams) -> Result<DecoderTestView> {
        self.scan(format!("{DECODERS}/{}/test", escape(name.unwrap_or("*"))), sample)
            .await
    }

    async fn scan<T: serde::de::DeserializeOwned>(self, path: String, sample: SampleParams) -> Result<T> {
        let query = query(&[
            ("where", sample.condition),
            ("from", sample.from),
            ("to", sample.to),
            ("timeout_ms", sample.timeout_ms),
        ]);
        self.with_deadline(SCAN_DEADLINE).get_as(&(path + &query)).await
    }
}
