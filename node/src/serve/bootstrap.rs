//! Ensures that an initial member bootstraps its cluster only once. The file in `cluster.bootstrap_file` permits it and
//! is removed when the cluster has formed.
//!
//! If the data directory is empty later, the node has lost its data or was removed. With only itself as a configured
//! member, it would otherwise create a second cluster with the same id and secret.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::Path;
use std::time::Duration;

use cluster::storage::identity::is_volume_metadata;
use node_config::NodeConfig;
use tracing::warn;

use super::ServeError;

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Checks an initial member whose data directory has no identity.
///
/// # Errors
/// Fails if the directory is empty and the node has already bootstrapped, or if the bootstrap file cannot be removed.
pub fn check(config: &NodeConfig) -> Result<(), ServeError> {
    let dir = &config.node.data_dir;
    let Some(file) = config.cluster.bootstrap_file.as_ref().filter(|_| !holds_data(dir)) else {
        return Ok(());
    };
    match is_removable(file) {
        Ok(()) => Ok(()),
        Err(error) if error.kind() == ErrorKind::NotFound => Err(ServeError::AlreadyBootstrapped {
            dir: dir.clone(),
            file: file.clone(),
        }),
        Err(source) => Err(ServeError::BootstrapFileNotRemovable {
            file: file.clone(),
            source,
        }),
    }
}

/// Whether the directory contains a store. Stores without an identity are handled when they are opened.
pub fn holds_data(dir: &Path) -> bool {
    let is_store = |entry: &fs::DirEntry| entry.path().is_dir() && !is_volume_metadata(&entry.file_name());
    fs::read_dir(dir).is_ok_and(|entries| entries.flatten().any(|entry| is_store(&entry)))
}

/// Tests removability by renaming the file and back. This is the only reliable test with read-only mounts, ownership
/// and sticky directories.
fn is_removable(file: &Path) -> io::Result<()> {
    let mut other = file.as_os_str().to_owned();
    other.push(".tried");
    let other = Path::new(&other);
    // A crash between the two renames leaves the file under the temporary name.
    if file.exists() {
        fs::rename(file, other)?;
    } else if !other.exists() {
        return Err(ErrorKind::NotFound.into());
    }
    fs::rename(other, file)
}

/// Removes the bootstrap file. Call this once the data directory has an identity. A node that waits for other members
/// keeps the file until `has_formed`, because it needs it again after a restart.
pub fn complete(config: &NodeConfig, has_formed: impl Fn() -> bool + 'static) {
    let Some(file) = config.cluster.bootstrap_file.clone() else {
        return;
    };
    if config.cluster.members.len() <= 1 || has_formed() {
        return remove_or_warn(&file);
    }
    actix_rt::spawn(async move {
        while !has_formed() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        remove_or_warn(&file);
    });
}

fn remove_or_warn(file: &Path) {
    match remove(file) {
        Err(error) if error.kind() != ErrorKind::NotFound => {
            let file = file.display();
            warn!(%file, %error, "failed to remove the bootstrap file, which is no longer needed");
        }
        _ => {}
    }
}

/// Removes the file durably, even across a power failure.
fn remove(file: &Path) -> io::Result<()> {
    fs::remove_file(file)?;
    let dir = file.parent().filter(|dir| !dir.as_os_str().is_empty());
    File::open(dir.unwrap_or(Path::new(".")))?.sync_all()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use actors::time::Timestamp;
    use cluster::storage::identity::{DirIdentity, ExpectedIdentity};

    use super::super::join;
    use super::*;

    const INITIAL_MEMBER_CONFIG: &str = r#"[node]
id = 1
data_dir = "data"
[cluster]
id = "c"
secret = "0123456789abcdef"
shards = 4
replication = 1
begin_file = "begin"
members = [{ id = 1, peer = "127.0.0.1:7400", mqtt = "127.0.0.1:1883", http = "127.0.0.1:8080" }]
[security]
operator_token = "0123456789abcdef"
"#;

    #[actix_rt::test]
    async fn initial_member_bootstraps_only_once() {
        let dir = tempfile::tempdir().expect("temp dir");
        let read = node_config::parse(&dir.path().join("node.toml"), INITIAL_MEMBER_CONFIG, BTreeMap::new());
        let mut config = read.expect("accepted").0;
        config.listen.peer.set_port(0);
        fs::write(dir.path().join("begin"), "").expect("written");
        assert_eq!(
            join::resolve_identity(&config).await.expect("bootstrap is allowed").id,
            1
        );
        complete(&config, || false);
        // A later start finds nothing to remove.
        complete(&config, || false);
        let error = join::resolve_identity(&config)
            .await
            .expect_err("its directory is empty again");
        assert!(matches!(error, ServeError::AlreadyBootstrapped { .. }), "{error}");
        // A new volume that replaces a lost or unmounted one.
        fs::create_dir_all(config.node.data_dir.join("lost+found")).expect("made");
        check(&config).expect_err("the directory still has no data");
        fs::create_dir_all(config.node.data_dir.join("log")).expect("made");
        join::resolve_identity(&config)
            .await
            .expect("only the identity is missing");
        fs::remove_dir(config.node.data_dir.join("log")).expect("removed");
        let expected = ExpectedIdentity {
            cluster_id: "c".to_owned(),
            node_id: 1,
            shards: 4,
            fresh_uuid: 7,
            now: Timestamp(1),
        };
        DirIdentity::open_or_create(&config.node.data_dir, &expected).expect("its directory is back");
        assert_eq!(join::resolve_identity(&config).await.expect("the node starts").id, 1);
    }

    #[actix_rt::test]
    async fn waiting_member_keeps_the_bootstrap_file() {
        let dir = tempfile::tempdir().expect("temp dir");
        let second = r#"}, { id = 2, peer = "127.0.0.2:7400", mqtt = "127.0.0.2:1883", http = "127.0.0.2:8080" }]"#;
        let text = INITIAL_MEMBER_CONFIG.replace("}]", second);
        let read = node_config::parse(&dir.path().join("node.toml"), &text, BTreeMap::new());
        let file = dir.path().join("begin");
        fs::write(&file, "").expect("written");
        let (formed, has_formed) = tokio::sync::watch::channel(false);
        complete(&read.expect("accepted").0, move || *has_formed.borrow());
        tokio::task::yield_now().await;
        assert!(file.exists());
        formed.send(true).expect("the task is waiting");
        let removed = tokio::time::timeout(Duration::from_secs(30), async {
            while file.exists() {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        });
        removed.await.expect("the file is removed");
    }

    /// Otherwise any later start with an unmounted disk would create a second cluster.
    #[test]
    fn unremovable_bootstrap_file_prevents_bootstrap() {
        let dir = tempfile::tempdir().expect("temp dir");
        let file = dir.path().join("begin");
        let missing = is_removable(&file).expect_err("the file is missing");
        assert_eq!(missing.kind(), ErrorKind::NotFound);
        fs::write(&file, "").expect("written");
        is_removable(&file).expect("removable");
        assert!(file.exists());
        fs::rename(&file, dir.path().join("begin.tried")).expect("simulated crash between the renames");
        is_removable(&file).expect("found again");
        assert!(file.exists());
        fs::create_dir_all(dir.path().join("begin.tried/in-the-way")).expect("made");
        let error = is_removable(&file).expect_err("it cannot be renamed");
        assert_ne!(error.kind(), ErrorKind::NotFound, "{error}");
        assert!(file.exists());
    }
}
