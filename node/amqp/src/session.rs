//! AMQP sessions and links: windows, credit, and splitting messages into frames. Performs no I/O and is independent of
//! a link's purpose.

use std::collections::{BTreeMap, VecDeque};

use super::wire::frame::{AmqpFrame, AmqpFrameType};
use super::wire::performative::{described, Error, ACCEPTED};
use super::wire::{AmqpValue, Attach, BeginFrame, Disposition, FlowFrame, MalformedAmqp, Performative, Transfer};

/// Maximum links per session.
pub const LINKS_MAX: usize = 256;
/// Incoming window: transfer frames that a client may send before the next flow frame.
const WINDOW: u32 = 2048;
/// Link credit: messages that a client may have in flight on one link.
const CREDIT: u32 = 100;
/// Maximum size of an inbound message: the largest device payload plus its metadata.
pub const MESSAGE_BYTES_MAX: usize = 512 << 10;
/// Overhead of a transfer frame, in bytes.
const TRANSFER_BYTES: usize = 64;

/// One session of a client. `T` is the purpose of a link.
pub struct AmqpSession<T> {
    pub channel: u16,
    /// ID of the client's next transfer.
    next_incoming: u32,
    /// Number of transfers that the client may still send.
    window: u32,
    next_outgoing: u32,
    /// Number of transfers that the client still accepts.
    remote_window: u32,
    /// The largest window that the client has advertised.
    remote_window_max: u32,
    next_delivery: u32,
    pub links: BTreeMap<u32, AmqpLink<T>>,
    /// Link handle and token of each delivery that the client has not settled.
    unsettled: BTreeMap<u32, (u32, u64)>,
}

pub struct AmqpLink<T> {
    pub purpose: T,
    /// The address as the client sent it.
    pub address: String,
    /// Whether the client is the receiver.
    pub receives: bool,
    /// Messages sent so far.
    delivery_count: u32,
    /// Number of messages that the receiver still accepts.
    credit: u32,
    drains: bool,
    ready: VecDeque<OutgoingDelivery>,
    /// A partly received message.
    partial: Option<PartialTransfer>,
    /// Sizes of received messages that are not settled yet, by delivery ID.
    unsettled_inbound: BTreeMap<u32, usize>,
}

/// A message queued for the client.
pub struct OutgoingDelivery {
    pub message: Vec<u8>,
    /// Token under which the client's disposition is reported. `None` sends the message pre-settled.
    pub token: Option<u64>,
}

struct PartialTransfer {
    delivery: u32,
    format: u32,
    settled: bool,
    bytes: Vec<u8>,
}

/// A complete message from the client.
#[derive(Debug, PartialEq, Eq)]
pub struct IncomingDelivery {
    pub handle: u32,
    pub id: u32,
    /// Pre-settled: the client expects no disposition.
    pub settled: bool,
    pub format: u32,
    pub bytes: Vec<u8>,
}

impl<T> AmqpLink<T> {
    /// If the client is the sender, the delivery count starts at the value in its attach frame.
    pub fn new(attach: &Attach, purpose: T) -> Self {
        Self {
            purpose,
            address: attach.address().to_owned(),
            receives: attach.receives,
            delivery_count: attach.delivery_count.unwrap_or(0),
            credit: 0,
            drains: false,
            ready: VecDeque::new(),
            partial: None,
            unsettled_inbound: BTreeMap::new(),
        }
    }

    /// Credit that queued messages have not used.
    pub fn available_credit(&self) -> usize {
        (self.credit as usize).saturating_sub(self.ready.len())
    }

    pub fn send(&mut self, outgoing: OutgoingDelivery) {
        self.ready.push_back(outgoing);
    }
}

impl<T> AmqpSession<T> {
    pub fn new(channel: u16, begin: &BeginFrame) -> Self {
        Self {
            channel,
            next_incoming: begin.next_outgoing,
            window: WINDOW,
            next_outgoing: 0,
            remote_window: begin.incoming_window,
            remote_window_max: begin.incoming_window,
            next_delivery: 0,
            links: BTreeMap::new(),
            unsettled: BTreeMap::new(),
        }
    }

