//! `holdfast device import` and `export` against real clusters: node failure, repetition, quotas and tenants.
#![allow(clippy::unwrap_used)]

use std::fmt::Write as _;
use std::path::Path;

use holdfast_tests::clients::dev::{exit_and_output, holdfast, DevCluster};
use holdfast_tests::clients::wait_until;
use serde_json::{json, Value};

/// Returns the exit code and standard output.
fn cli(cluster: &DevCluster, arguments: &[&str]) -> (i32, String) {
    let output = holdfast(&[arguments, &["--dir", cluster.path().to_str().unwrap()]].concat());
    let (code, text) = exit_and_output(&output);
    assert!(matches!(code, 0 | 65), "{arguments:?}: {text}");
    (code, String::from_utf8(output.stdout).unwrap())
}

fn write_devices(directory: &Path, count: usize) -> String {
    let mut csv = "id,tags.n,desired.every\n".to_owned();
    (0..count).for_each(|n| writeln!(csv, "d{n:05},{n},60").unwrap());
    let path = directory.join("devices.csv");
    std::fs::write(&path, csv).unwrap();
    path.to_str().unwrap().to_owned()
}

#[test]
fn an_import_survives_the_loss_of_its_node_and_its_export_imports_unchanged() {
    const COUNT: usize = 12_000;
    let (cluster, directory) = (DevCluster::up(3), tempfile::tempdir().unwrap());
    let file = write_devices(directory.path(), COUNT);
    let import = ["device", "import", &file, "--generate-keys", "--output", "csv"];
    let (code, results) = std::thread::scope(|scope| {
        let running = scope.spawn(|| cli(&cluster, &import));
        let http = cluster.http(2);
        wait_until("the import has started", || {
            http.get("/api/v1/devices/d00000").status == 200
        });
        assert!(!running.is_finished(), "the import finished before the kill");
        cluster.kill(1);
        running.join().unwrap()
    });
    assert_eq!((code, results.lines().count()), (0, COUNT + 1));

    let (_, exported) = cli(&cluster, &["device", "export", "--credentials"]);
    assert_eq!(exported.lines().count(), COUNT);
    for (n, line) in exported.lines().enumerate() {
        let device: Value = serde_json::from_str(line).unwrap();
        assert_eq!(
            (&device["tags"], &device["desired"]),
            (&json!({"n": n}), &json!({"every": 60}))
        );
        assert!(device["primary_key"].is_string(), "{line}");
    }

    let copy = directory.path().join("copy.csv");
    let copy = copy.to_str().unwrap();
    cli(
        &cluster,
        &["device", "export", copy, "--credentials", "--where", "tags.n < 1500"],
    );
    cli(&cluster, &["tenant", "create", "copy"]);
    assert_eq!(cli(&cluster, &["device", "import", copy, "--tenant", "copy"]).0, 0);
    let (_, copied) = cli(&cluster, &["device", "export", "--credentials", "--tenant", "copy"]);
    assert!(copied.lines().eq(exported.lines().take(1500)));
}

#[test]
fn an_import_warns_of_a_tag_that_other_devices_have_with_another_type() {
    let (cluster, directory) = (DevCluster::up(1), tempfile::tempdir().unwrap());
    let path = directory.path().join("devices.csv");
    for (csv, expected) in [
        ("id,tags.site.zip-code,tags.floor\na,01067,1\nb,50667,2\n", None),
        ("id,tags.site.zip-code,tags.floor\nc,50667,3\n", Some("text on 2 of")),
        ("id,tags.floor\nd,E\n", Some("number on 3 of")),
        ("id,tags.site.zip-code:text\nc,50667\n", None),
    ] {
        std::fs::write(&path, csv).unwrap();
        let import = [
            "device",
            "import",
            path.to_str().unwrap(),
            "--if-exists=update",
            "--output=json",
        ];
        let report: Value = serde_json::from_str(&cli(&cluster, &import).1).unwrap();
        let warnings = report["warnings"].as_array().unwrap().iter().filter_map(Value::as_str);
        let mixed = Vec::from_iter(warnings.filter(|it| it.contains("matches only one type")));
        assert_eq!(mixed.len(), usize::from(expected.is_some()), "{csv}: {report}");
        assert!(expected.is_none_or(|text| mixed[0].contains(text)), "{report}");
    }
}

