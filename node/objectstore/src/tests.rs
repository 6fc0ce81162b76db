//! Tests for directory and bucket stores, and for error classification.

use std::sync::{Arc, Mutex};

use bytes::Bytes;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;

use super::{BlobStore, BlobStoreError};
use crate::settings::{BlobStoreSettings, RedactedString, S3Settings};

fn directory(dir: &tempfile::TempDir) -> BlobStore {
    let settings = BlobStoreSettings {
        location: format!("file://{}", dir.path().join("store").display()),
        ..BlobStoreSettings::default()
    };
    assert!(
        BlobStore::open(&settings).is_err() && !dir.path().join("store").exists(),
        "a reader creates nothing"
    );
    BlobStore::create(&settings).unwrap()
}

fn bucket(port: u16) -> BlobStore {
    let settings = BlobStoreSettings {
        location: "s3://fleet/prefix".into(),
        s3: S3Settings {
            endpoint: Some(format!("http://127.0.0.1:{port}")),
            access_key_id: Some("the-id".into()),
            secret_access_key: Some(RedactedString("the-secret".into())),
            ..S3Settings::default()
        },
    };
    BlobStore::open(&settings).unwrap()
}

/// Starts a mock store that returns a fixed response and records the request headers.
async fn store(status: &str, body: &str) -> (u16, Arc<Mutex<Vec<String>>>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    let response = format!(
        "HTTP/1.1 {status}\r\ncontent-length: {}\r\nconnection: close\r\n\r\n{body}",
        body.len()
    );
    let recorded = Arc::new(Mutex::new(Vec::new()));
    let requests = recorded.clone();
    tokio::spawn(async move {
        while let Ok((mut socket, _)) = listener.accept().await {
            let (mut head, mut piece) = (Vec::new(), [0; 4096]);
            while !head.windows(4).any(|end| end == b"\r\n\r\n") {
                match socket.read(&mut piece).await {
                    Ok(bytes) if bytes > 0 => head.extend_from_slice(&piece[..bytes]),
                    _ => break,
                }
            }
            requests
                .lock()
                .unwrap()
                .push(String::from_utf8_lossy(&head).into_owned());
            let _ = socket.write_all(response.as_bytes()).await;
        }
    });
    (port, recorded)
}

#[tokio::test]
async fn directory_stores_objects_by_name() {
    let dir = tempfile::tempdir().unwrap();
    let blob_store = directory(&dir);
    assert_eq!(blob_store.list("plant/log").await.unwrap(), []);
    assert_eq!(blob_store.get("plant/log/2").await.unwrap(), None);
    for name in ["plant/log/2", "plant/log/1", "plant/base/0/1", "other/1"] {
        blob_store
            .put(name, vec![Bytes::from_static(b"to"), name.to_owned().into()])
            .await
            .unwrap();
    }
    let names = |listed: Vec<super::BlobMetadata>| listed.into_iter().map(|listed| listed.name).collect::<Vec<_>>();
    assert_eq!(
        names(blob_store.list("plant/log").await.unwrap()),
        ["plant/log/1", "plant/log/2"]
    );
    let after = blob_store.list_after("plant/log", Some("plant/log/1")).await.unwrap();
    assert_eq!(names(after), ["plant/log/2"]);
    assert_eq!(blob_store.folders("").await.unwrap(), ["other", "plant"]);
    assert_eq!(blob_store.get("other/1").await.unwrap().unwrap(), "toother/1");
    assert_eq!(blob_store.tail("other/1", 2).await.unwrap(), ("/1".into(), 9));

    let mut large = blob_store.upload("plant/large");
    for byte in 0..25u8 {
        large.write(vec![byte; 1 << 20].into()).await.unwrap();
    }
    assert_eq!(
        names(blob_store.list("plant").await.unwrap()).len(),
        3,
        "an incomplete upload must not be visible"
    );
    large.finish().await.unwrap();
    let parts = blob_store
        .ranges("plant/large", &[0..1, (24 << 20)..(24 << 20) + 1])
        .await
        .unwrap();
    assert_eq!(parts, [Bytes::from_static(&[0]), Bytes::from_static(&[24])]);

    let all = names(blob_store.list("plant").await.unwrap());
    blob_store.delete(&all).await.unwrap();
    blob_store.delete(&all).await.unwrap();
    assert_eq!(blob_store.folders("").await.unwrap(), ["other"]);
}

#[tokio::test]
async fn store_errors_are_classified() {
    let error_body =
        |code: &str| format!("<Error><Code>{code}</Code><Message>The words of the store.</Message></Error>");
    let message = || "The words of the store.".to_owned();
    for (status, code, expected) in [
        (
            "403 Forbidden",
            "SignatureDoesNotMatch",
            BlobStoreError::Credentials(message()),
        ),
        (
            "403 Forbidden",
            "InvalidAccessKeyId",
            BlobStoreError::Credentials(message()),
        ),
        ("403 Forbidden", "AccessDenied", BlobStoreError::Permission(message())),
        ("404 Not Found", "NoSuchBucket", BlobStoreError::NoBucket),
        ("404 Not Found", "NoSuchKey", BlobStoreError::Missing("name".into())),
        ("400 Bad Request", "QuotaExceeded", BlobStoreError::Full(message())),
        (
            "507 Insufficient Storage",
            "XMinioStorageFull",
            BlobStoreError::Full(message()),
        ),
        ("503 Slow Down", "SlowDown", BlobStoreError::Unreachable(message())),
    ] {
        let (port, recorded) = store(status, &error_body(code)).await;
        let error = bucket(port).put("name", vec![Bytes::from_static(b"content")]).await;
        assert_eq!(error, Err(expected), "{status} {code}");
        let recorded = recorded.lock().unwrap();
        assert!(
            recorded[0].starts_with("PUT /fleet/prefix/name HTTP/1.1"),
            "{}",
            recorded[0]
        );
        assert!(recorded[0].contains("Credential=the-id/"), "{}", recorded[0]);
        assert!(!recorded[0].contains("the-secret"), "{}", recorded[0]);
    }
}

#[tokio::test]
async fn refused_connection_is_unreachable() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    drop(listener);
    let error = bucket(port).get("name").await.unwrap_err();
    assert!(matches!(&error, BlobStoreError::Unreachable(_)), "{error:?}");
    assert!(error.to_string().contains("refused"), "{error}");
}

#[tokio::test]
async fn uploads_carry_a_checksum_once_the_bucket_requires_one() {
    let message = "Content-MD5 OR x-amz-checksum- HTTP header is required for Put Object requests with Object Lock";
    let (port, recorded) = store(
        "400 Bad Request",
        &format!("<Error><Message>{message}</Message></Error>"),
    )
    .await;
    let blob_store = bucket(port);
    for _ in 0..2 {
        blob_store
            .put("name", vec![Bytes::from_static(b"content")])
            .await
            .unwrap_err();
    }
    let recorded = recorded.lock().unwrap();
    let with_checksum: Vec<bool> = recorded
        .iter()
        .map(|head| head.contains("x-amz-checksum-sha256:"))
        .collect();
    assert_eq!(with_checksum, [false, true, true]);
}

#[tokio::test]
async fn deleting_needs_no_bulk_delete() {
    let (port, recorded) = store("204 No Content", "").await;
    bucket(port).delete(&["name".to_owned()]).await.unwrap();
    let recorded = recorded.lock().unwrap();
    assert!(
        recorded[0].starts_with("DELETE /fleet/prefix/name HTTP/1.1"),
        "{}",
        recorded[0]
    );
}
