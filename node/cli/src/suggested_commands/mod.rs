//! Completes the commands that a message suggests, so that they work as printed.
//!
//! Nodes and libraries write `holdfast job list` without knowing how the user reached the cluster, and `holdfast job show
//! JOB` without knowing the job. Options from the environment need no repetition, and a token is never printed.

mod selection;

use std::path::{Path, PathBuf};
use std::sync::{Mutex, OnceLock, PoisonError};

use clap::{Arg, ArgMatches, Command};
use simulator::scenario::secrets::TOKEN_ENV;
use simulator::scenario::ScenarioTarget;

use selection::{subject_of, OptionSubject, SelectingOption, Selection, TOKEN_PLACEHOLDER};

const PROGRAM: &str = "holdfast ";
/// Their `--dir` is not the directory of the cluster that another command uses.
const CREATING_COMMANDS: [&str; 4] = ["backup restore", "cluster init", "edge agent", "edge init"];

/// The name and the arguments of the running command, and `HOLDFAST_TOKEN` before the command could change it.
static INVOCATION: OnceLock<(String, ArgMatches, String)> = OnceLock::new();
/// The target and the output directory of the running load test, or of the latest step of a capacity search.
static LOAD_TEST: Mutex<Option<(ScenarioTarget, PathBuf)>> = Mutex::new(None);

pub fn remember(name: String, arguments: &ArgMatches) {
    INVOCATION.get_or_init(|| (name, arguments.clone(), std::env::var(TOKEN_ENV).unwrap_or_default()));
}

pub fn remember_load_test(target: &ScenarioTarget, out: &Path) {
    *LOAD_TEST.lock().unwrap_or_else(PoisonError::into_inner) = Some((target.clone(), out.to_owned()));
}

/// `text`, with what the running command has selected added to each command that it suggests.
pub fn complete(text: &str) -> String {
    let Some((name, arguments, token)) = INVOCATION.get().filter(|_| text.contains(PROGRAM)) else {
        return text.to_owned();
    };
    let root = crate::command();
    let mut selection = Selection::of_command(name, resolve(&root, name).1, arguments, token);
    if let Some((target, out)) = &*LOAD_TEST.lock().unwrap_or_else(PoisonError::into_inner) {
        selection.add_load_test(target, out);
    }
    complete_with(&root, &selection, text)
}

/// Whether the command after the text `before` is only named, as in "the output of `holdfast edge create`".
pub fn is_mention(before: &str) -> bool {
    let word = before.trim_end_matches('`').split_whitespace().next_back();
    matches!(word, Some("by" | "for" | "of" | "that" | "as" | "last"))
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
fn complete_with(root: &Command, selection: &Selection, text: &str) -> String {
    let text = &fill_placeholders(selection, text);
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
            completed += &missing_options(root, selection, line);
            copied = end;
        }
    }
    completed + &text[copied..]
}

fn fill_placeholders(selection: &Selection, text: &str) -> String {
    let fill = |text: String, (suggestion, value): &(&str, String)| {
        let (command, _) = suggestion.rsplit_once(' ').unwrap_or_default();
        text.replace(
            &format!("{PROGRAM}{suggestion}"),
            &format!("{PROGRAM}{command} {value}"),
        )
    };
    selection.placeholders.iter().fold(text.to_owned(), fill)
}

