//! Applies the settings from upstream on top of the edge's file, and reverts those that fail their [trial](super::trial).
//!
//! They are stored in a file of the data directory, so that they apply before the node has replayed its log.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::Path;
use std::sync::Mutex;
use std::time::Duration;

use cluster::edge_admission::EdgeLimits;
use node_config::edge_settings::{values_of, EdgeSetting, EdgeSettingValues};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::{sleep, sleep_until, Instant};

use super::trial::{is_stricter, TrialSample, TrialVerdict, TrialWindow};
use super::{EdgeUplink, PROBLEM_CHARS_MAX};
use crate::protocol::EdgeError;
use crate::remote::{RequestedSettings, SettingsReport};
use crate::{lock, Result};

const FILE: &str = "edge-settings.toml";
/// Used if `FILE` is damaged. Without the settings, the edge would upload messages that must stay on site.
const COPY: &str = "edge-settings.copy.toml";
const SAMPLE_INTERVAL: Duration = Duration::from_millis(500);
const SITE_VALUE_CHARS_MAX: usize = 120;
const STORING: &str = "store the settings from upstream";

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct SettingOverrides {
    values: EdgeSettingValues,
    /// The values of the edge's file at that time. A key that has been edited since is no longer overridden, so that it
    /// can be corrected on site during an outage.
    replaced: EdgeSettingValues,
}

impl SettingOverrides {
    /// Returns the limits, and the values that have overridden those of `site`.
    fn resolve(&self, site: &EdgeLimits) -> (EdgeLimits, EdgeSettingValues) {
        let (mut limits, mut used, current) = (site.clone(), EdgeSettingValues::new(), values_of(site));
        for (key, value) in &self.values {
            let setting = EdgeSetting::parse(key, value).ok();
            if let Some(setting) = setting.filter(|_| self.replaced.get(key) == current.get(key)) {
                setting.apply(&mut limits);
                used.insert(key.clone(), value.clone());
            }
        }
        (limits, used)
    }
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct StoredSettings {
    revision: u64,
    trial_secs: u64,
    revert_reason: Option<String>,
    current: SettingOverrides,
    /// The last settings that have worked. Set while `current` is on trial.
    fallback: Option<SettingOverrides>,
}

impl StoredSettings {
    fn accept(mut self, requested: RequestedSettings, site: &EdgeLimits) -> Self {
        let mut errors = requested
            .values
            .iter()
            .filter_map(|(key, value)| EdgeSetting::parse(key, value).err());
        let error = errors.next();
        if self.revision < requested.proven_revision {
            self.fallback = None;
            self.current = SettingOverrides {
                values: requested.proven,
                replaced: values_of(site),
            };
        }
        self.revision = requested.revision;
        if let Some(reason) = &requested.revert_reason {
            return self.revert(reason);
        }
        if let Some(error) = error {
            return self.revert(&format!("this version of the edge rejects them: {error}"));
        }
        let proven = self.fallback.unwrap_or(self.current);
        let current = SettingOverrides {
            values: requested.values,
            replaced: values_of(site),
        };
        let needs_trial = requested.trial_secs > 0 && is_stricter(&current.resolve(site).0, &proven.resolve(site).0);
        Self {
            revision: requested.revision,
            trial_secs: requested.trial_secs,
            revert_reason: None,
            current,
            fallback: needs_trial.then_some(proven),
        }
    }

