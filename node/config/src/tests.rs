//! Tests for accepted and rejected configurations, their error messages, and consistency with the documented example
//! file.

mod external_services;
mod key_files;

use super::*;

const DOCUMENTED: &str = include_str!("../../../deploy/config/node.toml");

const SMALL: &str = r#"[node]
id = 1
data_dir = "data"
[cluster]
id = "c"
secret = "0123456789abcdef"
replication = 1
members = [{ id = 1, peer = "127.0.0.1:7400", mqtt = "127.0.0.1:1883", http = "127.0.0.1:8080" }]
[security]
operator_token = "0123456789abcdef"
"#;

fn read(text: &str, variables: &[(&str, &str)]) -> Result<NodeConfig, String> {
    let variables = variables
        .iter()
        .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
    parse(Path::new("node.toml"), text, variables.collect())
        .map(|(config, _)| config)
        .map_err(|error| error.to_string())
}

/// `SMALL` with one line added to a section.
fn with(section: &str, line: &str) -> String {
    let header = format!("[{section}]\n");
    if SMALL.contains(&header) {
        SMALL.replace(&header, &format!("{header}{line}\n"))
    } else {
        format!("{SMALL}{header}{line}\n")
    }
}

#[track_caller]
fn assert_rejected(text: &str, variables: &[(&str, &str)], expected: &str) {
    let message = read(text, variables).map(|_| ()).expect_err("must be rejected");
    assert!(message.contains(expected), "expected {expected:?} in {message:?}");
}

#[test]
fn minimal_config_is_accepted() {
    let config = read(SMALL, &[]).expect("accepted");
    assert_eq!(config.cluster.shards, 64);
    assert_eq!(config.raft.heartbeat, Duration::from_millis(100));
    assert_eq!(config.node.data_dir, Path::new("data"));
    let bootstrap = NodeBootstrapInfo {
        id: 1,
        shards: 4,
        fresh_uuid: None,
    };
    let cluster = config.cluster_config(bootstrap, None);
    assert_eq!(cluster.members.len(), 1);
    assert!(!cluster.unsafe_skip_log_fsync);
}

#[test]
fn zone_variable_overrides_the_member_entry() {
    let config = read(SMALL, &[("HOLDFAST_NODE_ZONE", "eu-west-1a")]).expect("accepted");
    let bootstrap = NodeBootstrapInfo {
        id: 1,
        shards: 4,
        fresh_uuid: None,
    };
    let cluster = config.cluster_config(bootstrap, None);
    assert_eq!(cluster.me.zone, "eu-west-1a");
    assert_eq!(cluster.members[0].zone, "zone-1", "all members need the same list");
}

/// Production mode needs no operator token, rejects the example secrets and requires TLS between remote nodes.
#[test]
fn production_has_no_default_secrets_and_no_plain_peers() {
    let production = with("security", "mode = \"production\"\nkeys_at_rest = \"plain\"");
    let no_root_key = with("security", "mode = \"production\"");
    assert_rejected(&no_root_key, &[], "security.root_key_file: is missing: in production");
    let without = production.replace("operator_token = \"0123456789abcdef\"\n", "");
    assert!(read(&without, &[]).expect("accepted").security.operator_token.is_none());
    let without = without.replace("mode = \"production\"", "mode = \"development\"");
    assert_rejected(&without, &[], "security.operator_token: is missing");
    for key in ["SECURITY_OPERATOR_TOKEN", "CLUSTER_SECRET"] {
        let variable = (&*format!("HOLDFAST_{key}"), "change-me-to-something-random");
        assert_rejected(&production, &[variable], "is the value of the example file");
        assert!(read(SMALL, &[variable]).is_ok(), "{key}");
    }
    let joins = production
        .replace("operator_token = \"0123456789abcdef\"\n", "")
        .lines()
        .map(|line| {
            if line.starts_with("members") {
                "join = [\"127.0.0.1:9\"]"
            } else {
                line
            }
        })
        .collect::<Vec<_>>()
        .join("\n");
    assert_rejected(&joins, &[], "cluster.join_token: is missing");

    let remote = |text: &str| text.replace("peer = \"127.0.0.1:7400\"", "peer = \"10.0.0.1:7400\"");
    let open = |text: &str, remote: &str| format!("{text}[listen]\nremote = \"{remote}\"\npeer = \"10.0.0.1:7400\"\n");
    for allowed in ["tls", "all"] {
        let text = open(&remote(&production), allowed);
        assert_rejected(
            &text,
            &[],
            "listen.peer: 10.0.0.1:7400 can be reached from other machines, and security.mode",
        );
    }
    assert!(read(&open(&remote(SMALL), "all"), &[]).is_ok());
    assert_rejected(
        &with("tls", "peer_mode = \"require\""),
        &[],
        "tls.peer_mode: needs tls.peer_ca_file",
    );
    assert_rejected(&with("tls", "peer_mode = \"maybe\""), &[], "\"maybe\" is unknown");
    assert_rejected(
        &with("tls", "peer_ca_file = \"ca.pem\""),
        &[],
        "does nothing while tls.peer_mode is \"off\"",
    );
}