fn missing_options(root: &Command, selection: &Selection, line: &str) -> String {
    let (name, command) = resolve(root, line);
    let has = |long: &str| line.split(' ').any(|word| word.strip_prefix("--") == Some(long));
    if has("help") || CREATING_COMMANDS.contains(&name.as_str()) {
        return String::new();
    }
    // A stored run has its target, but no token.
    let is_stored_run = matches!(name.as_str(), "sim audit" | "sim clean") || name == "sim run" && has("resume");
    if (is_stored_run || has("url")) && selection.has_typed_token && !has("token") {
        return format!(" --token {TOKEN_PLACEHOLDER}");
    }
    let has_target = ["dir", "url", "config"].into_iter().any(has) || name.starts_with("backup ") && has("from");
    // These take their target from a file.
    if has_target || name.starts_with("sim ") {
        return String::new();
    }
    let is_for_tenant = !matches!(name.split(' ').next(), Some("tenant" | "cluster" | "status" | "login"));
    let accepts = |option: &SelectingOption| {
        let is_same = |it: &Arg| subject_of(&name, it) == Some((option.long, option.subject));
        command.get_arguments().any(is_same) && !has(option.long) && (is_for_tenant || option.long != "tenant")
    };
    let mut options = selection.options_for(&name);
    options.retain(accepts);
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
            (
                "job show 1 --url http://h --token of-environment",
                "`holdfast job list|`",
                " --url http://h",
            ),
            (
                "status --url http://h --token secret",
                "`holdfast cluster undrain 1 --url http://h|`",
                " --token TOKEN",
            ),
            (
                "chaos inject kill --dir d",
                "run a drill: holdfast chaos run reconnect-storm|",
                " --dir d",
            ),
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
            assert_eq!(
                complete_with(&root, &select(&root, invocation), &message.replace('|', "")),
                message.replace('|', added)
            );
        }
    }

    #[test]
    fn a_placeholder_gets_the_subject_of_the_running_command() {
        let root = crate::command();
        for (invocation, suggestion, expected) in [
            ("job pause 7", "job show JOB", "job show 7"),
            ("job run job.toml", "job show JOB", "job show JOB"),
            ("device delete a;b", "edge revoke NAME", "edge revoke 'a;b'"),
            ("tenant switchover acme", "tenant failover NAME", "tenant failover acme"),
            ("device list --tenant acme", "tenant show NAME", "tenant show acme"),
            ("enrollment create lamps", "enrollment show ID", "enrollment show lamps"),
            ("sim report out", "sim run DIR --resume", "sim run out --resume"),
            (
                "sim audit out --token secret",
                "sim audit DIR",
                "sim audit out --token TOKEN",
            ),
        ] {
            assert_eq!(
                complete_with(
                    &root,
                    &select(&root, invocation),
                    &format!("run `{PROGRAM}{suggestion}`")
                ),
                format!("run `{PROGRAM}{expected}`")
            );
        }
    }

    /// Otherwise the command would succeed on the default cluster.
    #[test]
    fn a_suggestion_selects_the_cluster_of_the_scenario() {
        let root = crate::command();
        for (keys, expected) in [
            ("cluster = '/a b'", "--dir '/a b'"),
            ("http = ['h:1']\ntoken_env = 'T'", "--url http://h:1 --token \"$T\""),
            (
                "http = ['http://h:1']\ntoken_env = 'HOLDFAST_TOKEN'",
                "--url http://h:1",
            ),
            (
                "http = ['h:1']\ntoken_file = 'a b'",
                "--url http://h:1 --token \"$(cat 'a b')\"",
            ),
            ("http = ['h:1']\ntoken = 'secret'", "--url http://h:1 --token TOKEN"),
        ] {
            let mut selection = select(&root, "sim run load.toml");
            selection.add_load_test(&toml::from_str(keys).unwrap(), Path::new("my run"));
            assert_eq!(
                complete_with(
                    &root,
                    &selection,
                    "`holdfast tenant create t` or `holdfast sim audit DIR`"
                ),
                format!("`holdfast tenant create t {expected}` or `holdfast sim audit 'my run'`")
            );
        }
    }

    fn select(root: &Command, invocation: &str) -> Selection {
        let words = std::iter::once("holdfast").chain(invocation.split(' '));
        let matches = root.clone().try_get_matches_from(words).unwrap();
        let (name, arguments) = crate::leaf_command(&matches);
        Selection::of_command(&name, resolve(root, &name).1, arguments, "of-environment")
    }
}
