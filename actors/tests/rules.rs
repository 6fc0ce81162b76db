//! Table-driven tests of the device state machine. Each row is a sequence of steps and the expected result of the last
//! one. This file has the fixture and the tests of registration and gateways.

#![allow(clippy::unwrap_used)]

#[path = "rules/sessions.rs"]
mod sessions;
#[path = "rules/telemetry.rs"]
mod telemetry;
#[path = "rules/twins.rs"]
mod twins;

use actors::device::*;
use actors::id::{DeviceId, DeviceKey, GatewayId, TenantId};
use actors::time::Timestamp;

/// Test fixture that drives one device with textual steps.
struct DeviceFixture {
    key: DeviceKey,
    state: DeviceState,
    policy: Policy,
    now: Timestamp,
    events: Vec<Event>,
    /// The number of connects so far, excluding retries.
    connects: u64,
}

impl DeviceFixture {
    fn new() -> Self {
        Self {
            key: DeviceKey::new(TenantId::DEFAULT, DeviceId::parse("lamp").unwrap()),
            state: DeviceState::default(),
            policy: Policy {
                open_devices: true,
                message_ids_max: 3,
                packet_ids_max: 3,
                subscriptions_max: 2,
                telemetry_count_max: 4,
                tags_bytes_max: 64,
                section_bytes_max: 64,
                session_expiry_secs_max: 100,
                ..Policy::default()
            },
            now: Timestamp(1_000_000),
            events: Vec::new(),
            connects: 0,
        }
    }

    fn run_command(&mut self, command: &Command) -> Result<CommandResponse, Refusal> {
        let before = self.state.clone();
        self.events = decide(&self.key, &before, command, &self.policy, self.now)?;
        for event in &self.events {
            apply(&mut self.state, event, self.now).expect("a decided event applies");
        }
        Ok(answer(&self.key.device, &before, &self.state, command, &self.events))
    }

