//! Applies command-line overrides to a scenario. A key that an override makes void is reported, and no override
//! downgrades a connection from TLS unless an address has an explicit plaintext scheme.

use std::mem::take;
use std::path::PathBuf;

use super::document::absolute;
use super::{
    DeviceProtocol, HumanDuration, IgnoredKey, LoadScenario, LoadedScenario, LoopMode, ScenarioLoadError,
    ScenarioTarget, ScenarioTls, TargetKind,
};

/// Time between the last planned connect and the load of a run without a file, in seconds.
const SETTLE_SECS: f64 = 1.0;

/// Command-line overrides. `None` or empty keeps the file's value.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ScenarioOverrides {
    pub cluster: Option<PathBuf>,
    pub mqtt: Vec<String>,
    pub ws: Vec<String>,
    pub http: Vec<String>,
    /// The node ID of each `http` endpoint, if known.
    pub node_ids: Vec<u64>,
    /// Drop the file's cluster, endpoints and TLS verification settings.
    pub replaces_target: bool,
    pub token_env: Option<String>,
    pub token_file: Option<PathBuf>,
    /// Tenant of fleets that do not set their own.
    pub tenant: Option<String>,
    /// Target a plain MQTT broker, with telemetry only.
    pub broker: bool,
    /// Use the cluster's TLS listeners, and TLS for endpoints without a scheme.
    pub tls: bool,
    /// File with trusted CA certificates; implies TLS.
    pub roots: Option<PathBuf>,
    pub seed: Option<u64>,
    pub workers: Option<u16>,
    pub threads: Option<u16>,
    pub compression: Option<f64>,
    pub closed: bool,
    pub metrics: Option<String>,
    pub no_audit: bool,
    /// The profile of all fleets.
    pub profile: Option<String>,
    /// The QoS of all fleets.
    pub qos: Option<u8>,
    /// Total number of devices.
    pub devices: Option<u32>,
    /// Total messages per second of real time.
    pub rate: Option<f64>,
    /// Real time for which the phases last.
    pub duration: Option<HumanDuration>,
}

impl ScenarioOverrides {
    /// # Errors
    /// Fails if the result is invalid, or if an override cannot apply to this scenario.
    pub fn apply(&self, mut loaded: LoadedScenario) -> Result<LoadedScenario, ScenarioLoadError> {
        let (scenario, ignored) = (&mut loaded.scenario, &mut loaded.ignored);
        scenario.seed = self.seed.unwrap_or(scenario.seed);
        scenario.compression = self.compression.unwrap_or(scenario.compression);
        scenario.audit.enabled &= !self.no_audit;
        let run = &mut scenario.run;
        run.workers = self.workers.unwrap_or(run.workers);
        run.threads = self.threads.unwrap_or(run.threads);
        run.metrics = self.metrics.clone().or(run.metrics.take());
        if self.closed {
            run.mode = LoopMode::Closed;
        }
        self.target(scenario, ignored);
        if let Some(devices) = self.devices {
            scenario.set_devices(devices);
            if scenario.devices() != devices {
                let text = format!("was raised to {}: each fleet needs a device", scenario.devices());
                ignored.push(IgnoredKey::adjusted("--devices", text));
            }
        }
        for fleet in &mut scenario.fleet {
            fleet.qos = self.qos.or(fleet.qos);
            // A message ID would hide a duplicate that QoS 2 has let through.
            fleet.message_ids = fleet.message_ids.or((self.qos == Some(2)).then_some(false));
        }
        if let Some(duration) = self.duration {
            scenario.set_duration(duration);
        }
        if loaded.path.as_os_str() == super::starter::NO_FILE {
            scenario.phase.insert(0, scenario.connect_phase(SETTLE_SECS));
        }
        if let Some(name) = &self.profile {
            scenario
                .fleet
                .iter_mut()
                .for_each(|fleet| fleet.profile.clone_from(name));
            if loaded.path.as_os_str() == super::starter::NO_FILE {
                scenario.profile = super::starter::evenly_spread(name);
            }
            // The rate depends on the profiles.
            loaded = loaded.validated()?;
        }
        if let Some(rate) = self.rate {
            loaded.set_rate(rate).map_err(|problem| loaded.invalid(vec![problem]))?;
        }
        loaded.validated()
    }

