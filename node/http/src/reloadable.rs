//! Server settings that can be reloaded at runtime: the token, the body size limit, the default deadline and the
//! destinations.

use std::sync::{Arc, RwLock};
use std::time::Duration;

use node_config::destinations::Destinations;
use subtle::ConstantTimeEq as _;

use super::config::{HttpConfig, OperatorToken};

pub struct ReloadableSettings(RwLock<ReloadableValues>);

struct ReloadableValues {
    token: Option<OperatorToken>,
    body_bytes_max: usize,
    deadline: Duration,
    oidc: Option<Arc<crate::OidcProvider>>,
    destinations: Arc<Destinations>,
}

impl ReloadableValues {
    fn of(config: &HttpConfig) -> Self {
        Self {
            token: config.token.clone(),
            body_bytes_max: config.body_bytes_max,
            deadline: config.deadline,
            oidc: config.oidc.clone(),
            destinations: config.destinations.clone(),
        }
    }
}

impl ReloadableSettings {
    pub fn new(config: &HttpConfig) -> Self {
        Self(RwLock::new(ReloadableValues::of(config)))
    }

    /// Applies new settings to all subsequent requests.
    pub fn set(&self, config: &HttpConfig) {
        *self.0.write().expect("no holder of this lock panics") = ReloadableValues::of(config);
    }

    /// Compares in constant time for inputs of the same length.
    pub fn is_token(&self, presented: &[u8]) -> bool {
        let values = self.values();
        let matches_token = |token: &OperatorToken| presented.ct_eq(token.as_bytes()).into();
        values.token.as_ref().is_some_and(matches_token)
    }

    pub fn body_bytes_max(&self) -> usize {
        self.values().body_bytes_max
    }

    pub fn deadline(&self) -> Duration {
        self.values().deadline
    }

    pub fn oidc(&self) -> Option<Arc<crate::OidcProvider>> {
        self.values().oidc.clone()
    }

    pub fn destinations(&self) -> Arc<Destinations> {
        self.values().destinations.clone()
    }

    fn values(&self) -> std::sync::RwLockReadGuard<'_, ReloadableValues> {
        self.0.read().expect("no holder of this lock panics")
    }
}
