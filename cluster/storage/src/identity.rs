//! Ownership of a data directory. An identity file records the cluster, node and incarnation that wrote it, and a lock
//! file excludes other processes.
//!
//! A directory with a different identity is never modified. This module knows nothing about the stores' contents.

use std::ffi::OsStr;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

use actor_types::id::NodeId;
use actor_types::level::Level;
use actor_types::time::Timestamp;
use actor_types::wire::codec;
use nix::errno::Errno;
use nix::fcntl::{Flock, FlockArg};
use serde::{Deserialize, Serialize};

use super::file;

const FILE: &str = "identity";
const LOCK: &str = "lock";
/// Marker file in a data directory that a restore is still writing.
pub const RESTORE_IN_PROGRESS: &str = ".restoring";
/// Marker file in an empty data directory whose node is to join under the next free id.
pub const JOIN_REQUESTED: &str = ".join-requested";
/// Data directory format at the first feature level.
const FIRST_FORMAT: u32 = 4;
/// The latest format that this binary reads. Each feature level adds one, so that no version opens data that it cannot
/// read.
pub const FORMAT: u32 = FIRST_FORMAT + Level::MAX_SUPPORTED.0 as u32;
/// Added to the format of an encrypted directory. Earlier versions then refuse it, instead of finding it corrupt.
const ENCRYPTED_FORMAT: u32 = 1 << 8;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DirIdentity {
    pub cluster_id: String,
    pub node_id: NodeId,
    /// Identifies this directory. A node that lost its disk gets a new UUID.
    pub node_uuid: u128,
    pub shards: u16,
    pub created_at: Timestamp,
    initialised: bool,
    /// Number of starts from this directory. Peers store it to detect an older copy of the directory.
    pub starts: u64,
    /// The highest feature level that data in the directory may require.
    #[serde(skip)]
    pub level: Level,
    /// Whether the directory has data keys.
    #[serde(skip)]
    pub is_encrypted: bool,
}

/// The identity expected by the configuration, which is also assigned to a new directory.
#[derive(Clone, Debug)]
pub struct ExpectedIdentity {
    pub cluster_id: String,
    pub node_id: NodeId,
    pub shards: u16,
    /// Used only for a new directory.
    pub fresh_uuid: u128,
    pub now: Timestamp,
}

/// Whether the stores have yet to be created: true until [`DirIdentity::mark_initialised`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IsFresh(pub bool);

#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    #[error("{dir} belongs to cluster {found:?}, the configuration names {expected:?}", dir = dir.display())]
    OtherCluster {
        dir: PathBuf,
        found: String,
        expected: String,
    },
    #[error("{dir} belongs to node {found}, the configuration names node {expected}", dir = dir.display())]
    OtherNode {
        dir: PathBuf,
        found: NodeId,
        expected: NodeId,
    },
    #[error(
        "{dir} was created for {found} shards, the configuration says {expected}; the number never changes",
        dir = dir.display()
    )]
    OtherShards { dir: PathBuf, found: u16, expected: u16 },
    #[error("{file} is corrupt ({reason}): rebuild this replica under a new node id", file = file.display())]
    Corrupt { file: PathBuf, reason: String },
    #[error(
        "{dir} was written by a newer version (format {found}, this binary reads up to {FORMAT})",
        dir = dir.display()
    )]
    Newer { dir: PathBuf, found: u32 },
    #[error(
        "{dir} was written by an older version (format {found}, this binary reads {FIRST_FORMAT} to {FORMAT}): run \
         that version again, or start with an empty directory",
        dir = dir.display()
    )]
    Older { dir: PathBuf, found: u32 },
    #[error("{dir} holds {entry:?} but no identity file: it is not a data directory, or lost its identity", dir = dir.display())]
    Unowned { dir: PathBuf, entry: String },
    #[error("{dir} holds an unfinished restore: run `holdfast backup restore` again", dir = dir.display())]
    Unfinished { dir: PathBuf },
    #[error("{dir} is in use by {}", holder(.pid), dir = dir.display())]
    InUse { dir: PathBuf, pid: Option<u32> },
    #[error("cannot {what} {path}: {source}", path = path.display())]
    Disk {
        what: &'static str,
        path: PathBuf,
        #[source]
        source: io::Error,
    },
}

