//! Table-driven tests of the device state machine. Each row is a sequence of steps and the expected result of the last
//! one.

#![allow(clippy::unwrap_used)]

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

#[test]
fn a_connection_takes_over_or_resumes_the_session() {
    check("open -> error NotRegistered");
    check("put; disable; open -> error Disabled");
    check("put; open -> gen=1 new");
    check("put; open expiry=9; open expiry=9 -> gen=2 present");
    check("put; open expiry=9; open clean expiry=9 -> gen=2 new");
    check("put; open; open -> gen=2 new");
    check("put; open expiry=9; abort; wait 8; open -> gen=2 present");
    check("put; open expiry=9; abort; wait 9; open -> gen=2 new");
    check("put; open expiry=900; abort; wait 99; open -> gen=2 present");
    check("put; open expiry=900; abort; wait 100; open -> gen=2 new");
    check(&format!(
        "put; open expiry={EXPIRY_NEVER_SECS}; abort; wait 99999999; open -> gen=2 present"
    ));
    check(&format!(
        "put; open expiry={EXPIRY_NEVER_SECS}; delete; session -> none"
    ));
    check("put; open expiry=9; sub 1 a b; open expiry=9; session -> connected [a b]");
    check("put; open expiry=9; sub 1 a b; open clean; session -> connected []");
    check("put; open expiry=9; sub 1 a; abort; wait 9; open; session -> connected []");
    check("put; open; close; session -> none");
    check("put; open expiry=9; close; session -> offline []");
    check("put; open expiry=9; close expiry=0; session -> none");
    check("put; open; close expiry=9; session -> none");
    check("put; open expiry=9; open expiry=9; close gen=1; session -> connected []");
    check("put; open expiry=9; close; close -> done");
    check("put; open expiry=9; close; wait 8; expire; session -> offline []");
    check("put; open expiry=9; close; wait 9; expire; session -> none");
    check("put; open expiry=9; wait 99; expire; session -> connected []");
    check("put; open; disable; close; read -> disabled etag=3");
}

/// If the response to the first attempt is lost, the retry finds the session that it opened and gets the same answer.
#[test]
fn retried_connect_opens_one_session() {
    check("put; open expiry=9; open again expiry=9 -> gen=1 new");
    check("put; open expiry=9; open expiry=9; open again expiry=9 -> gen=2 present");
    check("put; open expiry=9; sub 1 a; open expiry=9; open again expiry=9; session -> connected [a]");
    check("put; open will=0; open again will=0; head -> 1..0");
    check("put; open will=0; open again will=0; session -> connected [] will");
    check("put; open will=0; open again will=0; abort; head -> 1..1");
    check("put; open expiry=9; lose; open again expiry=9; session -> connected []");
    check("put; open expiry=9; lose; open again expiry=9 -> gen=1 new");
    check("put; open expiry=9; lose; wait 9; open again expiry=9 -> gen=2 new");
    check("put; open expiry=9; close; open again expiry=9 -> gen=2 present");
    check("put; open expiry=9; open again expiry=9 node=2 -> gen=2 present");
    check("put; open; disable; open again -> error Disabled");
    check("put; open; delete; open again -> error NotRegistered");
}

#[test]
fn session_resumes_when_lost_gateway_returns() {
    check("put; open expiry=9; lose; session -> offline []");
    check("put; open expiry=9; lose; announce; session -> connected []");
    check("put; open expiry=9; announce -> done");
    check("put; open expiry=9; announce node=2 -> error StaleSession");
    check("put; open expiry=9; open expiry=9; announce gen=1 -> error StaleSession");
    check("put; open expiry=9; close; announce -> error StaleSession");
    check("put; open expiry=9; lose; wait 9; announce -> error StaleSession");
    check("put; open; lose; announce -> error StaleSession");
    check("put; open expiry=9; lose; pub 1 a -> seq=1");
    check("put; open expiry=9; lose; pub 1 a; session -> connected []");
    check("put; open expiry=9; close; pub 1 a -> error StaleSession");
    check("put; open expiry=9 will=0; lose; close; will; head -> 1..1");
    check("put; open expiry=9 will=5; lose; close; wait 5; will; head -> 1..0");
}

