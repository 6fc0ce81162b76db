//! An S3-compatible store of other people's making, SeaweedFS, for one test: on this machine, with a bucket, and gone
//! when the test ends.

use std::fs::{self, File};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use serde_json::{json, Value};

use super::dev::free_ports;
use super::http::TestHttpClient;
use super::{deploy, eventually};

const TOOLS: &str = "seaweedfs/bin";
/// Its own, so that no other test's node finds a port taken.
const HOST: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 9);
pub const BUCKET: &str = "fleet";
pub const KEY_ID: &str = "holdfast";
pub const SECRET: &str = "a-secret-by-chance";

/// A running store, or one that is away for a while.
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
    /// When it does not come up.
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
        assert!(created.status < 300, "the bucket: {}", created.status);
        store
    }

    /// Starts it again, with everything that it held.
    ///
    /// # Panics
    /// When it does not come up.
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
            .stdout(log.try_clone().expect("a descriptor is left"))
            .stderr(log)
            .spawn();
        self.child = Some(child.expect("the store can be started"));
        eventually("the store answers", || {
            TcpStream::connect((HOST, self.base)).ok()?;
            // The volumes come last: before them nothing can be written.
            let probe = self
                .filer()
                .try_send(reqwest::Method::PUT, "/probe", &[], b"x".to_vec())?;
            (probe.status < 300).then_some(())
        });
    }

    /// `kill -9`: what asks it finds nobody.
    pub fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            // It is our child and not reaped, so its pid is still its own.
            let _ = child.kill();
            let _ = child.wait();
        }
    }

    pub fn endpoint(&self) -> String {
        format!("http://{HOST}:{}", self.base)
    }

    /// As people write it.
    pub fn backup_url(&self, prefix: &str) -> String {
        format!("s3://{BUCKET}/{prefix}")
    }

    /// What a node or a command is told of the store, but for the depot itself.
    pub fn variables(&self) -> [(&'static str, String); 3] {
        [
            ("HOLDFAST_BACKUP_ENDPOINT", self.endpoint()),
            ("HOLDFAST_BACKUP_ACCESS_KEY_ID", KEY_ID.to_owned()),
            ("HOLDFAST_BACKUP_SECRET_ACCESS_KEY", SECRET.to_owned()),
        ]
    }

    /// Everything below a prefix, in the order of the names.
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
                match is_folder(entry) {
                    true => folders.push(name),
                    false => found.push(TestStoreObject {
                        name,
                        bytes: entry["FileSize"].as_u64().unwrap_or(0),
                    }),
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

    /// Puts other bytes in the place of an object's.
    ///
    /// # Panics
    /// When it does not take them.
    pub fn write(&self, name: &str, bytes: Vec<u8>) {
        let path = format!("/buckets/{BUCKET}/{name}");
        let written = self.filer().send("PUT", &path, &[], bytes);
        assert!(written.status < 300, "{name}: {}", written.status);
    }

    pub fn log(&self) -> PathBuf {
        self.dir.path().join("log")
    }

    /// Its files without S3 in front: what a test does here, no client has to sign.
    fn filer(&self) -> TestHttpClient {
        TestHttpClient::new(SocketAddr::from((HOST, self.base + 6)), "none").without_token()
    }
}

impl Drop for TestObjectStore {
    fn drop(&mut self) {
        self.kill();
    }
}

/// The highest bit of Go's file modes.
fn is_folder(entry: &Value) -> bool {
    entry["Mode"].as_u64().unwrap_or(0) & 1 << 31 != 0
}