fn holder(pid: &Option<u32>) -> String {
    pid.map_or("another process".into(), |pid| format!("process {pid}"))
}

impl DirIdentity {
    /// Reads and checks the directory's identity, or creates it if the directory is empty or missing. The caller holds
    /// its [`DirLock`].
    ///
    /// # Errors
    /// Each variant describes what to fix. Nothing was changed, except possibly for `Disk`.
    pub fn open_or_create(dir: &Path, expected: &ExpectedIdentity) -> Result<(Self, IsFresh), IdentityError> {
        create_dir(dir)?;
        let path = dir.join(FILE);
        match file::read(&path) {
            Ok(Some(body)) => {
                let found = Self::decode(dir, &body)?;
                found.check(dir, expected)?;
                let fresh = IsFresh(!found.initialised);
                Ok((found, fresh))
            }
            Ok(None) => {
                reject_unowned(dir)?;
                let new = Self {
                    cluster_id: expected.cluster_id.clone(),
                    node_id: expected.node_id,
                    node_uuid: expected.fresh_uuid,
                    shards: expected.shards,
                    created_at: expected.now,
                    initialised: false,
                    starts: 0,
                    level: Level::FIRST,
                    is_encrypted: false,
                };
                new.save(dir)?;
                sync_parent(dir)?;
                Ok((new, IsFresh(true)))
            }
            Err(error) if error.kind() == io::ErrorKind::InvalidData => Err(corrupt(dir, &error)),
            Err(source) => Err(disk("read", &path, source)),
        }
    }

    /// Reads the directory's identity, if it has one, without modifying anything.
    pub fn read(dir: &Path) -> Result<Option<Self>, IdentityError> {
        match file::read(&dir.join(FILE)) {
            Ok(Some(body)) => Self::decode(dir, &body).map(Some),
            Ok(None) => Ok(None),
            Err(error) if error.kind() == io::ErrorKind::InvalidData => Err(corrupt(dir, &error)),
            Err(source) => Err(disk("read", &dir.join(FILE), source)),
        }
    }

    /// Records that the stores exist, so that a missing store counts as data loss from now on. Call it after opening
    /// them and before acknowledging anything.
    ///
    /// # Errors
    /// `Disk`; the directory then still counts as fresh.
    pub fn mark_initialised(&mut self, dir: &Path) -> Result<(), IdentityError> {
        if self.initialised {
            return Ok(());
        }
        let marked = Self {
            initialised: true,
            ..self.clone()
        };
        marked.save(dir)?;
        *self = marked;
        Ok(())
    }

    /// Durably increments the start counter. Call it before contacting any peer.
    ///
    /// # Errors
    /// `Disk`; the node must not start.
    pub fn count_start(&mut self, dir: &Path) -> Result<(), IdentityError> {
        let counted = Self {
            starts: self.starts + 1,
            ..self.clone()
        };
        counted.save(dir)?;
        *self = counted;
        Ok(())
    }

    /// Replaces the identity, whatever its condition, with that of an initialised directory of at least this level.
    pub fn recreate(
        dir: &Path,
        expected: &ExpectedIdentity,
        level: Level,
        is_encrypted: bool,
    ) -> Result<(), IdentityError> {
        let known = Self::read(dir).ok().flatten();
        let new = Self {
            cluster_id: expected.cluster_id.clone(),
            node_id: expected.node_id,
            node_uuid: expected.fresh_uuid,
            shards: expected.shards,
            created_at: known.as_ref().map_or(expected.now, |it| it.created_at),
            initialised: true,
            starts: known.as_ref().map_or(0, |it| it.starts),
            level: known.map_or(level, |it| it.level.max(level)),
            is_encrypted,
        };
        new.save(dir)
    }

