//! Quotes the arguments of suggested commands, so that a POSIX shell passes them unchanged.

use std::fmt::Display;

/// `text` as one shell word. It is quoted only if necessary.
pub fn quote(text: impl Display) -> String {
    let text = text.to_string();
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_./:=@,+%".contains(c);
    if !text.is_empty() && text.chars().all(is_plain) {
        return text;
    }
    format!("'{}'", text.replace('\'', r"'\''"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shell_reads_the_original_text() {
        assert_eq!(quote("/tmp/hf-1"), "/tmp/hf-1");
        for text in ["", "a b", "it's", "$HOME;(x)*!", "~", "`id`", "a\\b\"", "#", "größe"] {
            let script = format!("printf '<%s>' {}", quote(text));
            let output = std::process::Command::new("sh").args(["-c", &script]).output().unwrap();
            assert_eq!(String::from_utf8_lossy(&output.stdout), format!("<{text}>"));
        }
    }
}
