//! A depot in a directory and in a bucket, and what it says when the store refuses.

use std::sync::{Arc, Mutex};

use bytes::Bytes;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;

use super::{Depot, DepotError};
use crate::settings::{DepotSettings, S3Settings, Secret};

fn directory(dir: &tempfile::TempDir) -> Depot {
    let settings = DepotSettings {
        place: format!("file://{}", dir.path().join("depot").display()),
        ..DepotSettings::default()
    };
    assert!(
        Depot::open(&settings).is_err() && !dir.path().join("depot").exists(),
        "a reader creates nothing"
    );
    Depot::create(&settings).unwrap()
}

fn bucket(port: u16) -> Depot {
    let settings = DepotSettings {
        place: "s3://fleet/backups".into(),
        s3: S3Settings {
            endpoint: Some(format!("http://127.0.0.1:{port}")),
            access_key_id: Some("the-id".into()),
            secret_access_key: Some(Secret("the-secret".into())),
            ..S3Settings::default()
        },
    };
    Depot::open(&settings).unwrap()
}

/// Answers every request in the same way, and remembers how they began.
async fn store(status: &str, body: &str) -> (u16, Arc<Mutex<Vec<String>>>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    let answer = format!(
        "HTTP/1.1 {status}\r\ncontent-length: {}\r\nconnection: close\r\n\r\n{body}",
        body.len()
    );
    let asked = Arc::new(Mutex::new(Vec::new()));
    let requests = asked.clone();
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
            let _ = socket.write_all(answer.as_bytes()).await;
        }
    });
    (port, asked)
}

#[tokio::test]
async fn a_directory_keeps_objects_by_name() {
    let dir = tempfile::tempdir().unwrap();
    let depot = directory(&dir);
    assert_eq!(depot.list("plant/log").await.unwrap(), []);
    assert_eq!(depot.get("plant/log/2").await.unwrap(), None);
    for name in ["plant/log/2", "plant/log/1", "plant/base/0/1", "other/1"] {
        depot
            .put(name, vec![Bytes::from_static(b"to"), name.to_owned().into()])
            .await
            .unwrap();
    }
    let names = |listed: Vec<super::Listed>| listed.into_iter().map(|listed| listed.name).collect::<Vec<_>>();
    assert_eq!(
        names(depot.list("plant/log").await.unwrap()),
        ["plant/log/1", "plant/log/2"]
    );
    let after = depot.list_after("plant/log", Some("plant/log/1")).await.unwrap();
    assert_eq!(names(after), ["plant/log/2"]);
    assert_eq!(depot.folders("").await.unwrap(), ["other", "plant"]);
    assert_eq!(depot.get("other/1").await.unwrap().unwrap(), "toother/1");
    assert_eq!(depot.tail("other/1", 2).await.unwrap(), ("/1".into(), 9));

    let mut large = depot.upload("plant/large");
    for byte in 0..25u8 {
        large.write(vec![byte; 1 << 20].into()).await.unwrap();
    }
    assert_eq!(
        names(depot.list("plant").await.unwrap()).len(),
        3,
        "it is not there before it is whole"
    );
    large.finish().await.unwrap();
    let parts = depot
        .ranges("plant/large", &[0..1, (24 << 20)..(24 << 20) + 1])
        .await
        .unwrap();
    assert_eq!(parts, [Bytes::from_static(&[0]), Bytes::from_static(&[24])]);

    let all = names(depot.list("plant").await.unwrap());
    depot.delete(&all).await.unwrap();
    depot.delete(&all).await.unwrap();
    assert_eq!(depot.folders("").await.unwrap(), ["other"]);
}

#[tokio::test]
async fn a_store_that_refuses_is_told_by_its_cause() {
    let told = |code: &str| format!("<Error><Code>{code}</Code><Message>The words of the store.</Message></Error>");
    let words = || "The words of the store.".to_owned();
    for (status, code, wanted) in [
        (
            "403 Forbidden",
            "SignatureDoesNotMatch",
            DepotError::Credentials(words()),
        ),
        ("403 Forbidden", "InvalidAccessKeyId", DepotError::Credentials(words())),
        ("403 Forbidden", "AccessDenied", DepotError::Permission(words())),
        ("404 Not Found", "NoSuchBucket", DepotError::NoBucket),
        ("404 Not Found", "NoSuchKey", DepotError::Missing("name".into())),
        ("400 Bad Request", "QuotaExceeded", DepotError::Full(words())),
        (
            "507 Insufficient Storage",
            "XMinioStorageFull",
            DepotError::Full(words()),
        ),
        ("503 Slow Down", "SlowDown", DepotError::Unreachable(words())),
    ] {
        let (port, asked) = store(status, &told(code)).await;
        let error = bucket(port).put("name", vec![Bytes::from_static(b"content")]).await;
        assert_eq!(error, Err(wanted), "{status} {code}");
        let asked = asked.lock().unwrap();
        assert!(asked[0].starts_with("PUT /fleet/backups/name HTTP/1.1"), "{}", asked[0]);
        assert!(asked[0].contains("Credential=the-id/"), "{}", asked[0]);
        assert!(!asked[0].contains("the-secret"), "{}", asked[0]);
    }
}

#[tokio::test]
async fn a_store_that_is_not_there_is_unreachable() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    drop(listener);
    let error = bucket(port).get("name").await.unwrap_err();
    assert!(matches!(&error, DepotError::Unreachable(_)), "{error:?}");
    assert!(error.to_string().contains("refused"), "{error}");
}

#[tokio::test]
async fn uploads_carry_a_checksum_once_the_bucket_requires_one() {
    let message = "Content-MD5 OR x-amz-checksum- HTTP header is required for Put Object requests with Object Lock";
    let (port, asked) = store(
        "400 Bad Request",
        &format!("<Error><Message>{message}</Message></Error>"),
    )
    .await;
    let depot = bucket(port);
    for _ in 0..2 {
        depot
            .put("name", vec![Bytes::from_static(b"content")])
            .await
            .unwrap_err();
    }
    let asked = asked.lock().unwrap();
    let with_checksum: Vec<bool> = asked
        .iter()
        .map(|head| head.contains("x-amz-checksum-sha256:"))
        .collect();
    assert_eq!(with_checksum, [false, true, true]);
}

#[tokio::test]
async fn deleting_needs_no_bulk_delete() {
    let (port, asked) = store("204 No Content", "").await;
    bucket(port).delete(&["name".to_owned()]).await.unwrap();
    let asked = asked.lock().unwrap();
    assert!(
        asked[0].starts_with("DELETE /fleet/backups/name HTTP/1.1"),
        "{}",
        asked[0]
    );
}
