//! Groups the commands of `holdfast --help` by topic. clap itself lists subcommands under a single heading.

use clap::Command;

/// Headings with their commands, in the order of the help and of the CLI reference.
pub const TOPICS: &[(&str, &[&str])] = &[
    ("Getting started", &["demo", "dev", "console"]),
    (
        "Cluster operations",
        &[
            "status", "cluster", "node", "settings", "config", "backup", "stamp", "edge",
        ],
    ),
    (
        "Devices and firmware",
        &[
            "device",
            "profile",
            "model",
            "decoder",
            "enrollment",
            "job",
            "configuration",
            "artifact",
        ],
    ),
    ("Feeds and routing", &["feed", "group", "route", "destination"]),
    (
        "SQL, archive and erasure",
        &["sql", "chart", "dashboard", "archive", "retention", "erase"],
    ),
    ("Rules and alarms", &["rule", "table", "alarm", "delivery"]),
    (
        "Security and access control",
        &[
            "login",
            "logout",
            "tenant",
            "token",
            "policy",
            "cert",
            "ca",
            "root-key",
            "audit",
            "compliance",
        ],
    ),
    ("Usage, cost and objectives", &["usage", "cost", "slo"]),
    ("Troubleshooting", &["log", "probe", "support-bundle", "version"]),
    ("Load and failure testing", &["sim", "chaos", "agent", "bench"]),
    ("Shell integration", &["completions", "man"]),
];

/// Replaces the command list in the help of the top-level command.
pub fn apply(root: Command) -> Command {
    let styles = root.get_styles();
    let (header, literal) = (*styles.get_header(), *styles.get_literal());
    let names = root.get_subcommands().map(Command::get_name);
    let width = names.map(str::len).max().unwrap_or_default();
    let mut template = String::from("{about-with-newline}\n{usage-heading} {usage}\n");
    for (topic, names) in TOPICS {
        template += &format!("\n{header}{topic}:{header:#}\n");
        for command in names.iter().filter_map(|name| root.find_subcommand(name)) {
            let name = command.get_name();
            let about = command.get_about().map(ToString::to_string).unwrap_or_default();
            template += &format!("  {literal}{name:width$}{literal:#}  {about}\n");
        }
    }
    template += &format!("\n{header}Options:{header:#}\n");
    root.help_template(template + "{options}{after-help}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_command_is_listed_under_exactly_one_topic() {
        let mut root = crate::command();
        let visible = root.get_subcommands().filter(|command| !command.is_hide_set());
        let mut commands: Vec<String> = visible.map(|command| command.get_name().to_owned()).collect();
        let mut listed: Vec<&str> = TOPICS.iter().flat_map(|(_, names)| names.iter().copied()).collect();
        commands.sort();
        listed.sort_unstable();
        assert_eq!(commands, listed);

        let help = root.render_help().to_string();
        for (topic, names) in TOPICS {
            assert!(help.contains(&format!("\n{topic}:\n  {} ", names[0])), "{help}");
        }
        assert!(help.contains("--output") && help.contains("Exit codes:"), "{help}");
    }
}
