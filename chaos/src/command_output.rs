//! Prepares the output of a user's command for the results. A command can repeat its arguments or its environment, for
//! example in a usage message or a shell trace, and any of them can be a secret.

use simulator::scenario::secrets::{scrub, REDACTED};

/// Shorter values of environment variables, such as `1` or `root`, also occur in ordinary text.
const VALUE_BYTES_MIN: usize = 8;
/// Shorter parts of a word occur in the arguments by chance.
const PART_BYTES_MIN: usize = 4;

/// Replaces the values of the `variables`, and the words that are derived from the `arguments`. Plain words are
/// retained if they are separate arguments, so that `echo no volume` is readable.
pub fn redact(line: &str, arguments: &str, variables: impl Iterator<Item = (String, String)>) -> String {
    let mut line = line.to_owned();
    for (name, value) in variables {
        let value = value.trim();
        let is_used = [format!("${name}"), format!("${{{name}")]
            .iter()
            .any(|it| arguments.contains(it.as_str()));
        let is_distinctive = value.len() >= VALUE_BYTES_MIN && !value.starts_with('/');
        if is_distinctive || (is_used && !value.is_empty()) {
            line = line.replace(value, REDACTED);
        }
    }
    let is_separator = |c: char| !c.is_alphanumeric();
    let is_private = |word: &str| {
        let word = word.trim_matches(is_separator);
        let is_plain = word.chars().skip(1).all(|c| c.is_ascii_lowercase())
            && arguments
                .split_whitespace()
                .any(|it| it.trim_matches(['"', '\'', ';']) == word);
        let mut parts = word.split(is_separator).chain([word]);
        !is_plain && parts.any(|part| part.len() >= PART_BYTES_MIN && arguments.contains(part))
    };
    let line = scrub(&line);
    let words = line
        .split(' ')
        .map(|word| if is_private(word) { REDACTED } else { word });
    Vec::from_iter(words).join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arguments_and_variables_are_not_repeated() {
        let variables = [
            ("PIN", "4711"),
            ("OTHER", "from-the-environment"),
            ("HOME", "/home/alice"),
        ];
        for (arguments, line, expected) in [
            ("-uroot -phunter", "+ mysql -uroot -phunter", "+ mysql § §"),
            ("-phunter", "access denied for 'hunter'", "access denied for §"),
            (
                "https://h/T1/Xy9z",
                "curl: (22) /T1/Xy9z: not found",
                "curl: (22) § not found",
            ),
            ("-a $PIN", "4711 or from-the-environment", "§ or §"),
            (
                "'no volume'; exit 3",
                "no volume in /home/alice",
                "no volume in /home/alice",
            ),
        ] {
            let variables = variables
                .iter()
                .map(|(name, value)| (name.to_string(), value.to_string()));
            assert_eq!(redact(line, arguments, variables), expected.replace('§', REDACTED));
        }
    }
}
