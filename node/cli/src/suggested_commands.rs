//! Adds the options that select the cluster to the commands that a message suggests, so that they work as printed.
//!
//! Nodes and libraries write `holdfast job list` without knowing how the user reached the cluster. Options from the
//! environment need no repetition, and a token is never printed.

use std::sync::OnceLock;

use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Command};
use node_command::shell::quote;

const PROGRAM: &str = "holdfast ";
/// Their `--dir` is not the directory of the cluster that another command uses.
const CREATING_COMMANDS: [&str; 4] = ["backup restore", "cluster init", "edge agent", "edge init"];

/// The name and the arguments of the running command.
static INVOCATION: OnceLock<(String, ArgMatches)> = OnceLock::new();

pub fn remember(name: String, arguments: &ArgMatches) {
    INVOCATION.get_or_init(|| (name, arguments.clone()));
}

/// `text`, with the options of the running command added to each command that it suggests.
pub fn complete(text: &str) -> String {
    match INVOCATION.get().filter(|_| text.contains(PROGRAM)) {
        Some((name, arguments)) => {
            let root = crate::command();
            complete_with(&root, &given_options(&root, name, arguments), text)
        }
        None => text.to_owned(),
    }
}

/// Whether the command after the text `before` is only named, as in "the output of `holdfast edge create`".
pub fn is_mention(before: &str) -> bool {
    let word = before.trim_end_matches('`').split_whitespace().next_back();
    matches!(word, Some("by" | "for" | "of" | "that" | "as" | "last"))
}

/// What an option selects. Options with the same name select different things in different commands.
#[derive(Clone, Copy, PartialEq, Eq)]
enum OptionSubject {
    Cluster,
    CertificateAuthority,
    BackupStore,
}

struct GivenOption {
    long: String,
    subject: OptionSubject,
    /// As one shell word.
    value: String,
}

fn subject_of(command: &str, option: &Arg) -> Option<OptionSubject> {
    let is_test_tool = command.starts_with("chaos ") || command.starts_with("sim ");
    match option.get_long()? {
        "dir" if command.starts_with("cert ") => Some(OptionSubject::CertificateAuthority),
        "from" | "config" if command.starts_with("backup ") => Some(OptionSubject::BackupStore),
        "dir" | "url" | "ca" | "token" | "tenant" if is_test_tool || option.get_env().is_some() => {
            Some(OptionSubject::Cluster)
        }
        "agents" | "kubernetes" => Some(OptionSubject::Cluster),
        _ => None,
    }
}

fn given_options(root: &Command, name: &str, arguments: &ArgMatches) -> Vec<GivenOption> {
    let given = |option: &Arg| {
        let (id, long) = (option.get_id().as_str(), option.get_long()?);
        let subject = subject_of(name, option)?;
        if arguments.value_source(id) != Some(ValueSource::CommandLine) || name.starts_with("edge init") {
            return None;
        }
        let value = arguments.get_raw(id)?.next()?.to_string_lossy();
        let value = match long {
            "token" => "TOKEN".to_owned(),
            // It may contain a password.
            "url" | "from" if value.contains('@') => "URL".to_owned(),
            _ => quote(value.trim_end_matches(['\r', '\n'])),
        };
        let long = long.to_owned();
        Some(GivenOption { long, subject, value })
    };
    let mut options: Vec<GivenOption> = resolve(root, name).1.get_arguments().filter_map(given).collect();
    // A directory has its own token.
    let has_dir = options.iter().any(|it| it.long == "dir");
    options.retain(|it| !(has_dir && it.long == "token"));
    options
}

/// The name and the definition of the subcommand with which `line` starts.
fn resolve<'a>(mut command: &'a Command, line: &str) -> (String, &'a Command) {
    let mut names = Vec::new();
    for word in line.split(' ') {
        let Some(found) = command.find_subcommand(word) else {
            break;
        };
        names.push(found.get_name());
        command = found;
    }
    (names.join(" "), command)
}

