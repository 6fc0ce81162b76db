//! Records outside the data directory that this host has had a node (`rejoin.host_file`, `docs/internals/adr/0117`).
//!
//! An empty data directory does not show whether its cluster is new, its disk was lost, or its disk is not mounted.
//! The host file does.

use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use actors::id::NodeId;
use cluster::fitness::UnhealthyReason;
use cluster::Cluster;
use node_config::NodeConfig;
use serde::{Deserialize, Serialize};

use super::ServeError;

/// Short, so that the file exists before the first device has stored anything.
const FORMING_POLL_INTERVAL: Duration = Duration::from_millis(50);
const UPDATE_INTERVAL: Duration = Duration::from_secs(2);

/// The contents of the host file. The default represents a file that an operator has created, which may be empty.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HostRecord {
    cluster: Option<String>,
    pub host: Option<NodeId>,
    pub shards: Option<u16>,
    /// The cluster has never had another node, so there is none to wait for.
    pub single_node: bool,
    data_dir: PathBuf,
    /// The root of the file system that holds `data_dir`.
    mount_point: Option<PathBuf>,
}

/// Returns the record of a host whose data directory is empty, if it has had a node of the configured cluster.
///
/// # Errors
/// `UnmountedDisk` if the data is on a file system that is not mounted now.
pub fn check(config: &NodeConfig) -> Result<Option<HostRecord>, ServeError> {
    let Some(file) = &config.node.host_file else {
        return Ok(None);
    };
    let record = read(file).map_err(|source| ServeError::Disk {
        what: format!("cannot read the host file {}", file.display()),
        source,
    })?;
    let record = record.filter(|record| record.cluster.as_ref().is_none_or(|id| *id == config.cluster.id));
    let same_dir = record.iter().filter(|it| it.data_dir == absolute_data_dir(config));
    let mut mount_points = same_dir.filter_map(|it| it.mount_point.clone());
    match mount_points.find(|path| mount_point_of(path).as_ref() != Some(path)) {
        Some(mount_point) => Err(ServeError::UnmountedDisk {
            mount_point,
            file: file.clone(),
        }),
        None => Ok(record),
    }
}

/// Checks a host whose data directory is empty. An edge may start empty, because upstream has its devices.
///
/// # Errors
/// `SingleNodeDataLost` if `record` shows that the host had the only copy of its cluster's data.
pub fn check_single_node(config: &NodeConfig, record: Option<&HostRecord>) -> Result<(), ServeError> {
    match (&config.node.host_file, record) {
        (Some(file), Some(record)) if record.single_node && config.edge.is_none() => {
            Err(ServeError::SingleNodeDataLost {
                dir: config.node.data_dir.clone(),
                file: file.clone(),
            })
        }
        _ => Ok(()),
    }
}

/// Keeps the host file current from the moment when the cluster has formed, and reports a failure to write it. An
/// edge does not need the file.
pub fn maintain(config: &NodeConfig, cluster: &Cluster) {
    let Some(file) = config.node.host_file.clone() else {
        return;
    };
    let base = HostRecord {
        cluster: Some(config.cluster.id.clone()),
        data_dir: absolute_data_dir(config),
        mount_point: mount_point_of(&config.node.data_dir),
        ..HostRecord::default()
    };
    cluster.supervise_local(
        "the host file writer",
        (file, base, config.edge.is_none()),
        |cluster, (file, base, is_needed)| async move {
            while cluster.catalog().shards.is_empty() {
                tokio::time::sleep(FORMING_POLL_INTERVAL).await;
            }
            let mut written = None;
            loop {
                let catalog = cluster.catalog();
                let record = HostRecord {
                    host: Some(catalog.host_of(cluster.gateway().node)),
                    shards: u16::try_from(catalog.shards.len()).ok(),
                    single_node: catalog.nodes.len() == 1,
                    ..base.clone()
                };
                drop(catalog);
                if written.as_ref() != Some(&record) {
                    let (path, wanted) = (file.clone(), record.clone());
                    let result = tokio::task::spawn_blocking(move || write(&path, &wanted)).await;
                    let failure = result.unwrap_or_else(|error| Err(io::Error::other(error))).err();
                    written = failure.is_none().then_some(record);
                    let detail = failure.filter(|_| is_needed).map(|error| {
                        let file = file.display();
                        format!(
                            "cannot write {file}: {error}; create it as an empty file, see \
                             docs/operate/repair.md#host-file"
                        )
                    });
                    cluster.health().report(UnhealthyReason::HostFile, detail);
                }
                cluster::aligned_tick::sleep(UPDATE_INTERVAL).await;
            }
        },
    );
}

