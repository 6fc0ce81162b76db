//! Generates the scenario that `sim init --model` writes: a fleet whose devices conform to a DTDL model.

use serde_json::{json, Map, Value};

use super::limits::{FILE_BYTES_MAX, PAYLOAD_BYTES_MAX, VARIABLES_MAX};

/// Keeps the initial report well below the default size limit of a twin section.
const REPORTED_BYTES_MAX: usize = 16 << 10;
/// Payload templates cannot format larger numbers exactly.
const VARIABLE_MAGNITUDE_MAX: f64 = 1e12;

/// Typical ranges by unit symbol.
const UNIT_RANGES: &[(&str, f64, f64)] = &[
    ("°C", 18.0, 26.0),
    ("°F", 64.0, 79.0),
    ("K", 291.0, 299.0),
    ("%", 30.0, 70.0),
    ("unity", 0.0, 1.0),
    ("Pa", 99_000.0, 103_000.0),
    ("hPa mbar", 990.0, 1_030.0),
    ("kPa", 99.0, 103.0),
    ("bar A kW", 1.0, 5.0),
    ("psi", 14.0, 70.0),
    ("V", 11.0, 13.0),
    ("mV", 3_000.0, 3_600.0),
    ("Hz", 49.0, 51.0),
    ("lx lm W", 100.0, 800.0),
    ("dB", 35.0, 75.0),
    ("ppm", 400.0, 1_200.0),
    ("rpm", 1_200.0, 1_800.0),
    ("m/s² rad rad/s", -2.0, 2.0),
    ("m/s g", 0.0, 10.0),
    ("°", 0.0, 90.0),
];
/// Typical ranges of fields without a unit, by a word in their name.
const NAME_RANGES: &[(&str, f64, f64)] = &[
    ("temp temperature", 18.0, 26.0),
    ("humid humidity", 30.0, 70.0),
    ("pressure", 990.0, 1_030.0),
    ("co2", 400.0, 1_200.0),
    ("rssi", -90.0, -50.0),
    ("lat latitude coordinates", 47.0, 48.0),
    ("lon lng longitude", 11.0, 12.0),
];

/// Returns the text of a complete scenario.
///
/// # Errors
/// Fails if the model is empty, or too large for a message or a scenario file.
pub fn scenario_from_model(model: &dtdl::DeviceModel) -> Result<String, String> {
    let id = &model.id;
    if model.fields().is_empty() {
        return Err(format!(
            "{id} has no telemetry, properties or commands; use another model"
        ));
    }
    let schema = model.json_schema();
    let sections = &schema["properties"];
    let mut text = format!(
        r#"# Generated from a DTDL model. Validate it with `holdfast sim check FILE`.

name = "{id}"
seed = 42

[target]               # default: --dir or --url, or else the cluster or `holdfast dev` on this machine

[[fleet]]
name = "{fleet}"
profile = "device"
count = 20

[[phase]]
kind = "steady"
duration = "60s"

[profile.device]
title = "Implements {id}"
model = "{id}"
real_time = true
"#,
        fleet = fleet_name(id)
    );
    let mut builder = ModelPayloadBuilder::default();
    let payload = builder.template("", &sections["telemetry"]);
    if payload != "{}" {
        let payload = toml::Value::from(payload.as_str());
        text += &format!("\n[[profile.device.stream]]\ninterval = \"5s\"\njitter = 0.1\npayload = {payload}\n");
        text += "\n[profile.device.var]\n";
        text.extend(
            builder
                .variables
                .iter()
                .map(|(name, definition)| format!("{name} = {{ {definition} }}\n")),
        );
    }
    text += &twin_tables(sections);
    if properties(&sections["commands"]).next().is_some() {
        text += "\n[profile.device.methods]\ndelay_secs = { uniform = [0.0, 0.05] }\n";
    }
    if payload.len() > PAYLOAD_BYTES_MAX as usize || text.len() as u64 > FILE_BYTES_MAX {
        return Err(format!(
            "{id} is too large to simulate; use a model with less telemetry"
        ));
    }
    Ok(text)
}

/// Builds a payload template from a JSON schema.
#[derive(Default)]
struct ModelPayloadBuilder {
    /// Names and TOML definitions.
    variables: Vec<(String, String)>,
}

impl ModelPayloadBuilder {
    fn template(&mut self, name: &str, schema: &Value) -> String {
        // The escape prevents an enum value from being read as a placeholder.
        self.dynamic_template(name, schema)
            .unwrap_or_else(|| constant(name, schema).to_string().replace('$', "\\u0024"))
    }

