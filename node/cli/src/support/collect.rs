//! Queries every node and reads every node directory. Collection failures are recorded as missing items; only a failure
//! to write the archive is an error.

use std::io::{Read, Seek, SeekFrom};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use node_base::diagnostics;
use node_local::directory::{ClusterDirectory, NodeEntry};
use node_local::http_client;
use node_local::process::running;
use serde_json::{json, Value};

use super::archive::Archive;
use super::BundleSources;
use crate::failure::CliError;
use crate::output::ProgressLine;

/// Maximum size of one document from a node.
const DOCUMENT_BYTES_MAX: usize = 8 << 20;
const CONNECT_DEADLINE: Duration = Duration::from_secs(2);
const FETCH_DEADLINE: Duration = Duration::from_secs(10);
/// Maximum number of bytes from the RocksDB log.
const ROCKSDB_LOG_BYTES: u64 = 256 << 10;

const NOT_QUERIED: &str = "not queried: over HTTPS only the node at --url is contacted";

/// Paths requested from each node, and their file names in the archive.
const DOCUMENTS: [(&str, &str); 6] = [
    ("/api/v1/cluster", "cluster.json"),
    ("/api/v1/node", "node.json"),
    ("/api/v1/node/config", "config.json"),
    ("/api/v1/node/log", "log-filter.json"),
    ("/api/v1/node/log/lines", "recent.log"),
    ("/metrics", "metrics.txt"),
];

pub async fn all(
    sources: &BundleSources,
    log_bytes: u64,
    archive: &mut Archive,
    progress: &mut ProgressLine,
) -> Result<(), CliError> {
    if let Some(directory) = &sources.directory {
        progress.set_status("collecting the cluster status");
        cluster(directory, archive)?;
    }
    progress.set_status("querying the nodes");
    let requests = sources
        .nodes
        .iter()
        .map(|(id, url)| fetch_documents(&sources.http, id, url.as_deref(), &sources.token));
    for (id, documents) in futures::future::join_all(requests).await {
        let all_failed = documents.iter().all(|(_, document)| document.is_err());
        if let (true, Some((_, Err(reason)))) = (all_failed, documents.first()) {
            archive.record_missing(&format!("all API responses of node {id}"), reason);
            continue;
        }
        for (name, document) in documents {
            let path = format!("nodes/{id}/{name}");
            match document {
                Ok(bytes) if name.ends_with(".json") => archive.add(&path, &indented(&bytes))?,
                Ok(bytes) => archive.add(&path, &bytes)?,
                Err(reason) => archive.record_missing(&path, reason),
            }
        }
    }
    for node in sources.directory.iter().flat_map(|directory| &directory.file.nodes) {
        progress.set_status(&format!("reading the directory of node {}", node.id));
        local(node, log_bytes, archive)?;
    }
    Ok(())
}

fn cluster(directory: &ClusterDirectory, archive: &mut Archive) -> Result<(), CliError> {
    let mut file = serde_json::to_value(&directory.file).expect("plain data serializes to JSON");
    file["token"] = "[redacted]".into();
    archive.json("cluster.json", &file)?;
    for (format, name) in [("table", "status.txt"), ("json", "status.json")] {
        // Runs as a subprocess so that a crash in `status` cannot abort the collection.
        match status(directory, format) {
            Ok(text) => archive.add(name, &text)?,
            Err(reason) => archive.record_missing(name, reason),
        }
    }
    Ok(())
}

fn status(directory: &ClusterDirectory, format: &str) -> Result<Vec<u8>, std::io::Error> {
    let output = Command::new(node_base::program::current_binary())
        .args(["cluster", "status", "--output", format, "--dir"])
        .arg(&directory.path)
        .stdin(Stdio::null())
        .output()?;
    Ok([output.stdout, output.stderr].concat())
}

