//! The parsers accept or reject random and corrupted input, never panic, and limit the decoded size.

use proptest::collection::vec;
use proptest::prelude::{any, ProptestConfig, Strategy};
use proptest::sample::{select, Index};
use proptest::test_runner::RngSeed;
use proptest::{prop_oneof, proptest};
use rand::rngs::SmallRng;
use rand::{Rng as _, SeedableRng as _};

use super::performative::described;
use super::value::{decoded_bytes_max, TOO_LARGE};
use super::{
    AmqpBody, AmqpFrame, AmqpFrameType, AmqpMessage, AmqpReader, AmqpValue, Attach, FlowFrame, Performative, Transfer,
};

const BATCH_FORMAT: u32 = 0x8001_3700;
const ROUNDS: usize = 20_000;
/// Constructors of compound values, and extreme lengths.
const NOTABLE_BYTES: [u8; 10] = [0x00, 0x7f, 0x80, 0xb0, 0xc0, 0xc1, 0xd0, 0xe0, 0xf0, 0xff];

fn valid_frames() -> Vec<Vec<u8>> {
    let map = vec![(
        AmqpValue::symbol("key"),
        AmqpValue::TextArray(vec!["a".into(), "b".into()]),
    )];
    let attach = Attach {
        source: described(0x28, vec![AmqpValue::text("telemetry"), AmqpValue::Map(map.clone())]),
        ..Attach::default()
    };
    let message = AmqpMessage {
        annotations: map,
        body: AmqpBody::Value(AmqpValue::List(vec![
            AmqpValue::Timestamp(1),
            AmqpValue::Binary(vec![0; 9]),
        ])),
        ..AmqpMessage::default()
    };
    let frames = [
        (Performative::Attach(Box::new(attach)), Vec::new()),
        (Performative::Flow(FlowFrame::default()), Vec::new()),
        (Performative::Transfer(Transfer::default()), message.bytes()),
    ];
    let encode = |(performative, payload): (Performative, Vec<u8>)| {
        let mut bytes = Vec::new();
        AmqpFrame::put(&mut bytes, AmqpFrameType::Amqp, 0, |out| {
            performative.write(out);
            out.extend(payload);
        });
        bytes
    };
    frames.map(encode).into()
}

fn parse(mut bytes: Vec<u8>) -> Option<AmqpMessage> {
    let frame = AmqpFrame::take(&mut bytes, 1 << 16).ok()??;
    let _ = crate::sasl::init(&frame.body);
    let mut reader = AmqpReader::new(&frame.body);
    Performative::read(&mut reader).ok()?;
    let payload = reader.rest();
    let _ = AmqpMessage::read_all(BATCH_FORMAT, payload);
    AmqpMessage::read(payload).ok()
}

#[test]
fn corrupt_frames_never_cause_a_panic() {
    let seed = std::env::var("HOLDFAST_SEED").map_or(1, |text| text.parse().expect("a number"));
    println!("repeat with HOLDFAST_SEED={seed}");
    let (mut random, frames) = (SmallRng::seed_from_u64(seed), valid_frames());
    let mut accepted = 0;
    for round in 0..ROUNDS {
        let mut bytes = frames[round % frames.len()].clone();
        for _ in 0..random.random_range(1..4) {
            let at = random.random_range(0..bytes.len());
            bytes[at] = if random.random() {
                random.random()
            } else {
                NOTABLE_BYTES[random.random_range(0..NOTABLE_BYTES.len())]
            };
        }
        accepted += usize::from(parse(bytes).is_some());
    }
    assert!((1..ROUNDS).contains(&accepted), "{accepted} frames were accepted");
}

/// Encodes an array of `count` nulls, with an encoded descriptor unless `descriptor` is empty.
fn null_array(count: u32, descriptor: &[u8]) -> Vec<u8> {
    let mut contents = count.to_be_bytes().to_vec();
    if !descriptor.is_empty() {
        contents.push(0);
        contents.extend_from_slice(descriptor);
    }
    contents.push(0x40);
    let mut bytes = vec![0xf0];
    bytes.extend(u32::try_from(contents.len()).unwrap().to_be_bytes());
    bytes.extend(contents);
    bytes
}

fn encoded(value: &AmqpValue) -> Vec<u8> {
    let mut bytes = Vec::new();
    value.write(&mut bytes);
    bytes
}

