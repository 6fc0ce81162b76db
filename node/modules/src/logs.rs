//! The output of a module, and the answers to the node's requests for it. Only the agent can read these files.

use std::fs;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use node_api::edge_settings::{ModuleLogBody, ModuleLogRequest};
use node_base::observe::log_tail::{printable_tail, RotatingLog, TAIL_BYTES_MAX};

use crate::store::private_file;
use crate::AgentSettings;

/// The log in the directory of a module. On a full disk its lines are lost, and the module continues.
#[derive(Clone)]
pub struct ModuleLog {
    output: RotatingLog,
    /// The end of `output` at the last failure. The version that runs after a rollback does not displace it.
    failure: PathBuf,
}

impl ModuleLog {
    pub fn new(dir: &Path) -> Self {
        Self {
            output: RotatingLog {
                current: dir.join("module.log"),
                older: dir.join("module.log.1"),
            },
            failure: dir.join("failure.log"),
        }
    }

    pub fn append(&self, output: &[u8]) {
        let _ = self.output.append(output);
    }

    /// Adds a line from the agent.
    pub fn note(&self, text: &str) {
        let now = node_base::rfc3339::text(node_base::clock::now());
        self.append(format!("--- {now} {text}\n").as_bytes());
    }

    pub fn note_failure(&self, reason: &str) {
        self.note(&format!("the module failed: {reason}"));
        let _ = self.output.tail().and_then(|tail| {
            let mut file = private_file(&self.failure)?;
            file.set_len(0)?;
            file.write_all(tail.as_bytes())
        });
    }
}

pub fn answer(settings: &AgentSettings, request: &ModuleLogRequest) -> ModuleLogBody {
    let text = match &request.module {
        Some(name) => read(&settings.state_dir, name, request.previous),
        None => Ok(settings.own_log.text(TAIL_BYTES_MAX)),
    };
    ModuleLogBody {
        id: request.id,
        text: printable_tail(text.as_deref().unwrap_or_default(), request.lines),
        error: text.err(),
    }
}

fn read(state_dir: &Path, name: &str, is_previous: bool) -> Result<String, String> {
    crate::spec::check_name(name)?;
    let dir = state_dir.join(name);
    if !dir.is_dir() {
        return Err(format!(
            "the edge has no module {name}; `holdfast edge status` lists its modules"
        ));
    }
    let log = ModuleLog::new(&dir);
    let text = if is_previous {
        fs::read(&log.failure).map(|bytes| String::from_utf8_lossy(&bytes).into_owned())
    } else {
        log.output.tail()
    };
    text.map_err(|error| match error.kind() {
        io::ErrorKind::NotFound => format!("the module {name} has never failed, so it has no previous output"),
        _ => format!("failed to read the log of the module {name}: {error}"),
    })
}
