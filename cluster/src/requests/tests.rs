//! Wire compatibility tests for requests and responses between versions.

use std::collections::BTreeSet;
use std::fmt::Debug;

use actors::wire::codec;
use serde::de::DeserializeOwned;
use serde::Serialize;

use super::protocol::{AnyRequest, RpcResult};

/// Messages as written by the first version with protocol 4. Each line has the kind (`ask` for a request, `told` for a
/// response), the bytes, and the debug text in that version.
const STORED: &str = include_str!("protocol.txt");

/// Extracts field names and values. Type names are ignored, because they may change.
fn fields(debug_text: &str) -> Vec<&str> {
    let words = debug_text.split(|c: char| !c.is_alphanumeric() && c != '_');
    let is_type = |word: &&str| word.starts_with(|c: char| c.is_uppercase());
    words.filter(|word| !word.is_empty() && !is_type(word)).collect()
}

fn check<T: Serialize + DeserializeOwned + Debug>(bytes: &[u8], debug_text: &str) {
    let read: T = codec::decode(bytes).unwrap();
    let text = format!("{read:?}");
    // Fields added since then may appear between the original ones.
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
    assert!(
        (0..25).eq(requests) && (0..19).eq(responses),
        "every original request and response must have a line"
    );
}
