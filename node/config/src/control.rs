//! Runtime control of a node: configuration reload and log level.
//!
//! A reload is atomic: if the file has any error, nothing changes. Components register callbacks for the keys that they
//! can reload. Changes to other keys are reported as pending until the next restart.
//! The callbacks receive the file combined with the settings of the cluster, whenever either changes.

mod cluster_values;

use std::path::PathBuf;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Instant, SystemTime};

use cluster::Cluster;
use node_base::observe::level::LogLevel;
use node_base::observe::logs::LogHandle;
use node_base::observe::metrics::names;
use tracing::{info, warn};

use crate::settings::{self, is_reloadable, is_user_named};
use crate::shared::{ClusterValues, SettingValues};
use crate::{ConfigChange, ConfigError, ConfigProblem, ConfigSetting, NodeConfig, ValueSource};

/// Applies a component's reloadable keys from a new configuration.
type ReloadCallback = Box<dyn Fn(&NodeConfig) + Send + Sync>;

pub struct Control {
    pub log: LogLevel,
    pub started: SystemTime,
    pub since: Instant,
    /// Set once the cluster has started.
    pub cluster: OnceLock<Cluster>,
    file: PathBuf,
    /// The startup configuration, which stays in effect for keys that cannot be reloaded.
    start: NodeConfig,
    /// The same with the settings of the cluster at that time, and the values of its shared keys.
    start_in_cluster: OnceLock<(NodeConfig, SettingValues)>,
    reloadable: Mutex<ActiveConfig>,
}

struct ActiveConfig {
    config: NodeConfig,
    cluster: ClusterValues,
    callbacks: Vec<ReloadCallback>,
}

/// The result of a configuration reload.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReloadResult {
    /// Changes that were applied.
    pub changed: Vec<ConfigChange>,
    /// Changes that require a restart.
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
            start_in_cluster: OnceLock::new(),
            reloadable: Mutex::new(ActiveConfig {
                config: config.clone(),
                cluster: ClusterValues::default(),
                callbacks: Vec::new(),
            }),
        })
    }

    /// The configuration that the process started with.
    pub fn start(&self) -> &NodeConfig {
        self.start_in_cluster.get().map_or(&self.start, |(config, _)| config)
    }

    /// The configuration that the reload callbacks have received last.
    pub fn current(&self) -> NodeConfig {
        self.active().config.clone()
    }

    /// Registers a reload callback. It is also called immediately, so that it cannot miss a reload during startup.
    pub fn on_reload(&self, callback: impl Fn(&NodeConfig) + Send + Sync + 'static) {
        let mut active = self.active();
        callback(&active.config);
        active.callbacks.push(Box::new(callback));
    }

    /// Rereads the file and the environment and applies the reloadable keys. Logs the result and updates metrics.
    ///
    /// # Errors
    /// Returns all problems in the configuration. Nothing is changed in that case.
    pub fn reload(&self) -> Result<ReloadResult, ConfigError> {
        let result = crate::load(&self.file)
            .and_then(|config| self.reject_expired_certificates(config))
            .inspect(|config| {
                for warning in &config.warnings {
                    warn!(%warning, "configuration warning");
                }
            })
            .and_then(|config| self.apply(config));
        match &result {
            Ok(reloaded) => {
                metrics::counter!(names::CONFIG_RELOADS, "result" => "taken").increment(1);
                log_reload(reloaded);
            }
            Err(error) => {
                metrics::counter!(names::CONFIG_RELOADS, "result" => "refused").increment(1);
                for line in error.to_string().lines() {
                    warn!(problem = line, "invalid configuration");
                }
                warn!(file = %self.file.display(), "failed to reload the configuration; nothing changed; fix the file and reload again");
            }
        }
        result
    }

    /// Lets `replace` change the certificates of the active configuration, and applies them if it returns true.
    pub fn renew(&self, replace: impl FnOnce(&mut NodeConfig) -> bool) {
        let mut active = self.active();
        if replace(&mut active.config) {
            active.callbacks.iter().for_each(|callback| callback(&active.config));
        }
    }

    /// Rejects a reload that would replace a valid certificate with an expired one. Expired certificates are only
    /// accepted at startup.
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
                    "the certificate expired at {}; the current one is valid until {}",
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

    fn apply(&self, mut new: NodeConfig) -> Result<ReloadResult, ConfigError> {
        let mut active = self.active();
        let mut changed = settings::changes(&active.config, &new);
        changed.retain(|change| {
            let is_set = active.cluster.set.contains_key(&change.key);
            if is_set {
                warn!(
                    key = change.key,
                    "the key is set for the cluster, so the file has no effect on it"
                );
            }
            !is_set
        });
        // Conflicts with the cluster's settings are health issues, because they also arise without a reload.
        active.cluster.apply_to(&mut new);
        // The filter was validated when it was read.
        let _ = self.log.configure(&new.log.filter);
        let stores = |config: &NodeConfig| {
            [&config.backup.store, &config.archive.store, &config.uploads.store].map(Clone::clone)
        };
        for (running, new) in stores(&self.start).into_iter().zip(stores(&new)) {
            let secret = new
                .secret_access_key
                .map(|secret| String::from_utf8_lossy(&secret.0).into_owned());
            // A change to another source takes effect at the next start, so the last key must stay.
            if let Some(key) = new.access_key_id.zip(secret) {
                running.access.reloaded.set(key);
            }
        }
        active.callbacks.iter().for_each(|callback| callback(&new));
        active.config = new;
        Ok(ReloadResult {
            changed: changed.into_iter().filter(|change| change.reloadable).collect(),
            restart: self.update_pending_restart(&active),
        })
    }

    /// Every key with its effective value.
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
        let mut all: Vec<_> = fixed.map(pick).chain(named.cloned()).collect();
        self.show_cluster_values(&active, &mut all);
        all
    }

    fn active(&self) -> std::sync::MutexGuard<'_, ActiveConfig> {
        self.reloadable.lock().expect("configuration lock is not poisoned")
    }
}

fn log_reload(reloaded: &ReloadResult) {
    for ConfigChange { key, from, to, .. } in &reloaded.changed {
        info!(key, from, to, "configuration changed");
        if crate::keys::shortens_retention(key, from, to) {
            warn!(key, from, to, "retention is shorter; data beyond it is deleted");
        }
    }
    for ConfigChange { key, from, to, .. } in &reloaded.restart {
        warn!(
            key,
            from, to, "this change needs a restart; the previous value stays in effect"
        );
    }
    info!(
        changed = reloaded.changed.len(),
        restart = reloaded.restart.len(),
        "configuration reloaded"
    );
}
