//! Devices that connect over AMQP. Each is bridged to the MQTT gateway through an in-process pipe, so sessions,
//! permissions, twins and quotas work as for any other device.

pub mod mqtt;
mod trace;
pub mod translate;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use actors::id::TenantId;
use rmqtt_codec::v5::ConnectAckReason;
use tokio::sync::mpsc;

use crate::address::AmqpDeviceEndpoint;
use crate::client::{status, AmqpClient, AmqpLinkId, LinkPurpose, RequestNode, DEVICES_MAX};
use crate::wire::performative::{Error, ACCEPTED, MODIFIED, RELEASED};
use crate::wire::{AmqpMessage, AmqpValue, Attach};
use mqtt::{BridgeCommand, BridgeCredentials, BridgeEvent};
use translate::{AmqpTwinRequest, DeviceBoundMessage};

/// Maximum deliveries of a message that the client releases, as in Azure IoT Hub.
const ATTEMPTS_MAX: u8 = 10;

/// An event from a device's MQTT bridge, with the device ID and its incarnation.
pub type DeviceBridgeEvent = (String, u64, BridgeEvent);
/// A message from the client: its link, its delivery ID, and whether it is pre-settled.
type DeliveryRef = (AmqpLinkId, (u32, bool));

pub struct AmqpDevice {
    /// Distinguishes successive logins of the same device.
    incarnation: u64,
    /// The tenant that its login names.
    tenant: Option<TenantId>,
    commands: mpsc::UnboundedSender<BridgeCommand>,
    last_token: u64,
    pending: BTreeMap<u64, PendingGatewayAction>,
    /// Put-token requests that await the result of the login.
    token_requests: Vec<(u16, AmqpMessage)>,
    is_open: bool,
    /// The client's correlation IDs of twin requests, by MQTT request ID.
    twin_requests: BTreeMap<u64, AmqpValue>,
    /// Messages sent to the client and not settled yet, with their delivery counts.
    unsettled: BTreeMap<u16, (AmqpMessage, u8)>,
}

/// The action to take when the gateway responds.
enum PendingGatewayAction {
    Nothing,
    /// A batch is settled when its last message is acknowledged.
    Settle(DeliveryRef, Rc<RefCell<PublishBatchState>>),
    Attach(u16, Box<Attach>, AmqpDeviceEndpoint),
    /// Subscribes to or unsubscribes from desired property changes.
    Notifications(DeliveryRef, AmqpValue),
}

#[derive(Debug)]
pub struct PublishBatchState {
    left: usize,
    result: Result<(), String>,
}

impl AmqpDevice {
    pub fn is_open(&self) -> bool {
        self.is_open
    }

    fn send_command(&mut self, pending: PendingGatewayAction, build: impl FnOnce(u64) -> BridgeCommand) {
        self.last_token += 1;
        self.pending.insert(self.last_token, pending);
        // If the bridge has stopped, its disconnect event cleans up.
        let _ = self.commands.send(build(self.last_token));
    }
}

fn not_authenticated() -> Error {
    Error::new("amqp:unauthorized-access", "put a token for the device to $cbs first")
}

/// Status code and error condition of a rejection that is unrelated to the device's credentials. Azure's SDKs retry
/// after these, and give up after an authentication error.
fn retryable(rejection: ConnectAckReason) -> Option<(i32, &'static str)> {
    match rejection {
        ConnectAckReason::QuotaExceeded => Some((429, "com.microsoft:device-container-throttled")),
        ConnectAckReason::ServerUnavailable | ConnectAckReason::UseAnotherServer => {
            Some((503, "com.microsoft:server-busy"))
        }
        _ => None,
    }
}

fn not_allowed(reason: impl Into<String>) -> Error {
    Error::new("amqp:not-allowed", reason)
}

