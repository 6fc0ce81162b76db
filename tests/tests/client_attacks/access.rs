//! Authentication: untrusted certificates, wrong keys, disabled devices and empty secrets.

use super::*;

/// Item 30: untrusted certificates do not authenticate a device, even with a matching name.
#[test]
fn untrusted_certificates_are_rejected() {
    let fixture = BadInputFixture::new("certs");
    let cluster = &fixture.cluster;
    let dir = tempfile::tempdir().unwrap();
    let openssl = |line: &str| {
        let mut command = std::process::Command::new(tools::require("openssl", "openssl"));
        let output = command.args(line.split(' ')).current_dir(dir.path()).output().unwrap();
        let (code, printed) = exit_and_output(&output);
        assert_eq!(code, 0, "{line}: {printed}");
    };
    // The device requires a certificate from a trusted CA; none of these has one.
    let http = cluster.http(1);
    http.put("/api/v1/devices/certs", "{}");
    let kind = [("content-type", "application/json")];
    http.send(
        "PUT",
        "/api/v1/devices/certs/credentials",
        &kind,
        json!({"type": "authority"}).to_string(),
    )
    .expect(200);
    let usage = "-addext extendedKeyUsage=serverAuth";
    for (name, subject, more) in [
        ("self", "/CN=certs", ""),
        ("server", "/CN=certs", usage),
        ("wildcard", "/CN=*", ""),
        ("wide", "/CN=*.com", ""),
        ("ca", "/CN=certs", "-addext basicConstraints=critical,CA:TRUE"),
    ] {
        let mut line = format!(
            "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -keyout {name}.key -out {name}.pem \
             -days 1 -subj {subject}"
        );
        if !more.is_empty() {
            line += &format!(" {more}");
        }
        openssl(&line);
        let mut command = std::process::Command::new(tools::require("mosquitto_pub", "mosquitto-clients"));
        let port = cluster.node(1).mqtts.port().to_string();
        command.args(["-h", "127.0.0.1", "-p", &port, "-V", "mqttv5", "-i", "certs", "-q", "1"]);
        command
            .args(["-t", "devices/certs/telemetry", "-m", "1", "--cafile"])
            .arg(cluster.file().ca);
        command.arg("--cert").arg(dir.path().join(format!("{name}.pem")));
        command.arg("--key").arg(dir.path().join(format!("{name}.key")));
        let (code, printed) = exit_and_output(&command.output().unwrap());
        assert!(code != 0, "certificate {name} authenticated the device: {printed}");
    }
    assert!(http.telemetry("certs").is_empty());
    let log = fs::read_to_string(cluster.node(1).log).unwrap();
    assert!(!log.contains("rustls::"), "an unauthenticated client caused log output");
    fixture.assert_still_serving();
}

