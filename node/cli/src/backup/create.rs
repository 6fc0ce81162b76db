//! `holdfast backup create`: every shard writes a new base; ends when the moment of the call can be restored.

use std::time::{Duration, Instant};

use actors::time::Timestamp;
use clap::Args;
use node_backup::{Depot, DepotSettings};
use node_base::depot::Place;
use node_base::stamp;
use reqwest::Method;
use serde::Deserialize;
use serde_json::json;

use super::depot::Access;
use super::remote;
use crate::api::{Client, Request};
use crate::device::{client, Target};
use crate::failure::{Exit, Failure};
use crate::output::{self, Output, Progress};

const ASK_EVERY: Duration = Duration::from_millis(500);
/// Without any progress.
const STANDSTILL_MAX: Duration = Duration::from_secs(300);
const PATH: &str = "/api/v1/backups";

#[derive(Args, Clone, Debug)]
pub struct CreateArgs {
    /// Directory or s3://BUCKET/PREFIX to write to, once [default: the cluster's own depot]
    #[arg(long, value_name = "LOCATION", aliases = ["depot", "from"])]
    to: Option<String>,
    #[command(flatten)]
    access: Access,
    #[command(flatten)]
    target: Target,
}

/// What a node says of the backup (`GET /api/v1/backups`), read leniently.
#[derive(Clone, Debug, Default, Deserialize)]
struct View {
    depot: Option<String>,
    name: Option<String>,
    restorable: Option<String>,
    trouble: Option<Trouble>,
    bases: Option<Bases>,
}

#[derive(Clone, Debug, Default, Deserialize)]
struct Trouble {
    error: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
struct Bases {
    since: String,
    done: usize,
    total: usize,
}

pub async fn run(args: CreateArgs, output: Output) -> Result<(), Failure> {
    let client = client(&args.target)?;
    let view = look(&client).await?;
    if let Some(to) = args.to.as_deref().filter(|to| view.depot.as_deref() != Some(*to)) {
        create_directory(to)?;
        let depot = args.access.open(Some(to), None)?.depot;
        let place = depot.place().to_owned();
        let (name, restorable) = remote::write(remote::nodes(&args.target).await?, depot).await?;
        tell(&place, &name, &stamp::text(restorable), output);
        return Ok(());
    }
    let Some(depot) = view.depot else {
        return Err(Failure::new(Exit::BadInput, "this cluster has no depot of its own")
            .because("its nodes' configuration names no backup.depot")
            .advise("name one there, or write --to DEPOT"));
    };
    let request = Request {
        path: PATH,
        ..Request::default()
    };
    let asked = client.send(Method::POST, request).await?.body;
    let since = asked["since"].as_str().unwrap_or_default().to_owned();
    let (name, restorable) = follow(&client, &since).await?;
    tell(&depot, &name, &restorable, output);
    Ok(())
}

/// Only this command may create the directory that it names; the others read.
fn create_directory(place: &str) -> Result<(), Failure> {
    let here = std::env::current_dir().map_err(|error| Failure::disk("this directory cannot be read", &error))?;
    if let Ok(place @ Place::Directory(_)) = Place::parse(place, &here) {
        let settings = DepotSettings {
            place: place.to_string(),
            ..DepotSettings::default()
        };
        Depot::create(&settings).map_err(super::depot::failed)?;
    }
    Ok(())
}

fn tell(depot: &str, name: &str, restorable: &str, output: Output) {
    match output {
        Output::Json => output::json(&json!({ "depot": depot, "name": name, "restorable": restorable })),
        Output::Table => output::line(&format!(
            "{depot} holds everything until {restorable}\nrestore it with `holdfast backup restore --from {depot}`"
        )),
    }
}

async fn look(client: &Client) -> Result<View, Failure> {
    let body = client.get(PATH).await?.body;
    serde_json::from_value(body)
        .map_err(|error| Failure::new(Exit::Unavailable, "the node speaks of its backup in another way").because(error))
}

/// Returns the backup's name and the newest moment that can be restored, once that is after `since`: what was
/// acknowledged within its last millisecond may be missing.
async fn follow(client: &Client, since: &str) -> Result<(String, String), Failure> {
    let mut progress = Progress::new();
    let wanted = stamp::parse(since).unwrap_or_default();
    let (mut last, mut moved) = (Bases::default(), Instant::now());
    loop {
        let view = look(client).await?;
        let restorable = view.restorable.unwrap_or_default();
        let bases = view.bases.unwrap_or_default();
        let is_asked_for = stamp::parse(&bases.since).is_some_and(|at: Timestamp| at >= wanted);
        let is_done = is_asked_for && bases.done == bases.total;
        if is_done && stamp::parse(&restorable).is_some_and(|at| at > wanted) {
            return Ok((view.name.unwrap_or_default(), restorable));
        }
        let trouble = view.trouble.map(|trouble| trouble.error);
        progress.say(&match (&trouble, is_done) {
            (Some(error), _) => format!("waiting: {error}"),
            (None, true) => "all shards are written; waiting for the log behind them".to_owned(),
            (None, false) => format!("{} of {} shards are written", bases.done, bases.total),
        });
        if bases != last {
            (last, moved) = (bases, Instant::now());
        }
        if moved.elapsed() > STANDSTILL_MAX {
            let what = format!("nothing has been written for {} s", STANDSTILL_MAX.as_secs());
            return Err(Failure::new(Exit::Unavailable, what)
                .because(trouble.unwrap_or_else(|| "the nodes name no trouble".to_owned()))
                .advise("the nodes go on by themselves; see `holdfast cluster status` and their logs"));
        }
        tokio::time::sleep(ASK_EVERY).await;
    }
}
