//! The environment of a drill: a cluster and a warden. A cluster of the drill's own is the
//! warden's from the first moment, so that it goes away whatever becomes of the drill.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use chaos::deed::{Deed, Outcome};
use chaos::drill::model::ClusterWish;
use chaos::drill::View;
use chaos::preload::PreloadError;
use chaos::process::ProcessError;
use chaos::run::{observe, Environment};
use chaos::site::{Http, HttpError, Site, SiteError, SiteNode};
use chaos::warden::{at_work, elsewhere, finish, leftovers, state_dir, Handle, HandleError, Order, Who};

use super::Reach;
use crate::api::is_https;
use crate::failure::{Exit, Failure};
use crate::local::free_base_ports;
use crate::output;

/// What stays to the end of a drill ends with it in any case.
const STAYS: Duration = Duration::from_secs(7 * 86_400);
/// Leases are renewed, and this long after their warden's death they are gone.
const LEASES: Duration = Duration::from_secs(12);
/// How often other ports are tried, when somebody else was faster.
const PORTS_TRIED: u32 = 8;

pub fn program() -> Result<PathBuf, Failure> {
    Ok(node_base::program::this())
}

/// A cluster that runs, as far as it is within reach.
///
/// # Errors
/// There is none (69), the token is refused (65), or it would be told to everybody on the way (64).
pub fn site(reach: &Reach) -> Result<Option<Site>, Failure> {
    if let Some(dir) = &reach.dir {
        crate::cluster::vouch(dir)?;
        let site = Site::local(&program()?, dir, Vec::new());
        let site =
            site.map_err(|error| Failure::new(Exit::Unavailable, "there is no cluster to drill").because(error))?;
        if observe(&http(&site)?, &site.nodes).is_none() {
            return Err(
                Failure::new(Exit::Unavailable, "no node of the cluster answers").advise(format!(
                    "start it: holdfast cluster up --dir {} --detach",
                    dir.display()
                )),
            );
        }
        return Ok(Some(site));
    }
    let Some(url) = &reach.url else { return Ok(None) };
    if is_https(url) {
        return Err(Failure::new(Exit::Usage, format!("nothing is drilled over HTTPS, as at {url}"))
            .because("each node is asked for itself, at the plain address that the others tell, and the token goes along")
            .advise("name the http:// address of a node, where its network may see the token, or use --dir"));
    }
    let token = reach.token.clone().ok_or_else(|| {
        Failure::new(Exit::Usage, "--url needs the operator's token").advise("give --token, or set HOLDFAST_TOKEN")
    })?;
    let mut site = Site {
        program: program()?,
        former: None,
        dir: None,
        env: Vec::new(),
        token,
        nodes: Vec::new(),
        mirror: None,
        clocks: None,
        depot: None,
        disk: None,
        has_network: false,
        cluster: String::new(),
    };
    #[derive(serde::Deserialize)]
    struct Told {
        cluster_id: String,
        #[serde(flatten)]
        view: View,
    }
    let told: Told = http(&site)?
        .get(url.trim_end_matches('/'), "/api/v1/cluster")
        .map_err(|error| match error {
            HttpError::Status(401 | 403, _) => Failure::new(Exit::BadInput, "the token is refused").because(error),
            error => Failure::new(Exit::Unavailable, format!("{url} does not tell of a cluster")).because(error),
        })?;
    site.cluster = told.cluster_id;
    site.nodes = told
        .view
        .nodes
        .into_iter()
        .map(|node| SiteNode {
            id: node.id,
            http: node.http,
            mqtt: node.mqtt,
            zone: node.zone,
        })
        .collect();
    Ok(Some(site))
}

pub fn http(site: &Site) -> Result<Http, Failure> {
    Http::new(&site.token).map_err(|error| Failure::new(Exit::Internal, "no HTTP client").because(error))
}