/// The security mode, including device authentication, only changes on restart.
#[test]
fn reload_does_not_change_security_mode() {
    let production = with("security", "mode = \"production\"\nkeys_at_rest = \"plain\"");
    let production = read(&production, &[]).expect("accepted");
    let development = read(&with("devices", "auto_register = true"), &[]).expect("accepted");
    let open = |policy: Policy| (policy.open_devices, policy.auto_register);
    assert_eq!(open(development.reloaded_policy(&production.policy())), (false, false));
    assert_eq!(open(production.reloaded_policy(&development.policy())), (true, false));
    assert_eq!(open(development.reloaded_policy(&development.policy())), (true, true));
}

#[test]
fn production_rejects_secrets_in_world_readable_file() {
    use std::os::unix::fs::PermissionsExt as _;
    let dir = tempfile::tempdir().expect("temp dir");
    let file = dir.path().join("node.toml");
    let check = |text: &str, mode: u32, variables: &[(&str, &str)]| {
        std::fs::write(&file, text).expect("written");
        std::fs::set_permissions(&file, std::fs::Permissions::from_mode(mode)).expect("set");
        let variables = variables
            .iter()
            .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
        parse(&file, text, variables.collect())
            .map(|_| ())
            .map_err(|e| e.to_string())
    };
    let production = with("security", "mode = \"production\"\nkeys_at_rest = \"plain\"");
    let message = check(&production, 0o644, &[]).expect_err("refused");
    for (line, key) in [(6, "cluster.secret"), (12, "security.operator_token")] {
        let expected = format!(
            "{}:{line}: {key}: {} is open to others (mode 0644)",
            file.display(),
            file.display()
        );
        assert!(message.contains(&expected), "expected {expected:?} in {message:?}");
    }
    for mode in [0o600, 0o640] {
        assert_eq!(check(&production, mode, &[]), Ok(()), "{mode:o}");
    }
    assert_eq!(check(SMALL, 0o644, &[]), Ok(()), "development");
    let without = production
        .replace("secret = \"0123456789abcdef\"\n", "")
        .replace("operator_token = \"0123456789abcdef\"\n", "");
    let from_elsewhere = [("HOLDFAST_CLUSTER_SECRET", "0123456789abcdef")];
    assert_eq!(
        check(&without, 0o644, &from_elsewhere),
        Ok(()),
        "the file contains no secret"
    );
}

#[test]
fn relative_paths_resolve_against_config_directory() {
    let config = parse(Path::new("/etc/holdfast/node.toml"), SMALL, BTreeMap::new())
        .expect("accepted")
        .0;
    assert_eq!(config.node.data_dir, Path::new("/etc/holdfast/data"));
}

/// The documented file is accepted, names every key, and its values are the code's defaults.
#[test]
fn the_documented_file_agrees_with_the_code() {
    let file = Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../../deploy/config/node.toml"));
    let (_, known) = parse(file, DOCUMENTED, BTreeMap::new())
        .map_err(|e| e.to_string())
        .expect("accepted");
    for KnownKey {
        section, name, default, ..
    } in known
    {
        let documented = documented_value(section, name)
            .unwrap_or_else(|| panic!("{section}.{name} is not documented in deploy/config/node.toml"));
        if let Some(default) = default {
            assert_eq!(documented, default, "default of {section}.{name}");
        }
    }
}