    fn target(&self, scenario: &mut LoadScenario, ignored: &mut Vec<IgnoredKey>) {
        let original = scenario.target.clone();
        let target = &mut scenario.target;
        if self.replaces_target || self.cluster.is_some() {
            self.replace_cluster(target, ignored);
        }
        if self.broker {
            self.remove_holdfast_target(target, ignored);
        } else if self.token_env.is_some() || self.token_file.is_some() {
            (target.token, target.token_env) = (None, self.token_env.clone());
            target.token_file = self.token_file.as_deref().map(absolute);
        }
        target.tenant = self.tenant.clone().or(target.tenant.take());
        if self.tls || self.roots.is_some() {
            let tls = target.tls.get_or_insert_default();
            tls.roots_file = self.roots.as_deref().map(absolute).or(tls.roots_file.take());
        }
        if !self.node_ids.is_empty() || !self.http.is_empty() {
            target.node_ids.clone_from(&self.node_ids);
        }
        for (scheme, given, list, replaced) in [
            ("mqtts", &self.mqtt, &mut target.mqtt, &original.mqtt),
            ("wss", &self.ws, &mut target.ws, &original.ws),
            ("https", &self.http, &mut target.http, &original.http),
        ] {
            if !given.is_empty() {
                list.clone_from(given);
                if ScenarioTarget::has_tls_scheme(replaced) || replaced.is_empty() && original.uses_tls() {
                    add_scheme(list, scheme);
                }
            }
        }
        if self.broker {
            telemetry_only(scenario, &original, ignored);
        }
    }

    /// Drops the file's settings for the previous cluster.
    fn replace_cluster(&self, target: &mut ScenarioTarget, ignored: &mut Vec<IgnoredKey>) {
        if target.uses_tls() {
            let tls = target.tls.get_or_insert_default();
            let previous = tls.clone();
            *tls = ScenarioTls {
                resume: previous.resume,
                insecure_accept_any_certificate: previous.insecure_accept_any_certificate && !self.replaces_target,
                ..ScenarioTls::default()
            };
            let has_other_roots = previous.roots_file != self.roots.as_deref().map(absolute);
            let verifies = previous.insecure_accept_any_certificate && self.replaces_target;
            for (key, is_dropped) in [
                ("roots_file", previous.roots_file.is_some() && has_other_roots),
                ("server_name", previous.server_name.is_some()),
                ("insecure_accept_any_certificate", verifies),
            ] {
                let reason = "the selected cluster is verified with its own CA and names";
                ignored.extend(is_dropped.then(|| IgnoredKey::new(format!("target.tls.{key}"), reason)));
            }
        }
        if self.replaces_target && take(&mut target.kind) == TargetKind::Mqtt {
            ignored.push(IgnoredKey::new("target.kind", "a Holdfast cluster was selected"));
        }
        target.cluster = self.cluster.as_deref().map(absolute);
        (target.mqtt, target.ws, target.http, target.node_ids) = Default::default();
    }

    fn remove_holdfast_target(&self, target: &mut ScenarioTarget, ignored: &mut Vec<IgnoredKey>) {
        target.kind = TargetKind::Mqtt;
        target.node_ids.clear();
        target.temporary_tenant = false;
        // The file's WebSocket addresses belong to another server than those given for the broker.
        let drops_ws = !self.mqtt.is_empty() && !take(&mut target.ws).is_empty() && self.ws.is_empty();
        for (key, was_set) in [
            ("cluster", target.cluster.take().is_some()),
            ("token", target.token.take().is_some()),
            ("token_env", target.token_env.take().is_some()),
            ("token_file", target.token_file.take().is_some()),
            ("tenant", target.tenant.take().is_some()),
            ("http", !take(&mut target.http).is_empty()),
            ("ws", drops_ws),
        ] {
            ignored.extend(was_set.then(|| IgnoredKey::new(format!("target.{key}"), "--broker replaces the cluster")));
        }
    }
}

fn add_scheme(addresses: &mut [String], scheme: &str) {
    for address in addresses.iter_mut().filter(|address| !address.contains("://")) {
        *address = format!("{scheme}://{address}");
    }
}

