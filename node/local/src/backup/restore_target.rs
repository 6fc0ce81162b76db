//! Creates the directory of a new local cluster from restored state, and locates the root keys that the backup needs.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::{fs, io};

use actors::device::RootId;
use actors::id::NodeId;
use actors::time::Timestamp;
use actors::wire::cluster::FILE;
use cluster::services::backup::{RestoredCluster, RestoredNode};
use cluster::storage::identity::{is_volume_metadata, DirIdentity, RESTORE_IN_PROGRESS};
use node_auth::keys::Keyring;
use node_backup::restore::{BackupRestoreRequest, RestoredBackupState};
use node_backup::roots::{self, RootKeyFileInfo};
use node_command::failure::{CliError, Exit};
use node_config::NodeConfig;

use super::store::store_failure;
use crate::directory::{ClusterDirectory, DirectoryLock, LocalClusterPlan};
use crate::environment::{self, bad_config};

/// The directory of a restore in progress. No node can start in it until the restore finishes.
pub struct RestoreTarget {
    dir: PathBuf,
    _lock: DirectoryLock,
}

impl RestoreTarget {
    /// Locks and marks the directory, removing the files of an interrupted restore.
    pub fn prepare(dir: &Path) -> Result<Self, CliError> {
        let disk = |error: io::Error| CliError::disk(format!("failed to write to {}", dir.display()), &error);
        // Check before locking, so that no lock file is created in a rejected directory.
        leftovers(dir)?;
        fs::create_dir_all(dir).map_err(disk)?;
        let lock = ClusterDirectory::lock(dir)?;
        for path in leftovers(dir)? {
            remove(&path).map_err(disk)?;
        }
        clear_marker(dir).map_err(disk)?;
        Ok(Self {
            dir: dir.to_owned(),
            _lock: lock,
        })
    }

    /// Working directory for the restored state.
    pub fn work_dir(&self) -> PathBuf {
        self.dir.join(RESTORE_IN_PROGRESS)
    }

    /// Writes all files of the new cluster. `root_key` is the content of a root key file.
    pub fn finish(
        self,
        restored: RestoredBackupState,
        (nodes, base_port): (u16, u16),
        (root_key, kms, now): (Option<String>, Option<node_auth::keys::Kms>, Timestamp),
    ) -> Result<ClusterDirectory, CliError> {
        let plan = LocalClusterPlan::new(base_port)
            .with_nodes(nodes)
            .with_shards(restored.shard_count);
        let directory = ClusterDirectory::plan_new(&self.dir, plan)?;
        if let Some(text) = &root_key {
            directory.write_root_key(text)?;
        }
        directory.write_node_files()?;
        let mut new = Vec::new();
        for node in &directory.file.nodes {
            if let Some(kms) = &kms {
                let written = fs::read_to_string(&node.config)
                    .and_then(|text| fs::write(&node.config, text + &node_config::kms::to_toml(kms)));
                written
                    .map_err(|error| CliError::disk(format!("failed to write {}", node.config.display()), &error))?;
            }
            let config = environment::load_generated(&node.config).map_err(bad_config)?;
            let id: NodeId = node.id;
            let member = config.cluster.members.iter().find(|member| member.id == id).cloned();
            let member =
                member.ok_or_else(|| CliError::new(Exit::BadInput, "a node is missing from cluster.members"))?;
            new.push(RestoredNode {
                member,
                data_dir: Some(config.node.data_dir),
            });
        }
        let new_cluster = RestoredCluster {
            cluster_id: directory.file.cluster_id.clone(),
            shards: restored.shard_count,
            nodes: new,
            now,
            salt: String::new(),
            has_root_key: root_key.is_some(),
        };
        let disk = |error: io::Error| CliError::disk("failed to write the data of the new nodes".to_owned(), &error);
        new_cluster
            .create_data_dirs(restored.restoration, &restored.groups)
            .map_err(disk)?;
        directory.save()?;
        fs::remove_dir_all(self.dir.join(RESTORE_IN_PROGRESS)).map_err(disk)?;
        Ok(directory)
    }
}