    /// Returns `None` if the value must be constant.
    fn dynamic_template(&mut self, name: &str, schema: &Value) -> Option<String> {
        if let Some(values) = schema["enum"].as_array() {
            return self.choice(name, values);
        }
        match schema["type"].as_str()? {
            "boolean" => self.choice(name, &[json!(false), json!(true)]),
            "string" if schema["format"] == "date-time" => Some("\"${time}\"".to_owned()),
            "number" | "integer" => self.walk(name, schema),
            // Only GeoJSON arrays have a minimum length. They are constant, so that polygons stay closed.
            "array" if schema["minItems"].is_null() => Some(self.template(name, &schema["items"]))
                .filter(|item| item != "null")
                .map(|item| format!("[{item}]")),
            "object" => {
                let members: Vec<_> = properties(schema)
                    .map(|(name, schema)| format!("\"{name}\":{}", self.template(name, schema)))
                    .collect();
                Some(format!("{{{}}}", members.join(",")))
            }
            _ => None,
        }
    }

    fn choice(&mut self, name: &str, values: &[Value]) -> Option<String> {
        if values.len() < 2 {
            return None;
        }
        let texts = toml::Value::from(Vec::from_iter(values.iter().map(Value::to_string)));
        let variable = self.variable(name, format!("kind = \"choice\", of = {texts}"))?;
        Some(format!("${{{variable}}}"))
    }

    fn walk(&mut self, name: &str, schema: &Value) -> Option<String> {
        let (low, high) = typical_range(name, schema);
        let (decimals, scale) = if schema["type"] == "integer" {
            (0, 1.0)
        } else {
            (2, 100.0)
        };
        // Rounding the bounds inward keeps formatted values within the range.
        let (low, high) = ((low * scale).ceil() / scale, (high * scale).floor() / scale);
        if low >= high || low.abs().max(high.abs()) > VARIABLE_MAGNITUDE_MAX {
            return None;
        }
        let [start, spread, step] =
            [low.midpoint(high), (high - low) / 4.0, (high - low) / 20.0].map(|number| (number * 1e4).round() / 1e4);
        let motion = format!("start = {start}, spread = {spread}, step = {step}, pull = 0.02");
        let variable = self.variable(name, format!("kind = \"walk\", {motion}, min = {low}, max = {high}"))?;
        Some(format!("${{{variable}:{decimals}}}"))
    }

    /// Defines a variable and returns its name. At the limit, returns one with the same definition if there is one.
    fn variable(&mut self, field: &str, definition: String) -> Option<&str> {
        if self.variables.len() < VARIABLES_MAX {
            // The number distinguishes it from built-in placeholders and from other fields of the same name.
            self.variables
                .push((format!("{field}_{}", self.variables.len() + 1), definition.clone()));
        }
        let (name, _) = self.variables.iter().rfind(|(_, other)| *other == definition)?;
        Some(name)
    }
}

fn twin_tables(sections: &Value) -> String {
    let numeric = properties(&sections["desired"])
        .filter(|(_, schema)| schema["type"] == "number" || schema["type"] == "integer");
    let obey = toml::Value::from(Vec::from_iter(numeric.map(|(name, _)| name)));
    let mut reported = String::new();
    for (name, schema) in properties(&sections["reported"]) {
        let Ok(value) = toml::Value::try_from(constant(name, schema)) else {
            continue;
        };
        let line = format!("{name} = {value}\n");
        if reported.len() + line.len() <= REPORTED_BYTES_MAX {
            reported += &line;
        }
    }
    format!("\n[profile.device.twin]\nobey = {obey}\n\n[profile.device.twin.reported]\n{reported}")
}

/// The properties of an object schema. A map has one example key.
fn properties(schema: &Value) -> impl Iterator<Item = (&str, &Value)> {
    let declared = schema["properties"].as_object().into_iter().flatten();
    declared
        .map(|(name, schema)| (name.as_str(), schema))
        .chain(schema.get("additionalProperties").map(|values| ("key1", values)))
}

