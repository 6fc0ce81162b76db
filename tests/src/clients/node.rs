//! Scripts under `tests/node`: programs with Azure's SDKs for Node, and people with a browser.

use std::path::Path;
use std::process::Command;

use super::dev::DevCluster;
use super::python::run_script;

/// Runs one scenario of a script against the cluster.
///
/// # Panics
/// With what the script said, when it ends with anything but 0; or when what the scripts need is not there.
pub fn run(cluster: &DevCluster, script: &str, scenario: &str) {
    if !super::lab::has(super::lab::NODE) {
        return;
    }
    let cache = std::env::var("HOLDFAST_CACHE").expect("`make test` sets HOLDFAST_CACHE");
    let modules = Path::new(&cache).join("node/node_modules");
    assert!(
        modules.join("playwright-core").exists(),
        "{} lacks what the scripts need; run .ci/setup.sh",
        modules.display()
    );
    let mut command = Command::new("node");
    command
        .env("NODE_PATH", modules)
        // The SDK for programs has no other way to be told whom to trust.
        .env("NODE_EXTRA_CA_CERTS", cluster.path().join("ca/ca.pem"))
        .arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("node").join(script));
    run_script(command, cluster, (script, scenario), |_| false);
}
