//! The HTTP client of a probe or an expected alert: TLS, credentials, a timeout and a limit on the response size.

use std::path::{Path, PathBuf};
use std::time::Duration;

use actor_types::wire::text::trim_token;
use reqwest::header::{HeaderMap, HeaderName, HeaderValue};
use reqwest::{Certificate, ClientBuilder, Identity, Method, RequestBuilder, Url};
use simulator::scenario::{text, HumanDuration};

use super::model::ProbeEndpointSpec;
use super::KeyProblem;
use crate::command::excerpt;

const RESPONSE_BYTES_MAX: usize = 8 << 20;
const FILE_BYTES_MAX: u64 = 4 << 20;
/// System CA bundle paths of Debian, Red Hat, SUSE and Alpine.
const SYSTEM_CA_BUNDLES: [&str; 4] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/ssl/cert.pem",
];

pub struct ProbeEndpoint {
    client: reqwest::Client,
    runtime: tokio::runtime::Runtime,
    url: Url,
    spec: ProbeEndpointSpec,
    dir: PathBuf,
    timeout: HumanDuration,
}

pub struct ProbeResponse {
    pub status: u16,
    pub body: Vec<u8>,
}

impl ProbeEndpoint {
    /// # Errors
    /// Fails if a setting, file or environment variable is unusable. Does not contact the server.
    pub fn new(spec: &ProbeEndpointSpec, dir: &Path, timeout: HumanDuration) -> Result<Self, KeyProblem> {
        let url = parse_url(&spec.url).map_err(at("url"))?;
        // A redirect to a login page is not a healthy answer. Each sample opens its own connection.
        let mut builder = reqwest::Client::builder()
            .no_proxy()
            .redirect(reqwest::redirect::Policy::none())
            .pool_max_idle_per_host(0)
            .default_headers(headers(spec)?);
        if url.scheme() == "https" {
            builder = with_tls(builder, spec, dir)?;
        }
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .max_blocking_threads(2)
            .build();
        let endpoint = Self {
            client: builder.build().map_err(root_cause).map_err(at("url"))?,
            runtime: runtime.map_err(at("url"))?,
            url,
            spec: spec.clone(),
            dir: dir.to_owned(),
            timeout,
        };
        drop(endpoint.authorize(endpoint.request(Method::GET, ""))?);
        Ok(endpoint)
    }

    /// Starts a request for `path` below the endpoint's URL.
    pub fn request(&self, method: Method, path: &str) -> RequestBuilder {
        let mut url = self.url.clone();
        if !url.path().ends_with(path) {
            url.set_path(&format!("{}{path}", self.url.path().trim_end_matches('/')));
        }
        self.client.request(method, url)
    }

    /// # Errors
    /// Fails if no complete response arrives in time. The reason omits the URL, which can contain a secret.
    pub fn send(&self, request: RequestBuilder, is_cancelled: &dyn Fn() -> bool) -> Result<ProbeResponse, String> {
        let request = self.authorize(request).map_err(|(_, reason)| reason)?;
        let cancellation = async {
            while !is_cancelled() {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        };
        self.runtime.block_on(async {
            tokio::select! {
                response = receive(request) => response,
                () = tokio::time::sleep(self.timeout.0) => Err(format!("no response within {}", self.timeout)),
                () = cancellation => Err("the request was cancelled".into()),
            }
        })
    }

    /// Reads the secret for each request, because a token file can be rotated during a drill.
    fn authorize(&self, request: RequestBuilder) -> Result<RequestBuilder, KeyProblem> {
        let spec = &self.spec;
        let token = self.secret("token", spec.token_env.as_deref(), spec.token_file.as_deref())?;
        let password = self.secret("password", spec.password_env.as_deref(), spec.password_file.as_deref())?;
        match (token, &spec.username, password) {
            (None, None, None) => Ok(request),
            (Some(token), None, None) => Ok(request.bearer_auth(trim_token(&token))),
            (None, Some(username), Some(password)) => Ok(request.basic_auth(username, Some(password))),
            _ => Err(at("username")("set either a token, or a username and a password")),
        }
    }

    fn secret(&self, name: &str, variable: Option<&str>, file: Option<&Path>) -> Result<Option<String>, KeyProblem> {
        let (suffix, value) = match (variable, file) {
            (None, None) => return Ok(None),
            (Some(_), Some(_)) => ("file", Err(format!("cannot be combined with {name}_env"))),
            (Some(variable), None) => (
                "env",
                std::env::var(variable).map_err(|_| format!("the environment variable {variable} is not set")),
            ),
            (None, Some(file)) => ("file", read(&self.dir.join(file))),
        };
        let key = format!("{name}_{suffix}");
        match value.map_err(at(&key))?.trim_end_matches(['\r', '\n']) {
            "" => Err((key, format!("the {name} is empty"))),
            secret => Ok(Some(secret.to_owned())),
        }
    }
}

pub fn parse_url(text: &str) -> Result<Url, &'static str> {
    let url = Url::parse(text)
        .ok()
        .filter(|url| matches!(url.scheme(), "http" | "https"));
    let url = url.ok_or("must be a URL that starts with http:// or https://")?;
    if url.username().is_empty() && url.password().is_none() {
        Ok(url)
    } else {
        Err("must not contain credentials; use username with password_env or password_file")
    }
}

