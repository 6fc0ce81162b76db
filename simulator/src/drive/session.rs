//! The MQTT session of a simulated device: its CONNECT, the limits in the CONNACK, the state that survives a reconnect,
//! and the removal of a session that would never expire.

use std::collections::BTreeSet;
use std::num::NonZeroU16;

use super::clock::unix_us;
use super::context::{DriveContext, DriveMode, FleetContext};
use super::device::{SimDevice, SimDeviceState};
use super::errors::SimConnectionError;
use crate::credentials::{DeviceLogin, FleetCredentials};
use crate::plan::roster::{golden_ratio_fraction, DevicePlan};
use crate::plan::topic::TopicInputs;
use crate::protocol::{SimConnectOptions, SimServerLimits};
use crate::scenario::DeviceProtocol;

#[derive(Default)]
pub struct SimSession {
    /// Set if the fleet's passwords come from a file or from the environment.
    login: Option<Box<DeviceLogin>>,
    /// From the most recent CONNACK.
    pub limits: SimServerLimits,
    /// The server has acknowledged all subscriptions in this session.
    pub is_subscribed: bool,
    /// QoS 2 messages that were received and not yet released. A redelivery of one of them is not a new message.
    pub unreleased: BTreeSet<NonZeroU16>,
    /// Time of the last message for one of the fleet's filters, in real µs.
    pub received_us: u64,
    /// The device has finished, and connects only to remove its session.
    pub is_ending: bool,
}

impl SimSession {
    pub fn new(plan: &DevicePlan, fleet: &FleetContext) -> Self {
        let login = fleet.credentials.as_ref().and_then(|all| all.login(&plan.id, plan.at));
        Self {
            login: login.map(Box::new),
            ..Self::default()
        }
    }
}

impl SimDevice {
    pub fn topic_inputs<'a>(&'a self, subject: &'a str) -> TopicInputs<'a> {
        TopicInputs {
            subject,
            connected: &self.plan.id,
            login: self.session.login.as_deref(),
        }
    }

    pub fn send_connect(&mut self, cx: &mut DriveContext) -> Result<(), SimConnectionError> {
        let credentials = self.fleet.credentials.as_ref();
        if self.session.login.is_none() && credentials.is_some_and(FleetCredentials::has_logins) {
            self.fail_run(&format!("the passwords file has no row for {}", self.plan.id), cx);
            return Err(SimConnectionError::Identity("the device has no password"));
        }
        let (spec, login) = (&self.fleet.spec, self.session.login.as_deref());
        let client_id = login
            .and_then(|login| login.client_id.as_deref())
            .unwrap_or(&self.plan.id);
        let expand = |text: &Option<String>| text.as_ref().map(|text| text.replace("${device}", &self.plan.id));
        let password = (login.and_then(|login| login.password.clone()))
            .or_else(|| credentials?.password(&self.plan.id, unix_us() / 1_000_000))
            .or_else(|| expand(&spec.password));
        let of_tenant = || Some(format!("{}@{}", self.plan.id, self.fleet.tenant.as_ref()?));
        // MQTT 3.1.1 does not allow a password without a user name.
        let mut username = (login.and_then(|login| login.username.clone()))
            .or_else(|| expand(&spec.username))
            .or_else(of_tenant)
            .or_else(|| password.as_ref().map(|_| client_id.to_owned()));
        if let Some(model) = self.fleet.profile.model.as_ref().filter(|_| cx.is_holdfast()) {
            let name = username.as_deref().unwrap_or(&self.plan.id);
            username = Some(format!("{name}?model-id={model}"));
        }
        let opening = SimConnectOptions {
            client_id: self.session.limits.assigned_client_id.as_deref().unwrap_or(client_id),
            clean_start: self.session.is_ending || self.starts_clean(cx),
            keep_alive_secs: spec.keep_alive.0.as_secs().min(65_535) as u16,
            session_expiry_secs: u32::try_from(spec.session_expiry.0.as_secs()).unwrap_or(u32::MAX),
            username: username.as_deref(),
            password: password.as_deref(),
        };
        let wire = self.socket.as_mut().expect("the connection was just opened");
        let mut out = bytes::BytesMut::new();
        self.codec.connect(&opening, &mut out)?;
        wire.out.extend_from_slice(&out);
        Ok(())
    }

    fn starts_clean(&self, cx: &DriveContext) -> bool {
        let spec = &self.fleet.spec;
        let needs_session = self.fleet.qos == 2 || !spec.subscribe.is_empty();
        spec.clean_start.unwrap_or(if self.plan.protocol.is_v5() {
            // Discard the packet IDs, subscriptions and messages that an earlier run left.
            (self.fleet.qos == 2 || !cx.is_holdfast() && needs_session) && !self.was_connected
        } else {
            spec.session_expiry.0.is_zero() || !(cx.is_holdfast() || needs_session)
        })
    }

