//! Parses every `holdfast …` command line in the README, the manual, the deployment files, the console, the
//! starter files, the help and the messages in the source code.
//!
//! Nothing is executed. A line in a code block must be complete; elsewhere it may name only a command or an option.
//! Words in capitals, shell variables, template expressions and `…` are placeholders for any value.

use std::fs;
use std::path::{Path, PathBuf};

use clap::error::{ContextKind, ErrorKind};
use clap::Command;

use super::reference_pages::repository;

const PROGRAM: &str = "holdfast ";
/// Replaces `${…}` and `$(…)`.
const ELLIPSIS: char = '…';

#[derive(Debug)]
struct CommandLine {
    line: usize,
    /// Without the name of the program.
    words: Vec<String>,
    complete: bool,
}

#[test]
fn documented_command_lines_parse() {
    let root = repository();
    let mut files = vec![root.join("README.md")];
    for directory in ["docs", "deploy", "console/src"] {
        collect_files(&root.join(directory), &mut files);
    }
    files.sort();
    let (mut count, mut failures) = (0, Vec::new());
    let mut cli = crate::command();
    for file in files {
        // Pictures are not UTF-8.
        let Ok(text) = String::from_utf8(fs::read(&file).unwrap()) else {
            continue;
        };
        let extension = file.extension().and_then(|extension| extension.to_str());
        let found = check_text(&mut cli, &text, extension.unwrap_or_default());
        count += found.len();
        let name = file.strip_prefix(&root).unwrap().display();
        let errors = found.into_iter().filter_map(Result::err);
        failures.extend(errors.map(|error| format!("{name}:{error}")));
    }
    assert!(failures.is_empty(), "invalid command lines:\n{}", failures.join("\n"));
    assert!(count > 200, "found only {count} command lines");
}

#[test]
fn suggested_command_lines_parse() {
    let root = repository();
    let mut files = Vec::new();
    for directory in ["actors", "chaos", "cluster", "node", "simulator"] {
        collect_files(&root.join(directory), &mut files);
    }
    let (mut count, mut failures) = (0, Vec::new());
    let mut cli = crate::command();
    for file in files {
        let name = file.strip_prefix(&root).unwrap().display().to_string();
        let is_source = [".rs", ".toml", ".toml.in"].iter().any(|it| name.ends_with(it));
        if !is_source || name.contains("tests") || name.ends_with("Cargo.toml") {
            continue;
        }
        let source = fs::read_to_string(&file).unwrap();
        let text = if name.ends_with(".rs") {
            messages(&source)
        } else {
            source
        };
        for (words, complete) in suggestions(&cli, &text) {
            count += 1;
            let shown = words.join(" ");
            // A format argument at the end may hold options.
            let shorter = words.strip_suffix(&["VALUE".to_owned()]).map(<[String]>::to_vec);
            let error = parse(&mut cli, words, complete).err();
            let error = error.filter(|_| shorter.is_none_or(|words| parse(&mut cli, words, complete).is_err()));
            failures.extend(error.map(|cause| format!("{name}: {PROGRAM}{shown}: {cause}")));
        }
    }
    assert!(failures.is_empty(), "invalid suggestions:\n{}", failures.join("\n"));
    assert!(count > 600, "found only {count} suggestions");
}

#[test]
fn a_suggestion_must_be_complete_unless_it_only_names_a_command() {
    let source = r#"f("run `holdfast job \
        show`, `holdfast job show {id}` or: holdfast job lst"); // run `holdfast x`
        g("the output of `holdfast job show`\n  holdfast job list --where");"#;
    let mut cli = crate::command();
    let found = suggestions(&cli, &messages(source)).into_iter();
    let valid: Vec<bool> = found
        .map(|(words, complete)| parse(&mut cli, words, complete).is_ok())
        .collect();
    assert_eq!(valid, [false, true, false, true, false]);
}

/// Rust source without its comments and tests, with string literals unescaped, and each on its own lines.
fn messages(source: &str) -> String {
    let code = source.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
    let lines = code.lines().map(str::trim_start).filter(|line| !line.starts_with("//"));
    let lines: Vec<&str> = lines.filter_map(|line| line.split("; // ").next()).collect();
    let mut text = lines.join("\n").replace("\\\n", "");
    let replacements = [
        ("\\\\", "\u{1}"),
        ("\\\"", "\u{2}"),
        ("\"", "\n"),
        ("\\n", "\n"),
        ("\\x20", " "),
    ];
    for (from, to) in replacements.into_iter().chain([("\u{1}", "\\"), ("\u{2}", "\"")]) {
        text = text.replace(from, to);
    }
    text
}

/// The commands in backticks, after a colon or after an indentation, and whether each must be complete.
fn suggestions(cli: &Command, text: &str) -> Vec<(Vec<String>, bool)> {
    let suggestion = |(at, _): (usize, &str)| {
        let before = text[..at].rsplit('\n').next()?;
        let mut words = split_words(&text[at + PROGRAM.len()..], true);
        let is_known = cli.find_subcommand(words.first()?).is_some();
        let is_set_off = before.ends_with(": ") || before.ends_with("  ");
        if !(before.ends_with('`') || is_known && is_set_off) {
            return None;
        }
        // A format argument is one value, which must not excuse a missing argument.
        if !text[at..].split(['`', '\n']).next()?.contains(ELLIPSIS) {
            let arguments = words.iter_mut().filter(|word| word.contains(ELLIPSIS));
            arguments.for_each(|word| *word = word.replace(ELLIPSIS, "VALUE"));
        }
        Some((words, !crate::suggested_commands::is_mention(before)))
    };
    text.match_indices(PROGRAM).filter_map(suggestion).collect()
}

