//! The CLI's own HTTP client: asks the nodes of a cluster in turn until one answers.
//!
//! Only a request that certainly did nothing (no connection) or changes nothing (GET) goes to the
//! next node; anything else might be done twice.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use actors::wire::text::{is_in_quotes, token_fault};
use bytes::Bytes;
use node_base::https;
use node_base::view::TENANT_HEADER;
use reqwest::header::{HeaderMap, HeaderName, HeaderValue, ETAG};
use reqwest::{ClientBuilder, Method};
use serde_json::Value;

use super::failure::{Exit, Failure};
use super::numbers;

/// Time for one request, to be longer than the node's own deadline.
const REQUEST_DEADLINE: Duration = Duration::from_secs(15);
/// Time for a large body: whoever is too slow for it is cut off by the node.
const UPLOAD_DEADLINE: Duration = Duration::from_secs(12 * 3600);
const CONNECT_DEADLINE: Duration = Duration::from_secs(2);
const UNAUTHORIZED: u16 = 401;

const NOBODY: &str = "see what runs with `holdfast cluster status`, start it with `holdfast cluster up` (or `systemctl status holdfast`), \
                      and check the address given with --url";
const NO_TLS: &str = "name the file with the roots that vouch for it with --ca or HOLDFAST_CA (of a local cluster \
                      DIR/ca/ca.pem), and dial a name or an address that its certificate has";
const NOT_HTTP: &str =
    "name the address of a node's HTTP API: listen.http, on a local cluster base port + 1 (MQTT is base port + 0)";

pub struct Client {
    http: reqwest::Client,
    bases: Vec<Base>,
    /// Tried one after the other, while they are refused.
    tokens: Vec<String>,
    /// Whose devices are meant.
    tenant: Option<String>,
    deadline: Duration,
}

/// A node that may be asked.
#[derive(Clone)]
pub struct Base {
    /// `http://host:port`, without a slash at the end.
    pub url: String,
    /// Says why whoever is there must not be asked, if so; looked at before each request.
    pub refuses: Option<Refuses>,
}

pub type Refuses = Arc<dyn Fn() -> Option<String> + Send + Sync>;

impl Base {
    fn refusal(&self) -> Option<String> {
        self.refuses.as_ref().and_then(|refuses| refuses())
    }
}

pub struct Answer {
    pub status: u16,
    pub etag: Option<String>,
    pub receipt: Option<String>,
    /// `Null` when there was no body.
    pub body: Value,
}

impl Answer {
    /// Whether it is the problem of that name.
    pub fn is(&self, name: &str) -> bool {
        let kind = self.body.get("type").and_then(Value::as_str);
        kind.is_some_and(|kind| kind.rsplit(':').next() == Some(name))
    }
}