pub fn warden(site: &Site, log: &Path, who: &Who) -> Result<Handle, Failure> {
    settle(site)?;
    let started = Handle::start(&program()?, &["chaos", "warden"], site, &state_dir(), log, who);
    started.map_err(|error| match error {
        HandleError::Busy(other) => second(who, &other),
        error => Failure::new(Exit::Harness, "no warden, so nothing is broken")
            .because(error)
            .advise(format!(
                "look at {} and whether {} can be written",
                log.display(),
                state_dir().display()
            )),
    })
}

fn second(who: &Who, other: &str) -> Failure {
    Failure::new(Exit::Harness, format!("{} is refused", who.what))
        .because(other)
        .advise("wait for its end: what two do at once can be told from neither")
}

/// Whoever is at work there is also why the cluster may not be well.
///
/// # Errors
/// Somebody is (75).
pub fn first(site: &Site, who: &Who) -> Result<(), Failure> {
    match at_work(&state_dir(), site, who) {
        Some(other) => Err(second(who, &other)),
        None => Ok(()),
    }
}

/// What a warden that was killed has left on this cluster is undone before anything else is broken.
pub fn settle(site: &Site) -> Result<(), Failure> {
    let left = leftovers(&state_dir()).unwrap_or_default();
    for left in left
        .iter()
        .filter(|left| left.warden.is_none() && left.site.is_same(site))
    {
        output::warn(&format!("{} was killed; what it has left is undone first", left.who));
        let healed = finish(&left.journal, true);
        let healed =
            healed.map_err(|error| Failure::disk(format!("cannot read {}", left.journal.display()), &error))?;
        for healed in healed {
            if let Some(why) = healed.problem {
                return Err(Failure::new(
                    Exit::Harness,
                    format!("{} could not be undone, so nothing else is broken", healed.fault),
                )
                .because(why)
                .advise("fix what it names, then: holdfast chaos heal"));
            }
            output::warn(&format!("{}: undone", healed.fault));
        }
    }
    Ok(())
}

/// A cluster that runs already, with a warden for it.
///
/// # Errors
/// No warden can be had (75).
pub fn existing(site: Site, log: &Path, who: &Who) -> Result<Environment, Failure> {
    let own = elsewhere::mark(who);
    let mut warden = warden(&site, log, who)?;
    free(&site, &own, who.alone)?;
    mark(&site, &own, &mut warden)?;
    Ok(Environment {
        site,
        warden,
        notes: Vec::new(),
        receiver: None,
    })
}

/// Nobody on another machine breaks anything on this cluster. What one that died has left in the nodes is
/// waited for.
///
/// # Errors
/// Somebody does (75).
pub fn free(site: &Site, own: &str, is_alone: bool) -> Result<(), Failure> {
    let end = Instant::now() + LEASES;
    loop {
        let others = elsewhere::others(site, own, is_alone);
        if others.is_empty() {
            return Ok(());
        }
        if Instant::now() >= end {
            return Err(Failure::new(Exit::Harness, "another drill is active on this cluster")
                .because(others.join("\n"))
                .advise(
                    "wait for its end, or take its leases from the nodes: holdfast chaos heal, with --dir or --url",
                ));
        }
        std::thread::sleep(Duration::from_millis(500));
    }
}

/// For drills elsewhere. Of two that begin at the same moment neither goes on.
fn mark(site: &Site, own: &str, warden: &mut Handle) -> Result<(), Failure> {
    let gone = |error| Failure::new(Exit::Harness, "the warden is gone").because(error);
    let orders = elsewhere::orders(site, own);
    orders.iter().try_for_each(|order| warden.inject(order)).map_err(gone)?;
    for order in &orders {
        warden.await_outcome(&order.fault).map_err(gone)?;
    }
    match elsewhere::others(site, own, false).first() {
        None => Ok(()),
        Some(other) => Err(Failure::new(Exit::Harness, "two drills began at the same moment")
            .because(other)
            .advise("try again")),
    }
}

