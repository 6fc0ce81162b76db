//! The copy of a drill in its results. Any argument of a command and any part of a request can be a secret, so the
//! copy retains only programs and hosts. It names the original file, which supplies the rest for a replay.

use std::path::PathBuf;

use serde_json::Value;
use simulator::scenario::check::KeyedError;
use simulator::scenario::secrets::{self, REDACTED};
use simulator::scenario::{document, text, HumanDuration};

use super::model::Drill;
use crate::command::CommandLine;

const HEADER: &str = "# Secrets, arguments and URL paths are omitted. They are read from: ";

impl Drill {
    /// The drill as TOML for the results.
    pub fn to_public_toml(&self) -> String {
        let text = document::to_toml(public(self));
        if !text.contains(REDACTED) {
            return text;
        }
        format!("{HEADER}{}\n{text}", Value::from(self.file.display().to_string()))
    }
}

/// Removes the arguments of the commands from the parameters of a fault.
pub(super) fn redact_parameters(with: &mut Value) {
    for name in ["inject", "heal"] {
        with.get_mut(name).into_iter().for_each(redact_command);
    }
}

/// If `copy` is a drill from the results, returns its original file.
pub(super) fn origin_of(copy: &str) -> Option<PathBuf> {
    serde_json::from_str(copy.lines().next()?.strip_prefix(HEADER)?).ok()
}

/// Returns the text of the copy with the omitted values from `origin`, or the keys that `origin` does not supply.
pub(super) fn restore(copy: &str, origin: PathBuf) -> Result<String, Vec<KeyedError>> {
    let Ok(mut restored) = toml::from_str::<Value>(copy) else {
        return Ok(copy.to_owned());
    };
    // Standard input and pipes cannot be read again.
    let readable = Some(&origin).filter(|path| path.is_file());
    let text = readable.and_then(|path| text::read(path, super::FILE_BYTES_MAX).ok());
    let original = text.and_then(|text| super::parse(&origin, text).ok());
    let original = original.map(|it| it.drill).filter(|it| restored["name"] == it.name);
    let known = original.map_or((Value::Null, Value::Null), |it| (public(&it), private(&it)));
    let mut missing = Vec::new();
    fill(&mut restored, (&known.0, &known.1), "", &mut missing);
    if missing.is_empty() {
        return Ok(document::to_toml(restored));
    }
    let reason = format!(
        "is not stored with the results, and {} is missing or has changed; restore that file, or replace {REDACTED} in \
         this one",
        origin.display()
    );
    Err(missing.into_iter().map(|key| (key, reason.clone())).collect())
}

fn private(drill: &Drill) -> Value {
    serde_json::to_value(drill).unwrap_or_else(|_| serde_json::json!({}))
}

fn public(drill: &Drill) -> Value {
    let mut document = private(drill);
    let redact = |value: &mut Value| *value = REDACTED.into();
    for faults in ["/fault", "/nemesis/fault"] {
        visit(&mut document, &format!("{faults}/*/with"), &redact_parameters);
    }
    visit(&mut document, "/probe/*/command/run", &redact_command);
    for endpoint in ["/probe/*/http", "/probe/*/prometheus", "/expect_alert/*/prometheus"] {
        visit(&mut document, &format!("{endpoint}/body"), &redact);
        visit(&mut document, &format!("{endpoint}/headers/*"), &redact);
        visit(&mut document, &format!("{endpoint}/url"), &|url| {
            *url = secrets::url_origin(url.as_str().unwrap_or_default()).into();
        });
    }
    visit(&mut document, "/cluster/env/*", &|value| {
        let text = value.as_str().unwrap_or_default();
        if text.parse::<i64>().is_err() && text.parse::<bool>().is_err() && text.parse::<HumanDuration>().is_err() {
            redact(value);
        }
    });
    visit(&mut document, "/workload", &|load| drop(secrets::redact(load)));
    // The remaining free text, such as a rule or a query, is searched for values that are named like a secret.
    secrets::scrub_value(&mut document);
    document
}

