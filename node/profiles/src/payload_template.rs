//! The `payload` templates of downlinks. In a template that writes JSON, values cannot change the structure.

use minijinja::{Environment, Value};
use node_templates::json::{self, TemplateOutput};
use serde_json::{Map, Value as Json};

#[derive(Debug, PartialEq, Eq)]
pub struct PayloadTemplate {
    source: String,
    output: TemplateOutput,
    /// The variables that it reads.
    used: Vec<String>,
}

impl PayloadTemplate {
    pub fn parse(source: &str, variables: &[&str]) -> Result<Self, String> {
        let output = if has_json_structure(source) {
            TemplateOutput::Json
        } else {
            TemplateOutput::Text
        };
        json::check_in(environment(), source, variables, output)
            .map_err(|reason| format!("the template is invalid: {reason}"))?;
        let environment = environment();
        let template = environment.template_from_str(source);
        let used = template.map(|template| template.undeclared_variables(false));
        let mut used = Vec::from_iter(used.unwrap_or_default());
        used.sort();
        let source = source.to_owned();
        Ok(Self { source, output, used })
    }

    pub fn uses(&self, variable: &str) -> bool {
        self.used.iter().any(|name| name == variable)
    }

    pub fn render(&self, variables: &Map<String, Json>) -> Result<String, String> {
        json::render_in(environment(), &self.source, variables, self.output)
    }
}

fn environment() -> Environment<'static> {
    let mut environment = json::environment();
    environment.add_filter("pick", pick);
    environment
}

/// The members of `object` that `keys` names: a list, the keys of an object, or text with commas.
fn pick(object: Value, keys: Value) -> Value {
    let keys: Vec<Value> = match keys.as_str() {
        Some(list) => list.split(',').map(|key| Value::from(key.trim())).collect(),
        None => keys.try_iter().map(Iterator::collect).unwrap_or_default(),
    };
    let member = |key: Value| {
        let value = object.get_item(&key).ok().filter(|value| !value.is_undefined())?;
        Some((key, value))
    };
    Value::from_pairs(keys.into_iter().filter_map(member))
}

/// Whether the text outside the tags opens a JSON object or array.
fn has_json_structure(mut source: &str) -> bool {
    while let Some(at) = source.find(['{', '[']) {
        let end = match source.get(at..at + 2) {
            Some("{{") => "}}",
            Some("{%") => "%}",
            Some("{#") => "#}",
            _ => return true,
        };
        source = source[at + 2..].split_once(end).map_or("", |(_, rest)| rest);
    }
    false
}
