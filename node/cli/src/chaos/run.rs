//! `chaos run`: runs a drill and prints its verdict.

use std::path::{Path, PathBuf};
use std::time::Duration;

use chaos::agent::FaultOwner;
use chaos::command::TOKEN_ENV;
use chaos::drill::{LoadedDrill, ObservedCluster, SkipPredictor};
use chaos::run::{notifies_drill, observe_each, DrillEnvironment, DrillReporter, DrillRunOptions, WebhookReceiver};
use chaos::setup::{
    ensure_no_local_drill, existing, heal_leftovers, http, register, tear_down, temporary, wait_until_healthy,
    DrillClusterOptions,
};
use chaos::signals::Signals;
use chaos::{network, permissions, scripted};
use clap::Args;
use node_api::drills::RunKind;
use node_base::program::current_binary;
use node_command::progress::StatusDisplay as _;
use node_runs::DrillRunStore;
use simulator::drive::clock::unix_us;
use simulator::scenario::secrets::{scrub, REDACTED};

use super::{agents, environment, plan, verdict, DrillTargetArgs};
use crate::failure::{CliError, Exit};
use crate::output::{OutputMode, Spinner};
use crate::shell::quote;
use crate::value_parsers;

#[derive(Args, Clone, Debug, Default)]
pub struct ChaosRunArgs {
    /// A drill file, or the name of a built-in drill
    #[arg(value_name = "DRILL")]
    drill: PathBuf,
    #[command(flatten)]
    reach: DrillTargetArgs,
    /// Print the plan and the predicted impact without starting anything
    #[arg(long)]
    dry_run: bool,
    /// Seed for the load and faults, overriding the drill's
    #[arg(long)]
    seed: Option<u64>,
    /// Total number of devices, divided among the drill's fleets proportionally (1..100000)
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=100_000))]
    devices: Option<u32>,
    /// Existing tenant for fleets that specify none; overrides the drill
    #[arg(long, value_name = "NAME")]
    tenant: Option<String>,
    /// Shorten the drill: the fault phase lasts 12 s
    #[arg(long)]
    brief: bool,
    #[command(flatten)]
    soak: super::soak::ChaosSoakArgs,
    /// Output directory; created if missing, must not contain a verdict. Default: ./chaos-NAME-N
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
    /// First port of the temporary cluster; default: the first free range from 18830
    #[arg(long, value_name = "P", conflicts_with_all = ["dir", "url"])]
    base_port: Option<u16>,
    /// Older binary that the temporary cluster starts with, for `operator.upgrade`
    #[arg(long = "old-binary", alias = "former", value_name = "FILE", value_parser = value_parsers::path(), conflicts_with_all = ["dir", "url"])]
    former: Option<PathBuf>,
    /// Start the temporary cluster with this much history per node, such as 5GB
    #[arg(long, value_name = "SIZE", value_parser = node_bench::parse_aged_size, conflicts_with_all = ["dir", "url"])]
    aged: Option<u64>,
}

impl ChaosRunArgs {
    /// The arguments for one run of `chaos schedule`.
    pub fn scheduled(drill: &Path, reach: &DrillTargetArgs, brief: bool, out: PathBuf) -> Self {
        Self {
            drill: drill.to_owned(),
            reach: reach.clone(),
            brief,
            out: Some(out),
            ..Default::default()
        }
    }
}