#[test]
fn wills_follow_mqtt_5() {
    check("put; open will=0; close; head -> 1..0");
    check("put; open will=0; abort; head -> 1..1");
    check("put; open will=0; lose; head -> 1..1");
    check("put; open will=5; abort; head -> 1..1");
    check("put; open expiry=9 will=5; abort; head -> 1..0");
    check("put; open expiry=9 will=5; abort; wait 4; will; head -> 1..0");
    check("put; open expiry=9 will=5; abort; wait 5; will; head -> 1..1");
    check("put; open expiry=9 will=5; abort; wait 5; will; will; head -> 1..1");
    check("put; open expiry=9 will=50; abort; wait 9; will; head -> 1..1");
    check("put; open expiry=9 will=50; abort; wait 9; expire; head -> 1..1");
    check("put; open expiry=9 will=5; abort; wait 4; open expiry=9; head -> 1..0");
    check("put; open expiry=9 will=5; abort; wait 5; open expiry=9; head -> 1..1");
    check("put; open expiry=9 will=5; abort; wait 4; open clean; head -> 1..1");
    check("put; open expiry=9 will=5; abort; wait 99; open; head -> 1..1");
    check("put; open expiry=9 will=0; open expiry=9; head -> 1..1");
    check("put; open expiry=9 will=5; open expiry=9; head -> 1..0");
    check("put; open expiry=9 will=5; open clean; head -> 1..1");
    check("put; open will=5; open; head -> 1..1");
    check("put; open will=0; bye; head -> 1..0");
    check("put; open will=0; bye will; head -> 1..1");
    check("put; open expiry=9 will=5; bye will; head -> 1..0");
    check("put; open expiry=9 will=5; bye will expiry=0; head -> 1..1");
    check("put; open expiry=9 will=5; bye will expiry=0; session -> none");
    check("put; open expiry=9 will=5; bye will; session -> offline [] will");
    check("put; open expiry=9 will=5; abort; open expiry=9; wait 9; will; head -> 1..0");
    check("put; open will=0; disable; abort; head -> 1..0");
    check("put; open expiry=9 will=5; abort; disable; wait 5; will; head -> 1..0");
    check("put; open will=0 id=w; ingest a id=w; abort; head -> 1..1");
    check("put; open expiry=9 will=5 id=w; ingest a id=w; abort; wait 5; will; session -> offline []");
}

#[test]
fn session_commands_apply_once_in_ordinal_order() {
    check("put; open; pub 1 a -> seq=1");
    check("put; open; pub 2 a -> error OrdinalGap");
    check("put; open; pub 0 a -> error OrdinalGap");
    check("put; open; pub 1 a; pub 1 a -> seq=0 again");
    check("put; open; pub 1 a id=x; pub 1 a id=x -> seq=1 again");
    check("put; open; pub 1 a pid=7; pub 1 a pid=7 -> seq=1 again");
    check("put; open; pub 1 a; pub 2 b -> seq=2");
    check("put; open; open; pub 1 a gen=1 -> error StaleSession");
    check("put; open; pub 1 a; open; pub 1 b -> seq=2");
    check("put; open; disable; pub 1 a -> error Disabled");
    check("put; open; delete; pub 1 a -> error NotRegistered");
    check("put; open; sub 1 a b; sub 2 c -> refused TooManySubscriptions");
    check("put; open; sub 1 a b; sub 2 c; sub 2 c -> refused TooManySubscriptions");
    check("put; open; sub 1 a b; sub 2 c; sub 3 b -> done");
    check("put; open; sub 1 a b; unsub 2 a x; session -> connected [b]");
    check("put; open; unsub 1 a; pub 2 a -> seq=1");
    check("put; open; sub 1; pub 2 a -> seq=1");
    check("put; open; report 1 {\"a\":1} -> versions=[0, 0, 1]");
    check("put; open; report 1 {\"a\":1}; report 1 {\"a\":1} -> versions=[0, 0, 1]");
    check("put; open; report 1 [] -> refused SectionInvalid");
    check("put; open; report 1 []; report 1 [] -> refused SectionInvalid");
    check("put; open; report 1 []; pub 2 a -> seq=1");
    check("put; open; report 1 {} tags -> refused SectionForbidden");
    check("put; open; report 1 {} match=1 -> refused StaleVersion");
}

