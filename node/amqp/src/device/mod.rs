//! A device that speaks AMQP: it is a client of the MQTT gateway, through a pipe, so that its session, rights, twin and
//! quota are those of every device.

pub mod mqtt;
pub mod words;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use rmqtt_codec::v5::ConnectAckReason;
use tokio::sync::mpsc;

use crate::address::Part;
use crate::client::{status, At, Client, Desk, Use, DEVICES_MAX};
use crate::wire::performative::{Error, ACCEPTED, MODIFIED, RELEASED};
use crate::wire::{Attach, Message, Value};
use mqtt::{Ask, Login, Told};
use words::{Down, TwinAsk};

/// How often a message is sent to a client that gives it back, as Azure's hubs do it.
const ATTEMPTS_MAX: u8 = 10;

/// Which device, in which of its sign-ins, and what it is told.
pub type FromDevice = (String, u64, Told);
/// A message of the client: its link, its number, and whether it wants no answer.
type Which = (At, (u32, bool));

pub struct Device {
    /// Tells sign-ins of one device from one another.
    incarnation: u64,
    asks: mpsc::UnboundedSender<Ask>,
    last_token: u64,
    waiting: BTreeMap<u64, Waiting>,
    /// Tokens that are shown, until it is known what they are good for.
    questions: Vec<(u16, Message)>,
    is_open: bool,
    /// Twin requests by the numbers under which MQTT has them, with the client's own.
    twin_asks: BTreeMap<u64, Value>,
    /// Sent to the client and not answered, with how often.
    held: BTreeMap<u16, (Message, u8)>,
}

/// What happens once the gateway has answered.
enum Waiting {
    Nothing,
    /// Of several messages in one, the last one answers.
    Done(Which, Rc<RefCell<Batch>>),
    Attach(u16, Box<Attach>, Part),
    /// The twin's changes are told from now on, or not any more.
    Notifications(Which, Value),
}

#[derive(Debug)]
pub struct Batch {
    left: usize,
    result: Result<(), String>,
}

impl Device {
    pub fn is_open(&self) -> bool {
        self.is_open
    }

    fn ask(&mut self, waiting: Waiting, ask: impl FnOnce(u64) -> Ask) {
        self.last_token += 1;
        self.waiting.insert(self.last_token, waiting);
        // Whoever has gone is told of below.
        let _ = self.asks.send(ask(self.last_token));
    }
}

fn gone() -> Error {
    Error::new("amqp:unauthorized-access", "show a token of the device at $cbs first")
}

/// Status code and error condition of a refusal that says nothing about the device's credentials. Azure's SDKs retry
/// after these, and give up after an authentication error.
fn retryable(refusal: ConnectAckReason) -> Option<(i32, &'static str)> {
    match refusal {
        ConnectAckReason::QuotaExceeded => Some((429, "com.microsoft:device-container-throttled")),
        ConnectAckReason::ServerUnavailable | ConnectAckReason::UseAnotherServer => {
            Some((503, "com.microsoft:server-busy"))
        }
        _ => None,
    }
}

fn refused(why: impl Into<String>) -> Error {
    Error::new("amqp:not-allowed", why)
}

impl Client {
    /// A token of a device: it counts if the device's session opens by it.
    pub fn sign_device_in(&mut self, device: String, host: String, token: String, question: (u16, Message)) {
        if let Some(known) = self.devices.get_mut(&device).filter(|known| known.is_open) {
            let _ = known.asks.send(Ask::Renew { password: token });
            let (channel, message) = question;
            let reply_to = message.properties.reply_to.clone();
            let answer = status(&message, 200, "OK", Value::Null);
            return self.answer(channel, (Desk::Cbs, reply_to.as_deref()), answer);
        }
        if !self.devices.contains_key(&device) && !self.start_device(&device, host, Some(token)) {
            let answer = status(&question.1, 403, "one connection speaks for fewer devices", Value::Null);
            return self.answer(question.0, (Desk::Cbs, None), answer);
        }
        if let Some(known) = self.devices.get_mut(&device) {
            known.questions.push(question);
        }
    }