/// The text after `name =` in a section of the documented file, also when commented out.
fn documented_value(section: &str, name: &str) -> Option<String> {
    if (section, name) == ("cluster", "members") {
        return DOCUMENTED.contains("[[cluster.members]]").then(String::new);
    }
    let start = DOCUMENTED.find(&format!("\n[{section}]\n"))? + section.len() + 4;
    let body = &DOCUMENTED[start..];
    let body = &body[..body.find("\n[").unwrap_or(body.len())];
    body.lines().find_map(|line| {
        let line = line.strip_prefix("# ").unwrap_or(line);
        let value = line.strip_prefix(name)?.trim_start().strip_prefix('=')?;
        Some(value.trim().to_owned())
    })
}

#[test]
fn errors_name_file_line_and_key() {
    assert_rejected("[node", &[], "node.toml:1: not TOML");
    assert_rejected("[node]\nid = 1\nid = 2\n", &[], "node.toml:3: not TOML");
    assert_rejected(&with("node", "ide = 2"), &[], "node.toml:2: node.ide: unknown key");
    assert_rejected(
        &with("raft", "hartbeat_ms = 100"),
        &[],
        "node.toml:12: raft.hartbeat_ms: unknown key; did you mean `heartbeat_ms`?",
    );
    assert_rejected(
        &format!("{SMALL}[rafft]\n"),
        &[],
        "node.toml:11: rafft: unknown section; did you mean `raft`?",
    );
    assert_rejected(
        &with("raft", "heartbeat_ms = 1"),
        &[],
        "node.toml:12: raft.heartbeat_ms: 1 is out of range, 10 to 10000 is allowed",
    );
    assert_rejected(&with("raft", "heartbeat_ms = -1"), &[], "out of range");
    assert_rejected(
        &with("raft", "heartbeat_ms = \"fast\""),
        &[],
        "raft.heartbeat_ms: has type string, but must be a whole number",
    );
    assert_rejected(
        &with("retention", "telemetry_age = \"3 weeks\""),
        &[],
        "node.toml:12: retention.telemetry_age: \"3 weeks\" is not a duration",
    );
    assert_rejected(&with("retention", "telemetry_bytes = 500"), &[], "at least 1MiB");
    assert_rejected(&with("retention", "telemetry_age = 3"), &[], "must be a duration");
    assert_rejected(
        &with("retention", "telemetry_age = \"0s\""),
        &[],
        "out of range, 1s to 3650d",
    );
    assert_rejected(&with("devices", "auto_register = 1"), &[], "must be true or false");
    assert_rejected(
        &with("listen", "mqtt = \"localhost\""),
        &[],
        "listen.mqtt: \"localhost\" is not a valid address",
    );
    assert_rejected(&with("log", "filter = \"info,=,\""), &[], "log.filter");
    assert_rejected(&with("log", "format = \"xml\""), &[], "log.format: \"xml\" is unknown");
    assert_rejected(
        &with("security", "mode = \"open\""),
        &[],
        "security.mode: \"open\" is unknown",
    );
    assert_rejected(
        &SMALL.replace("id = 1\n", ""),
        &[],
        "node.toml: node.id: is missing and has no default",
    );
    assert_rejected(
        &SMALL.replace("\"c\"", "\"a b\""),
        &[],
        "node.toml:5: cluster.id: \"a b\" is not a valid name",
    );
    assert_rejected(
        &SMALL.replace("\"0123456789abcdef\"\nrep", "\"short\"\nrep"),
        &[],
        "node.toml:6: cluster.secret: has 5 bytes",
    );
    assert_rejected(
        &SMALL.replace("peer = \"127.0.0.1:7400\", ", ""),
        &[],
        "node.toml:8: cluster.members.peer: is missing",
    );
    assert_rejected(
        &SMALL.replace("peer =", "pear ="),
        &[],
        "node.toml:8: cluster.members.pear: unknown key; did you mean `peer`?",
    );
}