/// G3, DESIGN §2. The deduplication windows in these tests hold three entries.
#[test]
fn a_retry_is_stored_once() {
    check("put; open; pub 1 a id=x; pub 2 a id=x -> seq=1 again");
    check("put; open; pub 1 a id=x; pub 2 a id=x; pub 3 b id=y -> seq=2");
    check("put; open; pub 1 a id=x; open; pub 1 a id=x -> seq=1 again");
    check("put; open; pub 1 a id=x; ingest a id=x -> seq=1 again");
    check("put; ingest a id=x; ingest a id=x; head -> 1..1");
    check("put; ingest a id=x; ingest a id=1; ingest a id=2; ingest a id=x -> seq=1 again");
    check("put; ingest a id=x; ingest a id=1; ingest a id=2; ingest a id=3; ingest a id=x -> seq=5");
    check("put; ingest a id= -> error TelemetryInvalid");
    // Without an id: (packet id, digest), and only for DUP.
    check("put; open; pub 1 a pid=7; open clean; pub 1 a pid=7 dup -> seq=1 again");
    check("put; open; pub 1 a pid=7; open clean; pub 1 a pid=7 -> seq=2");
    check("put; open; pub 1 a pid=7; open; pub 1 b pid=7 dup -> seq=2");
    check("put; open; pub 1 a pid=7; open; pub 1 a pid=8 dup -> seq=2");
    check("put; open; pub 1 a pid=7; pub 2 b pid=7; open; pub 1 a pid=7 dup -> seq=3");
    check("put; open; pub 1 a pid=7; close; open; pub 1 a pid=7 dup; pub 2 b -> seq=2");
    check("put; open; pub 1 a pid=7 dup; open; pub 1 a pid=7 dup -> seq=1 again");
    check("put; open; pub 1 a pid=1; pub 2 a pid=2; pub 3 a pid=3; open; pub 1 a pid=1 dup -> seq=1 again");
    check("put; open; pub 1 a pid=1; pub 2 a pid=2; pub 3 a pid=3; pub 4 a pid=4; open; pub 1 a pid=1 dup -> seq=5");
    check("put; open; pub 1 a pid=7; delete; put; open; pub 1 a pid=7 dup -> seq=1");
}

/// Packet ids are reused. DUP refers only to the latest publish with that id, and only if its acknowledgement may have
/// been lost with the connection.
#[test]
fn reused_packet_id_is_not_treated_as_duplicate() {
    check("put; open; pub 1 a pid=7; pub 2 b id=x pid=7; open; pub 1 a pid=7 dup -> seq=3");
    check("put; open; pub 1 a pid=7; wait 3600; abort; open; pub 1 a pid=7 dup -> seq=2");
    check("put; open; pub 1 a pid=7; wait 3600; lose; open; pub 1 a pid=7 dup -> seq=2");
    check("put; open; pub 1 a pid=7; wait 3600; open; pub 1 a pid=7 dup -> seq=2");
    // This holds however long the device was offline, even if the dead connection was detected late.
    check("put; open; pub 1 a pid=7; wait 150; abort; wait 86400; open; pub 1 a pid=7 dup -> seq=1 again");
    check("put; open expiry=9; pub 1 a pid=7; lose; wait 86400; open; pub 1 a pid=7 dup -> seq=1 again");
    // A device that disconnects gracefully after its last acknowledgement has nothing to resend.
    check("put; open; pub 1 a pid=7; bye; open; pub 1 a pid=7 dup -> seq=2");
    check("put; open expiry=9; pub 1 a pid=7; bye; open expiry=9; pub 1 a pid=7 dup -> seq=2");
    check("put; open; pub 1 a pid=7; bye unanswered; open; pub 1 a pid=7 dup -> seq=1 again");
    check("put; open; pub 1 a pid=7; bye; open; pub 1 a pid=7; abort; open; pub 1 a pid=7 dup -> seq=2 again");
    // The acknowledgement of the resent publish may be lost as well.
    let twice = "put; open; pub 1 a pid=7; abort; wait 3600; open; pub 1 a pid=7 dup; abort; open; ";
    check(&format!("{twice}pub 1 a pid=7 dup -> seq=1 again"));
}

