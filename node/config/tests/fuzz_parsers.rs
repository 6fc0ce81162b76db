#![allow(clippy::disallowed_methods, clippy::disallowed_types, clippy::unwrap_used)] // tests run in real time
//! Mutation fuzzing of the parsers that do not read from a socket: tokens, user names, topics and property bags of both
//! dialects, twin patches, configuration and stored records. Parsers must not panic or exceed their limits.
//!
//! `make fuzz` runs each target for a minute (HOLDFAST_FUZZ_SECONDS); otherwise each gets a fixed number of inputs. A
//! failure prints its seed and input. MQTT packets and peer frames are fuzzed where they are parsed
//! (node/mqtt/src/proto/tests.rs, cluster/transport/src/tests/bad_input.rs).

use std::path::Path;
use std::time::{Duration, Instant};

use actors::device::{check_section_write, Event, Policy, SectionWrite, TwinSection};
use actors::id::DeviceId;
use actors::wire::{azure, codec, topic};
use node_auth::identity::{azure as names, sas};
use rand::rngs::SmallRng;
use rand::{Rng as _, SeedableRng as _};

/// Inputs per target when no duration is set.
const INPUTS: u64 = 5_000;
/// Maximum input length, in bytes.
const LENGTH_MAX: usize = 8 * 1024;

/// Passes mutations of the valid `seeds` to `target`.
fn fuzz(seeds: &[&str], mut target: impl FnMut(&[u8])) {
    let number = |name| std::env::var(name).ok().and_then(|text| text.parse::<u64>().ok());
    let until = number("HOLDFAST_FUZZ_SECONDS").map(|seconds| Instant::now() + Duration::from_secs(seconds));
    let first_seed = number("PROPTEST_RNG_SEED").unwrap_or(1);
    let mut round = 0;
    while until.map_or(round < INPUTS, |until| Instant::now() < until) {
        let seed = first_seed.wrapping_add(round);
        let mut rng = SmallRng::seed_from_u64(seed);
        let input = mutate(seeds, &mut rng);
        let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| target(&input)));
        if let Err(panic) = result {
            eprintln!("PROPTEST_RNG_SEED={seed}: {}", input.escape_ascii());
            std::panic::resume_unwind(panic);
        }
        round += 1;
    }
    println!("{round} inputs");
}

fn mutate(seeds: &[&str], rng: &mut SmallRng) -> Vec<u8> {
    let pick = |rng: &mut SmallRng| seeds[rng.random_range(0..seeds.len())].as_bytes().to_vec();
    let mut input = pick(rng);
    for _ in 0..rng.random_range(0..6) {
        let at = rng.random_range(0..=input.len());
        match rng.random_range(0..8) {
            0 => input.truncate(at),
            1 => input.insert(at, rng.random()),
            2 if at < input.len() => input[at] ^= 1 << rng.random_range(0..8),
            3 if at < input.len() => drop(input.remove(at)),
            // Splice in part of another seed, or repeat a suffix many times.
            4 => {
                let other = pick(rng);
                let piece = &other[rng.random_range(0..=other.len())..];
                input.splice(at..at, piece.iter().copied());
            }
            5 => {
                let piece = input[at..].to_vec();
                for _ in 0..rng.random_range(1..40) {
                    input.extend_from_slice(&piece);
                }
            }
            6 => {
                let special = [
                    "%", "%2", "%00", "\u{0}", "=", "&", "/", "?", "$", "#", "+", "\u{feff}", "ä", "-1",
                ];
                let number = "99999999999999999999";
                let word = *special.get(rng.random_range(0..=special.len())).unwrap_or(&number);
                input.splice(at..at, word.bytes());
            }
            _ => {
                let run = vec![rng.random(); rng.random_range(1..300)];
                input.splice(at..at, run);
            }
        }
        input.truncate(LENGTH_MAX);
    }
    input
}

/// Invalid UTF-8 is rejected before it reaches these parsers.
fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

fn lamp() -> DeviceId {
    DeviceId::parse("lamp").unwrap()
}