    /// Deletes an identity that is corrupt.
    pub fn remove(dir: &Path) -> io::Result<()> {
        fs::remove_file(dir.join(FILE))
    }

    /// Gives the directory another node id. Its stores must not contain any Raft state.
    pub fn assign_id(self, dir: &Path, node_id: NodeId) -> Result<(), IdentityError> {
        Self { node_id, ..self }.save(dir)
    }

    /// Raises the directory's level, so that versions without support for it refuse to open the directory.
    pub fn mark_level(dir: &Path, level: Level) -> Result<(), IdentityError> {
        match Self::read(dir)? {
            Some(known) if known.level < level => Self { level, ..known }.save(dir),
            _ => Ok(()),
        }
    }

    pub fn mark_encrypted(dir: &Path, is_encrypted: bool) -> Result<(), IdentityError> {
        match Self::read(dir)? {
            Some(known) if known.is_encrypted != is_encrypted => Self { is_encrypted, ..known }.save(dir),
            _ => Ok(()),
        }
    }

    fn save(&self, dir: &Path) -> Result<(), IdentityError> {
        let format = FIRST_FORMAT + u32::from(self.level.0) + if self.is_encrypted { ENCRYPTED_FORMAT } else { 0 };
        let mut body = format.to_le_bytes().to_vec();
        body.extend_from_slice(&codec::encode(self));
        let path = dir.join(FILE);
        file::replace(&path, &body).map_err(|source| disk("write", &path, source))
    }

    fn decode(dir: &Path, body: &[u8]) -> Result<Self, IdentityError> {
        let (format, body) = body
            .split_first_chunk()
            .ok_or_else(|| corrupt(dir, &"it is too short"))?;
        let format = u32::from_le_bytes(*format);
        let is_encrypted = format & ENCRYPTED_FORMAT != 0;
        match format & !ENCRYPTED_FORMAT {
            format @ FIRST_FORMAT..=FORMAT => {
                let known: Self = codec::decode(body).map_err(|error| corrupt(dir, &error))?;
                let level = Level(u16::try_from(format - FIRST_FORMAT).expect("levels fit 16 bits"));
                Ok(Self {
                    level,
                    is_encrypted,
                    ..known
                })
            }
            found => {
                let dir = dir.to_owned();
                Err(if found > FORMAT {
                    IdentityError::Newer { dir, found }
                } else {
                    IdentityError::Older { dir, found }
                })
            }
        }
    }

    pub fn check(&self, dir: &Path, expected: &ExpectedIdentity) -> Result<(), IdentityError> {
        let dir = dir.to_owned();
        if self.cluster_id != expected.cluster_id {
            return Err(IdentityError::OtherCluster {
                dir,
                found: self.cluster_id.clone(),
                expected: expected.cluster_id.clone(),
            });
        }
        if self.node_id != expected.node_id {
            return Err(IdentityError::OtherNode {
                dir,
                found: self.node_id,
                expected: expected.node_id,
            });
        }
        if self.shards != expected.shards {
            return Err(IdentityError::OtherShards {
                dir,
                found: self.shards,
                expected: expected.shards,
            });
        }
        Ok(())
    }
}

/// An exclusive lock on a directory, held until it is dropped. The kernel releases it when the process exits for any
/// reason.
#[derive(Debug)]
pub struct DirLock {
    _file: Flock<File>,
}

impl DirLock {
    /// Creates the directory if it is missing and takes its lock.
    pub fn acquire(dir: &Path) -> Result<Self, IdentityError> {
        create_dir(dir)?;
        let path = dir.join(LOCK);
        let mut open = OpenOptions::new();
        open.read(true).write(true).create(true).truncate(false);
        let file = open.open(&path).map_err(|source| disk("open", &path, source))?;
        match Flock::lock(file, FlockArg::LockExclusiveNonblock) {
            Ok(mut file) => {
                write_pid(&mut file).map_err(|source| disk("write", &path, source))?;
                Ok(Self { _file: file })
            }
            Err((file, Errno::EWOULDBLOCK)) => {
                let mut text = String::new();
                // Best effort: the error is valid without the holder's PID.
                let _ = file.take(20).read_to_string(&mut text);
                Err(IdentityError::InUse {
                    dir: dir.to_owned(),
                    pid: text.trim().parse().ok(),
                })
            }
            Err((_, errno)) => Err(disk("lock", &path, errno.into())),
        }
    }
}

