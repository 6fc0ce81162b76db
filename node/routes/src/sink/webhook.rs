//! POSTs records as JSON, signed according to the Standard Webhooks specification.

use std::error::Error as _;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use actors::audit::digest;
use base64::engine::general_purpose::STANDARD;
use base64::Engine as _;
use hmac::{Hmac, Mac as _};
use node_auth::https;
use node_base::clock;
use node_config::destinations::{signing_key, Destination, WebhookFormat};
use reqwest::header::{CONTENT_TYPE, RETRY_AFTER};
use reqwest::redirect::Policy;
use reqwest::{Client, Response, StatusCode, Url};
use serde_json::{json, Map, Value};
use sha2::Sha256;
use tokio::time::timeout;

use super::{unavailable_error, RouteIdentity, SinkError, RESPONSE_TIMEOUT};
use crate::batch::RouteBatch;
use crate::definition::truncate_error;

const CONNECT_DEADLINE: Duration = Duration::from_secs(10);
/// Many servers close connections after five idle seconds, which could race with the next request.
const POOL_IDLE_TIMEOUT: Duration = Duration::from_secs(4);
/// Size and time limits for reading an error response.
const ERROR_BODY_BYTES_MAX: usize = 16 * 1024;
const ERROR_BODY_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone)]
pub struct Webhook {
    /// A route's body template.
    pub(super) template: Option<Arc<str>>,
    destination: Arc<Destination>,
    client: Client,
    url: Url,
    key: Option<Vec<u8>>,
    identity: RouteIdentity,
}

impl Webhook {
    pub fn new(url: Url, destination: Arc<Destination>, identity: RouteIdentity) -> Result<Self, String> {
        let builder = Client::builder()
            .user_agent(concat!("holdfast/", env!("CARGO_PKG_VERSION")))
            .no_proxy()
            .redirect(Policy::none())
            .connect_timeout(CONNECT_DEADLINE)
            .pool_idle_timeout(POOL_IDLE_TIMEOUT)
            .timeout(RESPONSE_TIMEOUT);
        let builder = match (url.scheme(), &destination.roots) {
            ("https", Some(roots)) => https::with_trusted_roots(builder, roots.clone())?,
            ("https", None) => https::with_trusted_roots(builder, https::roots(None)?)?,
            _ => builder,
        };
        let is_signed = destination.format != Some(WebhookFormat::PagerDuty);
        let secret = destination.secret.as_ref().filter(|_| is_signed);
        let key = secret.and_then(|secret| signing_key(&secret.0));
        Ok(Self {
            template: None,
            destination,
            client: builder.build().map_err(|error| error.to_string())?,
            url,
            key,
            identity,
        })
    }

    pub fn format(&self) -> Option<WebhookFormat> {
        self.destination.format
    }

    /// # Errors
    /// A request failed. Records that were accepted before it are marked in the batch.
    pub async fn send(&self, batch: &mut RouteBatch) -> Result<(), SinkError> {
        let Some(template) = &self.template else {
            let numbers = || batch.items.iter().map(|item| item.number);
            let range = (numbers().next().unwrap_or(0), numbers().next_back().unwrap_or(0));
            return self.post(&self.id(batch, range), body(batch)).await;
        };
        let pending: Vec<_> = batch.pending().map(|item| (item.number, item.text.clone())).collect();
        for (number, text) in pending {
            let event: Value = serde_json::from_str(text.as_deref().unwrap_or("null")).unwrap_or_default();
            let body = node_templates::json::render(template, &json!({ "number": number, "event": event }));
            let body = body.map_err(SinkError::Rejected)?;
            self.post(&self.id(batch, (number, number)), body).await?;
            batch.acknowledged.insert(number);
        }
        Ok(())
    }

    /// PagerDuty expects its secret in the body. It is added after rendering, so no template can read it.
    fn with_routing_key(&self, body: String) -> Result<String, SinkError> {
        let (Some(WebhookFormat::PagerDuty), Some(key)) = (self.format(), &self.destination.secret) else {
            return Ok(body);
        };
        let mut event: Map<String, Value> = serde_json::from_str(&body)
            .map_err(|_| SinkError::Rejected("the body for PagerDuty must be a JSON object".to_owned()))?;
        event.insert("routing_key".to_owned(), json!(String::from_utf8_lossy(&key.0)));
        Ok(Value::Object(event).to_string())
    }

    /// The start of an error response, on one line and without secrets.
    async fn error_body(&self, mut response: Response) -> String {
        let mut bytes = Vec::new();
        let read = async {
            while let Ok(Some(chunk)) = response.chunk().await {
                bytes.extend_from_slice(&chunk);
                if bytes.len() >= ERROR_BODY_BYTES_MAX {
                    break;
                }
            }
        };
        // The status is useful without the body.
        let _ = timeout(ERROR_BODY_TIMEOUT, read).await;
        let text = self.destination.redact(&String::from_utf8_lossy(&bytes));
        truncate_error(text.split_whitespace().collect::<Vec<_>>().join(" "))
    }

