//! Decisions for cloud-to-device messages. Each message is queued once, delivered in order to the device's current
//! connection, and ends with an acknowledgement or as a dead letter.

use std::collections::VecDeque;

use super::DecisionContext;
use crate::device::messages::{check_ttl, REMINDER_AFTER_MS, REMINDER_DOUBLINGS_MAX};
use crate::device::{
    check_message, CloudToDeviceMessage, DeliveryOutcome, DeviceSession, Event, MessageQueueState, MessageQueued,
    QueuedMessage, Refusal, Settlement, PACKET_IDS, PUSHED_MAX,
};
use crate::time::Timestamp;
use crate::wire::topic;

impl DecisionContext<'_> {
    pub(super) fn enqueue_message(
        &self,
        message: &CloudToDeviceMessage,
        ttl_secs: Option<u32>,
    ) -> Result<Vec<Event>, Refusal> {
        self.enabled()?;
        check_message(message, ttl_secs, self.policy)?;
        let (messages, digest) = (self.state.messages(), message.digest());
        match messages.known_digest(&message.id) {
            Some(known) if known == digest => return Ok(Vec::new()),
            Some(_) => return Err(Refusal::MessageIdTaken),
            None if messages.contains_id(&message.id) => return Err(Refusal::MessageIdTaken),
            None => {}
        }
        let typed = self.typed_command(message)?;
        let message = typed.as_ref().unwrap_or(message);
        let mut draft = self.draft();
        draft.expire();
        draft.check_capacity()?;
        Ok(self.append_message(draft, (message, digest), self.expiry(ttl_secs)))
    }

    /// On an edge, queues a message that has passed the upstream limits.
    pub(super) fn enqueue_admitted(&self, message: &CloudToDeviceMessage, expires_at: Timestamp) -> Vec<Event> {
        let mut draft = self.draft();
        draft.expire();
        self.append_message(draft, (message, message.digest()), expires_at)
    }

    /// Has no effect if the message is no longer queued.
    pub(super) fn end_message(&self, number: u64, outcome: DeliveryOutcome) -> Vec<Event> {
        let mut draft = self.draft();
        if self.state.messages().queued(number).is_some() {
            draft.end(number, outcome);
        }
        draft.events
    }

    fn append_message(
        &self,
        mut draft: MessageEventDraft<'_>,
        (message, digest): (&CloudToDeviceMessage, u64),
        expires_at: Timestamp,
    ) -> Vec<Event> {
        let number = draft.next_version();
        draft.events.push(Event::MessageQueued(Box::new(MessageQueued {
            number,
            expires_at,
            ids_max: u16::try_from(self.policy.message_ids_max).unwrap_or(u16::MAX),
            digest,
            message: message.clone(),
        })));
        if let Some(session) = self.push_target(&message.id) {
            let packet_id = draft.packet_id();
            draft.events.push(Event::MessageSent {
                number,
                generation: session.generation,
                packet_id,
                resent: false,
            });
        }
        draft.events
    }

    fn expiry(&self, ttl_secs: Option<u32>) -> Timestamp {
        let secs = ttl_secs.unwrap_or(self.policy.message_ttl_secs.min(self.policy.message_ttl_secs_max));
        self.now.plus_millis(u64::from(secs) * 1000)
    }

    /// The session that a new message can be pushed to immediately: it is subscribed and has been sent all earlier
    /// messages.
    fn push_target(&self, id: &str) -> Option<&DeviceSession> {
        let session = self.session()?;
        // A gateway device pulls the messages of its children.
        if !session.connected || session.via.is_some() {
            return None;
        }
        let waiting = self.unexpired();
        let sent = waiting.clone().filter(|queued| queued.generation == session.generation);
        let all_sent = sent.clone().count() == waiting.count();
        (all_sent && sent.count() < PUSHED_MAX && self.is_subscribed(session, id)).then_some(session)
    }

    fn unexpired(&self) -> impl Iterator<Item = &QueuedMessage> + Clone {
        let queue = self.state.messages().queue.iter();
        queue.filter(|queued| !self.has_elapsed(queued.enqueued_at, queued.expires_at))
    }

    fn is_subscribed(&self, session: &DeviceSession, id: &str) -> bool {
        if self.state.is_translated(session) {
            return session.via.is_some() || !session.subscriptions.is_empty();
        }
        let topics = topic::message_in_all_dialects(&self.key.device, id);
        let mut filters = session.subscriptions.iter().map(|s| &s.filter);
        filters.any(|filter| topics.iter().any(|topic| topic::filter_matches(filter, topic)))
    }

    /// Assigns messages to the connection. A message assigned to a new connection counts one more delivery. One that
    /// was already assigned to this connection but is not in `held` was lost in transit and is returned again.
    pub(super) fn take_messages(&self, generation: u64, held: &[u64], count_max: usize) -> Result<Vec<Event>, Refusal> {
        self.enabled()?;
        let live = self.session();
        let own = |s: &&DeviceSession| s.generation == generation && (s.connected || s.lost);
        let Some(session) = live.filter(own) else {
            return Err(Refusal::StaleSession {
                given: generation,
                live: live.map(|session| session.generation),
            });
        };
        let mut draft = self.draft();
        draft.expire();
        if !session.connected {
            draft.events.push(Event::SessionResumed {
                generation,
                gateway: session.gateway,
            });
        }
        let mut capacity = count_max;
        for queued in self.unexpired() {
            if capacity == 0 {
                break;
            }
            if held.contains(&queued.number) || !self.is_subscribed(session, &queued.id) {
                continue;
            }
            if queued.generation == generation {
                capacity -= 1;
            } else if queued.deliveries >= self.policy.message_deliveries_max {
                draft.end(queued.number, DeliveryOutcome::MaxDeliveries);
            } else {
                capacity -= 1;
                draft.send(queued, session);
            }
        }
        Ok(draft.events)
    }

    /// An acknowledgement from an earlier connection also counts, because the device has the message.
    pub(super) fn settle_messages(&self, generation: u64, settled: &[Settlement]) -> Vec<Event> {
        let mut draft = self.draft();
        for (index, settlement) in settled.iter().enumerate() {
            let is_duplicate = settled[..index].iter().any(|s| s.number == settlement.number);
            let Some(queued) = self
                .state
                .messages()
                .queued(settlement.number)
                .filter(|_| !is_duplicate)
            else {
                continue;
            };
            if generation == 0 || generation > queued.generation {
                continue;
            }
            if settlement.accepted {
                draft.end(queued.number, DeliveryOutcome::Completed);
            } else if generation == queued.generation {
                draft.end(queued.number, DeliveryOutcome::Rejected);
            }
        }
        draft.events
    }

    pub(super) fn purge_messages(&self, id: Option<&str>) -> Result<Vec<Event>, Refusal> {
        self.registered()?;
        let mut draft = self.draft();
        let queue = &self.state.messages().queue;
        for queued in queue.iter().filter(|queued| id.is_none_or(|id| *id == *queued.id)) {
            draft.end(queued.number, DeliveryOutcome::Purged);
        }
        match (id, draft.events.is_empty()) {
            (Some(_), true) => Err(Refusal::MessageNotFound),
            _ => Ok(draft.events),
        }
    }

    /// Idempotent: a retry finds the message in the queue and changes nothing.
    pub(super) fn replay_message(&self, id: &str, ttl_secs: Option<u32>) -> Result<Vec<Event>, Refusal> {
        self.enabled()?;
        check_ttl(ttl_secs, self.policy)?;
        let messages = self.state.messages();
        let Some(dead_letter) = messages.dead.iter().find(|dead_letter| *dead_letter.id == *id) else {
            let queued = messages.queue.iter().any(|queued| *queued.id == *id);
            return if queued {
                Ok(Vec::new())
            } else {
                Err(Refusal::MessageNotFound)
            };
        };
        // Leave expiry to the due index here, because a new dead letter could evict the one being replayed.
        let mut draft = self.draft();
        draft.check_capacity()?;
        let new_number = draft.next_version();
        draft.events.push(Event::DeadLetterReplayed {
            number: dead_letter.number,
            new_number,
            expires_at: self.expiry(ttl_secs),
        });
        Ok(draft.events)
    }

    pub(super) fn drop_dead_letters(&self, id: Option<&str>) -> Result<Vec<Event>, Refusal> {
        self.registered()?;
        let dead = self.state.messages().dead.iter();
        let dropped = dead.filter(|dead_letter| id.is_none_or(|id| *id == *dead_letter.id));
        let events: Vec<Event> = dropped
            .map(|dead_letter| Event::DeadLetterDropped {
                number: dead_letter.number,
            })
            .collect();
        match (id, events.is_empty()) {
            (Some(_), true) => Err(Refusal::MessageNotFound),
            _ => Ok(events),
        }
    }

    pub(super) fn maintain_messages(&self) -> Vec<Event> {
        let mut draft = self.draft();
        draft.expire();
        let messages = self.state.messages();
        let overdue = messages.reminder_at.is_some_and(|at| at <= self.now);
        if overdue && self.unexpired().next().is_some() {
            let connected = self.session().is_some_and(|session| session.connected);
            let pause = REMINDER_AFTER_MS << messages.reminders.min(REMINDER_DOUBLINGS_MAX);
            draft.events.push(Event::DeliveryReminded {
                next: connected.then(|| self.now.plus_millis(pause)),
            });
        }
        draft.events
    }

    fn draft(&self) -> MessageEventDraft<'_> {
        let messages = self.state.messages();
        MessageEventDraft {
            context: self,
            messages,
            dead: messages.dead.iter().map(|dead_letter| dead_letter.number).collect(),
            ended: 0,
            last_feedback: messages.last_feedback,
            trimmed_feedback: messages.trimmed_feedback,
            last_packet_id: messages.last_packet_id,
            events: Vec::new(),
        }
    }
}

