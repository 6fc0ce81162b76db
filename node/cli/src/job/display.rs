//! Human-readable output for jobs.

use serde_json::Value;
use simulator::report::numbers::grouped;

use crate::device::show_next;
use crate::output::{self, OutputMode};

/// All execution states, in lifecycle order.
const STATES: [&str; 8] = [
    "waiting",
    "sent",
    "working",
    "done",
    "refused",
    "failed",
    "missed",
    "cancelled",
];
const ENDED: [&str; 5] = ["done", "refused", "failed", "missed", "cancelled"];
const RETRYABLE: [&str; 3] = ["missed", "refused", "failed"];

fn text(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Null => String::new(),
        other => other.to_string(),
    }
}

fn number(value: &Value) -> u64 {
    value.as_u64().unwrap_or(0)
}

fn ended(job: &Value) -> u64 {
    ENDED.iter().map(|state| number(&job["counts"][*state])).sum()
}

fn addressed(job: &Value) -> String {
    let mark = if job["partial"] == true { " (partial)" } else { "" };
    format!("{}{mark}", grouped(number(&job["addressed"])))
}

pub fn headline(job: &Value) -> String {
    let head = format!(
        "job {} ({}) is {}",
        text(&job["id"]),
        text(&job["name"]),
        text(&job["state"])
    );
    match text(&job["why"]) {
        reason if reason.is_empty() => head,
        reason => format!("{head}: {reason}"),
    }
}

/// One-line progress summary of a running job.
pub fn progress_line(job: &Value) -> String {
    let counts = STATES.iter().filter_map(|state| {
        let count = number(&job["counts"][*state]);
        (count > 0).then(|| format!("{} {state}", grouped(count)))
    });
    let counts: Vec<String> = counts.collect();
    format!("{}; of {}: {}", headline(job), addressed(job), counts.join(", "))
}

pub fn job(output: OutputMode, job: &Value) {
    if output == OutputMode::Json {
        return output::json(job);
    }
    output::line(&headline(job));
    output::line(&format!(
        "devices targeted: {}; deadline {}; started by {} at {}",
        addressed(job),
        text(&job["until"]),
        text(&job["by"]),
        text(&job["created_at"])
    ));
    if number(&job["unknown"]) > 0 {
        output::line(&format!(
            "listed but not registered: {}",
            grouped(number(&job["unknown"]))
        ));
    }
    let rows = STATES.iter().filter(|state| number(&job["counts"][**state]) > 0);
    let rows = rows.map(|state| {
        vec![
            (*state).to_owned(),
            grouped(number(&job["counts"][*state])),
            reasons(job, state),
        ]
    });
    output::table(&["state", "devices", "why"], rows.collect());
    waves(job);
    for line in advice(job) {
        output::line(&line);
    }
}

/// Reasons for the devices in a state, most frequent first.
fn reasons(job: &Value, state: &str) -> String {
    let all = job["reasons"].as_object().into_iter().flatten();
    let of_state = all.filter_map(|(name, count)| Some((number(count), name.strip_prefix(state)?.strip_prefix('/')?)));
    let mut found: Vec<_> = of_state.collect();
    found.sort_by(|a, b| b.0.cmp(&a.0).then(a.1.cmp(b.1)));
    let shown = found
        .iter()
        .map(|(count, reason)| format!("{} {reason}", grouped(*count)));
    shown.collect::<Vec<_>>().join(", ")
}

fn waves(job: &Value) {
    let waves = job["waves"].as_array().map_or(&[][..], Vec::as_slice);
    if waves.len() < 2 && waves.iter().all(|wave| wave["rate"].is_null()) {
        return;
    }
    let row = |(at, wave): (usize, &Value)| {
        let share = wave["share"]
            .as_f64()
            .map_or_else(String::new, |share| format!("{}%", (share * 1e6).round() / 1e4));
        let per_min = wave["rate_per_min"].as_f64().map(|rate| format!("{rate}/min"));
        let rate = wave["rate"].as_str().map(str::to_owned).or(per_min);
        let rate = rate.unwrap_or_else(|| "-".to_owned());
        let opened = wave["opened_at"].as_str().unwrap_or("not open").to_owned();
        vec![(at + 1).to_string(), share, rate, opened]
    };
    output::table(
        &["wave", "up to", "rate", "opened"],
        waves.iter().enumerate().map(row).collect(),
    );
}

/// Follow-up commands for a finished job that did not succeed on all devices.
fn advice(job: &Value) -> Vec<String> {
    let unsuccessful = RETRYABLE.iter().filter(|state| number(&job["counts"][**state]) > 0);
    let unsuccessful: Vec<&str> = unsuccessful.copied().collect();
    if unsuccessful.is_empty() || !matches!(job["state"].as_str(), Some("ended" | "stopped")) {
        return Vec::new();
    }
    let (id, states) = (text(&job["id"]), unsuccessful.join(","));
    vec![
        format!("list them with reasons:  holdfast job devices {id} --state {states}"),
        format!("retry only those:        holdfast job retry {id} --state {states}"),
    ]
}