    fn step(&mut self, step: &str) -> String {
        let words: Vec<&str> = step.split_whitespace().collect();
        let named = |name: &str| words.iter().find_map(|word| word.strip_prefix(name)?.strip_prefix('='));
        let number = |name: &str| named(name).map(|text| text.parse::<u64>().unwrap());
        let name = |word: &str| named(word).map(|id| DeviceId::parse(id).unwrap());
        let has = |name: &str| words.contains(&name);
        let gateway = GatewayId {
            node: number("node").unwrap_or(1),
            boot: 1,
        };
        let generation = number("gen").unwrap_or(self.state.last_generation);
        let fence = |ordinal: &str| Fence {
            generation,
            ordinal: ordinal.parse().unwrap(),
        };
        let condition = match named("if") {
            Some("exists") => Precondition::Exists,
            Some("absent") => Precondition::Absent,
            Some(etag) => Precondition::Etag(etag.parse().unwrap()),
            None => Precondition::None,
        };
        let telemetry = |body: &str| TelemetryMessage {
            body: body.into(),
            message_id: named("id").map(str::to_owned),
            ..TelemetryMessage::default()
        };
        let write = |section, json: &str| SectionWrite {
            section,
            mode: if has("replace") {
                WriteMode::Replace
            } else {
                WriteMode::Merge
            },
            json: json.to_owned(),
        };
        let close = |cause| Command::CloseSession { generation, cause };
        self.connects += u64::from(words[0] == "open" && !has("again"));
        let command = match words[0] {
            "put" => Command::PutDevice {
                status: RegistrationStatus::Enabled,
                condition,
                gateway: name("gateway"),
                credentials: None,
            },
            "assign" => Command::PatchDevice {
                status: None,
                condition,
                gateway: Some(name("gateway")),
                credentials: None,
            },
            "disable" => Command::PatchDevice {
                status: Some(RegistrationStatus::Disabled),
                condition,
                gateway: None,
                credentials: None,
            },
            "enable" => Command::PatchDevice {
                status: Some(RegistrationStatus::Enabled),
                condition,
                gateway: None,
                credentials: None,
            },
            "delete" => Command::DeleteDevice { condition },
            "read" => Command::ReadDevice,
            "open" => Command::OpenSession(Box::new(OpenSession {
                gateway,
                clean_start: has("clean"),
                expiry_secs: number("expiry").unwrap_or(0) as u32,
                keep_alive_secs: 60,
                protocol: 5,
                will: number("will").map(|delay| Will {
                    delay_secs: delay as u32,
                    telemetry: telemetry("gone"),
                }),
                via: name("via"),
                proof: AuthProof::Nothing,
                connect_id: self.connects,
                model: None,
            })),
            "close" => close(CloseCause::Graceful {
                expiry_secs: number("expiry").map(|secs| secs as u32),
            }),
            "bye" => close(CloseCause::Goodbye {
                expiry_secs: number("expiry").map(|secs| secs as u32),
                with_will: has("will"),
                is_answered: !has("unanswered"),
            }),
            "abort" => close(CloseCause::Abrupt),
            "lose" => close(CloseCause::GatewayLost),
            "announce" => Command::AnnounceSession { generation, gateway },
            "expire" => Command::ExpireSession,
            "will" => Command::PublishWill,
            "sub" => Command::Subscribe {
                fence: fence(words[1]),
                subscriptions: words[2..]
                    .iter()
                    .map(|filter| SessionSubscription {
                        filter: (*filter).to_owned(),
                        qos: Qos::AtLeastOnce,
                        identifier: 0,
                    })
                    .collect(),
            },
            "unsub" => Command::Unsubscribe {
                fence: fence(words[1]),
                filters: words[2..].iter().map(|filter| (*filter).to_owned()).collect(),
            },
            // body:id, or body
            "batch" => Command::RecordBatch {
                key: named("key").map(str::to_owned),
                telemetry: words[1..]
                    .iter()
                    .filter(|word| !word.starts_with("key="))
                    .map(|word| {
                        let (body, id) = word
                            .split_once(':')
                            .map_or((*word, None), |(body, id)| (body, Some(id)));
                        TelemetryMessage {
                            body: body.into(),
                            message_id: id.map(str::to_owned),
                            ..TelemetryMessage::default()
                        }
                    })
                    .collect(),
            },
            "pub" => Command::RecordTelemetry {
                origin: WriteOrigin::Session {
                    fence: fence(words[1]),
                    delivery: number("pid").map(|pid| PublishDelivery {
                        packet_id: pid as u16,
                        dup: has("dup"),
                        digest: xxhash_rust::xxh3::xxh3_64(words[2].as_bytes()),
                    }),
                },
                telemetry: telemetry(words[2]),
            },
            "ingest" => Command::RecordTelemetry {
                origin: WriteOrigin::Operator,
                telemetry: telemetry(words[1]),
            },
            "report" => Command::UpdateTwin {
                origin: WriteOrigin::Session {
                    fence: fence(words[1]),
                    delivery: None,
                },
                writes: vec![write(
                    if has("tags") {
                        TwinSection::Tags
                    } else {
                        TwinSection::Reported
                    },
                    words[2],
                )],
                condition: number("match").map(TwinMatch::Twin),
            },
            "desire" => Command::UpdateTwin {
                origin: WriteOrigin::Operator,
                writes: vec![write(TwinSection::Desired, words[1])],
                condition: number("match").map(|version| TwinMatch::Section(TwinSection::Desired, version)),
            },
            "trim" => Command::TrimTelemetry {
                before_seq: words[1].parse().unwrap(),
                oldest_at: number("oldest").map(Timestamp),
                if_oldest_at: None,
            },
            "wait" => {
                self.now = self.now.plus_millis(words[1].parse::<u64>().unwrap() * 1000);
                return String::new();
            }
            "twin" => {
                let json = |section| {
                    self.state
                        .twin
                        .section(section)
                        .json
                        .as_deref()
                        .unwrap_or("{}")
                        .to_owned()
                };
                return format!("{} {}", json(TwinSection::Desired), json(TwinSection::Reported));
            }
            "head" => {
                let head = &self.state.telemetry;
                return format!("{}..{}", head.first_seq, head.last_seq);
            }
            "session" => return format_session(&self.state),
            other => panic!("unknown step: {other}"),
        };
        format_result(self.run_command(&command))
    }
}

