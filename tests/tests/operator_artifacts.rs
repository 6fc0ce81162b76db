#![allow(clippy::disallowed_methods, clippy::disallowed_types)] // tests run in real time
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)] // tests panic on failure
//! Tests firmware images on real nodes: a node that was offline fetches them, any node serves them, and a kill leaves
//! no partial upload.

use std::fs;
use std::io::Write as _;
use std::net::TcpStream;
use std::time::Duration;

use holdfast_tests::harness::{eventually, eventually_true, TestCluster};

const TIMEOUT: Duration = Duration::from_secs(60);

/// Requests the path of `url` from `node` and returns the status and body.
fn fetch(cluster: &TestCluster, node: u64, url: &str, range: Option<&str>) -> (u16, Vec<u8>) {
    let (_, path) = url.split_once("/artifacts/").expect("a link");
    let url = format!("http://{}/artifacts/{path}", cluster.node(node).http);
    let mut request = holdfast_tests::harness::client(TIMEOUT).get(url);
    if let Some(range) = range {
        request = request.header("range", range);
    }
    let reply = cluster.send(request).expect("the request failed");
    (reply.status, reply.body)
}

fn images_of(cluster: &TestCluster, node: u64) -> Vec<String> {
    let dir = cluster.node(node).dir.join("data/images");
    let entries = dir.read_dir().expect("failed to list the image directory");
    entries
        .map(|entry| entry.unwrap().file_name().into_string().unwrap())
        .collect()
}

#[test]
fn images_are_replicated_and_served_by_every_node() {
    let mut cluster = TestCluster::up(3);
    let bytes: Vec<u8> = (0..3_000_000u32).map(|at| (at / 11) as u8).collect();
    let file = cluster.dir().join("pump-2.4.1.bin");
    fs::write(&file, &bytes).unwrap();

    cluster.kill(3);
    let added = cluster.run_json(&["artifact", "add", file.to_str().unwrap()]);
    assert_eq!(
        (&added["name"], &added["copies"], &added["nodes"]),
        (&"pump-2.4.1.bin".into(), &2.into(), &3.into())
    );
    cluster.start(3);
    eventually("the restarted node has the image", TIMEOUT, || {
        let shown = cluster.run_json(&["artifact", "show", "pump-2.4.1.bin"]);
        (shown["copies"] == 3).then_some(()).ok_or_else(|| shown.to_string())
    });

    let link = cluster.run_json(&["artifact", "link", "pump-2.4.1.bin", "--for", "10m"]);
    let url = link["url"].as_str().unwrap().to_owned();
    cluster.kill(1);
    cluster.kill(2);
    assert!(fetch(&cluster, 3, &url, None) == (200, bytes.clone()));
    assert!(fetch(&cluster, 3, &url, Some("bytes=2999990-")) == (206, bytes[2_999_990..].to_vec()));
    cluster.start_all();

    // Kill the node in the middle of another upload.
    let mut upload = TcpStream::connect(cluster.node(1).http).unwrap();
    let head = format!(
        "POST /api/v1/artifacts HTTP/1.1\r\nhost: x\r\nauthorization: Bearer {}\r\ncontent-length: 9000000\r\n\r\n",
        cluster.file.token
    );
    upload.write_all(head.as_bytes()).unwrap();
    upload.write_all(&bytes).unwrap();
    eventually_true("the partial upload is on disk", TIMEOUT, || {
        images_of(&cluster, 1).len() == 2
    });
    cluster.kill(1);
    cluster.start(1);
    assert_eq!(images_of(&cluster, 1), [link["sha256"].as_str().unwrap()]);

    cluster.command_output(&["artifact", "remove", "pump-2.4.1.bin"]);
    eventually_true("no node serves the deleted image", TIMEOUT, || {
        cluster
            .ids()
            .into_iter()
            .all(|id| fetch(&cluster, id, &url, None).0 == 404)
    });
}
