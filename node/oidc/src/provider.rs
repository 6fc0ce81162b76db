//! Requests to the identity provider: discovery, signing keys, tokens and user information.

use std::sync::Arc;
use std::time::Duration;

use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use base64::Engine as _;
use jsonwebtoken::DecodingKey;
use node_auth::https::{fetch_json, service_client, service_url};
use node_base::random;
use node_config::oidc::OidcSection;
use percent_encoding::{utf8_percent_encode, AsciiSet, NON_ALPHANUMERIC};
use reqwest::{Client, RequestBuilder, StatusCode, Url};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::sync::{Mutex, Semaphore};
use tokio::time::Instant;

use crate::id_token::{self, ExpectedClaims};
use crate::OidcError::{self, InvalidToken, Rejected, Unavailable};
use crate::Person;

const TIMEOUT: Duration = Duration::from_secs(10);
const CACHE_TTL: Duration = Duration::from_secs(600);
const FAILURE_TTL: Duration = Duration::from_secs(2);
/// An unknown signature triggers a request for the keys at most this often.
const KEY_REFRESH_INTERVAL: Duration = Duration::from_secs(60);
/// Sign-ins that wait for the provider. Each holds an HTTP connection of this node.
const CONCURRENCY_MAX: usize = 32;
const FORM: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

#[derive(Debug)]
pub struct OidcProvider {
    pub settings: OidcSection,
    cache: Mutex<MetadataCache>,
    permits: Semaphore,
}

#[derive(Debug, Default)]
struct MetadataCache {
    /// With its expiry.
    entry: Option<(Result<Arc<ProviderMetadata>, OidcError>, Instant)>,
    refreshed_at: Option<Instant>,
}

#[derive(Debug)]
struct ProviderMetadata {
    client: Client,
    document: Value,
    keys: Vec<DecodingKey>,
}

/// What the browser keeps, encrypted, between the redirect to the provider and the callback.
#[derive(Serialize, Deserialize)]
pub struct AuthorizationState {
    pub state: String,
    nonce: String,
    verifier: String,
    redirect_url: String,
}

/// RFC 8628, 3.2.
#[derive(Deserialize)]
pub struct DeviceAuthorization {
    pub device_code: String,
    pub user_code: String,
    #[serde(alias = "verification_url")]
    pub verification_uri: String,
    pub verification_uri_complete: Option<String>,
    pub expires_in: u64,
    pub interval: Option<u64>,
}

/// Every method fails as described at [`OidcError`].
impl OidcProvider {
    /// Sends no request, so a node starts while the provider is down.
    pub fn new(settings: OidcSection) -> Self {
        Self {
            settings,
            cache: Mutex::default(),
            permits: Semaphore::new(CONCURRENCY_MAX),
        }
    }

    /// Returns the URL at which the browser signs in.
    pub async fn authorize(&self, redirect_url: String) -> Result<(String, AuthorizationState), OidcError> {
        let metadata = self.metadata(false).await?;
        let random = || random::hex(32).map_err(|error| Unavailable(error.to_string()));
        let flow = AuthorizationState {
            state: random()?,
            nonce: random()?,
            verifier: random()?,
            redirect_url,
        };
        let challenge = URL_SAFE_NO_PAD.encode(ring::digest::digest(&ring::digest::SHA256, flow.verifier.as_bytes()));
        let mut url = endpoint(&metadata.document, "authorization_endpoint")?;
        url.query_pairs_mut().extend_pairs([
            ("response_type", "code"),
            ("client_id", &self.settings.client_id),
            ("redirect_uri", &flow.redirect_url),
            ("scope", &self.scope(&metadata)),
            ("state", &flow.state),
            ("nonce", &flow.nonce),
            ("code_challenge", &challenge),
            ("code_challenge_method", "S256"),
        ]);
        Ok((url.into(), flow))
    }