#[test]
fn telemetry_rows_are_bounded() {
    check("put; ingest a; ingest b; ingest c; ingest d; head -> 1..4");
    check("put; ingest a; ingest b; ingest c; ingest d; ingest e; head -> 2..5");
    check("put; ingest a; ingest b; trim 2 oldest=5; head -> 2..2");
    check("put; ingest a; ingest b; trim 3; head -> 3..2");
    check("put; ingest a; ingest b; trim 3; ingest c; head -> 3..3");
    check("put; ingest a; ingest b; trim 9; head -> 1..2");
    check("put; ingest a; ingest b; trim 0; head -> 1..2");
    check("trim 1; head -> 1..0");
}

#[test]
fn twin_sections_merge_within_limits() {
    check("desire {} -> error NotRegistered");
    check("put; desire {\"b\":1,\"a\":{\"x\":null,\"y\":2}}; twin -> {\"a\":{\"y\":2},\"b\":1} {}");
    check("put; desire {\"a\":{\"x\":1,\"y\":2}}; desire {\"a\":{\"x\":null}}; twin -> {\"a\":{\"y\":2}} {}");
    check("put; desire {\"a\":1}; desire {\"a\":{\"b\":1}}; twin -> {\"a\":{\"b\":1}} {}");
    check("put; desire {\"a\":1}; desire {\"b\":[null]} replace; twin -> {\"b\":[null]} {}");
    check("put; desire {\"a\":1,\"a\":2}; twin -> {\"a\":2} {}");
    check("put; desire {\"a\":1}; desire {\"a\":1} -> versions=[0, 2, 0]");
    check("put; desire {\"a\":1} match=0 -> versions=[0, 1, 0]");
    check("put; desire {\"a\":1} match=1 -> error StaleVersion");
    check("put; desire {\"sim\":89490200001234567890,\"x\":1.50}; twin -> {\"sim\":89490200001234567890,\"x\":1.5} {}");
    check("put; desire {\"a\":1e999} -> error SectionInvalid");
    check("put; disable; desire {\"a\":1} -> versions=[0, 1, 0]");
    check("put; desire {\"a\" -> error SectionInvalid");
    check("put; desire \"a\" -> error SectionInvalid");
    check("put; desire {\"\":1} -> error SectionInvalid");
    check("put; desire {\"$version\":1} -> error SectionInvalid");
    check("put; desire {\"a\":{\"$x\":1}} -> versions=[0, 1, 0]");
    check("put; desire {\"a\\u0000\":1} -> error SectionInvalid");
    check("put; desire {\"a\":[[[[[[[[[]]]]]]]]]} -> versions=[0, 1, 0]");
    check("put; desire {\"a\":[[[[[[[[[[]]]]]]]]]]} -> error SectionTooDeep");
    let text = |len: usize| "x".repeat(len - 8);
    check(&format!("put; desire {{\"a\":\"{}\"}} -> versions=[0, 1, 0]", text(64)));
    check(&format!(
        "put; desire {{\"a\":\"{}\"}} -> error SectionTooLarge",
        text(65)
    ));
    check(&format!(
        "put; desire {{\"b\":1}}; desire {{\"a\":\"{}\"}} -> error SectionTooLarge",
        text(64)
    ));
    check(&format!("put; desire {} -> error SectionTooDeep", "[".repeat(200)));
}

