//! Suggests the command, drill or profile that the user probably meant.

use std::ffi::OsString;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::Command;

use crate::failure::{CliError, Exit};

const START: &str = "start a single node with `holdfast dev`, a local cluster with `holdfast cluster up`, or a \
     production node with `holdfast node --config FILE`";
const STOP: &str = "stop a local cluster with `holdfast cluster down`; Ctrl-C stops a development node";
const LOAD: &str = "create a load test with `holdfast sim init FILE`, or list the drills with `holdfast chaos list`";
const MQTT: &str = "devices use any MQTT client; `holdfast dev` prints an example. Follow their messages with \
     `holdfast feed tail`, and see `holdfast device send --help` for messages to a device";
/// With more commands of the same name, a list of them does not help.
const LISTED_MAX: usize = 4;

/// The known name that is closest to `input`, or else one that contains it.
pub fn nearest<'a>(input: &str, known: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    let input = input.trim().to_lowercase().replace(['_', ' '], "-");
    let input = input.trim_end_matches(".toml");
    let scored = known.into_iter().filter_map(|name| {
        let edits = strsim::damerau_levenshtein(input, name);
        let is_near = edits <= (name.len() / 3).max(1);
        let is_part = input.len() >= 4 && (name.contains(input) || input.contains(name));
        (is_near || is_part).then_some((!is_near, edits, name))
    });
    scored.min().map(|(_, _, name)| name)
}

/// "did you mean NAME? ", or nothing.
pub fn question<'a>(input: &str, known: impl IntoIterator<Item = &'a str>) -> String {
    nearest(input, known).map_or_else(String::new, |name| format!("did you mean {name}? "))
}

/// Improves the error for an unknown command. clap would suggest any command that shares some letters with it, so
/// `error` keeps only a near spelling, and the result replaces it if the word names something else.
pub fn unknown_command(root: &Command, arguments: &[OsString], error: &mut clap::Error) -> Option<CliError> {
    let word = error.get(ContextKind::InvalidSubcommand)?.to_string();
    if error.kind() != ErrorKind::InvalidSubcommand {
        return None;
    }
    let before = arguments.iter().skip(1).take_while(|it| *it != word.as_str());
    let parent = before.fold(root, |parent, it| parent.find_subcommand(it).unwrap_or(parent));
    let is_top_level = std::ptr::eq(parent, root);
    let equivalent = match word.as_str() {
        "serve" | "server" | "start" | "run" | "up" | "init" | "broker" => Some(START),
        "stop" | "down" => Some(STOP),
        "load" | "test" | "simulate" | "drill" | "drills" => Some(LOAD),
        "pub" | "publish" | "sub" | "subscribe" => Some(MQTT),
        "ps" | "info" | "health" => Some("see `holdfast status`"),
        _ => None,
    };
    let replacement = |advice: String| {
        let summary = format!("unrecognized subcommand '{word}'");
        Some(CliError::new(Exit::Usage, summary).advise(advice))
    };
    if let Some(advice) = equivalent.filter(|_| is_top_level) {
        return replacement(advice.to_owned());
    }
    let visible = || parent.get_subcommands().filter(|it| !it.is_hide_set());
    let lowercase = word.to_lowercase();
    let near = nearest(&word, visible().map(Command::get_name));
    let is_spelling = |name: &&str| strsim::damerau_levenshtein(&lowercase, name) <= 1;
    let groups = visible().filter(|it| is_top_level && it.find_subcommand(&word).is_some());
    let help = |group: &Command| format!("`holdfast {} {word} --help`", group.get_name());
    let found: Vec<String> = groups.map(help).collect();
    if near.filter(is_spelling).is_none() && (1..=LISTED_MAX).contains(&found.len()) {
        return replacement(format!("see {}", found.join(" or ")));
    }
    let mut names: Vec<String> = near.map(str::to_owned).into_iter().collect();
    if names.is_empty() {
        let starting = visible().map(Command::get_name).filter(|it| it.starts_with(&lowercase));
        names.extend(starting.map(str::to_owned));
    }
    error.remove(ContextKind::SuggestedSubcommand);
    if !names.is_empty() {
        error.insert(ContextKind::SuggestedSubcommand, ContextValue::Strings(names));
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mistyped_name_gets_the_nearest_one() {
        for (input, expected) in [
            ("leader-chrun", Some("leader-churn")),
            ("Leader_Churn.toml", Some("leader-churn")),
            ("powercut", Some("power-cut")),
            ("churn", Some("leader-churn")),
            ("production", None),
            ("", None),
        ] {
            assert_eq!(
                nearest(input, ["lone-leader", "leader-churn", "power-cut"]),
                expected,
                "{input}"
            );
        }
    }

    #[test]
    fn a_command_of_other_programs_gets_its_equivalent() {
        let root = crate::command();
        for (line, expected) in [
            ("serve", Some("`holdfast dev`")),
            ("up --nodes 3", Some("`holdfast cluster up`")),
            ("telemetry lamp-1", Some("`holdfast device telemetry --help`")),
            ("--output json serve", Some("`holdfast dev`")),
            ("publish", Some("`holdfast feed tail`")),
            ("stauts", Some("'status'")),
            ("devices list", Some("'device'")),
            ("logs", Some("'log'")),
            ("device telemtry", Some("'telemetry'")),
            ("dev1ce", Some("'device'")),
            ("cluster serve", None),
        ] {
            let words = std::iter::once("holdfast").chain(line.split(' '));
            let arguments: Vec<OsString> = words.map(OsString::from).collect();
            let mut error = root.clone().try_get_matches_from(&arguments).unwrap_err();
            let replaced = unknown_command(&root, &arguments, &mut error);
            let text = replaced.map_or_else(|| error.to_string(), |failure| failure.advice);
            match expected {
                Some(expected) => assert!(text.contains(expected), "{line}: {text}"),
                None => assert!(!text.contains("similar"), "{line}: {text}"),
            }
        }
    }
}
