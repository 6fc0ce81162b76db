//! Warns when a restore to fewer nodes makes retention by size delete telemetry that the original cluster kept.

use node_backup::restore::RestoredBackupState;
use node_command::progress;
use serde::Deserialize;

/// The part of the stored cluster settings that the warning needs.
#[derive(Default, Deserialize)]
struct SizeLimitSettings {
    values: SizeLimitValues,
}

#[derive(Default, Deserialize)]
struct SizeLimitValues {
    /// As TOML.
    #[serde(rename = "retention.telemetry_bytes")]
    telemetry_bytes: Option<String>,
}

/// Prints and returns the warning. `file_limit` is the value of `retention.telemetry_bytes` in the node's file.
pub(super) fn warn(restored: &RestoredBackupState, nodes: usize, file_limit: Option<u64>) -> Option<String> {
    // An unreadable catalog fails the restore in a later step.
    let percent = restored.restoration.node_share_percent(nodes).ok()?;
    let settings = restored.restoration.cluster_settings().ok()?;
    let warning = describe(percent, settings.as_deref(), file_limit)?;
    progress::warn(&format!("warning: {warning}"));
    Some(warning)
}

fn describe(percent: usize, settings: Option<&str>, file_limit: Option<u64>) -> Option<String> {
    let settings: SizeLimitSettings = settings
        .and_then(|text| serde_json::from_str(text).ok())
        .unwrap_or_default();
    // A setting overrides the file.
    let has_limit = match settings.values.telemetry_bytes {
        Some(value) => value.contains(|c: char| matches!(c, '1'..='9')),
        None => file_limit.is_some(),
    };
    (has_limit && percent > 100).then(|| {
        format!(
            "each node stores about {} % more telemetry than in the original cluster, and deletes what exceeds \
             retention.telemetry_bytes; to keep the history, raise that limit before `holdfast backup resume`",
            percent - 100
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_fuller_nodes_with_a_size_limit_get_a_warning() {
        let set = |value: &str| serde_json::json!({ "values": { "retention.telemetry_bytes": value } }).to_string();
        for (percent, settings, file_limit, expected) in [
            (133, None, Some(1 << 30), true),
            (133, Some(set("\"10GiB\"")), None, true),
            (133, Some(set("\"0B\"")), Some(1 << 30), false),
            (133, None, None, false),
            (100, None, Some(1 << 30), false),
        ] {
            let warning = describe(percent, settings.as_deref(), file_limit);
            assert_eq!(warning.is_some(), expected, "{percent} %, {settings:?}, {file_limit:?}");
        }
    }
}
