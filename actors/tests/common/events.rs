//! Proptest strategies for device events.

use super::*;

pub fn event() -> impl Strategy<Value = Event> {
    let audited = (by(), json(), json()).prop_map(|(by, before, after)| {
        let keep = tight_policy().audit_retention();
        Event::Audited(Box::new(AuditedChange {
            by,
            before,
            after,
            keep,
        }))
    });
    prop_oneof![12 => core_event(), 3 => message_event(), 1 => audited]
}

fn core_event() -> impl Strategy<Value = Event> {
    let opened = (
        number(),
        gateway(),
        any::<bool>(),
        short(),
        option::of(will()),
        (gateway_device(), proven()),
    )
        .prop_map(|(generation, gateway, clean, expiry_secs, will, (via, proven))| {
            Event::SessionOpened(Box::new(SessionOpened {
                generation,
                gateway,
                clean,
                expiry_secs,
                keep_alive_secs: 1,
                protocol: 4,
                will,
                via,
                proven,
                connect_id: generation,
            }))
        });
    let changed = (section(), number(), number(), json()).prop_map(|(section, ordinal, section_version, json)| {
        Event::TwinSectionChanged(Box::new(TwinSectionChanged {
            section,
            ordinal,
            section_version,
            json,
        }))
    });
    prop_oneof![
        2 => (status(), any::<bool>()).prop_map(|(status, automatic)| Event::DeviceRegistered { status, automatic }),
        1 => status().prop_map(|status| Event::StatusChanged { status }),
        1 => Just(Event::DeviceDeleted),
        4 => opened,
        2 => (number(), cause()).prop_map(|(generation, cause)| Event::SessionClosed { generation, cause }),
        1 => (number(), gateway()).prop_map(|(generation, gateway)| Event::SessionResumed { generation, gateway }),
        1 => number().prop_map(|generation| Event::SessionExpired { generation }),
        2 => (number(), subscriptions())
            .prop_map(|(ordinal, subscriptions)| Event::Subscribed { ordinal, subscriptions }),
        1 => (number(), vec("[a-d]", 0..3)).prop_map(|(ordinal, filters)| Event::Unsubscribed { ordinal, filters }),
        4 => recorded().prop_map(|recorded| Event::TelemetryRecorded(Box::new(recorded))),
        2 => (number(), option::of(timestamp()))
            .prop_map(|(before_seq, oldest_at)| Event::TelemetryTrimmed { before_seq, oldest_at }),
        3 => changed,
        1 => number().prop_map(|ordinal| Event::OrdinalAdvanced { ordinal }),
        1 => (number(), refusal()).prop_map(|(ordinal, refusal)| Event::SessionCommandRefused {
            ordinal,
            refusal: Box::new(refusal)
        }),
        1 => number().prop_map(|generation| Event::WillDropped { generation }),
        1 => gateway_device().prop_map(|gateway| Event::GatewayAssigned { gateway }),
        1 => credentials().prop_map(|credentials| Event::CredentialsChanged { credentials }),
        1 => "[a-d]".prop_map(|group| Event::Enrolled { group }),
        1 => (1..6u64, any::<u32>(), timestamp())
            .prop_map(|(job, position, at)| Event::JobExecutionChanged(Box::new(JobExecution::new(JobId(job), position, at)))),
        1 => (number(), 0..3u16).prop_map(|(ordinal, packet_id)| Event::PacketRepeated { ordinal, packet_id }),
        1 => ("[ab]", 0..3u64, number())
            .prop_map(|(key, digest, first_seq)| Event::BatchRecorded { key: key.into(), digest, first_seq }),
    ]
}

fn message_event() -> impl Strategy<Value = Event> {
    let queued = (number(), timestamp(), 0..4u16, any::<u64>(), message()).prop_map(
        |(number, expires_at, ids_max, digest, message)| {
            Event::MessageQueued(Box::new(MessageQueued {
                number,
                expires_at,
                ids_max,
                digest,
                message,
            }))
        },
    );
    prop_oneof![
        queued,
        (number(), number(), any::<u16>(), any::<bool>()).prop_map(|(number, generation, packet_id, resent)| {
            Event::MessageSent {
                number,
                generation,
                packet_id,
                resent,
            }
        }),
        (number(), outcome(), number(), any::<bool>()).prop_map(|(number, outcome, feedback_seq, stored)| {
            Event::MessageEnded {
                number,
                outcome,
                feedback_seq,
                is_dead_lettered: stored,
            }
        }),
        number().prop_map(|number| Event::DeadLetterDropped { number }),
        (number(), number(), timestamp()).prop_map(|(number, new_number, expires_at)| {
            Event::DeadLetterReplayed {
                number,
                new_number,
                expires_at,
            }
        }),
        number().prop_map(|before_seq| Event::FeedbackTrimmed { before_seq }),
        option::of(timestamp()).prop_map(|next| Event::DeliveryReminded { next }),
    ]
}

fn recorded() -> impl Strategy<Value = TelemetryRecorded> {
    let packet = option::of((0..4u16, 0..3u64));
    (number(), number(), any::<bool>(), packet, 0..5u16, 0..5u16, telemetry()).prop_map(
        |(seq, ordinal, will, packet, message_ids_max, packet_ids_max, telemetry)| TelemetryRecorded {
            seq,
            ordinal,
            will,
            packet,
            message_ids_max,
            packet_ids_max,
            telemetry,
        },
    )
}