#[test]
fn arrays_cannot_exceed_the_decoded_size_limit() {
    let large_descriptor = null_array(1024, &encoded(&AmqpValue::Binary(vec![0; 60_000])));
    let nested_descriptor = null_array(1024, &null_array(1024, &[]));
    // An array of 50 arrays, each with 255 nulls.
    let mut nested_arrays = vec![0xe0, 152, 50, 0xe0];
    nested_arrays.extend([2u8, 255, 0x40].repeat(50));
    for bytes in [large_descriptor, nested_descriptor, nested_arrays] {
        assert_eq!(AmqpReader::new(&bytes).value().err(), Some(TOO_LARGE));
    }
}

#[test]
fn consecutive_values_share_the_decoded_size_limit() {
    let bytes = null_array(1024, &[]).repeat(2);
    let mut reader = AmqpReader::new(&bytes);
    assert!(reader.value().is_ok());
    assert_eq!(reader.value().err(), Some(TOO_LARGE));
}

#[test]
fn batched_messages_share_the_decoded_size_limit() {
    let mut message = vec![0, 0x53, 0x77];
    message.extend(null_array(1024, &[]));
    let data = AmqpValue::Described(AmqpValue::Ulong(0x75).into(), AmqpValue::Binary(message).into());
    let section = encoded(&data);
    assert!(AmqpMessage::read_all(BATCH_FORMAT, &section).is_ok());
    assert_eq!(
        AmqpMessage::read_all(BATCH_FORMAT, &section.repeat(2)).err(),
        Some(TOO_LARGE)
    );
}

#[test]
fn densest_list_is_within_the_decoded_size_limit() {
    let list = AmqpValue::List(vec![AmqpValue::Null; 65_000]);
    assert!(AmqpReader::new(&encoded(&list)).value() == Ok(list));
}

/// Measures a value independently of the reader's accounting.
fn decoded_bytes(value: &AmqpValue) -> usize {
    let heap_bytes: usize = match value {
        AmqpValue::Binary(bytes) => bytes.len(),
        AmqpValue::Text(text) | AmqpValue::Symbol(text) => text.len(),
        AmqpValue::List(values) => values.iter().map(decoded_bytes).sum(),
        AmqpValue::Map(pairs) => pairs
            .iter()
            .map(|(key, value)| decoded_bytes(key) + decoded_bytes(value))
            .sum(),
        AmqpValue::Described(descriptor, value) => decoded_bytes(descriptor) + decoded_bytes(value),
        _ => 0,
    };
    size_of::<AmqpValue>() + heap_bytes
}

/// Passes `body` to every parser as a frame body, and checks the total size of its values.
fn check_body(body: &[u8]) {
    let mut frame = Vec::new();
    AmqpFrame::put(&mut frame, AmqpFrameType::Amqp, 0, |out| out.extend_from_slice(body));
    let _ = parse(frame);
    let _ = AmqpMessage::read(body);
    let _ = AmqpMessage::read_all(BATCH_FORMAT, body);
    let (mut reader, mut total) = (AmqpReader::new(body), 0);
    while let Ok(value) = reader.value() {
        total += decoded_bytes(&value);
    }
    assert!(total <= decoded_bytes_max(body.len()), "decoded {total} bytes");
}

fn fuzz_byte() -> impl Strategy<Value = u8> {
    prop_oneof![any::<u8>(), 0u8..8, select(NOTABLE_BYTES.to_vec())]
}

proptest! {
    // `PROPTEST_CASES` and `PROPTEST_RNG_SEED` override these values.
    #![proptest_config(ProptestConfig {
        cases: 4096,
        rng_seed: RngSeed::Fixed(1),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn random_bytes_decode_to_a_bounded_size(bytes in vec(fuzz_byte(), 0..256)) {
        check_body(&bytes);
        let _ = parse(bytes);
    }

    #[test]
    fn mutated_frames_decode_to_a_bounded_size(
        mut bytes in select(valid_frames()),
        edits in vec((any::<Index>(), fuzz_byte()), 0..4),
        cut in any::<Index>(),
    ) {
        for (at, byte) in edits {
            let at = at.index(bytes.len());
            bytes[at] = byte;
        }
        // The body follows the 8-byte frame header.
        let body = &bytes[8..];
        check_body(body);
        check_body(&body[..cut.index(body.len())]);
        let _ = parse(bytes);
    }

    #[test]
    fn nested_arrays_decode_to_a_bounded_size(counts in vec(0u32..64, 1..5), copies in 1usize..8) {
        let array = counts.iter().fold(Vec::<u8>::new(), |descriptor, count| null_array(*count, &descriptor));
        check_body(&array.repeat(copies));
    }
}
