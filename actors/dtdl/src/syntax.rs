//! Recognizes identifiers, names, dates and durations, and formats untrusted names for error messages.

use chrono::{DateTime, NaiveDate, NaiveTime};

pub(crate) const MODEL_ID_BYTES_MAX: usize = 128;
const EXCERPT_CHARS_MAX: usize = 128;
const SUGGESTION_BYTES_MAX: usize = 64;
const SUGGESTION_CANDIDATES_MAX: usize = 500;

/// Whether `text` is a valid interface ID in DTDL v2 or v3, such as `dtmi:acme:Pump;1`.
pub fn is_model_id(text: &str) -> bool {
    text.len() <= MODEL_ID_BYTES_MAX && is_dtmi(text, 3) && !is_reserved(text)
}

pub(crate) fn is_reserved(id: &str) -> bool {
    id.starts_with("dtmi:dtdl:") || id.starts_with("dtmi:standard:")
}

/// DTDL v2 requires a major version. In v3, the version is optional and may have a minor part.
pub(crate) fn is_dtmi(text: &str, dtdl_version: u8) -> bool {
    let Some(rest) = text.strip_prefix("dtmi:") else {
        return false;
    };
    let is_number = |text: &str, digits_max| is_digits(text) && !text.starts_with('0') && text.len() <= digits_max;
    let (path, has_valid_version) = match rest.split_once(';') {
        None => (rest, dtdl_version > 2),
        Some((path, version)) => match version.split_once('.') {
            None => (path, is_number(version, 9)),
            Some((major, minor)) => (path, dtdl_version > 2 && is_number(major, 9) && is_number(minor, 6)),
        },
    };
    has_valid_version && path.split(':').all(is_name)
}

pub(crate) fn is_name(text: &str) -> bool {
    text.starts_with(|first: char| first.is_ascii_alphabetic())
        && !text.ends_with('_')
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
}

/// A language with an optional script and region, such as `zh-Hans-CN`.
pub(crate) fn is_language_tag(text: &str) -> bool {
    let mut parts = text.split('-').map(str::as_bytes).peekable();
    let is_lower = |part: &[u8]| part.iter().all(u8::is_ascii_lowercase);
    let language = parts.next_if(|part| (2..=4).contains(&part.len()) && is_lower(part));
    parts.next_if(|part| part.len() == 4 && part[0].is_ascii_uppercase() && is_lower(&part[1..]));
    parts.next_if(|part| {
        matches!(
            part,
            [b'A'..=b'Z', b'A'..=b'Z'] | [b'0'..=b'9', b'0'..=b'9', b'0'..=b'9']
        )
    });
    language.is_some() && parts.next().is_none()
}

pub(crate) fn is_date(text: &str) -> bool {
    has_layout(text, "0000-00-00") && text.parse::<NaiveDate>().is_ok()
}

pub(crate) fn is_date_time(text: &str) -> bool {
    DateTime::parse_from_rfc3339(text).is_ok()
}

/// A time of day as in RFC 3339, except that the offset is optional.
pub(crate) fn is_time(text: &str) -> bool {
    let time = match text.split_once(['+', '-']) {
        Some((time, offset)) if has_layout(offset, "00:00") && offset.parse::<NaiveTime>().is_ok() => time,
        _ => text.strip_suffix(['Z', 'z']).unwrap_or(text),
    };
    let (time, fraction) = time.split_once('.').unwrap_or((time, "0"));
    has_layout(time, "00:00:00") && is_digits(fraction) && time.parse::<NaiveTime>().is_ok()
}

/// An ISO 8601 duration, such as `P1DT2.5S`.
pub(crate) fn is_duration(text: &str) -> bool {
    let Some(rest) = text.strip_prefix('-').unwrap_or(text).strip_prefix('P') else {
        return false;
    };
    let consists_of = |mut text: &str, designators: &str| {
        for designator in designators.chars() {
            let Some((number, tail)) = text.split_once(designator) else {
                continue;
            };
            if !number.splitn(2, ['.', ',']).all(is_digits) {
                return false;
            }
            text = tail;
        }
        text.is_empty()
    };
    let (date, time) = rest.split_once('T').unwrap_or((rest, ""));
    !text.ends_with(['P', 'T']) && consists_of(date, "YMWD") && consists_of(time, "HMS")
}

/// Truncates untrusted text and replaces its control characters.
pub(crate) fn excerpt(text: &str) -> String {
    let mut characters = text.chars().map(|c| if c.is_control() { '\u{fffd}' } else { c });
    let mut result: String = characters.by_ref().take(EXCERPT_CHARS_MAX).collect();
    result.extend(characters.next().map(|_| '…'));
    result
}

pub(crate) fn join_path(parent: &str, name: &str) -> String {
    let separator = if parent.is_empty() { "" } else { "." };
    format!("{parent}{separator}{name}")
}

/// Suggests the candidate that is closest to `name`. Returns `fallback` if none is close.
pub(crate) fn suggest<'a>(name: &str, candidates: impl Iterator<Item = &'a str>, fallback: &str) -> String {
    let distance_max = (name.len() / 3).clamp(1, 4);
    candidates
        .take(SUGGESTION_CANDIDATES_MAX)
        .filter(|other| name.len() <= SUGGESTION_BYTES_MAX && other.len().abs_diff(name.len()) <= distance_max)
        .map(|other| (edit_distance(name, other), other))
        .filter(|(distance, _)| *distance <= distance_max)
        .min()
        .map_or_else(|| fallback.to_owned(), |(_, other)| format!("did you mean `{other}`?"))
}

fn edit_distance(left: &str, right: &str) -> usize {
    let mut row: Vec<usize> = (0..=right.len()).collect();
    for a in left.bytes() {
        let mut diagonal = row[0];
        row[0] += 1;
        for (column, b) in right.bytes().enumerate() {
            let substitution = diagonal + usize::from(!a.eq_ignore_ascii_case(&b));
            diagonal = row[column + 1];
            row[column + 1] = substitution.min(diagonal + 1).min(row[column] + 1);
        }
    }
    row[right.len()]
}

fn is_digits(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

/// Whether `text` equals `layout`, in which `0` matches any digit.
fn has_layout(text: &str, layout: &str) -> bool {
    text.bytes()
        .map(|byte| if byte.is_ascii_digit() { b'0' } else { byte })
        .eq(layout.bytes())
}
