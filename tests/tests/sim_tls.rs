#![allow(clippy::disallowed_methods, clippy::disallowed_types, clippy::unwrap_used)] // tests run in real time
//! Runs the simulator over TLS, with device authentication and tenants, against real clusters and their CA.

use std::fs;
use std::path::Path;
use std::time::Duration;

use holdfast_tests::clients::dev::{exit_and_output, holdfast, holdfast_ok, init_ca, DevCluster};
use holdfast_tests::clients::tools::write_secret;
use holdfast_tests::harness::count;
use holdfast_tests::sim::{assert_passed, drive, drive_connected_and, evaluate, operations};
use simulator::drive::tls::{TlsClientFactory, TlsSpec};
use simulator::history::{SimOpKind, SimOpOutcome};
use simulator::report::SimulatorVerdict;

const TIMEOUT: Duration = Duration::from_secs(30);

/// Base64 of 32 bytes.
const GROUP_KEY: &str = "YWJjZGVmZ2hpamtsbW5vcHFyc3R1dnd4eXowMTIzNDU=";

fn scenario(cluster: &DevCluster, tls: &str, fleet: &str, phases: &str) -> String {
    format!(
        "name = \"tls\"\nseed = 5\n[target]\ncluster = \"{}\"\n{tls}\n[run]\nconnect_rate = 200\n\
         connect_timeout = \"20s\"\nbackoff_max = \"1s\"\ndrain = \"30s\"\n{fleet}\n{phases}",
        cluster.path().display()
    )
}

fn fleet(name: &str, count: u32, more: &str) -> String {
    format!("[[fleet]]\nname = \"{name}\"\nprofile = \"constant\"\ncount = {count}\ninterval = \"500ms\"\n{more}\n")
}

const STEADY: &str = "[[phase]]\nkind = \"steady\"\nduration = \"6s\"\n";
const STORM: &str =
    "[[phase]]\nkind = \"steady\"\nduration = \"4s\"\n[[phase]]\nkind = \"reconnect-storm\"\nduration = \"6s\"\n";

/// Devices use both MQTT versions, WebSocket and HTTP over TLS with keys derived from a group key; the operator and
/// audit use HTTPS. Nothing is lost, and devices resume their TLS sessions after a reconnect storm.
#[test]
fn tls_fleet_authenticates_and_resumes_after_a_storm() {
    let cluster = DevCluster::shared(1);
    let dir = tempfile::tempdir().unwrap();
    write_secret(&dir.path().join("group.key"), GROUP_KEY);
    let fleets = fleet(
        "tls-mixed",
        24,
        &format!(
            "protocols = {{ mqtt5 = 1, mqtt311 = 1, mqtt5-ws = 1, http = 1 }}\n\
             credentials = {{ group_key_file = \"{}\", register = true }}",
            dir.path().join("group.key").display()
        ),
    ) + &fleet(
        "tls-keys",
        4,
        &format!(
            "credentials = {{ group_key_file = \"{}\", as = \"key\", register = true }}",
            dir.path().join("group.key").display()
        ),
    );
    let out = dir.path().join("run");
    drive(&scenario(&cluster, "tls = {}", &fleets, STORM), &out);
    let report = evaluate(&out);
    assert_passed(&report);
    let counts = &report.counts;
    assert!(counts.acked > 100 && counts.tls_failed == 0, "{counts:?}");
    assert_eq!(counts.tls_full + counts.tls_resumed, counts.connects, "{counts:?}");
    assert!(counts.tls_full >= 28 && counts.tls_resumed >= 20, "{counts:?}");
    // No output file contains the group key.
    for entry in fs::read_dir(&out).unwrap() {
        let path = entry.unwrap().path();
        if path.is_file() {
            let bytes = fs::read(&path).unwrap();
            assert!(
                !String::from_utf8_lossy(&bytes).contains(GROUP_KEY),
                "{}",
                path.display()
            );
        }
    }
    // The devices are now registered with keys, so they are rejected without credentials.
    let anonymous = fleet("tls-keys", 4, "");
    let refused = dir.path().join("refused");
    drive(&scenario(&cluster, "tls = {}", &anonymous, STEADY), &refused);
    let report = evaluate(&refused);
    assert_eq!(report.counts.connects, 0, "{:?}", report.counts);
    assert!(
        report.errors.keys().any(|kind| kind.contains("CONNACK 0x87")),
        "{:?}",
        report.errors
    );
    cluster.assert_no_panic();
}

