//! Tests for the settings of the backup store and of destinations.

use super::*;
use crate::backup_location::BackupLocation;

#[test]
fn backup_location_is_directory_or_bucket() {
    let backup = |lines: &str| read(&with("backup", lines), &[]).map(|config| config.backup);
    assert!(backup("interval = \"5s\"").expect("accepted").url.is_none());
    let directory = backup("depot = \"/srv/backup\"").expect("accepted");
    assert_eq!(directory.url, Some(BackupLocation::Directory("/srv/backup".into())));
    let keys = "access_key_id = \"holdfast\"\nsecret_access_key = \"test-secret\"\n";
    let bucket = |more: &str| format!("depot = \"s3://fleet/site-1\"\n{more}");
    let given = backup(&bucket(&format!("{keys}endpoint = \"http://127.0.0.1:9000\""))).expect("accepted");
    assert_eq!(given.url.expect("given").to_string(), "s3://fleet/site-1");
    assert_eq!(given.store.secret_access_key.expect("given").0, b"test-secret");
    assert_eq!(given.store.endpoint.expect("given").port(), Some(9000));
    assert!(
        backup(&bucket("")).is_ok(),
        "the keys may be in AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"
    );

    let with_keys = |more: &str| bucket(&format!("{keys}{more}"));
    for (lines, expected) in [
        (
            bucket("access_key_id = \"a\""),
            "backup.access_key_id: requires a secret key",
        ),
        (bucket("secret_access_key = \"x\""), "backup.access_key_id: is missing"),
        (bucket("ca_file = \"gone.pem\""), "backup.ca_file: cannot read gone.pem"),
        (
            with_keys("secret_access_key_file = \"x\""),
            "conflicts with secret_access_key",
        ),
        (
            bucket("access_key_id = \"a\"\nsecret_access_key_file = \"gone\""),
            "backup.secret_access_key_file: cannot read gone",
        ),
        (
            with_keys("endpoint = \"store:9000\""),
            "backup.endpoint: is not a valid object store endpoint",
        ),
        ("depot = \"data/backup\"".to_owned(), "is inside node.data_dir"),
        ("depot = \"ftp://a/b\"".to_owned(), "is not a valid location"),
        ("drill = \"yearly\"".to_owned(), "backup.drill: \"yearly\" is unknown"),
        ("interval = \"1h\"".to_owned(), "1s to 10m is allowed"),
    ] {
        assert_rejected(&with("backup", &lines), &[], expected);
    }
}

#[test]
fn production_requires_tls_to_remote_object_store() {
    let production = with("security", "mode = \"production\"\nkeys_at_rest = \"plain\"");
    let text = |endpoint: &str| {
        format!(
            "{production}[backup]\ndepot = \"s3://fleet\"\naccess_key_id = \"a\"\nsecret_access_key = \"test-secret\"\n\
             endpoint = \"{endpoint}\"\n"
        )
    };
    assert_rejected(&text("http://store.example:9000"), &[], "backup.endpoint: traffic to");
    for endpoint in ["https://store.example:9000", "http://127.0.0.1:9000"] {
        let config = read(&text(endpoint), &[]).expect("accepted");
        let shown = format!("{:?} {:?}", config.settings, config.backup);
        assert!(
            shown.contains("secret_access_key") && !shown.contains("test-secret"),
            "{shown}"
        );
    }
}

