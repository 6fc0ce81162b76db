//! Credential providers for a bucket: a reloadable access key, or temporary credentials that are renewed before they
//! expire.

use std::sync::Arc;

use async_trait::async_trait;
use node_auth::store_access::{CredentialSource, ReloadedAccessKey};
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey, AwsCredential, AwsCredentialProvider};
use object_store::CredentialProvider;

use crate::http::S3HttpConnector;
use crate::S3Settings;

#[derive(Debug)]
pub struct AccessKeyProvider {
    pub initial: Arc<AwsCredential>,
    pub reloaded: ReloadedAccessKey,
}

#[async_trait]
impl CredentialProvider for AccessKeyProvider {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<AwsCredential>> {
        Ok(match self.reloaded.get() {
            Some((key_id, secret_key)) => Arc::new(AwsCredential {
                key_id,
                secret_key,
                token: None,
            }),
            None => self.initial.clone(),
        })
    }
}

/// Rewrites errors, whose URL contains the web identity token.
#[derive(Debug)]
struct RoleProvider(AwsCredentialProvider);

#[async_trait]
impl CredentialProvider for RoleProvider {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<AwsCredential>> {
        self.0
            .get_credential()
            .await
            .map_err(|error| object_store::Error::Generic {
                store: "S3",
                source: format!(
                    "failed to get the role's credentials from STS or the metadata service: {}",
                    crate::error::message(&error)
                )
                .into(),
            })
    }
}

/// `builder` has no credentials yet. Sends no request.
pub fn for_role(builder: AmazonS3Builder, settings: &S3Settings) -> Result<AwsCredentialProvider, String> {
    let access = &settings.access;
    let or_variable =
        |value: Option<String>, name| value.or_else(|| std::env::var(name).ok().filter(|it| !it.is_empty()));
    let (mut builder, key, variable) = match access.source {
        CredentialSource::WebIdentity => {
            let role = or_variable(access.role_arn.clone(), "AWS_ROLE_ARN");
            let file = access.token_file.as_ref().map(|file| file.display().to_string());
            // Without either, the library would fall back to the instance role.
            let (role, file) = role.zip(or_variable(file, "AWS_WEB_IDENTITY_TOKEN_FILE")).ok_or(
                "web identity requires role_arn and web_identity_token_file, or AWS_ROLE_ARN and AWS_WEB_IDENTITY_TOKEN_FILE",
            )?;
            let builder = builder
                .with_config(AmazonS3ConfigKey::RoleArn, role)
                .with_config(AmazonS3ConfigKey::RoleSessionName, "holdfast")
                .with_config(AmazonS3ConfigKey::WebIdentityTokenFile, file);
            (builder, AmazonS3ConfigKey::StsEndpoint, "AWS_ENDPOINT_URL_STS")
        }
        _ => (
            builder,
            AmazonS3ConfigKey::MetadataEndpoint,
            "AWS_EC2_METADATA_SERVICE_ENDPOINT",
        ),
    };
    let mut uses_tls = access.source == CredentialSource::WebIdentity;
    if let Some(endpoint) = or_variable(access.endpoint.clone(), variable) {
        if uses_tls {
            node_auth::https::service_url(&endpoint).map_err(|reason| format!("the STS endpoint {reason}"))?;
        }
        uses_tls = endpoint.starts_with("https:");
        builder = builder.with_config(key, endpoint.trim_end_matches('/'));
    }
    let connector = S3HttpConnector::new(settings.ca_file.as_deref(), uses_tls)?;
    let client = builder
        .with_http_connector(connector)
        .build()
        .map_err(|error| error.to_string())?;
    Ok(Arc::new(RoleProvider(client.credentials().clone())))
}
