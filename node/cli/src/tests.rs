//! Tests the command definitions, and common commands against the real HTTP server with an in-memory cluster.

use std::net::SocketAddr;
use std::sync::Arc;

use clap::CommandFactory;
use node_api::client::{ApiClient, ApiRequest};
use node_api::cluster::ClusterView;
use node_base::observe::metrics::MetricsExporter;
use node_http::{serve, HttpConfig, OperatorToken};
use serde_json::json;

use super::*;
use fake::{FakeBackend, InjectedCallFault};

mod documented_commands;
mod reference_pages;

/// The in-memory cluster from the HTTP server's tests.
#[allow(dead_code)] // not all of it is used here
#[path = "../../http/src/tests/fake/mod.rs"]
mod fake;

const TOKEN: &str = "operator-token-of-the-tests";

#[test]
fn the_command_line_is_consistent() {
    Cli::command().debug_assert();
}

/// Every leaf command has an example in its help.
#[test]
fn every_command_has_an_example() {
    fn visit(command: &clap::Command, path: &str) {
        let path = format!("{path} {}", command.get_name());
        if command.has_subcommands() {
            command.get_subcommands().for_each(|sub| visit(sub, &path));
        } else {
            let help = command.get_after_help().map(ToString::to_string).unwrap_or_default();
            assert!(help.contains("Example"), "{path} has no example");
        }
    }
    visit(&Cli::command(), "");
}

/// Starts the HTTP server and returns its address.
fn start_server() -> (Arc<FakeBackend>, SocketAddr) {
    let token = OperatorToken::new(TOKEN).expect("fits a header");
    let config = HttpConfig::new("127.0.0.1:0".parse().expect("an address"), token);
    let fake = Arc::new(FakeBackend::default());
    let (metrics, _) = MetricsExporter::detached().expect("constant buckets");
    let server = serve(config, fake.clone(), fake.clone(), metrics).expect("a free port");
    (fake, server.addr())
}

async fn device(addr: SocketAddr, arguments: &[&str]) -> Result<(), CliError> {
    let url = format!("http://{addr}");
    let line = ["holdfast", "device"].into_iter().chain(arguments.iter().copied());
    let cli = Cli::try_parse_from(line.chain(["--url", &url, "--token", TOKEN])).expect("a good command line");
    match cli.command {
        CliCommand::Device(command) => device::run(command, cli.output).await,
        other => panic!("not a device command: {other:?}"),
    }
}

async fn get(addr: SocketAddr, path: &str) -> serde_json::Value {
    let client = ApiClient::new(vec![format!("http://{addr}")], TOKEN).expect("a client");
    client.get(path).await.expect("a response").body
}

#[actix_rt::test]
async fn a_device_is_created_changed_listed_and_deleted() {
    let (_, addr) = start_server();
    device(addr, &["create", "lamp:1"]).await.expect("created");
    let again = device(addr, &["create", "lamp:1"])
        .await
        .expect_err("it already exists");
    assert_eq!(again.exit, Exit::BadInput, "{again}");
    device(addr, &["disable", "lamp:1"]).await.expect("disabled");
    let registration = get(addr, "/api/v1/devices/lamp%3A1").await;
    assert_eq!(registration["status"], "disabled");
    let etag = registration["etag"].as_str().expect("an etag").to_owned();
    let stale = device(addr, &["update", "lamp:1", "--status", "enabled", "--etag", "999"]).await;
    assert!(stale.expect_err("a stale etag").advice.contains("read it again"));
    device(addr, &["update", "lamp:1", "--status", "enabled", "--etag", &etag])
        .await
        .expect("updated");
    for output in ["table", "json"] {
        device(addr, &["get", "lamp:1", "--output", output])
            .await
            .expect("read");
        let list = [
            "list",
            "--filter",
            "status=enabled and id=lamp*",
            "--limit",
            "10",
            "--output",
            output,
        ];
        device(addr, &list).await.expect("listed");
    }
    device(addr, &["delete", "lamp:1"]).await.expect("deleted");
    let gone = device(addr, &["get", "lamp:1"]).await.expect_err("it is gone");
    assert_eq!(gone.exit, Exit::BadInput);
    assert!(gone.to_string().contains("404"), "{gone}");
}