/// A command is in backticks, or follows a colon or an indentation.
fn complete_with(root: &Command, given: &[GivenOption], text: &str) -> String {
    let (mut completed, mut copied) = (String::new(), 0);
    for (start, _) in text.match_indices(PROGRAM) {
        let before = text[..start].rsplit('\n').next().unwrap_or_default();
        let rest = text[start + PROGRAM.len()..].split('\n').next().unwrap_or_default();
        let line = if before.ends_with('`') {
            rest.split_once('`').map(|(line, _)| line)
        } else if before.ends_with(": ") || before.ends_with("  ") {
            rest.split("; ").next().and_then(|line| line.split("  ").next())
        } else {
            None
        };
        let Some(line) = line.filter(|_| start >= copied) else {
            continue;
        };
        let after = rest[line.len()..].trim_start_matches('`');
        let is_elsewhere = ["upstream", "on site"].iter().any(|it| before.contains(it))
            || [" there", " on ", " upstream"].iter().any(|it| after.starts_with(it));
        if !is_elsewhere && !is_mention(before) {
            let end = start + PROGRAM.len() + line.len();
            completed += &text[copied..end];
            completed += &missing_options(root, given, line);
            copied = end;
        }
    }
    completed + &text[copied..]
}

fn missing_options(root: &Command, given: &[GivenOption], line: &str) -> String {
    let (name, command) = resolve(root, line);
    let has = |long: &str| line.split(' ').any(|word| word.strip_prefix("--") == Some(long));
    let has_target =
        ["help", "dir", "url", "config"].into_iter().any(has) || name.starts_with("backup ") && has("from");
    // These take their target from a file.
    let is_run = name.starts_with("sim ") || name == "chaos run";
    if has_target || is_run || CREATING_COMMANDS.contains(&name.as_str()) {
        return String::new();
    }
    let is_for_tenant = !matches!(name.split(' ').next(), Some("tenant" | "cluster" | "status" | "login"));
    let accepts = |option: &&GivenOption| {
        let is_same =
            |it: &Arg| it.get_long() == Some(option.long.as_str()) && subject_of(&name, it) == Some(option.subject);
        command.get_arguments().any(is_same) && !has(&option.long) && (is_for_tenant || option.long != "tenant")
    };
    let mut options: Vec<&GivenOption> = given.iter().filter(accepts).collect();
    if options.iter().any(|it| it.subject == OptionSubject::BackupStore) {
        options.retain(|it| it.subject == OptionSubject::BackupStore);
    }
    let words: Vec<String> = options
        .iter()
        .map(|it| format!(" --{} {}", it.long, it.value))
        .collect();
    words.concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_suggestion_selects_what_the_running_command_selected() {
        let root = crate::command();
        // `|` marks where the options are expected.
        for (invocation, message, added) in [
            (
                "job show 1 --dir a;b --tenant t",
                "see `holdfast job list|`",
                " --dir 'a;b' --tenant t",
            ),
            (
                "job show 1 --dir d",
                "retry:  holdfast job retry 1|\nor `holdfast status|`",
                " --dir d",
            ),
            (
                "job show 1 --url http://h --token secret",
                "`holdfast job list|`",
                " --url http://h --token TOKEN",
            ),
            (
                "job show 1 --dir d --tenant t",
                "run `holdfast tenant list|`",
                " --dir d",
            ),
            ("job show 1 --url http://h", "run `holdfast cluster up|`", ""),
            ("job show 1", "run `holdfast job list|`", ""),
            (
                "status --dir d",
                "run `holdfast cluster start 1 --dir e|`, `holdfast dev|`",
                "",
            ),
            ("status --dir d", "run `holdfast tenant failover t|` there", ""),
            ("status --dir d", "the output of `holdfast stamp invite|`", ""),
            (
                "status --dir d",
                "run `holdfast cert rotate|` or `holdfast backup restore|`",
                "",
            ),
            (
                "cert rotate --dir ca",
                "run `holdfast cluster reload`, then `holdfast cert rotate --finish|`",
                " --dir ca",
            ),
            (
                "backup restore --from b --dir d",
                "see `holdfast backup list|`",
                " --from b",
            ),
            (
                "chaos status --url http://h",
                "heal it with `holdfast chaos heal|`",
                " --url http://h",
            ),
        ] {
            let words = std::iter::once("holdfast").chain(invocation.split(' '));
            let matches = root.clone().try_get_matches_from(words).unwrap();
            let (name, arguments) = crate::leaf_command(&matches);
            let given = given_options(&root, &name, arguments);
            assert_eq!(
                complete_with(&root, &given, &message.replace('|', "")),
                message.replace('|', added)
            );
        }
    }
}
