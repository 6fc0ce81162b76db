//! Encodes everything that an agent needs for its share of a run.
//!
//! The controller reads traces, keys and CA certificates and sends their content. The agent never opens a path or
//! reads an environment variable that the scenario names.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use actor_types::wire::pem;
use base64::engine::general_purpose::STANDARD;
use base64::Engine as _;
use serde::{Deserialize, Serialize};

use crate::credentials::{ExportedCredentials, FleetCredentials};
use crate::drive::fleet_faults::FleetFaultControl;
use crate::drive::Endpoints;
use crate::plan::LoadPlan;
use crate::scenario::limits::{FILE_BYTES_MAX, THREADS_MAX, WORKERS_MAX};
use crate::scenario::{self, DeviceProtocol, LoadedScenario};
use crate::trace::ExportedTrace;

/// Limit of an encoded share, which the agent holds in memory.
pub const SHARE_BYTES_MAX: usize = 1 << 30;

#[derive(Serialize, Deserialize)]
struct EncodedShare {
    scenario: String,
    index: u16,
    agents: u16,
    threads: u16,
    /// Set in a drill, which releases and cancels the faults of the fleet.
    first_fault_fleet: Option<usize>,
    endpoints: Endpoints,
    ca_pem: String,
    traces: BTreeMap<usize, ExportedTrace>,
    credentials: BTreeMap<usize, ExportedCredentials>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    descriptors: scenario::messages::DescriptorSets,
}

pub struct DecodedShare {
    pub plan: LoadPlan,
    pub index: u16,
    pub endpoints: Endpoints,
    pub ca_pem: String,
}

/// Makes each agent one worker, with as many threads as a local run has in total.
pub fn assign_workers(loaded: &mut LoadedScenario, agents: usize) {
    let run = &mut loaded.scenario.run;
    if agents > 0 && run.workers * run.threads > THREADS_MAX {
        let text = format!("and run.workers are limited to {THREADS_MAX} threads per agent");
        loaded.ignored.push(scenario::IgnoredKey::adjusted("run.threads", text));
    }
    if agents > 0 {
        (run.workers, run.threads) = (agents as u16, (run.workers * run.threads).min(THREADS_MAX));
    }
}

/// The numbers of the devices that the event loops of worker `index` drive.
pub fn devices(plan: &LoadPlan, index: u16) -> impl Iterator<Item = u32> {
    let run = &plan.loaded.scenario.run;
    let (threads, workers) = (u32::from(run.threads), u32::from(run.workers));
    (0..plan.roster.devices()).filter(move |number| number / threads % workers == u32::from(index))
}

pub fn encode(plan: &LoadPlan, endpoints: &Endpoints, index: u16) -> Result<Vec<u8>, String> {
    let loaded = &plan.loaded;
    let mut endpoints = endpoints.clone();
    let mut sources = loaded.credentials.clone();
    if let Some(key) = endpoints.generated_key.take() {
        let anonymous = loaded
            .scenario
            .fleet
            .iter()
            .enumerate()
            .filter(|(_, fleet)| fleet.is_anonymous());
        sources.extend(anonymous.map(|(at, _)| (at, FleetCredentials::generated(&key))));
    }
    let mut credentials: BTreeMap<_, _> = sources.iter().map(|(at, all)| (*at, all.export_empty())).collect();
    let mut uses_token = false;
    for device in devices(plan, index).map(|number| plan.device(number)) {
        uses_token |= device.protocol == DeviceProtocol::Http;
        if let Some(exported) = credentials.get_mut(&device.fleet) {
            sources[&device.fleet].export(&device, exported)?;
        }
    }
    endpoints.token = endpoints.token.filter(|_| uses_token);
    let ca_file = endpoints.tls.roots_file.take().filter(|file| file.exists());
    let share = EncodedShare {
        scenario: without_token(loaded),
        index,
        agents: loaded.scenario.run.workers,
        threads: loaded.scenario.run.threads,
        first_fault_fleet: plan.fleet_faults.as_ref().map(|control| control.first_fleet),
        ca_pem: ca_file.as_deref().map(certificates).transpose()?.unwrap_or_default(),
        endpoints,
        traces: loaded.traces.iter().map(|(at, trace)| (*at, trace.into())).collect(),
        credentials,
        descriptors: loaded.descriptors.clone(),
    };
    serde_json::to_vec(&share).map_err(|error| error.to_string())
}

/// The endpoints of the result refer to `ca_file`, which the caller must write.
pub fn decode(bytes: &[u8], ca_file: &Path) -> Result<DecodedShare, String> {
    // The parser's message could quote a key.
    let invalid = |error: serde_json::Error| format!("the share is invalid at byte {}", error.column());
    let mut share: EncodedShare = serde_json::from_slice(bytes).map_err(invalid)?;
    let is_in_range =
        share.index < share.agents && share.agents <= WORKERS_MAX && (1..=THREADS_MAX).contains(&share.threads);
    if !is_in_range || share.scenario.len() as u64 > FILE_BYTES_MAX {
        return Err("the share exceeds the limits of a scenario".into());
    }
    let mut loaded = scenario::parse_without_files(share.scenario).map_err(|error| error.to_string())?;
    (loaded.scenario.run.workers, loaded.scenario.run.threads) = (share.agents, share.threads);
    // The controller applies the retention, after it has received the segments.
    loaded.scenario.history.bytes_max = None;
    loaded.descriptors = share.descriptors;
    for (at, trace) in share.traces {
        loaded.traces.insert(at, trace.try_into()?);
    }
    for (at, credentials) in share.credentials {
        loaded.credentials.insert(at, credentials.try_into()?);
    }
    share.endpoints.tls.roots_file = (!share.ca_pem.is_empty()).then(|| ca_file.to_owned());
    let mut plan = LoadPlan::new(Arc::new(loaded));
    plan.fleet_faults = share.first_fault_fleet.map(FleetFaultControl::held);
    Ok(DecodedShare {
        plan,
        index: share.index,
        endpoints: share.endpoints,
        ca_pem: share.ca_pem,
    })
}

