//! Argument parsers that strip the line endings and other extra characters added by shells, `.env` files and secrets
//! managers.

use std::convert::Infallible;
use std::ffi::OsString;
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::path::PathBuf;

use actors::wire::text::trim_token;
use clap::builder::{PathBufValueParser, TypedValueParser};
use clap::error::{ContextKind, ContextValue};

/// Maximum number of characters of an argument that an error message repeats.
const SHOWN_CHARS_MAX: usize = 200;

/// # Errors
/// Never fails. An invalid token is rejected when the request is built, so that clap does not print it.
pub fn token(text: &str) -> Result<String, Infallible> {
    Ok(trim_token(text).to_owned())
}

/// Trims a name or an address.
pub fn trimmed(text: &str) -> Result<String, Infallible> {
    Ok(text.trim().to_owned())
}

/// Accepts Kafka's names for the start positions of a feed.
///
/// # Errors
/// Never fails. The node validates the position.
pub fn feed_start(text: &str) -> Result<String, Infallible> {
    let position = match text {
        "earliest" => "oldest",
        "latest" => "end",
        other => other,
    };
    Ok(position.to_owned())
}

pub fn path() -> impl TypedValueParser<Value = PathBuf> {
    PathBufValueParser::new().map(|path| {
        let bytes = path.as_os_str().as_bytes();
        let end = bytes.iter().rposition(|byte| !matches!(byte, b'\r' | b'\n'));
        let stripped = bytes.get(..=end.unwrap_or_default()).unwrap_or_default();
        OsString::from_vec(stripped.to_vec()).into()
    })
}

/// Truncates the input quoted in an error so that the reason stays visible.
pub fn shorten(error: &mut clap::Error) {
    for kind in [ContextKind::InvalidValue, ContextKind::InvalidArg] {
        let Some(ContextValue::String(text)) = error.get(kind) else {
            continue;
        };
        if let Some((end, _)) = text.char_indices().nth(SHOWN_CHARS_MAX) {
            let short = format!("{}… ({} bytes)", &text[..end], text.len());
            error.insert(kind, ContextValue::String(short));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::ffi::OsStr;

    use super::*;

    #[test]
    fn line_endings_are_stripped_from_paths() {
        let command = clap::Command::new("x").arg(clap::Arg::new("dir").value_parser(path()));
        for (input, expected) in [("/a b\r\n", "/a b"), ("/a ", "/a "), ("a\r", "a")] {
            let matches = command.clone().try_get_matches_from(["x", input]).expect("a path");
            let found = matches.get_one::<PathBuf>("dir").expect("given");
            assert_eq!(found.as_os_str(), OsStr::new(expected));
        }
    }

    #[test]
    fn a_long_argument_does_not_hide_the_reason() {
        let number = clap::Arg::new("n").value_parser(clap::value_parser!(u32));
        let command = clap::Command::new("x").arg(number);
        let mut error = command
            .try_get_matches_from(["x", &"7".repeat(100_000)])
            .expect_err("not a number");
        shorten(&mut error);
        let message = error.to_string();
        assert!(message.len() < 1000 && message.contains("100000 bytes"), "{message}");
    }
}