/// Reduces the scenario to what a plain broker supports: no operator, registration or tenants. HTTP devices use MQTT 5,
/// and WebSocket devices use TCP if there is no WebSocket endpoint.
fn telemetry_only(scenario: &mut LoadScenario, original: &ScenarioTarget, ignored: &mut Vec<IgnoredKey>) {
    use DeviceProtocol::{Http, Mqtt311, Mqtt311Ws, Mqtt5, Mqtt5Ws};
    if take(&mut scenario.operator).is_active() {
        ignored.push(IgnoredKey::new("operator", "a plain broker has no twins or methods"));
    }
    let mut replacements = vec![(Http, Mqtt5, &original.http)];
    if scenario.target.ws.is_empty() {
        replacements.extend([(Mqtt5Ws, Mqtt5, &original.ws), (Mqtt311Ws, Mqtt311, &original.ws)]);
    }
    for (at, fleet) in scenario.fleet.iter_mut().enumerate() {
        let registers = fleet.credentials.as_mut().is_some_and(|with| take(&mut with.register));
        for (key, was_set) in [
            ("tenant", fleet.tenant.take().is_some()),
            ("endpoints", !take(&mut fleet.endpoints).is_empty()),
            ("credentials.register", registers),
        ] {
            let reason = "it does not apply to a plain broker";
            ignored.extend(was_set.then(|| IgnoredKey::new(format!("fleet[{at}].{key}"), reason)));
        }
        for (from, to, endpoints) in &replacements {
            let Some(moved) = fleet.protocols.remove(from).filter(|weight| *weight > 0) else {
                continue;
            };
            let weight = fleet.protocols.entry(*to).or_default();
            *weight = weight.saturating_add(moved);
            if ScenarioTarget::has_tls_scheme(endpoints) {
                add_scheme(&mut scenario.target.mqtt, "mqtts");
            }
            ignored.push(IgnoredKey::adjusted(
                format!("fleet[{at}].protocols.{}", from.name()),
                format!(
                    "is replaced by {}: the broker has no {} endpoint",
                    to.name(),
                    from.list()
                ),
            ));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scenario::{parse, STARTER};

    fn apply(overrides: &ScenarioOverrides, tables: &str, fleet: &str) -> LoadedScenario {
        let text = format!(
            "name = 'x'\n{tables}\nphase = [{{ kind = 'steady', for = '1s' }}]\n\
             [[fleet]]\nname = 'a'\nprofile = 'constant'\ncount = 2\n{fleet}"
        );
        overrides.apply(parse("/data/s.toml".as_ref(), text).unwrap()).unwrap()
    }

    fn with_mqtt(address: &str, broker: bool) -> ScenarioOverrides {
        ScenarioOverrides {
            mqtt: vec![address.into()],
            broker,
            ..Default::default()
        }
    }

    #[test]
    fn overrides_change_the_scenario() {
        let overrides = ScenarioOverrides {
            seed: Some(9),
            workers: Some(2),
            closed: true,
            no_audit: true,
            ..with_mqtt("h:1", true)
        };
        let loaded = overrides.apply(parse("x.toml".as_ref(), STARTER.into()).unwrap());
        let scenario = loaded.unwrap().scenario;
        assert_eq!((scenario.seed, scenario.run.workers), (9, 2));
        assert_eq!(scenario.target.mqtt, ["h:1"]);
        assert_eq!(scenario.run.mode, LoopMode::Closed);
        assert!(!scenario.audit.enabled && !scenario.operator.is_active());
    }

    #[test]
    fn a_profile_replaces_those_of_the_fleets_and_keeps_the_rate() {
        let with_profile = |name: &str| ScenarioOverrides {
            profile: Some(name.into()),
            rate: Some(50.0),
            ..with_mqtt("h:1", false)
        };
        for name in ["tasmota", "zigbee2mqtt"] {
            let without_file = with_profile(name).apply(crate::scenario::without_file());
            for loaded in [without_file.unwrap(), apply(&with_profile(name), "", "")] {
                assert_eq!(loaded.profile(0).mqtt_profile.as_deref(), Some(name));
                assert!((loaded.rate(0) - 50.0).abs() < 1e-6);
                assert!(!loaded.notes().concat().contains("will fail"));
            }
        }
        let error = with_profile("tasmot").apply(crate::scenario::without_file());
        assert!(error.unwrap_err().to_string().contains("did you mean tasmota"));
    }

    #[test]
    fn a_plain_broker_reports_what_it_cannot_honour() {
        let tables = "operator.read_rate = 1\ntarget = { ws = ['h:2'], http = ['h:3'], token_env = 'T' }";
        let fleet = "tenant = 'acme'\nprotocols = { mqtt5 = 1, http = 2, mqtt311-ws = 3 }";
        let mut overrides = with_mqtt("b:1", true);
        let loaded = apply(&overrides, tables, fleet);
        let protocols = |loaded: &LoadedScenario| format!("{:?}", loaded.scenario.fleet[0].protocols);
        assert_eq!(protocols(&loaded), "{Mqtt5: 3, Mqtt311: 3}");
        assert_eq!(
            Vec::from_iter(loaded.ignored.iter().map(|ignored| ignored.key.as_str())).join(" "),
            "target.token_env target.http target.ws operator fleet[0].tenant fleet[0].protocols.http \
             fleet[0].protocols.mqtt311-ws"
        );
        overrides.ws = vec!["b:2".into()];
        assert_eq!(protocols(&apply(&overrides, tables, fleet)), "{Mqtt5: 3, Mqtt311Ws: 3}");
    }

    #[test]
    fn no_override_drops_tls() {
        let cluster = ScenarioOverrides {
            cluster: Some("/other".into()),
            ..Default::default()
        };
        let discovered = ScenarioOverrides {
            replaces_target: true,
            ..with_mqtt("h:1", false)
        };
        for overrides in [with_mqtt("h:1", false), with_mqtt("h:1", true), cluster, discovered] {
            for (tables, expected) in [
                ("target.tls = {}", true),
                ("target.tls.roots_file = 'r.pem'", true),
                ("target.mqtt = ['mqtts://a:1']", true),
                ("target.ws = ['wss://a:1']", true),
                ("target.mqtt = ['a:1']", false),
            ] {
                let target = apply(&overrides, tables, "").scenario.target;
                let is_tls = target.tls.is_some() || ScenarioTarget::has_tls_scheme(&target.mqtt);
                assert_eq!(is_tls, expected, "{tables} with {overrides:?}");
            }
        }
        let mixed = "target = { mqtt = ['a:1'], ws = ['wss://a:2'] }";
        let moved = apply(&with_mqtt("h:1", true), mixed, "protocols.mqtt5-ws = 1");
        assert_eq!(moved.scenario.target.mqtt, ["mqtts://h:1"]);
    }

    #[test]
    fn paths_are_absolute_and_the_ca_follows_the_cluster() {
        let tables = "target = { cluster = 'hf', tls = { roots_file = 'r.pem', resume = false } }";
        for (cluster, roots, expected) in [
            (None, None, ("/data/hf", Some("/data/r.pem"))),
            (Some("/other"), None, ("/other", None)),
            (None, Some("/mine.pem"), ("/data/hf", Some("/mine.pem"))),
        ] {
            let overrides = ScenarioOverrides {
                cluster: cluster.map(PathBuf::from),
                roots: roots.map(PathBuf::from),
                ..Default::default()
            };
            let target = apply(&overrides, tables, "").scenario.target;
            let tls = target.tls.unwrap();
            assert_eq!(
                (target.cluster.as_deref().unwrap(), tls.roots_file.as_deref()),
                expected
            );
            assert!(!tls.resume);
        }
    }

    #[test]
    fn node_ids_follow_the_http_endpoints() {
        let addresses = vec!["127.0.0.1:1".to_owned(), "127.0.0.1:2".to_owned()];
        for node_ids in [vec![2, 7], Vec::new()] {
            let overrides = ScenarioOverrides {
                mqtt: addresses.clone(),
                http: addresses.clone(),
                node_ids,
                ..Default::default()
            };
            let loaded = apply(&overrides, "target = { http = ['h:1'], node_ids = [4] }", "");
            let endpoints = crate::drive::Endpoints::resolve(&loaded).unwrap();
            assert_eq!(endpoints.nodes, overrides.node_ids);
        }
    }
}