/// What is asked; `headers` are names and values.
#[derive(Clone, Default)]
pub struct Request<'a> {
    pub path: &'a str,
    pub headers: Vec<(&'static str, String)>,
    pub body: Option<(&'static str, Value)>,
}

impl Client {
    /// # Errors
    /// The token cannot be sent, or the client cannot be made.
    pub fn new(bases: Vec<String>, token: &str) -> Result<Self, Failure> {
        Self::trusting(bases, token, None)
    }

    /// As [`Self::new`]; over HTTPS the roots in `ca` are believed, or else those of this machine.
    ///
    /// # Errors
    /// As [`Self::new`], or there are no roots.
    pub fn trusting(bases: Vec<String>, token: &str, ca: Option<&Path>) -> Result<Self, Failure> {
        check_token(token)?;
        let http = build(builder(), &bases, ca)?;
        let base = |url: String| Base {
            url: url.trim_end_matches('/').to_owned(),
            refuses: None,
        };
        Ok(Self::with(http, bases.into_iter().map(base).collect(), token))
    }

    /// For nodes of this machine, by plain HTTP.
    ///
    /// # Errors
    /// The client cannot be made.
    pub fn of(bases: Vec<Base>, token: &str) -> Result<Self, Failure> {
        check_token(token)?;
        Ok(Self::with(build(builder(), &[], None)?, bases, token))
    }

    fn with(http: reqwest::Client, bases: Vec<Base>, token: &str) -> Self {
        Self {
            http,
            bases,
            tokens: vec![token.to_owned()],
            tenant: None,
            deadline: REQUEST_DEADLINE,
        }
    }

    /// Where the first token is refused, this one is tried.
    #[must_use]
    pub fn or_token(mut self, token: Option<String>) -> Self {
        self.tokens.extend(token);
        self
    }

    /// Names the tenant with every request.
    #[must_use]
    pub fn for_tenant(self, tenant: Option<String>) -> Self {
        Self { tenant, ..self }
    }

    fn named(&self, request: reqwest::RequestBuilder) -> reqwest::RequestBuilder {
        match &self.tenant {
            Some(name) => request.header(TENANT_HEADER, name),
            None => request,
        }
    }

    /// For requests whose answer may take longer than usual.
    #[must_use]
    pub fn with_deadline(self, deadline: Duration) -> Self {
        Self { deadline, ..self }
    }

    /// Nodes it may ask.
    pub fn bases(&self) -> &[Base] {
        &self.bases
    }

    /// Opens a feed at the node `base`: server-sent events without an end, after `last_id`.
    ///
    /// # Errors
    /// `Unavailable` when another node may do better, or this one later.
    pub async fn open(&self, base: usize, path: &str, last_id: Option<&str>) -> Result<reqwest::Response, Failure> {
        let node = &self.bases[base];
        let base = &node.url;
        let silent = |why: String| Failure::new(Exit::Unavailable, format!("{base} does not answer")).because(why);
        if let Some(why) = node.refusal() {
            return Err(silent(why));
        }
        let mut tokens = self.tokens.iter();
        let (response, status) = loop {
            let token = tokens.next().map_or("", String::as_str);
            let mut request = self
                .http
                .get(format!("{base}{path}"))
                .bearer_auth(token)
                .header("accept", "text/event-stream");
            if let Some(id) = last_id {
                request = request.header("last-event-id", id);
            }
            let response = self.named(request).send().await;
            let response = response.map_err(|error| silent(innermost(&error)))?;
            let status = response.status().as_u16();
            if status != UNAUTHORIZED || tokens.len() == 0 {
                break (response, status);
            }
        };
        if status == 200 {
            return Ok(response);
        }
        let body = serde_json::from_str(&response.text().await.unwrap_or_default()).unwrap_or(Value::Null);
        let answer = Answer {
            status,
            etag: None,
            receipt: None,
            body,
        };
        match judge(answer, &Method::GET, path) {
            Ok(_) => Err(Failure::new(
                Exit::Internal,
                format!("{base} answered with {status} instead of a feed"),
            )),
            Err(failure) => Err(failure),
        }
    }

    /// # Errors
    /// Nobody answered, or the answer was no success; the text says which.
    pub async fn get(&self, path: &str) -> Result<Answer, Failure> {
        let request = Request {
            path,
            ..Request::default()
        };
        self.send(Method::GET, request).await
    }

    /// # Errors
    /// As [`Self::get`]; says so when the outcome is unknown.
    pub async fn send(&self, method: Method, request: Request<'_>) -> Result<Answer, Failure> {
        let path = request.path;
        let answer = self.ask(&method, request).await?;
        let is_unknown = answer.status == 401;
        judge(answer, &method, path).map_err(|failure| {
            match is_unknown && self.tokens.iter().any(|token| is_in_quotes(token)) {
                true => {
                    let why = format!(
                        "{}\nthe token that was sent begins and ends with a quotation mark",
                        failure.why
                    );
                    failure
                        .because(why)
                        .advise("leave the quotation marks out of --token or HOLDFAST_TOKEN")
                }
                false => failure,
            }
        })
    }

    /// Posts a body of any size, which is opened anew for each attempt.
    ///
    /// # Errors
    /// As [`Self::send`].
    pub async fn upload<B>(&self, path: &str, open: impl Fn() -> Result<B, Failure>) -> Result<Answer, Failure>
    where
        B: http_body::Body<Data = Bytes, Error = std::io::Error> + Send + Sync + 'static,
    {
        let mut silent = Vec::new();
        for node in &self.bases {
            let base = &node.url;
            if let Some(why) = node.refusal() {
                silent.push(format!("{base}: {why}"));
                continue;
            }
            let mut tokens = self.tokens.iter();
            loop {
                let token = tokens.next().map_or("", String::as_str);
                let request = self.http.post(format!("{base}{path}")).timeout(UPLOAD_DEADLINE);
                let request = request.bearer_auth(token).body(reqwest::Body::wrap(open()?));
                match self.named(request).send().await {
                    Ok(response) if response.status().as_u16() == UNAUTHORIZED && tokens.len() > 0 => {}
                    Ok(response) => {
                        let answer = read(response).await;
                        let answer = answer.map_err(|error| unknown(&Method::POST, path, &innermost(&error)))?;
                        return judge(answer, &Method::POST, path);
                    }
                    Err(error) if error.is_connect() => {
                        silent.push(format!("{base}: {}", meaning(&error)));
                        break;
                    }
                    Err(error) => return Err(unknown(&Method::POST, path, &innermost(&error))),
                }
            }
        }
        Err(Failure::new(Exit::Unavailable, "no node answers")
            .because(silent.join("\n"))
            .advise(NOBODY))
    }

    /// As [`Self::send`], for whoever judges the answer himself.
    ///
    /// # Errors
    /// Nobody answered.
    pub async fn ask(&self, method: &Method, request: Request<'_>) -> Result<Answer, Failure> {
        let mut silent = Vec::new();
        let mut advice = NOBODY;
        for node in &self.bases {
            let base = &node.url;
            if let Some(why) = node.refusal() {
                silent.push(format!("{base}: {why}"));
                continue;
            }
            let url = format!("{base}{}", request.path);
            match self.attempt(method, &url, &request).await {
                Ok(answer) => return Ok(answer),
                Err(error) if error.is_connect() || *method == Method::GET => {
                    if https::broke_off(&error) {
                        advice = NO_TLS;
                    } else if !error.is_connect() && !error.is_timeout() {
                        advice = NOT_HTTP;
                    }
                    silent.push(format!("{base}: {}", meaning(&error)));
                }
                Err(error) => return Err(unknown(method, request.path, &innermost(&error))),
            }
        }
        Err(Failure::new(Exit::Unavailable, "no node answers")
            .because(silent.join("\n"))
            .advise(advice))
    }

    async fn attempt(&self, method: &Method, url: &str, request: &Request<'_>) -> Result<Answer, reqwest::Error> {
        let mut tokens = self.tokens.iter();
        loop {
            let token = tokens.next().map_or("", String::as_str);
            let answer = self.attempt_as(token, method, url, request).await?;
            // Nothing was done.
            if answer.status != UNAUTHORIZED || tokens.len() == 0 {
                return Ok(answer);
            }
        }
    }

    async fn attempt_as(
        &self,
        token: &str,
        method: &Method,
        url: &str,
        request: &Request<'_>,
    ) -> Result<Answer, reqwest::Error> {
        let mut builder = self
            .http
            .request(method.clone(), url)
            .timeout(self.deadline)
            .bearer_auth(token)
            .headers(headers(request));
        if let Some((content_type, body)) = &request.body {
            builder = builder.header("content-type", *content_type).body(body.to_string());
        }
        read(self.named(builder).send().await?).await
    }
}

async fn read(response: reqwest::Response) -> Result<Answer, reqwest::Error> {
    let status = response.status().as_u16();
    let header = |name: &str| {
        response
            .headers()
            .get(name)
            .and_then(|v| v.to_str().ok())
            .map(str::to_owned)
    };
    let (etag, receipt) = (header(ETAG.as_str()), header("x-holdfast-receipt"));
    let text = response.text().await?;
    let body = match serde_json::from_str(&numbers::kept(&text)) {
        Ok(value) => value,
        Err(_) if text.is_empty() => Value::Null,
        Err(_) => Value::String(text),
    };
    Ok(Answer {
        status,
        etag,
        receipt,
        body,
    })
}

fn check_token(token: &str) -> Result<(), Failure> {
    match token_fault(token) {
        None => Ok(()),
        Some(why) => Err(Failure::new(Exit::BadInput, "the token cannot be sent")
            .because(format!("it {why}"))
            .advise("copy it again, whole and alone; it comes from --token, HOLDFAST_TOKEN or cluster.json")),
    }
}

fn builder() -> ClientBuilder {
    reqwest::Client::builder().no_proxy().connect_timeout(CONNECT_DEADLINE)
}

pub fn is_https(url: &str) -> bool {
    reqwest::Url::parse(url).is_ok_and(|url| url.scheme() == "https")
}

/// A client for these addresses; see [`Client::trusting`].
///
/// # Errors
/// One of them is HTTPS, and there are no roots.
pub fn build(builder: ClientBuilder, bases: &[String], ca: Option<&Path>) -> Result<reqwest::Client, Failure> {
    let builder = match bases.iter().any(|base| is_https(base)) {
        true => https::roots(ca)
            .and_then(|roots| https::believing(builder, roots))
            .map_err(|why| {
                Failure::new(Exit::BadInput, "no trusted root certificates for HTTPS")
                    .because(why)
                    .advise("name the file with the root certificates: --ca or HOLDFAST_CA")
            })?,
        false => builder,
    };
    let built = builder.build();
    built.map_err(|error| Failure::new(Exit::Internal, "no HTTP client").because(error))
}

fn headers(request: &Request<'_>) -> HeaderMap {
    let pairs = request
        .headers
        .iter()
        .filter_map(|(name, value)| Some((HeaderName::try_from(*name).ok()?, HeaderValue::try_from(value).ok()?)));
    pairs.collect()
}

/// Turns a problem document into a failure.
///
/// # Errors
/// The answer is no success.
pub fn judge(answer: Answer, method: &Method, path: &str) -> Result<Answer, Failure> {
    if (200..300).contains(&answer.status) {
        return Ok(answer);
    }
    let text = |key: &str| {
        answer
            .body
            .get(key)
            .and_then(Value::as_str)
            .unwrap_or_default()
            .to_owned()
    };
    let (title, detail) = (text("title"), text("detail"));
    let why = match (title.is_empty(), detail.is_empty()) {
        (true, true) => answer.body.to_string(),
        (_, true) => title,
        (true, false) => detail,
        (false, false) => format!("{title}: {detail}"),
    };
    let (exit, advice) = match answer.status {
        404 if answer.is("not-connected") || answer.is("not-subscribed") => (
            Exit::Unavailable,
            "nothing was sent; try again when the device is connected and listens",
        ),
        504 if answer.is("not-delivered") => (Exit::Unavailable, "nothing was sent; calling again is safe"),
        502 => (Exit::BadInput, "correct what the device answers"),
        403 if answer.is("forbidden") => (
            Exit::BadInput,
            "ask with a token that has it: an owner makes one with `holdfast token create`",
        ),
        401 | 403 => (
            Exit::BadInput,
            "give a token of this cluster with --token, HOLDFAST_TOKEN or --dir",
        ),
        404 if answer.is("tenant-not-found") => (
            Exit::BadInput,
            "check the name, --tenant and HOLDFAST_TENANT; `holdfast tenant list`, without them, shows the tenants",
        ),
        404 if path.starts_with("/api/v1/tokens") => {
            (Exit::BadInput, "check the id; `holdfast token list` shows the tokens")
        }
        404 if path.starts_with("/api/v1/enrollments") => (
            Exit::BadInput,
            "check the id; `holdfast enrollment list` shows the groups",
        ),
        412 if path.starts_with("/api/v1/enrollments") => (
            Exit::BadInput,
            "there is a group of this id already: `holdfast enrollment get` shows it",
        ),
        404 if path.starts_with("/api/v1/routes") => (Exit::BadInput, "check the name of the route and the id"),
        404 if path.starts_with("/api/v1/groups") => {
            (Exit::BadInput, "check the name; `holdfast group list` shows the groups")
        }
        404 if path.starts_with("/api/v1/jobs") && answer.is("artifact-not-found") => {
            (Exit::BadInput, "upload the image with `holdfast artifact add`")
        }
        404 if path.starts_with("/api/v1/jobs") => (Exit::BadInput, "check the id; `holdfast job list` shows the jobs"),
        404 if path.starts_with("/api/v1/configurations") => (
            Exit::BadInput,
            "check the id; `holdfast configuration list` shows what there is",
        ),
        404 if path.starts_with("/api/v1/cluster/") => (
            Exit::BadInput,
            "check the id; `holdfast cluster status` shows the nodes, `cluster token list` the tokens",
        ),
        404 => (
            Exit::BadInput,
            "check the name; `holdfast device list` shows what there is",
        ),
        409 if text("type").ends_with(":cluster-conflict") => (Exit::BadInput, "nothing was changed"),
        409 if answer.is("managed") => (
            Exit::BadInput,
            "`holdfast configuration explain DEVICE` shows what holds it: change that configuration",
        ),
        409 if path.starts_with("/api/v1/jobs") => (Exit::BadInput, "`holdfast job show` tells how the job stands"),
        409 | 412 => (
            Exit::BadInput,
            "somebody changed it meanwhile: read it again, then decide",
        ),
        429 if answer.is("quota-exceeded") => (
            Exit::Unavailable,
            "make room, or have whoever runs the cluster raise the quota: `holdfast tenant show` tells it",
        ),
        503 if answer.is("depot-unavailable") => {
            (Exit::Unavailable, "repeat the command when the backup store answers")
        }
        429 | 503 => (Exit::Unavailable, "nothing was done; try again in a moment"),
        504 => return Err(unknown(method, path, &why)),
        400..=499 => (Exit::BadInput, "correct what the answer names"),
        _ => (Exit::Internal, "look into the log of the node"),
    };
    let what = format!("{method} {path} was answered with {}", answer.status);
    Err(Failure::new(exit, what).because(why).advise(advice))
}

fn unknown(method: &Method, path: &str, why: &str) -> Failure {
    Failure::new(Exit::Unavailable, format!("the outcome of {method} {path} is unknown"))
        .because(why)
        .advise("it may have been done: read it back before trying again")
}

/// What went wrong with a request, in words.
fn meaning(error: &reqwest::Error) -> String {
    let reason = innermost(error);
    if error.is_timeout() {
        return format!("no answer in time ({reason}); the node is paused, overloaded or cut off");
    }
    if https::broke_off(error) {
        return format!("{reason}; something answers there, and no TLS came about with it");
    }
    if error.is_connect() {
        return format!("{reason}; nothing listens there");
    }
    format!("{reason}; something answers there, but not the HTTP API")
}

/// The innermost reason; reqwest's own text only repeats the URL.
pub fn innermost(error: &reqwest::Error) -> String {
    let mut source: &dyn std::error::Error = error;
    while let Some(inner) = source.source() {
        source = inner;
    }
    source.to_string()
}