#[test]
fn tokens_and_user_names() {
    let seeds = [
        "SharedAccessSignature sr=hub.test%2Fdevices%2Flamp&sig=mtPz%2FBNDae23CWTNJHtMN%2Bgf&se=4102444800",
        "SharedAccessSignature sig=aGk=&se=1&skn=registration&sr=0ne00/registrations/lamp",
        "hub.test/lamp/?api-version=2021-04-12&DeviceClientType=x%2F1&model-id=dtmi%3Aa%3Bb%3B1",
        "0ne00/registrations/lamp/api-version=2019-03-31&ClientVersion=x",
    ];
    fuzz(&seeds, |input| {
        let text = text(input);
        if let Some(token) = sas::parse(&text) {
            assert!(text.len() <= sas::TOKEN_BYTES_MAX && token.signed.len() <= actors::device::SIGNED_BYTES_MAX);
            let _ = token.covers("hub.test/devices/lamp");
        }
        if let Some(name) = names::parse(&text, "lamp") {
            assert!(!name.device.contains('/') && !name.host.contains('/'));
        }
    });
}

#[test]
fn topics_and_property_bags() {
    let seeds = [
        "devices/lamp/telemetry/stream",
        "devices/lamp/messages/events/a=b&%24.mid=m%2F1&$.ct=text%2Fplain&%24.ctime=2026-01-01T00%3A00%3A00Z",
        "devices/lamp/twin/reported/rid",
        "devices/lamp/methods/res/3-1",
        "$iothub/twin/PATCH/properties/reported/?$rid=7&$version=3",
        "$iothub/methods/res/200/?$rid=4-1",
        "$dps/registrations/GET/iotdps-get-operationstatus/?$rid=8&operationId=5.1",
        "$share/group/devices/lamp/#",
        "devices/+/messages/#",
    ];
    fuzz(&seeds, |input| {
        let (own, name) = (lamp(), text(input));
        let parsed = [topic::parse_publish(&own, &name), azure::parse_publish(&own, &name)];
        for parsed in parsed.into_iter().flatten() {
            // A topic that parses never refers to another device.
            assert!(topic::owner(&name).is_none_or(|owner| owner == own), "{parsed:?}");
        }
        for allowed in [topic::check_filter(&own, &name), azure::check_filter(&own, &name)] {
            if allowed.is_ok() {
                assert!(!topic::filter_matches(&name, "devices/desk/telemetry"), "{name}");
            }
        }
        let _ = azure::parse_registration(&name);
    });
}

#[test]
fn twin_patches() {
    let seeds = [
        r#"{"a":{"b":[1,2.5e10,"text"],"c":null},"d":true}"#,
        r#"{"$version":1,"a.b":"\u0041\ud83d\ude00"}"#,
        "[[[[[[[[[[[[1]]]]]]]]]]]]",
    ];
    fuzz(&seeds, |input| {
        let write = SectionWrite::merge(TwinSection::Reported, text(input));
        let policy = Policy::default();
        if check_section_write(&write, &policy).is_ok() {
            assert!(write.json.len() <= 2 * policy.section_bytes_max);
        }
    });
}

#[test]
fn configuration_files() {
    let seeds = [
        include_str!("../../../deploy/config/node.toml"),
        "[node]\nid = 1\ndata_dir = \"d\"\n[limits]\nconnect_timeout = \"5s\"\n[azure]\nhub_hosts = [\"a\"]\n",
    ];
    fuzz(&seeds, |input| {
        let _ = node_config::parse(Path::new("node.toml"), &text(input), Default::default());
    });
}

/// Records are checksummed, so any modification is detected.
#[test]
fn stored_records() {
    let event = Event::OrdinalAdvanced { ordinal: 7 };
    let sealed = codec::seal(&event);
    let mut rejected = 0;
    fuzz(&["x"], |noise| {
        let mut bytes = sealed.clone();
        for (at, byte) in noise.iter().enumerate() {
            let at = at.wrapping_mul(usize::from(*byte)) % bytes.len();
            bytes[at] ^= byte;
        }
        match codec::open::<Event>(&bytes) {
            Ok(read) => assert_eq!((read, bytes == sealed), (event.clone(), true)),
            Err(_) => rejected += 1,
        }
    });
    assert!(rejected > 0);
}