/// Calls `change` for each value at `path`, in which `*` matches every item of a list or a table.
fn visit(value: &mut Value, path: &str, change: &dyn Fn(&mut Value)) {
    let (first, rest) = path.split_once("/*").map_or((path, None), |(a, b)| (a, Some(b)));
    match (value.pointer_mut(first), rest) {
        (Some(Value::Array(items)), Some(rest)) => items.iter_mut().for_each(|it| visit(it, rest, change)),
        (Some(Value::Object(table)), Some(rest)) => table.values_mut().for_each(|it| visit(it, rest, change)),
        (Some(found), None) if !found.is_null() => change(found),
        _ => {}
    }
}

fn redact_command(command: &mut Value) {
    let line = serde_json::from_value::<CommandLine>(command.take());
    *command = line.map_or(REDACTED.into(), |line| serde_json::json!(line.without_arguments()));
}

/// Replaces each value with a placeholder by that of the original, if the original would be stored in the same way.
fn fill(copy: &mut Value, (public, private): (&Value, &Value), key: &str, missing: &mut Vec<String>) {
    let is_omitted = |value: &Value| value.as_str().is_some_and(|text| text.contains(REDACTED));
    if is_omitted(copy) || copy.as_array().is_some_and(|items| items.iter().any(is_omitted)) {
        if *copy == *public && *private != *public {
            copy.clone_from(private);
        } else {
            missing.push(key.trim_start_matches('.').to_owned());
        }
    } else if let Value::Array(items) = copy {
        for (at, item) in items.iter_mut().enumerate() {
            fill(item, (&public[at], &private[at]), &format!("{key}[{at}]"), missing);
        }
    } else if let Value::Object(table) = copy {
        for (name, value) in table {
            let original = (&public[name.as_str()], &private[name.as_str()]);
            fill(value, original, &format!("{key}.{name}"), missing);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use crate::drill::{load, plan};

    const DRILL: &str = r#"
        name = "t"
        title = "T"
        cluster.env = { HOLDFAST_SECURITY_OPERATOR_TOKEN = "hidden", HOLDFAST_X = "hidden", HOLDFAST_Y = "15m" }
        fault = [{ kind = "command", with = { inject = "mysql -phidden", heal = ["true", "hidden"] } }]
        nemesis.mean_between = "1s"
        nemesis.fault = [{ kind = "command", with = { inject = "A=hidden x", heal = "true" } }]
        expect_alert = [{ name = "a", prometheus = "http://h/hidden" }]
        probe = [
            { name = "a", http = { url = "http://h:1/services/hidden", headers = { X = "hidden" }, body = "hidden" } },
            { name = "b", command = "redis-cli -a hidden" },
            { name = "c", prometheus = { url = "http://h?hidden", query = "up", min = 1 } },
        ]
        [workload]
        fleet = [{ name = "a", profile = "constant", count = 1, password = "hidden" }]
        job = [{ at = "1s", do = { desired = { url = "https://h/hidden" } } }]
        run.ack_timeout = "10s"
    "#;

    #[test]
    fn the_copy_has_no_secrets_and_replays_with_its_original() {
        let dir = tempfile::tempdir().unwrap();
        let (original, copy) = (dir.path().join("d.toml"), dir.path().join("out/drill.toml"));
        fs::write(&original, DRILL).unwrap();
        let drill = load(&original).unwrap().drill;
        let text = drill.to_public_toml();
        for useful in ["mysql <redacted>", "http://h:1/<redacted>", "15m", "ack_timeout"] {
            assert!(text.contains(useful) && !text.contains("hidden"), "{useful}: {text}");
        }
        let records = plan(&drill, 1).into_iter().map(|it| it.public_parameters().to_string());
        assert!(!records.collect::<String>().contains("hidden"));

        fs::create_dir(dir.path().join("out")).unwrap();
        fs::write(&copy, text).unwrap();
        let replayed = load(&copy).unwrap().drill;
        assert_eq!(
            (super::private(&replayed), &replayed.dir),
            (super::private(&drill), &drill.dir)
        );

        fs::write(&original, DRILL.replace("mysql", "psql")).unwrap();
        let error = load(&copy).unwrap_err().to_string();
        assert!(error.contains("fault[0].with.inject: is not stored"), "{error}");
    }
}
