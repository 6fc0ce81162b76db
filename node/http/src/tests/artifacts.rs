//! Tests of firmware images: atomic uploads and downloads through signed links.

use std::sync::Arc;

use actors::id::{ImageId, TenantId};
use actors::time::Timestamp;
use cluster::catalog::{Catalog, NodeRecord, NodeStage};
use cluster::config::ClusterSecret;
use cluster::images::ImageStore;
use node_api::TENANT_HEADER;
use node_base::clock::now;
use node_images::{ImageServer, ImageServerDeps, ImageServerSettings, LinkKey};
use reqwest::Response;
use serde_json::json;

use super::fake::FakeBackend;
use super::{eventually, read, send, test_server_for, TestServer};

/// Limits that a test reaches only if it lowers them.
fn generous_limits() -> ImageServerSettings {
    ImageServerSettings {
        bytes_per_sec: 20_000_000,
        bytes_max: 10 << 30,
        downloads_max: 256,
        url: None,
    }
}

/// A test server that stores firmware images in a temporary directory.
struct ArtifactTestServer {
    edge: TestServer,
    handout: Arc<ImageServer>,
    dir: tempfile::TempDir,
}

fn images(settings: ImageServerSettings) -> ArtifactTestServer {
    let fake = Arc::new(FakeBackend::default());
    let node = NodeRecord {
        uuid: 1,
        boot: 1,
        zone: String::new(),
        version: String::new(),
        mqtt: String::new(),
        http: String::new(),
        peer: String::new(),
        draining: false,
        stage: NodeStage::Member,
    };
    *fake.catalog.lock().unwrap() = Arc::new(Catalog {
        nodes: [(1, node)].into(),
        ..Catalog::default()
    });
    let dir = tempfile::tempdir().unwrap();
    let parts = ImageServerDeps {
        store: Arc::new(ImageStore::standalone(dir.path()).unwrap()),
        images: fake.images.subscribe(),
        tenants: fake.tenants.subscribe(),
        jobs: tokio::sync::watch::channel(Arc::default()).1,
        key: LinkKey::derived_from(&ClusterSecret(b"of the tests".to_vec())),
    };
    let handout = ImageServer::new(parts, &settings);
    let images = handout.clone();
    let edge = test_server_for(fake, |config| config.images = Some(images));
    ArtifactTestServer { edge, handout, dir }
}

impl ArtifactTestServer {
    async fn add(&self, query: &str, bytes: &[u8]) -> super::TestResponse {
        let request = self.edge.request("POST", &format!("/artifacts{query}"));
        send(request.body(bytes.to_vec())).await
    }

    /// Returns a download link, as a device would receive it.
    async fn link(&self, id: &str) -> String {
        let path = format!("/artifacts/{id}/link");
        let link = self.edge.send_json("POST", &path, "").await.expect(200).json();
        link["url"].as_str().unwrap().to_owned()
    }

    async fn get(&self, url: &str, headers: &[(&str, &str)]) -> Response {
        let request = self.edge.client.get(url);
        let request = headers
            .iter()
            .fold(request, |request, (name, value)| request.header(*name, *value));
        request.send().await.unwrap()
    }

    /// Lists the files in the image directory.
    fn files(&self) -> Vec<String> {
        let entries = self.dir.path().join("images").read_dir().unwrap();
        entries
            .map(|entry| entry.unwrap().file_name().into_string().unwrap())
            .collect()
    }
}

/// An image of two and a half download chunks.
fn firmware() -> Vec<u8> {
    (0..160 * 1024u32).map(|at| (at / 7) as u8).collect()
}