impl AmqpClient {
    /// Handles a device's token. The token is valid if it opens the device's MQTT session.
    pub fn authenticate_device(&mut self, device: String, host: String, token: String, request: (u16, AmqpMessage)) {
        if let Some(state) = self.devices.get_mut(&device).filter(|state| state.is_open) {
            let _ = state.commands.send(BridgeCommand::Renew { password: token });
            let (channel, message) = request;
            let reply_to = message.properties.reply_to.clone();
            let response = status(&message, 200, "OK", AmqpValue::Null);
            return self.respond(channel, (RequestNode::Cbs, reply_to.as_deref()), response);
        }
        if !self.devices.contains_key(&device) && !self.start_device(&device, host, Some(token)) {
            let response = status(&request.1, 403, "too many devices on this connection", AmqpValue::Null);
            return self.respond(request.0, (RequestNode::Cbs, None), response);
        }
        if let Some(state) = self.devices.get_mut(&device) {
            state.token_requests.push(request);
        }
    }

    fn start_device(&mut self, device: &str, host: String, password: Option<String>) -> bool {
        if self.devices.len() >= DEVICES_MAX {
            return false;
        }
        self.incarnation += 1;
        let incarnation = self.incarnation;
        let (commands, command_rx) = mpsc::unbounded_channel();
        let tenant = self.tenant_of(&host);
        let login = BridgeCredentials {
            host,
            device: device.to_owned(),
            password,
        };
        let (events, name) = (self.device_events.clone(), device.to_owned());
        let emit = move |event| {
            // The connection may have closed.
            let _ = events.send((name.clone(), incarnation, event));
        };
        actix_rt::spawn(mqtt::run(self.peer_info.clone(), login, command_rx, emit));
        let started = AmqpDevice {
            incarnation,
            tenant,
            commands,
            last_token: 0,
            pending: BTreeMap::new(),
            token_requests: Vec::new(),
            is_open: false,
            twin_requests: BTreeMap::new(),
            unsettled: BTreeMap::new(),
        };
        self.devices.insert(device.to_owned(), started);
        true
    }

    pub fn resolve_device_link(
        &mut self,
        (channel, attach): (u16, &Attach),
        device: String,
        (endpoint, receives): (AmqpDeviceEndpoint, bool),
    ) -> Option<Result<LinkPurpose, Error>> {
        if !self.devices.contains_key(&device) {
            // A device with a certificate presents no token.
            let is_started =
                !self.peer_info.certificates.is_empty() && self.start_device(&device, self.hostname.clone(), None);
            if !is_started {
                return Some(Err(not_authenticated()));
            }
        }
        let filter = match (endpoint, receives) {
            (AmqpDeviceEndpoint::Telemetry | AmqpDeviceEndpoint::Twin | AmqpDeviceEndpoint::Methods, false) => {
                return Some(Ok(LinkPurpose::Device(device, endpoint)))
            }
            (AmqpDeviceEndpoint::Messages, true) => translate::devicebound(&device),
            (AmqpDeviceEndpoint::Twin, true) => translate::TWIN_RESPONSES.to_owned(),
            (AmqpDeviceEndpoint::Methods, true) => translate::METHODS.to_owned(),
            (AmqpDeviceEndpoint::Telemetry, true) => {
                return Some(Err(not_allowed("the telemetry address is write-only; attach a sender")))
            }
            (AmqpDeviceEndpoint::Messages, false) => {
                return Some(Err(not_allowed("applications send messages to /messages/devicebound")))
            }
        };
        let state = self.devices.get_mut(&device)?;
        let pending = PendingGatewayAction::Attach(channel, Box::new(attach.clone()), endpoint);
        state.send_command(pending, |token| BridgeCommand::Subscribe { filter, token });
        None
    }

