//! Makes a new local cluster's directory out of a restored state.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use actors::device::RootId;
use actors::id::NodeId;
use actors::time::Timestamp;
use actors::wire::cluster::FILE;
use cluster::backup::{Founding, NewNode};
use cluster::storage::identity::{is_of_the_volume, Identity, UNFINISHED};
use node_backup::restore::{Order, Restored};
use node_backup::roots::{self, KeyFile};
use node_base::config::NodeConfig;
use node_base::keys::Keyring;

use super::depot::failed;
use crate::check::bad_config;
use crate::cluster::{Directory, DirectoryLock, Plan};
use crate::environment;
use crate::failure::{Exit, Failure};

/// A directory that is being filled. Until it is finished nothing starts in it.
pub struct Anew {
    dir: PathBuf,
    _lock: DirectoryLock,
}

impl Anew {
    /// # Errors
    /// There is something in the directory that is no unfinished restore.
    pub fn begin(dir: &Path) -> Result<Self, Failure> {
        let disk = |error: io::Error| Failure::disk(format!("cannot write into {}", dir.display()), &error);
        // Before the lock, so that its file is not created in a directory that is refused.
        leftovers(dir)?;
        fs::create_dir_all(dir).map_err(disk)?;
        let lock = Directory::lock(dir)?;
        for path in leftovers(dir)? {
            remove(&path).map_err(disk)?;
        }
        clear_marker(dir).map_err(disk)?;
        Ok(Self {
            dir: dir.to_owned(),
            _lock: lock,
        })
    }

    /// Where the state may be restored to.
    pub fn work(&self) -> PathBuf {
        self.dir.join(UNFINISHED)
    }

    /// Writes all files of the new cluster. `root_key` is the content of a file with root keys.
    ///
    /// # Errors
    /// The disk refuses, or the ports are too many.
    pub fn finish(
        self,
        restored: Restored,
        (nodes, base_port): (u16, u16),
        (root_key, now): (Option<String>, Timestamp),
    ) -> Result<Directory, Failure> {
        let plan = Plan {
            nodes,
            base_port,
            shards: restored.shard_count,
            own_addresses: false,
            zones: None,
        };
        let directory = Directory::design(&self.dir, plan)?;
        if let Some(text) = &root_key {
            directory.write_root_key(text)?;
        }
        directory.write_node_files()?;
        let mut new = Vec::new();
        for node in &directory.file.nodes {
            let config = environment::load_generated(&node.config).map_err(bad_config)?;
            let id: NodeId = node.id;
            let member = config.cluster.members.iter().find(|member| member.id == id).cloned();
            let member = member.ok_or_else(|| Failure::new(Exit::BadInput, "a node is not among the members"))?;
            new.push(NewNode {
                member,
                data_dir: Some(config.node.data_dir),
            });
        }
        let founding = Founding {
            cluster_id: directory.file.cluster_id.clone(),
            shards: restored.shard_count,
            nodes: new,
            now,
            salt: String::new(),
            keeps_root: root_key.is_some(),
        };
        let disk = |error: io::Error| Failure::disk("the new nodes' data cannot be written".to_owned(), &error);
        founding.found(restored.restoration, &restored.groups).map_err(disk)?;
        directory.save()?;
        fs::remove_dir_all(self.dir.join(UNFINISHED)).map_err(disk)?;
        Ok(directory)
    }
}

