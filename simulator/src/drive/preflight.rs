//! Preflight check: verifies that this machine has enough file descriptors and ports for the fleet before any
//! connection is opened.

use std::fs;
use std::net::Ipv4Addr;

use nix::sys::resource::{getrlimit, setrlimit, Resource};

use super::endpoints::Endpoints;
use super::sources::SourceAddresses;
use crate::plan::LoadPlan;
use crate::scenario::{DeviceProtocol, LoadedScenario, ScenarioFleet};

/// File descriptors that a process needs in addition to its connections.
const SPARE_DESCRIPTORS: u64 = 128;
/// Ephemeral ports per source address and endpoint, if the system's range cannot be read.
const PORTS_DEFAULT: u64 = 28_232;

#[derive(Debug, thiserror::Error)]
pub enum SimPreflightError {
    #[error(
        "each process needs {needed} file descriptors, but the limit is {allowed}: raise `ulimit -n`, use more \
         workers (run.workers), or use fewer devices"
    )]
    Descriptors { needed: u64, allowed: u64 },
    #[error(
        "{needed} connections need {needed} ports, but {sources} source address(es) and {endpoints} endpoint(s) \
         provide only {available}: set run.source_addresses, such as [\"127.0.1.0/24\"] on this machine, or add \
         endpoints"
    )]
    Ports {
        needed: u64,
        available: u64,
        sources: u64,
        endpoints: u64,
    },
    #[error(
        "{0} is not an address of this machine: assign it to an interface (`ip addr add {0}/32 dev …`), or \
         correct run.source_addresses"
    )]
    NonLocalAddress(Ipv4Addr),
}

/// Raises the file descriptor limit as needed and checks that the fleet fits.
pub fn check(plan: &LoadPlan, endpoints: &Endpoints, sources: &SourceAddresses) -> Result<(), SimPreflightError> {
    check_share(plan, endpoints, sources, 1)
}

/// Like [`check`], for one of `hosts` machines that share the fleet.
pub(crate) fn check_share(
    plan: &LoadPlan,
    endpoints: &Endpoints,
    sources: &SourceAddresses,
    hosts: u16,
) -> Result<(), SimPreflightError> {
    let loaded: &LoadedScenario = &plan.loaded;
    let devices = u64::from(plan.roster.devices());
    let needed = devices.div_ceil(u64::from(loaded.scenario.run.workers)) + SPARE_DESCRIPTORS;
    let allowed = raise_descriptor_limit(needed);
    if needed > allowed {
        return Err(SimPreflightError::Descriptors { needed, allowed });
    }
    if let Some(address) = sources.first_non_local() {
        return Err(SimPreflightError::NonLocalAddress(address));
    }
    let (ports, sources) = (ports(), u64::from(sources.len().max(1)));
    for (list, targets) in [
        ("mqtt", &endpoints.mqtt),
        ("ws", &endpoints.ws),
        ("http", &endpoints.http),
    ] {
        let (needed, endpoints) = (
            connections(loaded, list).div_ceil(hosts.into()),
            targets
                .iter()
                .map(|target| endpoints.addresses_of(target).len())
                .sum::<usize>()
                .max(1) as u64,
        );
        let available = ports * sources * endpoints;
        if needed > available {
            return Err(SimPreflightError::Ports {
                needed,
                available,
                sources,
                endpoints,
            });
        }
    }
    Ok(())
}

/// Number of devices that connect to the endpoints of `list`.
fn connections(loaded: &LoadedScenario, list: &str) -> u64 {
    let of_fleet = |fleet: &ScenarioFleet| {
        let weights = |is_counted: &dyn Fn(DeviceProtocol) -> bool| -> u64 {
            let counted = fleet.protocols.iter().filter(|(protocol, _)| is_counted(**protocol));
            counted.map(|(_, weight)| u64::from(*weight)).sum()
        };
        let all = weights(&|_| true).max(1);
        (u64::from(fleet.count) * weights(&|protocol| protocol.list() == list)).div_ceil(all)
    };
    loaded.scenario.fleet.iter().map(of_fleet).sum()
}

/// Returns the resulting file descriptor limit.
fn raise_descriptor_limit(needed: u64) -> u64 {
    let Ok((soft, hard)) = getrlimit(Resource::RLIMIT_NOFILE) else {
        return u64::MAX; // the limit is unknown; opening a socket will fail if it is too low
    };
    if soft >= needed {
        return soft;
    }
    let limit = needed.min(hard);
    match setrlimit(Resource::RLIMIT_NOFILE, limit, hard) {
        Ok(()) => limit,
        Err(_) => soft,
    }
}

fn ports() -> u64 {
    let text = fs::read_to_string("/proc/sys/net/ipv4/ip_local_port_range").unwrap_or_default();
    let numbers: Vec<u64> = text.split_whitespace().filter_map(|part| part.parse().ok()).collect();
    match numbers[..] {
        [low, high] if high > low => high - low + 1,
        _ => PORTS_DEFAULT,
    }
}
