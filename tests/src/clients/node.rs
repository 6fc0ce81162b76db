//! Runs the scripts under `tests/node`, which use Azure's Node.js SDKs or a browser.

use std::path::Path;
use std::process::Command;

use super::dev::DevCluster;
use super::python::run_script;

/// Runs one scenario of a script against the cluster.
///
/// # Panics
/// With the script's output if it exits with a non-zero code, or if its dependencies are missing.
pub fn run(cluster: &DevCluster, script: &str, scenario: &str) {
    if !super::lab::has(super::lab::NODE) {
        return;
    }
    let cache = std::env::var("HOLDFAST_CACHE").expect("`make test` sets HOLDFAST_CACHE");
    let modules = Path::new(&cache).join("node/node_modules");
    assert!(
        modules.join("playwright-core").exists(),
        "{} lacks the scripts' dependencies; run .ci/setup.sh",
        modules.display()
    );
    let mut command = Command::new("node");
    command
        .env("NODE_PATH", modules)
        // The service SDK has no other way to configure a trusted CA.
        .env("NODE_EXTRA_CA_CERTS", cluster.path().join("ca/ca.pem"))
        .arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("node").join(script));
    run_script(command, cluster, (script, scenario), |_| false);
}