/// A precondition on the twin of a deleted device never matches a new device with the same id.
#[test]
fn twin_versions_survive_device_deletion() {
    check("put; desire {\"a\":1}; delete; put; twin -> {} {}");
    check("put; desire {\"a\":1}; delete; put; desire {\"b\":1} match=1 -> error StaleVersion");
    check("put; desire {\"a\":1}; delete; put; desire {\"b\":1} match=2 -> versions=[0, 3, 0]");
    check("put; desire {\"a\":1}; delete; put; desire {\"b\":1}; twin -> {\"b\":1} {}");
    check("put; delete; put; desire {\"a\":1} -> versions=[0, 1, 0]");
    let mut fixture = DeviceFixture::new();
    for step in ["put", "desire {\"a\":1}", "delete", "put"] {
        fixture.step(step);
    }
    assert_eq!(fixture.state.twin.version, 2, "the ETag of the entire twin");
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
    assert!(bytes <= 1152, "{bytes} bytes");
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

#[test]
fn a_desired_patch_carries_its_version() {
    let write = |json: &str| SectionWrite {
        section: TwinSection::Desired,
        mode: WriteMode::Merge,
        json: json.to_owned(),
    };
    assert_eq!(
        desired_patch_json(&write("{\"b\":null,\"a\":1}"), 7),
        r#"{"$version":7,"a":1,"b":null}"#
    );
    assert_eq!(desired_patch_json(&write("?"), 7), r#"{"$version":7}"#);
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

/// A batch behaves as if its messages had arrived one by one.
#[test]
fn a_batch_is_stored_in_order_and_each_id_once() {
    check("batch a -> error NotRegistered");
    check("put; batch a b:m b:m c -> 1, 2, 2 again, 3");
    check("put; batch a:m; batch a:m x a:m -> 1 again, 2, 1 again");
    check("put; batch a:m; batch b:n -> 2");
    check("put; disable; batch a -> error Disabled");
    check("put; open; batch a b; pub 1 x -> seq=3");
    // A batch's new ids do not evict the ids that it repeats, and a batch must fit the window so that it can be
    // retried.
    check("put; batch a:1 b:2 c:3; ingest x id=4; batch a:1 b:2 c:3 -> 5, 2 again, 3 again");
    check("put; batch a:1 b:2 c:3 d:4 -> error TelemetryInvalid");
}

/// This holds for any number of messages.
#[test]
fn a_batch_with_a_key_is_stored_once() {
    let five = "batch key=k a:k/0 b:k/1 c:k/2 d:k/3 e:k/4";
    check(&format!("put; {five} -> 1, 2, 3, 4, 5"));
    check(&format!(
        "put; {five}; {five} -> 1 again, 2 again, 3 again, 4 again, 5 again"
    ));
    check(&format!("put; ingest x id=x; {five}; ingest x id=x -> seq=1 again"));
    check(&format!("put; {five}; batch key=k a:k/0 -> error MessageIdTaken"));
    check("put; batch key=k a:k/0; batch key=k b:k/0 -> error MessageIdTaken");
    check("put; batch key=k a:k/0; ingest a id=k -> seq=2");
    let mixed = "batch key=k a:k/0 x:m b:k/2";
    check(&format!("put; ingest x id=m; {mixed} -> 2, 1 again, 3"));
    check(&format!(
        "put; ingest x id=m; {mixed}; {mixed} -> 2 again, 1 again, 3 again"
    ));
    let named = "batch key=k a:1 b:2 c:3 d:4 e:k/4";
    check(&format!(
        "put; {named}; {named} -> 0 again, 2 again, 3 again, 4 again, 0 again"
    ));
}

/// A device with credentials must authenticate. A device without credentials may connect only if the policy allows it.
#[test]
fn session_ends_when_its_credential_is_revoked() {
    let mut fixture = DeviceFixture::new();
    let keys = |primary: u8, secondary: u8| DeviceCredentials::Keys {
        primary: SecretKey(vec![primary; 16]),
        secondary: SecretKey(vec![secondary; 16]),
    };
    let set = |credentials: Option<DeviceCredentials>| Command::SetCredentials {
        credentials: credentials.map(Box::new),
        condition: Precondition::None,
    };
    let open = |proof: AuthProof| {
        Command::OpenSession(Box::new(OpenSession {
            gateway: GatewayId { node: 1, boot: 1 },
            clean_start: false,
            expiry_secs: 60,
            keep_alive_secs: 60,
            protocol: 4,
            will: None,
            via: None,
            proof,
            connect_id: 0,
            model: None,
        }))
    };
    let password = |byte: u8| AuthProof::Password(SecretKey(vec![byte; 16]));
    let is_live = |fixture: &DeviceFixture| fixture.state.session.as_deref().is_some_and(|s| s.connected);

    assert_eq!(fixture.run_command(&set(Some(keys(1, 2)))), Err(Refusal::NotRegistered));
    fixture.step("put");
    fixture
        .run_command(&open(AuthProof::Nothing))
        .expect("the policy allows devices without credentials");
    fixture.run_command(&set(Some(keys(1, 2)))).expect("the keys are valid");
    assert!(!is_live(&fixture), "the unauthenticated session must end");
    assert_eq!(fixture.run_command(&open(AuthProof::Nothing)), Err(Refusal::NotProven));
    assert_eq!(fixture.run_command(&open(password(3))), Err(Refusal::NotProven));
    assert!(!is_live(&fixture));

    fixture.run_command(&open(password(2))).expect("the secondary key");
    fixture.run_command(&set(Some(keys(9, 2)))).expect("the keys are valid");
    assert!(is_live(&fixture), "the other key was replaced");
    let before = fixture.state.clone();
    fixture.run_command(&set(Some(keys(9, 2)))).expect("nothing changes");
    assert_eq!(fixture.state, before);
    assert_eq!(fixture.run_command(&open(password(1))), Err(Refusal::NotProven));
    assert!(is_live(&fixture), "a wrong key must not end the live session");
    fixture.run_command(&set(Some(keys(9, 8)))).expect("the keys are valid");
    assert!(!is_live(&fixture), "its key was replaced");
    assert!(fixture.step("announce").starts_with("error StaleSession"));

    fixture.policy.open_devices = false;
    fixture.run_command(&set(None)).expect("the credentials are removed");
    assert_eq!(fixture.run_command(&open(AuthProof::Nothing)), Err(Refusal::NotProven));
    let short = DeviceCredentials::Keys {
        primary: SecretKey(vec![1; 15]),
        secondary: SecretKey(vec![1; 16]),
    };
    assert!(matches!(
        fixture.run_command(&set(Some(short))),
        Err(Refusal::CredentialsInvalid { .. })
    ));
}

/// The model id is stored as a hidden member of the reported section and survives every report.
#[test]
fn model_is_retained_until_the_device_changes_it() {
    let mut fixture = DeviceFixture::new();
    fixture.step("put");
    let open = |model: Option<&str>| {
        Command::OpenSession(Box::new(OpenSession {
            gateway: GatewayId { node: 1, boot: 1 },
            clean_start: true,
            expiry_secs: 0,
            keep_alive_secs: 60,
            protocol: 4,
            will: None,
            via: None,
            proof: AuthProof::Nothing,
            connect_id: 0,
            model: model.map(str::to_owned),
        }))
    };
    let report = |fixture: &mut DeviceFixture, ordinal, json: &str| {
        let generation = fixture.state.last_generation;
        let command = Command::UpdateTwin {
            origin: WriteOrigin::Session {
                fence: Fence { generation, ordinal },
                delivery: None,
            },
            writes: vec![SectionWrite {
                section: TwinSection::Reported,
                mode: WriteMode::Merge,
                json: json.to_owned(),
            }],
            condition: None,
        };
        fixture.run_command(&command).expect("the report is valid");
    };
    let read_twin = |fixture: &DeviceFixture| {
        let answer = answer(
            &fixture.key.device,
            &fixture.state,
            &fixture.state,
            &Command::ReadTwin,
            &[],
        );
        let CommandResponse::Twin(twin) = answer else {
            panic!("{answer:?}")
        };
        let reported = &twin.sections[TwinSection::Reported as usize];
        (twin.model.clone(), reported.json.clone(), reported.version)
    };
    let lamp_1 = Some("dtmi:a:Lamp;1".to_owned());
    fixture.run_command(&open(None)).expect("the session opens");
    assert_eq!(read_twin(&fixture), (None, "{}".into(), 0));
    fixture
        .run_command(&open(lamp_1.as_deref()))
        .expect("the session opens");
    report(&mut fixture, 1, r#"{"fw":1}"#);
    assert_eq!(read_twin(&fixture), (lamp_1.clone(), r#"{"fw":1}"#.into(), 2));
    // The same model, or none, changes nothing.
    for model in [lamp_1.as_deref(), None] {
        fixture.run_command(&open(model)).expect("the session opens");
        assert_eq!(read_twin(&fixture), (lamp_1.clone(), r#"{"fw":1}"#.into(), 2));
    }
    fixture
        .run_command(&open(Some("dtmi:a:Lamp;2")))
        .expect("the session opens");
    report(&mut fixture, 1, r#"{"fw":null}"#);
    assert_eq!(read_twin(&fixture), (Some("dtmi:a:Lamp;2".into()), "{}".into(), 4));
}