/// The devices of an agent need their passwords, but not the operator's token.
fn without_token(loaded: &LoadedScenario) -> String {
    let mut scenario = loaded.scenario.clone();
    scenario.target.token = None;
    scenario::document::to_toml(scenario::document::of(&scenario))
}

/// Returns only the certificates of a PEM file, which may also contain a private key.
fn certificates(path: &Path) -> Result<String, String> {
    let text = scenario::text::read(path, FILE_BYTES_MAX).map_err(|error| format!("{}: {error}", path.display()))?;
    let blocks = pem::blocks(&text).map_err(|error| format!("{}: {error}", path.display()))?;
    let encoded = blocks
        .iter()
        .filter(|block| block.label == "CERTIFICATE")
        .map(|block| STANDARD.encode(&block.der));
    Ok(encoded
        .map(|body| ["-----BEGIN CERTIFICATE-----\n", &body, "\n-----END CERTIFICATE-----\n"].concat())
        .collect())
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt;

    use super::*;
    use crate::payloads::seeded_rng::SeededRng;

    const GROUP_KEY: &str = "MDEyMzQ1Njc4OWFiY2RlZg==";
    const SCENARIO: &str = r#"
        name = "shares"
        target = { mqtt = ["127.0.0.1:1"], token = "operator-secret" }
        run = { threads = 2 }
        phase = [{ kind = "steady", duration = "10s" }]
        [[fleet]]
        name = "a"
        profile = "constant"
        count = 7
        credentials = { group_key_file = "group.key" }
        replay = { file = "trace.csv" }
    "#;

    /// The plan, and the second of its two shares. The scenario's files no longer exist.
    fn second_share() -> (LoadPlan, Vec<u8>) {
        let dir = tempfile::tempdir().unwrap();
        let trace = "device,time,payload\nx,2026-01-01T00:00:00Z,one\nx,2026-01-01T00:00:01Z,two\n";
        fs::write(dir.path().join("trace.csv"), trace).unwrap();
        fs::write(dir.path().join("group.key"), GROUP_KEY).unwrap();
        fs::set_permissions(dir.path().join("group.key"), fs::Permissions::from_mode(0o600)).unwrap();
        let mut loaded = scenario::parse(&dir.path().join("s.toml"), SCENARIO.into()).unwrap();
        assign_workers(&mut loaded, 2);
        let plan = LoadPlan::new(Arc::new(loaded));
        let bytes = encode(&plan, &Endpoints::resolve(&plan.loaded).unwrap(), 1).unwrap();
        (plan, bytes)
    }

    #[test]
    fn a_share_needs_no_files_and_contains_only_its_own_keys() {
        let (plan, bytes) = second_share();
        let text = String::from_utf8(bytes).unwrap();
        assert!(!text.contains("operator-secret") && !text.contains(GROUP_KEY));
        let with_path = text.replace(r#""roots_file":null"#, r#""roots_file":"/other.pem""#);
        assert_ne!(with_path, text);
        let share = decode(with_path.as_bytes(), Path::new("ca.pem")).unwrap();
        assert_eq!(share.endpoints.tls.roots_file, None);
        assert_eq!(share.plan.digest(7, 5), plan.digest(7, 5));
        for number in 0..7 {
            let key = |plan: &LoadPlan| plan.loaded.credentials[&0].key(&plan.device(number).id);
            assert_eq!(key(&share.plan), key(&plan).filter(|_| [2, 3, 6].contains(&number)));
        }
    }

    #[test]
    fn load_is_denied_outside_the_allowed_targets() {
        let (dir, allowed) = (tempfile::tempdir().unwrap(), [[127, 0, 0, 2].into()]);
        let error = super::super::ShareWorker::prepare(&second_share().1, dir.path().join("spool"), Some(&allowed))
            .err()
            .unwrap();
        assert!(error.contains("127.0.0.1 is not allowed"), "{error}");
    }

    #[test]
    fn corrupt_shares_never_panic() {
        let (_, original) = second_share();
        for seed in 0..1_000 {
            let (mut rng, mut bytes) = (SeededRng::new(seed), original.clone());
            bytes[rng.below(original.len() as u64) as usize] = b"0199\"x[ "[rng.below(8) as usize];
            let run = || decode(&bytes, Path::new("ca.pem")).map(|share| share.plan.digest(7, 5));
            assert!(std::panic::catch_unwind(run).is_ok(), "seed {seed}");
        }
    }
}