#[test]
fn invalid_lines_are_reported_with_line_and_cause() {
    let page = r#"Run `holdfast job show` or `holdfast cluster drain ID --wait TIME`, not `holdfast stauts`.
```sh
holdfast device list --where "tags.site = 'a|b'" | jq .   # a comment
sudo -u holdfast holdfast feed tail --count N \
    --feed changes
holdfast job show
holdfast token create --name "$(whoami)" --role emperor
```
"#;
    let results = check_text(&mut crate::command(), page, "md");
    assert_eq!(results.len(), 7, "{results:?}");
    let errors: Vec<String> = results.into_iter().filter_map(Result::err).collect();
    let expected = [
        ("1: ", "'stauts'"),
        ("4: ", "'--feed'"),
        ("6: ", "required"),
        ("7: ", "'emperor'"),
    ];
    assert_eq!(errors.len(), expected.len(), "{errors:?}");
    for (error, (line, cause)) in errors.iter().zip(expected) {
        assert!(error.starts_with(line) && error.contains(cause), "{error}");
    }
}

/// ADRs are left out, because they describe the commands of their time.
fn collect_files(directory: &Path, files: &mut Vec<PathBuf>) {
    for path in fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()) {
        if !path.is_dir() {
            files.push(path);
        } else if !path.ends_with("adr") && !path.ends_with("target") {
            collect_files(&path, files);
        }
    }
}

fn check_text(cli: &mut Command, text: &str, extension: &str) -> Vec<Result<(), String>> {
    let lines = extract(cli, text, extension);
    let check = |found: CommandLine| {
        let shown = format!("{}: {PROGRAM}{}", found.line, found.words.join(" "));
        parse(cli, found.words, found.complete).map_err(|cause| format!("{shown}: {cause}"))
    };
    lines.into_iter().map(check).collect()
}

fn extract(cli: &Command, text: &str, extension: &str) -> Vec<CommandLine> {
    let mut found = Vec::new();
    for (at, _) in text.match_indices(PROGRAM) {
        let (head, mut rest) = (&text[..at], &text[at + PROGRAM.len()..]);
        let mut before = head.rsplit('\n').next().unwrap_or_default();
        if before.ends_with("./") || before.ends_with("bin/") {
            before = before.trim_end_matches(|c: char| c.is_alphanumeric() || "_/.~-".contains(c));
        }
        let previous = before.chars().next_back().unwrap_or(' ');
        let fences: Vec<&str> = head
            .lines()
            .map(str::trim)
            .filter(|line| line.starts_with("```"))
            .collect();
        let fenced = extension == "md" && fences.len() % 2 == 1;
        let inline = before.matches('`').count() % 2 == 1;
        if !" `'\"(>=".contains(previous) || (extension == "md" && !fenced && !inline) {
            continue;
        }
        if matches!(previous, '"' | '\'') {
            rest = rest.split(previous).next().unwrap_or_default();
        }
        let words = split_words(rest, matches!(extension, "ts" | "tsx"));
        let Some(first) = words.first() else { continue };
        // Log lines, the output of `--version` and the hash prefix of the audit log start with the same word.
        if first.ends_with(':') || first.starts_with(|c: char| c.is_ascii_digit()) || words == ["audit", "1"] {
            continue;
        }
        // Elsewhere `holdfast` may be a user or a service, so a known command has to follow.
        let in_shell = fenced && matches!(fences.last().copied(), Some("```sh" | "```bash" | "```console"));
        let starts_command = (inline && previous == '`') || (in_shell && matches!(before.trim(), "" | "$"));
        if starts_command || cli.find_subcommand(first).is_some() {
            found.push(CommandLine {
                line: head.matches('\n').count() + 1,
                words,
                complete: fenced && !inline,
            });
        }
    }
    found
}

