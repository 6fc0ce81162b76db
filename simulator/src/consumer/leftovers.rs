//! Removes the consumer resources of a killed run that no test run owns: sessions on another broker, destinations in the
//! files of a local cluster, and groups and routes on a cluster below feature level 3.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::PathBuf;
use std::sync::Arc;

use super::context::ConsumerContext;
use super::group::remove_resources;
use crate::drive::Endpoints;
use crate::plan::LoadPlan;
use crate::run::api::runtime;
use crate::run::directory::RunDir;
use crate::scenario;
use crate::target::test_run::TestRunRef;

const FILE: &str = "consumers.lock";
/// Time for a run that was just killed to release its lock.
const EXIT_TIME: std::time::Duration = std::time::Duration::from_secs(1);

/// A file with the IDs of the run and of its test run. It exists while resources may exist, and is locked while the run uses them.
pub(super) struct ResourceMarker {
    path: PathBuf,
    _lock: File,
}

impl ResourceMarker {
    /// Removes the leftovers of an earlier run in `dir` first.
    pub fn create(dir: &RunDir, run: u32, test_run: Option<&TestRunRef>) -> io::Result<Self> {
        remove(dir, None)?;
        let path = dir.file(FILE);
        let mut file = File::create_new(&path)?;
        file.lock()?;
        write!(file, "{run} {}", test_run.map_or("", |run| &run.id))?;
        Ok(Self { path, _lock: file })
    }

    pub fn delete(self) -> io::Result<()> {
        fs::remove_file(self.path)
    }
}

/// Removes the leftovers of the run in `dir`, if there are any. `token` replaces the scenario's token.
///
/// # Errors
/// Fails if the run is still running, or the server is unreachable or rejects a request.
pub fn remove(dir: &RunDir, token: Option<&str>) -> io::Result<()> {
    let marker = match File::open(dir.file(FILE)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        other => other?,
    };
    marker
        .try_lock()
        .or_else(|_| {
            std::thread::sleep(EXIT_TIME);
            marker.try_lock()
        })
        .map_err(|_| io::Error::other("the run is still running"))?;
    let text = io::read_to_string(&marker)?;
    let mut ids = text.split_whitespace();
    if let Some(Ok(run)) = ids.next().map(str::parse) {
        let mut loaded = scenario::load_without_files(&dir.file("scenario.toml")).map_err(io::Error::other)?;
        loaded.scenario.target.token = token.map(str::to_owned).or(loaded.scenario.target.token);
        loaded.test_run = ids.next().map(|id| TestRunRef::new(id.to_owned()));
        let endpoints = Endpoints::resolve(&loaded).map_err(io::Error::other)?;
        let plan = LoadPlan::new(Arc::new(loaded));
        for index in 0..plan.loaded.scenario.consumer.len() {
            let context = Arc::new(ConsumerContext::new(&plan, &endpoints, run, index));
            runtime()?.block_on(remove_resources(&context))?;
        }
    }
    dir.remove(FILE)
}
