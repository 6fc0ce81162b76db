//! Compares the encoder with Google's Python library, which produced the expected bytes.

use super::super::raw::parse_hex;
use super::*;

const DESCRIPTOR: &[u8] = include_bytes!("../../../tests/data/meter.pb");

fn encode(json: &str) -> Result<Vec<u8>, String> {
    let (encoder, mut out) = (ProtobufEncoder::new(DESCRIPTOR, Some("Reading"))?, Vec::new());
    encoder
        .encode(&serde_json::from_str(json).unwrap(), &mut out)
        .map(|()| out)
}

#[test]
fn encoding_matches_the_reference_library() {
    for (json, expected) in [
        (
            r#"{"device":"d-1","n":"18446744073709551615","t":-1.5,"delta":-3,"offset":-1.0,"mode":"ON"}"#,
            "0a03642d3110ffffffffffffffffff0119000000000000f8bf200528ffffffffffffffffff013001",
        ),
        (
            r#"{"samples":[1,-2],"blob":"AP8=","places":[{"lat":52.5},{}],"labels":{"7":"x"}}"#,
            "3a0801000000feffffff420200ff4a050d000052424a0052050807120178",
        ),
        (
            r#"{"takenAt":"2026-01-01T00:00:01.250Z","uptime":1.5,"open":true}"#,
            "5a0b0881f2d6ca061080e59a77620808011080cab5ee016a020801",
        ),
        (r#"{"n":0,"device":"","charging":false,"t":null}"#, "7000"),
    ] {
        assert_eq!(encode(json), parse_hex(expected), "{json}");
    }
}

#[test]
fn values_that_do_not_fit_name_their_field() {
    for (json, expected) in [
        (r#"{"temp":1}"#, "acme.Reading has no field \"temp\"; it has device, n"),
        (r#"{"n":-1}"#, "field n: -1 is not a valid uint64"),
        (
            r#"{"delta":1.5}"#,
            "field delta: 1.5 is not a valid sint32; ${NAME:0} rounds",
        ),
        (
            r#"{"offset":2147483648}"#,
            "field offset: 2147483648 is not a valid int32",
        ),
        (r#"{"mode":"on"}"#, "use OFF, ON"),
        (r#"{"places":[{"lat":"north"}]}"#, "field places: field lat:"),
        ("[1]", "[1] is not a valid acme.Reading"),
    ] {
        let error = encode(json).unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
    let source = include_bytes!("../../../tests/data/meter.proto");
    assert!(ProtobufEncoder::new(source, None).unwrap_err().contains("protoc"));
    assert!(ProtobufEncoder::new(DESCRIPTOR, None)
        .unwrap_err()
        .contains("acme.Reading"));
}
