//! Which cluster `cluster status` looks at. Of a directory it has more to tell than of an address (processes, logs), so
//! that one in the environment counts before an address there. Other commands ask at the address then, if it is a
//! node's of that directory.

use clap::parser::ValueSource;
use clap::{ArgMatches, Args, Command, FromArgMatches};

use crate::device::ClusterTarget;

#[derive(Clone, Debug)]
pub struct StatusArgs {
    pub target: ClusterTarget,
}

impl FromArgMatches for StatusArgs {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let mut target = ClusterTarget::from_arg_matches(matches)?;
        let in_environment = |name: &str| matches.value_source(name) == Some(ValueSource::EnvVariable);
        if in_environment("dir") && in_environment("url") {
            target.url = None;
            target.is_ambiguous = false;
        }
        // It may be another cluster's, and the directory has its own.
        if target.url.is_none() && in_environment("token") {
            target.token = None;
        }
        Ok(Self { target })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

impl Args for StatusArgs {
    fn augment_args(command: Command) -> Command {
        ClusterTarget::augment_args(command)
    }

    fn augment_args_for_update(command: Command) -> Command {
        ClusterTarget::augment_args_for_update(command)
    }
}
