//! Jinja templates that produce JSON: the body of a webhook, or the payload that a device profile sends.
//!
//! A value is escaped according to its position: inside a JSON string it becomes part of that string, elsewhere it
//! becomes a JSON value. So data from a device cannot change the structure of the body.

use std::io;

use minijinja::value::Serde;
use minijinja::{Environment, Error, ErrorKind, Value};
use serde::de::IgnoredAny;
use serde::Serialize;

use crate::check::{reason, Captures};

const TEMPLATE_BYTES_MAX: usize = 8 * 1024;
const BODY_BYTES_MAX: usize = 4 << 20;
/// Encloses each value in the first pass. Serialized JSON never contains it.
const DELIMITER: char = '\0';

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TemplateOutput {
    Json,
    /// For a template without JSON of its own. Text is written as it is, and other values as JSON.
    Text,
}

/// Checks the syntax and the names. A template without statements always has the same structure, so its JSON is checked too.
pub fn check(template: &str, variables: &[&str]) -> Result<(), String> {
    check_in(environment(), template, variables, TemplateOutput::Json)
}

/// Like [`check`], in an [`environment`] to which the caller has added filters.
pub fn check_in(
    environment: Environment<'static>,
    template: &str,
    variables: &[&str],
    output: TemplateOutput,
) -> Result<(), String> {
    if template.len() > TEMPLATE_BYTES_MAX {
        return Err(format!("the template is larger than {TEMPLATE_BYTES_MAX} bytes"));
    }
    if template.contains(DELIMITER) {
        return Err("the template contains a NUL character".to_owned());
    }
    crate::check::check(&environment, template, variables, Captures::Forbidden)?;
    match expand(&environment, template, &serde_json::Map::new()) {
        Ok(expanded) if output == TemplateOutput::Json && !template.contains("{%") => assemble(&expanded).map(drop),
        // The result depends on the data.
        _ => Ok(()),
    }
}

/// Returns a valid JSON document.
///
/// # Errors
/// The template fails with this context, exceeds a limit, or does not produce JSON.
pub fn render<C: Serialize>(template: &str, context: &C) -> Result<String, String> {
    let body = expand(&environment(), template, context).and_then(|expanded| assemble(&expanded));
    body.map_err(|reason| format!("the body template failed: {reason}"))
}

/// Like [`render`], in an [`environment`] to which the caller has added filters. Empty if the template writes only white
/// space.
pub fn render_in<C: Serialize>(
    environment: Environment<'static>,
    template: &str,
    context: &C,
    output: TemplateOutput,
) -> Result<String, String> {
    match (expand(&environment, template, context)?.trim(), output) {
        ("", _) => Ok(String::new()),
        (expanded, TemplateOutput::Json) => assemble(expanded),
        (expanded, TemplateOutput::Text) => Ok(assemble_text(expanded)),
    }
}

pub fn environment() -> Environment<'static> {
    let mut environment = crate::environment();
    environment.set_formatter(|out, _, value| {
        let json = serde_json::to_string(value);
        let json = json.map_err(|error| Error::new(ErrorKind::InvalidOperation, error.to_string()))?;
        out.write_str(&format!("{DELIMITER}{json}{DELIMITER}"))
            .map_err(Error::from)
    });
    // Customary in JSON templates, and redundant here.
    environment.add_filter("tojson", |value: Value| value);
    environment
}

/// The first pass: runs the template, and writes each value as JSON between delimiters.
fn expand<'a, C: Serialize>(
    environment: &'a Environment<'a>,
    template: &'a str,
    context: &C,
) -> Result<String, String> {
    let template = environment.template_from_str(template);
    let template = template.map_err(|error| reason(&error))?;
    let mut output = BoundedBuffer(Vec::new());
    let rendered = template.render_captured_to(Serde(context), &mut output).map(drop);
    rendered.map_err(|error| match error.kind() {
        ErrorKind::WriteFailure => format!("the result has more than {BODY_BYTES_MAX} bytes"),
        _ => reason(&error),
    })?;
    String::from_utf8(output.0).map_err(|error| error.to_string())
}

