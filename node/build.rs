//! Sets `cfg(optimized)` in a fully optimized build. `holdfast` and `holdfast-worker` share this script.

fn main() {
    let variable = |name| std::env::var(name).unwrap_or_default();
    let flags = variable("CARGO_ENCODED_RUSTFLAGS");
    // The last level in RUSTFLAGS overrides the profile's.
    let level = match flags.rsplit_once("opt-level=") {
        Some((_, rest)) => rest.to_owned(),
        None => variable("OPT_LEVEL"),
    };
    println!("cargo:rerun-if-env-changed=CARGO_ENCODED_RUSTFLAGS");
    println!("cargo:rustc-check-cfg=cfg(optimized)");
    if variable("PROFILE") == "release" && level.starts_with(['3', 's']) {
        println!("cargo:rustc-cfg=optimized");
    }
}