    fn revert(mut self, reason: &str) -> Self {
        self.current = self.fallback.take().unwrap_or(self.current);
        self.revert_reason = Some(reason.chars().take(PROBLEM_CHARS_MAX).collect());
        self
    }
}

#[derive(Clone)]
struct SettingsState {
    /// From the edge's file.
    site: EdgeLimits,
    stored: StoredSettings,
}

pub(super) struct RemoteSettings {
    state: watch::Sender<SettingsState>,
    /// Held while `stored` is changed and written.
    writing: tokio::sync::Mutex<()>,
    /// The length of the pause that the rate imposes on the uploader now.
    pause: Mutex<Duration>,
}

impl RemoteSettings {
    /// Upstream sends the settings again if both files are lost.
    pub fn load(data_dir: Option<&Path>, site: EdgeLimits) -> Self {
        let stored = match data_dir.map(read) {
            Some(Ok(stored)) => stored,
            Some(Err(error)) if error.kind() != io::ErrorKind::NotFound => {
                tracing::warn!(%error, "failed to read {FILE}; using only the edge's configuration until it is connected");
                StoredSettings::default()
            }
            _ => StoredSettings::default(),
        };
        Self {
            state: watch::Sender::new(SettingsState { site, stored }),
            writing: tokio::sync::Mutex::default(),
            pause: Mutex::default(),
        }
    }

    pub fn report(&self) -> SettingsReport {
        let SettingsState { site, stored } = self.state.borrow().clone();
        let (_, upstream) = stored.current.resolve(&site);
        let others = values_of(&site)
            .into_iter()
            .filter(|(key, _)| !upstream.contains_key(key));
        SettingsReport {
            revision: stored.revision,
            is_on_trial: stored.fallback.is_some(),
            fallback: stored.fallback.map(|it| it.resolve(&site).1).unwrap_or_default(),
            revert_reason: stored.revert_reason,
            site: others
                .map(|(key, value)| (key, value.chars().take(SITE_VALUE_CHARS_MAX).collect()))
                .collect(),
            upstream,
        }
    }
}

impl EdgeUplink {
    /// Applies the limits of the edge's file, except those that upstream overrides.
    pub(super) fn set_site_limits(&self, site: EdgeLimits) {
        self.change_settings(|state| state.site = site);
    }

    /// Returns once the settings are stored and in effect. Those of the same revision are not tried again.
    pub(super) async fn accept_settings(&self, requested: RequestedSettings) -> Result<()> {
        let _writing = self.remote.writing.lock().await;
        let SettingsState { site, stored } = self.remote.state.borrow().clone();
        if stored.revision == requested.revision {
            return Ok(());
        }
        let stored = stored.accept(requested, &site);
        self.store_settings(&stored).await?;
        match &stored.revert_reason {
            Some(reason) => tracing::warn!(reason, "failed to apply the settings from upstream"),
            None => tracing::info!(values = ?stored.current.values, "applied the settings from upstream"),
        }
        self.change_settings(|state| state.stored = stored);
        Ok(())
    }

    /// Waits until the rate allows the upload after one of `bytes`, which began at `started` under `first_rate`.
    pub(super) async fn pace(&self, (started, first_rate): (Instant, u64), bytes: u64) {
        let mut changes = self.remote.state.subscribe();
        loop {
            let pause = pause_after(bytes, [first_rate, self.admission.limits().rate_bytes]);
            if started.elapsed() >= pause {
                break;
            }
            *lock(&self.remote.pause) = pause;
            tokio::select! {
                () = sleep_until(started + pause) => break,
                _ = changes.changed() => {}
            }
        }
        *lock(&self.remote.pause) = Duration::ZERO;
    }

    pub(super) async fn watch_trials(&self) {
        let mut changes = self.remote.state.subscribe();
        loop {
            let SettingsState { site, stored } = changes.borrow_and_update().clone();
            let Some(fallback) = &stored.fallback else {
                let _ = changes.changed().await;
                continue;
            };
            let limits = (stored.current.resolve(&site).0, fallback.resolve(&site).0);
            let failure = tokio::select! {
                failure = self.run_trial(&limits, Duration::from_secs(stored.trial_secs)) => failure,
                _ = changes.changed() => continue,
            };
            self.end_trial(stored, failure).await;
        }
    }

