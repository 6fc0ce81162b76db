//! The version of this binary, and how it was built.

use std::sync::OnceLock;

pub const VERSION: &str = env!("CARGO_PKG_VERSION");

/// What only the binary crate knows. It passes this in, so that a new commit recompiles only that crate.
#[derive(Clone, Copy, Debug)]
pub struct BuildInfo {
    pub commit: Option<&'static str>,
    pub is_optimized: bool,
}

static BUILD: OnceLock<BuildInfo> = OnceLock::new();

/// Called once at startup.
pub fn set_build(build: BuildInfo) {
    let _ = BUILD.set(build);
}

/// The full commit hash, or `None` if it was unknown at build time.
pub fn commit() -> Option<&'static str> {
    BUILD.get()?.commit
}

/// The warning to show wherever speed matters, or `None` in a fully optimized build.
pub fn build_warning() -> Option<&'static str> {
    let warning = "development build, not fully optimized: use `make build` for production and benchmarks";
    (!BUILD.get()?.is_optimized).then_some(warning)
}

/// Identifies this binary in the reports of load tests and drills.
pub fn report_label() -> String {
    let suffix = build_warning().map_or("", |_| " (not fully optimized)");
    format!("holdfast {VERSION}{suffix}")
}