#[test]
fn conflicting_keys_are_rejected() {
    assert_rejected(
        &SMALL.replace("id = 1\n", "id = 7\n"),
        &[],
        "node.toml:2: node.id: 7 is not among cluster.members",
    );
    assert_rejected(
        &SMALL.replace("replication = 1", "replication = 3"),
        &[],
        "node.toml:7: cluster.replication: 3 replicas need",
    );
    assert_rejected(&with("raft", "election_min_ms = 150"), &[], "twice raft.heartbeat_ms");
    assert_rejected(
        &with("raft", "election_max_ms = 400"),
        &[],
        "greater than raft.election_min_ms",
    );
    assert_rejected(
        &with("listen", "mqtt = \"127.0.0.1:8080\""),
        &[],
        "is already used by listen.mqtt",
    );
    assert_rejected(
        &with("listen", "mqtt = \"127.0.0.1:1884\""),
        &[],
        "conflicts with 127.0.0.1:1883",
    );
    assert_rejected(
        &with("limits", "receive_maximum = 100"),
        &[],
        "limits.packet_ids_max: 32 is less than",
    );
    assert_rejected(
        &with("security", "operator_token_file = \"x\""),
        &[],
        "conflicts with operator_token; set only one of them",
    );
    assert_rejected(&with("node", "zone = \"b\""), &[], "conflicts with \"zone-1\"");
    let twice = SMALL.replace(
        "members = [",
        "members = [{ id = 1, peer = \"127.0.0.1:1\", mqtt = \"127.0.0.1:2\", http = \"127.0.0.1:3\" }, ",
    );
    assert_rejected(&twice, &[], "duplicate id 1");
}

/// Members may use host names. These are not resolved for comparison with the listen addresses.
#[test]
fn members_are_found_by_name_or_address() {
    let named = SMALL.replace("\"127.0.0.1:", "\"node-0.peers:");
    let config = read(&named, &[]).expect("accepted");
    assert_eq!(config.cluster.members[0].peer.to_string(), "node-0.peers:7400");
    assert_eq!(
        config.advertised_address(config.listen.mqtt, |me| &me.mqtt).to_string(),
        "node-0.peers:1883"
    );
    assert_rejected(
        &named.replace("peers:1883", "peers:1884"),
        &[],
        "conflicts with node-0.peers:1884",
    );
    for wrong in ["10.0.0:7400", "node_0", "node-0:0x1", "http://node-0:7400"] {
        let text = SMALL.replace("127.0.0.1:7400", wrong);
        assert_rejected(&text, &[], "cluster.members.peer: must be HOST:PORT in quotes");
    }
}

/// Initial and joining nodes can share one file: a node that is not listed in `cluster.members` joins.
#[test]
fn unlisted_node_joins() {
    let both = with("cluster", "join = [\"seed:8080\", \"127.0.0.1:8081\"]");
    let founder = read(&both, &[]).expect("accepted");
    assert_eq!((founder.cluster.members.len(), founder.cluster.join.len()), (1, 0));
    let later = read(&both, &[("HOLDFAST_NODE_ID", "4")]).expect("accepted");
    assert_eq!((later.cluster.members.len(), later.cluster.join.len()), (0, 2));
    let open = format!("{both}\n[listen]\nremote = \"all\"\npeer = \"0.0.0.0:7400\"\n");
    let (id, announce) = (("HOLDFAST_NODE_ID", "4"), "HOLDFAST_CLUSTER_ANNOUNCE");
    assert_rejected(
        &open,
        &[id],
        "listen.peer: 0.0.0.0:7400 cannot be advertised; set cluster.advertised_host",
    );
    assert_rejected(
        &open,
        &[id, (announce, "node-3:7400")],
        "cluster.announce: \"node-3:7400\" is not a valid host",
    );
    for (host, found) in [
        ("node-3.peers", "node-3.peers:7400"),
        ("10.1.2.3", "10.1.2.3:7400"),
        ("fd00::3", "[fd00::3]:7400"),
    ] {
        let later = read(&open, &[id, (announce, host)]).expect("accepted");
        assert_eq!(
            later.advertised_address(later.listen.peer, |me| &me.peer).to_string(),
            found
        );
    }
}