#[test]
fn destinations_are_validated() {
    let dir = tempfile::tempdir().expect("temp dir");
    std::fs::write(dir.path().join("secret"), "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw\n").expect("written");
    std::fs::write(dir.path().join("bad"), "whsec_?\n").expect("written");
    let read = |more: &str, mode: &str| {
        let file = SMALL.replace(
            "[security]",
            &format!("[security]\nmode = \"{mode}\"\nkeys_at_rest = \"plain\""),
        );
        let text = format!("{file}[destinations.pager]\n{more}\n");
        parse(&dir.path().join("node.toml"), &text, BTreeMap::new())
            .map(|(config, _)| config)
            .map_err(|error| error.to_string())
    };
    let hook = "url = \"https://hooks.example.com/T0/hidden\"\nsecret_file = \"secret\"";
    let config = read(hook, "development").expect("accepted");
    assert!(
        config.destinations["pager"].allows_tenant("default") && !config.destinations["pager"].allows_tenant("acme")
    );
    let shown = format!("{config:?}");
    assert!(shown.contains("https://hooks.example.com/…") && !shown.contains("hidden") && !shown.contains("MfKQ"));

    let headers = "headers = { X-Key = \"Bearer hunter2\" }\nheader_files = { Authorization = \"secret\" }";
    let with_headers = read(&format!("{hook}\nformat = \"Slack\"\n{headers}"), "development").expect("accepted");
    let destination = &with_headers.destinations["pager"];
    assert_eq!(destination.headers["x-key"], "Bearer hunter2");
    assert_eq!(
        destination.headers["authorization"],
        "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw"
    );
    let shown = format!("{with_headers:?}");
    assert!(shown.contains("Slack") && !shown.contains("hunter2") && !shown.contains("MfKQ"));
    assert_eq!(
        destination.redact("cannot POST /T0/hidden with hunter2"),
        "cannot POST [redacted] with [redacted]"
    );
    for (more, expected) in [
        ("format = \"irc\"", "must be slack, teams"),
        ("format = \"pagerduty\"", "integration key"),
        ("headers = \"hunter2\"", "must be an inline table"),
        ("headers = { Host = \"hunter2\" }", "host is set by Holdfast"),
        ("headers = { \"A: hunter2\" = \"b\" }", "name is invalid"),
        ("headers = { A = \"hunter2\\r\\nB: c\" }", "must be one line"),
        ("headers = { A = \"hunter2\", a = \"c\" }", "set twice"),
        ("header_files = { A = \"missing\" }", "header_files: cannot read"),
    ] {
        let reason = read(&format!("url = \"https://a/b\"\n{more}"), "development").expect_err(more);
        assert!(
            reason.contains(expected) && !reason.contains("hunter2"),
            "{more}: {reason}"
        );
    }

    // Every change is reported, even if the displayed value is the same.
    let changes = |before: &NodeConfig, after: &NodeConfig| {
        let changes = settings::changes(before, after).into_iter();
        let shown = changes
            .filter(|change| change.reloadable)
            .map(|change| (change.key, change.to));
        shown.collect::<Vec<_>>()
    };
    let other = read(&hook.replace("hidden", "other"), "development").expect("accepted");
    let key = || "destinations.pager".to_owned();
    assert_eq!(changes(&config, &config), []);
    assert_eq!(
        changes(&config, &other),
        [(key(), "\"[same URL, settings changed]\"".into())]
    );
    let without = settings_of(SMALL, &[]);
    assert_eq!(changes(&config, &without), [(key(), "not set".into())]);
    assert_eq!(
        changes(&without, &config),
        [(key(), "\"https://hooks.example.com/…\"".into())]
    );

    for (more, mode, expected) in [
        ("", "development", "destinations.pager.url: is missing"),
        (
            "url = 7",
            "development",
            "destinations.pager.url: must be a non-empty string",
        ),
        ("url = \"ftp://a/b\"", "development", "unsupported scheme \"ftp\""),
        (
            "url = \"https://a/b\"\nsecrt_file = \"x\"",
            "development",
            "did you mean `secret_file`?",
        ),
        (
            "url = \"https://a/b\"\nsecret_file = \"none\"",
            "development",
            "cannot read",
        ),
        (
            "url = \"https://a/b\"\nsecret_file = \"bad\"",
            "development",
            "not valid base64",
        ),
        (
            "url = \"https://a/b\"\nuser = \"me\"",
            "development",
            "does not apply to a webhook",
        ),
        (
            "url = \"kafka://a:1/b\"\nuser = \"me\"\nsecret_file = \"secret\"\nsasl_mechanism = \"GSSAPI\"",
            "development",
            "must be PLAIN, SCRAM-SHA-256 or SCRAM-SHA-512",
        ),
        (
            "url = \"kafka://a:1/b\"\nsecret_file = \"secret\"",
            "development",
            "required when secret_file is set",
        ),
        (
            "url = \"https://a/b\"\ntenants = [\"A B\"]",
            "development",
            "not a valid tenant name",
        ),
        (
            "url = \"https://a/b\"\n[destinations.pager.more]",
            "development",
            "must be a value",
        ),
        (
            "url = \"https://a/b\"\n[destinations.\"a b\"]",
            "development",
            "is not a valid name",
        ),
        (
            "url = \"mqtt://broker:1883/a\"",
            "production",
            "traffic to mqtt://broker:1883/a is not encrypted",
        ),
        (hook, "production", "is open to others"),
        (
            "url = \"smtps://mail:465\"\nto = \"a@b\"",
            "production",
            "set the sender address",
        ),
        (
            "url = \"smtps://mail:465\"\nfrom = \"a@b\"",
            "production",
            "recipient addresses",
        ),
        (
            "url = \"smtps://mail:465\"\nfrom = \"a@b\"\nto = [\"ops\"]",
            "production",
            "\"ops\" is not a valid email address",
        ),
        (
            "url = \"https://a/b\"\nto = \"a@b\"",
            "production",
            "applies only to an email destination",
        ),
    ] {
        let message = read(more, mode).map(|_| ()).expect_err(more);
        assert!(message.contains(expected), "expected {expected:?} in {message:?}");
    }
    assert!(read("url = \"mqtt://broker:1883/a\"\nplaintext = true", "production").is_ok());
    let mail = "url = \"smtp://mail:587\"\nfrom = \"Pumps <a@b>\"\nto = [\"c@d\", \"e@f\"]";
    let mail = read(mail, "production").expect("accepted").destinations["pager"]
        .mail
        .clone();
    assert_eq!(mail.map(|mail| mail.to.len()), Some(2));
    assert_rejected(&format!("destinations = 5\n{SMALL}"), &[], "must be a section");
}

