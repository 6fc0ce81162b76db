#![allow(clippy::disallowed_methods, clippy::disallowed_types, clippy::unwrap_used)] // real processes
//! Backward compatibility tests for public names: routes, CLI commands, configuration keys, metrics, topics, exit
//! codes, and the fields of `cluster.json` and reports.
//!
//! `tests/names/` lists every name that ever existed, one per line. New names pass the tests, and `make names` adds
//! them. Names are never removed.

use std::collections::BTreeSet;
use std::fs;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Command;

use holdfast_tests::clients::deploy;
use holdfast_tests::clients::dev::{binary, exit_and_output, free_ports, holdfast, holdfast_ok, DevCluster};
use holdfast_tests::clients::raw::{self, RawMqttClient};
use serde_json::Value;

type PublicNames = BTreeSet<String>;

fn file(list: &str) -> PathBuf {
    deploy::file("tests/names").join(list).with_extension("txt")
}

fn stored(list: &str) -> PublicNames {
    let text = fs::read_to_string(file(list)).unwrap_or_default();
    text.lines().map(str::to_owned).collect()
}

/// Asserts that `found` contains every listed name, or adds to the list if `HOLDFAST_BLESS` is set.
fn assert_names_retained(list: &str, found: &PublicNames) {
    let (file, stored) = (file(list), stored(list));
    if std::env::var_os("HOLDFAST_BLESS").is_some() {
        let all: Vec<&str> = stored.union(found).map(String::as_str).collect();
        fs::write(&file, all.join("\n") + "\n").unwrap();
        return;
    }
    assert!(!stored.is_empty(), "{} is missing", file.display());
    let removed: Vec<&str> = stored.difference(found).map(String::as_str).collect();
    assert!(
        removed.is_empty(),
        "these public names were removed; clients may depend on them:\n  {}\nKeep each as an alias, and list it in \
         docs/reference/aliases.md; see tests/names/{list}.txt",
        removed.join("\n  ")
    );
}

fn json(args: &[&str]) -> Value {
    serde_json::from_str(&holdfast_ok(args)).unwrap()
}

/// Collects all commands, options, values, argument counts and environment variables from the help text. Value
/// placeholders are not names and are ignored.
fn commands(path: &[&str], names: &mut PublicNames) {
    let at = [&["holdfast"], path].concat().join(" ");
    names.insert(at.clone());
    let help = holdfast_ok(&[path, &["-h"]].concat());
    let mut section = "";
    // A description may continue on further lines, indented to the description column.
    let mut entries: Vec<(&str, &str, String)> = Vec::new();
    for line in help.lines() {
        if !line.starts_with(' ') {
            section = line;
            continue;
        }
        let text = line.trim_start();
        match entries.last_mut() {
            Some((_, _, description)) if line.len() - text.len() > 6 => *description = format!("{description} {text}"),
            _ => {
                let (name, description) = text.split_once("  ").unwrap_or((text, ""));
                entries.push((section, name, description.to_owned()));
            }
        }
    }
    let mut arguments = 0;
    for (section, name, description) in &entries {
        let name = match *section {
            // The top-level help lists its commands under one heading for each topic.
            heading if is_command_list(path, heading) && *name != "help" => {
                commands(&[path, &[*name]].concat(), names);
                continue;
            }
            "Arguments:" => {
                arguments += 1;
                format!("{at} argument {arguments}")
            }
            "Options:" if !name.ends_with("--help") && (path.is_empty() || !name.contains("--output")) => {
                let value = if name.contains('<') { " VALUE" } else { "" };
                format!("{at} {}{value}", name.split(" <").next().unwrap())
            }
            _ => continue,
        };
        let listed = |what: &str| {
            description
                .split_once(what)
                .and_then(|(_, rest)| rest.split(']').next())
        };
        let values = listed("[possible values: ")
            .into_iter()
            .flat_map(|values| values.split(", "));
        names.extend(values.map(|value| format!("{name} {value}")));
        names.extend(listed("[env: ").map(|variable| format!("${}", variable.split('=').next().unwrap())));
        names.insert(name);
    }
}

fn is_command_list(path: &[&str], heading: &str) -> bool {
    match path {
        [] => heading.ends_with(':') && heading != "Options:" && !heading.starts_with("Example"),
        _ => heading == "Commands:",
    }
}

