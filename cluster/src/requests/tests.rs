//! What travels between nodes of two versions.

use std::collections::BTreeSet;
use std::fmt::Debug;

use actors::wire::codec;
use serde::de::DeserializeOwned;
use serde::Serialize;

use super::protocol::{AnyRequest, RpcResult};

/// As the first version with protocol 4 writes them: an `ask` or what is `told`, its bytes, and what they mean there.
const STORED: &str = include_str!("protocol.txt");

/// Fields and their values; types may be called otherwise.
fn fields(debug_text: &str) -> Vec<&str> {
    let words = debug_text.split(|c: char| !c.is_alphanumeric() && c != '_');
    let is_type = |word: &&str| word.starts_with(|c: char| c.is_uppercase());
    words.filter(|word| !word.is_empty() && !is_type(word)).collect()
}

fn check<T: Serialize + DeserializeOwned + Debug>(bytes: &[u8], debug_text: &str) {
    let read: T = codec::decode(bytes).unwrap();
    let text = format!("{read:?}");
    // What was added since has fields between the others.
    let mut actual = fields(&text).into_iter();
    for expected in fields(debug_text) {
        assert!(
            actual.any(|field| field == expected),
            "{expected} is missing: {debug_text} was read as {text}"
        );
    }
    assert_eq!(codec::encode(&read), bytes, "{debug_text}");
}

fn bytes(hex: &str) -> Vec<u8> {
    let pairs = (0..hex.len()).step_by(2).map(|at| &hex[at..at + 2]);
    pairs.map(|pair| u8::from_str_radix(pair, 16).unwrap()).collect()
}

#[test]
fn wire_format_matches_other_versions() {
    let (mut requests, mut responses) = (BTreeSet::<u8>::new(), BTreeSet::<u8>::new());
    for line in STORED.lines() {
        let mut parts = line.splitn(3, ' ');
        let (kind, hex, debug_text) = (parts.next().unwrap(), parts.next().unwrap(), parts.next().unwrap());
        let bytes = bytes(hex);
        match kind {
            "ask" => {
                check::<AnyRequest>(&bytes, debug_text);
                requests.insert(bytes[0]);
            }
            _ => {
                check::<RpcResult>(&bytes, debug_text);
                responses.extend(bytes.get(1).filter(|_| bytes[0] == 0));
            }
        }
    }
    assert!((0..25).eq(requests) && (0..19).eq(responses), "each has a line");
}
