//! Tests of scenario validation and its error messages.

use super::*;

fn errors_of(text: &str) -> Vec<FileValidationError> {
    match parse(Path::new("x.toml"), text.to_owned()) {
        Err(ScenarioLoadError::Invalid { problems, .. }) => problems,
        other => panic!("{other:?} for {text}"),
    }
}

const VALID: &str = r#"name = "t"
[target]
mqtt = ["127.0.0.1:1883"]
[[fleet]]
name = "a"
profile = "constant"
count = 10
[[phase]]
kind = "steady"
duration = "10s"
"#;

/// Each case gives a job's keys and a substring of the expected error.
#[test]
fn job_keys_are_validated() {
    for (keys, expected) in [
        ("at = \"5s\"\ndo = { method = { name = \"x\" } }", ""),
        ("at = \"5s\"\nfleet = \"a\"\nuntil = \"1m\"\ndo = { delete = true }", ""),
        ("at = \"5s\"", "missing field `do`"),
        ("at = \"10s\"\ndo = { delete = true }", "the run ends after 10 s"),
        ("at = \"5s\"\nfleet = \"b\"\ndo = { delete = true }", "is not a fleet"),
        ("do = { delete = true }", "missing field `at`"),
    ] {
        let text = format!("{VALID}[[job]]\n{keys}\n");
        if expected.is_empty() {
            let loaded = parse(Path::new("x.toml"), text).unwrap();
            assert!(loaded.scenario.job[0].order.contains_key("do"));
        } else {
            let message = errors_of(&text)[0].to_string();
            assert!(
                message.starts_with("11: job[0]")
                    || message.starts_with("12: job[0]")
                    || message.starts_with("13: job[0]"),
                "{message}"
            );
            assert!(message.contains(expected), "{message}");
        }
    }
}

#[test]
fn starter_scenarios_are_valid() {
    for (name, text) in STARTERS {
        assert!(parse(Path::new(name), text.to_owned()).is_ok(), "{name}");
    }
    let loaded = parse(Path::new("x.toml"), STARTER.to_owned()).unwrap();
    assert!(loaded.scenario.fleet.len() >= 3);
    assert!(parse(Path::new("x.toml"), VALID.to_owned()).is_ok());
}

/// Each case gives an edit to a valid file, the line and key of the error, and a substring of its reason.
#[test]
fn errors_have_line_and_key() {
    let rows = [
        ("count = 10", "count = 0", 7, "fleet[0].count", "1 to "),
        ("count = 10", "count = 9000000", 7, "fleet[0].count", "1000000"),
        ("count = 10", "count = \"x\"", 7, "fleet[0].count", "invalid type"),
        ("count = 10", "cuont = 10", 7, "fleet[0].cuont", "unknown field"),
        (
            "profile = \"constant\"",
            "profile = \"constnat\"",
            6,
            "fleet[0].profile",
            "constant",
        ),
        (
            "kind = \"steady\"",
            "kind = \"stedy\"",
            9,
            "phase[0].kind",
            "unknown variant",
        ),
        (
            "kind = \"steady\"",
            "kind = \"steady\"\nlow = 0.1",
            10,
            "phase[0].low",
            "steady",
        ),
        (
            "duration = \"10s\"",
            "duration = \"10\"",
            10,
            "phase[0].duration",
            "not a valid duration",
        ),
        (
            "name = \"a\"",
            "name = \"a\"\nrate = 1e12",
            6,
            "fleet[0].rate",
            "10000000",
        ),
        ("name = \"a\"", "name = \"a\"\nrate = -1", 6, "fleet[0].rate", "above 0"),
        ("name = \"a\"", "name = \"a\"\nid = \"x\"", 6, "fleet[0].id", "${n}"),
        (
            "name = \"a\"",
            "name = \"a\"\nid = \"ä-${n}\"",
            6,
            "fleet[0].id",
            "device ID",
        ),
        (
            "name = \"a\"",
            "name = \"a\"\nwindow = 5000",
            6,
            "fleet[0].window",
            "1024",
        ),
        (
            "name = \"a\"",
            "name = \"a\"\nstale_after = \"1s\"",
            6,
            "fleet[0].stale_after",
            "overflow",
        ),
        (
            "name = \"t\"",
            "name = \"t\"\ncompression = 0.5",
            2,
            "compression",
            "1 to ",
        ),
        ("name = \"t\"", "nmae = \"t\"", 1, "nmae", "unknown field"),
        ("count = 10", "", 4, "fleet[0]", "missing field `count`"),
        (
            "count = 10",
            "count = 99999999999999999999",
            7,
            "fleet[0].count",
            "out of range",
        ),
        ("count = 10", "count = 10\nrate = nan", 8, "fleet[0].rate", "above 0"),
        ("count = 10", "count = 10\nrate = 1e300", 8, "fleet[0].rate", "10000000"),
        ("[target]", "[target", 2, "", ""),
    ];
    for (from, to, line, key, reason) in rows {
        let problems = errors_of(&VALID.replacen(from, to, 1));
        let found = &problems[0];
        assert_eq!((found.line, found.key.as_str()), (line, key), "{to}: {problems:?}");
        assert!(found.reason.contains(reason), "{to}: {}", found.reason);
    }
}

#[test]
fn all_errors_are_reported_together() {
    let text = VALID
        .replace("count = 10", "count = 0\nwindow = 0")
        .replace("10s", "0s");
    assert_eq!(errors_of(&text).len(), 3);
}

