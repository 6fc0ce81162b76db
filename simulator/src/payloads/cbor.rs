//! Encodes JSON as CBOR (RFC 8949), with definite lengths.

use minicbor::encode::{Error, Write};
use minicbor::Encoder;
use serde_json::Value;

/// Appends `json` to `out`. A key such as `"-2"` becomes an integer key, as SenML and most constrained devices use.
pub fn encode(json: &Value, out: &mut Vec<u8>) -> Result<(), String> {
    write(json, &mut Encoder::new(out)).map_err(|error| error.to_string())
}

fn write<W: Write>(json: &Value, cbor: &mut Encoder<W>) -> Result<(), Error<W::Error>> {
    match json {
        Value::Null => cbor.null(),
        Value::Bool(value) => cbor.bool(*value),
        Value::Number(number) => match (number.as_u64(), number.as_i64(), number.as_f64().unwrap_or_default()) {
            (Some(unsigned), ..) => cbor.u64(unsigned),
            (_, Some(signed), _) => cbor.i64(signed),
            (.., float) if f64::from(float as f32) == float => cbor.f32(float as f32),
            (.., float) => cbor.f64(float),
        },
        Value::String(text) => cbor.str(text),
        Value::Array(items) => {
            cbor.array(items.len() as u64)?;
            return items.iter().try_for_each(|item| write(item, cbor));
        }
        Value::Object(members) => {
            cbor.map(members.len() as u64)?;
            for (key, value) in members {
                match key.parse::<i64>().ok().filter(|number| number.to_string() == *key) {
                    Some(number) => cbor.i64(number)?,
                    None => cbor.str(key)?,
                };
                write(value, cbor)?;
            }
            return Ok(());
        }
    }
    .map(drop)
}

#[cfg(test)]
mod tests {
    use super::super::raw::parse_hex;
    use super::*;

    /// The expected bytes are examples from RFC 8949, appendix A, except for the last two.
    #[test]
    fn encoding_matches_the_specification() {
        for (json, expected) in [
            ("1000000", "1a000f4240"),
            ("18446744073709551615", "1bffffffffffffffff"),
            ("-1000", "3903e7"),
            ("1.1", "fb3ff199999999999a"),
            ("100000.0", "fa47c35000"),
            ("[true, null]", "82f5f6"),
            (r#""\u6c34""#, "63e6b0b4"),
            (r#"{"1": 2, "3": 4}"#, "a201020304"),
            (r#"{"a": 1, "b": [2, 3]}"#, "a26161016162820203"),
            (r#"{"-2": 0}"#, "a12100"),
            (r#"{"01": 0}"#, "a162303100"),
        ] {
            let mut out = Vec::new();
            encode(&serde_json::from_str(json).unwrap(), &mut out).unwrap();
            assert_eq!(out, parse_hex(expected).unwrap(), "{json}");
        }
    }
}