#[test]
fn https_seed_requires_ca() {
    let dir = tempfile::tempdir().expect("temp dir");
    certificates(dir.path());
    let check = |lines: &str| {
        let text = SMALL
            .lines()
            .map(|line| if line.starts_with("members") { lines } else { line });
        let text = text.collect::<Vec<_>>().join("\n");
        let read = parse(&dir.path().join("node.toml"), &text, BTreeMap::new());
        read.map(|(config, _)| config.cluster).map_err(|e| e.to_string())
    };
    let cluster =
        check("join = [\"https://seed:8443\", \"seed:8080\"]\njoin_ca_file = \"root.pem\"").expect("accepted");
    let urls: Vec<String> = cluster.join.iter().map(SeedNode::url).collect();
    assert_eq!(urls, ["https://seed:8443", "http://seed:8080"]);
    assert_eq!(cluster.join_roots.len(), 1);
    for (lines, expected) in [
        (
            "join = [\"https://seed:8443\"]",
            "cluster.join: https://seed:8443 uses HTTPS, but no CA is configured to verify it",
        ),
        (
            "join = [\"https://seed:8443\"]\njoin_ca_file = \"good.pem\"",
            "cluster.join_ca_file: ",
        ),
        (
            "join = [\"ftp://seed:8443\"]",
            "cluster.join: \"ftp://seed:8443\" is not a valid address",
        ),
    ] {
        let message = check(lines).map(|_| ()).expect_err("refused");
        assert!(message.contains(expected), "expected {expected:?} in {message:?}");
    }
}

#[test]
fn remote_plaintext_listener_is_rejected_by_default() {
    for name in ["mqtt", "http", "peer"] {
        for address in ["0.0.0.0:1999", "192.168.1.5:1999", "[::]:1999"] {
            let text = with("listen", &format!("{name} = \"{address}\""));
            assert_rejected(
                &text,
                &[],
                &format!("listen.{name}: {address} can be reached from other machines"),
            );
        }
    }
}

#[test]
fn skipping_fsync_needs_permission() {
    for name in ["unsafe_skip_log_fsync", "unsafe_skip_vote_fsync"] {
        let text = with("storage", &format!("{name} = true"));
        assert_rejected(
            &text,
            &[],
            &format!("node.toml:12: storage.{name}: loses acknowledged data"),
        );
        assert!(read(&text, &[("HOLDFAST_ALLOW_UNSAFE", "1")]).is_ok());
    }
    let config = read(
        SMALL,
        &[
            ("HOLDFAST_ALLOW_UNSAFE", "1"),
            ("HOLDFAST_STORAGE_UNSAFE_SKIP_LOG_FSYNC", "true"),
        ],
    );
    assert!(config.expect("accepted").storage.unsafe_skip_log_fsync);
}

#[test]
fn variables_override_the_file_and_are_checked_alike() {
    let config = read(
        &with("raft", "heartbeat_ms = 50"),
        &[
            ("HOLDFAST_RAFT_HEARTBEAT_MS", "200"),
            ("HOLDFAST_CLUSTER_ID", "42"),
            ("HOLDFAST_RETENTION_TELEMETRY_AGE", "2d"),
            ("HOLDFAST_DIR", "/somewhere"),
        ],
    )
    .expect("accepted");
    assert_eq!(config.raft.heartbeat, Duration::from_millis(200));
    assert_eq!(config.cluster.id, "42");
    assert_eq!(config.retention.telemetry_age, Duration::from_secs(2 * 86_400));
    assert_rejected(
        SMALL,
        &[("HOLDFAST_RAFT_HEARTBEAT_MS", "1")],
        "environment variable HOLDFAST_RAFT_HEARTBEAT_MS: raft.heartbeat_ms: 1 is out of range",
    );
    assert_rejected(
        SMALL,
        &[("HOLDFAST_RAFT_HARTBEAT_MS", "1")],
        "environment variable HOLDFAST_RAFT_HARTBEAT_MS: unknown key; did you mean `HOLDFAST_RAFT_HEARTBEAT_MS`?",
    );
    assert_rejected(
        SMALL,
        &[("HOLDFAST_CLUSTER_MEMBERS", "none")],
        "must be a TOML array of tables",
    );
}

