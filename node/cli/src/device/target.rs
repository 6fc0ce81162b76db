//! Selects the cluster and credentials for a command. Command-line options take precedence over environment variables.

use std::path::PathBuf;

use clap::error::ErrorKind;
use clap::parser::ValueSource;
use clap::{ArgMatches, Args, Command, FromArgMatches};
use node_local::access::{split_urls, ClusterAccess};

use crate::value_parsers;

/// The options that select a cluster.
#[derive(Clone, Debug)]
pub struct ClusterTarget(
    pub ClusterAccess,
    /// All given addresses. With a saved token, the access has only those that the token was saved for.
    pub Vec<String>,
);

impl std::ops::Deref for ClusterTarget {
    type Target = ClusterAccess;

    fn deref(&self) -> &ClusterAccess {
        &self.0
    }
}

/// Raw values from the command line or the environment.
#[derive(Args)]
struct RawTargetArgs {
    /// Directory of a local cluster; address and token come from its cluster.json
    #[arg(long, env = "HOLDFAST_DIR", default_value = crate::default_target::DEFAULT_DIR, value_name = "DIR", value_parser = value_parsers::path())]
    dir: PathBuf,
    /// URL of a node's HTTP API, instead of --dir; with several, separated by commas, a ready node is used
    #[arg(long, env = "HOLDFAST_URL", value_name = "URL", value_parser = value_parsers::trimmed)]
    url: Option<String>,
    /// API token, with --url
    #[arg(long, env = "HOLDFAST_TOKEN", hide_env_values = true, value_name = "TOKEN", value_parser = value_parsers::token)]
    token: Option<String>,
    /// PEM file with the root certificates for https:// addresses [default: the system's]
    #[arg(long, env = "HOLDFAST_CA", value_name = "FILE", value_parser = value_parsers::path())]
    ca: Option<PathBuf>,
    /// Tenant to act on when using a cluster-wide token [default: the tenant `default`]
    #[arg(long, env = "HOLDFAST_TENANT", value_name = "NAME", value_parser = value_parsers::trimmed)]
    tenant: Option<String>,
}

impl FromArgMatches for ClusterTarget {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        Self::from_arg_matches_mut(&mut matches.clone())
    }

    fn from_arg_matches_mut(matches: &mut ArgMatches) -> Result<Self, clap::Error> {
        let [dir, url, token, tenant] =
            ["dir", "url", "token", "tenant"].map(|name| matches.value_source(name) == Some(ValueSource::CommandLine));
        if dir && url {
            let message = "--dir and --url cannot be used together: pass only one of them\n";
            return Err(clap::Error::raw(ErrorKind::ArgumentConflict, message));
        }
        let in_environment = |name| matches.value_source(name) == Some(ValueSource::EnvVariable);
        let is_ambiguous = in_environment("dir") && in_environment("url");
        let raw = RawTargetArgs::from_arg_matches_mut(matches)?;
        // Compose files pass unset variables as empty strings.
        let raw = RawTargetArgs {
            url: raw.url.filter(|text| url || !text.is_empty()),
            token: raw.token.filter(|text| token || !text.is_empty()),
            tenant: raw.tenant.filter(|text| tenant || !text.is_empty()),
            ..raw
        };
        // A token in the environment belongs to the URL in the environment, if there is one.
        let is_for_url = dir && !token && raw.url.is_some();
        let (mut url, mut token) = (raw.url.filter(|_| !dir), raw.token.filter(|_| !is_for_url));
        let listed = url.as_deref().map(split_urls).unwrap_or_default();
        if let (Some(list), None) = (&url, &token) {
            if let Some(saved) = crate::saved_login::newest(list) {
                for other in listed.iter().filter(|url| !saved.urls.contains(url)) {
                    crate::output::warn(&format!(
                        "warning: the last `holdfast login` did not list {other}, so its token is not used there"
                    ));
                }
                (url, token) = (Some(saved.urls.join(",")), Some(saved.token));
            }
        }
        let access = ClusterAccess {
            dir: raw.dir,
            token,
            url,
            ca: raw.ca,
            tenant: raw.tenant,
            is_ambiguous,
        };
        Ok(Self(access, listed))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

impl Args for ClusterTarget {
    fn augment_args(command: Command) -> Command {
        RawTargetArgs::augment_args(command)
    }

    fn augment_args_for_update(command: Command) -> Command {
        RawTargetArgs::augment_args_for_update(command)
    }
}