/// Splits as a shell does, up to the end of the first command. `jsx` makes `{…}` a placeholder.
fn split_words(text: &str, jsx: bool) -> Vec<String> {
    let mut words = Vec::new();
    let (mut word, mut quote): (Option<String>, Option<char>) = (None, None);
    let mut chars = text.chars();
    while let Some(c) = chars.next() {
        let rest = chars.as_str();
        let substitution = c == '$' && rest.starts_with(['{', '(']) && (jsx || quote != Some('\''));
        match c {
            '\\' if quote != Some('\'') => match chars.next() {
                Some('\n') => chars = chars.as_str().trim_start_matches([' ', '\t', '#']).chars(),
                // A pipe in a Markdown table.
                Some('|') if quote.is_none() => break,
                escaped => word.get_or_insert_default().extend(escaped),
            },
            _ if substitution || (jsx && c == '{' && quote.is_none()) => {
                let mut depth = i32::from(c == '{');
                for inner in chars.by_ref() {
                    depth += i32::from(matches!(inner, '{' | '(')) - i32::from(matches!(inner, '}' | ')'));
                    if depth == 0 {
                        break;
                    }
                }
                word.get_or_insert_default().push(ELLIPSIS);
            }
            _ if quote == Some(c) => quote = None,
            _ if quote.is_some() => word.get_or_insert_default().push(c),
            // A quotation mark within a word ends the string that contains the command.
            '\'' | '"' if word.as_ref().is_some_and(|word| !word.ends_with('=')) => break,
            '\'' | '"' => {
                quote = Some(c);
                word.get_or_insert_default();
            }
            ' ' => {
                words.extend(word.take());
                // Examples have their explanation in a second column.
                if rest.starts_with(' ') && !rest.trim_start_matches(' ').starts_with(['-', '\\']) {
                    break;
                }
            }
            '<' if rest.starts_with(char::is_uppercase) => {
                chars = rest.split_once('>').unwrap_or_default().1.chars();
                word.get_or_insert_default().push_str("VALUE");
            }
            '>' if word.as_deref() == Some("2") => {
                word = None;
                break;
            }
            '#' if word.is_none() => break,
            '\n' | '`' | '|' | ';' | '&' | '<' | '>' | '(' | ')' => break,
            '[' | ']' => {}
            _ => word.get_or_insert_default().push(c),
        }
    }
    words.extend(word);
    words.retain(|word| word != "OPTIONS");
    // A comma at the end of a word continues the sentence around the command.
    if let Some(last) = words.iter().position(|word| word.ends_with(',')) {
        words.truncate(last + 1);
        words[last].pop();
    }
    words
}

/// Whether the word is a placeholder for any number of arguments.
fn is_wildcard(word: &str) -> bool {
    word.contains([ELLIPSIS, '$']) || word.contains("...")
}

fn is_placeholder(word: &str) -> bool {
    let capitals = word.contains(char::is_uppercase) && !word.contains(char::is_lowercase);
    is_wildcard(word) || (capitals && !word.starts_with(|c: char| c.is_ascii_digit()))
}

/// A placeholder that clap rejects is removed with its option, and the rest of the line is parsed again.
fn parse(cli: &mut Command, mut words: Vec<String>, complete: bool) -> Result<(), String> {
    let line = std::iter::once("holdfast").chain(words.iter().map(String::as_str));
    let Err(error) = cli.try_get_matches_from_mut(line) else {
        return Ok(());
    };
    let context = |kind| error.get(kind).map(ToString::to_string).unwrap_or_default();
    let (argument, value) = (context(ContextKind::InvalidArg), context(ContextKind::InvalidValue));
    let may_be_partial = !complete || words.iter().any(|word| is_wildcard(word));
    let accepted = match error.kind() {
        ErrorKind::DisplayHelp | ErrorKind::DisplayVersion => true,
        ErrorKind::MissingRequiredArgument
        | ErrorKind::MissingSubcommand
        | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => may_be_partial,
        ErrorKind::InvalidValue if value.is_empty() => may_be_partial,
        ErrorKind::ArgumentConflict => !complete,
        ErrorKind::InvalidSubcommand => is_placeholder(&context(ContextKind::InvalidSubcommand)),
        ErrorKind::UnknownArgument if is_wildcard(&argument) => {
            match words.iter().rposition(|word| *word == argument) {
                Some(at) => {
                    words.remove(at);
                    return parse(cli, words, false);
                }
                None => false,
            }
        }
        ErrorKind::InvalidValue | ErrorKind::ValueValidation if is_placeholder(&value) => {
            let has_value = |word: &String| *word == value || word.split(',').any(|item| item == value);
            match words.iter().position(has_value) {
                Some(at) if at > 0 && words[at - 1].starts_with("--") => {
                    words.drain(at - 1..=at);
                    return parse(cli, words, false);
                }
                _ => true,
            }
        }
        _ => false,
    };
    if accepted {
        return Ok(());
    }
    let message = error.to_string();
    let cause = message.split("\n\n").next().unwrap_or_default();
    Err(cause.split_whitespace().collect::<Vec<_>>().join(" "))
}
