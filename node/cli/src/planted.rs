//! A binary built with planted bugs announces this and refuses to run a node until a bug is selected.

use super::failure::{CliError, Exit};

/// Selects the planted bug named in the environment.
pub fn choose() -> Result<(), CliError> {
    let named = std::env::var(actors::planted::ENV_VAR).ok();
    let chosen = actors::planted::choose(named.as_deref()).map_err(|reason| {
        CliError::new(Exit::BadInput, "this binary is for testing only")
            .because(reason)
            .advise("use the binary built by `make build`; this one only verifies that drills detect bugs")
    })?;
    eprintln!("holdfast: test binary with planted bugs; active bug: {chosen}");
    Ok(())
}