pub fn run(args: &ChaosRunArgs, output: OutputMode) -> Result<u8, CliError> {
    if let Some(drill) = args
        .drill
        .to_str()
        .and_then(scripted::find)
        .filter(|_| !args.drill.is_file())
    {
        return run_scripted_drill(drill, args, output);
    }
    let mut loaded = plan::load(&args.drill)?;
    if args.brief {
        loaded.drill.shorten();
    }
    if let Some(devices) = args.devices {
        loaded.drill.scale(devices);
    }
    if let Some(tenant) = &args.tenant {
        loaded.drill.set_tenant(tenant).map_err(|problems| {
            let lines = problems.iter().map(|(key, reason)| format!("workload.{key}: {reason}"));
            CliError::new(Exit::BadInput, "--tenant is invalid for this drill")
                .because(Vec::from_iter(lines).join("\n"))
        })?;
    }
    if let Some(former) = args.former.as_ref().filter(|former| !former.is_file()) {
        let summary = format!("binary not found: {}", former.display());
        return Err(
            CliError::new(Exit::BadInput, summary).advise("pass the binary of the older version with --old-binary")
        );
    }
    let seed = args.seed.unwrap_or(loaded.drill.seed);
    let mut site = environment::site(&args.reach)?;
    super::kubernetes::attach(&args.reach, site.as_mut(), &chaos::drill::plan(&loaded.drill, seed))?;
    if let Some(site) = &site {
        loaded.use_existing_cluster(site.dir.is_none());
    }
    plan::warn_about(&loaded.drill);

    let mut hosts = agents::check(
        &args.reach.agents,
        site.as_ref(),
        &chaos::drill::plan(&loaded.drill, seed),
    )?;
    let spec = &loaded.drill.cluster;
    if args.dry_run {
        let view = match &site {
            Some(site) => observe_each(&http(site)?, &site.nodes).unwrap_or_default(),
            None => ObservedCluster::synthetic(spec.nodes, spec.shards, spec.zones),
        };
        let skips = match &site {
            Some(site) => SkipPredictor::existing(site, &http(site)?)
                .map_err(|error| CliError::new(Exit::Harness, "failed to plan the faults").because(error))?,
            None => SkipPredictor::Temporary(spec),
        };
        plan::dry_run(&loaded, seed, &view, &skips, hosts.as_ref(), devices(&loaded), output);
        return Ok(Exit::Success as u8);
    }
    let owner = FaultOwner::current(format!("drill {}", loaded.drill.name), true);
    if let Some(site) = &site {
        permissions::check(site, &permissions::for_drill(&loaded.drill, seed, site))?;
        ensure_no_local_drill(site, &owner)?;
        register(hosts.as_mut(), &owner)?;
        heal_leftovers(site)?;
        chaos::test_runs::end_lost(site)?;
        wait_until_healthy(site, &owner)?;
    }
    let network_note = if spec.network && site.is_none() && !network::is_isolated() {
        Some(network::enter(&current_binary())?)
    } else {
        None
    };
    let soak = args.soak.options(site.is_none())?;
    let out = out(args, &loaded.drill.name)?;
    let screen = DrillProgressDisplay {
        signals: Signals::install()?,
        spinner: Spinner::new("{spinner} {msg}", output == OutputMode::Table),
    };
    let log = out.join("warden.log");
    let mut environment = match site {
        Some(site) => existing(site, &log, &owner)?,
        None => {
            screen.event(&format!("starting {} nodes with {} shards", spec.nodes, spec.shards));
            if let Some(bytes) = args.aged {
                screen.event(&format!("writing {} MB of history per node", bytes / 1_000_000));
            }
            // Unset here, because the fault agent and every node that it restarts inherit the environment.
            for name in node_local::environment::ignored_by_temporary_cluster() {
                std::env::remove_var(name);
            }
            let options = DrillClusterOptions {
                program: current_binary(),
                base_port: args.base_port,
                old_binary: args.former.clone(),
                aged: args.aged,
            };
            temporary(spec, options, &log, &owner)?
        }
    };
    environment.notes.extend(network_note);
    environment.hosts = hosts;
    let _registration = args
        .reach
        .dir
        .as_ref()
        .and_then(|cluster| DrillRunStore::register(cluster, RunKind::Drill, &loaded.drill.name, &out));
    let outcome = drill(args, &loaded, seed, &out, soak, &mut environment, &screen);

    drop(screen.spinner);
    tear_down(environment);
    let result = match outcome? {
        ChaosRunOutcome::Drill(result) => *result,
        ChaosRunOutcome::Soak(result) => return Ok(super::soak::print(&result, &out, output)),
    };
    verdict::print(&result, &out, output);
    Ok(result.verdict.exit_code())
}

fn run_scripted_drill(
    drill: &'static scripted::ScriptedDrill,
    args: &ChaosRunArgs,
    output: OutputMode,
) -> Result<u8, CliError> {
    if args.aged.is_some() {
        return Err(CliError::new(
            Exit::Usage,
            format!("{} does not support --aged", drill.name),
        ));
    }
    let reach = &args.reach;
    if reach.dir.is_some()
        || reach.url.is_some()
        || reach.kubernetes.is_some()
        || args.former.is_some()
        || args.tenant.is_some()
        || args.soak.options(true)?.is_some()
    {
        let summary = format!("{} runs only once, on temporary clusters", drill.name);
        return Err(CliError::new(Exit::Usage, summary)
            .advise("to test your own, follow docs/operate/region-failover.md or docs/operate/edge.md"));
    }
    if args.dry_run {
        super::list::describe(drill, output);
        return Ok(Exit::Success as u8);
    }
    let (seed, out) = (args.seed.unwrap_or(1), out(args, drill.name)?);
    let options = scripted::ScriptOptions {
        launcher: &crate::launcher::CurrentBinaryLauncher,
        forge_uplink: node_local::uplink::forge,
        version: node_base::version::report_label(),
        devices: args.devices.unwrap_or(50),
        nodes: 3,
        steady: Duration::from_secs(if args.brief { 2 } else { 6 }),
        base_port: args.base_port,
        seed,
        rerun: rerun(args, seed),
    };
    let result = super::super::block_on(async { scripted::run(drill, options, &out).await })?;
    verdict::print(&result, &out, output);
    Ok(result.verdict.exit_code())
}

enum ChaosRunOutcome {
    Drill(Box<chaos::run::DrillResult>),
    Soak(Box<chaos::soak::SoakResult>),
}

