//! A founder begins its cluster once: the file that `cluster.begin_file` names lets it, and goes with the
//! first start.
//!
//! A founder whose directory is empty later on has lost it, or has left. Where its configuration names
//! nobody but itself, it would make another cluster of the same name, with the same secret.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::Path;

use cluster::storage::identity::is_volume_metadata;
use node_base::config::NodeConfig;
use tracing::warn;

use super::ServeError;

/// Of a founder whose directory does not say whose it is.
///
/// # Errors
/// `AlreadyBootstrapped`: the directory is empty, and the node began its cluster before. `BootstrapFileNotRemovable`: it could not be
/// told from one that did.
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

/// Stores are directories. What it means that they are there without an identity is decided where they are
/// opened.
fn holds_data(dir: &Path) -> bool {
    let is_store = |entry: &fs::DirEntry| entry.path().is_dir() && !is_volume_metadata(&entry.file_name());
    fs::read_dir(dir).is_ok_and(|entries| entries.flatten().any(|entry| is_store(&entry)))
}

/// By another name for a moment: whoever may do that may remove it. Nothing else tells as surely, with
/// read-only mounts, owners and sticky directories.
fn is_removable(file: &Path) -> io::Result<()> {
    let mut other = file.as_os_str().to_owned();
    other.push(".tried");
    let other = Path::new(&other);
    // A process that ended between the two has left it under the other name.
    if file.exists() {
        fs::rename(file, other)?;
    } else if !other.exists() {
        return Err(ErrorKind::NotFound.into());
    }
    fs::rename(other, file)
}

/// To be called once the directory says whose it is.
pub fn complete(config: &NodeConfig) {
    let Some(file) = &config.cluster.bootstrap_file else {
        return;
    };
    match remove(file) {
        Err(error) if error.kind() != ErrorKind::NotFound => {
            let file = file.display();
            warn!(%file, %error, "this file is not needed any more and cannot be removed");
        }
        _ => {}
    }
}

/// For good, also after a power cut.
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
        let read = node_base::config::parse(&dir.path().join("node.toml"), INITIAL_MEMBER_CONFIG, BTreeMap::new());
        let config = read.expect("accepted").0;
        fs::write(dir.path().join("begin"), "").expect("written");
        assert_eq!(join::resolve_identity(&config).await.expect("it may begin").id, 1);
        complete(&config);
        // A later start finds nothing to remove.
        complete(&config);
        let error = join::resolve_identity(&config)
            .await
            .expect_err("its directory is empty again");
        assert!(matches!(error, ServeError::AlreadyBootstrapped { .. }), "{error}");
        // A new volume in place of the one that is lost, or not mounted.
        fs::create_dir_all(config.node.data_dir.join("lost+found")).expect("made");
        join::resolve_identity(&config)
            .await
            .expect_err("it is as empty as before");
        fs::create_dir_all(config.node.data_dir.join("log")).expect("made");
        join::resolve_identity(&config)
            .await
            .expect("it lost its identity alone");
        fs::remove_dir(config.node.data_dir.join("log")).expect("removed");
        let expected = ExpectedIdentity {
            cluster_id: "c".to_owned(),
            node_id: 1,
            shards: 4,
            fresh_uuid: 7,
            now: Timestamp(1),
        };
        DirIdentity::open_or_create(&config.node.data_dir, &expected).expect("its directory is back");
        assert_eq!(join::resolve_identity(&config).await.expect("it goes on").id, 1);
    }
    /// Or an unmounted disk would make another cluster of it, at any later start.
    #[test]
    fn unremovable_bootstrap_file_prevents_bootstrap() {
        let dir = tempfile::tempdir().expect("temp dir");
        let file = dir.path().join("begin");
        let missing = is_removable(&file).expect_err("there is none");
        assert_eq!(missing.kind(), ErrorKind::NotFound);
        fs::write(&file, "").expect("written");
        is_removable(&file).expect("it is");
        assert!(file.exists());
        fs::rename(&file, dir.path().join("begin.tried")).expect("as if it had ended there");
        is_removable(&file).expect("found again");
        assert!(file.exists());
        fs::create_dir_all(dir.path().join("begin.tried/in-the-way")).expect("made");
        let error = is_removable(&file).expect_err("it cannot be renamed");
        assert_ne!(error.kind(), ErrorKind::NotFound, "{error}");
        assert!(file.exists());
    }
}