    /// Applies a CONNACK, then resends the in-flight publishes and subscribes.
    pub fn resume_session(&mut self, session_present: bool, mut limits: SimServerLimits, cx: &mut DriveContext) {
        let is_mqtt = self.plan.protocol != DeviceProtocol::Http;
        if cx.is_holdfast() && !self.plan.protocol.is_v5() {
            // Holdfast announces this only in MQTT 5.
            limits.is_retain_available = false;
        }
        let assigned = self.session.limits.assigned_client_id.take();
        limits.assigned_client_id = limits.assigned_client_id.or(assigned);
        self.session.limits = limits;
        cx.states.outstanding = cx.states.outstanding.saturating_sub(self.in_flight.drop_gets());
        if let Some(reason) = is_mqtt.then(|| self.unsupported(cx)).flatten() {
            self.abandon_publishes(cx);
            return self.fail_run(&reason, cx);
        }
        if !session_present {
            self.session.is_subscribed = false;
            self.session.unreleased.clear();
            // Without the session, the server cannot recognize a retransmission, and would deliver it again.
            if is_mqtt && self.fleet.qos == 2 && !self.in_flight.is_empty() {
                cx.tally
                    .error("QoS 2 publishes abandoned: the session has ended".into());
                self.abandon_publishes(cx);
            }
        }
        let Some(wire) = &mut self.socket else { return };
        cx.tally.counts.resent += self
            .in_flight
            .resend(is_mqtt, self.session.limits.receive_maximum, &mut wire.out);
        if is_mqtt && !self.is_rival {
            self.subscribe(cx);
        }
    }

    /// Describes a setting of the fleet that the server does not support.
    fn unsupported(&self, cx: &DriveContext) -> Option<String> {
        let (limits, publications) = (&self.session.limits, &self.fleet.publications);
        if self.fleet.qos > limits.qos_max && !publications.is_empty() {
            let (qos, qos_max) = (self.fleet.qos, limits.qos_max);
            return Some(format!("the server does not support QoS {qos}; set qos = {qos_max}"));
        }
        if !limits.is_retain_available && publications.iter().any(|it| it.retain) {
            return Some("the server does not support retained messages; set retain = false".into());
        }
        if let Some(reason) = self.in_flight.iter().find_map(|it| self.oversize(it.bytes.len())) {
            return Some(reason);
        }
        let inputs = self.topic_inputs(&self.subjects.last()?.id);
        if !cx.is_holdfast() {
            let mut topics = publications
                .iter()
                .filter_map(|it| Some(it.topic.as_ref()?.render(inputs)));
            let topic = topics.find(|topic| topic.contains(['+', '#']))?;
            return Some(format!(
                "the topic {topic:?} contains + or #, which MQTT allows only in subscriptions"
            ));
        }
        let client_id = self.session.login.as_ref().and_then(|login| login.client_id.as_ref());
        if client_id.is_some_and(|id| *id != self.plan.id) {
            return Some("on Holdfast, the client ID is the device ID; set id to match the passwords file".into());
        }
        publications.iter().find_map(|it| it.holdfast_rejection(inputs))
    }

    fn oversize(&self, packet_bytes: usize) -> Option<String> {
        let bytes_max = self.session.limits.packet_bytes_max;
        (packet_bytes > bytes_max as usize).then(|| {
            format!(
                "a packet has {packet_bytes} bytes, but the server's Maximum Packet Size is {bytes_max} bytes; use \
                 smaller payloads, or raise the server's limit"
            )
        })
    }

    /// Returns `false`, and ends the run, if the server forbids a packet of this size.
    pub fn check_packet_size(&mut self, packet_bytes: usize, cx: &mut DriveContext) -> bool {
        let Some(reason) = self.oversize(packet_bytes) else {
            return true;
        };
        self.fail_run(&reason, cx);
        false
    }

    /// Ends the run without a verdict, because the device cannot do what the scenario says.
    #[cold]
    pub fn fail_run(&mut self, reason: &str, cx: &mut DriveContext) {
        self.window = 0;
        cx.failure
            .get_or_insert_with(|| format!("fleet {}: {reason}", self.fleet.spec.name));
    }

    /// Schedules a last connection with a clean session, if the broker would otherwise keep the session forever.
    pub fn schedule_session_removal(&mut self, cx: &mut DriveContext) -> bool {
        let is_permanent = !cx.is_holdfast() && !self.plan.protocol.is_v5() && !self.starts_clean(cx);
        if !is_permanent || !self.was_connected || cx.mode == DriveMode::Abort {
            return false;
        }
        let run = &cx.plan.loaded.scenario.run;
        let at_rate_us = f64::from(cx.plan.roster.devices()) / run.connect_rate * 1e6;
        let spread_us = at_rate_us.min(run.drain.micros() as f64 / 2.0);
        let until_us = cx.now_us + (golden_ratio_fraction(self.plan.device) * spread_us) as u64;
        (self.session.is_ending, self.due, self.backlog) = (true, Default::default(), None);
        self.enter(SimDeviceState::BackingOff { until_us }, cx);
        self.wake_us = until_us;
        true
    }
}