fn drill(
    args: &ChaosRunArgs,
    loaded: &LoadedDrill,
    seed: u64,
    out: &Path,
    soak: Option<chaos::soak::SoakOptions>,
    environment: &mut DrillEnvironment,
    screen: &DrillProgressDisplay,
) -> Result<ChaosRunOutcome, CliError> {
    if loaded.drill.rule.as_ref().is_some_and(notifies_drill) {
        if args.reach.dir.is_some() || args.reach.url.is_some() {
            let note = "notifications are not checked: only a temporary cluster gets a destination for them";
            environment.notes.push(note.to_owned());
        } else {
            let receiver = WebhookReceiver::start_for(&environment.site);
            let failed = |error| {
                CliError::new(Exit::Harness, "failed to start the drill's notification receiver").because(error)
            };
            environment.receiver = Some(receiver.map_err(failed)?);
        }
    }
    std::env::set_var(TOKEN_ENV, &environment.site.token);
    let run = u32::try_from(unix_us() / 1_000_000 - 1_704_067_200).unwrap_or(u32::MAX);
    let options = DrillRunOptions {
        out: out.to_owned(),
        seed,
        version: node_base::version::report_label(),
        rerun: rerun(args, seed),
        run,
        on_progress: None,
        prefix: format!("drill{run}"),
        token_env: TOKEN_ENV.into(),
    };
    let outcome = match soak {
        None => {
            chaos::run::run(&loaded.drill, &options, environment, screen).map(|it| ChaosRunOutcome::Drill(it.into()))
        }
        Some(soak) => chaos::soak::run(&loaded.drill, &options, soak, environment, screen)
            .map(|it| ChaosRunOutcome::Soak(it.into())),
    };
    outcome.map_err(|error| match error {
        chaos::run::DrillError::Devices(error) => crate::sim::devices::provision_error(error, out),
        error => CliError::new(Exit::Harness, "failed to start the drill").because(error),
    })
}

/// The command line that repeats this run.
fn rerun(args: &ChaosRunArgs, seed: u64) -> String {
    let mut words = vec![
        "holdfast chaos run".to_owned(),
        quote(args.drill.display()),
        format!("--seed {seed}"),
    ];
    words.extend(args.devices.map(|devices| format!("--devices {devices}")));
    words.extend(
        args.former
            .iter()
            .map(|file| format!("--old-binary {}", quote(file.display()))),
    );
    words.extend(args.aged.map(|bytes| format!("--aged {}MB", bytes as f64 / 1e6)));
    words.extend(args.tenant.as_ref().map(|tenant| format!("--tenant {tenant}")));
    words.extend(args.brief.then(|| "--brief".to_owned()));
    words.extend(
        args.reach
            .dir
            .as_ref()
            .map(|dir| format!("--dir {}", quote(dir.display()))),
    );
    words.extend(
        args.reach
            .url
            .as_ref()
            .map(|url| format!("--url {}", quote(without_credentials(url)))),
    );
    words.extend(args.reach.ca.as_ref().map(|ca| format!("--ca {}", quote(ca.display()))));
    words.extend(args.reach.kubernetes.as_ref().map(|set| format!("--kubernetes {set}")));
    words.extend(
        args.reach
            .agents
            .file
            .iter()
            .map(|file| format!("--agents {}", quote(file.display()))),
    );
    words.join(" ")
}

/// The token is not part of a URL, so the command still works without the URL's user information.
fn without_credentials(url: &str) -> String {
    scrub(url).replace(&format!("{REDACTED}@"), "")
}

fn devices(loaded: &LoadedDrill) -> u32 {
    loaded.drill.workload.load.devices()
}

/// Creates the output directory.
fn out(args: &ChaosRunArgs, name: &str) -> Result<PathBuf, CliError> {
    let out = match &args.out {
        Some(out) => out.clone(),
        None => {
            let taken = |number: &u32| Path::new(&format!("chaos-{name}-{number}")).exists();
            let number = (1..100_000).find(|number| !taken(number)).unwrap_or(100_000);
            PathBuf::from(format!("chaos-{name}-{number}"))
        }
    };
    if out.join("result.json").exists() || out.join("run").exists() {
        return Err(
            CliError::new(Exit::BadInput, format!("{} already contains a verdict", out.display()))
                .advise("choose another directory with --out; nothing was overwritten"),
        );
    }
    std::fs::create_dir_all(&out)
        .and_then(|()| chaos::report::write_unfinished(&out, name))
        .map_err(|error| CliError::disk(format!("failed to create {}", out.display()), &error))?;
    Ok(out)
}

/// Shows drill progress as a spinner on a terminal and as plain lines otherwise.
struct DrillProgressDisplay {
    signals: Signals,
    spinner: Spinner,
}

impl DrillReporter for DrillProgressDisplay {
    fn event(&self, text: &str) {
        self.spinner.note(text);
    }

    fn progress(&self, text: &str) {
        self.spinner.set_status(text);
    }

    fn is_interrupted(&self) -> bool {
        self.signals.received() > 0
    }

    fn signals(&self) -> Option<Signals> {
        Some(self.signals.clone())
    }
}
