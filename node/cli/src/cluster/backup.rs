//! The backup section of `status`: the latest restore point, the last restore drill, and related health issues.

use std::time::Duration;

use node_api::backups::{BackupView, RestoreDrillView};
use node_api::health::HealthIssue;
use node_local::access::ClusterAccess;
use serde_json::{json, Value};

use crate::device::client;

/// Timeout for the backup status, which depends on the backup store.
const STATUS_TIMEOUT: Duration = Duration::from_secs(6);
/// Backup age in seconds that counts as a health issue; matches the alert `HoldfastBackupOld`.
const AGE_THRESHOLD_SECS: f64 = 300.0;

/// Fetches the backup status. Returns `None` if no node responds or the token lacks permission.
pub async fn fetch_status(target: &ClusterAccess) -> Option<BackupView> {
    let client = client(target).ok()?.with_deadline(STATUS_TIMEOUT);
    Some(client.backup_status().await.ok()?.body)
}

/// The `backup` member of the JSON output.
pub fn summary_json(view: &BackupView) -> Value {
    json!({
        "depot": view.depot, "restorable": view.restorable, "age_seconds": view.age_seconds, "trouble": view.trouble,
        "problems": view.problems, "last_passed": view.last_passed, "last_drill": view.last_drill,
        "drill_overdue": view.drill_overdue,
    })
}

/// The line of the table output.
pub fn line(view: &BackupView) -> String {
    let Some(location) = &view.depot else {
        return "backup: not configured".to_owned();
    };
    let newest = match &view.restorable {
        Some(at) => format!("restorable until {at}"),
        None => "no restore point yet".to_owned(),
    };
    let drill = match &view.last_passed {
        Some(drill) => format!(
            "last successful drill {}, in {:.0} s",
            drill.at, drill.seconds_to_answer
        ),
        None => "no successful drill: `holdfast backup drill`".to_owned(),
    };
    format!("backup: {newest} · {drill} · {location}")
}

pub fn health_issues(view: &BackupView) -> Vec<HealthIssue> {
    let mut health_issues = Vec::new();
    if view.depot.is_none() {
        return health_issues;
    }
    let cause = view.trouble.as_ref().map(|trouble| trouble.error.clone());
    let is_old = view.age_seconds.is_some_and(|age| age > AGE_THRESHOLD_SECS);
    if is_old || cause.is_some() {
        let newest = view.restorable.as_deref().unwrap_or("the cluster was created");
        health_issues.push(HealthIssue {
            serious: false,
            what: format!("data written since {newest} is not in any backup"),
            advice: match cause {
                Some(cause) => format!("{cause}; the nodes retry automatically"),
                None => "check the node logs, and that all nodes can reach the backup store".to_owned(),
            },
            ..HealthIssue::default()
        });
    }
    // Report a store failure only once.
    let problems = view.problems.iter();
    let problems = problems.filter(|problem| problem.kind != "store" || view.trouble.is_none());
    health_issues.extend(problems.map(|problem| HealthIssue {
        serious: problem.kind == "unrestored",
        what: problem.message.clone(),
        advice: problem.advice.clone(),
        ..HealthIssue::default()
    }));
    if let Some(drill) = view.last_drill.as_ref().filter(|drill| !drill.passed) {
        health_issues.push(HealthIssue {
            serious: true,
            what: format!("the restore drill of {} failed{}", drill.at, first_problem(drill)),
            advice: "run `holdfast backup verify`, then `holdfast backup drill`".to_owned(),
            ..HealthIssue::default()
        });
    }
    if view.drill_overdue {
        let since = view
            .last_passed
            .as_ref()
            .map_or("the backup started", |drill| &drill.at);
        health_issues.push(HealthIssue {
            serious: true,
            what: format!("the restore drill is overdue: none has passed since {since}"),
            advice: "run `holdfast backup drill --config FILE` on a node".to_owned(),
            ..HealthIssue::default()
        });
    }
    health_issues
}

/// The drill's first problem on one line, after a colon.
fn first_problem(drill: &RestoreDrillView) -> String {
    let printable = |problem: &String| problem.replace(char::is_control, " ");
    let first = drill.problems.first().map(printable);
    first.map_or_else(String::new, |problem| format!(": {problem:.200}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Adds the required fields that the tests do not depend on.
    fn parse(text: &str) -> BackupView {
        let text = text.replacen('{', r#"{"interval_seconds":10.0,"waiting_bytes":0,"#, 1);
        serde_json::from_str(&text).expect("a valid API response")
    }

    #[test]
    fn old_backup_is_a_health_issue() {
        let fresh = r#"{"depot":"/b","restorable":"2026-12-23T12:00:00.000Z","age_seconds":11.0,"trouble":null}"#;
        let old = fresh.replace("11.0", "301.0");
        let stuck = r#"{"depot":"/b","trouble":{"since":"x","error":"the store is full"}}"#;
        for (text, count, part) in [
            (fresh, 0, ""),
            (old.as_str(), 1, "since 2026-12-23T12:00:00.000Z is not in any backup"),
            (stuck, 1, "since the cluster was created"),
            (
                r#"{"depot":"/b","restorable":"noon","age_seconds":11.0,"trouble":{"since":"x","error":"down"},
                    "problems":[{"kind":"store","message":"down","advice":""}]}"#,
                1,
                "since noon is not in any backup",
            ),
            (
                r#"{"depot":"/b","problems":[{"kind":"stalled","message":"no node is writing","advice":""}]}"#,
                1,
                "no node is writing",
            ),
            (r#"{"depot":null}"#, 0, ""),
        ] {
            let health_issues = health_issues(&parse(text));
            assert_eq!(health_issues.len(), count, "{text}: {health_issues:?}");
            assert!(
                health_issues
                    .iter()
                    .all(|issue| issue.what.contains(part) && !issue.serious),
                "{health_issues:?}"
            );
        }
        assert!(health_issues(&parse(stuck))[0].advice.contains("the store is full"));
    }

    #[test]
    fn a_failed_or_overdue_drill_and_a_missed_restore_are_serious() {
        for (fields, part) in [
            (
                r#""last_drill":{"at":"monday","passed":false,"seconds_to_answer":0.0,"problems":[]}"#,
                "of monday failed",
            ),
            (r#""drill_overdue":true"#, "overdue"),
            (
                r#""problems":[{"kind":"unrestored","message":"not restored","advice":""}]"#,
                "not restored",
            ),
        ] {
            let health_issues = health_issues(&parse(&format!(r#"{{"depot":"/b","restorable":"x",{fields}}}"#)));
            assert!(
                matches!(&health_issues[..], [issue] if issue.serious && issue.what.contains(part)),
                "{health_issues:?}"
            );
        }
    }

    #[test]
    fn summary_shows_restore_point_and_last_drill() {
        let never = line(&parse(r#"{"depot":"s3://fleet","restorable":"noon"}"#));
        assert_eq!(
            never,
            "backup: restorable until noon · no successful drill: `holdfast backup drill` · s3://fleet"
        );
        let drilled = r#"{"depot":"/b","restorable":"noon","last_passed":{"at":"monday","passed":true,
            "seconds_to_answer":7.2,"problems":[]}}"#;
        assert!(line(&parse(drilled)).contains("last successful drill monday, in 7 s"));
    }
}