    fn start_device(&mut self, device: &str, host: String, password: Option<String>) -> bool {
        if self.devices.len() >= DEVICES_MAX {
            return false;
        }
        self.incarnation += 1;
        let incarnation = self.incarnation;
        let (asks, asked) = mpsc::unbounded_channel();
        let login = Login {
            host,
            device: device.to_owned(),
            password,
        };
        let (told, name) = (self.told.clone(), device.to_owned());
        let tell = move |what| {
            // Whoever has gone does not want to know.
            let _ = told.send((name.clone(), incarnation, what));
        };
        actix_rt::spawn(mqtt::run(self.way.clone(), login, asked, tell));
        let started = Device {
            incarnation,
            asks,
            last_token: 0,
            waiting: BTreeMap::new(),
            questions: Vec::new(),
            is_open: false,
            twin_asks: BTreeMap::new(),
            held: BTreeMap::new(),
        };
        self.devices.insert(device.to_owned(), started);
        true
    }

    pub fn find_device(
        &mut self,
        (channel, attach): (u16, &Attach),
        device: String,
        (part, receives): (Part, bool),
    ) -> Option<Result<Use, Error>> {
        if !self.devices.contains_key(&device) {
            // Who has a certificate shows no token.
            let is_in = !self.way.certificates.is_empty() && self.start_device(&device, self.hostname.clone(), None);
            if !is_in {
                return Some(Err(gone()));
            }
        }
        let filter = match (part, receives) {
            (Part::Telemetry | Part::Twin | Part::Methods, false) => return Some(Ok(Use::Device(device, part))),
            (Part::Messages, true) => words::devicebound(&device),
            (Part::Twin, true) => words::TWIN_ANSWERS.to_owned(),
            (Part::Methods, true) => words::METHODS.to_owned(),
            (Part::Telemetry, true) => return Some(Err(refused("devices write there"))),
            (Part::Messages, false) => return Some(Err(refused("programs write to /messages/devicebound"))),
        };
        let known = self.devices.get_mut(&device)?;
        let waiting = Waiting::Attach(channel, Box::new(attach.clone()), part);
        known.ask(waiting, |token| Ask::Subscribe { filter, token });
        None
    }

    pub fn unsubscribe(&mut self, device: &str, part: Part) {
        let Some(known) = self.devices.get_mut(device) else {
            return;
        };
        let filters = match part {
            Part::Telemetry => vec![],
            Part::Messages => vec![words::devicebound(device)],
            Part::Twin => vec![words::TWIN_ANSWERS.to_owned(), words::DESIRED.to_owned()],
            Part::Methods => vec![words::METHODS.to_owned()],
        };
        for filter in filters {
            known.ask(Waiting::Nothing, |token| Ask::Unsubscribe { filter, token });
        }
    }

    /// Telemetry.
    pub fn publish(&mut self, device: &str, which: Which, messages: Vec<Message>) {
        let all = messages.into_iter().map(|message| words::telemetry(device, message));
        match all.collect::<Result<Vec<_>, _>>() {
            Ok(all) => self.publish_all(device, which, all),
            Err(error) => {
                let error = Error::new("amqp:decode-error", error.to_string());
                self.done(which.0, which.1, Err(error));
            }
        }
    }

    /// What else a device sends.
    pub fn take_from_device(&mut self, (device, part): (&str, Part), which: Which, message: Message) {
        let result = match part {
            Part::Twin => self.ask_twin(device, which, message),
            Part::Methods => {
                let answer = words::method_answer(message);
                answer.map(|publish| self.publish_all(device, which, vec![publish]))
            }
            Part::Telemetry | Part::Messages => Ok(()),
        };
        if let Err(error) = result {
            let error = Error::new("amqp:decode-error", error.to_string());
            self.done(which.0, which.1, Err(error));
        }
    }

