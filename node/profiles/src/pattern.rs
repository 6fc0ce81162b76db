//! Topic patterns such as `tele/{base}/{stream...}`: matches topics against them, and fills them to produce topics.
//!
//! Matching does not allocate. A pattern that is matched has at most two parts of variable length, and the last one is
//! anchored at the end of the topic, so the cost is linear in the length of the topic.

/// Maximum number of variables in a pattern.
pub const VARIABLES_MAX: usize = 8;
const PATTERN_BYTES_MAX: usize = 256;

/// The values of a pattern's variables, in the order of [`TopicPattern::variables`].
pub type TopicCaptures<'t> = [&'t str; VARIABLES_MAX];

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicPattern {
    text: String,
    levels: Vec<PatternLevel>,
    variables: Vec<String>,
    /// The number of `{name...}` and `#`.
    variable_lengths: usize,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum PatternLevel {
    Literal(String),
    /// `+`
    Any,
    /// `{name}`, with its index: one level that is not empty.
    One(usize),
    /// `{name...}`, with its index: one level or more.
    Many(usize),
    /// `#`: all remaining levels, or none.
    Rest,
}

/// Why a pattern cannot be filled. Each variant has the name of the variable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FillError<'a> {
    Missing(&'a str),
    /// The value is empty, or contains a wildcard, a control character, or a `/` where one level is expected.
    Invalid(&'a str),
}

impl TopicPattern {
    /// Parses a pattern that topics are matched against.
    pub fn filter(text: &str) -> Result<Self, String> {
        let pattern = Self::parse(text)?;
        if pattern.variable_lengths > 2 {
            return Err("at most two levels may be `{name...}` or `#`".to_owned());
        }
        Ok(pattern)
    }

    /// Parses a pattern that is filled.
    pub fn template(text: &str) -> Result<Self, String> {
        if text.contains(['+', '#']) {
            return Err("the wildcards + and # are allowed only in the topic of [[publish]]".to_owned());
        }
        Self::parse(text)
    }

    fn parse(text: &str) -> Result<Self, String> {
        if text.is_empty() || text.len() > PATTERN_BYTES_MAX || text.contains(char::is_control) {
            return Err(format!(
                "must have 1 to {PATTERN_BYTES_MAX} bytes and no control characters"
            ));
        }
        let (mut levels, mut variables) = (Vec::new(), Vec::new());
        for level in text.split('/') {
            if levels.last() == Some(&PatternLevel::Rest) {
                return Err("`#` must be the last level; use {name...} for several levels elsewhere".to_owned());
            }
            levels.push(PatternLevel::parse(level, &mut variables)?);
        }
        Ok(Self {
            text: text.to_owned(),
            variable_lengths: levels.iter().filter(|level| level.has_variable_length()).count(),
            levels,
            variables,
        })
    }

    pub fn text(&self) -> &str {
        &self.text
    }

    pub fn variables(&self) -> &[String] {
        &self.variables
    }

    pub fn has(&self, variable: &str) -> bool {
        self.variables.iter().any(|name| name == variable)
    }

    pub fn value<'t>(&self, captures: &TopicCaptures<'t>, variable: &str) -> Option<&'t str> {
        let index = self.variables.iter().position(|name| name == variable)?;
        Some(captures[index])
    }

    /// The first `{name...}`, if a topic does not determine where it ends.
    pub fn ambiguous_variable(&self) -> Option<&str> {
        if self.variable_lengths < 2 {
            return None;
        }
        self.levels.iter().find_map(|level| match level {
            PatternLevel::Many(index) => Some(self.variables[*index].as_str()),
            _ => None,
        })
    }

    /// `false` if the topic certainly does not match. The entries of a profile usually differ in their last level.
    #[inline]
    pub fn may_match(&self, topic: &str) -> bool {
        match self.levels.last() {
            Some(PatternLevel::Literal(last)) => topic.ends_with(last.as_str()),
            _ => true,
        }
    }

    /// `known` is the value of the [ambiguous variable](Self::ambiguous_variable). Without it, the shortest one is used.
    pub fn captures<'t>(&self, topic: &'t str, known: Option<&str>) -> Option<TopicCaptures<'t>> {
        let mut captures = [""; VARIABLES_MAX];
        match_levels(&self.levels, Some(topic), known, &mut captures).map(|()| captures)
    }

    pub fn fill<'v>(&self, value_of: impl Fn(&str) -> Option<&'v str>) -> Result<String, FillError<'_>> {
        let mut topic = String::new();
        for level in &self.levels {
            match level {
                PatternLevel::Literal(text) => topic.push_str(text),
                PatternLevel::Any | PatternLevel::Rest => {}
                PatternLevel::One(index) | PatternLevel::Many(index) => {
                    let name = self.variables[*index].as_str();
                    let value = value_of(name).ok_or(FillError::Missing(name))?;
                    let is_forbidden = |c: char| {
                        matches!(c, '+' | '#') || c.is_control() || (c == '/' && !level.has_variable_length())
                    };
                    if value.is_empty() || value.contains(is_forbidden) {
                        return Err(FillError::Invalid(name));
                    }
                    topic.push_str(value);
                }
            }
            topic.push('/');
        }
        topic.pop();
        Ok(topic)
    }
}

