//! POSTs records as JSON, signed as the Standard Webhooks specification says.

use std::error::Error as _;
use std::time::{Duration, SystemTime};

use actors::audit::digest;
use base64::engine::general_purpose::STANDARD;
use base64::Engine as _;
use hmac::{Hmac, Mac as _};
use node_base::destinations::{signing_key, Destination};
use node_base::{clock, https};
use reqwest::header::{CONTENT_TYPE, RETRY_AFTER};
use reqwest::redirect::Policy;
use reqwest::{Client, StatusCode, Url};
use sha2::Sha256;

use super::{away, Failure, Naming, ANSWER_DEADLINE};
use crate::batch::Batch;

const CONNECT_DEADLINE: Duration = Duration::from_secs(10);
/// Many servers close what was silent for five seconds, perhaps while the next request is on its way.
const IDLE: Duration = Duration::from_secs(4);

#[derive(Clone)]
pub struct Webhook {
    client: Client,
    url: Url,
    key: Option<Vec<u8>>,
    naming: Naming,
}

impl Webhook {
    /// # Errors
    /// Nobody's certificates are believed.
    pub fn new(url: Url, destination: &Destination, naming: Naming) -> Result<Self, String> {
        let builder = Client::builder()
            .user_agent(concat!("holdfast/", env!("CARGO_PKG_VERSION")))
            .no_proxy()
            .redirect(Policy::none())
            .connect_timeout(CONNECT_DEADLINE)
            .pool_idle_timeout(IDLE)
            .timeout(ANSWER_DEADLINE);
        let builder = match (url.scheme(), &destination.roots) {
            ("https", Some(roots)) => https::believing(builder, roots.clone())?,
            ("https", None) => https::believing(builder, https::roots(None)?)?,
            _ => builder,
        };
        let secret = destination.secret.as_ref();
        Ok(Self {
            client: builder.build().map_err(|error| error.to_string())?,
            url,
            key: secret.and_then(|secret| signing_key(&secret.0)),
            naming,
        })
    }

    /// # Errors
    /// Nothing of the batch was taken, as far as is known.
    pub async fn send(&self, batch: &mut Batch) -> Result<(), Failure> {
        self.post(&self.id(batch), body(batch)).await
    }

    /// `id`: the same whenever the same is sent again.
    ///
    /// # Errors
    /// It was not taken, as far as is known.
    pub async fn post(&self, id: &str, body: String) -> Result<(), Failure> {
        let at = clock::now().0 / 1_000;
        let mut request = self
            .client
            .post(self.url.clone())
            .header(CONTENT_TYPE, "application/json");
        request = request.header("webhook-id", id).header("webhook-timestamp", at);
        if let Some(key) = &self.key {
            request = request.header("webhook-signature", signature(key, id, at, &body));
        }
        let answer = request.body(body).send().await.map_err(|error| unanswered(&error))?;
        let retry_after = answer.headers().get(RETRY_AFTER).and_then(|value| value.to_str().ok());
        judge(
            answer.status(),
            retry_after.and_then(|text| delay(text, SystemTime::now())),
        )
    }

    /// The same for the same records of the same route, so that whoever gets them twice can tell.
    fn id(&self, batch: &Batch) -> String {
        let Naming {
            cluster,
            route,
            revision,
        } = &self.naming;
        let (tenant, topic, shard) = (batch.source.tenant.0, batch.source.topic.name(), batch.source.shard);
        let numbers = || batch.items.iter().map(|item| item.number);
        let (first, last) = (numbers().next().unwrap_or(0), numbers().next_back().unwrap_or(0));
        let mut what = format!("{cluster}/{tenant}/{route}/{revision}/{topic}/{shard}/{first}-{last}");
        // Records in this range that were delivered as probes are not in the body.
        what.extend(batch.taken.range(first..=last).map(|number| format!("!{number}")));
        format!("msg_{}", digest(what.as_bytes()))
    }
}

/// As `GET /api/v1/feeds/…` has them in `items`.
fn body(batch: &Batch) -> String {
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

/// Without the URL, which may be a secret.
fn unanswered(error: &reqwest::Error) -> Failure {
    let mut cause = error.source();
    while let Some(below) = cause.and_then(|cause| cause.source()) {
        cause = Some(below);
    }
    let why = match (error.is_timeout(), error.is_connect()) {
        (true, _) => return away("it does not answer in time"),
        (false, true) => "it cannot be reached",
        (false, false) => "it does not answer",
    };
    away(cause.map_or(why.to_owned(), |cause| format!("{why}: {cause}")))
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
fn judge(status: StatusCode, retry_after: Option<Duration>) -> Result<(), Failure> {
    if status.is_success() {
        return Ok(());
    }
    let reason = format!("it answers {status}");
    Err(match status.as_u16() {
        300..=399 => away(format!("{reason}, and redirects are not followed")),
        _ if retry_after.is_some() => Failure::Away(reason, retry_after),
        400 | 413 | 415 | 422 => Failure::Refused(reason),
        // A firewall rule, a conflict or an exception in the handler can depend on the record.
        403 | 409 | 500 => Failure::Lost(reason),
        _ => away(reason),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::batch::testing::batch;

    /// Values of the specification's own example.
    #[test]
    fn a_signature_is_what_the_standard_says() {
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
    fn a_body_has_records_as_the_api_tells_them() {
        let batch = batch(&[("pump", "21"), ("lamp", "\"a\"")]);
        let body: serde_json::Value = serde_json::from_str(&body(&batch)).expect("JSON");
        assert_eq!(body[0]["number"], 70);
        assert_eq!(body[0]["event"]["device"], "pump");
        assert_eq!(body[1]["event"]["body"], "a");
        assert_eq!(body.as_array().map(Vec::len), Some(2));
    }
}