    pub fn put(&self, out: &mut Vec<u8>, performative: Performative) {
        AmqpFrame::put(out, AmqpFrameType::Amqp, self.channel, |out| performative.write(out));
    }

    pub fn send_begin(&self, out: &mut Vec<u8>) {
        let begin = BeginFrame {
            remote_channel: Some(self.channel),
            next_outgoing: self.next_outgoing,
            incoming_window: self.window,
            outgoing_window: WINDOW,
            handle_max: Some(LINKS_MAX as u32 - 1),
        };
        self.put(out, Performative::Begin(begin));
    }

    fn flow(&self) -> FlowFrame {
        FlowFrame {
            next_incoming: Some(self.next_incoming),
            incoming_window: self.window,
            next_outgoing: self.next_outgoing,
            outgoing_window: WINDOW,
            ..FlowFrame::default()
        }
    }

    /// Sends the link's flow state. `drain` reports that its credit was drained.
    fn put_flow(&self, out: &mut Vec<u8>, handle: u32, drain: bool) {
        let link = self.links.get(&handle);
        let flow = FlowFrame {
            handle: Some(handle),
            delivery_count: link.map(|link| link.delivery_count),
            credit: link.map(|link| link.credit),
            drain,
            ..self.flow()
        };
        self.put(out, Performative::Flow(flow));
    }

    /// Adds the link and responds to the client's attach. A sender gets credit immediately.
    pub fn accept_attach(&mut self, out: &mut Vec<u8>, attach: &Attach, purpose: T) {
        let response = Attach {
            name: attach.name.clone(),
            handle: attach.handle,
            receives: !attach.receives,
            sender_settles: attach.sender_settles,
            receiver_settles: attach.receiver_settles,
            source: attach.source.clone(),
            target: attach.target.clone(),
            delivery_count: attach.receives.then_some(0),
            message_bytes_max: (!attach.receives).then_some(MESSAGE_BYTES_MAX as u64),
            ..Attach::default()
        };
        self.put(out, Performative::Attach(Box::new(response)));
        let mut link = AmqpLink::new(attach, purpose);
        if attach.receives {
            link.delivery_count = 0;
        }
        self.links.insert(attach.handle, link);
        self.replenish_credit(out, attach.handle);
    }

    /// Rejects an attach as AMQP specifies: attaches with a null terminus, then detaches.
    pub fn reject_attach(&self, out: &mut Vec<u8>, attach: &Attach, error: Error) {
        let response = Attach {
            name: attach.name.clone(),
            handle: attach.handle,
            receives: !attach.receives,
            source: if attach.receives {
                AmqpValue::Null
            } else {
                attach.source.clone()
            },
            target: if attach.receives {
                attach.target.clone()
            } else {
                AmqpValue::Null
            },
            delivery_count: attach.receives.then_some(0),
            ..Attach::default()
        };
        self.put(out, Performative::Attach(Box::new(response)));
        self.detach(out, attach.handle, Some(error));
    }

    fn detach(&self, out: &mut Vec<u8>, handle: u32, error: Option<Error>) {
        let detach = Performative::Detach {
            handle,
            closed: true,
            error,
        };
        self.put(out, detach);
    }

    /// Removes and detaches a link, with an optional error.
    pub fn end_link(&mut self, out: &mut Vec<u8>, handle: u32, error: Option<Error>) -> Option<AmqpLink<T>> {
        let link = self.links.remove(&handle)?;
        self.unsettled.retain(|_, (of, _)| *of != handle);
        self.detach(out, handle, error);
        Some(link)
    }

    /// Replenishes a sending client's credit once at least half of it can be restored.
    fn replenish_credit(&mut self, out: &mut Vec<u8>, handle: u32) {
        let Some(link) = self.links.get_mut(&handle).filter(|link| !link.receives) else {
            return;
        };
        let waiting = u32::try_from(link.unsettled_inbound.len()).unwrap_or(u32::MAX);
        let target = CREDIT.saturating_sub(waiting);
        if target < link.credit + CREDIT / 2 {
            return;
        }
        link.credit = target;
        self.put_flow(out, handle, false);
    }