/// Adds the stored names that the help no longer shows and that the program still accepts as hidden aliases.
fn hidden_aliases(names: &mut PublicNames) {
    for name in stored("commands") {
        if names.contains(&name) || !name.starts_with("holdfast ") {
            continue;
        }
        let words: Vec<&str> = name.split(' ').skip(1).collect();
        let is_in_path = |word: &&&str| !word.starts_with('-') && **word != "argument";
        let (path, rest) = words.split_at(words.iter().take_while(is_in_path).count());
        // With `--help` at the end the program only parses the line.
        let run = |args: &[&str]| exit_and_output(&holdfast(&[path, args, &["--help"]].concat()));
        let accepted = match *rest {
            [] => {
                if run(&[]).0 == 0 {
                    commands(path, names);
                }
                continue;
            }
            ["argument", position, value] => {
                let mut args = vec!["x"; position.parse::<usize>().unwrap() - 1];
                args.push(value);
                run(&args).0 == 0
            }
            [option, "VALUE", value] => run(&[option, value]).0 == 0,
            [option, "VALUE"] => {
                let (code, text) = run(&[option, "1"]);
                code == 0 || text.contains("invalid value '1'")
            }
            [option] => run(&[option]).0 == 0,
            _ => false,
        };
        if accepted {
            names.insert(name.clone());
        }
    }
}

#[test]
fn commands_and_exit_codes_are_stable() {
    let mut names = PublicNames::new();
    commands(&[], &mut names);
    hidden_aliases(&mut names);
    assert_names_retained("commands", &names);
    let help = holdfast_ok(&["--help"]).replace('\n', " ");
    let codes = help
        .split_once("Exit codes: ")
        .expect("the help should list the exit codes")
        .1
        .split(',');
    assert_names_retained(
        "exit-codes",
        &codes.map(|code| code.trim().trim_end_matches('.').to_owned()).collect(),
    );
}

/// Reads the documented table, which another test compares with the binary.
#[test]
fn metric_names_are_stable() {
    let page = deploy::text("docs/reference/metrics.md");
    let mut names = PublicNames::new();
    for row in page.lines().filter(|line| line.starts_with("| `")) {
        let cells: Vec<&str> = row.split('|').map(str::trim).collect();
        let name = cells[1].trim_matches('`');
        names.insert(format!("{name} {}", cells[2]));
        let labels = cells[3].split(", ").filter(|label| !label.is_empty());
        names.extend(labels.map(|label| format!("{name} {{{}}}", label.trim_matches('`'))));
    }
    assert_names_retained("metrics", &names);
}

/// Collects the paths of all fields below `value`, skipping maps with dynamic keys. Known fields below a null or an
/// empty array are assumed to exist.
fn fields(value: &Value, at: &str, known: &PublicNames, names: &mut PublicNames) {
    match value {
        Value::Object(members) => {
            for (name, value) in members {
                let at = format!("{at}.{name}");
                names.insert(at.clone());
                if !["errors", "operator", "with"].contains(&name.as_str()) {
                    fields(value, &at, known, names);
                }
            }
        }
        Value::Array(items) if !items.is_empty() => {
            let at = format!("{at}[]");
            items.iter().for_each(|item| fields(item, &at, known, names));
        }
        Value::Array(_) | Value::Null => {
            let below = known
                .iter()
                .filter(|name| name.starts_with(&format!("{at}[]")) || name.starts_with(&format!("{at}.")));
            names.extend(below.cloned());
        }
        _ => {}
    }
}

/// Collects routes with their parameters and success codes, and the fields and enum values of schemas.
fn routes(api: &Value) -> PublicNames {
    let mut names = PublicNames::new();
    let object = |value: &Value| value.as_object().cloned().unwrap_or_default();
    for (path, methods) in object(&api["paths"]) {
        for (method, route) in object(&methods) {
            let at = format!("{} {path}", method.to_uppercase());
            names.insert(at.clone());
            for parameter in route["parameters"].as_array().into_iter().flatten() {
                let (location, name) = (parameter["in"].as_str().unwrap(), parameter["name"].as_str().unwrap());
                names.insert(format!("{at} {location} {name}"));
            }
            let content = object(&route["requestBody"]["content"]);
            names.extend(content.keys().map(|kind| format!("{at} takes {kind}")));
            let responses = object(&route["responses"]);
            let successes = responses.keys().filter(|code| code.starts_with(['1', '2', '3']));
            names.extend(successes.map(|code| format!("{at} answers {code}")));
        }
    }
    for (name, schema) in object(&api["components"]["schemas"]) {
        members(&schema, &name, &mut names);
    }
    names
}

fn members(schema: &Value, at: &str, names: &mut PublicNames) {
    for (name, below) in schema["properties"].as_object().into_iter().flatten() {
        names.insert(format!("{at}.{name}"));
        members(below, &format!("{at}.{name}"), names);
    }
    for value in schema["enum"].as_array().into_iter().flatten() {
        names.insert(format!("{at} = {value}"));
    }
    for combinator in ["allOf", "oneOf", "anyOf"] {
        let parts = schema[combinator].as_array().into_iter().flatten();
        parts.for_each(|part| members(part, at, names));
    }
    if schema["items"].is_object() {
        members(&schema["items"], &format!("{at}[]"), names);
    }
}

