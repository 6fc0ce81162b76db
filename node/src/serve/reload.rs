//! Reloads the configuration on SIGHUP and applies the settings that can change at runtime.

use std::sync::Arc;

use cluster::task_panics::report_panic;
use node_config::control::Control;
use tokio::signal::unix::{signal, SignalKind};
use tracing::warn;

use super::notify;

/// Handles SIGHUP until the node stops. Must be called inside a runtime.
pub fn handle_sighup(control: Arc<Control>) {
    match signal(SignalKind::hangup()) {
        Ok(mut hangups) => {
            tokio::spawn(report_panic("the SIGHUP handler", async move {
                while hangups.recv().await.is_some() {
                    notify::reloading();
                    // `reload` logs and counts its own failures.
                    let _ = control.reload();
                    notify::ready();
                }
            }));
        }
        Err(error) => warn!(%error, "failed to install the SIGHUP handler; configuration changes require a restart"),
    }
}