    /// Applies the window and credit of a flow frame.
    pub fn on_flow(&mut self, out: &mut Vec<u8>, flow: &FlowFrame) {
        // The field is absent if the client has not received our begin frame yet.
        let next = flow.next_incoming.unwrap_or(0);
        let seen = self.next_outgoing.wrapping_sub(next);
        self.remote_window = flow.incoming_window.saturating_sub(seen);
        self.remote_window_max = self.remote_window_max.max(self.remote_window);
        let Some(handle) = flow.handle else {
            if flow.echo {
                self.put(out, Performative::Flow(self.flow()));
            }
            return;
        };
        let Some(link) = self.links.get_mut(&handle) else {
            return;
        };
        if link.receives {
            let counted = flow.delivery_count.unwrap_or(0);
            let limit = counted.wrapping_add(flow.credit.unwrap_or(0));
            // Serial number arithmetic: a difference above half the range is negative.
            let credit = limit.wrapping_sub(link.delivery_count);
            link.credit = if credit > u32::MAX / 2 { 0 } else { credit };
            link.drains = flow.drain;
        }
        if flow.echo && !flow.drain {
            self.put_flow(out, handle, false);
        }
    }

    /// Sends queued messages as far as window and credit allow. `frame_bytes` is the maximum frame size.
    pub fn pump(&mut self, out: &mut Vec<u8>, frame_bytes: usize) {
        let part = frame_bytes.saturating_sub(TRANSFER_BYTES).max(64);
        let handles: Vec<u32> = self.links.keys().copied().collect();
        for handle in handles {
            while self.send_one(out, handle, part) {}
            self.drain(out, handle);
        }
    }

    fn send_one(&mut self, out: &mut Vec<u8>, handle: u32, part: usize) -> bool {
        let Some(link) = self.links.get_mut(&handle).filter(|link| link.receives) else {
            return false;
        };
        let Some(next) = link.ready.front().filter(|_| link.credit > 0) else {
            return false;
        };
        let frames = next.message.len().div_ceil(part).max(1);
        // A message that needs more than the client's entire window is sent anyway.
        let fits = frames <= self.remote_window as usize || self.remote_window == self.remote_window_max;
        if self.remote_window == 0 || !fits {
            return false;
        }
        let Some(OutgoingDelivery { message, token }) = link.ready.pop_front() else {
            return false;
        };
        (link.credit, link.delivery_count) = (link.credit - 1, link.delivery_count.wrapping_add(1));
        let delivery = self.next_delivery;
        self.next_delivery = delivery.wrapping_add(1);
        if let Some(token) = token {
            self.unsettled.insert(delivery, (handle, token));
        }
        for (number, bytes) in message.chunks(part).enumerate() {
            let transfer = Transfer {
                handle,
                delivery: (number == 0).then_some(delivery),
                tag: delivery.to_be_bytes().to_vec(),
                format: 0,
                settled: token.is_none(),
                more: number + 1 < frames,
                aborted: false,
            };
            AmqpFrame::put(out, AmqpFrameType::Amqp, self.channel, |out| {
                Performative::Transfer(transfer).write(out);
                out.extend_from_slice(bytes);
            });
        }
        let frames = u32::try_from(frames).unwrap_or(u32::MAX);
        self.next_outgoing = self.next_outgoing.wrapping_add(frames);
        self.remote_window = self.remote_window.saturating_sub(frames);
        true
    }

    /// Returns unused credit if the client requested a drain and nothing is queued.
    fn drain(&mut self, out: &mut Vec<u8>, handle: u32) {
        let Some(link) = self
            .links
            .get_mut(&handle)
            .filter(|link| link.drains && link.ready.is_empty())
        else {
            return;
        };
        link.delivery_count = link.delivery_count.wrapping_add(link.credit);
        (link.credit, link.drains) = (0, false);
        self.put_flow(out, handle, true);
    }