/// Lists the files that an interrupted restore left in `dir`, excluding its marker.
fn leftovers(dir: &Path) -> Result<Vec<PathBuf>, CliError> {
    let reject = |summary: String| {
        CliError::new(Exit::BadInput, summary)
            .because("a restore creates a new cluster, and never overwrites data")
            .advise("choose a new directory with --dir")
    };
    if !dir.join(RESTORE_IN_PROGRESS).exists() || dir.join(FILE).exists() {
        return match ClusterDirectory::find(dir)? {
            Some(_) => Err(reject(format!("{} already contains a cluster", dir.display()))),
            None => Ok(Vec::new()),
        };
    }
    let disk = |error: io::Error| CliError::disk(format!("cannot read {}", dir.display()), &error);
    let mut found = Vec::new();
    for entry in fs::read_dir(dir).map_err(disk)? {
        let entry = entry.map_err(disk)?;
        let name = entry.file_name().to_string_lossy().into_owned();
        if is_volume_metadata(&entry.file_name()) || name == "cluster.lock" {
            continue;
        }
        let is_unused_node = || {
            let identity = DirIdentity::read(&entry.path().join("data"));
            name.starts_with("node-") && identity.is_ok_and(|found| found.is_none_or(|found| found.starts == 0))
        };
        if !["ca", "secret", "token", "root_key"].contains(&name.trim_end_matches(".new")) && !is_unused_node() {
            return Err(reject(format!(
                "{} is not part of an interrupted restore",
                entry.path().display()
            )));
        }
        found.push(entry.path());
    }
    Ok(found)
}

/// Creates the marker, or empties it. It never disappears, so nothing starts in `dir` if this process is killed.
pub fn clear_marker(dir: &Path) -> io::Result<()> {
    let marker = dir.join(RESTORE_IN_PROGRESS);
    fs::create_dir_all(&marker)?;
    fs::read_dir(marker)?.try_for_each(|entry| remove(&entry?.path()))?;
    fs::File::open(dir)?.sync_all()
}

