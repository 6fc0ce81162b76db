//! The directory of one module. The agent owns everything but `data/`, and never follows a path into that.
//!
//! ```text
//! NAME/state.json   its user slot, last healthy version and running process
//!      programs/    artifacts by digest
//!      data/        the module's working directory
//!      module.log   its output, and module.log.1 before that
//!      failure.log  the end of its output at its last failure
//! ```

use std::fs::{self, File, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::{chown, MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use actors::id::ImageId;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::logs::ModuleLog;
use crate::process::ProcessIdentity;
use crate::AgentSettings;

const STATE_FILE: &str = "state.json";

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct StoredModule {
    /// Selects the user id.
    pub slot: u32,
    /// The last specification that became healthy.
    pub healthy: Option<Value>,
    /// The specification that was rolled back, and why. It is tried again only with a new `attempt`.
    pub rolled_back: Option<(Value, String)>,
    /// The module's number in `desired.module_attempts`, or 0.
    #[serde(default)]
    pub attempt: u64,
    pub process: Option<ProcessIdentity>,
}

pub struct ModuleStore {
    pub name: String,
    pub dir: PathBuf,
    pub state: StoredModule,
    /// User and group; `None` means the agent's.
    pub user: Option<(u32, u32)>,
}

/// Creates and locks the state directory, and checks that only the agent can change it and that modules can enter it.
pub fn lock_root(settings: &AgentSettings) -> io::Result<File> {
    let missing: Vec<_> = settings.state_dir.ancestors().take_while(|dir| !dir.exists()).collect();
    missing.into_iter().rev().try_for_each(|dir| create_dir(dir, 0o711))?;
    let root = fs::metadata(&settings.state_dir)?;
    if root.uid() != nix::unistd::geteuid().as_raw() || root.mode() & 0o022 != 0 {
        return Err(io::Error::other("other users can write to it"));
    }
    for dir in settings.state_dir.ancestors().filter(|_| settings.first_uid.is_some()) {
        if fs::metadata(dir)?.mode() & 0o001 == 0 {
            return Err(io::Error::other(format!(
                "the users of the modules cannot enter {}",
                dir.display()
            )));
        }
    }
    let lock = private_file(&settings.state_dir.join("agent.lock"))?;
    lock.try_lock()
        .map_err(|_| io::Error::other("another agent is using it"))?;
    Ok(lock)
}

impl ModuleStore {
    pub fn open_all(settings: &AgentSettings) -> io::Result<Vec<Self>> {
        let entries = fs::read_dir(&settings.state_dir)?.flatten();
        let found = entries.filter_map(|entry| {
            let file = entry.path().join(STATE_FILE);
            let state = serde_json::from_slice(&fs::read(&file).ok()?);
            let state = state
                .inspect_err(|error| tracing::warn!(?file, %error, "ignoring the corrupt state of a module"))
                .ok()?;
            Some(Self::open(settings, entry.file_name().to_str()?, state))
        });
        found.collect()
    }

    pub fn create(settings: &AgentSettings, name: &str, slot: u32) -> io::Result<Self> {
        Self::open(
            settings,
            name,
            StoredModule {
                slot,
                ..StoredModule::default()
            },
        )
        .inspect(Self::save)
    }

    fn open(settings: &AgentSettings, name: &str, state: StoredModule) -> io::Result<Self> {
        let user = settings
            .first_uid
            .map(|first| (first + state.slot, settings.gid.unwrap_or(first + state.slot)));
        let store = Self {
            name: name.to_owned(),
            dir: settings.state_dir.join(name),
            state,
            user,
        };
        create_dir(&store.dir, 0o711)?;
        create_dir(&store.programs(), 0o710)?;
        chown(store.programs(), None, user.map(|(_, gid)| gid))?;
        create_dir(&store.data(), 0o700)?;
        chown(store.data(), user.map(|(uid, _)| uid), user.map(|(_, gid)| gid))?;
        Ok(store)
    }

    /// A failure is logged: a full disk must not stop the module.
    pub fn save(&self) {
        let temporary = self.dir.join("state.new");
        let saved = private_file(&temporary).and_then(|mut file| {
            file.set_len(0)?;
            file.write_all(&serde_json::to_vec(&self.state)?)?;
            file.sync_all()?;
            fs::rename(&temporary, self.dir.join(STATE_FILE))
        });
        if let Err(error) = saved {
            tracing::warn!(module = self.name, %error, "failed to save the state of a module");
        }
    }

    fn programs(&self) -> PathBuf {
        self.dir.join("programs")
    }

    pub fn program(&self, id: ImageId) -> PathBuf {
        self.programs().join(id.digits())
    }

    pub fn log(&self) -> ModuleLog {
        ModuleLog::new(&self.dir)
    }

    pub fn data(&self) -> PathBuf {
        self.dir.join("data")
    }

    pub fn keep_programs(&self, needed: &[ImageId]) {
        let files = fs::read_dir(self.programs())
            .into_iter()
            .flatten()
            .flatten()
            .map(|entry| entry.path());
        for file in files.filter(|file| !needed.iter().any(|id| *file == self.program(*id))) {
            let _ = fs::remove_file(file);
        }
    }
}

/// Opens a file for appending that only the agent can read.
pub fn private_file(path: &Path) -> io::Result<File> {
    File::options().create(true).append(true).mode(0o600).open(path)
}

fn create_dir(dir: &Path, mode: u32) -> io::Result<()> {
    fs::create_dir_all(dir)?;
    fs::set_permissions(dir, Permissions::from_mode(mode))
}