fn format_session(state: &DeviceState) -> String {
    let Some(session) = state.session.as_deref() else {
        return "none".to_owned();
    };
    let presence = if session.connected { "connected" } else { "offline" };
    let filters: Vec<_> = session
        .subscriptions
        .iter()
        .map(|subscription| subscription.filter.as_str())
        .collect();
    let will = if session.will.is_some() { " will" } else { "" };
    format!("{presence} [{}]{will}", filters.join(" "))
}

fn format_result(result: Result<CommandResponse, Refusal>) -> String {
    match result {
        Ok(CommandResponse::Device(view)) => format!("{:?} etag={}", view.status, view.etag).to_lowercase(),
        Ok(CommandResponse::SessionOpened {
            generation,
            session_present,
            ..
        }) => {
            format!("gen={generation} {}", if session_present { "present" } else { "new" })
        }
        Ok(CommandResponse::Telemetry { seq, repeated }) => {
            format!("seq={seq}{}", if repeated { " again" } else { "" })
        }
        Ok(CommandResponse::TwinUpdated { versions, .. }) => format!("versions={versions:?}"),
        Ok(CommandResponse::Refused(refusal)) => format!("refused {}", name_of(&refusal)),
        Ok(CommandResponse::Twin(_)) => "twin".to_owned(),
        Ok(CommandResponse::Deleted) => "deleted".to_owned(),
        Ok(CommandResponse::Done | CommandResponse::SessionLive { .. }) => "done".to_owned(),
        Ok(CommandResponse::Batch(items)) => {
            let item = |(seq, repeated): &(u64, bool)| format!("{seq}{}", if *repeated { " again" } else { "" });
            items.iter().map(item).collect::<Vec<_>>().join(", ")
        }
        // Messages are tested in `messages.rs`.
        Ok(answer) => format!("{answer:?}"),
        Err(refusal) => format!("error {}", name_of(&refusal)),
    }
}

fn name_of(refusal: &Refusal) -> String {
    let text = format!("{refusal:?}");
    text.split([' ', '{', '(']).next().unwrap_or_default().to_owned()
}

/// Checks a row of the form `step; step; … -> result of the last step`.
fn check(row: &str) {
    let (steps, expected) = row.rsplit_once(" -> ").expect("a row has an arrow");
    let mut fixture = DeviceFixture::new();
    let mut last = String::new();
    for step in steps.split(';').map(str::trim) {
        last = fixture.step(step);
    }
    assert_eq!(last, expected, "{row}");
}

#[test]
fn registrations_obey_their_conditions() {
    check("put -> enabled etag=1");
    check("put; put -> enabled etag=1");
    check("put if=absent; put if=absent -> error AlreadyRegistered");
    check("put if=exists -> error NotRegistered");
    check("put if=1 -> error NotRegistered");
    check("put; disable -> disabled etag=2");
    check("put; disable if=1; enable if=1 -> error StaleVersion");
    check("put; disable; enable if=2 -> enabled etag=3");
    check("disable -> error NotRegistered");
    check("read -> error NotRegistered");
    check("delete -> error NotRegistered");
    check("put; delete if=7 -> error StaleVersion");
    check("put; delete; read -> error NotRegistered");
    check("put; ingest a; delete; put -> enabled etag=4");
    check("put; ingest a; delete; put; ingest b -> seq=1");
    check("put; ingest a id=x; delete; put; ingest a id=x -> seq=1");
    check("put; open; delete; session -> none");
    check("put; open; delete; put; open -> gen=2 new");
    check("put; disable; ingest a -> error Disabled");
}

/// Measures the memory of a device that only sends telemetry, with full deduplication windows.
#[test]
fn an_active_device_is_small() {
    let mut fixture = DeviceFixture::new();
    fixture.policy = Policy {
        open_devices: true,
        ..Policy::default()
    };
    fixture.step("put");
    fixture.step("open");
    for n in 1..=100 {
        assert_eq!(fixture.step(&format!("pub {n} a pid={n}")), format!("seq={n}"));
    }
    let bytes = size_of::<DeviceState>() + size_of::<DeviceSession>() + fixture.state.windows.heap_bytes();
    println!(
        "{bytes} bytes: state {}, session {}",
        size_of::<DeviceState>(),
        size_of::<DeviceSession>()
    );
    assert!(bytes <= 1160, "{bytes} bytes");
}