#[test]
fn custom_profiles_are_validated_and_used() {
    let own = "[profile.mine]\ntitle = \"x\"\n[[profile.mine.stream]]\ninterval = \"1s\"\npayload = \"${nix}\"\n";
    let text = format!("{}{own}", VALID.replace("\"constant\"", "\"mine\""));
    let problems = errors_of(&text);
    assert_eq!(problems[0].key, "profile.mine.stream[0].payload");
    assert_eq!(problems[0].line, 15);
    let loaded = parse(Path::new("x.toml"), text.replace("${nix}", "${n}")).unwrap();
    assert_eq!(loaded.profile(0).title, "x");
}

/// For a variable, serde alone would not name the invalid key.
#[test]
fn variable_errors_name_their_key() {
    let own = "[profile.mine]\ntitle = \"x\"\n[[profile.mine.stream]]\ninterval = \"1s\"\npayload = \"${v}\"\n\
               [profile.mine.var.v]\nkind = \"walk\"\nstart = 1\nstep = 1\n";
    let text = format!("{}{own}", VALID.replace("\"constant\"", "\"mine\""));
    assert!(parse(Path::new("x.toml"), text.clone()).is_ok());
    for (from, to, line, key) in [
        ("start = 1", "start = \"x\"", 18, "start"),
        ("step = 1", "step = 1\nstpe = 2", 20, "stpe"),
        ("step = 1", "step = inf", 19, "step"),
        ("kind = \"walk\"", "kind = \"wlak\"", 17, "kind"),
    ] {
        let problems = errors_of(&text.replace(from, to));
        let found = (problems[0].line, problems[0].key.as_str());
        assert_eq!(found, (line, format!("profile.mine.var.v.{key}").as_str()), "{to}");
    }
}

#[test]
fn the_schema_names_every_table() {
    let schema = schema();
    for table in ["fleet", "phase", "thresholds", "profile", "run", "target"] {
        assert!(schema["properties"].get(table).is_some(), "{table}");
    }
}

#[test]
fn unknown_keys_are_reported_with_suggestions() {
    let text =
        VALID.replace("count = 10", "cuont = 10\ncount = 10\nwindw = 3") + "[thresholds]\nlatency_p95 = \"1s\"\n";
    let problems = errors_of(&text);
    for (problem, (key, suggestion)) in problems.iter().zip([
        ("fleet[0].cuont", "`count`"),
        ("fleet[0].windw", "`window`"),
        ("thresholds.latency_p95", "latency_p50, latency_p99"),
    ]) {
        assert_eq!(problem.key, key);
        assert!(problem.reason.contains(suggestion), "{problem}");
    }
    assert_eq!(problems.len(), 3);
}

/// Each case gives a common mistake and the correction that the error suggests.
#[test]
fn malformed_values_get_a_correction() {
    for (from, to, suggestion) in [
        ("count = 10", "count = \"10k\"", "10000"),
        ("count = 10", "count = 10k", "10000"),
        ("count = 10", "count = 1000000000000", "1 to 1000000"),
        ("count = 10", "count = 10\nrate = 1,5", "1.5"),
        ("count = 10", "count = 10\nmessage_ids = yes", "true"),
        ("count = 10", "count = 10\ninterval = 5", "\"5s\""),
        ("count = 10", "count = 10\ninterval = 5s", "\"5s\""),
        ("\"constant\"", "“constant”", "straight quotes"),
        ("[[phase]]", "[phase]", "[[phase]]"),
    ] {
        let problems = errors_of(&VALID.replacen(from, to, 1));
        assert!(problems[0].reason.contains(suggestion), "{to}: {}", problems[0]);
    }
}

/// The key names used in drill files are accepted as aliases.
#[test]
fn drill_key_aliases_are_accepted() {
    let text = VALID.replace("duration", "for") + "[thresholds]\nlatency_p99_max = \"1s\"\n";
    let scenario = parse(Path::new("x.toml"), text).unwrap().scenario;
    assert_eq!(scenario.phase[0].duration, HumanDuration::secs(10));
    assert_eq!(scenario.thresholds.latency_p99, Some(HumanDuration::secs(1)));
}

/// With 60,000 fleets, only the count is reported; the entries are not validated.
#[test]
fn too_many_entries_give_one_error() {
    let fleet = "[[fleet]]\nname = \"a\"\nprofile = \"nobody\"\ncount = 0\n";
    let problems = errors_of(&(VALID.to_owned() + &fleet.repeat(60_000)));
    assert_eq!(problems.len(), 1);
    assert_eq!((problems[0].line, problems[0].key.as_str()), (4, "fleet"));
    assert!(
        problems[0].reason.contains("60001 entries, but the maximum is 64"),
        "{}",
        problems[0]
    );
    let problems = errors_of(&(VALID.to_owned() + &(0..1_000).map(|n| format!("k{n} = 1\n")).collect::<String>()));
    assert_eq!(problems.len(), shape::ERRORS_MAX);
}

#[test]
fn a_replayed_fleet_has_the_rate_of_its_trace() {
    let dir = tempfile::tempdir().unwrap();
    let rows: String = (0..=1_000)
        .map(|n| format!("d{},{},x\n", n % 10, f64::from(n) / 100.0))
        .collect();
    std::fs::write(dir.path().join("t.csv"), format!("device,time,payload\n{rows}")).unwrap();
    let text = VALID.replace("count = 10", "count = 10\nreplay = { file = \"t.csv\", speed = 2 }");
    let loaded = parse(&dir.path().join("s.toml"), text.clone()).unwrap();
    assert!((loaded.rate(0) - 200.2).abs() < 0.01, "{}", loaded.rate(0));
    assert_eq!(loaded.notes(), [""; 0]);
    let half = parse(
        &dir.path().join("s.toml"),
        text.replace("count = 10", "count = 5").replace("10s", "1s"),
    )
    .unwrap();
    assert!((half.rate(0) - 100.2).abs() < 0.3);
    assert!(half.notes()[0].contains("replays only the first 5") && half.notes()[1].contains("end after 1 s"));
}
