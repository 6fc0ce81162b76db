//! A production cluster whose configuration has no operator token shows one at its first start:
//! once, on one node's standard output, and nowhere else.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::disallowed_methods)] // a test that cannot go on ends

use std::fs;

use holdfast_tests::clients::dev::{exit_and_output, holdfast};
use holdfast_tests::clients::eventually;
use holdfast_tests::clients::production_cluster::ProductionCluster;
use nix::sys::signal::Signal;

/// There are no devices here whose keys would need wrapping.
const PLAIN: &str = "keys_at_rest = \"plain\"";

/// The token in a node's standard output.
fn printed_token(founders: &ProductionCluster, id: usize) -> Option<String> {
    let (out, _) = founders.output(id);
    let found = out.split_whitespace().find(|word| word.starts_with("hft-"));
    // A whole one: what follows it has been written as well.
    found.filter(|_| out.contains("token revoke")).map(str::to_owned)
}

fn wait_ready(founders: &ProductionCluster, id: usize) {
    eventually("the node serves", || {
        let response = founders
            .http(id, "")
            .try_send(reqwest::Method::GET, "/readyz", &[], Vec::new())?;
        (response.status == 200).then_some(())
    });
}

/// Asks a node that may not have applied everything yet.
fn wait_token_accepted(founders: &ProductionCluster, id: usize, token: &str) {
    let http = founders.http(id, token);
    eventually("the token counts", || {
        (http.get("/api/v1/cluster").status == 200).then_some(())
    });
}

/// Long enough after a start: whatever was to be made has been made once the log says so.
fn assert_no_token_created(founders: &ProductionCluster, id: usize) {
    wait_ready(founders, id);
    let (_, log) = founders.output(id);
    assert!(!log.contains("made the first operator token"), "{log}");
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
    let tokens = http.get("/api/v1/tokens").expect(200).json();
    assert_eq!(tokens["items"][0]["id"], id);
    assert_eq!(tokens["items"][0]["role"], "owner");
    assert_eq!(tokens["items"].as_array().unwrap().len(), 1);
    // Nobody else has any power here.
    founders.http(1, "0123456789abcdef").get("/api/v1/cluster").problem(401);

    // Neither in the log, nor on the disk, nor in what a node tells of itself, nor in a bundle.
    let (out, log) = founders.output(1);
    assert_eq!(out.matches(secret).count(), 1, "{out}");
    assert!(log.contains("made the first operator token") && !log.contains(secret));
    let log = http.get("/api/v1/node/log/lines").body;
    assert!(!String::from_utf8_lossy(&log).contains(secret));
    let bundle = founders.path().join("bundle.tar.gz");
    let (url, file) = (format!("http://{}", founders.http_at(1)), bundle.to_str().unwrap());
    let output = holdfast(&["support-bundle", "--url", &url, "--token", &token, "--file", file]);
    assert_eq!(exit_and_output(&output).0, 0, "{}", exit_and_output(&output).1);
    let unpacked = std::process::Command::new("tar")
        .args(["-xzOf", file])
        .output()
        .unwrap();
    assert!(unpacked.status.success() && !String::from_utf8_lossy(&unpacked.stdout).contains(secret));
    founders.kill(1);
    assert_eq!(founders.files_with(&[secret.as_bytes()]), [] as [std::path::PathBuf; 0]);

    // A restart shows nothing, and the token goes on.
    founders.start(1);
    assert_no_token_created(&founders, 1);
    wait_token_accepted(&founders, 1, &token);
    // Neither does one after the token is gone: whoever has none left gives one by the configuration.
    let http = founders.http(1, &token);
    http.send("DELETE", &format!("/api/v1/tokens/{id}"), &[], "")
        .expect(204);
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
    founders.ids().for_each(|id| wait_ready(&founders, id));
    let token = eventually("one of them shows it", || {
        founders.ids().find_map(|id| printed_token(&founders, id))
    });
    founders.ids().for_each(|id| wait_token_accepted(&founders, id, &token));
    let tokens = founders.http(2, &token).get("/api/v1/tokens").expect(200).json();
    assert_eq!(tokens["items"].as_array().unwrap().len(), 1, "{tokens}");
    for _ in 0..2 {
        founders.ids().for_each(|id| founders.kill(id));
        founders.start_all();
        founders.ids().for_each(|id| assert_no_token_created(&founders, id));
        founders.ids().for_each(|id| wait_token_accepted(&founders, id, &token));
    }
    // In all their runs together it was shown once.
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
    let tokens = founders.http(1, token).get("/api/v1/tokens").expect(200).json();
    assert_eq!(tokens["items"].as_array().unwrap().len(), 0, "{tokens}");
    assert_eq!(founders.output(1).0, "");
}