/// Prints a newly created job.
pub fn created(output: OutputMode, job: &Value) {
    if output == OutputMode::Json {
        return output::json(job);
    }
    output::line(&headline(job));
    output::line(&format!("follow it with: holdfast job watch {}", text(&job["id"])));
}

pub fn jobs(output: OutputMode, page: &Value) {
    if output == OutputMode::Json {
        return output::json(page);
    }
    let row = |job: &Value| {
        let [id, name, state, created] = ["id", "name", "state", "created_at"].map(|key| text(&job[key]));
        let done = grouped(number(&job["counts"]["done"]));
        let open = number(&job["addressed"]).saturating_sub(ended(job));
        let failed = RETRYABLE.iter().map(|state| number(&job["counts"][*state])).sum();
        vec![
            id,
            name,
            state,
            addressed(job),
            done,
            grouped(failed),
            grouped(open),
            created,
        ]
    };
    let items = page["items"].as_array().map_or(&[][..], Vec::as_slice);
    let head = ["job", "name", "state", "devices", "done", "not done", "open", "created"];
    output::table(&head, items.iter().map(row).collect());
    show_next(page);
}

/// Prints the result of a dry run.
pub fn dry_run(output: OutputMode, found: &Value) {
    if output == OutputMode::Json {
        return output::json(found);
    }
    for line in dry_run_lines(found) {
        output::line(&line);
    }
}

fn dry_run_lines(found: &Value) -> Vec<String> {
    let named = |key: &str| {
        let names: Vec<String> = found[key].as_array().into_iter().flatten().map(text).collect();
        names
    };
    let (addressed, offline) = (number(&found["addressed"]), number(&found["unreachable_now"]));
    let mut lines = vec![format!(
        "devices targeted: {}; currently offline: {}",
        grouped(addressed),
        grouped(offline)
    )];
    let sample = named("sample");
    if !sample.is_empty() {
        let more = if addressed > sample.len() as u64 { ", …" } else { "" };
        lines.push(format!("for example: {}{more}", sample.join(", ")));
    }
    let unknown = named("unknown");
    if !unknown.is_empty() {
        let some = unknown.iter().take(10).cloned().collect::<Vec<_>>().join(", ");
        let more = if unknown.len() > 10 { ", …" } else { "" };
        let count = grouped(number(&found["unknown_count"]).max(unknown.len() as u64));
        lines.push(format!("not registered, skipped: {count} ({some}{more})"));
    }
    lines.push("dry run: no job was started".to_owned());
    lines
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn firmware(state: &str) -> Value {
        json!({
            "id": "j-17", "name": "firmware 2.4.1", "state": state, "why": "the time is up", "addressed": 7000,
            "counts": {"waiting": 0, "done": 5000, "missed": 1852, "refused": 148},
            "reasons": {"missed/offline": 1512, "missed/never-connected": 340, "refused/too-large": 148},
        })
    }

    #[test]
    fn job_output_shows_reasons_and_retry_command() {
        let job = firmware("ended");
        assert_eq!(headline(&job), "job j-17 (firmware 2.4.1) is ended: the time is up");
        assert_eq!(reasons(&job, "missed"), "1,512 offline, 340 never-connected");
        assert_eq!(reasons(&job, "done"), "");
        assert!(
            progress_line(&job).ends_with("of 7,000: 5,000 done, 148 refused, 1,852 missed"),
            "{}",
            progress_line(&job)
        );
        assert!(advice(&job)[1].ends_with("holdfast job retry j-17 --state missed,refused"));
        assert!(advice(&firmware("running")).is_empty());
        assert_eq!(
            addressed(&json!({"addressed": 7000, "partial": true})),
            "7,000 (partial)"
        );
    }

    #[test]
    fn dry_run_shows_counts_and_examples() {
        let found =
            json!({"addressed": 7000, "unreachable_now": 312, "sample": ["pump-1", "pump-2"], "unknown": ["x"]});
        let lines = dry_run_lines(&found);
        assert_eq!(lines[0], "devices targeted: 7,000; currently offline: 312");
        assert_eq!(lines[1], "for example: pump-1, pump-2, …");
        assert!(lines[2] == "not registered, skipped: 1 (x)", "{lines:?}");
        let many = dry_run_lines(&json!({"unknown": ["x"], "unknown_count": 500}));
        assert!(many[1].contains("skipped: 500"), "{many:?}");
    }
}
