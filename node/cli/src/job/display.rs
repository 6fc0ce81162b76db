//! Human-readable output for jobs.

use node_api::client::ApiResponse;
use node_api::jobs::{JobDryRun, JobList, JobView, WaveView};
use node_formats::numbers::grouped;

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

fn count_of(job: &JobView, states: &[&str]) -> u64 {
    states.iter().map(|state| job.count(state)).sum()
}

fn targeted(job: &JobView) -> String {
    let mark = if job.partial { " (partial)" } else { "" };
    format!("{}{mark}", grouped(job.targeted))
}

pub fn headline(job: &JobView) -> String {
    let head = format!("job {} ({}) is {}", job.id, job.name, job.state);
    match job.reason.as_str() {
        "" => head,
        reason => format!("{head}: {reason}"),
    }
}

/// One-line progress summary of a running job.
pub fn progress_line(job: &JobView) -> String {
    let counts = STATES.iter().filter_map(|state| {
        let count = job.count(state);
        (count > 0).then(|| format!("{} {state}", grouped(count)))
    });
    let counts: Vec<String> = counts.collect();
    format!("{}; of {}: {}", headline(job), targeted(job), counts.join(", "))
}

pub fn job(output: OutputMode, response: &ApiResponse<JobView>) {
    if output == OutputMode::Json {
        return output::json(&response.raw);
    }
    let job = &response.body;
    output::line(&headline(job));
    output::line(&format!(
        "devices targeted: {}; deadline {}; started by {} at {}",
        targeted(job),
        job.until,
        job.by,
        job.created_at
    ));
    if job.unknown > 0 {
        output::line(&format!("listed but not registered: {}", grouped(job.unknown)));
    }
    let rows = STATES.into_iter().filter(|state| job.count(state) > 0);
    let rows = rows.map(|state| vec![state.to_owned(), grouped(job.count(state)), reasons(job, state)]);
    output::table(&["state", "devices", "why"], rows.collect());
    waves(&job.waves);
    for line in advice(job) {
        output::advice(&line);
    }
}

/// Reasons for the devices in a state, most frequent first.
fn reasons(job: &JobView, state: &str) -> String {
    let all = job.reasons.iter();
    let of_state = all.filter_map(|(name, count)| Some((*count, name.strip_prefix(state)?.strip_prefix('/')?)));
    let mut found: Vec<_> = of_state.collect();
    found.sort_by(|a, b| b.0.cmp(&a.0).then(a.1.cmp(b.1)));
    let shown = found
        .iter()
        .map(|(count, reason)| format!("{} {reason}", grouped(*count)));
    shown.collect::<Vec<_>>().join(", ")
}

fn waves(waves: &[WaveView]) {
    if waves.len() < 2 && waves.iter().all(|wave| wave.rate.is_none()) {
        return;
    }
    let row = |(at, wave): (usize, &WaveView)| {
        let percentage = format!("{}%", (wave.fraction * 1e6).round() / 1e4);
        // Older nodes send only `rate_per_min`.
        let per_min = wave.rate_per_min.map(|rate| format!("{rate}/min"));
        let rate = wave.rate.clone().or(per_min).unwrap_or_else(|| "-".to_owned());
        let opened = wave.opened_at.as_deref().unwrap_or("not open").to_owned();
        vec![(at + 1).to_string(), percentage, rate, opened]
    };
    output::table(
        &["wave", "up to", "rate", "opened"],
        waves.iter().enumerate().map(row).collect(),
    );
}

/// Follow-up commands for a finished job that did not succeed on all devices.
fn advice(job: &JobView) -> Vec<String> {
    let unsuccessful: Vec<&str> = RETRYABLE.into_iter().filter(|state| job.count(state) > 0).collect();
    if unsuccessful.is_empty() || !matches!(job.state.as_str(), "ended" | "stopped") {
        return Vec::new();
    }
    let (id, states) = (&job.id, unsuccessful.join(","));
    vec![
        format!("list them with reasons:  holdfast job devices {id} --state {states}"),
        format!("retry only those:        holdfast job retry {id} --state {states}"),
    ]
}

/// Prints a newly created job.
pub fn created(output: OutputMode, response: &ApiResponse<JobView>) {
    if output == OutputMode::Json {
        return output::json(&response.raw);
    }
    output::line(&headline(&response.body));
    output::advice(&format!("follow it with: holdfast job watch {}", response.body.id));
}

pub fn jobs(output: OutputMode, page: &ApiResponse<JobList>) {
    if output == OutputMode::Json {
        return output::json(&page.raw);
    }
    let row = |job: &JobView| {
        vec![
            job.id.clone(),
            job.name.clone(),
            job.state.clone(),
            targeted(job),
            grouped(job.count("done")),
            grouped(count_of(job, &RETRYABLE)),
            grouped(job.targeted.saturating_sub(count_of(job, &ENDED))),
            job.created_at.clone(),
        ]
    };
    let head = ["job", "name", "state", "devices", "done", "not done", "open", "created"];
    output::table(&head, page.body.items.iter().map(row).collect());
    output::next_page(page.body.next.as_deref());
}

/// Prints the result of a dry run.
pub fn dry_run(output: OutputMode, response: &ApiResponse<JobDryRun>) {
    if output == OutputMode::Json {
        return output::json(&response.raw);
    }
    for line in dry_run_lines(&response.body) {
        output::line(&line);
    }
}

fn dry_run_lines(result: &JobDryRun) -> Vec<String> {
    let JobDryRun { sample, unknown, .. } = result;
    let mut lines = vec![format!(
        "devices targeted: {}; currently offline: {}",
        grouped(result.targeted),
        grouped(result.unreachable_now)
    )];
    if !sample.is_empty() {
        let more = if result.targeted > sample.len() as u64 {
            ", …"
        } else {
            ""
        };
        lines.push(format!("for example: {}{more}", sample.join(", ")));
    }
    if !unknown.is_empty() {
        let some = unknown.iter().take(10).cloned().collect::<Vec<_>>().join(", ");
        let more = if unknown.len() > 10 { ", …" } else { "" };
        let count = grouped(result.unknown_count.unwrap_or(unknown.len() as u64));
        lines.push(format!("not registered, skipped: {count} ({some}{more})"));
    }
    lines.push("dry run: no job was started".to_owned());
    lines
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::job::tests::job_view;

    fn firmware(state: &str) -> JobView {
        job_view(json!({
            "id": "j-17", "name": "firmware 2.4.1", "state": state, "why": "the time is up", "addressed": 7000,
            "counts": {"waiting": 0, "done": 5000, "missed": 1852, "refused": 148},
            "reasons": {"missed/offline": 1512, "missed/never-connected": 340, "refused/too-large": 148},
        }))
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
        assert_eq!(targeted(&JobView { partial: true, ..job }), "7,000 (partial)");
    }

    #[test]
    fn dry_run_shows_counts_and_examples() {
        let found =
            json!({"addressed": 7000, "unreachable_now": 312, "sample": ["pump-1", "pump-2"], "unknown": ["x"]});
        let found: JobDryRun = serde_json::from_value(found).unwrap();
        let lines = dry_run_lines(&found);
        assert_eq!(lines[0], "devices targeted: 7,000; currently offline: 312");
        assert_eq!(lines[1], "for example: pump-1, pump-2, …");
        assert!(lines[2] == "not registered, skipped: 1 (x)", "{lines:?}");
        let many = dry_run_lines(&JobDryRun {
            unknown_count: Some(500),
            ..found
        });
        assert!(many[2].contains("skipped: 500"), "{many:?}");
    }
}