    fn publish_all(&mut self, device: &str, which: Which, all: Vec<(String, Vec<u8>)>) {
        let batch = Batch {
            left: all.len(),
            result: Ok(()),
        };
        let batch = Rc::new(RefCell::new(batch));
        match self.devices.get_mut(device) {
            Some(known) if !all.is_empty() => {
                for (topic, body) in all {
                    known.ask(Waiting::Done(which, batch.clone()), |token| Ask::Publish {
                        topic,
                        body,
                        token,
                    });
                }
            }
            Some(_) => self.done(which.0, which.1, Ok(())),
            None => self.done(which.0, which.1, Err(gone())),
        }
    }

    fn ask_twin(&mut self, device: &str, which: Which, message: Message) -> Result<(), crate::wire::Malformed> {
        let correlation = message.properties.correlation_id.clone();
        let Some(known) = self.devices.get_mut(device) else {
            self.done(which.0, which.1, Err(gone()));
            return Ok(());
        };
        let rid = known.last_token + 1;
        let filter = words::DESIRED.to_owned();
        match words::twin(message, rid)? {
            TwinAsk::Publish(topic, body) => {
                known.twin_asks.insert(rid, correlation);
                self.publish_all(device, which, vec![(topic, body)]);
            }
            TwinAsk::Subscribe => {
                let waiting = Waiting::Notifications(which, correlation);
                known.ask(waiting, |token| Ask::Subscribe { filter, token });
            }
            TwinAsk::Unsubscribe => {
                let waiting = Waiting::Notifications(which, correlation);
                known.ask(waiting, |token| Ask::Unsubscribe { filter, token });
            }
        }
        Ok(())
    }

    /// What the gateway says.
    pub fn device_told(&mut self, (device, incarnation, told): FromDevice) {
        let Some(known) = self
            .devices
            .get_mut(&device)
            .filter(|known| known.incarnation == incarnation)
        else {
            return;
        };
        match told {
            Told::Open => {
                known.is_open = true;
                self.answer_questions(&device, 200, "OK");
            }
            Told::Done { token, result } => {
                if let Some(waiting) = known.waiting.remove(&token) {
                    self.gateway_answered(device, waiting, result);
                }
            }
            Told::Arrived { topic, body, packet } => self.arrived(&device, (&topic, body), packet),
            Told::Gone(why, refusal) => self.device_gone(&device, &why, refusal),
        }
    }

    fn answer_questions(&mut self, device: &str, code: i32, why: &str) {
        let known = self.devices.get_mut(device);
        let questions = known
            .map(|known| std::mem::take(&mut known.questions))
            .unwrap_or_default();
        for (channel, question) in questions {
            let reply_to = question.properties.reply_to.clone();
            let answer = status(&question, code, why, Value::Null);
            self.answer(channel, (Desk::Cbs, reply_to.as_deref()), answer);
        }
    }

    fn gateway_answered(&mut self, device: String, waiting: Waiting, result: Result<(), String>) {
        match waiting {
            Waiting::Nothing => {}
            Waiting::Done((at, which), batch) => {
                let mut batch = batch.borrow_mut();
                batch.left = batch.left.saturating_sub(1);
                if result.is_err() {
                    batch.result = result;
                }
                if batch.left == 0 {
                    let result = std::mem::replace(&mut batch.result, Ok(()));
                    self.done(at, which, result.map_err(refused));
                }
            }
            Waiting::Attach(channel, attach, part) => {
                let found = result.map(|()| Use::Device(device, part));
                self.found(channel, &attach, found.map_err(refused));
            }
            Waiting::Notifications((at, which), correlation) => {
                self.done(at, which, Ok(()));
                let code = if result.is_ok() { 200 } else { 500 };
                let answer = words::twin_answer(correlation, code, None, Vec::new());
                self.put_on_link(&device, Part::Twin, answer, None);
            }
        }
    }

    /// Puts a message on the link by which the device hears of this; `false`: there is none.
    fn put_on_link(&mut self, device: &str, part: Part, message: Message, token: Option<u64>) -> bool {
        let is_meant = |what: &Use| matches!(what, Use::Device(of, is) if of == device && *is == part);
        let found = self
            .links()
            .find(|(_, link)| link.receives && is_meant(&link.what))
            .map(|(at, _)| at);
        let Some(at) = found else { return false };
        self.send(at, message, token);
        true
    }

