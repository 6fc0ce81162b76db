//! Long descriptions and exit codes for `--help` and the man pages. `-h` stays short.
//!
//! They are applied to the declared command tree, so every command gets them.

mod descriptions;
mod exit_codes;

use clap::Command;

use exit_codes::exit_codes;

/// Adds long descriptions and exit codes to the command and all its subcommands.
pub fn complete(command: Command) -> Command {
    apply_help(command.bin_name("holdfast"), "")
}

fn apply_help(command: Command, path: &str) -> Command {
    if command.has_subcommands() {
        return command.mut_subcommands(|sub| {
            let path = format!("{path} {}", sub.get_name());
            apply_help(sub, path.trim_start())
        });
    }
    let path = if path == "status" { "cluster status" } else { path };
    let mut command = command;
    if command.get_long_about().is_none() {
        let description = descriptions::all().find(|(name, _)| *name == path);
        if let (Some((_, prose)), Some(about)) = (description, command.get_about()) {
            let long = format!("{about}\n\n{prose}");
            command = command.long_about(long);
        }
    }
    let after = command.get_after_long_help().or(command.get_after_help());
    let mut after = reflow(&after.map(ToString::to_string).unwrap_or_default());
    if !after.contains("Exit codes:") {
        after = format!("{}\n\nExit codes: {}.", after.trim_end(), exit_codes(path));
    }
    command.after_long_help(after)
}

/// Joins prose lines so that the terminal wraps them. Indented examples are left unchanged.
fn reflow(text: &str) -> String {
    let mut reflow = String::new();
    let mut before = "";
    for line in text.lines() {
        let is_prose = |line: &str| !line.is_empty() && !line.starts_with(' ');
        let continues = is_prose(before) && is_prose(line) && !before.ends_with(':');
        if !reflow.is_empty() {
            reflow.push(if continues { ' ' } else { '\n' });
        }
        reflow.push_str(line);
        before = line;
    }
    reflow
}

#[cfg(test)]
mod tests {
    use super::super::command;
    use super::*;

    fn leaves(command: &Command, path: &str, each: &mut impl FnMut(&str, &Command)) {
        for sub in command.get_subcommands() {
            let path = format!("{path} {}", sub.get_name());
            if sub.has_subcommands() {
                leaves(sub, &path, each)
            } else {
                each(path.trim_start(), sub)
            }
        }
    }

    /// Every command has a description, an example, help for each option, and exit codes.
    #[test]
    fn every_command_has_complete_help() {
        leaves(&command(), "", &mut |path, command| {
            let after = command
                .get_after_long_help()
                .map(ToString::to_string)
                .unwrap_or_default();
            assert!(after.contains("Example"), "{path} has no example");
            assert!(after.contains("Exit codes:"), "{path} has no exit codes");
            assert!(command.get_about().is_some(), "{path} has no description");
            for argument in command.get_arguments() {
                let help = argument.get_help().map(ToString::to_string).unwrap_or_default();
                assert!(!help.is_empty(), "{path}: {} has no help text", argument.get_id());
            }
        });
    }

    #[test]
    fn prose_belongs_to_commands_that_exist() {
        let mut known = Vec::new();
        leaves(&command(), "", &mut |path, _| known.push(path.to_owned()));
        for (path, _) in descriptions::all() {
            assert!(known.iter().any(|known| known == path), "there is no command {path}");
        }
    }

    /// Text that is wrapped both in the source and by the terminal is hard to read.
    #[test]
    fn prose_is_wrapped_only_by_the_terminal() {
        let text = "Example:\n  holdfast x\n  holdfast y\n\nRuns until\ninterrupted.\n\nEnds:\n  0 done";
        let expected = "Example:\n  holdfast x\n  holdfast y\n\nRuns until interrupted.\n\nEnds:\n  0 done";
        assert_eq!(reflow(text), expected);
    }
}
