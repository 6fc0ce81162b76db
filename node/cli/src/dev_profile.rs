//! `holdfast dev --profile`: checks the profile, and prints the messages that the node stores.

use std::time::Duration;

use node_local::access::ClusterAccess;
use node_local::directory::ClusterDirectory;

use crate::device::ClusterTarget;
use crate::failure::{CliError, Exit};
use crate::feed::FeedTailArgs;
use crate::output::{self, OutputMode};

const RETRY_DELAY: Duration = Duration::from_secs(1);

/// A tenant's profile can exist only in a data directory that has been used before.
pub fn check(name: &str, is_new_directory: bool) -> Result<(), CliError> {
    if !is_new_directory || node_profiles::built_in(name).is_some() {
        return Ok(());
    }
    let names = node_profiles::BUILT_IN_NAMES.join(", ");
    let error = CliError::new(Exit::BadInput, format!("there is no profile {name:?}"));
    Err(error
        .because(format!("the built-in profiles are {names}"))
        .advise("for your own, start with --data DIR, store it with `holdfast profile put FILE`, and start again"))
}

/// Prints the telemetry that is stored from the time `since` on, until the node is asked to stop.
pub fn print_telemetry(directory: &ClusterDirectory, profile: &str, since: String, output: OutputMode) {
    let access = ClusterAccess {
        dir: directory.path.clone(),
        ..ClusterAccess::default()
    };
    let printed = crate::block_on(async move {
        tokio::select! {
            () = node_base::signals::stop_requested() => Ok(()),
            result = follow(ClusterTarget(access, Vec::new()), profile, since, output) => result,
        }
    });
    if let Err(error) = printed {
        output::warning(&format!("stored messages are not printed: {error}"));
    }
}

async fn follow(target: ClusterTarget, profile: &str, mut from: String, output: OutputMode) -> Result<(), CliError> {
    let known = crate::device::client(&target)?.profile(profile).await;
    if known.is_err_and(|error| error.status() == Some(404)) {
        output::warning(&format!(
            "there is no profile {profile:?}, so new devices are refused until `holdfast profile put FILE` stores it"
        ));
    }
    loop {
        match FeedTailArgs::print_own(from, target.clone(), output).await {
            Err(error) if error.exit == Exit::Unavailable => {}
            result => return result,
        }
        // What was stored before is not printed again.
        from = node_base::rfc3339::text(node_base::clock::now());
        tokio::time::sleep(RETRY_DELAY).await;
    }
}
