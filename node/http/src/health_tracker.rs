//! Tracks when this node first observed each health issue.

use std::collections::BTreeMap;
use std::sync::Mutex;

use actors::time::Timestamp;
use node_api::health::HealthIssue;
use node_base::rfc3339;

#[derive(Debug, Default)]
pub struct HealthIssueTracker(Mutex<BTreeMap<String, Timestamp>>);

impl HealthIssueTracker {
    /// Sets the start time of each health issue and drops the issues that are resolved.
    pub fn set_start_times(&self, issues: &mut [HealthIssue], now: Timestamp) {
        let mut known = self.0.lock().expect("lock is not poisoned");
        let mut active = BTreeMap::new();
        for issue in issues {
            let key = issue_key(&issue.what);
            let since = known.get(&key).copied().unwrap_or(now);
            issue.since = Some(rfc3339::text(since));
            active.insert(key, since);
        }
        *known = active;
    }
}

/// Identifies an issue by its text without the numbers that change over time. Node and shard numbers are preserved.
fn issue_key(text: &str) -> String {
    let words = text.split(' ').scan(false, |is_name, word| {
        let is_number = word.starts_with(|c: char| c.is_ascii_digit());
        let retained = (!is_number || *is_name).then_some(word);
        *is_name = matches!(word, "node" | "nodes" | "shard");
        Some(retained)
    });
    words.flatten().collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn start_time(since: &HealthIssueTracker, what: &str, now: u64) -> String {
        let mut issues = [HealthIssue {
            what: what.to_owned(),
            ..HealthIssue::default()
        }];
        since.set_start_times(&mut issues, Timestamp(now));
        let [issue] = issues;
        issue.since.unwrap()
    }

    #[test]
    fn start_time_is_stable_when_numbers_change() {
        let (since, first) = (HealthIssueTracker::default(), rfc3339::text(Timestamp(1_000)));
        assert_eq!(
            start_time(&since, "shard 3 on node 2 is 20000 entries behind", 1_000),
            first
        );
        assert_eq!(
            start_time(&since, "shard 3 on node 2 is 15000 entries behind", 2_000),
            first
        );
        assert_ne!(
            start_time(&since, "shard 3 on node 1 is 15000 entries behind", 3_000),
            first
        );
        assert_ne!(
            start_time(&since, "shard 3 on node 2 is 15000 entries behind", 4_000),
            first
        );
    }
}
