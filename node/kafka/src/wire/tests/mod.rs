//! The request header, the primitive types and the parser of every API and version accept or reject random and
//! corrupted input, never panic, and produce output that is proportional to the input.

mod valid_requests;

use std::fmt::Debug;

use cluster::config::FeedLimits;
use proptest::collection::vec;
use proptest::prelude::{any, ProptestConfig, Strategy};
use proptest::sample::{select, Index};
use proptest::test_runner::RngSeed;
use proptest::{prop_oneof, proptest};

use self::valid_requests::{api_versions, header, request};
use super::{KafkaApi, KafkaReader, KafkaRequestHeader, KafkaWriter, MalformedKafkaRequest};
use crate::{configs, parse, produce, topics};

/// Maximum ratio of a parser's output to the request. In a Produce response, every partition gets an error message.
const OUTPUT_RATIO_MAX: usize = 32;
/// The bytes of null and extreme lengths.
const EXTREME_BYTES: [u8; 4] = [0, 0x7f, 0x80, 0xff];

/// Approximates the memory of a parsed request by the length of its debug representation.
fn debug_len(parsed: impl Debug) -> usize {
    format!("{parsed:?}").len()
}

/// Reads a body as `connection` does, and returns the size of the parsed request, or of the response if that needs no
/// cluster. The match is exhaustive, so that a new API cannot be omitted.
fn read_body(api: KafkaApi, version: i16, reader: &mut KafkaReader<'_>) -> Result<usize, MalformedKafkaRequest> {
    Ok(match api {
        KafkaApi::Produce => produce::reject(version, reader)?.as_ref().map_or(0, KafkaWriter::len),
        KafkaApi::Fetch => debug_len(parse::fetch(version, reader)?),
        KafkaApi::ListOffsets => debug_len(parse::list_offsets(version, reader)?),
        // An authenticated client's request is read in the same way.
        KafkaApi::Metadata => topics::unauthenticated_metadata(version, reader)?.len(),
        KafkaApi::OffsetCommit => debug_len(parse::offset_commit(version, reader)?),
        KafkaApi::OffsetFetch => debug_len(parse::offset_fetch(reader)?),
        KafkaApi::FindCoordinator => debug_len(parse::find_coordinator(version, reader)?),
        KafkaApi::JoinGroup => {
            let (group, join) = parse::join_group(version, reader)?;
            let subscriptions = join
                .protocols
                .iter()
                .map(|(_, metadata)| parse::subscription(&mut KafkaReader::new(metadata)).unwrap_or_default());
            let subscriptions: Vec<Vec<String>> = subscriptions.collect();
            debug_len((group, join, subscriptions))
        }
        KafkaApi::Heartbeat => debug_len(parse::heartbeat(version, reader)?),
        KafkaApi::LeaveGroup => debug_len(parse::leave_group(version, reader)?),
        KafkaApi::SyncGroup => debug_len(parse::sync_group(version, reader)?),
        KafkaApi::DescribeConfigs => configs::describe(FeedLimits::default(), version, reader)?.len(),
        // These handlers read a single primitive.
        KafkaApi::DescribeGroups | KafkaApi::DeleteGroups => debug_len(reader.list(KafkaReader::text)?),
        KafkaApi::SaslHandshake => reader.text()?.len(),
        KafkaApi::SaslAuthenticate => reader.bytes()?.len(),
        // These handlers ignore the body.
        KafkaApi::ApiVersions | KafkaApi::InitProducerId | KafkaApi::ListGroups => 0,
    })
}

/// Passes `bytes` to the primitive parsers, and then reads them as a request. Returns whether it is accepted.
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
    let Ok(KafkaRequestHeader {
        api, version, client, ..
    }) = KafkaRequestHeader::read(&mut reader)
    else {
        return false;
    };
    assert!(client.len() <= bytes.len());
    let Some(Ok(output_bytes)) = api.map(|api| read_body(api, version, &mut reader)) else {
        return false;
    };
    assert!(
        output_bytes <= OUTPUT_RATIO_MAX * bytes.len(),
        "{api:?} v{version}: {output_bytes} bytes of output for {bytes:02x?}"
    );
    true
}

#[test]
fn valid_requests_are_accepted_and_truncated_ones_rejected() {
    for (api, key, version) in api_versions() {
        let bytes = request(api, key, version);
        assert!(check(&bytes), "{api:?} v{version} was rejected");
        for cut in 0..bytes.len() {
            assert!(
                !check(&bytes[..cut]),
                "{api:?} v{version} was accepted with only {cut} bytes"
            );
        }
    }
}

/// Reaches every length and count of every request, which random edits do not guarantee.
#[test]
fn extreme_bytes_at_any_position_produce_bounded_output() {
    for (api, key, version) in api_versions() {
        let valid = request(api, key, version);
        for at in 0..valid.len() {
            for byte in EXTREME_BYTES {
                let mut bytes = valid.clone();
                bytes[at] = byte;
                check(&bytes);
            }
        }
    }
}

/// Prefers the bytes of small, null and extreme lengths.
fn fuzz_byte() -> impl Strategy<Value = u8> {
    prop_oneof![any::<u8>(), 0u8..4, select(EXTREME_BYTES.to_vec())]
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
    fn random_bodies_produce_bounded_output(
        (_, key, version) in select(api_versions()),
        body in vec(fuzz_byte(), 0..256),
    ) {
        check(&[header(key, version).into_bytes(), body].concat());
    }

    #[test]
    fn mutated_requests_produce_bounded_output(
        (api, key, version) in select(api_versions()),
        edits in vec((any::<Index>(), fuzz_byte()), 1..4),
    ) {
        let mut bytes = request(api, key, version);
        for (at, byte) in edits {
            let at = at.index(bytes.len());
            bytes[at] = byte;
        }
        check(&bytes);
    }
}
