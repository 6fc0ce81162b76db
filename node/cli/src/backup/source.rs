//! The options that select a backup and a restore point.

use std::path::Path;

use clap::Args;
use node_base::clock;
use node_local::access::ClusterAccess;
use node_local::backup::point_in_time::PointInTime;
use node_local::backup::source::RestoreSelection;

use super::store::BackupStoreArgs;
use crate::failure::{CliError, Exit};
use crate::value_parsers;

#[derive(Args, Clone, Debug)]
pub struct RestoreSourceArgs {
    /// Backup location: a directory or s3://BUCKET/PREFIX [default: from the configuration]
    #[arg(long, value_name = "LOCATION", alias = "depot")]
    from: Option<String>,
    /// Restore point, such as 2026-12-23T11:55:00Z, "2026-12-23 12:55 +0100", 11:55Z or -10m [default: the latest]
    #[arg(long, value_name = "TIME", value_parser = to, allow_hyphen_values = true)]
    to: Vec<ToArgument>,
    /// Backup name from `backup list`, if the location contains several backups
    #[arg(long, value_name = "NAME", value_parser = value_parsers::trimmed)]
    name: Option<String>,
    #[command(flatten)]
    access: BackupStoreArgs,
}

/// Value of `--to`. A location is accepted because other backup commands use `--to` for it.
#[derive(Clone, Debug)]
enum ToArgument {
    Time(PointInTime),
    Location(String),
}

fn to(text: &str) -> Result<ToArgument, String> {
    let text = text.trim();
    match PointInTime::parse(text, clock::now()) {
        Some(time) => Ok(ToArgument::Time(time)),
        None if text.contains("://") || text.starts_with(['/', '.']) => Ok(ToArgument::Location(text.to_owned())),
        None => {
            Err("not a time with a time zone; use a format such as 2026-12-23T11:55:00Z, 11:55Z or -10m".to_owned())
        }
    }
}

impl RestoreSourceArgs {
    pub fn parse<'a>(
        &'a self,
        target: &'a ClusterAccess,
        root_key_file: Option<&'a Path>,
    ) -> Result<RestoreSelection<'a>, CliError> {
        let mut store_url = self.from.as_deref();
        let mut restore_point = None;
        for to in &self.to {
            let is_duplicate = match to {
                ToArgument::Time(time) => restore_point.replace(*time).is_some(),
                ToArgument::Location(location) => store_url.replace(location).is_some(),
            };
            if is_duplicate {
                return Err(CliError::new(Exit::Usage, "--to is given twice")
                    .advise("pass --from LOCATION and --to TIME once each"));
            }
        }
        Ok(RestoreSelection {
            location: store_url,
            to: restore_point,
            name: self.name.as_deref(),
            store: self.access.options(),
            dir: &target.dir,
            root_key_file,
        })
    }
}
