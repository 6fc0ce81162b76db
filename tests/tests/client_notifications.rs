//! Notifications to mail servers, mocks of chat and paging services, and a real Alertmanager. The assertions are in
//! `tests/python/notifications.py`.

use holdfast_tests::clients::dev::{exit_and_output, holdfast, DevCluster};
use holdfast_tests::clients::{lab, python};

/// When the script prints `holdfast ARGS`, runs that command and writes its exit code and output to `command.txt`.
#[track_caller]
fn run_scenario(name: &str) {
    let cluster = DevCluster::up(1);
    let dir = cluster.path().to_str().expect("a path in UTF-8");
    python::run_with(&cluster, "notifications.py", name, |line| {
        let Some(words) = line.strip_prefix("holdfast ") else {
            return false;
        };
        let args: Vec<&str> = words.split(' ').chain(["--dir", dir]).collect();
        let (code, output) = exit_and_output(&holdfast(&args));
        std::fs::write(cluster.path().join("command.txt"), format!("{code} {output}")).expect("written");
        true
    });
    assert!(!cluster.log(1).contains("s3cr3t"), "a secret is in the log");
    cluster.assert_no_panic();
}

#[test]
fn slack_teams_and_pagerduty_get_their_formats() {
    run_scenario("presets");
}

#[test]
fn templates_and_headers_shape_requests_and_failures_are_reported() {
    run_scenario("templates");
}

#[test]
fn mail_uses_starttls_and_reaches_valid_recipients() {
    run_scenario("mail");
}

#[test]
fn an_alert_lasts_in_alertmanager_until_its_alarm_is_cleared() {
    if lab::has("alertmanager") {
        run_scenario("alertmanager");
    }
}
