//! Builds a valid request for every API and version, from the field lists of the Kafka protocol guide.
//!
//! A request ends after the last field that the server reads, so each of its proper prefixes is malformed.

use crate::wire::{KafkaApi, KafkaWriter, APIS};

/// Every supported API and version, with the API key.
pub fn api_versions() -> Vec<(KafkaApi, i16, i16)> {
    let versions =
        |&(api, key, first, last): &(KafkaApi, i16, i16, i16)| (first..=last).map(move |version| (api, key, version));
    APIS.iter().flat_map(versions).collect()
}

pub fn header(key: i16, version: i16) -> KafkaWriter {
    let mut out = KafkaWriter::default();
    out.i16(key);
    out.i16(version);
    out.i32(7); // correlation ID
    out.text("client");
    out
}

pub fn request(api: KafkaApi, key: i16, version: i16) -> Vec<u8> {
    let mut writer = header(key, version);
    let out = &mut writer;
    match api {
        KafkaApi::Produce => produce(out),
        KafkaApi::Fetch => fetch(out, version),
        KafkaApi::ListOffsets => list_offsets(out, version),
        KafkaApi::Metadata => out.list(TOPICS, KafkaWriter::text),
        KafkaApi::OffsetCommit => offset_commit(out, version),
        KafkaApi::OffsetFetch => {
            out.text(GROUP);
            partitions(out, |_| {});
        }
        KafkaApi::FindCoordinator => {
            out.text(GROUP);
            if version >= 1 {
                out.i8(0); // key type
            }
        }
        KafkaApi::JoinGroup => join_group(out, version),
        KafkaApi::Heartbeat => group_member(out, version >= 3),
        KafkaApi::LeaveGroup => leave_group(out, version),
        KafkaApi::SyncGroup => {
            group_member(out, version >= 3);
            out.list(MEMBERS, |out, member| {
                out.text(member);
                out.bytes(b"assignment");
            });
        }
        KafkaApi::DescribeGroups | KafkaApi::DeleteGroups => out.list([GROUP, "billing"], KafkaWriter::text),
        KafkaApi::DescribeConfigs => out.list(TOPICS, |out, topic| {
            out.i8(2); // resource type
            out.text(topic);
            out.list(["retention.ms", "cleanup.policy"], KafkaWriter::text);
        }),
        KafkaApi::SaslHandshake => out.text("PLAIN"),
        KafkaApi::SaslAuthenticate => out.bytes(b"\0user\0password"),
        KafkaApi::ApiVersions | KafkaApi::InitProducerId | KafkaApi::ListGroups => {}
    }
    writer.into_bytes()
}

const TOPICS: [&str; 2] = ["telemetry", "changes"];
const GROUP: &str = "lake";
const MEMBERS: [&str; 2] = ["member-1", "member-2"];

/// Writes two topics with two partitions each. `fields` writes what follows a partition's index.
fn partitions(out: &mut KafkaWriter, fields: impl Fn(&mut KafkaWriter)) {
    out.list(TOPICS, |out, topic| {
        out.text(topic);
        out.list(0..2, |out, index| {
            out.i32(index);
            fields(out);
        });
    });
}

fn group_member(out: &mut KafkaWriter, has_instance: bool) {
    out.text(GROUP);
    out.i32(1); // generation
    out.text(MEMBERS[0]);
    if has_instance {
        out.text("instance");
    }
}

fn produce(out: &mut KafkaWriter) {
    out.text_or_none(None); // transactional ID
    out.i16(1); // acks
    out.i32(1_000); // timeout in milliseconds
    partitions(out, |out| out.bytes(b"records"));
}

fn fetch(out: &mut KafkaWriter, version: i16) {
    out.i32(-1); // replica
    out.i32(500); // maximum wait in milliseconds
    out.i32(1); // minimum bytes
    out.i32(1 << 20); // maximum bytes
    out.i8(0); // isolation level
    if version >= 7 {
        out.i32(0); // session ID
        out.i32(-1); // session epoch
    }
    partitions(out, |out| {
        if version >= 9 {
            out.i32(-1); // leader epoch
        }
        out.i64(42); // offset
        if version >= 5 {
            out.i64(-1); // log start offset
        }
        out.i32(1 << 16); // maximum bytes
    });
}

fn list_offsets(out: &mut KafkaWriter, version: i16) {
    out.i32(-1); // replica
    if version >= 2 {
        out.i8(0); // isolation level
    }
    partitions(out, |out| {
        if version >= 4 {
            out.i32(-1); // leader epoch
        }
        out.i64(-2); // timestamp
    });
}

fn offset_commit(out: &mut KafkaWriter, version: i16) {
    group_member(out, version >= 7);
    if version <= 4 {
        out.i64(-1); // retention time
    }
    partitions(out, |out| {
        out.i64(42); // offset
        if version >= 6 {
            out.i32(-1); // leader epoch
        }
        out.text("metadata");
    });
}

fn join_group(out: &mut KafkaWriter, version: i16) {
    out.text(GROUP);
    out.i32(10_000); // session timeout in milliseconds
    if version >= 1 {
        out.i32(60_000); // rebalance timeout in milliseconds
    }
    out.text(MEMBERS[0]);
    if version >= 5 {
        out.text("instance");
    }
    out.text("consumer");
    let mut subscription = KafkaWriter::default();
    subscription.i16(0); // version
    subscription.list(TOPICS, KafkaWriter::text);
    let subscription = subscription.into_bytes();
    out.list(["range", "roundrobin"], |out, strategy| {
        out.text(strategy);
        out.bytes(&subscription);
    });
}

fn leave_group(out: &mut KafkaWriter, version: i16) {
    out.text(GROUP);
    if version < 3 {
        out.text(MEMBERS[0])
    } else {
        out.list(MEMBERS, |out, member| {
            out.text(member);
            out.text_or_none(None); // instance ID
        })
    }
}