#[test]
fn a_condition_warns_of_the_devices_whose_tag_has_another_type() {
    holdfast_tests::scenarios::run_script("HOLDFAST_PYTHON", "conditions.py", "mixed_types");
}

#[test]
fn a_page_of_devices_takes_one_request_per_node() {
    let cluster = DevCluster::up(3);
    let http = cluster.http(1);
    let sent = || http.metric("holdfast_fleet_query_requests_total");
    // A shard whose leader is changing needs a request of its own.
    wait_until("each of the two other nodes gets one request", || {
        let before = sent();
        http.get("/api/v1/device-exports").status == 200 && sent() - before == 2.0
    });
}

#[test]
fn generated_keys_replace_no_credentials() {
    let (cluster, file) = (DevCluster::up(1), tempfile::NamedTempFile::new().unwrap());
    let import = |content: &str, options: &[&str]| {
        std::fs::write(&file, content).unwrap();
        let arguments = [&["device", "import", file.path().to_str().unwrap()], options].concat();
        assert_eq!(cli(&cluster, &arguments).0, 0);
        cli(&cluster, &["device", "export", "--credentials"]).1
    };
    let before = import("id,credentials\na,authority\nb,keys\nc,\n", &[]);
    let after = import("id\na\nb\nc\n", &["--if-exists", "update", "--generate-keys"]);
    assert!(before.lines().take(2).eq(after.lines().take(2)), "{after}");
    assert!(after.lines().last().unwrap().contains("primary_key"), "{after}");

    // A module may precede its device, and is exported with it whatever its own tags.
    let modules = "id,tags.site\nd/modules/m,\nd,north\n";
    assert_eq!(import(modules, &["--dry-run"]), after);
    import(modules, &[]);
    let (_, selected) = cli(&cluster, &["device", "export", "--where", "tags.site = 'north'"]);
    assert!(
        selected.lines().count() == 2 && selected.contains("d/modules/m"),
        "{selected}"
    );
}

#[test]
fn json_lines_keep_every_digit() {
    const NUMBERS: &str = r#"{"iccid":89445001021983048260123,"lat":48.137154999999996}"#;
    let (cluster, file) = (DevCluster::up(1), tempfile::NamedTempFile::new().unwrap());
    std::fs::write(&file, format!(r#"{{"id":"a","tags":{NUMBERS}}}"#)).unwrap();
    assert_eq!(cli(&cluster, &["device", "import", file.path().to_str().unwrap()]).0, 0);
    let (_, exported) = cli(&cluster, &["device", "export"]);
    assert!(exported.contains(NUMBERS), "{exported}");
    assert_eq!(cli(&cluster, &["device", "export", "--output", "csv"]).0, 65);
}

#[test]
fn an_import_stops_at_the_device_quota() {
    let (cluster, directory) = (DevCluster::up(1), tempfile::tempdir().unwrap());
    let file = write_devices(directory.path(), 300);
    assert_eq!(
        cli(&cluster, &["tenant", "create", "small", "--max-devices", "100"]).0,
        0
    );
    let import = ["device", "import", &file, "--tenant", "small", "--output", "json"];
    let (code, predicted) = cli(&cluster, &[&import[..], &["--dry-run"]].concat());
    let predicted: Value = serde_json::from_str(&predicted).unwrap();
    assert_eq!((code, &predicted["created"]), (65, &json!(100)), "{predicted}");
    let (code, summary) = cli(&cluster, &import);
    let summary: Value = serde_json::from_str(&summary).unwrap();
    assert_eq!((code, &summary["created"]), (65, &json!(100)), "{summary}");
    let counted = |result| {
        cluster
            .http(1)
            .metric(&format!("holdfast_imported_devices_total{{result=\"{result}\"}}"))
    };
    assert_eq!(["created", "failed"].map(counted), [100.0, 200.0]);
    assert!(
        summary["failures"][0]["error"].as_str().unwrap().contains("quota"),
        "{summary}"
    );
}