/// A cluster for this drill alone.
///
/// # Errors
/// It cannot be started (75); nothing is left behind.
pub fn own(
    wish: &ClusterWish,
    (base_port, former): (Option<u16>, Option<&Path>),
    log: &Path,
    who: &Who,
) -> Result<Environment, Failure> {
    let harness = |what: &str, why: &dyn std::fmt::Display| Failure::new(Exit::Harness, what.to_owned()).because(why);
    // From this process, because the warden and every node that it restarts inherit the environment.
    for name in crate::environment::ignored_by_temporary_cluster() {
        std::env::remove_var(name);
    }
    let root = tempfile::Builder::new().prefix("holdfast-drill-").tempdir();
    let root = root
        .map_err(|error| Failure::disk("no directory for the drill's cluster", &error))?
        .keep();
    let root = root.canonicalize().unwrap_or(root);
    let mut site = Site {
        program: program()?,
        former: None,
        dir: Some(root.join("cluster")),
        env: env(wish),
        token: String::new(),
        nodes: Vec::new(),
        mirror: None,
        clocks: None,
        depot: None,
        disk: None,
        has_network: wish.network && super::network::is_own(),
        cluster: String::new(),
    };
    let mut warden = warden(&site, log, who)?;
    let mut notes = Vec::new();
    let stays = |name: &str, deed: Deed, warden: &mut Handle| -> Result<Outcome, Failure> {
        let order = Order {
            fault: name.to_owned(),
            deeds: vec![deed],
            ttl_ms: STAYS.as_millis() as u64,
            stays: true,
        };
        warden
            .inject(&order)
            .and_then(|()| warden.await_outcome(name))
            .map_err(|error| harness("the warden is gone", &error))
    };
    match stays("own-cluster", Deed::Own { dir: root.clone() }, &mut warden)? {
        Outcome::Installed(_) => {}
        other => {
            let _ = std::fs::remove_dir(&root);
            return Err(harness("nobody would remove the drill's own cluster", &other.why()));
        }
    }
    if let Some(mib) = wish.disk_mib {
        let path = root.join("disk");
        std::fs::create_dir(&path).map_err(|error| Failure::disk("no directory for the small disk", &error))?;
        let mount = Deed::Mount {
            path: path.clone(),
            bytes: mib << 20,
        };
        match stays("small-disk", mount, &mut warden)? {
            Outcome::Installed(_) => {
                site.dir = Some(path.join("cluster"));
                site.disk = Some(path);
            }
            other => notes.push(format!("no small disk: {}", other.why())),
        }
    }
    if wish.power {
        let path = root.join("power");
        std::fs::create_dir(&path).map_err(|error| Failure::disk("no directory for the preloaded library", &error))?;
        match chaos::powercut::prepare(&path) {
            Ok(env) => {
                chaos::preload::add(&mut site.env, env);
                site.mirror = Some(path);
            }
            Err(error) => notes.push(format!("no power cuts: {error}")),
        }
    }
    if let Some(off) = &wish.clocks {
        match clocks(&root, off) {
            Ok(env) => {
                chaos::preload::add(&mut site.env, env);
                site.clocks = Some(root.join("clock"));
            }
            Err(error) => notes.push(format!("no wrong clocks: {error}")),
        }
    }
    if wish.backup {
        let path = root.join("depot");
        std::fs::create_dir(&path).map_err(|error| Failure::disk("no directory for the backup", &error))?;
        site.env
            .push(("HOLDFAST_BACKUP_DEPOT".into(), path.display().to_string()));
        site.depot = Some(path);
    }
    site.former = former.map(Path::to_owned);
    start(&mut site, wish, base_port)?;
    if wish.backup {
        // A cluster that is lost before its first backup is lost.
        site.command(&["backup", "create"])
            .map_err(|error| harness("the drill's own cluster has no backup", &error))?;
    }
    warden
        .site(&site)
        .map_err(|error| harness("the warden is gone", &error))?;
    Ok(Environment {
        site,
        warden,
        notes,
        receiver: None,
    })
}

/// Each node has a clock of its own, of which some are wrong from the first start on.
fn clocks(root: &Path, off: &BTreeMap<String, i64>) -> Result<Vec<(String, String)>, PreloadError> {
    let dir = root.join("clock");
    std::fs::create_dir(&dir)?;
    let env = chaos::clocks::prepare(&dir)?;
    for (node, ms) in off {
        let node: u64 = node.parse().map_err(std::io::Error::other)?;
        chaos::clocks::set(&chaos::clocks::file(&dir, node), *ms)?;
    }
    Ok(env)
}