/// What an interrupted restore has written into `dir`, without its marker.
///
/// # Errors
/// The directory holds anything else (65).
fn leftovers(dir: &Path) -> Result<Vec<PathBuf>, Failure> {
    let refuse = |what: String| {
        Failure::new(Exit::BadInput, what)
            .because("a restore creates a new cluster, and never overwrites data")
            .advise("name a new directory with --dir")
    };
    if !dir.join(UNFINISHED).exists() || dir.join(FILE).exists() {
        return match Directory::find(dir)? {
            Some(_) => Err(refuse(format!("there is a cluster in {} already", dir.display()))),
            None => Ok(Vec::new()),
        };
    }
    let disk = |error: io::Error| Failure::disk(format!("cannot read {}", dir.display()), &error);
    let mut found = Vec::new();
    for entry in fs::read_dir(dir).map_err(disk)? {
        let entry = entry.map_err(disk)?;
        let name = entry.file_name().to_string_lossy().into_owned();
        if is_of_the_volume(&entry.file_name()) || name == "cluster.lock" {
            continue;
        }
        let is_unused_node = || {
            let identity = Identity::read(&entry.path().join("data"));
            name.starts_with("node-") && identity.is_ok_and(|found| found.is_none_or(|found| found.starts == 0))
        };
        if !["ca", "secret", "token", "root_key"].contains(&name.trim_end_matches(".new")) && !is_unused_node() {
            return Err(refuse(format!(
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
    let marker = dir.join(UNFINISHED);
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

/// The content of a file with all these root keys: the one that is named, or the one that a node of the former cluster
/// had, if it is still there. `Ok(None)`: none is needed.
///
/// # Errors
/// None has them all.
pub async fn root_key(
    roots: &BTreeSet<RootId>,
    named: Option<&Path>,
    order: &Order,
) -> Result<Option<String>, Failure> {
    let fits = |text: String| {
        let keyring = Keyring::parse(&text).ok()?;
        roots.iter().all(|root| keyring.has(*root)).then_some(text)
    };
    let read = |file: &Path| fits(fs::read_to_string(file).ok()?);
    if let Some(file) = named {
        return named_root_key(roots, file).map(Some);
    }
    if roots.is_empty() {
        return Ok(None);
    }
    if let Some(text) = std::env::var("HOLDFAST_SECURITY_ROOT_KEY").ok().and_then(fits) {
        return Ok(Some(text));
    }
    let told: Vec<KeyFile> = roots::told(&order.depot, &order.history).await.map_err(failed)?;
    if let Some(text) = told.iter().find_map(|told| read(Path::new(&told.file))) {
        return Ok(Some(text));
    }
    let places = told
        .iter()
        .map(|told| format!("node {} had it in {}", told.node, told.file));
    Err(missing(roots, &places.collect::<Vec<_>>().join(", ")))
}

/// The content of `file`. The error names only the keys that the file lacks.
fn named_root_key(roots: &BTreeSet<RootId>, file: &Path) -> Result<String, Failure> {
    let unusable = |why: String| {
        let what = format!("failed to read the root key from {}", file.display());
        Failure::new(Exit::BadInput, what).because(why)
    };
    let text = fs::read_to_string(file).map_err(|error| unusable(error.to_string()))?;
    let keyring = Keyring::parse(&text).map_err(unusable)?;
    let absent: BTreeSet<RootId> = roots.iter().copied().filter(|root| !keyring.has(*root)).collect();
    if absent.is_empty() {
        return Ok(text);
    }
    let present: Vec<String> = keyring.ids().iter().map(ToString::to_string).collect();
    let why = format!("{} has only {}", file.display(), present.join(" and "));
    Err(missing(&absent, &why))
}

fn missing(roots: &BTreeSet<RootId>, why: &str) -> Failure {
    let ids: Vec<String> = roots.iter().map(ToString::to_string).collect();
    let what = match &ids[..] {
        [id] => format!("root key {id} is missing"),
        ids => format!("root keys {} are missing", ids.join(" and ")),
    };
    let why = format!("keys in the backup are encrypted with root keys, which no backup contains. {why}");
    Failure::new(Exit::BadInput, what).because(why.trim_end()).advise(
        "pass --root-key-file FILE with every needed key, one per line; or restore with --without-root-key, and give \
         every device with a key a new one",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn marked(entries: &[&str]) -> tempfile::TempDir {
        let dir = tempfile::tempdir().expect("a directory");
        for name in [UNFINISHED].iter().chain(entries) {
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
        let error = || named_root_key(&needed, &file).expect_err("refused").what;
        assert!(error().starts_with("failed to read the root key"), "{}", error());
        fs::write(&file, NEW).expect("written");
        assert_eq!(error(), format!("root key {} is missing", id(OLD)));
        fs::write(&file, format!("{NEW}\n{OLD}\n")).expect("written");
        assert!(named_root_key(&needed, &file).is_ok());
    }

    #[test]
    fn a_marker_does_not_permit_deleting_other_files() {
        let dir = marked(&["ca", "log", "state"]);
        let refused = Anew::begin(dir.path())
            .map(|_| ())
            .expect_err("a node's data directory");
        assert_eq!(refused.exit, Exit::BadInput);
        assert_eq!(fs::read_dir(dir.path()).expect("listed").count(), 4);
    }

    #[test]
    fn an_interrupted_restore_is_replaced_and_a_running_one_is_not() {
        let dir = marked(&["ca", "node-1/data/state", ".restoring/state"]);
        let running = Anew::begin(dir.path()).expect("it starts again");
        assert!(!dir.path().join("node-1").exists() && !running.work().join("state").exists());
        fs::create_dir(running.work().join("state")).expect("created");
        assert!(Anew::begin(dir.path()).is_err());
        assert!(running.work().join("state").exists());
    }
}
