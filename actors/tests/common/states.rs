//! Proptest strategies for device states.

use super::*;

/// An arbitrary state, usually one that no sequence of events can produce.
pub fn arbitrary_state() -> impl Strategy<Value = DeviceState> {
    let registration =
        (status(), number(), gateway_device(), credentials()).prop_map(|(status, etag, gateway, credentials)| {
            DeviceRegistration {
                status,
                etag,
                created_at: Timestamp(0),
                updated_at: Timestamp(0),
                automatic: false,
                gateway,
                credentials,
                enrolled: None,
                assignment: None,
            }
        });
    let head =
        (number(), number(), option::of(timestamp())).prop_map(|(last_seq, first_seq, oldest_at)| TelemetryHead {
            last_seq,
            first_seq,
            oldest_at,
            last_at: oldest_at,
        });
    (
        number(),
        option::weighted(0.8, registration),
        number(),
        option::weighted(0.8, session()),
        head,
        twin(),
        option::of(queue()),
    )
        .prop_map(
            |(version, registration, last_generation, session, telemetry, twin, messages)| DeviceState {
                messages: messages.map(Box::new),
                version,
                registration,
                last_generation,
                session: session.map(Box::new),
                telemetry,
                twin,
                ..DeviceState::default()
            },
        )
}

fn twin() -> impl Strategy<Value = DeviceTwin> {
    (number(), vec((section(), number(), option::of(json())), 0..3)).prop_map(|(version, sections)| {
        let mut twin = DeviceTwin::default();
        twin.version = version;
        for (section, version, json) in sections {
            let stored = twin.section_mut(section);
            stored.version = version;
            stored.json = json.map(Into::into);
        }
        twin
    })
}

fn session() -> impl Strategy<Value = DeviceSession> {
    let ids = (number(), gateway(), any::<bool>(), any::<bool>(), short(), number());
    let rest = (
        vec((number(), refusal()), 0..3),
        subscriptions(),
        option::of(will()),
        option::of(timestamp()),
        option::of(timestamp()),
        gateway_device(),
    );
    (ids, rest).prop_map(|(ids, (refused, subscriptions, will, will_due, expires_at, via))| {
        let (generation, gateway, connected, lost, expiry_secs, last_ordinal) = ids;
        DeviceSession {
            generation,
            gateway,
            connected,
            lost,
            since: Timestamp(0),
            expiry_secs,
            keep_alive_secs: 0,
            protocol: 5,
            last_ordinal,
            refused,
            subscriptions,
            will: will.map(Box::new),
            will_due,
            expires_at,
            via,
            first_generation: generation.saturating_sub(last_ordinal),
            proven: VerifiedCredential::Nothing,
            connect_id: last_ordinal,
            unreleased: None,
        }
    })
}

fn queue() -> impl Strategy<Value = MessageQueueState> {
    let queued = (
        number(),
        "[a-e]",
        number(),
        timestamp(),
        0..4u16,
        number(),
        any::<u16>(),
    )
        .prop_map(
            |(number, id, row, expires_at, deliveries, generation, packet_id)| QueuedMessage {
                number,
                row,
                id: id.into(),
                bytes: 1,
                enqueued_at: Timestamp(0),
                expires_at,
                deliveries,
                generation,
                packet_id,
                resent: false,
            },
        );
    let dead = (number(), "[a-e]", outcome()).prop_map(|(number, id, reason)| DeadLetterEntry {
        number,
        row: number,
        id: id.into(),
        bytes: 1,
        enqueued_at: Timestamp(0),
        died_at: Timestamp(1),
        deliveries: 0,
        reason,
    });
    (
        vec(queued, 0..4),
        vec(dead, 0..4),
        number(),
        number(),
        any::<u16>(),
        any::<u8>(),
        option::of(timestamp()),
    )
        .prop_map(
            |(queue, dead, last_feedback, trimmed_feedback, last_packet_id, nudges, nudge_at)| {
                let mut messages = MessageQueueState::default();
                messages.queue = queue;
                messages.dead = dead;
                messages.last_feedback = last_feedback;
                messages.trimmed_feedback = trimmed_feedback;
                messages.last_packet_id = last_packet_id;
                messages.reminders = nudges;
                messages.reminder_at = nudge_at;
                messages
            },
        )
}