/// Contents that cannot be parsed count as an empty file, which still prevents a bootstrap.
fn read(file: &Path) -> io::Result<Option<HostRecord>> {
    match fs::read(file) {
        Ok(bytes) => Ok(Some(serde_json::from_slice(&bytes).unwrap_or_default())),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

/// An operator's file is sufficient where the node cannot write, as in a Kubernetes ConfigMap.
fn write(file: &Path, record: &HostRecord) -> io::Result<()> {
    let found = read(file)?;
    if found.as_ref() == Some(record) {
        return Ok(());
    }
    match cluster::storage::file::replace_raw(file, &serde_json::to_vec_pretty(record)?) {
        Err(_) if found == Some(HostRecord::default()) => Ok(()),
        result => result,
    }
}

fn absolute_data_dir(config: &NodeConfig) -> PathBuf {
    std::path::absolute(&config.node.data_dir).unwrap_or_default()
}

/// The topmost ancestor on the same device. Unlike the mount table, this ignores the bind mounts of a sandbox.
fn mount_point_of(path: &Path) -> Option<PathBuf> {
    let device = |path: &Path| fs::metadata(path).ok().map(|metadata| metadata.dev());
    let path = path.canonicalize().ok()?;
    let own = device(&path);
    let on_device = path.ancestors().take_while(|ancestor| device(ancestor) == own);
    on_device.last().map(Path::to_owned)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::super::join::resolve_identity;
    use super::*;

    const CONFIG: &str = r#"node = { id = 1, data_dir = "data" }
rejoin.host_file = "node.host"
security.operator_token = "0123456789abcdef"
[cluster]
id = "c"
secret = "0123456789abcdef"
replication = 1
members = [{ id = 1, peer = "127.0.0.1:7400", mqtt = "127.0.0.1:1883", http = "127.0.0.1:8080" }]
"#;

    fn host(dir: &Path) -> (NodeConfig, PathBuf, HostRecord) {
        let read = node_config::parse(&dir.join("node.toml"), CONFIG, BTreeMap::new());
        let config = read.expect("accepted").0;
        let record = HostRecord {
            cluster: Some("c".into()),
            data_dir: absolute_data_dir(&config),
            mount_point: mount_point_of(dir),
            ..HostRecord::default()
        };
        (config, dir.join("node.host"), record)
    }

    #[test]
    fn any_file_but_that_of_another_cluster_marks_the_host() {
        let dir = tempfile::tempdir().expect("temp dir");
        let (config, file, mut record) = host(dir.path());
        assert_eq!(check(&config).expect("no file"), None);
        for text in ["", "true\r\n", "{\"cluster\": \"c"] {
            fs::write(&file, text).expect("written");
            assert_eq!(check(&config).expect(text), Some(HostRecord::default()));
        }
        write(&file, &record).expect("written");
        assert_eq!(check(&config).expect("the disk is mounted"), Some(record.clone()));
        record.cluster = Some("other".into());
        write(&file, &record).expect("written");
        assert_eq!(check(&config).expect("the host is reused"), None);
    }

    #[actix_rt::test]
    async fn single_node_starts_empty_only_without_its_host_file() {
        let dir = tempfile::tempdir().expect("temp dir");
        let (mut config, file, mut record) = host(dir.path());
        config.listen.peer.set_port(0);
        record.single_node = true;
        write(&file, &record).expect("written");
        let error = resolve_identity(&config).await.expect_err("its data is lost");
        assert!(matches!(error, ServeError::SingleNodeDataLost { .. }), "{error}");
        fs::remove_file(&file).expect("removed");
        assert_eq!(resolve_identity(&config).await.expect("a new cluster").id, 1);
    }

    #[test]
    fn unmounted_disk_is_refused_unless_the_data_directory_has_moved() {
        let dir = tempfile::tempdir().expect("temp dir");
        let (config, file, mut record) = host(dir.path());
        assert_eq!(mount_point_of(Path::new("/proc/sys")), Some("/proc".into()));
        for mount_point in [dir.path().to_owned(), dir.path().join("missing")] {
            record.mount_point = Some(mount_point);
            write(&file, &record).expect("written");
            let error = check(&config).expect_err("nothing is mounted there");
            assert!(matches!(error, ServeError::UnmountedDisk { .. }), "{error}");
        }
        record.data_dir = "/mnt/former".into();
        write(&file, &record).expect("written");
        check(&config).expect("the old disk is no longer used");
    }

    #[test]
    fn unwritable_file_is_a_failure_until_an_operator_creates_it() {
        let dir = tempfile::tempdir().expect("temp dir");
        let (_, file, record) = host(dir.path());
        // Blocks the temporary file, also for root.
        fs::create_dir(dir.path().join("node.tmp")).expect("made");
        write(&file, &record).expect_err("the file cannot be written");
        fs::write(&file, "").expect("written");
        write(&file, &record).expect("the empty file is sufficient");
    }
}