#[test]
fn devices_authenticate_with_client_certificates() {
    let cluster = DevCluster::shared(1);
    let dir = tempfile::tempdir().unwrap();
    let ca = dir.path().join("ca");
    let ca = ca.to_str().unwrap();
    holdfast_ok(&["cert", "init", "--cluster", "fleet", "--dir", ca]);
    for number in 1..=3 {
        let id = format!("tls-shown-{number}");
        holdfast_ok(&["cert", "issue", "--device", &id, "--dir", ca]);
    }
    let with = |name: &str, count| {
        fleet(
            name,
            count,
            &format!("id = \"{name}-${{n}}\"\ncredentials = {{ certificates = \"{ca}\", register = true }}"),
        )
    };
    let out = dir.path().join("run");
    drive(&scenario(&cluster, "tls = {}", &with("tls-shown", 3), STEADY), &out);
    let report = evaluate(&out);
    assert_passed(&report);
    assert!(
        report.counts.acked > 10 && report.counts.lost == 0,
        "{:?}",
        report.counts
    );
    // Without their certificates, the same devices are rejected.
    let bare = fleet("tls-shown", 3, "id = \"tls-shown-${n}\"");
    let refused = dir.path().join("refused");
    drive(&scenario(&cluster, "tls = {}", &bare, STEADY), &refused);
    assert_eq!(evaluate(&refused).counts.connects, 0);
}

/// An untrusted server is reported before the run starts, with advice on how to fix it.
#[test]
fn untrusted_server_gives_a_clear_error() {
    let cluster = DevCluster::shared(1);
    let dir = tempfile::tempdir().unwrap();
    let ca = dir.path().join("ca");
    init_ca("other", &ca);
    let file = dir.path().join("s.toml");
    let other = ca.join("ca.pem");
    let (other, own) = (other.to_str().unwrap(), cluster.file().ca);
    let (own, node) = (own.to_str().unwrap(), cluster.node(1));
    let run = |target: &str, args: &[&str]| {
        let text = format!(
            "name = \"tls\"\n[target]\n{target}\n{}{STEADY}",
            fleet("tls-wrong", 1, "")
        );
        fs::write(&file, text).unwrap();
        let out = dir
            .path()
            .join(format!("run-{}", fs::read_dir(dir.path()).unwrap().count()));
        let mut all = vec!["sim", "run", file.to_str().unwrap(), "--out", out.to_str().unwrap()];
        all.extend_from_slice(args);
        exit_and_output(&holdfast(&all))
    };
    let location = cluster.path().to_str().unwrap();
    let secure = format!("mqtts://127.0.0.1:{}", node.mqtts.port());
    let plain = format!("mqtts://127.0.0.1:{}", node.mqtt.port());
    let rows: [(&str, &[&str], i32, &str); 6] = [
        (
            "",
            &["--dir", location, "--tls", "--roots", other],
            69,
            "not signed by a trusted root",
        ),
        (
            "",
            &["--mqtt", &secure, "--roots", other],
            69,
            "not signed by a trusted root",
        ),
        (
            "tls = { server_name = \"elsewhere.example\" }",
            &["--mqtt", &secure, "--roots", own],
            69,
            "another name",
        ),
        ("", &["--mqtt", &plain, "--roots", own], 69, "127.0.0.1"),
        (
            "",
            &["--mqtt", &secure],
            65,
            "no trusted CA certificates are configured",
        ),
        (
            "",
            &["--mqtt", &secure, "--roots", "/nowhere/ca.pem"],
            65,
            "/nowhere/ca.pem",
        ),
    ];
    for (target, args, exit, word) in rows {
        let (code, output) = run(target, args);
        assert!(code == exit && output.contains(word), "{args:?}: {code} {output}");
    }
    // Verification is skipped only if explicitly configured.
    let (code, output) = run(
        "tls = { insecure_accept_any_certificate = true }",
        &["--mqtt", &secure, "--no-audit"],
    );
    assert_eq!(code, 0, "{output}");
}