    pub async fn redeem_code(&self, code: &str, flow: &AuthorizationState) -> Result<Person, OidcError> {
        let form = vec![
            ("grant_type", "authorization_code"),
            ("code", code),
            ("redirect_uri", &flow.redirect_url),
            ("code_verifier", &flow.verifier),
        ];
        self.person(&self.post("token_endpoint", form).await?, Some(&flow.nonce))
            .await
    }

    pub async fn authorize_device(&self) -> Result<DeviceAuthorization, OidcError> {
        let scope = self.scope(&*self.metadata(false).await?);
        let response = self
            .post(
                "device_authorization_endpoint",
                vec![("scope", &scope), ("client_id", &self.settings.client_id)],
            )
            .await?;
        serde_json::from_value(response)
            .map_err(|_| Unavailable("its device authorization response is malformed".to_owned()))
    }

    pub async fn redeem_device_code(&self, code: &str) -> Result<Person, OidcError> {
        let form = vec![
            ("grant_type", "urn:ietf:params:oauth:grant-type:device_code"),
            ("device_code", code),
        ];
        self.person(&self.post("token_endpoint", form).await?, None).await
    }

    async fn person(&self, tokens: &Value, nonce: Option<&str>) -> Result<Person, OidcError> {
        let token = tokens["id_token"]
            .as_str()
            .ok_or_else(|| InvalidToken("the provider sent none".to_owned()))?;
        let metadata = self.metadata(false).await?;
        let expected = ExpectedClaims {
            issuer: metadata.document["issuer"].as_str().unwrap_or_default(),
            client_id: &self.settings.client_id,
            nonce,
        };
        let claims = match id_token::validate(token, &metadata.keys, &expected) {
            Err(id_token::BAD_SIGNATURE) => id_token::validate(token, &self.metadata(true).await?.keys, &expected),
            result => result,
        };
        let mut claims = claims.map_err(|reason| InvalidToken(reason.to_owned()))?;
        let person = Person::from_claims(&claims, &self.settings.groups_claim);
        let userinfo = endpoint(&metadata.document, "userinfo_endpoint")
            .ok()
            .zip(tokens["access_token"].as_str());
        let Some((url, token)) = userinfo.filter(|_| person.groups.is_none()) else {
            return Ok(person);
        };
        let (status, info) = self.send(metadata.client.get(url).bearer_auth(token)).await?;
        if !status.is_success() {
            return Err(Unavailable(format!(
                "the ID token has no groups, and the UserInfo endpoint responded with {status}"
            )));
        }
        for (name, value) in info
            .as_object()
            .filter(|_| info["sub"] == person.subject)
            .into_iter()
            .flatten()
        {
            if claims.get(name).is_none() {
                claims[name] = value.clone();
            }
        }
        Ok(Person::from_claims(&claims, &self.settings.groups_claim))
    }

    fn scope(&self, metadata: &ProviderMetadata) -> String {
        let mut scopes: Vec<&str> = self
            .settings
            .scopes
            .iter()
            .flat_map(|it| it.split_whitespace())
            .collect();
        if scopes.is_empty() {
            scopes.extend(
                ["profile", "email", "groups"]
                    .into_iter()
                    .filter(|scope| metadata.lists("scopes_supported", scope)),
            );
        }
        scopes.retain(|scope| *scope != "openid");
        scopes.insert(0, "openid");
        scopes.join(" ")
    }