fn write_pid(file: &mut File) -> io::Result<()> {
    file.set_len(0)?;
    writeln!(file, "{}", std::process::id())
}

fn create_dir(dir: &Path) -> Result<(), IdentityError> {
    if dir.is_dir() {
        return Ok(());
    }
    fs::create_dir_all(dir).map_err(|source| disk("create", dir, source))?;
    sync_parent(dir)
}

/// Makes the directory's own entry durable, even if another process created it.
fn sync_parent(dir: &Path) -> Result<(), IdentityError> {
    match dir.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => {
            file::sync_dir(parent).map_err(|source| disk("sync", parent, source))
        }
        _ => Ok(()),
    }
}

/// Whether the name may appear in the root of an otherwise empty volume: file system and quota files, and hidden files.
pub fn is_volume_metadata(name: &OsStr) -> bool {
    const NAMES: [&str; 5] = ["lost+found", "aquota.user", "aquota.group", "quota.user", "quota.group"];
    let name = name.to_string_lossy();
    name.starts_with('.') || NAMES.contains(&&*name)
}

/// Rejects a directory that contains anything other than configuration, log and similar harmless files.
fn reject_unowned(dir: &Path) -> Result<(), IdentityError> {
    let entries = dir.read_dir().map_err(|source| disk("read", dir, source))?;
    for entry in entries {
        let entry = entry.map_err(|source| disk("read", dir, source))?;
        if is_volume_metadata(&entry.file_name()) {
            continue;
        }
        let name = entry.file_name().to_string_lossy().into_owned();
        let is_file = entry.file_type().is_ok_and(|kind| kind.is_file());
        let harmless = name == LOCK
            || name == JOIN_REQUESTED
            || name == super::known_peers::FILE
            || [".tmp", ".toml", ".log", ".pid"].iter().any(|end| name.ends_with(end));
        if !(is_file && harmless) {
            return Err(IdentityError::Unowned {
                dir: dir.to_owned(),
                entry: name,
            });
        }
    }
    Ok(())
}

fn corrupt(dir: &Path, reason: &dyn std::fmt::Display) -> IdentityError {
    IdentityError::Corrupt {
        file: dir.join(FILE),
        reason: reason.to_string(),
    }
}

