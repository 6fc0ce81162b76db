//! The log filter of a running node: the configured filter or a temporary override.
//!
//! An override can expire automatically, so that a forgotten debug filter does not write gigabytes of logs.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, SystemTime};

use tracing::info;

use super::logs::{self, LogError, LogHandle};

/// Maximum filter length, in bytes.
pub const FILTER_BYTES_MAX: usize = 1024;
/// Maximum duration of an override.
pub const OVERRIDE_DURATION_MAX: Duration = Duration::from_secs(24 * 3600);

/// Clones share one filter.
#[derive(Clone)]
pub struct LogLevel {
    handle: LogHandle,
    state: Arc<Mutex<LogFilterState>>,
}

struct LogFilterState {
    configured: String,
    temporary: Option<FilterOverride>,
    /// Change counter that lets an expiry timer detect that its override was replaced.
    change: u64,
}

#[derive(Clone)]
struct FilterOverride {
    filter: String,
    until: Option<SystemTime>,
}

/// The current log filter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogView {
    pub filter: String,
    /// The filter in the configuration.
    pub configured: String,
    /// When the override expires. `None` if there is none, or if it lasts until a reset or restart.
    pub until: Option<SystemTime>,
}

impl LogLevel {
    pub fn new(handle: LogHandle, configured: &str) -> Self {
        let state = LogFilterState {
            configured: configured.to_owned(),
            temporary: None,
            change: 0,
        };
        Self {
            handle,
            state: Arc::new(Mutex::new(state)),
        }
    }

    pub fn lines(&self) -> super::recent::RecentLines {
        self.handle.lines()
    }

    pub fn recent(&self, bytes_max: usize) -> String {
        self.handle.recent(bytes_max)
    }

    pub fn view(&self) -> LogView {
        let state = self.state();
        let temporary = state.temporary.clone();
        LogView {
            filter: temporary
                .as_ref()
                .map_or_else(|| state.configured.clone(), |temporary| temporary.filter.clone()),
            configured: state.configured.clone(),
            until: temporary.and_then(|temporary| temporary.until),
        }
    }

    /// Overrides the filter for `duration`, or until [`Self::reset`]. With a duration, it must be called inside a Tokio
    /// runtime.
    ///
    /// # Errors
    /// `Filter` if the filter is invalid; the current one stays in effect.
    pub fn set(&self, filter: &str, duration: Option<Duration>) -> Result<LogView, LogError> {
        if filter.trim().is_empty() || filter.len() > FILTER_BYTES_MAX {
            return Err(LogError::Filter {
                filter: filter.chars().take(60).collect(),
                reason: format!("must have 1 to {FILTER_BYTES_MAX} bytes"),
            });
        }
        logs::parse(filter)?;
        // Log first, because the new filter may suppress this line.
        info!(
            filter,
            lasts = duration.map(tracing::field::debug),
            "changing the log filter"
        );
        let change = {
            let mut state = self.state();
            self.handle.set_filter(filter)?;
            state.temporary = Some(FilterOverride {
                filter: filter.to_owned(),
                until: duration.map(|duration| SystemTime::now() + duration),
            });
            state.change += 1;
            state.change
        };
        if let Some(duration) = duration {
            let level = self.clone();
            tokio::spawn(async move {
                tokio::time::sleep(duration).await;
                level.clear_override(Some(change));
            });
        }
        Ok(self.view())
    }

    /// Restores the configured filter.
    pub fn reset(&self) -> LogView {
        self.clear_override(None);
        self.view()
    }

    /// Sets the configured filter. An active override stays in effect until it expires.
    ///
    /// # Errors
    /// `Filter` if the filter is invalid; the previous one stays in effect.
    pub fn configure(&self, filter: &str) -> Result<(), LogError> {
        let mut state = self.state();
        match state.temporary {
            Some(_) => drop(logs::parse(filter)?),
            None => self.handle.set_filter(filter)?,
        }
        filter.clone_into(&mut state.configured);
        Ok(())
    }

    /// Removes the override. If `change` is given, does so only if the filter has not changed since.
    fn clear_override(&self, change: Option<u64>) {
        let mut state = self.state();
        if change.is_some_and(|change| change != state.change) || state.temporary.is_none() {
            return;
        }
        state.temporary = None;
        state.change += 1;
        let filter = state.configured.clone();
        // The filter was validated earlier.
        let _ = self.handle.set_filter(&filter);
        drop(state);
        info!(filter, "restored the configured log filter");
    }

    fn state(&self) -> MutexGuard<'_, LogFilterState> {
        self.state.lock().expect("log filter lock is not poisoned")
    }
}
