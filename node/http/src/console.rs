//! Serves the web console: a single page embedded in the binary, which gets all its data from the public API.

use std::io::Write as _;
use std::sync::OnceLock;

use actix_web::http::header::{
    ACCEPT_ENCODING, CACHE_CONTROL, CONTENT_ENCODING, CONTENT_SECURITY_POLICY, CONTENT_TYPE, ETAG, IF_NONE_MATCH,
    REFERRER_POLICY, VARY, X_CONTENT_TYPE_OPTIONS,
};
use actix_web::{web, HttpRequest, HttpResponse};
use base64::engine::general_purpose::STANDARD;
use base64::Engine as _;
use bytes::Bytes;
use flate2::write::GzEncoder;
use flate2::Compression;
use ring::digest::{digest, SHA256};

use crate::context::HttpAppState;

/// Built from `console/`; rebuild it with `make console`.
const PAGE: &str = include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/../../console/dist/index.html"));

struct ConsolePage {
    compressed: Bytes,
    etag: String,
    /// Ends with `img-src`, to which the tile server is appended.
    policy: String,
}

fn hash(text: &str) -> String {
    STANDARD.encode(digest(&SHA256, text.as_bytes()))
}

/// Returns the text between the first `tag` and the following `end`.
fn inside<'a>(page: &'a str, tag: &str, end: &str) -> &'a str {
    let (_, rest) = page.split_once(tag).expect("the page has script and style");
    rest.split_once(end).expect("the tag is closed").0
}

fn page() -> &'static ConsolePage {
    static READY: OnceLock<ConsolePage> = OnceLock::new();
    READY.get_or_init(|| {
        let mut compressed = GzEncoder::new(Vec::new(), Compression::best());
        let compressed = compressed.write_all(PAGE.as_bytes()).and_then(|()| compressed.finish());
        let script = hash(inside(PAGE, "<script type=\"module\">", "</script>"));
        let style = hash(inside(PAGE, "<style>", "</style>"));
        ConsolePage {
            compressed: compressed.expect("writing to memory cannot fail").into(),
            etag: format!("\"{}\"", &hash(PAGE)[..16]),
            // Allow only the embedded script and style, and no external resources.
            policy: format!(
                "default-src 'none'; script-src 'sha256-{script}'; style-src 'sha256-{style}'; connect-src 'self'; \
                 base-uri 'none'; form-action 'none'; frame-ancestors 'none'; img-src data:"
            ),
        }
    })
}

#[utoipa::path(get, path = "/", tag = "console", operation_id = "console",
    responses((status = 200, description = "The web console", content_type = "text/html", body = String),
        (status = 304, description = "The page has not changed")))]
pub async fn get(request: HttpRequest) -> HttpResponse {
    let (page, headers) = (page(), request.headers());
    let has = |name, text: &str| {
        headers
            .get(name)
            .and_then(|value| value.to_str().ok())
            .is_some_and(|value| value.contains(text))
    };
    let mut response = if has(IF_NONE_MATCH, &page.etag) {
        HttpResponse::NotModified()
    } else {
        HttpResponse::Ok()
    };
    let control = request
        .app_data::<web::Data<HttpAppState>>()
        .and_then(|app| app.control.get());
    let tiles = control.and_then(|control| control.start().console.tile_origin());
    let policy = tiles.map_or_else(|| page.policy.clone(), |origin| format!("{} {origin}", page.policy));
    response
        // Also in a 304, which updates the headers of the cached page.
        .insert_header((CONTENT_SECURITY_POLICY, policy))
        .insert_header((ETAG, page.etag.as_str()))
        .insert_header((CACHE_CONTROL, "no-cache"))
        .insert_header((VARY, "Accept-Encoding"));
    if has(IF_NONE_MATCH, &page.etag) {
        return response.finish();
    }
    response
        .insert_header((CONTENT_TYPE, "text/html; charset=utf-8"))
        .insert_header((REFERRER_POLICY, "no-referrer"))
        .insert_header((X_CONTENT_TYPE_OPTIONS, "nosniff"));
    if has(ACCEPT_ENCODING, "gzip") {
        response
            .insert_header((CONTENT_ENCODING, "gzip"))
            .body(page.compressed.clone())
    } else {
        response.body(PAGE)
    }
}

#[utoipa::path(head, path = "/", tag = "console", operation_id = "lookAtConsole",
    responses((status = 200, description = "The same headers as GET, without the body")))]
pub async fn look(request: HttpRequest) -> HttpResponse {
    get(request).await
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Limit on the compressed size of the page.
    const COMPRESSED_BYTES_MAX: usize = 350_000;

    #[test]
    fn the_page_is_small_and_loads_nothing() {
        assert!(
            page().compressed.len() <= COMPRESSED_BYTES_MAX,
            "{}",
            page().compressed.len()
        );
        for loaded in ["<link rel=\"stylesheet\"", "<link rel=\"modulepreload\"", " src=\""] {
            let head = PAGE.split("<script").next().unwrap();
            assert!(!head.contains(loaded), "{loaded}");
        }
    }
}