fn disk(what: &'static str, path: &Path, source: io::Error) -> IdentityError {
    IdentityError::Disk {
        what,
        path: path.to_owned(),
        source,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn expected() -> ExpectedIdentity {
        ExpectedIdentity {
            cluster_id: "reef".into(),
            node_id: 1,
            shards: 16,
            fresh_uuid: 77,
            now: Timestamp(5),
        }
    }

    fn created() -> tempfile::TempDir {
        let dir = tempfile::tempdir().unwrap();
        DirIdentity::open_or_create(dir.path(), &expected()).unwrap();
        dir
    }

    fn error(dir: &Path, expected: &ExpectedIdentity) -> IdentityError {
        DirIdentity::open_or_create(dir, expected).unwrap_err()
    }

    #[test]
    fn a_directory_keeps_its_identity() {
        let dir = created();
        let later = ExpectedIdentity {
            fresh_uuid: 99,
            now: Timestamp(6),
            ..expected()
        };
        let (mut identity, fresh) = DirIdentity::open_or_create(dir.path(), &later).unwrap();
        assert_eq!(
            (identity.node_uuid, identity.created_at, fresh),
            (77, Timestamp(5), IsFresh(true))
        );
        identity.mark_initialised(dir.path()).unwrap();
        let (again, fresh) = DirIdentity::open_or_create(dir.path(), &later).unwrap();
        assert_eq!((again, fresh), (identity, IsFresh(false)));
    }

    #[test]
    fn directory_with_other_identity_is_rejected() {
        let dir = created();
        let cluster = ExpectedIdentity {
            cluster_id: "atoll".into(),
            ..expected()
        };
        assert!(matches!(
            error(dir.path(), &cluster),
            IdentityError::OtherCluster { .. }
        ));
        let node = ExpectedIdentity {
            node_id: 2,
            ..expected()
        };
        assert!(matches!(
            error(dir.path(), &node),
            IdentityError::OtherNode { found: 1, .. }
        ));
        let shards = ExpectedIdentity {
            shards: 8,
            ..expected()
        };
        assert!(matches!(
            error(dir.path(), &shards),
            IdentityError::OtherShards { found: 16, .. }
        ));
    }

    #[test]
    fn corrupt_or_incompatible_identity_is_rejected() {
        let dir = created();
        let path = dir.path().join(FILE);
        let mut bytes = fs::read(&path).unwrap();
        bytes[9] ^= 4;
        fs::write(&path, &bytes).unwrap();
        assert!(matches!(error(dir.path(), &expected()), IdentityError::Corrupt { .. }));
        fs::write(&path, b"").unwrap();
        assert!(matches!(error(dir.path(), &expected()), IdentityError::Corrupt { .. }));
        file::replace(&path, &(FORMAT + 1).to_le_bytes()).unwrap();
        assert!(matches!(error(dir.path(), &expected()), IdentityError::Newer { .. }));
        file::replace(&path, &(FIRST_FORMAT - 1).to_le_bytes()).unwrap();
        assert!(matches!(error(dir.path(), &expected()), IdentityError::Older { .. }));
    }

    /// Commit 2ebfd92 wrote the format of the first level. It opens that format and no later one.
    #[test]
    fn a_directory_is_marked_with_the_level_that_it_needs() {
        let dir = created();
        let format = || {
            u32::from_le_bytes(
                *file::read(&dir.path().join(FILE))
                    .unwrap()
                    .unwrap()
                    .first_chunk()
                    .unwrap(),
            )
        };
        assert_eq!(format(), FIRST_FORMAT);
        for level in [Level::MAX_SUPPORTED, Level::FIRST] {
            DirIdentity::mark_level(dir.path(), level).unwrap();
            assert_eq!(format(), FORMAT, "the level is never lowered");
        }
        let known = DirIdentity::read(dir.path()).unwrap().unwrap();
        assert_eq!((known.level, known.node_id), (Level::MAX_SUPPORTED, 1));
    }

    #[test]
    fn data_without_identity_is_refused() {
        for (name, is_dir, refused) in [
            ("log", true, true),
            ("photo.jpg", false, true),
            ("node.toml", false, false),
            ("node.log", false, false),
            ("identity.tmp", false, false),
            ("lost+found", true, false),
            (".snapshot", true, false),
            ("aquota.user", false, false),
        ] {
            let dir = tempfile::tempdir().unwrap();
            let path = dir.path().join(name);
            if is_dir {
                fs::create_dir(&path).unwrap();
            } else {
                fs::write(&path, b"x").unwrap();
            }
            let outcome = DirIdentity::open_or_create(dir.path(), &expected());
            assert_eq!(matches!(outcome, Err(IdentityError::Unowned { .. })), refused, "{name}");
            assert_eq!(outcome.is_ok(), !refused, "{name}");
        }
    }

    #[test]
    fn second_lock_fails_with_holder_pid() {
        let dir = tempfile::tempdir().unwrap();
        let lock = DirLock::acquire(dir.path()).unwrap();
        let refusal = DirLock::acquire(dir.path()).unwrap_err();
        let pid = std::process::id();
        assert!(
            refusal.to_string().ends_with(&format!("in use by process {pid}")),
            "{refusal}"
        );
        drop(lock);
        DirLock::acquire(dir.path()).unwrap();
    }
}