    async fn post(&self, name: &str, form: Vec<(&str, &str)>) -> Result<Value, OidcError> {
        let metadata = self.metadata(false).await?;
        let mut request = metadata.client.post(endpoint(&metadata.document, name)?);
        let (id, secret) = (
            &self.settings.client_id,
            self.settings
                .client_secret
                .as_ref()
                .map(|it| String::from_utf8_lossy(&it.0)),
        );
        let mut form = std::collections::BTreeMap::from_iter(form);
        let supports = |method| metadata.lists("token_endpoint_auth_methods_supported", method);
        match &secret {
            Some(secret) if supports("client_secret_basic") || !supports("client_secret_post") => {
                request = request.basic_auth(utf8_percent_encode(id, FORM), Some(utf8_percent_encode(secret, FORM)));
            }
            Some(secret) => form.extend([("client_id", &**id), ("client_secret", secret)]),
            None => form.extend([("client_id", &**id)]),
        }
        let (status, body) = self.send(request.form(&form)).await?;
        match body["error"].as_str() {
            None if status.is_success() => Ok(body),
            None => Err(Unavailable(format!("its {name} responded with {status}"))),
            Some(code @ ("authorization_pending" | "slow_down")) => Err(OidcError::Pending {
                slow_down: code == "slow_down",
            }),
            Some(code) => {
                let mut text = format!("{code} {}", body["error_description"].as_str().unwrap_or_default());
                if let Some(secret) = secret.filter(|it| !it.is_empty()) {
                    text = text.replace(&*secret, "[secret]");
                }
                Err(Rejected(
                    text.trim().replace(char::is_control, " ").chars().take(300).collect(),
                ))
            }
        }
    }

    async fn send(&self, request: RequestBuilder) -> Result<(StatusCode, Value), OidcError> {
        let _permit = self.permits.try_acquire().map_err(|_| busy())?;
        match fetch_json(request).await.map_err(Unavailable)? {
            (status, _) if status.is_server_error() => Err(Unavailable(format!("it responded with {status}"))),
            response => Ok(response),
        }
    }

    async fn metadata(&self, wants_refresh: bool) -> Result<Arc<ProviderMetadata>, OidcError> {
        let _permit = self.permits.try_acquire().map_err(|_| busy())?;
        let mut cache = self.cache.lock().await;
        if wants_refresh && cache.refreshed_at.is_none_or(|at| at.elapsed() >= KEY_REFRESH_INTERVAL) {
            *cache = MetadataCache {
                entry: None,
                refreshed_at: Some(Instant::now()),
            };
        }
        if let Some((result, _)) = cache.entry.as_ref().filter(|(_, expiry)| Instant::now() < *expiry) {
            return result.clone();
        }
        let result = self.discover().await.map(Arc::new);
        cache.entry = Some((
            result.clone(),
            Instant::now() + if result.is_ok() { CACHE_TTL } else { FAILURE_TTL },
        ));
        result
    }

    async fn discover(&self) -> Result<ProviderMetadata, OidcError> {
        let issuer = self.settings.issuer.trim_end_matches('/');
        let url = service_url(&format!("{issuer}/.well-known/openid-configuration")).map_err(Unavailable)?;
        let client = service_client(&url, self.settings.ca_file.as_deref(), TIMEOUT).map_err(Unavailable)?;
        let get = async |url: Url| match fetch_json(client.get(url.clone())).await {
            Ok((StatusCode::OK, body)) => Ok(body),
            Ok((status, _)) => Err(Unavailable(format!("{url}: {status}"))),
            Err(reason) => Err(Unavailable(format!("{url}: {reason}"))),
        };
        let document = get(url).await?;
        if document["issuer"].as_str().map(|it| it.trim_end_matches('/')) != Some(issuer) {
            return Err(Unavailable(format!(
                "its issuer is {:.200}, but oidc.issuer is {issuer:?}",
                document["issuer"].to_string()
            )));
        }
        let keys = id_token::signing_keys(&get(endpoint(&document, "jwks_uri")?).await?);
        Ok(ProviderMetadata { client, document, keys })
    }
}

impl ProviderMetadata {
    fn lists(&self, name: &str, value: &str) -> bool {
        self.document[name]
            .as_array()
            .is_some_and(|values| values.iter().any(|it| it == value))
    }
}

fn endpoint(document: &Value, name: &str) -> Result<Url, OidcError> {
    let text = document[name]
        .as_str()
        .ok_or_else(|| Rejected(format!("it has no {name}")))?;
    service_url(text).map_err(|reason| Unavailable(format!("its {name} {reason}")))
}

fn busy() -> OidcError {
    Unavailable("too many sign-ins are waiting for it".to_owned())
}
