//! Helpers for configuration error messages: line numbers and suggestions for likely typos.

/// Maximum length of a name for which a suggestion is computed.
const NAME_BYTES_MAX: usize = 64;

/// Byte offsets of the line starts in a text.
pub struct LineIndex(Vec<usize>);

impl LineIndex {
    pub fn new(text: &str) -> Self {
        Self(text.match_indices('\n').map(|(at, _)| at + 1).collect())
    }

    /// The 1-based line number of `offset`.
    pub fn line_of(&self, offset: usize) -> usize {
        1 + self.0.partition_point(|start| *start <= offset)
    }
}

/// Returns a hint if the line contains typographic quotes or spaces, as inserted by word processors.
pub fn typography_hint(line: &str) -> Option<String> {
    let (found, expected) = line.chars().find_map(|c| match c {
        '\u{201c}' | '\u{201d}' | '\u{201e}' | '\u{201f}' | '\u{2033}' | '\u{ab}' | '\u{bb}' => Some((c, "\"")),
        '\u{2018}' | '\u{2019}' | '\u{201a}' | '\u{201b}' | '\u{2032}' => Some((c, "'")),
        '\u{a0}' | '\u{2007}' | '\u{202f}' | '\u{3000}' | '\u{200b}' => Some((c, "a plain space")),
        _ => None,
    })?;
    let shown = if found.is_whitespace() || found == '\u{200b}' {
        format!("a non-ASCII space (U+{:04X})", u32::from(found))
    } else {
        found.to_string()
    };
    Some(format!("; the line has {shown} where TOML expects {expected}"))
}

/// Describes the expected integer, with the unit implied by the key's name.
pub fn expected_integer(name: &str) -> &'static str {
    match name {
        name if name.contains("bytes") => "a whole number of bytes without a unit, such as 1048576",
        name if name.ends_with("_ms") => "a whole number of milliseconds without a unit, such as 250",
        _ => "a whole number",
    }
}

/// Builds an "unknown key" message, with a suggestion if a known name is similar.
pub fn unknown_name_message<'n>(name: &str, known: impl Iterator<Item = &'n str>, kind: &str) -> String {
    match similar(name, known) {
        Some(candidate) => format!("unknown {kind}; did you mean `{candidate}`?"),
        None => format!("unknown {kind}"),
    }
}

/// Returns the most similar known name, if it is close enough to be a likely typo.
pub fn similar<'n>(name: &str, known: impl Iterator<Item = &'n str>) -> Option<&'n str> {
    if name.len() > NAME_BYTES_MAX {
        return None;
    }
    let near = known
        .map(|candidate| (strsim::levenshtein(name, candidate), candidate))
        .min();
    let (distance, candidate) = near?;
    (distance <= 1 + candidate.len() / 4).then_some(candidate)
}
