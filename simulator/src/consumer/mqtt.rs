//! MQTT consumers: one persistent session, or several members of a shared subscription.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::try_join_all;

use super::context::{
    denied, with_retries, with_timeout, ConsumerContext, ConsumerStream, RESPONSE_TIMEOUT, RETRY_PAUSE,
};
use crate::clients::mqtt::SimMqttClient;
use crate::protocol::{SimConnectOptions, SimIncomingPacket, SimMqttVersion};

/// Frequent pings detect a hung server within [`RESPONSE_TIMEOUT`].
const PING_INTERVAL: Duration = Duration::from_secs(1);
const PINGREQ: [u8; 2] = [0xc0, 0];
const KEEP_ALIVE_SECS: u16 = 30;
/// The session of a killed run expires after this time.
const SESSION_EXPIRY_SECS: u32 = 3_600;
const READ_BYTES: usize = 64 << 10;
/// Time for Holdfast to distribute the shards of a shared subscription, which would otherwise count as latency.
const REBALANCE_TIME: Duration = Duration::from_secs(6);

/// Subscribes all members and spawns their tasks.
pub async fn start(context: &Arc<ConsumerContext>) -> io::Result<()> {
    if let Some(topic) = &context.shared_topic {
        return Err(io::Error::other(format!(
            "several devices publish to {topic}; add ${{device}} to the topic"
        )));
    }
    let members = (0..context.spec.count).map(|member| async move {
        let subscriber = with_retries(async |attempt| MqttSubscriber::subscribe(context, member, attempt).await);
        tokio::task::spawn_local(consume(subscriber.await?));
        io::Result::Ok(())
    });
    try_join_all(members).await?;
    if is_holdfast_group(context) {
        tokio::time::sleep(REBALANCE_TIME).await;
    }
    Ok(())
}

/// Deletes the group or the persistent sessions.
pub async fn remove(context: &Arc<ConsumerContext>) -> io::Result<()> {
    if !context.is_broker() {
        return context.delete_group(&group_name(context)).await;
    }
    for member in 0..context.spec.count {
        let clean_start = async |attempt| MqttSubscriber::connect(context, member, attempt, false).await;
        with_timeout(with_retries(clean_start).await?.connection.disconnect()).await?;
    }
    Ok(())
}

/// The consumer group in which Holdfast stores the offsets.
pub fn group_name(context: &ConsumerContext) -> String {
    if is_holdfast_group(context) {
        filters(context).concat()
    } else {
        format!("mqtt/{}-0", context.resource)
    }
}

/// Holdfast stores the offsets of a shared subscription in a group, so its members need no sessions.
fn is_holdfast_group(context: &ConsumerContext) -> bool {
    context.spec.count > 1 && !context.is_broker()
}

fn filters(context: &ConsumerContext) -> Vec<String> {
    let filters = if context.is_broker() {
        context.plan.topic_filters()
    } else {
        vec!["devices/+/telemetry/#".into()]
    };
    let shared = |filter| match context.spec.count {
        1 => filter,
        _ => format!("$share/{}/{filter}", context.resource),
    };
    filters.into_iter().map(shared).collect()
}

/// QoS 2 if a fleet uses it on a broker, because QoS 1 would permit duplicates.
fn qos(context: &ConsumerContext) -> u8 {
    let loaded = &context.plan.loaded;
    let is_qos2 = |at: &usize| loaded.scenario.fleet[*at].qos.unwrap_or(loaded.profile(*at).qos) == 2;
    1 + u8::from(context.is_broker() && context.fleets.iter().any(is_qos2))
}

/// MQTT 5 carries message IDs, but a broker whose devices all use 3.1.1 may not support it.
fn version(context: &ConsumerContext) -> SimMqttVersion {
    let mut protocols = context.scenario().fleet.iter().flat_map(|fleet| &fleet.protocols);
    if !context.is_broker() || protocols.any(|(protocol, weight)| protocol.is_v5() && *weight > 0) {
        SimMqttVersion::V5
    } else {
        SimMqttVersion::V311
    }
}

fn login(context: &ConsumerContext) -> io::Result<(Option<String>, Option<String>)> {
    if !context.is_broker() {
        return Ok(Some(context.login()?).unzip());
    }
    let read = |name| std::env::var(name).map_err(|_| denied(format!("the environment variable {name} is not set")));
    let password = context.spec.password_env.as_ref().map(read).transpose()?;
    Ok((context.spec.username.clone(), password))
}

/// Receives messages, and reconnects to the next endpoint after each failure.
async fn consume(subscriber: MqttSubscriber) {
    let (context, member) = (subscriber.context.clone(), subscriber.member);
    let mut connection = Ok(subscriber);
    for attempt in 1.. {
        let error = match connection {
            Err(error) => error,
            Ok(mut subscriber) => loop {
                if let Err(error) = subscriber.next_control_packet().await {
                    break error;
                }
            },
        };
        context.record_error(&error);
        tokio::time::sleep(RETRY_PAUSE).await;
        connection = MqttSubscriber::subscribe(&context, member, attempt).await;
    }
}