    pub fn unsubscribe(&mut self, device: &str, endpoint: AmqpDeviceEndpoint) {
        let Some(state) = self.devices.get_mut(device) else {
            return;
        };
        let filters = match endpoint {
            AmqpDeviceEndpoint::Telemetry => vec![],
            AmqpDeviceEndpoint::Messages => vec![translate::devicebound(device)],
            AmqpDeviceEndpoint::Twin => vec![translate::TWIN_RESPONSES.to_owned(), translate::DESIRED.to_owned()],
            AmqpDeviceEndpoint::Methods => vec![translate::METHODS.to_owned()],
        };
        for filter in filters {
            state.send_command(PendingGatewayAction::Nothing, |token| BridgeCommand::Unsubscribe {
                filter,
                token,
            });
        }
    }

    /// Publishes telemetry.
    pub fn publish(&mut self, device: &str, delivery: DeliveryRef, messages: Vec<AmqpMessage>) {
        let all = messages
            .into_iter()
            .map(|message| translate::telemetry(device, message));
        match all.collect::<Result<Vec<_>, _>>() {
            Ok(all) => self.publish_all(device, delivery, all),
            Err(error) => {
                let error = Error::new("amqp:decode-error", error.to_string());
                self.settle(delivery.0, delivery.1, Err(error));
            }
        }
    }

    /// Handles twin requests and method responses from a device.
    pub fn on_device_message(
        &mut self,
        (device, endpoint): (&str, AmqpDeviceEndpoint),
        delivery: DeliveryRef,
        message: AmqpMessage,
    ) {
        let result = match endpoint {
            AmqpDeviceEndpoint::Twin => self.send_twin_request(device, delivery, message),
            AmqpDeviceEndpoint::Methods => {
                let response = translate::method_response(message);
                response.map(|publish| self.publish_all(device, delivery, vec![publish]))
            }
            AmqpDeviceEndpoint::Telemetry | AmqpDeviceEndpoint::Messages => Ok(()),
        };
        if let Err(error) = result {
            let error = Error::new("amqp:decode-error", error.to_string());
            self.settle(delivery.0, delivery.1, Err(error));
        }
    }

    fn publish_all(&mut self, device: &str, delivery: DeliveryRef, all: Vec<(String, Vec<u8>)>) {
        let batch = PublishBatchState {
            left: all.len(),
            result: Ok(()),
        };
        let batch = Rc::new(RefCell::new(batch));
        match self.devices.get_mut(device) {
            Some(state) if !all.is_empty() => {
                for (topic, body) in all {
                    state.send_command(PendingGatewayAction::Settle(delivery, batch.clone()), |token| {
                        BridgeCommand::Publish { topic, body, token }
                    });
                }
            }
            Some(_) => self.settle(delivery.0, delivery.1, Ok(())),
            None => self.settle(delivery.0, delivery.1, Err(not_authenticated())),
        }
    }

    fn send_twin_request(
        &mut self,
        device: &str,
        delivery: DeliveryRef,
        message: AmqpMessage,
    ) -> Result<(), crate::wire::MalformedAmqp> {
        let correlation = message.properties.correlation_id.clone();
        let Some(state) = self.devices.get_mut(device) else {
            self.settle(delivery.0, delivery.1, Err(not_authenticated()));
            return Ok(());
        };
        let rid = state.last_token + 1;
        let filter = translate::DESIRED.to_owned();
        match translate::twin(message, rid)? {
            AmqpTwinRequest::Publish(topic, body) => {
                state.twin_requests.insert(rid, correlation);
                self.publish_all(device, delivery, vec![(topic, body)]);
            }
            AmqpTwinRequest::Subscribe => {
                let pending = PendingGatewayAction::Notifications(delivery, correlation);
                state.send_command(pending, |token| BridgeCommand::Subscribe { filter, token });
            }
            AmqpTwinRequest::Unsubscribe => {
                let pending = PendingGatewayAction::Notifications(delivery, correlation);
                state.send_command(pending, |token| BridgeCommand::Unsubscribe { filter, token });
            }
        }
        Ok(())
    }

