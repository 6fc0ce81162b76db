//! Tests for settings that depend on certificate and key files.

use super::*;

#[test]
fn certificate_errors_point_to_their_key() {
    let dir = tempfile::tempdir().expect("temp dir");
    certificates(dir.path());
    let file = dir.path().join("node.toml");
    let check = |section: &str| {
        let text = with("listen", "mqtts = \"127.0.0.1:8883\"") + section;
        let read = parse(&file, &text, BTreeMap::new());
        read.map(|(config, _)| config.tls.identity.is_some())
            .map_err(|e| e.to_string())
    };
    let pair = |certificate: &str, key: &str| format!("[tls]\ncert_file = \"{certificate}\"\nkey_file = \"{key}\"\n");
    for key in ["good.key", "good-group.key"] {
        assert_eq!(check(&pair("good.pem", key)), Ok(true), "{key}");
    }
    let start = file.display().to_string();
    for (section, line, expected) in [
        (String::new(), 12, "listen.mqtts: needs tls.cert_file and tls.key_file"),
        (
            "[tls]\ncert_file = \"good.pem\"\n".to_owned(),
            14,
            "tls.cert_file: requires key_file",
        ),
        (pair("gone.pem", "good.key"), 14, "tls.cert_file: cannot read "),
        (pair("text.pem", "good.key"), 14, "holds no certificate in PEM form"),
        (pair("root.pem", "good.key"), 15, "is not the key of the certificate in"),
        (pair("good.pem", "gone.key"), 15, "tls.key_file: cannot read "),
        (pair("good.pem", "text.pem"), 15, "holds no private key in PEM form"),
        (
            pair("good.pem", "other.key"),
            15,
            "is not the key of the certificate in",
        ),
        (pair("good.pem", "good-open.key"), 15, "is open to others (mode 0644)"),
        (
            "[tls]\ncert_fil = \"x\"\n".to_owned(),
            14,
            "tls.cert_fil: unknown key; did you mean `cert_file`?",
        ),
    ] {
        let message = check(&section).expect_err(expected);
        let named = format!("{start}:{line}: ");
        assert!(
            message
                .lines()
                .any(|text| text.starts_with(&named) && text.contains(expected)),
            "expected {named}{expected} in {message}"
        );
    }
}

#[test]
fn listen_remote_controls_remote_listeners() {
    let dir = tempfile::tempdir().expect("temp dir");
    certificates(dir.path());
    let check = |listen: &str| {
        let text = with("listen", listen) + "[tls]\ncert_file = \"good.pem\"\nkey_file = \"good.key\"\n";
        let read = parse(&dir.path().join("node.toml"), &text, BTreeMap::new());
        read.map(|_| ()).map_err(|e| e.to_string())
    };
    let (mqtts, ws) = ("mqtts = \"0.0.0.0:8883\"", "ws = \"0.0.0.0:8083\"");
    let lan = "plaintext_networks = [\"192.168.1.0/24\"]";
    for (listen, expected) in [
        (
            mqtts.to_owned(),
            Some("listen.mqtts: 0.0.0.0:8883 can be reached from other machines; allow this"),
        ),
        (format!("{mqtts}\nremote = \"tls\""), None),
        (
            format!("{ws}\nremote = \"tls\""),
            Some("listen.ws: 0.0.0.0:8083 can be reached from other machines"),
        ),
        (format!("{ws}\nremote = \"all\""), None),
        (format!("{ws}\n{lan}"), None),
        (
            format!("kafka = \"0.0.0.0:9092\"\n{lan}"),
            Some("listen.kafka: 0.0.0.0:9092 can be reached"),
        ),
        (
            lan.replace("24", "33"),
            Some("listen.plaintext_networks: \"192.168.1.0/33\" is not an IP address"),
        ),
        (
            "remote = \"some\"".to_owned(),
            Some("listen.remote: \"some\" is unknown"),
        ),
        (
            "wss = \"127.0.0.1:1883\"".to_owned(),
            Some("is already used by listen.mqtt"),
        ),
    ] {
        match (check(&listen), expected) {
            (Ok(()), None) => {}
            (Err(message), Some(expected)) => assert!(message.contains(expected), "{message}"),
            (judged, _) => panic!("{listen}: {judged:?}"),
        }
    }
}

/// The first key is used for wrapping, so reordering is a change that must be reported.
#[test]
fn reordered_root_keys_require_restart() {
    use std::os::unix::fs::PermissionsExt as _;
    let dir = tempfile::tempdir().expect("temp dir");
    let roots = dir.path().join("root.key");
    let [first, second] = [
        "AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8=",
        "AQECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8=",
    ];
    let load = |lines: [&str; 2]| {
        std::fs::write(&roots, lines.join("\n")).expect("written");
        std::fs::set_permissions(&roots, std::fs::Permissions::from_mode(0o600)).expect("set");
        let text = with("security", "root_key_file = \"root.key\"");
        let read = parse(&dir.path().join("node.toml"), &text, BTreeMap::new());
        read.map_err(|e| e.to_string()).expect("accepted").0
    };
    let before = load([first, second]);
    assert_eq!(settings::changes(&before, &load([first, second])), []);
    let changes = settings::changes(&before, &load([second, first]));
    let keys: Vec<(&str, bool)> = changes.iter().map(|c| (c.key.as_str(), c.reloadable)).collect();
    assert_eq!(keys, [("security.root_key_file", false)]);
    assert!(!changes[0].from.contains(first), "{}", changes[0].from);
}

/// Replacing the certificate at the same path is a reloadable change.
#[test]
fn replaced_certificate_is_reloadable_change() {
    let dir = tempfile::tempdir().expect("temp dir");
    certificates(dir.path());
    let text = SMALL.to_owned() + "[tls]\ncert_file = \"good.pem\"\nkey_file = \"good.key\"\n";
    let load = || {
        let read = parse(&dir.path().join("node.toml"), &text, BTreeMap::new());
        read.map_err(|e| e.to_string()).expect("accepted").0
    };
    let before = load();
    for end in ["pem", "key"] {
        std::fs::copy(
            dir.path().join(format!("other.{end}")),
            dir.path().join(format!("good.{end}")),
        )
        .expect("copied");
    }
    let changes = settings::changes(&before, &load());
    let keys: Vec<(&str, bool)> = changes.iter().map(|c| (c.key.as_str(), c.reloadable)).collect();
    assert_eq!(keys, [("tls.cert_file", true)]);
    assert!(changes[0].from.contains(&before.tls.identity.expect("read").facts.sha1));
}
