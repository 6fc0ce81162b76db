//! Limits an audit to the part of a run whose test devices still exist. Messages of deleted devices would otherwise
//! be reported as lost.

use std::io;
use std::path::Path;

use super::devices::TestDevicesError;
use super::stored_run::TestDevicesState;
use crate::audit::AuditFindings;
use crate::drive::Endpoints;
use crate::history::{self, HistoryPartFiles, HistoryReadError};
use crate::run::directory::RunDir;
use crate::scenario::LoadedScenario;

const NOT_AUDITED: &str = "the run's devices were deleted before they were audited";

pub struct AuditScope {
    /// The first entry of `RunFile::runs` that can be read back.
    first_run: usize,
    /// The time from which the run can be read back, in real µs since its start.
    pub from_us: u64,
    /// Nothing can be read back any more.
    pub is_empty: bool,
    earlier: Option<AuditFindings>,
}

impl AuditScope {
    pub fn of(dir: &RunDir) -> io::Result<Self> {
        let state = TestDevicesState::read(dir)?.unwrap_or_default();
        Ok(Self {
            first_run: state.earlier_runs,
            from_us: state.earlier_until_us,
            is_empty: state.deleted,
            earlier: if state.deleted {
                dir.read_json("audit.json").ok()
            } else {
                // The new audit counts the same devices again.
                state.earlier_findings.map(|findings| AuditFindings {
                    subjects: 0,
                    ..findings
                })
            },
        })
    }

    /// Like [`AuditScope::of`], after asking the cluster whether it has removed the devices.
    pub fn current(dir: &RunDir, loaded: &LoadedScenario) -> Result<Self, TestDevicesError> {
        let state = TestDevicesState::read(dir)?;
        if let Some(mut state) = state.filter(|state| state.test_run.is_some() && !state.deleted) {
            state.refresh(dir, &Endpoints::resolve(loaded)?)?;
        }
        Ok(Self::of(dir)?)
    }

    /// The stored findings for the part that cannot be read back.
    ///
    /// # Errors
    /// Returns the reason if that part was never audited.
    pub fn earlier_findings(&self) -> Result<AuditFindings, &'static str> {
        match &self.earlier {
            None if self.is_empty || self.first_run > 0 => Err(NOT_AUDITED),
            earlier => Ok(earlier.clone().unwrap_or_default()),
        }
    }
}

/// Like [`history::parts`], without the parts of devices that were deleted before the run was resumed.
pub fn auditable_parts(history: &Path) -> Result<Vec<HistoryPartFiles>, HistoryReadError> {
    let dir = RunDir(history.parent().unwrap_or(history).to_owned());
    let scope = AuditScope::of(&dir).map_err(|source| HistoryReadError::Io { path: dir.0, source })?;
    let mut parts = history::parts(history)?;
    parts.retain(|files| !(0..scope.first_run).any(|run| files.part.starts_with(&format!("r{run}-"))));
    Ok(parts)
}