/// The second pass: inserts each value as its position requires.
fn assemble(expanded: &str) -> Result<String, String> {
    let mut body = String::with_capacity(expanded.len());
    let (mut in_string, mut after_backslash) = (false, false);
    for (index, piece) in expanded.split(DELIMITER).enumerate() {
        if index.is_multiple_of(2) {
            for byte in piece.bytes() {
                in_string ^= byte == b'"' && !after_backslash;
                after_backslash = byte == b'\\' && !after_backslash;
            }
            body.push_str(piece);
        } else if after_backslash {
            return Err("a value follows a backslash".to_owned());
        } else if !in_string {
            body.push_str(piece);
        } else if piece.starts_with('"') {
            body.push_str(unquoted(piece));
        } else if piece != "null" {
            body.push_str(unquoted(&serde_json::Value::from(piece).to_string()));
        }
    }
    match serde_json::from_str::<IgnoredAny>(&body) {
        Ok(_) => Ok(body),
        Err(error) => Err(format!("the result is not JSON: {error}")),
    }
}

fn assemble_text(expanded: &str) -> String {
    let piece_text = |(index, piece): (usize, &str)| match piece {
        _ if index.is_multiple_of(2) => piece.to_owned(),
        "null" => String::new(),
        _ => serde_json::from_str::<String>(piece).unwrap_or_else(|_| piece.to_owned()),
    };
    expanded.split(DELIMITER).enumerate().map(piece_text).collect()
}

fn unquoted(json_string: &str) -> &str {
    let inner = json_string.strip_prefix('"').and_then(|rest| rest.strip_suffix('"'));
    inner.unwrap_or_default()
}

struct BoundedBuffer(Vec<u8>);

impl io::Write for BoundedBuffer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.0.len() + bytes.len() > BODY_BYTES_MAX {
            return Err(io::ErrorKind::OutOfMemory.into());
        }
        self.0.extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::{json, Value as Json};

    use super::*;

    fn rendered(template: &str, context: &Json) -> Json {
        serde_json::from_str(&render(template, context).unwrap()).unwrap()
    }

    #[test]
    fn a_value_is_text_inside_a_string_and_json_outside() {
        let context = json!({ "t": 83.5, "tags": { "a": "b" }, "list": ["x", "y"] });
        for (template, expected) in [
            (
                r#"{"a": "{{ t }} °C", "b": {{ t }}}"#,
                json!({ "a": "83.5 °C", "b": 83.5 }),
            ),
            (
                r#"["{{ tags }}", {{ tags | tojson }}]"#,
                json!([r#"{"a":"b"}"#, { "a": "b" }]),
            ),
            (r#"["{{ no.such }}", {{ no.such }}]"#, json!(["", null])),
            (r#""\"{{ tags["a"] }}\\""#, json!("\"b\\")),
            (
                "[{% for x in list %}{{ x }}{% if not loop.last %},{% endif %}{% endfor %}]",
                json!(["x", "y"]),
            ),
        ] {
            assert_eq!(check(template, &["t", "tags", "list", "no"]), Ok(()), "{template}");
            assert_eq!(rendered(template, &context), expected, "{template}");
        }
    }

    #[test]
    fn errors_are_found_before_the_first_use() {
        for (template, expected) in [
            ("{{ device }", "line 1"),
            ("{{ device }} is hot", "not JSON"),
            (r#"{"a": "{{ device }}",}"#, "not JSON"),
            (r#""\{{ device }}""#, "backslash"),
            ("\"\0\"", "NUL"),
            (r#"{"a": {{ device | truncate(5) }} }"#, "filter truncate is unknown"),
            (r#"{"a": {{ event.device }} }"#, "variable event is unknown"),
            (r#"{% set x %}{{ device }}{% endset %}"{{ x }}""#, "captures output"),
        ] {
            let reason = check(template, &["device"]).expect_err(template);
            assert!(reason.contains(expected), "{template}: {reason}");
        }
    }

    #[test]
    fn the_result_is_bounded() {
        let context = json!({ "text": "x".repeat(1 << 20) });
        assert!(render(r#""{% for n in range(5) %}{{ text }}{% endfor %}""#, &context).is_err());
        assert!(render(r#""{{ text }}""#, &context).is_ok());
    }

    proptest! {
        #[test]
        fn device_text_cannot_change_the_structure(text in "[\"\\\\{}:,nul\\x00\\n é%]{0,12}") {
            let template = r#"{"a": "<{{ text }}>", "b": {{ text | safe }}, "{{ text }}!": 1}"#;
            let mut expected = json!({ "a": format!("<{text}>"), "b": text });
            expected[format!("{text}!")] = json!(1);
            prop_assert_eq!(rendered(template, &json!({ "text": text })), expected);
        }
    }
}
