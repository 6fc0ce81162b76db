//! A production cluster without a configured operator token generates one at its first start and prints it once, only
//! on one node's standard output.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::disallowed_methods)] // tests panic on failure

use std::fs;

use holdfast_tests::clients::dev::{expect_exit, holdfast};
use holdfast_tests::clients::eventually;
use holdfast_tests::clients::production_cluster::ProductionCluster;
use nix::sys::signal::Signal;

/// These tests have no device keys to wrap.
const PLAIN: &str = "keys_at_rest = \"plain\"";

/// Extracts the token from a node's standard output.
fn printed_token(founders: &ProductionCluster, id: usize) -> Option<String> {
    let (out, _) = founders.output(id);
    let found = out.split_whitespace().find(|word| word.starts_with("hft-"));
    // The token is complete once the text after it has been written.
    found.filter(|_| out.contains("token revoke")).map(str::to_owned)
}

/// Waits until the node accepts the token; it may still be applying its log.
fn wait_token_accepted(founders: &ProductionCluster, id: usize, token: &str) {
    founders.http(id, token).wait_for_status("/api/v1/cluster", 200);
}

/// Waits until the node is ready and asserts that it did not create a first token.
fn assert_no_token_created(founders: &ProductionCluster, id: usize) {
    founders.http(id, "").wait_ready();
    let (_, log) = founders.output(id);
    assert!(!log.contains("created the first operator token"), "{log}");
}

#[test]
fn first_start_prints_a_token_once_and_stores_its_hash() {
    let mut founders = ProductionCluster::configure(1, PLAIN, "");
    founders.start(1);
    let token = eventually("a token is shown", || printed_token(&founders, 1));
    wait_token_accepted(&founders, 1, &token);
    let (_, rest) = token.split_once('-').unwrap();
    let (id, secret) = rest.split_once('-').unwrap();
    let http = founders.http(1, &token);
    let tokens = http.get_json("/api/v1/tokens");
    assert_eq!(tokens["items"][0]["id"], id);
    assert_eq!(tokens["items"][0]["role"], "owner");
    assert_eq!(tokens["items"].as_array().unwrap().len(), 1);
    // Other tokens are rejected.
    founders.http(1, "0123456789abcdef").get("/api/v1/cluster").problem(401);

    // The secret is not in the log, on disk, in the log API or in a support bundle.
    let (out, log) = founders.output(1);
    assert_eq!(out.matches(secret).count(), 1, "{out}");
    assert!(log.contains("created the first operator token") && !log.contains(secret));
    let log = http.get("/api/v1/node/log/lines").body;
    assert!(!String::from_utf8_lossy(&log).contains(secret));
    let bundle = founders.path().join("bundle.tar.gz");
    let (url, file) = (format!("http://{}", founders.http_at(1)), bundle.to_str().unwrap());
    let output = holdfast(&["support-bundle", "--url", &url, "--token", &token, "--file", file]);
    expect_exit(&output, 0);
    let unpacked = std::process::Command::new("tar")
        .args(["-xzOf", file])
        .output()
        .unwrap();
    assert!(unpacked.status.success() && !String::from_utf8_lossy(&unpacked.stdout).contains(secret));
    founders.kill(1);
    assert_eq!(founders.files_with(&[secret.as_bytes()]), [] as [std::path::PathBuf; 0]);

    // A restart prints no token, and the existing one stays valid.
    founders.start(1);
    assert_no_token_created(&founders, 1);
    wait_token_accepted(&founders, 1, &token);
    // No new token is printed after revocation either; access is recovered by configuring one.
    let http = founders.http(1, &token);
    http.delete(&format!("/api/v1/tokens/{id}")).expect(204);
    founders.kill(1);
    founders.start(1);
    assert_no_token_created(&founders, 1);
    founders.http(1, &token).get("/api/v1/cluster").problem(401);
    assert_eq!(printed_token(&founders, 1), None);
    let file = founders.config(1);
    let text = fs::read_to_string(&file).unwrap();
    let token = "a-way-back-for-the-owner";
    fs::write(
        &file,
        text.replace(
            "mode = \"production\"",
            &format!("mode = \"production\"\noperator_token = \"{token}\""),
        ),
    )
    .unwrap();
    founders.signal(1, Signal::SIGHUP);
    wait_token_accepted(&founders, 1, token);
}

#[test]
fn three_nodes_print_only_one_token() {
    let mut founders = ProductionCluster::configure(3, PLAIN, "");
    founders.start_all();
    founders.ids().for_each(|id| founders.http(id, "").wait_ready());
    let token = eventually("one node prints the token", || {
        founders.ids().find_map(|id| printed_token(&founders, id))
    });
    founders.ids().for_each(|id| wait_token_accepted(&founders, id, &token));
    let tokens = founders.http(2, &token).get_json("/api/v1/tokens");
    assert_eq!(tokens["items"].as_array().unwrap().len(), 1, "{tokens}");
    for _ in 0..2 {
        founders.ids().for_each(|id| founders.kill(id));
        founders.start_all();
        founders.ids().for_each(|id| assert_no_token_created(&founders, id));
        founders.ids().for_each(|id| wait_token_accepted(&founders, id, &token));
    }
    // The token was printed once across all nodes and runs.
    let outs = fs::read_dir(founders.path()).unwrap().flatten();
    let outs = outs.filter(|entry| entry.path().extension().is_some_and(|kind| kind == "out"));
    let times_printed: usize = outs
        .map(|out| fs::read_to_string(out.path()).unwrap().matches("hft-").count())
        .sum();
    assert_eq!(times_printed, 1);
}

#[test]
fn no_token_is_printed_if_one_is_configured() {
    let token = "a-token-that-the-owner-chose";
    let mut founders = ProductionCluster::configure(1, &format!("operator_token = \"{token}\"\n{PLAIN}"), "");
    founders.start(1);
    assert_no_token_created(&founders, 1);
    wait_token_accepted(&founders, 1, token);
    let tokens = founders.http(1, token).get_json("/api/v1/tokens");
    assert_eq!(tokens["items"].as_array().unwrap().len(), 0, "{tokens}");
    assert_eq!(founders.output(1).0, "");
}