#[actix_rt::test]
async fn a_twin_is_patched_and_telemetry_read() {
    let (_, addr) = start_server();
    device(addr, &["create", "d"]).await.expect("created");
    let patch = ["twin", "d", "--desired", r#"{"lit":true}"#, "--tags", r#"{"floor":3}"#];
    device(addr, &patch).await.expect("patched");
    let twin = get(addr, "/api/v1/devices/d/twin").await;
    assert_eq!(
        (&twin["desired"], &twin["tags"]),
        (&json!({"lit": true}), &json!({"floor": 3}))
    );
    device(addr, &["twin", "d"]).await.expect("read");
    let client = ApiClient::new(vec![format!("http://{addr}")], TOKEN).expect("a client");
    let path = "/api/v1/devices/d/telemetry";
    let body = Some(("application/json", json!({"t": 20})));
    let sent = ApiRequest {
        path,
        headers: vec![],
        body,
    };
    let response = client.send(reqwest::Method::POST, sent).await.expect("stored");
    assert!(response.receipt.is_some(), "an acknowledged write has a receipt");
    for output in ["table", "json"] {
        device(addr, &["telemetry", "d", "--limit", "1", "--output", output])
            .await
            .expect("read");
    }
}

#[actix_rt::test]
async fn unknown_outcome_is_distinct_from_failure() {
    let (fake, addr) = start_server();
    fake.inject_fault(InjectedCallFault::Error(actors::ports::CallError::Unknown));
    let unknown = device(addr, &["create", "d"]).await.expect_err("no response");
    assert_eq!(unknown.exit, Exit::Unavailable);
    assert!(
        unknown.message.contains("is unknown") && unknown.advice.contains("check the current state before retrying"),
        "{unknown}"
    );
    let what = "queue".to_owned();
    fake.inject_fault(InjectedCallFault::Error(actors::ports::CallError::Overloaded { what }));
    let refused = device(addr, &["create", "d"]).await.expect_err("refused");
    assert_eq!(refused.exit, Exit::Unavailable);
    assert!(refused.advice.contains("nothing was changed"), "{refused}");
}

#[actix_rt::test]
async fn unreachable_node_is_skipped() {
    let (_, addr) = start_server();
    let closed = std::net::TcpListener::bind("127.0.0.1:0")
        .and_then(|l| l.local_addr())
        .expect("a port");
    let bases = vec![format!("http://{closed}"), format!("http://{addr}/")];
    let client = ApiClient::new(bases, TOKEN).expect("a client");
    client.get("/api/v1/cluster").await.expect("the second node responds");
    let wrong = ApiClient::new(vec![format!("http://{addr}")], "another-token").expect("a client");
    let refused = wrong.get("/api/v1/cluster").await.map(|_| ()).expect_err("refused");
    let refused = crate::failure::CliError::from(refused);
    assert!(refused.advice.contains("--token"), "{refused}");
}

/// The response types of `cluster up`, `status` and `drain` match the HTTP API.
#[actix_rt::test]
async fn cluster_response_parses() {
    let (_, addr) = start_server();
    let view: ClusterView = serde_json::from_value(get(addr, "/api/v1/cluster").await).expect("a view");
    assert!(!view.nodes.is_empty() && view.nodes.iter().all(|node| !node.state.is_empty()));
    assert!(view.feature_level.is_some());
    assert_eq!(node_local::view::shards_with_leader(&view), usize::from(fake::SHARDS));
}

/// A node must know the CLI's variables; otherwise it would report them as unknown.
#[test]
fn a_node_knows_every_variable_of_the_command_line() {
    fn visit(command: &clap::Command) {
        for argument in command.get_arguments() {
            if let Some(name) = argument.get_env().and_then(|name| name.to_str()) {
                assert!(node_config::OTHER_VARIABLES.contains(&name), "{name}");
            }
        }
        command.get_subcommands().for_each(visit);
    }
    visit(&Cli::command());
}

/// Tokens arrive with such extra characters from env files, the clipboard or `$(cat FILE)`.
#[actix_rt::test]
async fn token_is_trimmed_before_use() {
    let (_, addr) = start_server();
    let url = format!("http://{addr}");
    let list_devices = |token: String| {
        let line = ["holdfast", "device", "list", "--url", &url, "--token", &token];
        let cli = Cli::try_parse_from(line).expect("a good command line");
        async move {
            match cli.command {
                CliCommand::Device(command) => device::run(command, cli.output).await,
                other => panic!("not a device command: {other:?}"),
            }
        }
    };
    for template in ["T\n", "T\r", " T\r\n", "Bearer T", "\u{feff}T"] {
        list_devices(template.replace('T', TOKEN)).await.expect(template);
    }
    let broken = list_devices(TOKEN.replacen('-', "\n", 1))
        .await
        .expect_err("cannot be sent");
    assert!(
        broken.cause.contains("line break") && !broken.to_string().contains("of-the"),
        "{broken}"
    );
    let quoted = list_devices(format!("\"{TOKEN}\"")).await.expect_err("another token");
    assert!(quoted.cause.contains("quotation mark"), "{quoted}");
}