#[actix_web::test]
async fn image_is_deduplicated_and_supports_range_requests() {
    let images = images(generous_limits());
    let all = firmware();
    let added = images.add("?name=pump%202.4.1", &all).await.expect(201).json();
    let id = added["artifact"].as_str().unwrap().to_owned();
    assert_eq!(
        (&added["name"], &added["size"], &added["copies"], &added["nodes"]),
        (&json!("pump 2.4.1"), &json!(all.len()), &json!(1), &json!(1))
    );
    let again = images.add("?name=other", &all).await.expect(200).json();
    assert_eq!(
        (&again["artifact"], &again["name"]),
        (&added["artifact"], &added["name"])
    );
    assert_eq!(
        images.edge.get("/artifacts").await.expect(200).json()["items"],
        json!([added])
    );

    let url = images.link(&id).await;
    assert!(url.starts_with(&images.edge.url("/artifacts/")), "{url}");
    let full = images.get(&url, &[]).await;
    let tag = full.headers()["etag"].to_str().unwrap().to_owned();
    assert_eq!(tag, format!("\"{}\"", &id["sha256:".len()..]));
    assert_eq!(
        (full.status().as_u16(), full.content_length()),
        (200, Some(all.len() as u64))
    );
    assert_eq!(full.bytes().await.unwrap(), all);

    let size = all.len();
    for (range, if_range, expected) in [
        ("bytes=0-0", None, Some(0..1)),
        ("bytes=70000-140000", None, Some(70_000..140_001)),
        ("bytes=100000-", Some(tag.as_str()), Some(100_000..size)),
        ("bytes=-10", None, Some(size - 10..size)),
        ("bytes=5-99999999", None, Some(5..size)),
        ("bytes=5-9", Some("\"another image\""), None),
        ("bytes=0-1,5-9", None, None),
        ("bytes=9-5", None, None),
        ("pages=1-2", None, None),
        ("nonsense", None, None),
    ] {
        let mut headers = vec![("range", range)];
        headers.extend(if_range.map(|tag| ("if-range", tag)));
        let part = images.get(&url, &headers).await;
        let status = if expected.is_some() { 206 } else { 200 };
        assert_eq!(part.status().as_u16(), status, "{range}");
        if let Some(expected) = &expected {
            let content_range = format!("bytes {}-{}/{size}", expected.start, expected.end - 1);
            assert_eq!(part.headers()["content-range"], content_range, "{range}");
        }
        assert_eq!(part.bytes().await.unwrap(), all[expected.unwrap_or(0..size)], "{range}");
    }
    let past_end = images.get(&url, &[("range", "bytes=163840-")]).await;
    assert_eq!(past_end.headers()["content-range"], "bytes */163840");
    read(past_end).await.problem(416, "range-not-satisfiable");
    let known = images.get(&url, &[("if-none-match", &tag)]).await;
    assert_eq!(known.status().as_u16(), 304);

    let head = images.edge.client.head(&url).send().await.unwrap();
    assert_eq!(
        (head.status().as_u16(), &head.headers()["content-length"]),
        (200, &"163840".parse().unwrap())
    );
    assert!(head.bytes().await.unwrap().is_empty());

    images
        .edge
        .request("DELETE", &format!("/artifacts/{id}"))
        .send()
        .await
        .unwrap();
    read(images.get(&url, &[]).await)
        .await
        .problem(404, "artifact-not-found");
}

#[actix_web::test]
async fn tampered_or_expired_link_is_rejected() {
    let images = images(generous_limits());
    let id = images.add("", b"firmware").await.expect(201).json()["artifact"].clone();
    let id = ImageId::parse(id.as_str().unwrap()).unwrap();
    let link = |tenant, until| images.handout.link(&images.edge.url(""), (TenantId(tenant), id), until);
    let good = link(1, now().plus_millis(60_000));
    assert_eq!(images.get(&good, &[]).await.status().as_u16(), 200);
    let expired = read(images.get(&link(1, Timestamp(1_000)), &[]).await).await;
    let expired = expired.problem(403, "link-refused");
    assert!(
        expired["detail"]
            .as_str()
            .unwrap()
            .contains("expired at 1970-01-01T00:00:01"),
        "{expired}"
    );
    let later = good.replace("?until=1", "?until=2");
    assert_ne!(later, good);
    let (bare, _) = good.split_once('?').unwrap();
    for changed in [
        &later,
        &good[..good.len() - 1],
        bare,
        &link(2, now().plus_millis(60_000)),
    ] {
        read(images.get(changed, &[]).await).await.problem(403, "link-refused");
    }
}

