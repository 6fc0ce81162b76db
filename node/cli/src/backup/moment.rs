//! What a restore is asked for: a depot, one of its histories, a time; and how it tells of its progress.

use std::future::Future;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use clap::Args;
use node_backup::current_name;
use node_backup::restore::{Order, Progress as Read, RestoreError};
use node_base::clock;
use node_base::config::NodeConfig;
use node_base::keys::Keyring;

use super::depot::{failed, Access};
use super::mib;
use super::point_in_time::PointInTime;
use super::selection::Selection;
use crate::device::Target;
use crate::failure::{Exit, Failure};
use crate::output::Progress;
use crate::typed;

const SAY_EVERY: Duration = Duration::from_secs(1);

#[derive(Args, Clone, Debug)]
pub struct Moment {
    /// Directory or s3://BUCKET/PREFIX with the backup [default: that of the configuration]
    #[arg(long, value_name = "LOCATION", alias = "depot")]
    from: Option<String>,
    /// The moment to return to, such as 2026-12-23T11:55:00Z, "2026-12-23 12:55 +0100", 11:55Z or -10m [default: the newest]
    #[arg(long, value_name = "TIME", value_parser = to, allow_hyphen_values = true)]
    to: Vec<To>,
    /// The backup's name in `backup list`, where the depot has several
    #[arg(long, value_name = "NAME", value_parser = typed::word)]
    name: Option<String>,
    #[command(flatten)]
    access: Access,
}

/// The other commands take the depot by this name.
#[derive(Clone, Debug)]
enum To {
    Time(PointInTime),
    Depot(String),
}

fn to(text: &str) -> Result<To, String> {
    let text = text.trim();
    match PointInTime::parse(text, clock::now()) {
        Some(time) => Ok(To::Time(time)),
        None if text.contains("://") || text.starts_with(['/', '.']) => Ok(To::Depot(text.to_owned())),
        None => Err("is no time with its zone; write one like 2026-12-23T11:55:00Z, 11:55Z or -10m".to_owned()),
    }
}

impl Moment {
    /// What it means, and the root keys that a configuration brings.
    ///
    /// # Errors
    /// The depot cannot be read, or it is not clear which backup is meant.
    pub async fn order(
        &self,
        target: &Target,
        (nodes, check): (u16, bool),
    ) -> Result<(Order, Option<Arc<Keyring>>), Failure> {
        let (order, node) = self.resolve(target, (nodes, check)).await?;
        Ok((order, node.and_then(|config| config.security.keyring)))
    }

    /// As [`Self::order`], with the whole configuration if there is one.
    ///
    /// # Errors
    /// As [`Self::order`].
    pub async fn resolve(
        &self,
        target: &Target,
        (nodes, check): (u16, bool),
    ) -> Result<(Order, Option<NodeConfig>), Failure> {
        self.resolve_for(target, (nodes, check), None).await
    }

    /// As [`Self::resolve`]; `running` names the backup of the cluster into which devices are restored.
    ///
    /// # Errors
    /// As [`Self::order`].
    pub async fn resolve_for(
        &self,
        target: &Target,
        (nodes, check): (u16, bool),
        running: Option<&str>,
    ) -> Result<(Order, Option<NodeConfig>), Failure> {
        let mut depot = self.from.as_deref();
        let mut moment = None;
        for to in &self.to {
            let again = match to {
                To::Time(time) => moment.replace(time.at).is_some(),
                To::Depot(place) => depot.replace(place).is_some(),
            };
            if again {
                return Err(Failure::new(Exit::Usage, "--to is given twice")
                    .advise("write --from DEPOT and --to TIME, each once"));
            }
        }
        let opened = self.access.open(depot, Some(&target.dir))?;
        let selection = Selection {
            name: self.name.as_deref(),
            to: moment,
            node: opened.node.as_ref(),
            running,
            is_configured: depot.is_none(),
            is_drill: check,
        };
        let history = selection.select(&opened.depot).await?;
        let order = Order {
            depot: opened.depot,
            history,
            to: moment,
            check,
            nodes,
        };
        Ok((order, opened.node))
    }

    /// The data directory of the node on this machine and the name of its backup, if the command is about that backup.
    /// Does not access the store.
    pub fn own_backup(&self, target: &Target) -> Option<(PathBuf, String)> {
        let place = self.to.iter().find_map(|to| match to {
            To::Depot(place) => Some(place.as_str()),
            To::Time(_) => None,
        });
        let config = self
            .access
            .unchanged_config(self.from.as_deref().or(place), &target.dir)?;
        let name = current_name::read(&config.node.data_dir)?;
        let is_own = self.name.as_ref().is_none_or(|selected| *selected == name);
        is_own.then_some((config.node.data_dir, name))
    }

    pub fn config(&self) -> Option<&Path> {
        self.access.config.as_deref()
    }

    /// Whether `--to` is a distance from now.
    pub fn is_relative(&self) -> bool {
        self.to
            .iter()
            .any(|to| matches!(to, To::Time(time) if time.is_relative))
    }
}

/// Says how far the reading has come, until `work` is done.
pub async fn watched<T>(
    work: impl Future<Output = Result<T, RestoreError>>,
    read: &Read,
    progress: &mut Progress,
) -> Result<T, Failure> {
    let began = Instant::now();
    let mut work = std::pin::pin!(work);
    loop {
        tokio::select! {
            done = &mut work => return done.map_err(unrestored),
            () = tokio::time::sleep(SAY_EVERY) => progress.say(&told(read, began.elapsed())),
        }
    }
}

fn told(read: &Read, spent: Duration) -> String {
    let (done, total) = read.bytes();
    if total == 0 {
        return "looking at what the depot has".to_owned();
    }
    let part = done as f64 / total as f64;
    let left = spent.as_secs_f64() * (1.0 - part).max(0.0) / part.max(0.001);
    let left = match (part > 0.02, left.round()) {
        (false, _) => "time left is not known yet".to_owned(),
        (true, secs) if secs < 100.0 => format!("about {secs} s left"),
        (true, secs) => format!("about {} min left", (secs / 60.0).round()),
    };
    format!(
        "{:.0} % read, {} of rows written, {left}",
        (part * 100.0).min(100.0),
        mib(read.rows())
    )
}

pub fn unrestored(error: RestoreError) -> Failure {
    match error {
        RestoreError::Depot(error) => failed(error),
        RestoreError::Unrestorable(why) => Failure::new(Exit::BadInput, "nothing was restored")
            .because(why)
            .advise("choose a moment that `holdfast backup list` shows"),
        erased @ RestoreError::Erased(_) => Failure::new(Exit::BadInput, "nothing was restored").because(erased),
        RestoreError::Disk(error) => Failure::disk("the restore did not go on".to_owned(), &error)
            .advise("run it again once that is mended: it begins anew"),
    }
}