/// Devices publish on three nodes through a full root CA rotation. None is disconnected, and afterwards the
/// nodes' certificates chain only to the new root.
#[test]
fn root_rotation_keeps_devices_connected() {
    let devices = u32::try_from(count("ROTATION_DEVICES", 100, 1_000)).unwrap();
    let cluster = DevCluster::up(3);
    let dir = tempfile::tempdir().unwrap();
    let (old, both) = (dir.path().join("old.pem"), dir.path().join("both.pem"));
    let bundle = cluster.file().ca;
    let ca = bundle.parent().unwrap().to_owned();
    fs::copy(&bundle, &old).unwrap();
    let trusted = |roots: &Path| {
        let spec = TlsSpec {
            roots_file: Some(roots.to_owned()),
            ..Default::default()
        };
        let trust = TlsClientFactory::new(&spec).unwrap();
        let nodes = cluster.file().nodes;
        let handshakes = nodes
            .iter()
            .map(|node| trust.try_handshake(&node.mqtts, "127.0.0.1", TIMEOUT));
        handshakes
            .collect::<Result<Vec<()>, _>>()
            .map_err(|error| error.to_string())
    };
    let cert = |arguments: &[&str]| {
        holdfast_ok(&[&["cert"], arguments, &["--dir", ca.to_str().unwrap()]].concat());
    };
    let reload = || {
        cluster.cli_ok(&["cluster", "reload"]);
    };
    let rotate = || {
        // 1: a new root signs, and both are trusted. 2: clients with either bundle trust the nodes.
        cert(&["rotate"]);
        reload();
        fs::copy(&bundle, &both).unwrap();
        assert!(trusted(&old).is_ok() && trusted(&both).is_ok());
        // 3: every node presents a certificate from the new root.
        for node in cluster.file().nodes {
            let (id, out) = (node.id.to_string(), node.dir.to_str().unwrap().to_owned());
            let subject_args = ["--node", &id, "--name", "localhost", "--ip", "127.0.0.1", "--out", &out];
            cert(&[&["issue"][..], &subject_args].concat());
        }
        reload();
        assert!(trusted(&both).is_ok());
        let refused = trusted(&old).unwrap_err();
        assert!(refused.contains("not signed by a trusted root"), "{refused}");
        // 4: the old root is removed.
        cert(&["rotate", "--finish"]);
        reload();
        assert!(trusted(&bundle).is_ok());
    };
    let out = dir.path().join("run");
    let fleets = fleet("tls-rotating", devices, "").replace("500ms", "5s");
    // The run is stopped when the rotation is complete.
    let phases = "[[phase]]\nkind = \"ramp\"\nduration = \"10s\"\n[[phase]]\nkind = \"steady\"\nduration = \"10m\"\n";
    let text = scenario(&cluster, "tls = {}", &fleets, phases);
    drive_connected_and(&text, &out, devices, "root rotated", rotate);
    let report = evaluate(&out);
    assert_passed(&report);
    let counts = &report.counts;
    assert_eq!(
        (counts.connects, counts.lost, counts.left),
        (u64::from(devices), 0, 0),
        "{counts:?}"
    );
    assert!(counts.acked > u64::from(devices), "{counts:?}");
    assert!(report.run.notes.iter().any(|note| note.text == "root rotated"));
    cluster.assert_no_panic();
}