    /// Returns why the first limits must be replaced by the second, if they must.
    async fn run_trial(&self, (tried, proven): &(EdgeLimits, EdgeLimits), length: Duration) -> Option<String> {
        let mut window: Option<TrialWindow> = None;
        loop {
            let connection = self.connection.borrow().clone();
            let is_working = connection.is_up() && !lock(&self.problems).contains_key("upload");
            let contact = connection.last_contact.filter(|_| is_working);
            if let (Some((contact_at, _)), Ok(heads)) = (contact, self.heads()) {
                let pause = *lock(&self.remote.pause);
                let sample = TrialSample {
                    at: Instant::now(),
                    contact_at,
                    era: heads.era,
                    guaranteed_bytes: heads.guaranteed_bytes(),
                    uploaded: heads.uploaded,
                    pause,
                    is_withholding: self.admission.limits().is_full(&heads)
                        || !self.admission.devices_without_room(&heads).is_empty(),
                };
                let current = window.get_or_insert_with(|| TrialWindow::new(sample, length));
                match current.observe(sample, tried, proven) {
                    TrialVerdict::Open => {}
                    TrialVerdict::Passed => return None,
                    TrialVerdict::Failed(reason) => return Some(reason),
                }
            } else {
                // An outage says nothing about the settings.
                window = None;
            }
            sleep(SAMPLE_INTERVAL).await;
        }
    }

    async fn end_trial(&self, mut stored: StoredSettings, failure: Option<String>) {
        let _writing = self.remote.writing.lock().await;
        if self.remote.state.borrow().stored != stored {
            return;
        }
        if let Some(reason) = failure {
            tracing::warn!(reason, "the settings from upstream failed their trial; reverted them");
            stored = stored.revert(&reason);
        }
        stored.fallback = None;
        // If this fails, the next start repeats the trial.
        let _ = self.store_settings(&stored).await;
        self.change_settings(|state| state.stored = stored);
    }

    fn change_settings(&self, change: impl FnOnce(&mut SettingsState)) {
        self.remote.state.send_modify(|state| {
            change(state);
            self.admission.set_limits(state.stored.current.resolve(&state.site).0);
        });
        // Wakes the retention task.
        self.connection.send_modify(|_| ());
    }

