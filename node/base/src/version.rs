//! The version of this program, and the commit of its build.

use std::sync::OnceLock;

pub const VERSION: &str = env!("CARGO_PKG_VERSION");

static COMMIT: OnceLock<&'static str> = OnceLock::new();

/// Says it once, at the very start: only the program's own file is compiled again for another commit.
pub fn set_commit(commit: Option<&'static str>) {
    if let Some(commit) = commit {
        let _ = COMMIT.set(commit);
    }
}

/// The full hash; `None`: it was built from sources that do not say.
pub fn commit() -> Option<&'static str> {
    COMMIT.get().copied()
}
