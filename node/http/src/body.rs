//! Reads request bodies with a size limit and a timeout, and parses them as JSON with specific errors.

use std::borrow::Cow;
use std::future::Future;
use std::pin::Pin;

use actix_web::dev::Payload;
use actix_web::http::header::{CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_TYPE};
use actix_web::web::{self, Bytes, BytesMut};
use actix_web::{FromRequest, HttpRequest};
use actors::wire::text;
use futures::StreamExt as _;
use serde::de::{DeserializeOwned, IgnoredAny};

use super::context::HttpAppState;
use super::problem::{HttpProblem, ProblemKind};

pub const JSON: &str = "application/json";
pub const MERGE_PATCH: &str = "application/merge-patch+json";

/// A complete request body of at most `HttpConfig::body_bytes_max` bytes.
pub struct HttpRequestBody {
    pub bytes: Bytes,
    /// The `Content-Type` header, verbatim.
    pub content_type: Option<String>,
}

impl FromRequest for HttpRequestBody {
    type Error = HttpProblem;
    type Future = Pin<Box<dyn Future<Output = Result<Self, HttpProblem>>>>;

    fn from_request(request: &HttpRequest, payload: &mut Payload) -> Self::Future {
        let request = request.clone();
        let payload = payload.take();
        Box::pin(async move { read(&request, payload, BodyLimit::configured(app(&request))).await })
    }
}

#[derive(Clone, Copy)]
pub struct BodyLimit {
    pub bytes: usize,
    /// The setting or documented limit that the value comes from.
    pub origin: &'static str,
}

impl BodyLimit {
    pub fn configured(app: &HttpAppState) -> Self {
        Self {
            bytes: app.live.body_bytes_max(),
            origin: "limits.http_body_bytes_max",
        }
    }

    pub fn exceeded(self) -> HttpProblem {
        let Self { bytes, origin } = self;
        let detail = format!("the body is larger than {bytes} bytes ({origin}); nothing was done");
        HttpProblem::new(ProblemKind::TooLarge, detail).with("max_bytes", bytes as u64)
    }
}

fn app(request: &HttpRequest) -> &HttpAppState {
    request
        .app_data::<web::Data<HttpAppState>>()
        .expect("the server registers the app state")
}

pub fn content_length(request: &HttpRequest) -> Option<u64> {
    request.headers().get(CONTENT_LENGTH)?.to_str().ok()?.parse().ok()
}

pub async fn read(
    request: &HttpRequest,
    mut payload: Payload,
    limit: BodyLimit,
) -> Result<HttpRequestBody, HttpProblem> {
    let (app, max) = (app(request), limit.bytes);
    let header = |name| request.headers().get(name).map(|v| v.to_str().map(str::to_owned));
    let content_type = header(&CONTENT_TYPE)
        .transpose()
        .map_err(|_| HttpProblem::new(ProblemKind::BadHeader, "Content-Type contains non-ASCII bytes"))?;
    if request.headers().get(CONTENT_ENCODING).is_some_and(|v| v != "identity") {
        return Err(HttpProblem::new(
            ProblemKind::UnsupportedMediaType,
            "compressed bodies are not supported; send the body without Content-Encoding",
        ));
    }
    if content_length(request).is_some_and(|n| n > max as u64) {
        return Err(limit.exceeded());
    }
    let collect = async {
        let mut bytes = BytesMut::new();
        while let Some(chunk) = payload.next().await {
            let chunk = chunk.map_err(|e| {
                HttpProblem::new(ProblemKind::BadRequest, format!("failed to read the request body: {e}"))
            })?;
            if bytes.len() + chunk.len() > max {
                return Err(limit.exceeded());
            }
            bytes.extend_from_slice(&chunk);
        }
        Ok(bytes.freeze())
    };
    let bytes = tokio::time::timeout(app.config.request_timeout, collect)
        .await
        .map_err(|_| {
            HttpProblem::new(
                ProblemKind::RequestTimeout,
                format!(
                    "the body did not arrive within {:?}; nothing was done",
                    app.config.request_timeout
                ),
            )
        })??;
    Ok(HttpRequestBody { bytes, content_type })
}

impl HttpRequestBody {
    /// Parses the body as `T`. Its content type must be one of `types` or absent.
    pub fn json<T: DeserializeOwned>(&self, types: &[&str]) -> Result<T, HttpProblem> {
        self.expect_type(types)?;
        serde_json::from_slice(&self.without_bom()).map_err(|e| bad_json(&e))
    }

    /// Like [`Self::json`], but requires a JSON object, because serde would also accept an array for a struct.
    pub fn object<T: DeserializeOwned>(&self, types: &[&str]) -> Result<T, HttpProblem> {
        if self.without_bom().trim_ascii_start().first() != Some(&b'{') {
            self.json::<IgnoredAny>(types)?;
            return Err(HttpProblem::new(
                ProblemKind::InvalidBody,
                "the body must be a JSON object; see /openapi.json for the schema",
            ));
        }
        self.json(types)
    }

    /// As [`Self::object`], for a type that holds numbers in 64 bits.
    pub fn exact_object<T: DeserializeOwned>(&self, types: &[&str]) -> Result<T, HttpProblem> {
        let object = self.object(types)?;
        let checked = node_api::json_numbers::check(&String::from_utf8_lossy(&self.without_bom()));
        checked.map_err(|detail| HttpProblem::new(ProblemKind::InvalidBody, detail))?;
        Ok(object)
    }

    /// Returns the body as UTF-8 without a byte order mark, which Windows tools add to saved files.
    pub fn without_bom(&self) -> Cow<'_, [u8]> {
        match &*self.bytes {
            [0xef, 0xbb, 0xbf, rest @ ..] => Cow::Borrowed(rest),
            [0xff, 0xfe, ..] | [0xfe, 0xff, ..] => match text::decode(&self.bytes) {
                Ok(text) => Cow::Owned(text.into_bytes()),
                Err(_) => Cow::Borrowed(&self.bytes),
            },
            bytes => Cow::Borrowed(bytes),
        }
    }

    fn expect_type(&self, types: &[&str]) -> Result<(), HttpProblem> {
        let Some(given) = &self.content_type else {
            return Ok(());
        };
        let essence = given.split(';').next().unwrap_or_default().trim();
        if types.iter().any(|t| t.eq_ignore_ascii_case(essence)) {
            return Ok(());
        }
        Err(HttpProblem::new(
            ProblemKind::UnsupportedMediaType,
            format!(
                "unsupported Content-Type {given}; send the body as {}",
                types.join(" or ")
            ),
        ))
    }
}

fn bad_json(error: &serde_json::Error) -> HttpProblem {
    let text = error.to_string();
    if text.starts_with("recursion limit exceeded") {
        return HttpProblem::new(ProblemKind::TooDeep, format!("{text}; flatten the document"));
    }
    if error.is_data() {
        if text.starts_with("unknown field") {
            let field = text.split('`').nth(1).unwrap_or_default().to_owned();
            return HttpProblem::new(ProblemKind::UnknownField, format!("{text}; remove it")).with("field", field);
        }
        return HttpProblem::new(
            ProblemKind::InvalidBody,
            format!("{text}; see /openapi.json for the schema"),
        );
    }
    HttpProblem::new(ProblemKind::MalformedJson, format!("{text}; send one JSON document"))
}
