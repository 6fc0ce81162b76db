//! Finds keys that are valid but have no effect in their scenario. They are reported and never rejected, because the
//! same file can serve several targets and modes.

use std::fmt;

use crate::profiles::{DeviceProfile, IntervalSpread};
use crate::scenario::{
    CredentialsSpec, DeviceProtocol, GeneratorSettings, KeyPresentation, LoadPhaseKind, LoadedScenario, LoopMode,
    ScenarioAudit, ScenarioFleet, TargetKind,
};

/// A key that is not honoured as written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IgnoredKey {
    pub key: String,
    /// Completes a sentence that starts with the key.
    text: String,
}

impl IgnoredKey {
    pub fn new(key: impl Into<String>, reason: &str) -> Self {
        Self::adjusted(key, format!("has no effect: {reason}"))
    }

    /// A key that applies in part, or with another value.
    pub fn adjusted(key: impl Into<String>, text: String) -> Self {
        Self { key: key.into(), text }
    }
}

impl fmt::Display for IgnoredKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.key, self.text)
    }
}

/// A key that has its default value is never reported.
pub fn ineffective_keys(loaded: &LoadedScenario) -> Vec<IgnoredKey> {
    let mut finder = IneffectiveKeyFinder {
        loaded,
        prefix: String::new(),
        found: Vec::new(),
    };
    finder.target();
    finder.api_features();
    finder.run();
    for (at, fleet) in loaded.scenario.fleet.iter().enumerate() {
        finder.prefix = format!("fleet[{at}].");
        finder.load(fleet, loaded.profile(at));
        finder.connection(fleet, loaded.profile(at));
    }
    for (name, profile) in &loaded.scenario.profile {
        finder.prefix = format!("profile.{name}");
        finder.report(!loaded.profiles.contains_key(name), "", "no fleet uses it");
        finder.profile(profile);
    }
    finder.phases();
    finder.found
}

struct IneffectiveKeyFinder<'a> {
    loaded: &'a LoadedScenario,
    /// The table of the keys that are being checked.
    prefix: String,
    found: Vec<IgnoredKey>,
}