impl PatternLevel {
    fn parse(level: &str, variables: &mut Vec<String>) -> Result<Self, String> {
        let inner = level.strip_prefix('{').and_then(|rest| rest.strip_suffix('}'));
        let Some(inner) = inner else {
            return match level {
                "+" => Ok(Self::Any),
                "#" => Ok(Self::Rest),
                _ if level.contains(['{', '}', '+', '#']) => Err(format!(
                    "{level:?} is invalid: a variable or a wildcard must be a whole level, as in tele/{{base}}/+"
                )),
                _ => Ok(Self::Literal(level.to_owned())),
            };
        };
        let name = inner.strip_suffix("...").unwrap_or(inner);
        let is_word = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
        if !is_word || !name.starts_with(|c: char| c.is_ascii_alphabetic()) {
            return Err(format!(
                "{level:?} is invalid: write a variable as {{name}}, or as {{name...}} for several levels"
            ));
        }
        if variables.iter().any(|known| known == name) {
            return Err(format!("the variable {{{name}}} occurs twice"));
        }
        let index = variables.len();
        if index == VARIABLES_MAX {
            return Err(format!("at most {VARIABLES_MAX} variables are allowed"));
        }
        variables.push(name.to_owned());
        Ok(if name == inner {
            Self::One(index)
        } else {
            Self::Many(index)
        })
    }

    fn has_variable_length(&self) -> bool {
        matches!(self, Self::Many(_) | Self::Rest)
    }

    fn match_one<'t>(&self, text: &'t str, captures: &mut TopicCaptures<'t>) -> Option<()> {
        match self {
            Self::Literal(literal) => (literal == text).then_some(()),
            Self::Any | Self::Rest => Some(()),
            Self::One(index) | Self::Many(index) => {
                captures[*index] = text;
                (!text.is_empty()).then_some(())
            }
        }
    }
}

/// `rest` is `None` if the topic has no more levels.
fn match_levels<'t>(
    levels: &[PatternLevel],
    mut rest: Option<&'t str>,
    known: Option<&str>,
    captures: &mut TopicCaptures<'t>,
) -> Option<()> {
    for (at, level) in levels.iter().enumerate() {
        match level {
            PatternLevel::Rest => return Some(()),
            PatternLevel::Many(_) => return match_many(level, &levels[at + 1..], rest?, known, captures),
            PatternLevel::Literal(literal) => rest = after_level(rest?.strip_prefix(literal.as_str())?)?,
            PatternLevel::Any | PatternLevel::One(_) => {
                let text = rest?;
                let end = text.bytes().position(|byte| byte == b'/').unwrap_or(text.len());
                level.match_one(&text[..end], captures)?;
                rest = text.get(end + 1..);
            }
        }
    }
    rest.is_none().then_some(())
}

fn match_many<'t>(
    level: &PatternLevel,
    later: &[PatternLevel],
    mut text: &'t str,
    known: Option<&str>,
    captures: &mut TopicCaptures<'t>,
) -> Option<()> {
    if !later.iter().any(PatternLevel::has_variable_length) {
        for last in later.iter().rev() {
            let slash = text.bytes().rposition(|byte| byte == b'/')?;
            last.match_one(&text[slash + 1..], captures)?;
            text = &text[..slash];
        }
        return level.match_one(text, captures);
    }
    let mut ending_at = |end: usize| {
        level.match_one(&text[..end], captures)?;
        match_levels(later, after_level(&text[end..])?, None, captures)
    };
    match known {
        Some(value) if text.starts_with(value) => ending_at(value.len()),
        Some(_) => None,
        None => {
            let slashes = text.match_indices('/').map(|(at, _)| at);
            slashes.chain([text.len()]).find_map(ending_at)
        }
    }
}

/// The levels that follow the end of a level. The outer `None` means that `text` does not start at the end of one.
fn after_level(text: &str) -> Option<Option<&str>> {
    if text.is_empty() {
        Some(None)
    } else {
        text.strip_prefix('/').map(Some)
    }
}