/// Collects the documented topics that a node accepts, both native and Azure-compatible.
fn topics(node: SocketAddr) -> PublicNames {
    let page = deploy::text("docs/reference/mqtt.md");
    let quoted = page.split('`').skip(1).step_by(2);
    let documented: PublicNames = quoted
        .filter(|topic| ["devices/{id}/", "$iothub/"].iter().any(|root| topic.starts_with(root)))
        .map(str::to_owned)
        .collect();
    let mut names = PublicNames::new();
    for topic in documented {
        let (version, user) = if topic.starts_with('$') || topic.contains("property bag") {
            (4, Some("hub.example/names/?api-version=2021-04-12"))
        } else {
            (5, None)
        };
        let real = topic.replace("{id}", "names").replace("{property bag}", "a=b");
        let real = real.replace("{sha256}", &"0".repeat(64));
        let real = real.replace("[&$version={n}]", "").replace(['{', '}'], "");
        for (verb, request) in [
            ("publish", raw::publish(version, &real, 7, false, b"{}")),
            ("subscribe", raw::subscribe(version, 7, &real, 1)),
        ] {
            let mut client = RawMqttClient::open(node);
            client.send(&raw::connect_as(version, "names", user, None));
            assert_eq!(client.next_packet().expect("a CONNACK").1[1], 0, "{topic}");
            client.send(&request);
            // A rejected publish gets a reason code in MQTT 5, and closes the connection in the Azure dialect.
            let accepted = loop {
                match client.next_packet() {
                    None => break false,
                    Some((0x40, body)) => break body.get(2).is_none_or(|reason| *reason != 0x90),
                    Some((0x90, body)) => break body.last().is_some_and(|reason| *reason < 0x80),
                    Some(_) => {}
                }
            };
            if accepted {
                names.insert(format!("{verb} {topic}"));
            }
        }
    }
    names
}

#[test]
fn routes_config_and_topics_are_stable() {
    let cluster = DevCluster::up(1);
    let api = cluster.http(1).get("/openapi.json");
    assert_names_retained("routes", &routes(&api.json()));
    let file = fs::read(cluster.path().join("cluster.json")).unwrap();
    let mut names = PublicNames::new();
    fields(
        &serde_json::from_slice(&file).unwrap(),
        "",
        &stored("cluster-json"),
        &mut names,
    );
    assert_names_retained("cluster-json", &names);
    let config = cluster.node(1).config;
    let report = json(&[
        "config",
        "check",
        "--show-effective",
        "--output",
        "json",
        config.to_str().unwrap(),
    ]);
    let keys = report["effective"].as_array().unwrap().iter();
    assert_names_retained(
        "configuration",
        &keys.map(|key| key["key"].as_str().unwrap().to_owned()).collect(),
    );
    assert_names_retained("topics", &topics(cluster.node(1).mqtt));
}

const DRILL: &str = r#"
name = "names"
title = "A verdict to look at"
teaches = "What its reports are made of."
seed = 1
cluster = { nodes = 1, shards = 1 }
phases = { ramp = "1s", steady = "1s", faults = "1s", settle = "60s" }
expect = { text = "a short pause" }
[[workload.fleet]]
name = "a"
profile = "constant"
count = 5
rate = 20
[[fault]]
kind = "process.pause"
on = "node:1"
at = "100ms"
for = "200ms"
"#;

/// A drill writes its result and, in a subdirectory, the simulator's report.
#[test]
fn report_fields_are_stable() {
    let dir = tempfile::tempdir().unwrap();
    let (drill, out) = (dir.path().join("drill.toml"), dir.path().join("out"));
    fs::write(&drill, DRILL).unwrap();
    let port = free_ports(10).to_string();
    let args = [
        "chaos",
        "run",
        drill.to_str().unwrap(),
        "--base-port",
        &port,
        "--out",
        out.to_str().unwrap(),
    ];
    let result = Command::new(binary())
        .args(args)
        .env("HOLDFAST_WARDEN_STATE", dir.path().join("state"))
        .output()
        .unwrap();
    let (known, mut names) = (stored("reports"), PublicNames::new());
    for report in ["result.json", "run/report.json"] {
        let text = fs::read(out.join(report))
            .unwrap_or_else(|error| panic!("{report}: {error}: {:?}", exit_and_output(&result)));
        fields(
            &serde_json::from_slice(&text).unwrap(),
            &format!("{report} "),
            &known,
            &mut names,
        );
    }
    assert_names_retained("reports", &names);
}