impl IneffectiveKeyFinder<'_> {
    fn report(&mut self, is_ineffective: bool, key: &str, reason: &str) {
        self.report_adjusted(is_ineffective, key, &format!("has no effect: {reason}"));
    }

    fn report_adjusted(&mut self, is_adjusted: bool, key: &str, text: &str) {
        if is_adjusted {
            let key = format!("{}{key}", self.prefix);
            self.found.push(IgnoredKey::adjusted(key, text.to_owned()));
        }
    }

    /// Reports the keys that are set, if there is a reason.
    fn report_all(&mut self, reason: Option<&str>, keys: &[(&str, bool)]) {
        for (key, is_set) in keys {
            self.report(*is_set && reason.is_some(), key, reason.unwrap_or_default());
        }
    }

    fn any_profile(&self, test: impl Fn(&DeviceProfile) -> bool) -> bool {
        self.loaded.profiles.values().any(test)
    }

    fn is_broker(&self) -> bool {
        self.loaded.scenario.target.kind == TargetKind::Mqtt
    }

    fn target(&mut self) {
        let scenario = &self.loaded.scenario;
        let target = &scenario.target;
        for (name, list) in [("mqtt", &target.mqtt), ("ws", &target.ws), ("http", &target.http)] {
            let is_plain = |address: &String| address.starts_with(&format!("{name}://"));
            let text = format!("does not apply to the {name}:// addresses of target.{name}, which use plain text");
            self.report_adjusted(target.tls.is_some() && list.iter().any(is_plain), "target.tls", &text);
        }
        self.report_all(
            self.is_broker().then_some("a plain broker has no HTTP API"),
            &[
                ("target.http", !target.http.is_empty()),
                ("target.node_ids", !target.node_ids.is_empty()),
                ("target.token", target.token.is_some()),
                ("target.token_env", target.token_env.is_some()),
                ("target.token_file", target.token_file.is_some()),
                ("target.temporary_tenant", target.temporary_tenant),
            ],
        );
        for (at, consumer) in scenario.consumer.iter().enumerate() {
            self.report_all(
                (!self.is_broker()).then_some("consumers log in to Holdfast with the token"),
                &[
                    (&format!("consumer[{at}].username"), consumer.username.is_some()),
                    (&format!("consumer[{at}].password_env"), consumer.password_env.is_some()),
                ],
            );
        }
    }

    /// The operator, the audit and the metrics of the nodes.
    fn api_features(&mut self) {
        let scenario = &self.loaded.scenario;
        let (target, operator, limits) = (&scenario.target, &scenario.operator, &scenario.thresholds);
        let no_api = if self.is_broker() {
            Some("a plain broker has no HTTP API")
        } else {
            (target.is_named() && target.cluster.is_none() && target.http.is_empty())
                .then_some("the target has no HTTP endpoint")
        };
        let scrapes = scenario.run.scrape_interval != GeneratorSettings::default().scrape_interval;
        self.report_all(
            no_api,
            &[
                ("operator", operator.is_active()),
                ("run.scrape_interval", scrapes),
                ("thresholds.memory_growth_max", limits.memory_growth_max.is_some()),
            ],
        );
        let (audit, default) = (&scenario.audit, ScenarioAudit::default());
        let not_audited = no_api.or((!audit.enabled).then_some("the audit is disabled"));
        self.report_all(
            not_audited,
            &[
                (
                    "audit.sample_interval",
                    audit.sample_interval != default.sample_interval,
                ),
                ("audit.read_deadline", audit.read_deadline != default.read_deadline),
                (
                    "audit.desired_deadline",
                    audit.desired_deadline != default.desired_deadline,
                ),
            ],
        );
        self.report_all(
            not_audited.or(audit.sample_interval.0.is_zero().then_some("it needs sample_interval")),
            &[("audit.sample_devices", audit.sample_devices != default.sample_devices)],
        );
        let has_twin = self.any_profile(|profile| profile.twin.is_some());
        let obeys = self.any_profile(|profile| profile.twin.as_ref().is_some_and(|twin| !twin.obey.is_empty()));
        let has_methods = self.any_profile(|profile| profile.methods.is_some());
        let has_firmware = self.any_profile(|profile| profile.firmware.is_some());
        for (key, value, is_supported, needs) in [
            ("desired_rate", operator.desired_rate, obeys, "twin.obey"),
            ("read_rate", operator.read_rate, has_twin, "[twin]"),
            ("method_rate", operator.method_rate, has_methods, "[methods]"),
            ("firmware_share", operator.firmware_share, has_firmware, "[firmware]"),
        ] {
            let reason = format!("no fleet has a profile with {needs}");
            self.report(value > 0.0 && !is_supported, &format!("operator.{key}"), &reason);
        }
        self.report_all(
            (self.is_broker() || !has_twin).then_some("no device uses a twin, so the run will have no verdict"),
            &[
                ("thresholds.twin_p99", limits.twin_p99.is_some()),
                (
                    "thresholds.twin_failed_share_max",
                    limits.twin_failed_share_max.is_some(),
                ),
            ],
        );
    }

    fn run(&mut self) {
        let scenario = &self.loaded.scenario;
        let (run, limits) = (&scenario.run, &scenario.thresholds);
        let has_outages = self.any_profile(|profile| profile.connectivity.is_some());
        let reason = "no fleet has a profile with [connectivity]";
        self.report(run.outages_until.is_some() && !has_outages, "run.outages_until", reason);
        let ramps = scenario.phase.first().map(|phase| phase.kind) == Some(LoadPhaseKind::Ramp);
        let is_paced = ramps && scenario.fleet.iter().all(|fleet| fleet.joins.is_none());
        let is_set = run.connect_rate != GeneratorSettings::default().connect_rate;
        let text = "applies only to a resumed run: the devices connect evenly during the first ramp";
        self.report_adjusted(is_set && is_paced, "run.connect_rate", text);
        let is_unused = limits.abort_after.is_some() && limits.abort_on.is_empty();
        self.report(is_unused, "thresholds.abort_after", "it needs abort_on");
    }

    fn load(&mut self, fleet: &ScenarioFleet, profile: &DeviceProfile) {
        let is_closed = self.loaded.scenario.run.mode == LoopMode::Closed;
        let is_silent = fleet.replay.is_none() && profile.stream.is_empty();
        let silent = is_silent.then_some("the profile has no stream");
        let no_template = silent.or(fleet.replay.as_ref().map(|_| "the fleet replays a trace"));
        let closed = is_closed.then_some("a closed loop sends as fast as the server responds");
        let pace = [("rate", fleet.rate.is_some()), ("interval", fleet.interval.is_some())];
        self.report_all(no_template.or(closed), &pace);
        self.report_all(no_template, &[("payload_bytes", fleet.payload_bytes.is_some())]);
        self.report_all(silent, &[("message_ids", fleet.message_ids.is_some())]);
        self.report_all(
            silent.or(closed),
            &[
                ("overflow", fleet.overflow != Default::default()),
                ("stale_after", fleet.stale_after.is_some()),
                ("offline_queue", fleet.offline_queue.is_some()),
            ],
        );
        let mut streams = profile.stream.iter().filter(|_| no_template.or(closed).is_none());
        let varies = streams.any(|stream| stream.by.is_some() || !stream.intervals.is_empty());
        for (key, is_set) in pace {
            let text = "is approximate: it scales the profile's intervals, which differ by device or by state";
            self.report_adjusted(is_set && varies, key, text);
        }
        let has_several = profile.stream.len() > 1 || profile.gateway.is_some();
        let text = "applies in part: a closed loop sends only the first stream, and only for a gateway's first child";
        self.report_adjusted(is_closed && has_several, "profile", text);
        let end = self.loaded.scenario.duration();
        self.report_all(
            Some("the run ends earlier"),
            &[
                ("joins", fleet.joins.is_some_and(|joins| joins >= end)),
                ("leaves", fleet.leaves.is_some_and(|leaves| leaves > end)),
            ],
        );
    }

    fn connection(&mut self, fleet: &ScenarioFleet, profile: &DeviceProfile) {
        let default = ScenarioFleet::new("", "", 1);
        let used = || fleet.protocols.iter().filter(|(_, weight)| **weight > 0);
        let is_http = used().all(|(protocol, _)| *protocol == DeviceProtocol::Http);
        let has_v5 = used().any(|(protocol, _)| protocol.is_v5());
        let registers = fleet.credentials.as_ref().is_some_and(|with| with.register);
        self.report_all(
            is_http.then_some("HTTP devices send one request at a time with the target's token, without a session"),
            &[
                ("username", fleet.username.is_some()),
                ("password", fleet.password.is_some()),
                ("username_env", fleet.username_env.is_some()),
                ("credentials", fleet.credentials.is_some() && !registers),
                ("keep_alive", fleet.keep_alive != default.keep_alive),
                ("window", fleet.window != default.window && fleet.window != 1),
            ],
        );
        let expires = fleet.session_expiry != default.session_expiry && !fleet.session_expiry.0.is_zero();
        self.report(expires && !has_v5, "session_expiry", "only MQTT 5 has a session expiry");
        for (key, span) in [
            ("keep_alive", fleet.keep_alive),
            ("session_expiry", fleet.session_expiry),
        ] {
            self.report_adjusted(span.0.subsec_micros() > 0, key, "is rounded down to whole seconds");
        }
        let wants_ids = fleet.message_ids == Some(true) && self.is_broker() && !has_v5;
        self.report(wants_ids, "message_ids", "a plain broker carries IDs only in MQTT 5");
        if let Some((tenant, username)) = self.loaded.scenario.tenant(fleet).zip(fleet.username.as_ref()) {
            let text = format!("does not name the tenant, so devices may log in to another one; append @{tenant}");
            let is_missing = tenant != "default" && !username.contains(tenant) && !is_http;
            self.report_adjusted(is_missing, "username", &text);
        }
        if let Some(with) = &fleet.credentials {
            let is_key = with.present == KeyPresentation::Key;
            let expires = with.token_lifetime != CredentialsSpec::default().token_lifetime;
            let has_no_key = with.certificates.is_some() || with.passwords_file.is_some();
            let has_no_token = is_key || has_no_key;
            self.report(
                expires && has_no_token,
                "credentials.token_lifetime",
                "the devices send no token",
            );
            self.report(is_key && has_no_key, "credentials.as", "the devices have no key");
        }
        let features = [
            ("model", profile.model.is_some()),
            ("twin", profile.twin.is_some()),
            ("methods", profile.methods.is_some()),
            ("messages", profile.messages),
            ("firmware", profile.firmware.is_some()),
        ];
        let unused = Vec::from_iter(features.iter().filter(|(_, is_set)| *is_set).map(|(name, _)| *name));
        let text = format!("applies without {}: only telemetry is sent", unused.join(", "));
        self.report_adjusted((self.is_broker() || is_http) && !unused.is_empty(), "profile", &text);
    }

    fn profile(&mut self, profile: &DeviceProfile) {
        for (at, stream) in profile.stream.iter().enumerate() {
            let key = |name: &str| format!(".stream[{at}].{name}");
            let is_random = !matches!(stream.spread, IntervalSpread::Fixed | IntervalSpread::Even);
            let is_unpadded = stream.size.is_some() && !stream.payload.contains("${pad}");
            self.report(is_unpadded, &key("size"), "the payload has no ${pad}");
            let has_spread = stream.spread != IntervalSpread::Fixed;
            self.report(has_spread && stream.align, &key("spread"), "the stream is aligned");
            let is_unused = is_random && !stream.align && stream.jitter > 0.0;
            self.report(is_unused, &key("jitter"), "it needs spread = \"fixed\" or align");
        }
        let Some(plan) = &profile.misbehave else { return };
        let has_skew = plan.clock_skew_secs != Default::default();
        self.report_all(
            Some("the fraction of devices that it applies to is 0"),
            &[
                (
                    ".misbehave.flap_every",
                    plan.flap_every.is_some() && plan.flapping == 0.0,
                ),
                (".misbehave.clock_skew_secs", has_skew && plan.wrong_clock == 0.0),
                (
                    ".misbehave.slow_for",
                    plan.slow_for.is_some() && plan.slow_reader == 0.0,
                ),
                (
                    ".misbehave.malformed_every",
                    plan.malformed_every.is_some() && plan.malformed == 0.0,
                ),
                (".misbehave.gone_after", plan.gone_after.is_some() && plan.gone == 0.0),
            ],
        );
        let is_unused = plan.wrong_clock > 0.0 && !has_skew;
        self.report(is_unused, ".misbehave.wrong_clock", "it needs clock_skew_secs");
    }

    fn phases(&mut self) {
        let loaded = self.loaded;
        let fixed = if loaded.scenario.run.mode == LoopMode::Closed {
            Some("a closed loop sends as fast as the server responds")
        } else {
            (!loaded.follows_phases()).then_some("idle devices, traces and aligned streams do not follow the phases")
        };
        for (at, phase) in loaded.scenario.phase.iter().enumerate() {
            self.prefix = format!("phase[{at}].");
            let factors = [
                ("factor", phase.factor),
                ("from", phase.from),
                ("to", phase.to),
                ("low", phase.low),
                ("high", phase.high),
            ];
            let is_set = |factor: Option<f64>| factor.is_some_and(|factor| factor > 0.0 && factor != 1.0);
            self.report_all(fixed, &factors.map(|(key, factor)| (key, is_set(factor))));
            let text = "is longer than the phase, so some disconnects happen after it, or never";
            self.report_adjusted(phase.over > Some(phase.duration), "over", text);
            self.report_adjusted(phase.length > Some(phase.duration), "length", "ends with the phase");
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::scenario::{parse, STARTERS};

    /// Each row has top-level keys, keys of the fleet, and the keys that are reported.
    #[test]
    fn keys_without_effect_are_reported() {
        for (tables, fleet, expected) in [
            ("", "rate = 5\nsession_expiry = '1m'", ""),
            ("run.loop = 'closed'", "rate = 5", "fleet[0].rate"),
            (
                "",
                "protocols.http = 1\npassword = 'x'\nwindow = 4",
                "fleet[0].password fleet[0].window",
            ),
            (
                "",
                "protocols.mqtt311 = 1\nsession_expiry = '1m'",
                "fleet[0].session_expiry",
            ),
            (
                "",
                "joins = '1m'\nkeep_alive = '2.5s'",
                "fleet[0].joins fleet[0].keep_alive",
            ),
            ("target.tenant = 'acme'", "username = '${device}'", "fleet[0].username"),
            (
                "target.kind = 'mqtt'\naudit.sample_interval = '1s'",
                "",
                "audit.sample_interval",
            ),
            (
                "target = { temporary_tenant = true, tenant = 'a' }",
                "",
                "target.temporary_tenant",
            ),
            ("target = { tls = {}, mqtt = ['mqtt://h:1'] }", "", "target.tls"),
            (
                "target.mqtt = ['h:1']\nthresholds.memory_growth_max = 1",
                "",
                "thresholds.memory_growth_max",
            ),
            (
                "operator.firmware_share = 1\nprofile.p.title = 'x'",
                "",
                "operator.firmware_share profile.p",
            ),
            (
                "consumer = [{ protocol = 'mqtt', username = 'u' }]",
                "",
                "consumer[0].username",
            ),
            (
                "run.outages_until = '1s'\nthresholds.abort_after = '1s'",
                "",
                "run.outages_until thresholds.abort_after",
            ),
        ] {
            let text = format!(
                "name = 'x'\n{tables}\nphase = [{{ kind = 'steady', for = '9s' }}]\n\
                 [[fleet]]\nname = 'a'\nprofile = 'constant'\ncount = 2\n{fleet}"
            );
            let found = parse("x.toml".as_ref(), text).unwrap().ignored_keys();
            assert_eq!(
                Vec::from_iter(found.into_iter().map(|found| found.key)).join(" "),
                expected
            );
        }
        for (name, text) in STARTERS {
            assert_eq!(parse(name.as_ref(), text.into()).unwrap().notes(), [""; 0]);
        }
    }
}