/// Item 67: authentication failures are indistinguishable, and wrong guesses do not lock a device out.
#[test]
fn auth_failures_are_uniform_and_cause_no_lockout() {
    let fixture = BadInputFixture::new("oracle");
    let http = fixture.cluster.http(1);
    let kind = [("content-type", "application/json")];
    let key = |id: &str| {
        http.put(&format!("/api/v1/devices/{id}"), "{}");
        let path = format!("/api/v1/devices/{id}/credentials");
        let keys = http
            .send("PUT", &path, &kind, json!({"type": "keys"}).to_string())
            .expect(200)
            .json();
        keys["primary_key"].as_str().unwrap().to_owned()
    };
    let (right, of_disabled) = (key("oracle-1"), key("oracle-2"));
    http.patch("/api/v1/devices/oracle-2", r#"{"status":"disabled"}"#)
        .expect(200);
    let try_connect = |id: &str, password: &str| fixture.reply(&connect_as(5, id, Some(id), Some(password.as_bytes())));
    let wrong = try_connect("oracle-1", &of_disabled);
    assert_eq!(wrong.as_ref().map(|(_, body)| body[1]), Some(0x87), "{wrong:?}");
    // A disabled device with its own key, another device's key, and no valid key.
    for password in [&of_disabled[..], &right, "", "guess"] {
        assert_eq!(try_connect("oracle-2", password), wrong, "disabled, {password:?}");
    }
    // Guesses are limited as for a device with a password, whatever the device's status and credentials are.
    for id in ["oracle-1", "oracle-2"] {
        let code_of = |number| try_connect(id, &format!("guess-{number}")).map(|(_, body)| body[1]);
        let codes: std::collections::BTreeSet<_> = (0..200).map(code_of).collect();
        assert_eq!(Vec::from_iter(codes), [Some(0x87), Some(0x9f)], "{id}");
    }
    assert!(
        is_accepted(&try_connect("oracle-1", &right)),
        "wrong guesses locked the device out"
    );
    let token = |text: &str| http_status(&fixture, text);
    assert_eq!([token("wrong"), token(""), token(&"x".repeat(5_000))], [401; 3]);
    fixture.assert_still_serving();
}

fn http_status(fixture: &BadInputFixture, token: &str) -> u16 {
    let anonymous = fixture.cluster.http(1).without_token();
    anonymous
        .send(
            "GET",
            "/api/v1/devices",
            &[("Authorization", &format!("Bearer {token}"))],
            "",
        )
        .status
}

/// Item 69: a disabled device cannot regain access through its session or will.
#[test]
fn disabled_device_cannot_regain_access() {
    let fixture = BadInputFixture::new("banned");
    let http = fixture.cluster.http(1);
    let will = [&[0][..], &text("devices/banned/telemetry"), &text("from the grave")].concat();
    let mut raw = fixture.open();
    raw.send(&connect5(b"banned", 0x0e, &[0x11, 0, 0, 0x0e, 0x10], &will));
    assert_eq!(raw.next_packet().unwrap().1[1], 0);
    raw.send(&subscribe(5, 1, "devices/banned/#", 1));
    assert_eq!(raw.next_packet().unwrap().0, 0x90);
    http.patch("/api/v1/devices/banned", r#"{"status":"disabled"}"#)
        .expect(200);
    assert_eq!(raw.disconnect_reason(), 0x87);
    // Both a new session and resuming the old one are rejected.
    for clean in [0x02, 0x00] {
        let reply = fixture.reply(&connect5(b"banned", clean, &[], &[]));
        assert!(!is_accepted(&reply), "{reply:?}");
    }
    let sent = http.post("/api/v1/devices/banned/telemetry", "1");
    assert!((400..500).contains(&sent.status), "{}", sent.status);
    assert!(
        http.telemetry("banned").is_empty(),
        "the will of a disabled device must not be stored"
    );
    fixture.assert_still_serving();
}

/// Item 56: a configuration with an empty secret is rejected.
#[test]
fn empty_secrets_are_rejected() {
    let cluster = DevCluster::shared(1);
    let config = fs::read_to_string(cluster.node(1).config).unwrap();
    let dir = tempfile::tempdir().unwrap();
    for (case, from) in [("token", "../token"), ("secret", "../secret")] {
        let empty = dir.path().join(case);
        fs::write(&empty, "\n").unwrap();
        let permissions = std::os::unix::fs::PermissionsExt::from_mode(0o600);
        fs::set_permissions(&empty, permissions).unwrap();
        let file = dir.path().join(format!("{case}.toml"));
        let text = config
            .replace(from, empty.to_str().unwrap())
            .replace("\"../", &format!("\"{}/", cluster.path().display()))
            .replace("\"node-1.", &format!("\"{}/node-1.", cluster.node(1).dir.display()));
        assert!(text.contains(empty.to_str().unwrap()), "{text}");
        fs::write(&file, text).unwrap();
        let (code, output) = exit_and_output(&holdfast(&["config", "check", file.to_str().unwrap()]));
        assert!(code == 65 && output.contains(case), "{case}: {code} {output}");
    }
}