/// Devices that disconnect after the old root is removed reconnect with the new one. The roots are reloaded for the
/// operator and audit clients too.
#[test]
fn fleet_reconnects_after_root_rotation() {
    const DEVICES: u32 = 12;
    let cluster = DevCluster::up(1);
    let dir = tempfile::tempdir().unwrap();
    let rotate = || {
        cluster.cert(&["rotate"]);
        cluster.reissue_certificate(1);
        cluster.cert(&["rotate", "--finish"]);
        cluster.kill(1);
        cluster.start(1);
    };
    let out = dir.path().join("run");
    let thermostats = fleet("tls-back", DEVICES, "").replace("constant", "thermostat");
    let phases = "[operator]\nread_rate = 5\n[[phase]]\nkind = \"steady\"\nduration = \"10m\"\n";
    let text = scenario(&cluster, "tls = { resume = false }", &thermostats, phases);
    drive_connected_and(&text, &out, DEVICES, "root rotated, node restarted", rotate);
    let report = evaluate(&out);
    let (reasons, errors) = (&report.reasons, &report.errors);
    assert_eq!(report.verdict, SimulatorVerdict::Pass, "{reasons:?} {errors:?}");
    assert!(report.counts.connects >= u64::from(2 * DEVICES), "{:?}", report.counts);
    let rotation_note = report
        .run
        .notes
        .iter()
        .find(|note| note.text.starts_with("root rotated"));
    let since = rotation_note.unwrap().at_us;
    let reads = operations(&out).into_values().flatten();
    let mut reads = reads.filter(|op| op.kind == SimOpKind::OperatorRead && op.sent_us > since);
    assert!(
        reads.any(|op| op.outcome == SimOpOutcome::Ok),
        "the operator did not reconnect"
    );
}

/// Two tenants use the same device ids in one run. Each fleet is driven, operated and read back in its own tenant.
#[test]
fn tenant_fleets_with_the_same_ids_are_isolated() {
    let cluster = DevCluster::shared(1);
    let location = cluster.path().to_str().unwrap();
    for tenant in ["acme", "zeta"] {
        holdfast_ok(&["tenant", "create", tenant, "--dir", location]);
    }
    let dir = tempfile::tempdir().unwrap();
    let key = dir.path().join("group.key");
    write_secret(&key, GROUP_KEY);
    let lamps = |name: &str, tenant: &str, more: &str| {
        let shared = format!("id = \"lamp-${{n}}\"\n{tenant}\n{more}\n");
        fleet(name, 8, &shared)
    };
    let every = "protocols = { mqtt5 = 1, mqtt311 = 1, mqtt5-ws = 1, http = 1 }";
    let credentials = format!(
        "credentials = {{ group_key_file = \"{}\", register = true }}",
        key.display()
    );
    let fleets =
        lamps("one", "tenant = \"acme\"", every) + &lamps("two", "", &credentials).replace("constant", "thermostat");
    let text =
        scenario(&cluster, "tenant = \"zeta\"", &fleets, STEADY) + "[operator]\nread_rate = 10\ndesired_rate = 10\n";
    let out = dir.path().join("run");
    drive(&text, &out);
    let report = evaluate(&out);
    let (reasons, errors) = (&report.reasons, &report.errors);
    assert_eq!(report.verdict, SimulatorVerdict::Pass, "{reasons:?} {errors:?}");
    let audit = report.audit.as_ref().unwrap();
    assert_eq!((audit.acked, audit.others), (report.counts.acked, 0));
    assert!(audit.twin_operations > 20, "{audit:?}");
    let known = |tenant: &str| {
        let named = [("Holdfast-Tenant", tenant)];
        cluster.http(1).send("GET", "/api/v1/devices/lamp-1", &named, "").status
    };
    assert_eq!([known("acme"), known("zeta"), known("default")], [200, 200, 404]);
    // An unknown tenant is a scenario error, reported before any device connects.
    let file = dir.path().join("s.toml");
    fs::write(&file, scenario(&cluster, "", &fleet("tls-none", 1, ""), STEADY)).unwrap();
    let file = file.to_str().unwrap();
    let nowhere = dir.path().join("nowhere");
    let args = [
        "sim",
        "run",
        file,
        "--tenant",
        "nobody",
        "--out",
        nowhere.to_str().unwrap(),
    ];
    let (code, output) = exit_and_output(&holdfast(&args));
    assert!(
        code == 65 && output.contains("holdfast tenant create nobody"),
        "{code} {output}"
    );
}
