//! Runs SeaweedFS as a local S3-compatible object store with one bucket, for the duration of one test.

use std::fs::{self, File};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use serde_json::{json, Value};

use super::dev::free_ports;
use super::http::TestHttpClient;
use super::{deploy, eventually};

const TOOLS: &str = "seaweedfs/bin";
/// A dedicated loopback address, to avoid port conflicts with the nodes of other tests.
const HOST: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 9);
pub const BUCKET: &str = "fleet";
pub const KEY_ID: &str = "holdfast";
pub const SECRET: &str = "a-secret-by-chance";

/// An object store that can be killed and restarted.
pub struct TestObjectStore {
    dir: tempfile::TempDir,
    base: u16,
    child: Option<Child>,
}

/// An object in the bucket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TestStoreObject {
    pub name: String,
    pub bytes: u64,
}

impl TestObjectStore {
    /// # Panics
    /// If the store fails to start.
    pub fn start() -> Self {
        let dir = tempfile::Builder::new().prefix("holdfast-store-").tempdir();
        let dir = dir.expect("a temporary directory");
        let identity = json!({ "identities": [{
            "name": KEY_ID,
            "credentials": [{ "accessKey": KEY_ID, "secretKey": SECRET }],
            "actions": ["Admin", "Read", "List", "Tagging", "Write"],
        }]});
        fs::write(dir.path().join("s3.json"), identity.to_string()).expect("written");
        fs::create_dir(dir.path().join("data")).expect("made");
        let mut store = Self {
            dir,
            base: free_ports(10),
            child: None,
        };
        store.restart();
        let created = store.filer().send("POST", &format!("/buckets/{BUCKET}/"), &[], "");
        assert!(created.status < 300, "failed to create the bucket: {}", created.status);
        store
    }

    /// Starts the process with its existing data.
    ///
    /// # Panics
    /// If the store fails to start.
    pub fn restart(&mut self) {
        let port = |name: &str, offset: u16| format!("-{name}={}", self.base + offset);
        let log = File::create(self.dir.path().join("log")).expect("written");
        let child = Command::new(deploy::tool(TOOLS, "weed"))
            .current_dir(self.dir.path())
            .args([
                "-logtostderr=true",
                "server",
                "-dir=data",
                "-filer",
                "-s3",
                "-s3.config=s3.json",
            ])
            .args(["-volume.max=100", "-master.volumeSizeLimitMB=64", "-s3.port.iceberg=0"])
            .args([format!("-ip={HOST}"), format!("-ip.bind={HOST}")])
            .args([port("s3.port", 0), port("s3.port.grpc", 1)])
            .args([port("master.port", 2), port("master.port.grpc", 3)])
            .args([port("volume.port", 4), port("volume.port.grpc", 5)])
            .args([port("filer.port", 6), port("filer.port.grpc", 7)])
            .stdin(Stdio::null())
            .stdout(log.try_clone().expect("a free file descriptor"))
            .stderr(log)
            .spawn();
        self.child = Some(child.expect("the store can be started"));
        eventually("the store responds", || {
            TcpStream::connect((HOST, self.base)).ok()?;
            // Volumes become ready last, and writes fail until then.
            let probe = self
                .filer()
                .try_send(reqwest::Method::PUT, "/probe", &[], b"x".to_vec())?;
            (probe.status < 300).then_some(())
        });
    }

    /// Kills the store with SIGKILL.
    pub fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            // The child has not been reaped, so its pid cannot have been reused.
            let _ = child.kill();
            let _ = child.wait();
        }
    }

    pub fn endpoint(&self) -> String {
        format!("http://{HOST}:{}", self.base)
    }

    /// The `s3://` URL of a backup location with this prefix.
    pub fn backup_url(&self, prefix: &str) -> String {
        format!("s3://{BUCKET}/{prefix}")
    }

    /// Environment variables with the endpoint and credentials, without the backup location.
    pub fn variables(&self) -> [(&'static str, String); 3] {
        [
            ("HOLDFAST_BACKUP_ENDPOINT", self.endpoint()),
            ("HOLDFAST_BACKUP_ACCESS_KEY_ID", KEY_ID.to_owned()),
            ("HOLDFAST_BACKUP_SECRET_ACCESS_KEY", SECRET.to_owned()),
        ]
    }

    /// The environment variables that put a cluster's archive in this store.
    pub fn archive_variables(&self) -> [(&'static str, String); 4] {
        [
            ("HOLDFAST_ARCHIVE_URL", self.backup_url("archive")),
            ("HOLDFAST_ARCHIVE_ENDPOINT", self.endpoint()),
            ("HOLDFAST_ARCHIVE_ACCESS_KEY_ID", KEY_ID.to_owned()),
            ("HOLDFAST_ARCHIVE_SECRET_ACCESS_KEY", SECRET.to_owned()),
        ]
    }

    /// All objects under a prefix, sorted by name.
    pub fn objects(&self, prefix: &str) -> Vec<TestStoreObject> {
        let mut found = Vec::new();
        let mut folders = vec![prefix.trim_matches('/').to_owned()];
        while let Some(folder) = folders.pop() {
            let path = format!("/buckets/{BUCKET}/{folder}/?limit=100000");
            let listed = self.filer().send("GET", &path, &[("accept", "application/json")], "");
            if listed.status == 404 {
                continue;
            }
            for entry in listed.json()["Entries"].as_array().into_iter().flatten() {
                let full = entry["FullPath"].as_str().unwrap_or_default();
                let name = full.trim_start_matches(&format!("/buckets/{BUCKET}/")).to_owned();
                if is_folder(entry) {
                    folders.push(name)
                } else {
                    found.push(TestStoreObject {
                        name,
                        bytes: entry["FileSize"].as_u64().unwrap_or(0),
                    })
                }
            }
        }
        found.sort_by(|a, b| a.name.cmp(&b.name));
        found
    }

    pub fn read(&self, name: &str) -> Vec<u8> {
        let path = format!("/buckets/{BUCKET}/{name}");
        self.filer().get(&path).expect(200).body
    }

    /// Overwrites an object.
    ///
    /// # Panics
    /// If the write fails.
    pub fn write(&self, name: &str, bytes: Vec<u8>) {
        let path = format!("/buckets/{BUCKET}/{name}");
        let written = self.filer().send("PUT", &path, &[], bytes);
        assert!(written.status < 300, "{name}: {}", written.status);
    }

    pub fn log(&self) -> PathBuf {
        self.dir.path().join("log")
    }

    /// Client for the filer API, which bypasses S3 and needs no request signing.
    fn filer(&self) -> TestHttpClient {
        TestHttpClient::new(SocketAddr::from((HOST, self.base + 6)), "none").without_token()
    }
}

impl Drop for TestObjectStore {
    fn drop(&mut self) {
        self.kill();
    }
}

/// Tests the directory flag, the highest bit of Go's file mode.
fn is_folder(entry: &Value) -> bool {
    entry["Mode"].as_u64().unwrap_or(0) & 1 << 31 != 0
}
