//! Tests of the line protocol.
#![allow(clippy::unwrap_used)]

use proptest::prelude::*;

use super::*;
use crate::payload::tests::mutated;
use crate::payload::VALUES_MAX;

fn decode_bytes(body: &[u8]) -> Result<DecodedPayload, PayloadError> {
    decode(&TelemetryMessage {
        body: body.to_vec(),
        ..Default::default()
    })
}

fn readings(text: &str) -> Vec<SenmlReading> {
    decode_bytes(text.as_bytes()).unwrap().readings
}

#[test]
fn types_and_escapes_are_read() {
    for (line, series, body) in [
        (
            "m a=1,b=-2i,c=18446744073709551615u,d=1e+06,e=T,f=false,g=NaN",
            "m{}",
            json!({ "measurement": "m", "a": 1.0, "b": -2, "c": u64::MAX, "d": 1e6, "e": true, "f": false, "g": null }),
        ),
        (
            r#"my\ m\,x=1,z=a\ b\,c\=d,p\ k=C:\dir f\=1="say \"a, b\" \\ \d""#,
            r"my m,x=1{p k=C:\dir,z=a b,c=d}",
            json!({ "measurement": "my m,x=1", "z": "a b,c=d", "p k": r"C:\dir", "f=1": r#"say "a, b" \ \d"# }),
        ),
        (
            "# comment\r\n\n  größe,t=é  t=\"one\n# two\",measurement=1i  \r\n",
            "größe{t=é}",
            json!({ "measurement_tag": "größe", "measurement": 1, "t_tag": "é", "t": "one\n# two" }),
        ),
    ] {
        let found: Vec<_> = readings(line).into_iter().map(|it| (it.component, it.body)).collect();
        assert_eq!(found, [(Some(series.to_owned()), body)]);
    }
}

#[test]
fn readings_are_ordered_by_time_in_any_precision() {
    let all = readings(
        "m v=5i\nm v=4i 1800000002\nm v=1i 1800000000123456789\nm v=3i 1800000001000\nn v=2i 1800000000123456\n",
    );
    let found = all
        .iter()
        .map(|it| json!([it.body["v"], it.time.map(|at| at.0 % 10_000), it.is_continuation()]));
    assert_eq!(
        found.collect::<Json>(),
        json!([
            [1, 123, false],
            [2, 123, true],
            [3, 1000, false],
            [4, 2000, false],
            [5, null, false]
        ])
    );
}

#[test]
fn errors_name_the_line_and_the_cause() {
    for (text, cause) in [
        ("m v=1\n\nm v=21,5", "line 3: field 5 has no value"),
        ("m v=ON", "line 1: field v: the value is not"),
        ("m v=1.5i", "the value is not"),
        ("m v=1e999", "the value is not"),
        ("m v=\"a", "closing quote"),
        ("m v=\"a\"b", "unexpected text"),
        ("m v=1 2 3", "unexpected text"),
        ("m v=1 -5", "the time must be"),
        ("m,t= v=1", "a tag value is missing"),
        ("21.5", "no fields"),
        ("", "no line"),
        (&"m v=1\n".repeat(VALUES_MAX / 2 + 1), "more than"),
        (&format!("{} v=1", "m".repeat(SERIES_BYTES_MAX + 1)), "exceed"),
    ] {
        let error = decode_bytes(text.as_bytes()).unwrap_err().0;
        assert!(error.contains(cause), "{error}");
    }
}

fn escape(text: &str, special: &[char]) -> String {
    let escaped = |it: char| special.contains(&it).then_some('\\').into_iter().chain([it]);
    text.chars().flat_map(escaped).collect()
}

proptest! {
    #[test]
    fn fuzzed_influx(bytes in mutated(b"a\\ b,c=d e=\"f\\\"\",g=1i 1800000000000000000\n#h\ni j=t\n".to_vec())) {
        let readings = decode_bytes(&bytes).unwrap_or_default().readings;
        prop_assert!(readings.iter().all(|reading| reading.body.get(MEASUREMENT).is_some()));
    }

    /// Telegraf removes the backslashes at the end of a name, which could not be read.
    #[test]
    fn fuzzed_influx_lines_keep_their_values(
        name in r#"[a-c ,="é\\]{0,6}[a-c ,=]"#,
        text in "[a ,=\"é\\\\\n#]{0,8}",
        number in -1e30..1e30_f64,
    ) {
        let (key, quoted) = (escape(&name, &[',', ' ', '=']), escape(&text, &['"', '\\']));
        let line = format!("{key},t{key}={key} {key}=\"{quoted}\",n={number} 1800000000000000000\n");
        prop_assert!(is_line_protocol(line.as_bytes()));
        let expected = json!({ MEASUREMENT: name, format!("t{name}"): name, name.clone(): text, "n": number });
        let bodies: Vec<_> = readings(&line.repeat(2)).into_iter().map(|it| it.body).collect();
        prop_assert_eq!(bodies, vec![expected; 2]);
    }
}
