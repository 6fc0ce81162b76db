//! Tokenizer for expressions. Yields words, strings, numbers and operators, each with its byte offset.

use super::names::excerpt;
use super::{ExprDialect, ExprNumber, ExprParseError};

#[derive(Clone, Debug, PartialEq)]
pub enum ExprToken {
    /// A keyword, a function name or a path step, as written.
    Word(String),
    /// A quoted path step.
    Quoted(String),
    Text(String),
    Number(ExprNumber),
    Symbol(&'static str),
    End,
}

impl ExprToken {
    /// Describes the token for an "expected X, found Y" error.
    pub fn describe(&self) -> String {
        match self {
            Self::Word(word) => format!("`{}`", excerpt(word)),
            Self::Quoted(name) => format!("`\"{}\"`", excerpt(name)),
            Self::Text(text) => format!("'{}'", excerpt(text)),
            Self::Number(number) => format!("`{number}`"),
            Self::Symbol(sign) => format!("`{sign}`"),
            Self::End => "the end of the expression".into(),
        }
    }
}

/// Operators and punctuation, longest first.
const SYMBOLS: [&str; 21] = [
    "<>", "!=", "<=", ">=", "==", "||", "&&", "=", "<", ">", "(", ")", "[", "]", ",", ".", "-", "+", "*", "/", "%",
];

pub fn fail(text: &str, at: usize, reason: impl Into<String>) -> ExprParseError {
    ExprParseError {
        position: text[..at].chars().count() + 1,
        reason: reason.into(),
    }
}

/// Splits `text` into tokens. The last token is always [`ExprToken::End`].
pub fn tokens(text: &str, dialect: ExprDialect) -> Result<Vec<(usize, ExprToken)>, ExprParseError> {
    let mut output: Vec<(usize, ExprToken)> = Vec::new();
    let mut at = 0;
    while let Some(next) = text[at..].chars().next() {
        if next.is_whitespace() {
            at += next.len_utf8();
            continue;
        }
        let rest = &text[at..];
        // A path step after a dot may start with a digit; elsewhere `.5` is a number.
        let (in_name, after_name) = match output.as_slice() {
            [.., (_, ExprToken::Symbol("."))] => (true, false),
            [.., (_, ExprToken::Word(_) | ExprToken::Quoted(_) | ExprToken::Symbol("]"))] => (false, true),
            _ => (false, false),
        };
        let is_number =
            next.is_ascii_digit() || next == '.' && !after_name && rest[1..].starts_with(|c: char| c.is_ascii_digit());
        let (token, length) = match next {
            '\'' => quoted(text, at, '\'').map(|(inner, length)| (ExprToken::Text(inner), length))?,
            '"' => quoted(text, at, '"').map(|(inner, length)| match dialect {
                ExprDialect::Azure => (ExprToken::Text(inner), length),
                ExprDialect::Device | ExprDialect::Event | ExprDialect::Rule => (ExprToken::Quoted(inner), length),
            })?,
            _ if is_number && !in_name => number(text, at)?,
            _ if is_word_char(next) => {
                let length = rest.find(|c| !is_word_char(c)).unwrap_or(rest.len());
                (ExprToken::Word(rest[..length].to_owned()), length)
            }
            _ => match SYMBOLS.iter().find(|sign| rest.starts_with(**sign)) {
                Some(sign) => (ExprToken::Symbol(sign), sign.len()),
                None => return Err(fail(text, at, unexpected_char_reason(next))),
            },
        };
        output.push((at, token));
        at += length;
    }
    output.push((text.len(), ExprToken::End));
    Ok(output)
}

fn is_word_char(c: char) -> bool {
    c.is_alphanumeric() || c == '_' || c == '$'
}

fn unexpected_char_reason(c: char) -> String {
    match c {
        '‘' | '’' | '“' | '”' | '´' | '`' | '„' => {
            format!("`{c}` is not a valid quote; enclose text in single quotes (')")
        }
        ';' => "unexpected `;`: only one condition is allowed".into(),
        _ => format!("unexpected character `{}`", c.escape_debug()),
    }
}

/// Returns the text between the quotes and the length of the token in bytes. A doubled quote is an escaped quote.
fn quoted(text: &str, at: usize, quote: char) -> Result<(String, usize), ExprParseError> {
    let mut inner = String::new();
    let mut chars = text[at + 1..].char_indices().peekable();
    while let Some((offset, c)) = chars.next() {
        if c != quote {
            inner.push(c);
        } else if chars.next_if(|(_, next)| *next == quote).is_some() {
            inner.push(quote);
        } else {
            return Ok((inner, offset + 2));
        }
    }
    Err(fail(
        text,
        at,
        format!("unterminated quoted text: expected a closing {quote}"),
    ))
}

fn number(text: &str, at: usize) -> Result<(ExprToken, usize), ExprParseError> {
    let rest = &text[at..];
    let mut length = 0;
    let mut previous = ' ';
    for c in rest.chars() {
        let is_sign = matches!(c, '+' | '-') && matches!(previous, 'e' | 'E');
        if !(is_word_char(c) || c == '.' || is_sign) {
            break;
        }
        length += c.len_utf8();
        previous = c;
    }
    let written = &rest[..length];
    let is_plain = written
        .bytes()
        .all(|byte| byte.is_ascii_digit() || b".eE+-".contains(&byte));
    match ExprNumber::parse(written).filter(|_| is_plain) {
        Some(number) => Ok((ExprToken::Number(number), length)),
        None => {
            let reason = format!(
                "`{}` is not a valid number; enclose text in single quotes (')",
                excerpt(written)
            );
            Err(fail(text, at, reason))
        }
    }
}