/// A drill's own cluster lets itself be drilled.
fn env(wish: &ClusterWish) -> Vec<(String, String)> {
    let mut env = vec![("HOLDFAST_CHAOS_ALLOW_DRILLS".to_owned(), "true".to_owned())];
    env.extend(wish.env.iter().map(|(name, value)| (name.clone(), value.clone())));
    env
}

fn start(site: &mut Site, wish: &ClusterWish, base_port: Option<u16>) -> Result<(), Failure> {
    let failed = |error| Failure::new(Exit::Harness, "the drill's own cluster does not start").because(error);
    let dir = site.dir.clone().unwrap_or_default();
    let mut tries = 0;
    loop {
        let base = match base_port {
            Some(port) => port,
            None => base_port_of(wish.nodes, tries)?,
        };
        let Err(error) = up(site, wish, base) else { break };
        tries += 1;
        // Another drill that begins at the same moment finds the same ports free.
        let is_taken = error.to_string().contains("cannot listen on");
        if base_port.is_some() || !is_taken || tries >= PORTS_TRIED {
            return Err(failed(error.to_string()));
        }
        clear(&dir).map_err(failed)?;
    }
    let known = Site::local(&site.program, &dir, site.env.clone()).map_err(|error| failed(error.to_string()))?;
    site.token = known.token;
    site.cluster = known.cluster;
    site.nodes = known.nodes;
    Ok(())
}

fn up(site: &Site, wish: &ClusterWish, base: u16) -> Result<String, SiteError> {
    let (nodes, shards, base) = (wish.nodes.to_string(), wish.shards.to_string(), base.to_string());
    let mut arguments = vec!["cluster", "up", "--detach"];
    arguments.extend(["--nodes", &nodes, "--shards", &shards, "--base-port", &base]);
    let zones = wish.zones.map(|zones| zones.to_string());
    arguments.extend(zones.iter().flat_map(|zones| ["--zones", zones]));
    arguments.extend(site.has_network.then_some("--own-addresses"));
    let program = site.former.clone().unwrap_or_else(|| site.program.clone());
    Site {
        program,
        ..site.clone()
    }
    .command(&arguments)
}

/// The first free one; after a collision another one of the next few, by chance of our pid, so that
/// two do not meet again and again.
fn base_port_of(nodes: u16, tries: u32) -> Result<u16, Failure> {
    let skipped = match tries {
        0 => 0,
        _ => (std::process::id().wrapping_mul(tries) % 7) as usize,
    };
    let mut free = free_base_ports(nodes);
    let found = free.nth(skipped).or_else(|| free_base_ports(nodes).next());
    found.ok_or_else(|| Failure::new(Exit::Harness, "no free ports for the drill's own cluster"))
}

/// What of a cluster could be started is ended, and its directory is as if it had never been.
fn clear(dir: &Path) -> Result<(), String> {
    for process in chaos::process::with_argument_below(dir, "node.toml") {
        match process.kill() {
            Ok(()) | Err(ProcessError::Gone { .. }) => {}
            Err(error) => return Err(error.to_string()),
        }
    }
    match std::fs::remove_dir_all(dir) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(format!("{}: {error}", dir.display())),
        _ => Ok(()),
    }
}

/// Ends the warden, and with it whatever was the drill's own.
pub fn leave(environment: Environment) {
    if let Err(error) = environment.warden.end() {
        output::warn(&format!("{error}; `holdfast chaos heal` finishes it"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The cluster would tell plain addresses, and the owner's token would go there.
    #[test]
    fn a_token_for_https_is_not_sent_in_plain_text() {
        let reach = Reach {
            url: Some("https://127.0.0.1:1".to_owned()),
            token: Some("an owner's".to_owned()),
            ..Reach::default()
        };
        assert_eq!(site(&reach).expect_err("refused").exit, Exit::Usage);
    }
}