/// Removes a file or a directory, if it exists.
pub fn remove(path: &Path) -> io::Result<()> {
    match fs::symlink_metadata(path) {
        Ok(metadata) if metadata.is_dir() => fs::remove_dir_all(path),
        Ok(_) => fs::remove_file(path),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}

/// The root key file of the node's configuration, unless the command line names another one.
pub fn root_key_file<'a>(named: Option<&'a Path>, node: Option<&'a NodeConfig>) -> Option<&'a Path> {
    named.or_else(|| node?.security.root_key_file.as_deref())
}

/// Returns the content of a file that contains all of `roots`: the given file or, if it still exists, the key file of a
/// node of the original cluster. Returns `Ok(None)` if no key is needed.
pub async fn root_key(
    roots: &BTreeSet<RootId>,
    named: Option<&Path>,
    request: &BackupRestoreRequest,
) -> Result<Option<String>, CliError> {
    let if_complete = |text: String| {
        let keyring = Keyring::parse(&text).ok()?;
        roots.iter().all(|root| keyring.has(*root)).then_some(text)
    };
    let read = |file: &Path| if_complete(fs::read_to_string(file).ok()?);
    if let Some(file) = named {
        return named_root_key(roots, file).map(Some);
    }
    if roots.is_empty() {
        return Ok(None);
    }
    if let Some(text) = std::env::var("HOLDFAST_SECURITY_ROOT_KEY").ok().and_then(if_complete) {
        return Ok(Some(text));
    }
    let key_files: Vec<RootKeyFileInfo> = roots::read_key_files(&request.store, &request.history)
        .await
        .map_err(store_failure)?;
    if let Some(text) = key_files.iter().find_map(|key_files| read(Path::new(&key_files.file))) {
        return Ok(Some(text));
    }
    let locations = key_files
        .iter()
        .map(|key_files| format!("node {} stored it in {}", key_files.node, key_files.file));
    Err(missing(roots, &locations.collect::<Vec<_>>().join(", ")))
}

/// The content of `file`. The error names only the keys that the file lacks.
fn named_root_key(roots: &BTreeSet<RootId>, file: &Path) -> Result<String, CliError> {
    let unusable = |reason: String| {
        let summary = format!("failed to read the root key from {}", file.display());
        CliError::new(Exit::BadInput, summary).because(reason)
    };
    let bytes = fs::read(file).map_err(|error| unusable(error.to_string()))?;
    let text = actors::wire::text::decode(&bytes).map_err(|error| unusable(error.to_string()))?;
    let keyring = Keyring::parse(&text).map_err(unusable)?;
    let absent: BTreeSet<RootId> = roots.iter().copied().filter(|root| !keyring.has(*root)).collect();
    if absent.is_empty() {
        return Ok(text);
    }
    let present: Vec<String> = keyring.ids().iter().map(ToString::to_string).collect();
    let reason = format!("{} has only {}", file.display(), present.join(" and "));
    Err(missing(&absent, &reason))
}

fn missing(roots: &BTreeSet<RootId>, reason: &str) -> CliError {
    let ids: Vec<String> = roots.iter().map(ToString::to_string).collect();
    let summary = match &ids[..] {
        [id] => format!("root key {id} is missing"),
        ids => format!("root keys {} are missing", ids.join(" and ")),
    };
    let reason = format!("keys in the backup are encrypted with root keys, which no backup contains. {reason}");
    CliError::new(Exit::BadInput, summary)
        .because(reason.trim_end())
        .advise(
        "pass --root-key-file FILE with every needed key, one per line; or restore with --without-root-key, and give \
         every device with a key a new one",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn marked(entries: &[&str]) -> tempfile::TempDir {
        let dir = tempfile::tempdir().expect("a directory");
        for name in [RESTORE_IN_PROGRESS].iter().chain(entries) {
            fs::create_dir_all(dir.path().join(name)).expect("created");
        }
        dir
    }

    #[test]
    fn only_the_root_keys_that_the_file_lacks_are_reported_as_missing() {
        const OLD: &str = "MQ595nIfhXUHsZUlJe1iG72jZzKH7BRbxvBYy4cxffk=";
        const NEW: &str = "163DCuFsqMX+rMjmLY8VJf+EZYISQsgZiWS9ZCctprE=";
        let id = |key: &str| Keyring::parse(key).expect("a key").ids()[0];
        let needed = BTreeSet::from([id(OLD), id(NEW)]);
        let dir = tempfile::tempdir().expect("a directory");
        let file = dir.path().join("root.key");
        let error = || named_root_key(&needed, &file).expect_err("refused").message;
        assert!(error().starts_with("failed to read the root key"), "{}", error());
        fs::write(&file, NEW).expect("written");
        assert_eq!(error(), format!("root key {} is missing", id(OLD)));
        fs::write(&file, format!("{NEW}\n{OLD}\n")).expect("written");
        assert!(named_root_key(&needed, &file).is_ok());
    }

    #[test]
    fn a_marker_does_not_permit_deleting_other_files() {
        let dir = marked(&["ca", "log", "state"]);
        let refused = RestoreTarget::prepare(dir.path())
            .map(|_| ())
            .expect_err("a node's data directory");
        assert_eq!(refused.exit, Exit::BadInput);
        assert_eq!(fs::read_dir(dir.path()).expect("listed").count(), 4);
    }

    #[test]
    fn an_interrupted_restore_is_replaced_and_a_running_one_is_not() {
        let dir = marked(&["ca", "node-1/data/state", ".restoring/state"]);
        let running = RestoreTarget::prepare(dir.path()).expect("it starts again");
        assert!(!dir.path().join("node-1").exists() && !running.work_dir().join("state").exists());
        fs::create_dir(running.work_dir().join("state")).expect("created");
        assert!(RestoreTarget::prepare(dir.path()).is_err());
        assert!(running.work_dir().join("state").exists());
    }
}