    /// Handles a transfer frame. Returns the message once it is complete.
    pub fn on_transfer(
        &mut self,
        out: &mut Vec<u8>,
        transfer: Transfer,
        part: &[u8],
    ) -> Result<Option<IncomingDelivery>, MalformedAmqp> {
        self.next_incoming = self.next_incoming.wrapping_add(1);
        self.window = self
            .window
            .checked_sub(1)
            .ok_or(MalformedAmqp("transfer exceeds the session window"))?;
        if self.window < WINDOW / 2 {
            self.window = WINDOW;
            self.put(out, Performative::Flow(self.flow()));
        }
        let handle = transfer.handle;
        // The link was detached here, and the client has not received the detach yet.
        let Some(link) = self.links.get_mut(&handle).filter(|link| !link.receives) else {
            return Ok(None);
        };
        let existing = link.partial.take();
        let mut partial = match (existing, transfer.delivery) {
            (Some(partial), _) => partial,
            (None, Some(delivery)) => PartialTransfer {
                delivery,
                format: transfer.format,
                settled: false,
                bytes: Vec::new(),
            },
            (None, None) => return Err(MalformedAmqp("transfer without a delivery ID")),
        };
        if transfer.aborted {
            return Ok(None);
        }
        partial.settled |= transfer.settled;
        if partial.bytes.len() + part.len() > MESSAGE_BYTES_MAX {
            return Err(MalformedAmqp("message exceeds the link's maximum size"));
        }
        partial.bytes.extend_from_slice(part);
        if transfer.more {
            link.partial = Some(partial);
            return Ok(None);
        }
        link.credit = link
            .credit
            .checked_sub(1)
            .ok_or(MalformedAmqp("transfer exceeds the link credit"))?;
        link.delivery_count = link.delivery_count.wrapping_add(1);
        link.unsettled_inbound.insert(partial.delivery, partial.bytes.len());
        Ok(Some(IncomingDelivery {
            handle,
            id: partial.delivery,
            settled: partial.settled,
            format: partial.format,
            bytes: partial.bytes,
        }))
    }

    /// Bytes of messages that are incomplete or not settled yet.
    pub fn buffered_bytes(&self) -> usize {
        let of = |link: &AmqpLink<T>| {
            let partial = link.partial.as_ref().map_or(0, |partial| partial.bytes.len());
            partial + link.unsettled_inbound.values().sum::<usize>()
        };
        self.links.values().map(of).sum()
    }

    /// Settles a client's message with the outcome `state`, which is `None` if the message was pre-settled.
    pub fn settle(&mut self, out: &mut Vec<u8>, handle: u32, id: u32, state: Option<AmqpValue>) {
        let Some(link) = self.links.get_mut(&handle) else {
            return;
        };
        link.unsettled_inbound.remove(&id);
        if let Some(state) = state {
            let disposition = Disposition {
                by_receiver: true,
                first: id,
                last: None,
                settled: true,
                state,
            };
            self.put(out, Performative::Disposition(disposition));
        }
        self.replenish_credit(out, handle);
    }

    /// Handles a disposition frame. Returns the link handle and token of each delivery that it covers.
    pub fn on_disposition(&mut self, out: &mut Vec<u8>, disposition: &Disposition) -> Vec<(u32, u64)> {
        if !disposition.by_receiver {
            return Vec::new();
        }
        let (first, last) = (disposition.first, disposition.last.unwrap_or(disposition.first));
        if !disposition.settled && !disposition.state.is_null() {
            // The client waits for the sender to settle first.
            let response = Disposition {
                by_receiver: false,
                settled: true,
                ..disposition.clone()
            };
            self.put(out, Performative::Disposition(response));
        }
        let ids: Vec<u32> = if first <= last {
            self.unsettled.range(first..=last).map(|(id, _)| *id).collect()
        } else {
            Vec::new()
        };
        ids.iter().filter_map(|id| self.unsettled.remove(id)).collect()
    }
}