/// Accumulates the events of one command, tracking the state that earlier events produce.
struct MessageEventDraft<'a> {
    context: &'a DecisionContext<'a>,
    messages: &'a MessageQueueState,
    /// Numbers of the dead letters.
    dead: VecDeque<u64>,
    /// Number of messages that have left the queue.
    ended: usize,
    last_feedback: u64,
    trimmed_feedback: u64,
    last_packet_id: u16,
    events: Vec<Event>,
}

impl MessageEventDraft<'_> {
    /// The device's version after the next event.
    fn next_version(&self) -> u64 {
        let before = self.context.state.version.saturating_add(self.events.len() as u64);
        before.saturating_add(1)
    }

    fn check_capacity(&self) -> Result<(), Refusal> {
        let max = self.context.policy.message_queue_max;
        if self.messages.queue.len() - self.ended < max {
            return Ok(());
        }
        Err(Refusal::MessageQueueFull { max: max as u64 })
    }

    fn expire(&mut self) {
        let context = self.context;
        let is_expired = |queued: &&QueuedMessage| context.has_elapsed(queued.enqueued_at, queued.expires_at);
        for queued in self.messages.queue.iter().filter(is_expired) {
            self.end(queued.number, DeliveryOutcome::Expired);
        }
    }

    fn end(&mut self, number: u64, outcome: DeliveryOutcome) {
        let policy = self.context.policy;
        let is_dead_lettered = outcome.is_dead_lettered() && policy.dead_letters_max > 0;
        let dead_max = if policy.retention.may_delete() {
            policy.dead_letters_max
        } else {
            crate::retention::DEAD_LETTERS_MAX
        };
        while is_dead_lettered && self.dead.len() >= dead_max {
            let Some(number) = self.dead.pop_front() else { break };
            self.events.push(Event::DeadLetterDropped { number });
        }
        if is_dead_lettered {
            self.dead.push_back(number);
        }
        self.ended += 1;
        self.last_feedback = self.last_feedback.saturating_add(1);
        self.events.push(Event::MessageEnded {
            number,
            outcome,
            feedback_seq: self.last_feedback,
            is_dead_lettered,
        });
        self.trim_feedback();
    }

    /// Trims in batches of one eighth of the limit, so that not every message causes a second event.
    fn trim_feedback(&mut self) {
        let max = self.context.policy.feedback_max.max(1);
        let count = self.last_feedback.saturating_sub(self.trimmed_feedback);
        if count > max.saturating_add(max / 8) && self.context.policy.retention.may_delete() {
            self.trimmed_feedback = self.last_feedback - max;
            self.events.push(Event::FeedbackTrimmed {
                before_seq: self.trimmed_feedback + 1,
            });
        }
    }

    /// A message resent within the same session keeps its packet ID, as MQTT requires.
    fn send(&mut self, queued: &QueuedMessage, session: &DeviceSession) {
        let resent = queued.generation >= session.first_generation && queued.generation > 0;
        let packet_id = if resent { queued.packet_id } else { self.packet_id() };
        self.events.push(Event::MessageSent {
            number: queued.number,
            generation: session.generation,
            packet_id,
            resent,
        });
    }

    /// Allocates a packet ID that no queued message uses.
    fn packet_id(&mut self) -> u16 {
        loop {
            self.last_packet_id = match self.last_packet_id.checked_add(1) {
                Some(next) if PACKET_IDS.contains(&next) => next,
                _ => *PACKET_IDS.start(),
            };
            let id = self.last_packet_id;
            if !self.messages.queue.iter().any(|queued| queued.packet_id == id) {
                return id;
            }
        }
    }
}
