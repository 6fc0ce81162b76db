//! The agent's side of a distributed run: drives one share of the fleet and spools its history.

use std::collections::VecDeque;
use std::fs;
use std::net::IpAddr;
use std::path::PathBuf;

use super::share::{self, DecodedShare};
use super::transfer::HistorySender;
use super::{encoding, ShareProgress, ShareStart};
use crate::consumer::PublishedMessage;
use crate::drive::fleet_faults::FleetFaultState;
use crate::drive::stats::{GeneratorSnapshot, LoadStats};
use crate::drive::{preflight, sources, DriveMode, FleetWorker, WorkerSpec};
use crate::run::process::cpu_us;
use crate::run::window::StatsWindow;

/// History bytes per poll.
const TRANSFER_BYTES_MAX: u64 = 1 << 20;
/// Limit of the history that the controller has not collected.
const BACKLOG_BYTES_MAX: u64 = 256 << 20;
/// Records for the controller's consumers per poll, so that a response stays below the protocol's size limit.
const PUBLISHED_PER_POLL: usize = 20_000;

/// Dropping the worker disconnects its devices and deletes its spool directory.
pub struct ShareWorker {
    share: DecodedShare,
    spool: PathBuf,
    fleet: Option<FleetWorker>,
    sender: Option<HistorySender>,
    stats: LoadStats,
    published: VecDeque<PublishedMessage>,
    snapshot: GeneratorSnapshot,
    cpu_at_start_us: u64,
}

impl ShareWorker {
    /// Checks that this host can run the share. The worker accesses no file outside `spool`.
    ///
    /// # Errors
    /// Fails if the share is invalid, its target is unreachable or not in `allowed`, or the host is too small.
    pub fn prepare(encoded: &[u8], spool: PathBuf, allowed: Option<&[IpAddr]>) -> Result<Self, String> {
        let ca_file = spool.join("ca.pem");
        let mut worker = Self {
            share: share::decode(encoded, &ca_file)?,
            spool,
            fleet: None,
            sender: None,
            stats: LoadStats::default(),
            published: VecDeque::new(),
            snapshot: GeneratorSnapshot::default(),
            cpu_at_start_us: cpu_us(),
        };
        // A name could later resolve to an address that is not allowed.
        worker.share.endpoints.is_pinned = allowed.is_some();
        let DecodedShare {
            plan,
            endpoints,
            ca_pem,
            ..
        } = &worker.share;
        let mut targets = endpoints
            .mqtt
            .iter()
            .chain(&endpoints.ws)
            .chain(&endpoints.http)
            .map(|to| &to.address)
            .chain(endpoints.addresses.values().flatten())
            .map(|address| address.ip());
        if let Some(ip) = targets.find(|ip| allowed.is_some_and(|allowed| !allowed.contains(ip))) {
            return Err(format!("{ip} is not allowed; add it to `load_targets` in agent.toml"));
        }
        fs::create_dir_all(&worker.spool)
            .and_then(|()| fs::write(&ca_file, ca_pem))
            .map_err(|error| format!("failed to create {}: {error}", ca_file.display()))?;
        let run = &plan.loaded.scenario.run;
        let sources = sources::of(&run.source_addresses, plan.roster.devices(), endpoints);
        let sources = sources.map_err(|error| format!("run.source_addresses: {error}"))?;
        preflight::check_share(plan, endpoints, &sources, run.workers).map_err(|error| error.to_string())?;
        endpoints.unreachable(&plan.loaded).map_err(|error| error.to_string())?;
        Ok(worker)
    }

    pub fn start(&mut self, start: ShareStart) -> Result<(), String> {
        if self.sender.is_some() {
            return Err("the load has already started".into());
        }
        let run = &self.share.plan.loaded.scenario.run;
        let spec = WorkerSpec {
            index: self.share.index,
            of: run.workers,
            run: start.run,
            begin_unix_us: start.begin_unix_us,
            resume_us: start.resume_us,
            endpoints: self.share.endpoints.clone(),
            history_dir: self.spool.clone(),
            part: start.part(self.share.index),
        };
        let fleet = FleetWorker::start(&self.share.plan, &spec);
        self.fleet = Some(fleet.map_err(|error| format!("failed to start the fleet: {error}"))?);
        self.sender = Some(HistorySender::new(spec.history_dir, spec.part, run.threads));
        Ok(())
    }

    pub fn set_mode(&self, mode: DriveMode) {
        if let Some(fleet) = &self.fleet {
            fleet.set_mode(mode);
        }
    }

    pub fn set_fleet_faults(&self, state: FleetFaultState) {
        if let Some(control) = &self.share.plan.fleet_faults {
            control.set(state);
        }
    }

    /// Returns the progress, and writes the new history and the bulk of the statistics to `attachment`.
    ///
    /// # Errors
    /// Fails if the spool is unreadable or full. The caller must then drop the worker.
    pub fn poll(&mut self, attachment: &mut Vec<u8>) -> Result<ShareProgress, String> {
        let sender = self.sender.as_mut().ok_or("the load has not started")?;
        self.stats.reset();
        if let Some(fleet) = &self.fleet {
            self.snapshot = fleet.take(&mut self.stats);
        }
        if let Some(Err(error)) = self.fleet.take_if(|_| self.snapshot.is_finished).map(FleetWorker::join) {
            self.snapshot.failure.get_or_insert(error.to_string());
        }
        let read = sender.read(attachment, TRANSFER_BYTES_MAX);
        let (chunks, backlog) = read.map_err(|error| format!("failed to read the history: {error}"))?;
        self.published.extend(self.stats.published.drain(..));
        let count = self.published.len().min(PUBLISHED_PER_POLL);
        self.stats.published.extend(self.published.drain(..count));
        let backlog = backlog + (self.published.len() * size_of::<PublishedMessage>()) as u64;
        if backlog > BACKLOG_BYTES_MAX {
            return Err(format!(
                "the link to the controller is too slow: {} MiB of history are unsent",
                backlog >> 20
            ));
        }
        let mut window = StatsWindow::of(&self.stats, self.snapshot.states, 0, self.snapshot.until_us);
        let history_bytes = attachment.len();
        encoding::encode(&mut window, attachment);
        Ok(ShareProgress {
            window,
            history_bytes,
            history: chunks,
            has_backlog: backlog > 0,
            records: self.snapshot.records,
            cpu_us: cpu_us().saturating_sub(self.cpu_at_start_us),
            failure: self.snapshot.failure.clone(),
            is_finished: self.snapshot.is_finished && backlog == 0,
        })
    }
}

impl Drop for ShareWorker {
    fn drop(&mut self) {
        self.set_mode(DriveMode::Abort);
        drop(self.fleet.take().map(FleetWorker::join));
        let _ = fs::remove_dir_all(&self.spool);
    }
}