    /// Handles an event from a device's MQTT bridge.
    pub fn on_bridge_event(&mut self, (device, incarnation, event): DeviceBridgeEvent) {
        let Some(state) = self
            .devices
            .get_mut(&device)
            .filter(|state| state.incarnation == incarnation)
        else {
            return;
        };
        match event {
            BridgeEvent::Connected => {
                state.is_open = true;
                self.respond_to_token_requests(&device, 200, "OK");
            }
            BridgeEvent::Done { token, result } => {
                if let Some(pending) = state.pending.remove(&token) {
                    self.on_gateway_response(device, pending, result);
                }
            }
            BridgeEvent::Received { topic, body, packet } => self.on_gateway_publish(&device, (&topic, body), packet),
            BridgeEvent::Disconnected(reason, rejection) => self.on_device_disconnected(&device, &reason, rejection),
        }
    }

    fn respond_to_token_requests(&mut self, device: &str, code: i32, reason: &str) {
        let state = self.devices.get_mut(device);
        let token_requests = state
            .map(|state| std::mem::take(&mut state.token_requests))
            .unwrap_or_default();
        for (channel, request) in token_requests {
            let reply_to = request.properties.reply_to.clone();
            let response = status(&request, code, reason, AmqpValue::Null);
            self.respond(channel, (RequestNode::Cbs, reply_to.as_deref()), response);
        }
    }

    fn on_gateway_response(&mut self, device: String, pending: PendingGatewayAction, result: Result<(), String>) {
        match pending {
            PendingGatewayAction::Nothing => {}
            PendingGatewayAction::Settle((at, delivery), batch) => {
                let mut batch = batch.borrow_mut();
                batch.left = batch.left.saturating_sub(1);
                if result.is_err() {
                    batch.result = result;
                }
                if batch.left == 0 {
                    let result = std::mem::replace(&mut batch.result, Ok(()));
                    self.settle(at, delivery, result.map_err(not_allowed));
                }
            }
            PendingGatewayAction::Attach(channel, attach, endpoint) => {
                let found = result.map(|()| LinkPurpose::Device(device, endpoint));
                self.complete_attach(channel, &attach, found.map_err(not_allowed));
            }
            PendingGatewayAction::Notifications((at, delivery), correlation) => {
                self.settle(at, delivery, Ok(()));
                let code = if result.is_ok() { 200 } else { 500 };
                let response = translate::twin_response(correlation, code, None, Vec::new());
                self.put_on_link(&device, AmqpDeviceEndpoint::Twin, response, None);
            }
        }
    }

    /// Queues a message on the device's receiver link for this endpoint. Returns `false` if there is no such link.
    fn put_on_link(
        &mut self,
        device: &str,
        endpoint: AmqpDeviceEndpoint,
        message: AmqpMessage,
        token: Option<u64>,
    ) -> bool {
        let is_target =
            |purpose: &LinkPurpose| matches!(purpose, LinkPurpose::Device(of, is) if of == device && *is == endpoint);
        let found = self
            .links()
            .find(|(_, link)| link.receives && is_target(&link.purpose))
            .map(|(at, _)| at);
        let Some(at) = found else { return false };
        self.send(at, message, token);
        true
    }

