//! Version ordering for expressions: 2.4.1 sorts before 2.10, and 2.10-rc.1 before 2.10.

use std::cmp::Ordering;

/// A version string: dot-separated numbers, with an optional `v` prefix, `-prerelease` suffix and `+build` suffix.
#[derive(Clone, Copy, Debug)]
pub struct ReleaseVersion<'a> {
    numbers: &'a str,
    prerelease: Option<&'a str>,
}

impl<'a> ReleaseVersion<'a> {
    pub fn parse(text: &'a str) -> Option<Self> {
        let text = text.trim();
        let text = text.strip_prefix(['v', 'V']).unwrap_or(text);
        let text = text.split_once('+').map_or(text, |(version, _build)| version);
        let (numbers, prerelease) = match text.split_once('-') {
            Some((numbers, prerelease)) => (numbers, Some(prerelease)),
            None => (text, None),
        };
        let are_numbers = numbers.split('.').all(is_number);
        are_numbers.then_some(Self { numbers, prerelease })
    }

    pub fn compare(self, other: Self) -> Ordering {
        let (mut left, mut right) = (self.numbers.split('.'), other.numbers.split('.'));
        loop {
            let order = match (left.next(), right.next()) {
                (None, None) => break,
                (left, right) => compare_numbers(left.unwrap_or("0"), right.unwrap_or("0")),
            };
            if order.is_ne() {
                return order;
            }
        }
        match (self.prerelease, other.prerelease) {
            (None, None) => Ordering::Equal,
            (None, Some(_)) => Ordering::Greater,
            (Some(_), None) => Ordering::Less,
            (Some(left), Some(right)) => compare_prereleases(left, right),
        }
    }
}

fn is_number(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

/// Compares decimal numbers of any length.
fn compare_numbers(a: &str, b: &str) -> Ordering {
    let (a, b) = (a.trim_start_matches('0'), b.trim_start_matches('0'));
    a.len().cmp(&b.len()).then(a.cmp(b))
}

/// Compares pre-release identifiers as in SemVer: numbers by value and before words, and a shorter list first.
fn compare_prereleases(a: &str, b: &str) -> Ordering {
    let (mut left, mut right) = (a.split('.'), b.split('.'));
    loop {
        let order = match (left.next(), right.next()) {
            (None, None) => return Ordering::Equal,
            (None, Some(_)) => Ordering::Less,
            (Some(_), None) => Ordering::Greater,
            (Some(a), Some(b)) => match (is_number(a), is_number(b)) {
                (true, true) => compare_numbers(a, b),
                (false, false) => a.cmp(b),
                (is_number, _) => {
                    if is_number {
                        Ordering::Less
                    } else {
                        Ordering::Greater
                    }
                }
            },
        };
        if order.is_ne() {
            return order;
        }
    }
}
