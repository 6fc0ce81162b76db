//! Translates the templates of PostgreSQL's `to_char()` to the `strftime` formats that DataFusion expects.

use datafusion::common::{plan_err, Result};

/// A pattern precedes the patterns that it starts with. An empty format is a pattern that has no equivalent.
const PATTERNS: [(&str, &str); 42] = [
    ("FMMonth", "%B"),
    ("FMDay", "%A"),
    ("FMDDD", "%-j"),
    ("FMDD", "%-d"),
    ("FMMM", "%-m"),
    ("FMHH24", "%-H"),
    ("FMHH12", "%-I"),
    ("FMHH", "%-I"),
    // PostgreSQL pads these two names with spaces.
    ("Month", "%B"),
    ("Day", "%A"),
    ("Mon", "%b"),
    ("Dy", "%a"),
    ("MONTH", ""),
    ("MON", ""),
    ("DAY", ""),
    ("DY", ""),
    ("YYYY", "%Y"),
    ("YYY", ""),
    ("YY", "%y"),
    ("IYYY", "%G"),
    ("IDDD", ""),
    ("IW", "%V"),
    ("ID", "%u"),
    ("MM", "%m"),
    ("DDD", "%j"),
    ("DD", "%d"),
    ("HH24", "%H"),
    ("HH12", "%I"),
    ("HH", "%I"),
    ("MI", "%M"),
    ("SSSS", ""),
    ("SS", "%S"),
    ("MS", "%3f"),
    ("US", "%6f"),
    ("FF3", "%3f"),
    ("FF6", "%6f"),
    ("am", "%P"),
    ("pm", "%P"),
    ("AM", "%p"),
    ("PM", "%p"),
    ("TZH:TZM", "%:z"),
    ("TZ", "%Z"),
];

/// Fails on letters that are not a supported pattern, because PostgreSQL may give them a meaning.
pub fn to_strftime(template: &str) -> Result<String> {
    let (mut format, mut rest) = (String::new(), template);
    while let Some(first) = rest.chars().next() {
        let exact = PATTERNS.iter().find(|(pattern, _)| rest.starts_with(pattern));
        let lower_case = || {
            let mut upper_case = PATTERNS
                .iter()
                .filter(|(pattern, _)| !pattern.contains(char::is_lowercase));
            upper_case.find(|(pattern, _)| rest.starts_with(&pattern.to_lowercase()))
        };
        let (text, length) = match exact.or_else(lower_case) {
            Some((pattern, text)) if !text.is_empty() => (*text, pattern.len()),
            None if first == '"' => match rest[1..].split_once('"') {
                Some((quoted, _)) => (quoted, quoted.len() + 2),
                None => (&rest[1..], rest.len()),
            },
            None if !first.is_ascii_alphabetic() => (&rest[..first.len_utf8()], first.len_utf8()),
            _ => {
                return plan_err!("unsupported pattern at '{rest}' in '{template}'; put literal text in double quotes")
            }
        };
        format.push_str(text);
        rest = &rest[length..];
    }
    Ok(format)
}