struct MqttSubscriber {
    context: Arc<ConsumerContext>,
    member: u16,
    connection: SimMqttClient<Box<dyn ConsumerStream>>,
    pinged_at: Instant,
}

impl MqttSubscriber {
    async fn connect(
        context: &Arc<ConsumerContext>,
        member: u16,
        attempt: usize,
        is_persistent: bool,
    ) -> io::Result<Self> {
        let endpoints = &context.endpoints.mqtt;
        let turn = usize::from(member) + attempt;
        let endpoint = endpoints.get(turn % endpoints.len().max(1));
        let endpoint = endpoint.ok_or_else(|| denied("the target has no mqtt endpoint".into()))?;
        let (username, password) = login(context)?;
        let addresses = context.endpoints.addresses_of(endpoint);
        let address = addresses[turn / endpoints.len() % addresses.len()];
        let stream = context.connect(address, endpoint.tls.as_deref()).await?;
        let options = SimConnectOptions {
            client_id: &format!("{}-{member}", context.resource),
            clean_start: !is_persistent,
            keep_alive_secs: KEEP_ALIVE_SECS,
            session_expiry_secs: if is_persistent { SESSION_EXPIRY_SECS } else { 0 },
            username: username.as_deref(),
            password: password.as_deref(),
        };
        let mut client = Self {
            context: context.clone(),
            member,
            connection: SimMqttClient::new(stream, version(context), &options)?,
            pinged_at: Instant::now(),
        };
        match with_timeout(client.next_control_packet()).await? {
            SimIncomingPacket::Connected { session_present, .. } => {
                context
                    .unreleased()
                    .retain(|(owner, _)| session_present || *owner != member);
                Ok(client)
            }
            SimIncomingPacket::ConnectRefused { code, is_final, .. } => {
                let reason = format!("{address} rejected CONNECT with code {code:#04x}");
                Err(if is_final {
                    denied(reason)
                } else {
                    io::Error::other(reason)
                })
            }
            _ => Err(io::Error::other("the server did not respond with CONNACK")),
        }
    }

    async fn subscribe(context: &Arc<ConsumerContext>, member: u16, attempt: usize) -> io::Result<Self> {
        let mut client = Self::connect(context, member, attempt, !is_holdfast_group(context)).await?;
        for filter in filters(context) {
            client.connection.subscribe_with_qos(&filter, qos(context))?;
            let reason = match with_timeout(client.next_control_packet()).await {
                Ok(SimIncomingPacket::Subscribed { refused: false, .. }) => continue,
                Ok(_) => "the server rejected it".to_owned(),
                Err(error) => error.to_string(),
            };
            return Err(io::Error::other(format!(
                "the subscription to {filter} failed: {reason}"
            )));
        }
        Ok(client)
    }

    /// Records and acknowledges messages until a CONNACK or SUBACK arrives.
    async fn next_control_packet(&mut self) -> io::Result<SimIncomingPacket> {
        loop {
            match self.connection.next_buffered()? {
                None => self.fill().await?,
                Some(SimIncomingPacket::Message {
                    packet_id: Some(id),
                    is_qos2: true,
                    ..
                }) if !self.context.unreleased().insert((self.member, id)) => {}
                Some(SimIncomingPacket::Released(id)) => {
                    self.context.unreleased().remove(&(self.member, id));
                }
                // Each SUBSCRIBE repeats the retained messages, which is no duplicate delivery.
                Some(SimIncomingPacket::Message { is_retained: true, .. }) => {}
                Some(SimIncomingPacket::Message {
                    topic,
                    payload,
                    message_id,
                    ..
                }) => {
                    let (source, member) = if self.context.is_broker() {
                        (&*topic, (self.context.spec.count > 1).then_some(self.member))
                    } else {
                        (topic.split('/').nth(1).unwrap_or_default(), None)
                    };
                    self.context
                        .receive(source.as_bytes(), message_id.as_deref(), &payload, member);
                }
                Some(SimIncomingPacket::Disconnected { code, .. }) => {
                    return Err(io::Error::other(format!(
                        "the server disconnected with code {code:#04x}"
                    )));
                }
                Some(SimIncomingPacket::Other) => {}
                Some(packet) => return Ok(packet),
            }
        }
    }

    /// Sends the pending output and waits for more input.
    async fn fill(&mut self) -> io::Result<()> {
        let started = Instant::now();
        while started.elapsed() < RESPONSE_TIMEOUT {
            if self.pinged_at.elapsed() >= PING_INTERVAL {
                self.pinged_at = Instant::now();
                self.connection.send(&PINGREQ);
            }
            with_timeout(self.connection.flush()).await?;
            if let Ok(read) = tokio::time::timeout(PING_INTERVAL, self.connection.fill(READ_BYTES)).await {
                return read;
            }
        }
        Err(io::Error::other("the server stopped responding"))
    }
}