    fn arrived(&mut self, device: &str, (topic, body): (&str, Vec<u8>), packet: u16) {
        let answer_body = body.clone();
        let down = words::down(topic, body);
        if let Some(Down::Message(message)) = down {
            let is_sent = self.put_on_link(device, Part::Messages, message.clone(), Some(packet.into()));
            // Without a link it stays in the device's queue.
            if let Some(known) = self.devices.get_mut(device).filter(|_| is_sent) {
                known.held.insert(packet, (message, 1));
            }
            return;
        }
        self.acknowledge(device, packet, true);
        match down {
            Some(Down::TwinAnswer { rid, status, version }) => {
                let known = self.devices.get_mut(device);
                if let Some(correlation) = known.and_then(|known| known.twin_asks.remove(&rid)) {
                    let answer = words::twin_answer(correlation, status, version, answer_body);
                    self.put_on_link(device, Part::Twin, answer, None);
                }
            }
            Some(Down::Desired(patch)) => drop(self.put_on_link(device, Part::Twin, patch, None)),
            Some(Down::Method(call)) => drop(self.put_on_link(device, Part::Methods, call, None)),
            Some(Down::Message(_)) | None => {}
        }
    }

    fn acknowledge(&mut self, device: &str, packet: u16, accepted: bool) {
        if let Some(known) = self.devices.get_mut(device).filter(|_| packet != 0) {
            let _ = known.asks.send(Ask::Acknowledge { packet, accepted });
        }
    }

    /// What the client did with a message of the device's queue.
    pub fn message_answered(&mut self, device: &str, at: At, token: u64, state: &Value) {
        let Ok(packet) = u16::try_from(token) else { return };
        let Some((message, attempts)) = self
            .devices
            .get_mut(device)
            .and_then(|known| known.held.remove(&packet))
        else {
            return;
        };
        let code = match state {
            Value::Described(code, _) => code.as_u64(),
            _ => Some(ACCEPTED),
        };
        match code {
            Some(RELEASED | MODIFIED) if attempts < ATTEMPTS_MAX => {
                self.send(at, message.clone(), Some(token));
                if let Some(known) = self.devices.get_mut(device) {
                    known.held.insert(packet, (message, attempts + 1));
                }
            }
            code => self.acknowledge(device, packet, code == Some(ACCEPTED)),
        }
    }

    fn device_gone(&mut self, device: &str, why: &str, refusal: Option<ConnectAckReason>) {
        let was_open = self.devices.get(device).is_some_and(|known| known.is_open);
        let retryable = refusal.and_then(retryable);
        if !was_open && retryable.is_none() {
            self.note_refusal();
        }
        self.answer_questions(device, retryable.map_or(401, |(status, _)| status), why);
        let Some(known) = self.devices.remove(device) else {
            return;
        };
        for waiting in known.waiting.into_values() {
            match waiting {
                Waiting::Attach(channel, attach, _) => {
                    let error = retryable.map_or_else(gone, |(_, condition)| Error::new(condition, why));
                    self.found(channel, &attach, Err(error));
                }
                // Its link ends below.
                Waiting::Nothing | Waiting::Done(..) | Waiting::Notifications(..) => {}
            }
        }
        let is_own = |what: &Use| matches!(what, Use::Device(of, _) if of == device);
        let own = self.links().filter(|(_, link)| is_own(&link.what));
        let own: Vec<At> = own.map(|(at, _)| at).collect();
        let condition = if was_open {
            "amqp:connection:forced"
        } else {
            retryable.map_or("amqp:unauthorized-access", |(_, condition)| condition)
        };
        for at in own {
            self.end_link(at, Error::new(condition, why));
        }
        // It was the only one: clients connect anew, here or at another node.
        if was_open && self.devices.is_empty() && self.grants.is_empty() {
            self.close(Error::new("amqp:connection:forced", why));
        }
    }
}