pub fn accepted() -> AmqpValue {
    described(ACCEPTED, Vec::new())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::AmqpReader;

    fn session() -> (AmqpSession<()>, Vec<u8>) {
        let begin = BeginFrame {
            incoming_window: 100,
            ..BeginFrame::default()
        };
        (AmqpSession::new(0, &begin), Vec::new())
    }

    fn attach(handle: u32, receives: bool) -> Attach {
        Attach {
            handle,
            receives,
            ..Attach::default()
        }
    }

    fn take_frames(out: &mut Vec<u8>) -> Vec<(Performative, Vec<u8>)> {
        std::iter::from_fn(|| {
            let frame = AmqpFrame::take(out, 1 << 20).unwrap()?;
            let mut reader = AmqpReader::new(&frame.body);
            let performative = Performative::read(&mut reader).unwrap();
            Some((performative, reader.rest().to_vec()))
        })
        .collect()
    }

    fn credit(session: &mut AmqpSession<()>, out: &mut Vec<u8>, credit: u32, drain: bool) {
        let flow = FlowFrame {
            next_incoming: Some(session.next_outgoing),
            incoming_window: 100,
            handle: Some(1),
            delivery_count: Some(session.links[&1].delivery_count),
            credit: Some(credit),
            drain,
            ..FlowFrame::default()
        };
        session.on_flow(out, &flow);
        session.pump(out, 264);
    }

    #[test]
    fn messages_wait_for_credit_and_are_split() {
        let (mut session, mut out) = session();
        session.accept_attach(&mut out, &attach(1, true), ());
        let message: Vec<u8> = (0..=255).cycle().take(500).collect();
        for token in [Some(7), None] {
            let message = message.clone();
            session
                .links
                .get_mut(&1)
                .unwrap()
                .send(OutgoingDelivery { message, token });
        }
        session.pump(&mut out, 264);
        assert_eq!(take_frames(&mut out).len(), 1, "only the attach");
        credit(&mut session, &mut out, 1, false);
        let parts = take_frames(&mut out);
        assert_eq!(parts.len(), 3);
        assert_eq!(
            parts.iter().flat_map(|(_, part)| part.clone()).collect::<Vec<_>>(),
            message
        );
        let Performative::Transfer(first) = &parts[0].0 else {
            panic!()
        };
        assert!(first.more && !first.settled);
        let disposition = Disposition {
            by_receiver: true,
            first: first.delivery.unwrap(),
            settled: true,
            ..Disposition::default()
        };
        assert_eq!(session.on_disposition(&mut out, &disposition), [(1, 7)]);
        assert_eq!(session.on_disposition(&mut out, &disposition), []);
        credit(&mut session, &mut out, 10, true);
        let drained = take_frames(&mut out);
        assert_eq!(
            drained.len(),
            4,
            "the second message, and the flow that returns the credit"
        );
        assert_eq!(session.links[&1].available_credit(), 0);
    }

    #[test]
    fn inbound_credit_and_size_are_enforced() {
        let (mut session, mut out) = session();
        session.accept_attach(&mut out, &attach(1, false), ());
        let transfer = |delivery, more| Transfer {
            handle: 1,
            delivery,
            more,
            ..Transfer::default()
        };
        assert_eq!(session.on_transfer(&mut out, transfer(Some(0), true), b"a"), Ok(None));
        let complete = session
            .on_transfer(&mut out, transfer(None, false), b"b")
            .unwrap()
            .unwrap();
        assert_eq!((complete.id, &complete.bytes[..]), (0, &b"ab"[..]));
        for id in 1..CREDIT {
            assert!(session.on_transfer(&mut out, transfer(Some(id), false), b"").is_ok());
        }
        assert!(session
            .on_transfer(&mut out, transfer(Some(CREDIT), false), b"")
            .is_err());
        out.clear();
        for id in 0..CREDIT {
            session.settle(&mut out, 1, id, Some(accepted()));
        }
        let flows = take_frames(&mut out)
            .into_iter()
            .filter(|(performative, _)| matches!(performative, Performative::Flow(_)));
        assert!(flows.count() >= 1, "credit is replenished");
        assert!(session
            .on_transfer(&mut out, transfer(Some(CREDIT), false), b"")
            .is_ok());
        let large = vec![0; MESSAGE_BYTES_MAX + 1];
        assert!(session
            .on_transfer(&mut out, transfer(Some(200), false), &large)
            .is_err());
    }
}