async fn receive(request: RequestBuilder) -> Result<ProbeResponse, String> {
    let failed = |error| format!("the request failed: {}", root_cause(error));
    let mut response = request.send().await.map_err(failed)?;
    let mut body = Vec::new();
    while let Some(chunk) = response.chunk().await.map_err(failed)? {
        if body.len() + chunk.len() > RESPONSE_BYTES_MAX {
            return Err(format!("the response exceeds {} MiB", RESPONSE_BYTES_MAX >> 20));
        }
        body.extend_from_slice(&chunk);
    }
    Ok(ProbeResponse {
        status: response.status().as_u16(),
        body,
    })
}

fn at<E: ToString>(key: &str) -> impl Fn(E) -> KeyProblem + '_ {
    move |error| (key.to_owned(), error.to_string())
}

fn root_cause(error: reqwest::Error) -> String {
    let error = error.without_url();
    let mut cause: &dyn std::error::Error = &error;
    while let Some(source) = cause.source() {
        cause = source;
    }
    excerpt(&cause.to_string())
}

fn read(path: &Path) -> Result<String, String> {
    text::read(path, FILE_BYTES_MAX).map_err(|error| format!("failed to read {}: {error}", path.display()))
}

fn headers(spec: &ProbeEndpointSpec) -> Result<HeaderMap, KeyProblem> {
    let mut headers = HeaderMap::new();
    for (name, value) in &spec.headers {
        let key = format!("headers.{name}");
        let name = name.parse::<HeaderName>().map_err(at(&key))?;
        headers.insert(name, value.parse::<HeaderValue>().map_err(at(&key))?);
    }
    Ok(headers)
}

fn with_tls(builder: ClientBuilder, spec: &ProbeEndpointSpec, dir: &Path) -> Result<ClientBuilder, KeyProblem> {
    let roots = read_roots(spec.ca_file.as_ref().map(|file| dir.join(file))).map_err(at("ca_file"))?;
    let builder = roots.into_iter().fold(builder, ClientBuilder::add_root_certificate);
    match (&spec.cert_file, &spec.key_file) {
        (None, None) => Ok(builder),
        (Some(certificate), Some(key)) => {
            let certificate = read(&dir.join(certificate)).map_err(at("cert_file"))?;
            let key = read(&dir.join(key)).map_err(at("key_file"))?;
            let identity = Identity::from_pem(format!("{certificate}\n{key}").as_bytes());
            Ok(builder.identity(identity.map_err(root_cause).map_err(at("cert_file"))?))
        }
        _ => Err(at("cert_file")("set both cert_file and key_file")),
    }
}

fn read_roots(file: Option<PathBuf>) -> Result<Vec<Certificate>, String> {
    let file = file
        .or_else(|| std::env::var_os("SSL_CERT_FILE").map(PathBuf::from))
        .or_else(|| SYSTEM_CA_BUNDLES.iter().map(PathBuf::from).find(|file| file.exists()))
        .ok_or("required, because this machine has no CA bundle")?;
    let roots = Certificate::from_pem_bundle(read(&file)?.as_bytes()).ok();
    roots
        .filter(|roots| !roots.is_empty())
        .ok_or_else(|| format!("{} contains no PEM certificate", file.display()))
}