#[test]
fn the_archive_needs_feeds_and_its_own_location() {
    let archive = with("archive", "url = \"/srv/none/../archive\"");
    let config = read(&archive, &[("HOLDFAST_BACKUP_URL", "/srv/archive-backup")]).expect("accepted");
    assert_eq!(
        config.archive.url,
        Some(BackupLocation::Directory("/srv/archive".into()))
    );
    assert!(config.feed.is_archived && !read(SMALL, &[]).expect("accepted").feed.is_archived);
    for (variable, expected) in [
        (
            ("HOLDFAST_FEED_RETENTION", "0s"),
            "feed.retention: 0s disables the feeds",
        ),
        (("HOLDFAST_BACKUP_URL", "/srv"), "overlaps backup.url"),
        (("HOLDFAST_BACKUP_URL", "/srv/archive/default"), "overlaps backup.url"),
        (("HOLDFAST_ARCHIVE_URL", "data/archive"), "is inside node.data_dir"),
        (("HOLDFAST_ARCHIVE_URL", "x/../data/archive"), "is inside node.data_dir"),
    ] {
        assert_rejected(&archive, &[variable], expected);
    }
}

#[test]
fn archive_and_postgres_credentials_are_not_exposed() {
    let text = with("security", "mode = \"production\"\nkeys_at_rest = \"plain\"")
        + "[archive]\nurl = \"s3://fleet\"\naccess_key_id = \"a\"\nsecret_access_key = \"test-secret\"\n";
    let config = read(&text, &[]).expect("accepted");
    assert!(!format!("{:?} {:?}", config.settings, config.archive).contains("test-secret"));
    for (variable, expected) in [
        (
            ("HOLDFAST_ARCHIVE_ENDPOINT", "http://store.example"),
            "archive.endpoint: traffic to",
        ),
        (("HOLDFAST_LISTEN_POSTGRES", "0.0.0.0:5432"), "is not encrypted"),
        (
            ("HOLDFAST_LISTEN_POSTGRES_TLS", "127.0.0.1:5433"),
            "needs tls.cert_file",
        ),
    ] {
        assert_rejected(&text, &[variable], expected);
    }
}
