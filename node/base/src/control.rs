//! What operators can read and change in a running node.
//!
//! A configuration is taken over as a whole or not at all: a file with one mistake changes
//! nothing. Parts register what they take over; keys nobody can take over wait for a restart and
//! are named until then.

use std::path::PathBuf;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Instant, SystemTime};

use cluster::Cluster;
use tracing::{info, warn};

use crate::config::settings::{self, is_reloadable, is_user_named};
use crate::config::{self, ConfigChange, ConfigError, ConfigProblem, ConfigSetting, NodeConfig, ValueSource};
use crate::observe::level::LogLevel;
use crate::observe::logs::LogHandle;
use crate::observe::metrics::names;

/// Takes the reloadable keys it cares for from a new configuration.
type ReloadCallback = Box<dyn Fn(&NodeConfig) + Send + Sync>;

pub struct Control {
    pub log: LogLevel,
    pub started: SystemTime,
    pub since: Instant,
    /// Set once the cluster part runs.
    pub cluster: OnceLock<Cluster>,
    file: PathBuf,
    /// What the process started with: in force for every key that cannot be reloaded.
    start: NodeConfig,
    reloadable: Mutex<ActiveConfig>,
}

struct ActiveConfig {
    config: NodeConfig,
    callbacks: Vec<ReloadCallback>,
}

/// What a reload did.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReloadResult {
    /// In force now.
    pub changed: Vec<ConfigChange>,
    /// In the file, and in force after a restart only.
    pub restart: Vec<ConfigChange>,
}

impl Control {
    pub fn new(config: &NodeConfig, log: LogHandle) -> Arc<Self> {
        metrics::gauge!(names::CONFIG_RESTART_KEYS).set(0.0);
        metrics::counter!(names::CONFIG_RELOADS, "result" => "taken").increment(0);
        metrics::counter!(names::CONFIG_RELOADS, "result" => "refused").increment(0);
        Arc::new(Self {
            log: LogLevel::new(log, &config.log.filter),
            started: SystemTime::now(),
            since: Instant::now(),
            cluster: OnceLock::new(),
            file: config.file.clone(),
            start: config.clone(),
            reloadable: Mutex::new(ActiveConfig {
                config: config.clone(),
                callbacks: Vec::new(),
            }),
        })
    }

    /// The configuration that the process started with.
    pub fn start(&self) -> &NodeConfig {
        &self.start
    }

    /// Registers a part. It is called at once, so that a reload during the start is not lost on it.
    pub fn on_reload(&self, callback: impl Fn(&NodeConfig) + Send + Sync + 'static) {
        let mut active = self.active();
        callback(&active.config);
        active.callbacks.push(Box::new(callback));
    }

    /// Reads the file and the environment again and takes over what can change while the node
    /// runs. Logs and counts what came of it.
    ///
    /// # Errors
    /// Everything that is wrong with the file; nothing has changed then.
    pub fn reload(&self) -> Result<ReloadResult, ConfigError> {
        let result = config::load(&self.file)
            .and_then(|config| self.reject_expired_certificates(config))
            .inspect(|config| {
                for warning in &config.warnings {
                    warn!(%warning, "the configuration is accepted, and this is hardly meant");
                }
            })
            .and_then(|config| self.apply(config));
        match &result {
            Ok(reloaded) => {
                metrics::counter!(names::CONFIG_RELOADS, "result" => "taken").increment(1);
                metrics::gauge!(names::CONFIG_RESTART_KEYS).set(reloaded.restart.len() as f64);
                log_reload(reloaded);
            }
            Err(error) => {
                metrics::counter!(names::CONFIG_RELOADS, "result" => "refused").increment(1);
                for line in error.to_string().lines() {
                    warn!(problem = line, "the configuration is refused");
                }
                warn!(file = %self.file.display(), "everything stays as it was; fix the file and reload again");
            }
        }
        result
    }

    /// A certificate that has expired is better than none at a start, and never better than the one
    /// in force.
    fn reject_expired_certificates(&self, new: NodeConfig) -> Result<NodeConfig, ConfigError> {
        let now = SystemTime::now();
        let active = self.active();
        let expired = settings::CERTIFICATES.iter().find_map(|(key, read)| {
            let (before, after) = (read(&active.config)?, read(&new)?);
            (after.is_expired(now) && !before.is_expired(now)).then(|| ConfigProblem {
                file: self.file.clone(),
                source: ValueSource::Unset,
                key: (*key).to_owned(),
                reason: format!(
                    "the certificate expired at {}; the one in force is valid until {}",
                    after.not_after_text(),
                    before.not_after_text()
                ),
            })
        });
        match expired {
            Some(problem) => Err(ConfigError::invalid(problem)),
            None => Ok(new),
        }
    }

    fn apply(&self, new: NodeConfig) -> Result<ReloadResult, ConfigError> {
        let mut active = self.active();
        let changed = settings::changes(&active.config, &new);
        let restart = settings::changes(&self.start, &new);
        // A filter was checked when it was read.
        let _ = self.log.configure(&new.log.filter);
        active.callbacks.iter().for_each(|callback| callback(&new));
        active.config = new;
        Ok(ReloadResult {
            changed: changed.into_iter().filter(|change| change.reloadable).collect(),
            restart: restart.into_iter().filter(|change| !change.reloadable).collect(),
        })
    }

    /// Every key with the value in force.
    pub fn settings(&self) -> Vec<ConfigSetting> {
        let active = self.active();
        let pick = |setting: &ConfigSetting| {
            let newer = active.config.settings.iter().find(|newer| newer.key == setting.key);
            newer.filter(|_| is_reloadable(&setting.key)).unwrap_or(setting).clone()
        };
        let fixed = self
            .start
            .settings
            .iter()
            .filter(|setting| !is_user_named(&setting.key));
        let named = active
            .config
            .settings
            .iter()
            .filter(|setting| is_user_named(&setting.key));
        fixed.map(pick).chain(named.cloned()).collect()
    }

    fn active(&self) -> std::sync::MutexGuard<'_, ActiveConfig> {
        self.reloadable.lock().expect("no holder of this lock panics")
    }
}

fn log_reload(reloaded: &ReloadResult) {
    for ConfigChange { key, from, to, .. } in &reloaded.changed {
        info!(key, from, to, "configuration changed");
    }
    for ConfigChange { key, from, to, .. } in &reloaded.restart {
        warn!(
            key,
            from, to, "this change needs a restart; the former value stays in force"
        );
    }
    info!(
        changed = reloaded.changed.len(),
        restart = reloaded.restart.len(),
        "configuration read again"
    );
}