/// Returns a value that matches the schema, or null if there is none.
fn constant(name: &str, schema: &Value) -> Value {
    if schema["enum"].is_array() {
        return schema["enum"][0].clone();
    }
    let (low, high) = typical_range(name, schema);
    match schema["format"]
        .as_str()
        .or(schema["type"].as_str())
        .unwrap_or_default()
    {
        "boolean" => json!(true),
        "number" => json!(low.midpoint(high)),
        "integer" => json!((low.ceil() <= high).then(|| low.midpoint(high).round() as i64)),
        "date" => json!("2026-01-01"),
        "date-time" => json!("2026-01-01T12:00:00Z"),
        "time" => json!("12:00:00Z"),
        "duration" => json!("PT30S"),
        "array" => match constant(name, &schema["items"]) {
            Value::Null => json!([]),
            item => Value::Array(vec![item; schema["minItems"].as_u64().unwrap_or(1).max(1) as usize]),
        },
        "object" => {
            let members = properties(schema).map(|(name, schema)| (name.to_owned(), constant(name, schema)));
            let marker = schema.get("x-component").map(|_| ("__t".to_owned(), json!("c")));
            Value::Object(Map::from_iter(
                members.filter(|(_, value)| !value.is_null()).chain(marker),
            ))
        }
        _ => json!("simulated"),
    }
}

/// Returns the typical range of a number, or a range within its declared bounds if the two do not overlap.
fn typical_range(name: &str, schema: &Value) -> (f64, f64) {
    let name = name.to_ascii_lowercase();
    let typical = match schema["x-unit"].as_str() {
        Some(unit) => UNIT_RANGES
            .iter()
            .find(|row| row.0.split(' ').any(|symbol| symbol == unit)),
        None => NAME_RANGES.iter().find(|row| {
            row.0
                .split(' ')
                .any(|word| name == word || word.len() > 4 && name.contains(word))
        }),
    };
    let (low, high) = typical.map_or((0.0, 100.0), |row| (row.1, row.2));
    let minimum = schema["minimum"].as_f64().unwrap_or(f64::MIN);
    let maximum = schema["maximum"].as_f64().unwrap_or(f64::MAX);
    if minimum >= high {
        (minimum, maximum.min(minimum + (high - low)))
    } else if maximum <= low {
        (minimum.max(maximum - (high - low)), maximum)
    } else {
        (low.max(minimum), high.min(maximum))
    }
}

/// Derives a name from the last segment of the model ID. It becomes the prefix of the device IDs.
fn fleet_name(id: &str) -> String {
    let segment = id.rsplit(':').next().unwrap_or(id);
    let name: String = segment.chars().take_while(|c| *c != ';').take(24).collect();
    name.to_ascii_lowercase().replace('_', "-")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::payloads::template::PayloadInputs;
    use crate::payloads::{PayloadTemplate, SeededRng};

    #[test]
    fn generated_telemetry_conforms_to_the_model() {
        let telemetry = |name: &str, schema| json!({"@type": "Telemetry", "name": name, "schema": schema});
        let placeholder = json!({"name": "a", "enumValue": "${x'\"}"});
        let mut contents = vec![
            json!({"@type": "Telemetry", "name": "n", "schema": "double", "minValue": 200.004, "maxValue": 200.036}),
            json!({"@type": "Property", "name": "speed", "schema": "integer", "writable": true}),
            telemetry(
                "mode",
                json!({"@type": "Enum", "valueSchema": "string", "enumValues": placeholder}),
            ),
        ];
        contents.extend(["boolean", "dateTime", "time", "polygon"].map(|name| telemetry(name, json!(name))));
        contents.extend((0..VARIABLES_MAX).map(|index| telemetry(&format!("v{index}"), json!("long"))));
        let document =
            json!({"@context": "dtmi:dtdl:context;3", "@id": "dtmi:a:B;1", "@type": "Interface", "contents": contents});
        let model = dtdl::ModelLibrary::default()
            .check(&[document], true)
            .models
            .remove(0)
            .model;

        let loaded = crate::scenario::parse("b.toml".as_ref(), scenario_from_model(&model).unwrap()).unwrap();
        let profile = loaded.profile(0);
        assert_eq!(profile.model.as_ref(), Some(&model.id));
        assert_eq!(profile.twin.as_ref().unwrap().reported["speed"], 50);
        let template = PayloadTemplate::parse(&profile.stream[0].payload, &profile.variables).unwrap();
        let variables: Vec<_> = profile.variables.values().cloned().collect();
        let mut rng = SeededRng::new(1);
        let mut values: Vec<_> = variables
            .iter()
            .map(|variable| variable.initial_value(&mut rng))
            .collect();
        for n in 0..200 {
            for (variable, value) in variables.iter().zip(&mut values) {
                variable.step(value, 0.0, None, &mut rng);
            }
            let inputs = PayloadInputs {
                device: "d",
                fleet: "f",
                stream: "",
                n,
                time_ms: 0,
                variables: &variables,
                values: &values,
                size: 0,
            };
            let mut payload = Vec::new();
            template.write(&inputs, &mut payload);
            assert_eq!(
                model.check_telemetry(None, &serde_json::from_slice(&payload).unwrap()),
                []
            );
        }
    }
}
