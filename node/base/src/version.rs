//! The version and build commit of this binary.

use std::sync::OnceLock;

pub const VERSION: &str = env!("CARGO_PKG_VERSION");

static COMMIT: OnceLock<&'static str> = OnceLock::new();

/// Sets the commit once at startup. The binary crate passes it in, so that a new commit recompiles only that crate.
pub fn set_commit(commit: Option<&'static str>) {
    if let Some(commit) = commit {
        let _ = COMMIT.set(commit);
    }
}

/// The full commit hash, or `None` if it was unknown at build time.
pub fn commit() -> Option<&'static str> {
    COMMIT.get().copied()
}
