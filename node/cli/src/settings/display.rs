//! Prints settings and their changes as text.

use node_api::settings::{SettingChangeView, SettingSource, SettingsHistory, SharedSettingView};

use crate::output;

pub fn list(items: &[SharedSettingView]) {
    let row = |setting: &SharedSettingView| {
        let source = match setting.source {
            SettingSource::Default => "default",
            SettingSource::Files => "node files",
            SettingSource::Cluster => "cluster",
            SettingSource::Tenant => "tenant",
        };
        let applies = if setting.reloadable { "at once" } else { "at restart" };
        let cells = [
            setting.key.as_str(),
            text(setting.value.as_deref()),
            source,
            applies,
            &notes(setting).join("\n"),
        ];
        cells.map(str::to_owned).to_vec()
    };
    output::wrapped_table(
        &["key", "value", "source", "changes", "notes"],
        items.iter().map(row).collect(),
    );
}

/// Prints only the value to stdout, in a form that `settings set` accepts.
pub fn value(setting: &SharedSettingView) {
    match setting.value.as_deref() {
        Some(value) => output::line(&serde_json::from_str::<String>(value).unwrap_or_else(|_| value.to_owned())),
        None => output::warn(&format!("{} is not set", setting.key)),
    }
    notes(setting)
        .iter()
        .for_each(|note| output::warn(&format!("warning: {note}")));
}

pub fn history(history: &SettingsHistory) {
    let mut rows = Vec::new();
    for revision in &history.items {
        let head = [revision.version.to_string(), revision.at.clone(), revision.by.clone()];
        rows.extend(
            revision
                .changes
                .iter()
                .map(|it| [&head[..], &[it.key.clone(), change(it)]].concat()),
        );
    }
    output::wrapped_table(&["version", "time", "by", "key", "change"], rows);
}

pub fn change(change: &SettingChangeView) -> String {
    let (from, to) = (text(change.from.as_deref()), text(change.to.as_deref()));
    match (change.reset, from == to) {
        (true, _) => format!("{from} → {to} (reset)"),
        (false, true) => format!("{to} (same value, now set explicitly)"),
        (false, false) => format!("{from} → {to}"),
    }
}

fn text(value: Option<&str>) -> &str {
    value.unwrap_or("not set")
}

fn notes(setting: &SharedSettingView) -> Vec<String> {
    let differing = setting.nodes.iter().filter(|it| it.differs);
    let differing = differing.map(|it| {
        format!(
            "the file of node {} differs: {}",
            it.node,
            text(it.file_value.as_deref())
        )
    });
    let pending = setting.nodes.iter().filter(|it| it.needs_restart);
    let stamp = setting
        .stamp
        .iter()
        .map(|name| format!("the longer value of stamp {name} applies"));
    differing
        .chain(stamp)
        .chain(pending.map(|it| format!("node {} needs a restart", it.node)))
        .collect()
}
