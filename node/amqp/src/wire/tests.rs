//! The parsers accept or reject randomly corrupted input and never panic. `HOLDFAST_SEED` sets the seed.

use rand::rngs::SmallRng;
use rand::{Rng as _, SeedableRng as _};

use super::performative::described;
use super::{
    AmqpBody, AmqpFrame, AmqpFrameType, AmqpMessage, AmqpReader, AmqpValue, Attach, FlowFrame, Performative, Transfer,
};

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
    let _ = AmqpMessage::read_all(0x8001_3700, payload);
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
            bytes[at] = match random.random() {
                true => random.random(),
                false => NOTABLE_BYTES[random.random_range(0..NOTABLE_BYTES.len())],
            };
        }
        accepted += usize::from(parse(bytes).is_some());
    }
    assert!((1..ROUNDS).contains(&accepted), "{accepted} frames were accepted");
}