    fn on_gateway_publish(&mut self, device: &str, (topic, body): (&str, Vec<u8>), packet: u16) {
        let response_body = body.clone();
        let down = translate::from_mqtt(topic, body);
        if let Some(DeviceBoundMessage::Message(message)) = down {
            let is_sent = self.put_on_link(
                device,
                AmqpDeviceEndpoint::Messages,
                message.clone(),
                Some(packet.into()),
            );
            // Without a link, the message stays in the device's queue.
            if let Some(state) = self.devices.get_mut(device).filter(|_| is_sent) {
                state.unsettled.insert(packet, (message, 1));
            }
            return;
        }
        self.acknowledge(device, packet, true);
        match down {
            Some(DeviceBoundMessage::TwinResponse { rid, status, version }) => {
                let state = self.devices.get_mut(device);
                if let Some(correlation) = state.and_then(|state| state.twin_requests.remove(&rid)) {
                    let response = translate::twin_response(correlation, status, version, response_body);
                    self.put_on_link(device, AmqpDeviceEndpoint::Twin, response, None);
                }
            }
            Some(DeviceBoundMessage::Desired(patch)) => {
                self.put_on_link(device, AmqpDeviceEndpoint::Twin, patch, None);
            }
            Some(DeviceBoundMessage::Method(call)) => {
                self.put_on_link(device, AmqpDeviceEndpoint::Methods, call, None);
            }
            Some(DeviceBoundMessage::Message(_)) | None => {}
        }
    }

    fn acknowledge(&mut self, device: &str, packet: u16, accepted: bool) {
        if let Some(state) = self.devices.get_mut(device).filter(|_| packet != 0) {
            let _ = state.commands.send(BridgeCommand::Acknowledge { packet, accepted });
        }
    }

    /// Handles the client's disposition of a cloud-to-device message.
    pub fn on_message_disposition(&mut self, device: &str, at: AmqpLinkId, token: u64, state: &AmqpValue) {
        let Ok(packet) = u16::try_from(token) else { return };
        let Some((message, attempts)) = self
            .devices
            .get_mut(device)
            .and_then(|entry| entry.unsettled.remove(&packet))
        else {
            return;
        };
        let code = match state {
            AmqpValue::Described(code, _) => code.as_u64(),
            _ => Some(ACCEPTED),
        };
        match code {
            Some(RELEASED | MODIFIED) if attempts < ATTEMPTS_MAX => {
                self.send(at, message.clone(), Some(token));
                if let Some(entry) = self.devices.get_mut(device) {
                    entry.unsettled.insert(packet, (message, attempts + 1));
                }
            }
            code => self.acknowledge(device, packet, code == Some(ACCEPTED)),
        }
    }

    fn on_device_disconnected(&mut self, device: &str, reason: &str, rejection: Option<ConnectAckReason>) {
        let was_open = self.devices.get(device).is_some_and(|state| state.is_open);
        // A gateway that closes without a CONNACK has not checked the credentials.
        let rejection = rejection.or((!was_open).then_some(ConnectAckReason::ServerUnavailable));
        let retryable = rejection.and_then(retryable);
        if !was_open && retryable.is_none() {
            self.record_auth_failure();
        }
        self.respond_to_token_requests(device, retryable.map_or(401, |(status, _)| status), reason);
        let Some(state) = self.devices.remove(device) else {
            return;
        };
        for pending in state.pending.into_values() {
            match pending {
                PendingGatewayAction::Attach(channel, attach, _) => {
                    let error =
                        retryable.map_or_else(not_authenticated, |(_, condition)| Error::new(condition, reason));
                    self.complete_attach(channel, &attach, Err(error));
                }
                // Its link is detached below.
                PendingGatewayAction::Nothing
                | PendingGatewayAction::Settle(..)
                | PendingGatewayAction::Notifications(..) => {}
            }
        }
        let is_own = |purpose: &LinkPurpose| matches!(purpose, LinkPurpose::Device(of, _) if of == device);
        let own = self.links().filter(|(_, link)| is_own(&link.purpose));
        let own: Vec<AmqpLinkId> = own.map(|(at, _)| at).collect();
        let condition = if was_open {
            "amqp:connection:forced"
        } else {
            retryable.map_or("amqp:unauthorized-access", |(_, condition)| condition)
        };
        for at in own {
            self.end_link(at, Error::new(condition, reason));
        }
        // The connection served only this device. The client reconnects, to this or another node.
        if was_open && self.devices.is_empty() && self.grants.is_empty() {
            self.close(Error::new("amqp:connection:forced", reason));
        }
    }
}