#[test]
fn all_problems_are_listed_in_the_order_of_the_file() {
    let text = with("raft", "heartbeat_ms = 1").replace("id = 1\n", "id = 0\n");
    let message = read(&text, &[]).map(|_| ()).expect_err("refused");
    let lines: Vec<&str> = message.lines().collect();
    assert!(lines[0].starts_with("node.toml:2: node.id"), "{message}");
    assert!(
        lines
            .iter()
            .any(|line| line.starts_with("node.toml:12: raft.heartbeat_ms")),
        "{message}"
    );
}

#[test]
fn secrets_come_from_files_and_are_never_shown() {
    let directory = tempfile::tempdir().expect("temp dir");
    std::fs::write(directory.path().join("token"), "a-token-of-some-length\n").expect("written");
    let file = directory.path().join("node.toml");
    let text = SMALL.replace(
        "operator_token = \"0123456789abcdef\"",
        "operator_token_file = \"token\"",
    );
    let config = parse(&file, &text, BTreeMap::new())
        .map_err(|e| e.to_string())
        .expect("accepted")
        .0;
    assert_eq!(
        config.security.operator_token.as_ref().expect("given").0,
        b"a-token-of-some-length"
    );
    assert!(!format!("{config:?}").contains("a-token"));
    let missing = parse(&file, &text.replace("\"token\"", "\"gone\""), BTreeMap::new()).map(|_| ());
    assert!(missing
        .expect_err("refused")
        .to_string()
        .contains(":10: security.operator_token_file: cannot read"));
}

/// No input makes the parser panic, and every error has a message.
#[test]
fn arbitrary_input_does_not_panic() {
    use proptest::prelude::*;
    proptest!(ProptestConfig::with_cases(256), |(text in "\\PC{0,200}", cut in 0..SMALL.len())| {
        if let Err(message) = read(&text, &[]) {
            prop_assert!(!message.is_empty());
        }
        let _ = read(&SMALL[..cut], &[]);
        let _ = read(&format!("[node]\nid = {text}\n"), &[]);
    });
}

fn settings_of(text: &str, variables: &[(&str, &str)]) -> NodeConfig {
    let config = read(text, variables);
    config.unwrap_or_else(|problems| panic!("{problems}"))
}

#[test]
fn settings_report_their_source() {
    let config = settings_of(
        &with("raft", "heartbeat_ms = 50 # quick"),
        &[("HOLDFAST_RETENTION_TELEMETRY_AGE", "2d")],
    );
    let shown = |key: &str| {
        let setting = config.settings.iter().find(|setting| setting.key == key);
        let setting = setting.unwrap_or_else(|| panic!("{key} is missing"));
        (setting.value.clone().unwrap_or_default(), setting.source())
    };
    for (key, value, source) in [
        ("node.id", "1", "node.toml:2"),
        ("raft.heartbeat_ms", "50", "node.toml:12"),
        ("raft.election_min_ms", "400", "default"),
        (
            "retention.telemetry_age",
            "\"2d\"",
            "environment variable HOLDFAST_RETENTION_TELEMETRY_AGE",
        ),
        ("security.operator_token", "\"[secret]\"", "node.toml:10"),
        ("security.operator_token_file", "", "not set"),
        ("cluster.secret", "\"[secret]\"", "node.toml:6"),
    ] {
        assert_eq!(shown(key), (value.to_owned(), source.to_owned()), "{key}");
    }
    let (members, _) = shown("cluster.members");
    assert!(members.contains("peer = \"127.0.0.1:7400\""), "{members}");
    assert!(!format!("{:?}", config.settings).contains("0123456789abcdef"));
}

#[test]
fn changes_report_reloadability() {
    let before = settings_of(SMALL, &[]);
    assert_eq!(settings::changes(&before, &before), []);
    let text = with("limits", "connections_max = 7\npacket_bytes_max = 4096").replace(
        "operator_token = \"0123456789abcdef\"",
        "operator_token = \"fedcba9876543210\"",
    );
    let changes = settings::changes(&before, &settings_of(&text, &[]));
    let derived = before.limits.connections_max.to_string();
    let shown: Vec<(&str, &str, &str, bool)> = changes
        .iter()
        .map(|c| (c.key.as_str(), c.from.as_str(), c.to.as_str(), c.reloadable))
        .collect();
    assert_eq!(
        shown,
        [
            ("limits.connections_max", derived.as_str(), "7", true),
            ("limits.packet_bytes_max", "327680", "4096", false),
            ("security.operator_token", "\"[secret]\"", "\"[changed secret]\"", true),
        ]
    );
}