#[test]
fn quarantined_device_rejects_everything() {
    let mut fixture = DeviceFixture::new();
    fixture.step("put");
    fixture.state.quarantined = true;
    assert_eq!(fixture.step("read"), "error Quarantined");
    assert_eq!(fixture.step("ingest a"), "error Quarantined");
    assert!(apply(&mut fixture.state, &Event::DeviceDeleted, fixture.now).is_err());
}

#[test]
fn first_connection_auto_registers_if_allowed() {
    let mut fixture = DeviceFixture::new();
    fixture.policy.auto_register = true;
    assert_eq!(fixture.step("open"), "gen=1 new");
    assert!(fixture.state.registration.as_ref().unwrap().automatic);
    assert_eq!(fixture.step("disable"), "disabled etag=3");
    assert_eq!(fixture.step("open"), "error Disabled");
}

/// Existing devices with these ids keep working.
#[test]
fn dot_ids_are_reserved_for_new_devices() {
    for id in [".", ".."] {
        let mut fixture = DeviceFixture::new();
        fixture.policy.auto_register = true;
        fixture.key.device = DeviceId::parse(id).unwrap();
        for step in ["open", "put"] {
            assert_eq!(fixture.step(step), "error IdReserved", "{id}");
        }
        let registered = Event::DeviceRegistered {
            status: RegistrationStatus::Enabled,
            automatic: true,
        };
        apply(&mut fixture.state, &registered, fixture.now).unwrap();
        assert_eq!(fixture.step("open"), "gen=1 new");
        assert_eq!(fixture.step("disable"), "disabled etag=3");
        assert_eq!(fixture.step("delete"), "deleted");
    }
    let mut fixture = DeviceFixture::new();
    fixture.key.device = DeviceId::parse("...").unwrap();
    assert_eq!(fixture.step("put"), "enabled etag=1");
}

/// Only the gateway named in a child's registration may act for the child.
#[test]
fn a_gateway_acts_for_its_own_children_only() {
    check("open via=hub -> error NotRegistered");
    check("put; open via=hub -> error NotGateway");
    check("put gateway=hub; open via=hub -> gen=1 new");
    check("put gateway=hub; open via=hub-2 -> error NotGateway");
    check("put gateway=hub; put; open via=hub -> error NotGateway");
    check("put; assign gateway=hub; open via=hub -> gen=1 new");
    check("put; assign gateway=hub -> enabled etag=2");
    check("put gateway=hub; assign gateway=hub -> enabled etag=2");
    check("put; assign gateway=lamp -> error GatewayInvalid");
    check("put gateway=hub; disable; open via=hub -> error Disabled");
    check("put gateway=hub; delete; put; open via=hub -> error NotGateway");
}

/// A session held by a gateway ends when the gateway is unassigned; the child's own session does not.
#[test]
fn gateway_session_ends_when_gateway_is_unassigned() {
    check("put gateway=hub; open via=hub; pub 1 x; assign; pub 2 x -> error StaleSession");
    check("put gateway=hub; open via=hub; assign gateway=hub-2; pub 1 x -> error StaleSession");
    check("put gateway=hub; open via=hub; assign gateway=hub; pub 1 x -> seq=1");
    check("put gateway=hub; open; assign; pub 1 x -> seq=1");
}

/// The newest connection wins, and session state is not shared between the child and its gateway.
#[test]
fn child_and_gateway_take_over_from_each_other() {
    check("put gateway=hub; open via=hub; open; pub 1 x gen=1 -> error StaleSession");
    check("put gateway=hub; open; open via=hub; pub 1 x gen=1 -> error StaleSession");
    check("put gateway=hub; open via=hub expiry=9; open via=hub -> gen=2 present");
    check("put gateway=hub; open via=hub expiry=9; open -> gen=2 new");
    check("put gateway=hub; open expiry=9; open via=hub -> gen=2 new");
    check("put gateway=hub; open via=hub; pub 1 x id=a; open; pub 1 x id=a -> seq=1 again");
}
