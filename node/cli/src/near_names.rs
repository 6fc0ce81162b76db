//! Suggests the command, drill or profile that the user probably meant.

use std::ffi::OsString;

use clap::error::{ContextKind, ErrorKind};
use clap::Command;

use crate::failure::{CliError, Exit};

const START: &str = "start a single node with `holdfast dev`, a local cluster with `holdfast cluster up`, or a \
     production node with `holdfast node --config FILE`";
const STOP: &str = "stop a local cluster with `holdfast cluster down`; Ctrl-C stops a development node";
const LOAD: &str = "create a load test with `holdfast sim init FILE`, or list the drills with `holdfast chaos list`";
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

/// Replaces the error for a first word that is no misspelling, for which clap would suggest an unrelated command.
pub fn unknown_command(root: &Command, arguments: &[OsString], error: &clap::Error) -> Option<CliError> {
    let word = error.get(ContextKind::InvalidSubcommand)?.to_string();
    if error.kind() != ErrorKind::InvalidSubcommand || arguments.get(1)? != word.as_str() {
        return None;
    }
    let advice = match word.as_str() {
        "serve" | "server" | "start" | "run" | "up" | "init" | "broker" => START.to_owned(),
        "stop" | "down" => STOP.to_owned(),
        "load" | "test" | "simulate" | "drill" | "drills" => LOAD.to_owned(),
        "ps" | "info" | "health" => "see `holdfast status`".to_owned(),
        _ => {
            let groups = root.get_subcommands().filter(|it| it.find_subcommand(&word).is_some());
            let help = |group: &Command| format!("`holdfast {} {word} --help`", group.get_name());
            let found: Vec<String> = groups.map(help).collect();
            if !(1..=LISTED_MAX).contains(&found.len()) {
                return None;
            }
            format!("see {}", found.join(" or "))
        }
    };
    Some(CliError::new(Exit::Usage, format!("unrecognized subcommand '{word}'")).advise(advice))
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
            ("stauts", None),
            ("device serve", None),
        ] {
            let words = std::iter::once("holdfast").chain(line.split(' '));
            let arguments: Vec<OsString> = words.map(OsString::from).collect();
            let error = root.clone().try_get_matches_from(&arguments).unwrap_err();
            match (unknown_command(&root, &arguments, &error), expected) {
                (Some(found), Some(expected)) => assert!(found.advice.contains(expected), "{found}"),
                (found, expected) => assert!(found.is_none() && expected.is_none(), "{line}"),
            }
        }
    }
}