#[test]
fn changing_the_memory_limit_needs_no_restart() {
    let limited = |mib: u64| settings_of(&with("limits", &format!("memory_bytes_max = {}", mib << 20)), &[]);
    let changes = settings::changes(&limited(256), &limited(512));
    let keys: Vec<&str> = changes.iter().map(|change| change.key.as_str()).collect();
    assert_eq!(keys, ["limits.memory_bytes_max", "limits.connections_max"]);
}

/// Writes a valid certificate and key, and several invalid or mismatched files.
fn certificates(dir: &Path) {
    use node_auth::tls::ca::{CertificateSubject, RootCa, Validity};
    let validity = |days: u64| Validity {
        start: std::time::SystemTime::now(),
        lifetime: Duration::from_secs(days * 86_400),
    };
    let root = RootCa::new("c", validity(9)).expect("made");
    let put = |name: &str, text: &str, mode| {
        use std::os::unix::fs::PermissionsExt as _;
        let file = dir.join(name);
        std::fs::write(&file, text).expect("written");
        std::fs::set_permissions(&file, std::fs::Permissions::from_mode(mode)).expect("set");
    };
    for name in ["good", "other"] {
        let issued = root
            .issue(CertificateSubject::Device(name), validity(5))
            .expect("issued");
        put(&format!("{name}.pem"), &issued.certificate_pem, 0o644);
        put(&format!("{name}.key"), &issued.key_pem, 0o600);
        put(&format!("{name}-open.key"), &issued.key_pem, 0o644);
        put(&format!("{name}-group.key"), &issued.key_pem, 0o640);
    }
    put("root.pem", root.certificate_pem(), 0o644);
    put("text.pem", "hello", 0o600);
}

fn load_bytes(dir: &Path, bytes: &[u8]) -> Result<NodeConfig, String> {
    let file = dir.join("node.toml");
    std::fs::write(&file, bytes).expect("written");
    load(&file).map_err(|error| error.to_string())
}

#[test]
fn file_encoding_does_not_affect_parsing() {
    let dir = tempfile::tempdir().expect("temp dir");
    let windows = SMALL.replace('\n', "\r\n");
    let utf16: Vec<u8> = format!("\u{feff}{windows}")
        .encode_utf16()
        .flat_map(u16::to_le_bytes)
        .collect();
    for bytes in [
        SMALL.replace(" = ", "\t=\t").into_bytes(),
        windows.clone().into_bytes(),
        format!("\u{feff}{SMALL}").into_bytes(),
        utf16,
    ] {
        let config = load_bytes(dir.path(), &bytes).expect("accepted");
        assert_eq!((config.node.id, config.cluster.id.as_str()), (Some(1), "c"));
    }
    let latin = [SMALL.as_bytes(), b"# B\xfcro\n"].concat();
    for (bytes, expected) in [
        (latin, "node.toml:11: contains the byte 0xFC, which is not valid UTF-8"),
        (
            SMALL.replace("id = \"c\"", "id = “c”").into_bytes(),
            "the line has “ where TOML expects \"",
        ),
        (
            SMALL.replace("id = 1\n", "id\u{a0}= 1\n").into_bytes(),
            "node.toml:2: not TOML",
        ),
        (vec![b'#'; 1 + FILE_BYTES_MAX as usize], "more than 1048576 bytes"),
    ] {
        let message = load_bytes(dir.path(), &bytes).map(|_| ()).expect_err(expected);
        assert!(message.contains(expected), "expected {expected:?} in {message:?}");
    }
}

