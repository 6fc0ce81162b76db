//! Parses and formats byte sizes such as `"4GiB"`, `"500 MB"` or a plain number of bytes.

const UNITS: [(&str, u64); 9] = [
    ("B", 1),
    ("KiB", 1 << 10),
    ("MiB", 1 << 20),
    ("GiB", 1 << 30),
    ("TiB", 1 << 40),
    ("kB", 1_000),
    ("MB", 1_000_000),
    ("GB", 1_000_000_000),
    ("TB", 1_000_000_000_000),
];

pub fn parse(text: &str) -> Result<u64, String> {
    let text = text.trim();
    let end = text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len());
    let (number, unit) = (&text[..end], text[end..].trim());
    let invalid = || format!("{text:?} is not a valid size; use an integer and a unit, such as \"4GiB\" or \"500MB\"");
    let number: u64 = number.parse().map_err(|_| invalid())?;
    let known = || UNITS.iter().find(|(name, _)| name.eq_ignore_ascii_case(unit));
    let unit = if unit.is_empty() {
        1
    } else {
        known().ok_or_else(invalid)?.1
    };
    number.checked_mul(unit).ok_or_else(invalid)
}

/// Formats `bytes` in the largest binary unit that divides it exactly.
pub fn show(bytes: u64) -> String {
    let fits = |(_, unit): &&(&str, u64)| bytes > 0 && bytes.is_multiple_of(*unit);
    let largest = UNITS[..5].iter().rev().find(fits);
    let (name, unit) = largest.copied().unwrap_or(UNITS[0]);
    format!("{}{name}", bytes / unit)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_and_formats_sizes() {
        for (text, bytes) in [
            ("4GiB", 4 << 30),
            (" 500 MB ", 500_000_000),
            ("12kib", 12 << 10),
            ("4294967296", 4 << 30),
            ("0", 0),
        ] {
            assert_eq!(parse(text), Ok(bytes), "{text}");
        }
        for text in ["", "GiB", "1.5GiB", "4G", "-1", "99999999999TiB", "4 apples"] {
            assert!(parse(text).is_err(), "{text}");
        }
        for bytes in [0, 7, 4 << 30, 1_500 << 20] {
            assert_eq!(parse(&show(bytes)), Ok(bytes));
        }
        assert_eq!(show(4 << 30), "4GiB");
    }
}
