//! Tests the requests that job commands send and their exit codes.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener};
use std::sync::mpsc::{channel, Receiver};

use clap::Parser;
use node_api::jobs::JobView;
use serde_json::{json, Value};

use super::*;

#[derive(Parser)]
struct JobCommandLine {
    #[command(subcommand)]
    command: JobCommand,
}

/// Starts a mock node that returns these responses in order and reports the requests it receives.
fn mock_node(responses: Vec<(u16, Value)>) -> (SocketAddr, Receiver<(String, Value)>) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("an address");
    let (sender, requests) = channel();
    std::thread::spawn(move || {
        for (status, response) in responses {
            let (mut stream, _) = listener.accept().expect("a request");
            let mut reader = BufReader::new(stream.try_clone().expect("a stream"));
            let (mut head, mut length) = (String::new(), 0);
            loop {
                let mut line = String::new();
                reader.read_line(&mut line).expect("a line");
                let field = line.to_ascii_lowercase();
                if let Some(bytes) = field.strip_prefix("content-length:") {
                    length = bytes.trim().parse().expect("a length");
                }
                if head.is_empty() {
                    head = line.trim_end_matches(" HTTP/1.1\r\n").to_owned();
                }
                if line == "\r\n" {
                    break;
                }
            }
            let mut body = vec![0; length];
            reader.read_exact(&mut body).expect("a body");
            sender
                .send((head, serde_json::from_slice(&body).unwrap_or_default()))
                .expect("a test");
            let text = response.to_string();
            let bytes = text.len();
            write!(
                stream,
                "HTTP/1.1 {status} X\r\ncontent-length: {bytes}\r\nconnection: close\r\n\r\n{text}"
            )
            .expect("sent");
        }
    });
    (address, requests)
}

async fn job(address: SocketAddr, arguments: &[&str]) -> Result<u8, CliError> {
    let url = format!("http://{address}");
    let line = ["job"].into_iter().chain(arguments.iter().copied());
    let line =
        JobCommandLine::try_parse_from(line.chain(["--url", &url, "--token", "t"])).expect("a good command line");
    run(line.command, Format::Table).await
}

/// Adds the required fields that `job` lacks, under the names that released nodes send.
fn complete(job: Value) -> Value {
    let mut all = json!({
        "id": "j-1", "name": "n", "state": "running", "why": "", "created_at": "T", "until": "T", "ended_at": null,
        "by": "Ada", "do": {}, "addressed": 2, "unknown": 0, "open": 1.0, "counts": {}, "reasons": {}, "waves": [],
    });
    let Value::Object(fields) = job else {
        panic!("{job} is not an object")
    };
    all.as_object_mut().expect("an object").extend(fields);
    all
}

/// A job with these fields, and defaults for the others.
pub(super) fn job_view(fields: Value) -> JobView {
    serde_json::from_value(complete(fields)).expect("a job")
}

fn running(state: &str, done: u64) -> Value {
    complete(json!({"state": state, "counts": {"done": done, "missed": 2 - done}}))
}

#[actix_rt::test]
async fn options_define_a_job_and_override_the_file() {
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("slow down.toml");
    std::fs::write(
        &file,
        "where = \"connected\"\nuntil = \"1d\"\ndo = { desired = { interval = 60 } }\n",
    )
    .expect("written");
    let ids = dir.path().join("ids.txt");
    std::fs::write(&ids, "b\r\na\r\nb\r\n").expect("written");
    let (file, ids) = (file.to_str().expect("text"), ids.to_str().expect("text"));
    let patch = ["run", "--where", "", "--desired", "{\"interval\": 30, \"old\": null}"];
    let changed = [
        "run",
        file,
        "--devices",
        ids,
        "--until",
        "2d",
        "--method",
        "reboot",
        "--payload",
        "{\"in\": 5}",
    ];
    let firmware = [
        "run",
        "--where",
        "true",
        "--firmware",
        "sha256:9f",
        "--version",
        "2.4.1",
        "--name",
        "spring",
    ];
    for (arguments, expected) in [
        (
            &patch[..],
            json!({"name": "desired {\"interval\":30,\"old\":null}", "where": "", "do": {"desired": {"interval": 30, "old": null}}}),
        ),
        (
            &["run", file],
            json!({"name": "slow down", "where": "connected", "until": "1d", "do": {"desired": {"interval": 60}}}),
        ),
        (
            &changed,
            json!({"name": "slow down", "devices": ["b", "a"], "until": "2d", "do": {"method": {"name": "reboot", "payload": {"in": 5}}}}),
        ),
        (
            &firmware,
            json!({"name": "spring", "where": "true", "do": {"firmware": {"artifact": "sha256:9f", "version": "2.4.1"}}}),
        ),
    ] {
        let (address, requests) = mock_node(vec![(201, running("addressing", 0))]);
        assert_eq!(job(address, arguments).await.expect("begun"), 0);
        assert_eq!(
            requests.recv().expect("asked"),
            ("POST /api/v1/jobs".to_owned(), expected)
        );
    }
}

#[actix_rt::test]
async fn incomplete_job_is_rejected_before_sending() {
    let (address, requests) = mock_node(vec![(201, running("running", 0))]);
    for (arguments, expected) in [
        (&["run", "--delete"][..], "no devices"),
        (&["run", "--where", "true"], "no action"),
        (
            &["run", "--where", "true", "--delete", "--method", "reboot"],
            "only one action",
        ),
    ] {
        let failure = job(address, arguments).await.expect_err(expected);
        assert!(
            failure.exit == Exit::Usage && failure.message.contains(expected),
            "{failure}"
        );
    }
    assert!(requests.try_recv().is_err(), "a request was sent");
}

#[actix_rt::test]
async fn watch_exit_code_reflects_device_results() {
    for (done, exit) in [(2, Exit::Success), (1, Exit::Violation)] {
        let responses = vec![
            (201, running("running", 0)),
            (503, json!({})),
            (200, running("ended", done)),
        ];
        let (address, _requests) = mock_node(responses);
        let ended = job(address, &["run", "--where", "true", "--method", "reboot", "--watch"]).await;
        assert_eq!(ended.expect("watched"), exit as u8);
    }
}

#[actix_rt::test]
async fn all_devices_are_read_page_by_page() {
    let row = json!({"device": "a", "state": "missed", "why": "offline", "since": "T", "detail": "", "receipt": "r"});
    let page = |next: Value| json!({"items": [row], "next": next});
    let (address, requests) = mock_node(vec![(200, page(json!("c 2"))), (200, page(Value::Null))]);
    job(
        address,
        &["devices", "j-1", "--state", "missed,failed", "--why", "offline"],
    )
    .await
    .expect("read");
    let request_line = "GET /api/v1/jobs/j-1/devices?state=missed%2Cfailed&why=offline&limit=1000";
    assert_eq!(requests.recv().expect("asked").0, request_line);
    assert_eq!(
        requests.recv().expect("asked").0,
        format!("{request_line}&cursor=c%202")
    );
}

#[actix_rt::test]
async fn retry_sends_the_selected_states() {
    let (address, requests) = mock_node(vec![(201, running("addressing", 0))]);
    job(address, &["retry", "j-1", "--state", "missed,refused", "--until", "7d"])
        .await
        .expect("begun");
    let expected = json!({"states": ["missed", "refused"], "until": "7d"});
    assert_eq!(
        requests.recv().expect("asked"),
        ("POST /api/v1/jobs/j-1/retry".to_owned(), expected)
    );
}
