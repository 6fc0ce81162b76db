//! The request header, the primitive types and the Produce parser accept or reject random and corrupted input, never
//! panic, and produce output that is proportional to the input.

use proptest::collection::vec;
use proptest::prelude::{any, ProptestConfig, Strategy};
use proptest::sample::{select, Index};
use proptest::test_runner::RngSeed;
use proptest::{prop_oneof, proptest};

use super::{KafkaApi, KafkaReader, KafkaRequestHeader, KafkaWriter};
use crate::produce;

/// Maximum ratio of a Produce response to its request. Every partition gets an error message.
const RESPONSE_RATIO_MAX: usize = 32;

fn produce_request(version: i16) -> Vec<u8> {
    let mut out = KafkaWriter::default();
    out.i16(0); // API key
    out.i16(version);
    out.i32(7); // correlation ID
    out.text("client");
    out.text_or_none(None); // transactional ID
    out.i16(1); // acks
    out.i32(1_000); // timeout in milliseconds
    out.list(["telemetry", "changes"], |out, topic| {
        out.text(topic);
        out.list(0..3, |out, partition| {
            out.i32(partition);
            out.bytes(b"records");
        });
    });
    out.into_bytes()
}

/// Passes `bytes` to every parser. Returns whether they are a Produce request that gets a response.
fn check(bytes: &[u8]) -> bool {
    if let Ok(texts) = KafkaReader::new(bytes).list(KafkaReader::text) {
        assert!(texts.iter().map(|text| 2 + text.len()).sum::<usize>() <= bytes.len());
    }
    if let Ok(lists) = KafkaReader::new(bytes).list(|reader| reader.list(KafkaReader::i64)) {
        assert!(lists.iter().map(|list| 4 + 8 * list.len()).sum::<usize>() <= bytes.len());
    }
    if let Ok(copy) = KafkaReader::new(bytes).bytes() {
        assert!(copy.len() <= bytes.len());
    }
    let mut reader = KafkaReader::new(bytes);
    let Ok(header) = KafkaRequestHeader::read(&mut reader) else {
        return false;
    };
    assert!(header.client.len() <= bytes.len());
    let Ok(Some(response)) = produce::reject(header.version, &mut reader) else {
        return false;
    };
    assert!(response.len() <= RESPONSE_RATIO_MAX * bytes.len());
    header.api == Some(KafkaApi::Produce)
}

/// Prefers the bytes of small, null and extreme lengths.
fn fuzz_byte() -> impl Strategy<Value = u8> {
    prop_oneof![any::<u8>(), 0u8..4, select(vec![0u8, 0x7f, 0x80, 0xff])]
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
    fn random_bytes_produce_bounded_output(bytes in vec(fuzz_byte(), 0..256)) {
        check(&bytes);
    }

    #[test]
    fn mutated_requests_produce_bounded_output(
        version in 3i16..=8,
        edits in vec((any::<Index>(), fuzz_byte()), 1..4),
        cut in any::<Index>(),
    ) {
        let mut bytes = produce_request(version);
        assert!(check(&bytes), "the valid request was rejected");
        assert!(!check(&bytes[..cut.index(bytes.len())]), "a truncated request was accepted");
        for (at, byte) in edits {
            let at = at.index(bytes.len());
            bytes[at] = byte;
        }
        check(&bytes);
    }
}