type NodeDocuments = Vec<(&'static str, Result<Vec<u8>, String>)>;

/// Builds an HTTP client for these URLs with [`http_client::build`].
pub fn client(urls: &[String], ca: Option<&Path>) -> Result<reqwest::Client, CliError> {
    let builder = reqwest::Client::builder()
        .no_proxy()
        .connect_timeout(CONNECT_DEADLINE)
        .timeout(FETCH_DEADLINE);
    http_client::build(builder, urls, ca)
}

/// Fetches the documents sequentially to avoid adding load to an unhealthy node.
async fn fetch_documents(
    client: &reqwest::Client,
    id: &str,
    url: Option<&str>,
    token: &str,
) -> (String, NodeDocuments) {
    let mut documents = NodeDocuments::new();
    let Some(url) = url else {
        documents.push((DOCUMENTS[0].1, Err(NOT_QUERIED.to_owned())));
        return (id.to_owned(), documents);
    };
    for (path, name) in DOCUMENTS {
        let document = fetch(client, &format!("{url}{path}"), token).await;
        // If the first request fails, skip the rest instead of waiting for each timeout.
        let is_unreachable = documents.is_empty() && document.is_err();
        documents.push((name, document));
        if is_unreachable {
            break;
        }
    }
    (id.to_owned(), documents)
}

async fn fetch(client: &reqwest::Client, url: &str, token: &str) -> Result<Vec<u8>, String> {
    let describe = |error: reqwest::Error| {
        let mut source: &dyn std::error::Error = &error;
        while let Some(inner) = source.source() {
            source = inner;
        }
        format!("{url}: {source}")
    };
    let mut response = client.get(url).bearer_auth(token).send().await.map_err(describe)?;
    let status = response.status();
    let mut bytes = Vec::new();
    while let Some(chunk) = response.chunk().await.map_err(describe)? {
        bytes.extend_from_slice(&chunk);
        if bytes.len() > DOCUMENT_BYTES_MAX {
            return Err(format!("{url}: more than {DOCUMENT_BYTES_MAX} bytes"));
        }
    }
    if status.is_success() {
        Ok(bytes)
    } else {
        Err(format!(
            "{url}: {status}: {}",
            String::from_utf8_lossy(&bytes[..bytes.len().min(300)])
        ))
    }
}

fn indented(bytes: &[u8]) -> Vec<u8> {
    match serde_json::from_slice::<Value>(bytes) {
        Ok(value) => format!("{value:#}\n").into_bytes(),
        Err(_) => bytes.to_vec(),
    }
}

/// Collects the local files of a node, whether or not it is running.
fn local(node: &NodeEntry, log_bytes: u64, archive: &mut Archive) -> Result<(), CliError> {
    let at = |name: &str| format!("nodes/{}/{name}", node.id);
    tail_into(&node.log, log_bytes, &at("node.log"), archive)?;
    archive.json(&at("disk.json"), &diagnostics::disk(&node.data_dir()))?;
    let rocksdb_log = node.data_dir().join("state").join("LOG");
    tail_into(&rocksdb_log, ROCKSDB_LOG_BYTES, &at("rocksdb/state.LOG"), archive)?;
    match running(node) {
        Some(process) => {
            for name in ["status", "limits", "io", "sched"] {
                match std::fs::read(format!("/proc/{}/{name}", process.pid)) {
                    Ok(bytes) => archive.add(&at(&format!("process/{name}")), &bytes)?,
                    Err(error) => archive.record_missing(&at(&format!("process/{name}")), error),
                }
            }
        }
        None => {
            archive.record_missing(&at("process/"), "the node is not running");
            // A stopped node cannot report its configuration, so read the file.
            let read = match node_config::load(&node.config) {
                Ok(config) => json!({ "settings": node_config::settings::to_json(&config.settings) }),
                Err(error) => json!({ "refused": error.to_string() }),
            };
            archive.json(&at("config-file.json"), &read)?;
        }
    }
    Ok(())
}

fn tail_into(file: &Path, bytes_max: u64, path: &str, archive: &mut Archive) -> Result<(), CliError> {
    match tail(file, bytes_max) {
        Ok(bytes) => archive.add(path, &bytes),
        Err(error) => {
            archive.record_missing(path, format!("{}: {error}", file.display()));
            Ok(())
        }
    }
}

/// Reads the end of a file. A partial first line is dropped, so that no fragment of a secret bypasses the redactor.
fn tail(file: &Path, bytes_max: u64) -> std::io::Result<Vec<u8>> {
    let mut file = std::fs::File::open(file)?;
    let from = file.metadata()?.len().saturating_sub(bytes_max);
    file.seek(SeekFrom::Start(from))?;
    let mut bytes = Vec::new();
    file.take(bytes_max).read_to_end(&mut bytes)?;
    if from > 0 {
        let line = bytes
            .iter()
            .position(|byte| *byte == b'\n')
            .map_or(bytes.len(), |at| at + 1);
        bytes.drain(..line);
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tail_returns_complete_lines() {
        let dir = tempfile::tempdir().expect("temp dir");
        let file = dir.path().join("log");
        std::fs::write(&file, "first\nsecond\nthird\n").expect("written");
        assert_eq!(tail(&file, 100).expect("read"), b"first\nsecond\nthird\n");
        assert_eq!(tail(&file, 10).expect("read"), b"third\n");
        assert_eq!(tail(&file, 3).expect("read"), b"");
        assert_eq!(tail(&file, 0).expect("read"), b"");
        assert!(tail(&dir.path().join("gone"), 10).is_err());
    }
}