    async fn store_settings(&self, stored: &StoredSettings) -> Result<()> {
        let (Some(dir), stored) = (self.settings.host.data_dir.clone(), stored.clone()) else {
            return Ok(());
        };
        let written = tokio::task::spawn_blocking(move || write(&dir, &stored)).await;
        let result = written.map_err(io::Error::other).flatten().map_err(EdgeError::from);
        self.track(STORING, result.clone());
        result
    }
}

/// The shortest pause that one of the `rates` allows, of which 0 means no limit. A higher rate thus applies at once. A
/// lower one applies from the next upload, because one that was sized for a higher rate would hold up alarms for long.
fn pause_after(bytes: u64, rates: [u64; 2]) -> Duration {
    let [first, second] = rates.map(|rate| (bytes * 1_000_000).checked_div(rate).unwrap_or(0));
    Duration::from_micros(first.min(second))
}

/// Returns the settings from the first intact file, and writes both files again if they differ.
fn read(dir: &Path) -> io::Result<StoredSettings> {
    let [first, copy] = [FILE, COPY].map(|name| read_file(&dir.join(name)));
    let is_intact = matches!((&first, &copy), (Ok(first), Ok(copy)) if first == copy);
    let stored = first.or_else(|error| copy.map_err(|_| error))?;
    if !is_intact {
        match write(dir, &stored) {
            Ok(()) => tracing::info!("repaired {FILE} or its copy"),
            Err(error) => tracing::warn!(%error, "failed to repair {FILE} or its copy"),
        }
    }
    Ok(stored)
}

fn read_file(path: &Path) -> io::Result<StoredSettings> {
    let text = fs::read_to_string(path)?;
    match text.split_once('\n') {
        Some((header, body)) if header == checksum_line(body) => toml::from_str(body).map_err(io::Error::other),
        _ => Err(io::Error::other("the checksum does not match")),
    }
}

/// A truncated or altered file can still be valid TOML.
fn checksum_line(body: &str) -> String {
    format!("# Do not edit. Checksum: {:08x}", crc32c::crc32c(body.as_bytes()))
}

fn write(dir: &Path, stored: &StoredSettings) -> io::Result<()> {
    let body = toml::to_string(stored).map_err(io::Error::other)?;
    let temporary = dir.join(FILE).with_extension("tmp");
    for name in [COPY, FILE] {
        let mut file = File::create(&temporary)?;
        file.write_all(format!("{}\n{body}", checksum_line(&body)).as_bytes())?;
        file.sync_all()?;
        fs::rename(&temporary, dir.join(name))?;
    }
    File::open(dir)?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::super::trial::tests::limits;
    use super::*;

    fn request(revision: u64, key: &str, value: &str) -> RequestedSettings {
        RequestedSettings {
            revision,
            values: [(key.to_owned(), value.to_owned())].into(),
            trial_secs: 60,
            ..RequestedSettings::default()
        }
    }

    #[test]
    fn a_lower_rate_does_not_apply_to_an_earlier_upload() {
        for (rates, secs) in [
            ([1024, 1024], 8),
            ([0, 1024], 0),
            ([4096, 1024], 2),
            ([1024, 4096], 2),
            ([1024, 0], 0),
        ] {
            assert_eq!(pause_after(8192, rates), Duration::from_secs(secs), "{rates:?}");
        }
    }

    #[test]
    fn the_settings_survive_damage_to_one_file_after_the_other() {
        let stored = StoredSettings::default().accept(request(1, "local", "stream = 'raw'"), &limits(1 << 30, 0));
        let dir = tempfile::tempdir().unwrap();
        write(dir.path(), &stored).unwrap();
        let text = fs::read_to_string(dir.path().join(FILE)).unwrap();
        let truncated = &text[..text.find("[current").unwrap()];
        for damaged in ["", &"\0".repeat(512), truncated, &text.replace("raw", "rav")] {
            for name in [FILE, COPY] {
                fs::write(dir.path().join(name), damaged).unwrap();
                assert_eq!(read(dir.path()).unwrap(), stored, "{name}: {damaged:?}");
            }
        }
    }

    #[test]
    fn a_revert_returns_to_the_last_settings_that_worked() {
        let site = limits(1 << 30, 0);
        let proven = StoredSettings::default().accept(request(1, "buffer_bytes", "2GiB"), &site);
        assert_eq!(proven.fallback, None);
        let first = proven.clone().accept(request(2, "rate_bytes", "2KiB"), &site);
        let second = first.accept(request(3, "rate_bytes", "4KiB"), &site);
        let stored: StoredSettings = toml::from_str(&toml::to_string(&second).unwrap()).unwrap();
        assert_eq!(stored.revert("too slow").current, proven.current);

        let rejected = proven.clone().accept(request(4, "upstream", "https://other"), &site);
        assert!(rejected.revert_reason.unwrap().contains("only on site"));
        assert_eq!((rejected.revision, rejected.current), (4, proven.current));
    }

    #[test]
    fn a_new_disk_reverts_to_the_settings_that_worked_on_the_old_one() {
        let (site, proven) = (limits(1 << 30, 0), request(1, "local", "stream = 'raw'").values);
        let mut requested = RequestedSettings {
            proven: proven.clone(),
            proven_revision: 1,
            ..request(2, "rate_bytes", "2KiB")
        };
        let on_trial = StoredSettings::default().accept(requested.clone(), &site);
        assert_eq!(on_trial.revert("too slow").current.values, proven);

        requested.revert_reason = Some("too slow".to_owned());
        let reverted = StoredSettings::default().accept(requested, &site);
        assert!(reverted.revert_reason.is_some());
        assert_eq!((reverted.current.values, reverted.fallback), (proven, None));
    }

    #[test]
    fn only_a_later_edit_of_the_same_key_replaces_a_value_from_upstream() {
        let stored = StoredSettings::default().accept(request(1, "buffer_bytes", "2GiB"), &limits(1 << 30, 0));
        assert_eq!(stored.current.resolve(&limits(1 << 30, 4096)).0, limits(2 << 30, 4096));
        assert_eq!(stored.current.resolve(&limits(4 << 30, 0)).0, limits(4 << 30, 0));
    }
}