/// A file with many errors produces a truncated report.
#[test]
fn problem_list_is_truncated() {
    let count = 60_000;
    let lines: String = (0..count).map(|n| format!("a{n} = 1\n")).collect();
    let text = SMALL.replace("[node]\n", &format!("[node]\n{lines}"));
    let message = read(&text, &[]).map(|_| ()).expect_err("refused");
    let reported: Vec<&str> = message.lines().collect();
    assert_eq!(reported.len(), 51);
    assert!(
        reported[0].starts_with("node.toml:2: node.a0: unknown key"),
        "{}",
        reported[0]
    );
    assert_eq!(reported[50], format!("and {} more", count - 50));
    let long = format!("zone = \"{}\"", "x".repeat(100_000));
    let message = read(&with("node", &long), &[]).map(|_| ()).expect_err("refused");
    assert!(
        message.len() < 500 && message.contains("is not a valid name"),
        "{message}"
    );
    let member = "{ id = 1, peer = \"a:1\", mqtt = \"a:2\", http = \"a:3\" }";
    let members = format!("[{}]", [member; 300].join(","));
    assert_rejected(
        SMALL,
        &[("HOLDFAST_CLUSTER_MEMBERS", &members)],
        "has 300 members, at most 256 are allowed",
    );
}

#[test]
fn a_retention_in_minutes_produces_a_warning() {
    for (age, warnings) in [("1m", 1), ("36m", 1), ("5s", 0), ("1h", 0), ("30d", 0)] {
        let config = settings_of(SMALL, &[("HOLDFAST_RETENTION_TELEMETRY_AGE", age)]);
        assert_eq!(config.warnings.len(), warnings, "{age}");
    }
}

#[test]
fn unknown_variables_produce_warnings() {
    let config = settings_of(
        SMALL,
        &[
            ("HOLDFAST_LIMIT_CONNECTIONS_MAX", "200"),
            ("HOLDFAST_PORT", "tcp://10.0.0.1:1883"),
            ("HOLDFAST_URL", "http://127.0.0.1:8080"),
            ("HOLDFAST_LIMITS_MESSAGE_IDS_MAX", "\"20\"\r"),
        ],
    );
    assert_eq!(config.limits.message_ids_max, 20);
    let reported: Vec<String> = config.warnings.iter().map(ConfigProblem::to_string).collect();
    assert_eq!(reported.len(), 1, "{reported:?}");
    let expected = "environment variable HOLDFAST_LIMIT_CONNECTIONS_MAX: matches no configuration section and is \
         ignored; did you mean `HOLDFAST_LIMITS_CONNECTIONS_MAX`?";
    assert_eq!(reported[0], expected);
}

/// Covers the encodings and whitespace produced by secret managers, PowerShell and editors.
#[test]
fn token_files_are_normalized() {
    let dir = tempfile::tempdir().expect("temp dir");
    let text = SMALL.replace(
        "operator_token = \"0123456789abcdef\"",
        "operator_token_file = \"token\"",
    );
    let check = |bytes: &[u8]| {
        std::fs::write(dir.path().join("token"), bytes).expect("written");
        let read = parse(&dir.path().join("node.toml"), &text, BTreeMap::new());
        read.map(|(config, _)| config).map_err(|error| error.to_string())
    };
    let token = "a-token-of-some-length";
    let utf16: Vec<u8> = format!("\u{feff}{token}\r\n")
        .encode_utf16()
        .flat_map(u16::to_le_bytes)
        .collect();
    let marked = format!("\u{feff}{token}\r\n");
    for bytes in [
        token.as_bytes(),
        marked.as_bytes(),
        &utf16,
        b" a-token-of-some-length \n\n",
    ] {
        let config = check(bytes).expect("accepted");
        assert_eq!(config.security.operator_token.expect("given").0, token.as_bytes());
        assert!(config.warnings.is_empty());
    }
    let quoted = check(b"\"a-token-of-some-length\"").expect("accepted: the quotes may be part of the token");
    assert!(quoted.warnings[0].reason.contains("quotation mark"));
    let broken = check(b"a-token-of\nsome-length").map(|_| ()).expect_err("refused");
    assert!(
        broken.contains(":10: security.operator_token_file: contains a line break at character 11")
            && !broken.contains("a-token"),
        "{broken}"
    );
    let long = check(&[b'x'; 100_000]).map(|_| ()).expect_err("refused");
    assert!(long.contains("has more than 4096 bytes"), "{long}");
}
