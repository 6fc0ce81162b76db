//! The same readings in JSON, CBOR and Protobuf, and one of their values as text.

use std::collections::BTreeMap;

use base64::prelude::{Engine, BASE64_STANDARD};
use node_api::decoders::DecoderBody;
use prost::Message;
use prost_reflect::prost_types::field_descriptor_proto::Type;
use prost_reflect::prost_types::{DescriptorProto, FieldDescriptorProto, FileDescriptorProto, FileDescriptorSet};

/// In alphabetical order, which is also that of the field numbers.
pub const FIELDS: [&str; 12] = [
    "battery",
    "current",
    "flow",
    "humidity",
    "level",
    "power",
    "pressure",
    "speed",
    "temperature",
    "torque",
    "vibration",
    "voltage",
];
const READINGS: u32 = 997;

pub fn value(reading: u32, field: u32) -> f64 {
    f64::from((reading * 13 + field).wrapping_mul(2_654_435_761) % 100_000) / 1000.0
}

pub fn encoded(format: &str) -> Vec<Vec<u8>> {
    let encode = |reading: u32| {
        let value = |field| value(reading, field);
        let values: BTreeMap<_, _> = FIELDS.into_iter().zip((0..).map(value)).collect();
        let mut bytes = Vec::new();
        match format {
            "json" => serde_json::to_writer(&mut bytes, &values).expect("numbers can be serialized"),
            "text" => bytes = value(0).to_string().into_bytes(),
            "cbor" => minicbor::encode(&values, &mut bytes).expect("numbers can be serialized"),
            _ => (1..)
                .zip(values.values())
                .for_each(|(number, value)| prost::encoding::double::encode(number, value, &mut bytes)),
        }
        bytes
    };
    (0..READINGS).map(encode).collect()
}

pub fn decoder(format: &str) -> DecoderBody {
    let field = |(number, name): (i32, &str)| FieldDescriptorProto {
        name: Some(name.to_owned()),
        number: Some(number),
        r#type: Some(Type::Double.into()),
        ..Default::default()
    };
    let message = DescriptorProto {
        name: Some("Reading".to_owned()),
        field: (1..).zip(FIELDS).map(field).collect(),
        ..Default::default()
    };
    let file = vec![FileDescriptorProto {
        name: Some("bench.proto".to_owned()),
        message_type: vec![message],
        ..Default::default()
    }];
    let descriptor = (format == "protobuf").then(|| BASE64_STANDARD.encode(FileDescriptorSet { file }.encode_to_vec()));
    DecoderBody {
        format: format.to_owned(),
        descriptor,
        ..DecoderBody::default()
    }
}
