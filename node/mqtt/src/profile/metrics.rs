//! Counts where profiles send publishes.

use std::sync::LazyLock;

use metrics::{counter, Counter};
use node_base::observe::mqtt::{PROFILE_FALLBACKS, PROFILE_MESSAGES};

/// The usual destinations.
pub(super) const TELEMETRY: &str = "telemetry";
/// Stored as telemetry, because no entry matches.
pub(super) const UNMATCHED: &str = "unmatched";

/// Looked up once, because a lookup by labels costs more than the update.
static USUAL: LazyLock<[Counter; 2]> =
    LazyLock::new(|| [TELEMETRY, UNMATCHED].map(|to| counter!(PROFILE_MESSAGES, "to" => to)));

pub(super) fn mapped(to: &'static str) {
    match to {
        TELEMETRY => USUAL[0].increment(1),
        UNMATCHED => USUAL[1].increment(1),
        to => counter!(PROFILE_MESSAGES, "to" => to).increment(1),
    }
}

/// A publish was stored as telemetry, because its entry could not be applied.
pub(super) fn fell_back(tenant: String, profile: &str, reason: &'static str) {
    counter!(PROFILE_FALLBACKS, "tenant" => tenant, "profile" => profile.to_owned(), "reason" => reason).increment(1);
}