#[actix_web::test]
async fn invalid_upload_is_not_stored() {
    let images = images(generous_limits());
    let other = "07".repeat(32);
    images
        .add(&format!("?sha256={other}"), b"firmware")
        .await
        .problem(422, "other-digest");
    images
        .add("?sha256=07", b"firmware")
        .await
        .problem(400, "bad-parameter");
    images.add("", b"").await.problem(400, "invalid-body");
    let form = images
        .edge
        .request("POST", "/artifacts")
        .header("content-type", "multipart/form-data; boundary=x");
    send(form.body("--x")).await.problem(415, "unsupported-media-type");

    // The client disconnects during the upload.
    use tokio::io::AsyncWriteExt as _;
    let mut socket = tokio::net::TcpStream::connect(images.edge.server.addr()).await.unwrap();
    let head = format!(
        "POST /api/v1/artifacts HTTP/1.1\r\nhost: x\r\nauthorization: Bearer {}\r\ncontent-length: 9000000\r\n\r\n",
        super::TOKEN
    );
    socket.write_all(head.as_bytes()).await.unwrap();
    socket.write_all(&vec![7; 3 << 20]).await.unwrap();
    let started = || images.files().iter().any(|name| name.ends_with(".upload"));
    eventually("the upload starts", started).await;
    drop(socket);
    eventually("the partial upload is deleted", || images.files().is_empty()).await;
    assert_eq!(
        images.edge.get("/artifacts").await.expect(200).json()["items"],
        json!([])
    );
}

#[actix_web::test]
async fn image_limits_are_enforced() {
    let images = images(ImageServerSettings {
        bytes_max: 10,
        downloads_max: 1,
        bytes_per_sec: 1_000,
        ..generous_limits()
    });
    images.add("", b"eleven byte").await.problem(409, "cluster-conflict");
    images.handout.apply_settings(&ImageServerSettings {
        bytes_per_sec: 1_000,
        ..generous_limits()
    });
    let id = images.add("", &firmware()).await.expect(201).json()["artifact"].clone();
    let url = images.link(id.as_str().unwrap()).await;
    // At this rate the download takes minutes.
    let first = images.get(&url, &[]).await;
    assert_eq!(first.status().as_u16(), 200);
    read(images.get(&url, &[]).await).await.problem(429, "overloaded");
    drop(first);
}

#[actix_web::test]
async fn uploads_and_downloads_are_limited_per_tenant() {
    let images = images(ImageServerSettings {
        downloads_max: 4,
        bytes_per_sec: 1_000,
        ..generous_limits()
    });
    images.edge.tenant("quiet").await;
    let of_quiet = |path: &str| images.edge.request("POST", path).header(TENANT_HEADER, "quiet");
    let added = images.add("", &firmware()).await.expect(201).json();
    let id = added["artifact"].as_str().unwrap();

    let upload = |_| images.handout.upload_permit(TenantId::DEFAULT);
    let uploads: Vec<_> = (0..4).map_while(upload).collect();
    assert_eq!(uploads.len(), 3);
    images.add("", b"another image").await.problem(429, "overloaded");
    send(of_quiet("/artifacts").body(firmware())).await.expect(201);

    let (url, mut downloads) = (images.link(id).await, Vec::new());
    for _ in 0..3 {
        downloads.push(images.get(&url, &[]).await.error_for_status().unwrap());
    }
    read(images.get(&url, &[]).await).await.problem(429, "overloaded");
    let link = send(of_quiet(&format!("/artifacts/{id}/link")))
        .await
        .expect(200)
        .json();
    let download = images.get(link["url"].as_str().unwrap(), &[]).await;
    assert_eq!(download.status().as_u16(), 200);
}
