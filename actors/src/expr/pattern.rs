//! LIKE patterns: `%` matches any text, `_` matches any character, and `\` escapes the next character.

use std::fmt;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pattern(Vec<PatternElement>);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PatternElement {
    Literal(char),
    AnyChar,
    AnyText,
}

impl Pattern {
    pub fn parse(text: &str) -> Self {
        let mut parts = Vec::new();
        let mut chars = text.chars();
        while let Some(next) = chars.next() {
            parts.push(match next {
                '%' if parts.last() == Some(&PatternElement::AnyText) => continue,
                '%' => PatternElement::AnyText,
                '_' => PatternElement::AnyChar,
                '\\' => PatternElement::Literal(chars.next().unwrap_or('\\')),
                other => PatternElement::Literal(other),
            });
        }
        Self(parts)
    }

    /// Evaluation cost: in the worst case every element is tried at every character.
    pub fn weight(&self) -> usize {
        1 + self.0.len()
    }

    /// The literal prefix that every matching text starts with.
    pub fn literal_prefix(&self) -> String {
        let fixed = self.0.iter().map_while(|part| match part {
            PatternElement::Literal(c) => Some(*c),
            _ => None,
        });
        fixed.collect()
    }

    pub fn matches(&self, text: &str) -> bool {
        let (mut part, mut rest) = (0, text.chars());
        // Backtrack point: if the elements after the last `%` do not match, retry one character later.
        let mut backtrack = None;
        loop {
            let before = rest.clone();
            match (self.0.get(part), rest.next()) {
                (Some(PatternElement::AnyText), _) => {
                    rest = before;
                    part += 1;
                    backtrack = Some((part, rest.clone()));
                }
                (None, None) => return true,
                (Some(PatternElement::AnyChar), Some(_)) => part += 1,
                (Some(PatternElement::Literal(expected)), Some(found)) if *expected == found => part += 1,
                _ => {
                    let Some((after, from)) = &mut backtrack else {
                        return false;
                    };
                    if from.next().is_none() {
                        return false;
                    }
                    (part, rest) = (*after, from.clone());
                }
            }
        }
    }
}

/// Formats the pattern as it appears between the quotes.
impl fmt::Display for Pattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|part| match part {
            PatternElement::AnyText => f.write_str("%"),
            PatternElement::AnyChar => f.write_str("_"),
            PatternElement::Literal('\'') => f.write_str("''"),
            PatternElement::Literal(c @ ('%' | '_' | '\\')) => write!(f, "\\{c}"),
            PatternElement::Literal(c) => write!(f, "{c}"),
        })
    }
}