    /// `id` is the same for every retry of the same content.
    pub async fn post(&self, id: &str, body: String) -> Result<(), SinkError> {
        let (at, body) = (clock::now().0 / 1_000, self.with_routing_key(body)?);
        let mut request = self
            .client
            .post(self.url.clone())
            .header(CONTENT_TYPE, "application/json")
            .headers(self.destination.headers.clone());
        request = request.header("webhook-id", id).header("webhook-timestamp", at);
        if let Some(key) = &self.key {
            request = request.header("webhook-signature", signature(key, id, at, &body));
        }
        let response = request.body(body).send().await.map_err(|error| request_error(&error))?;
        let status = response.status();
        if status.is_success() {
            return Ok(());
        }
        let retry_after = response
            .headers()
            .get(RETRY_AFTER)
            .and_then(|value| value.to_str().ok());
        let retry_after = retry_after.and_then(|text| delay(text, SystemTime::now()));
        Err(classify(status, retry_after, &self.error_body(response).await))
    }

    /// A stable ID for the same records of the same route, so that receivers can deduplicate.
    fn id(&self, batch: &RouteBatch, (first, last): (u64, u64)) -> String {
        let RouteIdentity {
            cluster,
            route,
            revision,
        } = &self.identity;
        let (tenant, topic, shard) = (batch.source.tenant.0, batch.source.topic.name(), batch.source.shard);
        let mut key = format!("{cluster}/{tenant}/{route}/{revision}/{topic}/{shard}/{first}-{last}");
        // Records in this range that were delivered as probes are not in the body.
        key.extend(
            batch
                .acknowledged
                .range(first..=last)
                .map(|number| format!("!{number}")),
        );
        format!("msg_{}", digest(key.as_bytes()))
    }
}

/// The records in the format of `items` in `GET /api/v1/feeds/…`.
fn body(batch: &RouteBatch) -> String {
    let mut body = String::from("[");
    for item in &batch.items {
        if body.len() > 1 {
            body.push(',');
        }
        let event = item.text.as_deref().unwrap_or("null");
        body.push_str(&format!("{{\"number\":{},\"event\":{event}}}", item.number));
    }
    body.push(']');
    body
}

fn signature(key: &[u8], id: &str, at: u64, body: &str) -> String {
    let mut mac = Hmac::<Sha256>::new_from_slice(key).expect("HMAC takes keys of any length");
    mac.update(format!("{id}.{at}.").as_bytes());
    mac.update(body.as_bytes());
    format!("v1,{}", STANDARD.encode(mac.finalize().into_bytes()))
}

/// Describes a request error without the URL, which may be a secret.
fn request_error(error: &reqwest::Error) -> SinkError {
    let mut cause = error.source();
    while let Some(inner) = cause.and_then(|cause| cause.source()) {
        cause = Some(inner);
    }
    let reason = match (error.is_timeout(), error.is_connect()) {
        (true, _) => return unavailable_error("the request timed out"),
        (false, true) => "failed to connect",
        (false, false) => "the request failed",
    };
    unavailable_error(cause.map_or(reason.to_owned(), |cause| format!("{reason}: {cause}")))
}

/// The value of `Retry-After`: seconds or an HTTP date.
fn delay(text: &str, now: SystemTime) -> Option<Duration> {
    let date = || {
        Some(
            httpdate::parse_http_date(text)
                .ok()?
                .duration_since(now)
                .unwrap_or_default(),
        )
    };
    text.parse().map(Duration::from_secs).ok().or_else(date)
}

/// Classifies a response by whether a record can be its cause.
fn classify(status: StatusCode, retry_after: Option<Duration>, body: &str) -> SinkError {
    let reason = match body {
        "" => format!("the server returned {status}"),
        body => format!("the server returned {status}: {body}"),
    };
    match status.as_u16() {
        300..=399 => unavailable_error(format!("the server returned {status}, and redirects are not followed")),
        _ if retry_after.is_some() => SinkError::Unavailable(reason, retry_after),
        400 | 413 | 415 | 422 => SinkError::Rejected(reason),
        // A firewall rule, a conflict or an exception in the handler can depend on the record.
        403 | 409 | 500 => SinkError::Ambiguous(reason),
        _ => unavailable_error(reason),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::batch::testing::batch;

    /// Uses the example values of the specification.
    #[test]
    fn signature_matches_the_specification() {
        let key = signing_key(b"whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw").expect("base64");
        let body = r#"{"test": 2432232314}"#;
        assert_eq!(
            signature(&key, "msg_p5jXN8AQM9LWM0D4loKWxJek", 1_614_265_330, body),
            "v1,g0hM9SsE+OTPJTGt/tmIKtSyZlE3uFJELVlNIOLJ1OE="
        );
    }

    #[test]
    fn retry_after_is_seconds_or_a_date() {
        let now = httpdate::parse_http_date("Sun, 06 Nov 1994 08:49:00 GMT").unwrap();
        for (text, secs) in [
            ("120", Some(120)),
            ("Sun, 06 Nov 1994 08:49:37 GMT", Some(37)),
            ("Sun, 06 Nov 1994 08:00:00 GMT", Some(0)),
            ("soon", None),
        ] {
            assert_eq!(delay(text, now), secs.map(Duration::from_secs), "{text}");
        }
    }

    #[test]
    fn body_uses_the_api_record_format() {
        let batch = batch(&[("pump", "21"), ("lamp", "\"a\"")]);
        let body: serde_json::Value = serde_json::from_str(&body(&batch)).expect("JSON");
        assert_eq!(body[0]["number"], 70);
        assert_eq!(body[0]["event"]["device"], "pump");
        assert_eq!(body[1]["event"]["body"], "a");
        assert_eq!(body.as_array().map(Vec::len), Some(2));
    }
}
