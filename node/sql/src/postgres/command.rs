//! Recognizes the statements that concern only the session. Any other statement is a query for a worker.

use super::lexer::{tokens, SqlToken};

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SessionCommand {
    Empty,
    Query(String),
    Begin,
    Commit,
    Rollback,
    RollbackToSavepoint,
    /// Has no effect in a read-only session. Contains the command tag.
    Ignored(&'static str),
    /// `None` restores the default.
    Set {
        name: String,
        value: Option<String>,
    },
    ResetAll,
    DiscardAll,
    Show(String),
    /// `None` means all prepared statements.
    Deallocate(Option<String>),
    Declare {
        cursor: String,
        query: String,
    },
    Fetch {
        cursor: String,
        rows_max: u64,
    },
    /// `None` means all cursors.
    Close(Option<String>),
}

impl SessionCommand {
    pub fn parse(statement: &str) -> Self {
        let tokens = tokens(statement);
        let values: Vec<String> = tokens.iter().map(SqlToken::value).collect();
        let words: Vec<&str> = values.iter().map(String::as_str).collect();
        let unless_all = |name: &str| (name != "all").then(|| name.to_owned());
        let command = match words.as_slice() {
            [] => Some(Self::Empty),
            ["begin", ..] | ["start", "transaction", ..] => Some(Self::Begin),
            ["commit" | "end", ..] => Some(Self::Commit),
            ["rollback", rest @ ..] if rest.contains(&"to") => Some(Self::RollbackToSavepoint),
            ["rollback" | "abort", ..] => Some(Self::Rollback),
            ["savepoint", _] => Some(Self::Ignored("SAVEPOINT")),
            ["release", ..] => Some(Self::Ignored("RELEASE")),
            ["unlisten", _] => Some(Self::Ignored("UNLISTEN")),
            ["set", "session" | "local", rest @ ..] | ["set", rest @ ..] => parse_set(rest),
            ["reset", "all"] => Some(Self::ResetAll),
            ["reset", name] => parse_set(&[name, "to", "default"]),
            ["discard", "all"] => Some(Self::DiscardAll),
            ["show", "time", "zone"] => Some(Self::Show("timezone".into())),
            ["show", "transaction", "isolation", "level"] => Some(Self::Show("transaction_isolation".into())),
            ["show", name] if *name != "tables" => Some(Self::Show((*name).into())),
            ["deallocate", name] | ["deallocate", "prepare", name] => Some(Self::Deallocate(unless_all(name))),
            ["declare", cursor, "no", "scroll", "cursor", "for", query @ ..]
            | ["declare", cursor, "cursor", "for", query @ ..] => {
                tokens.get(words.len() - query.len()).map(|first| Self::Declare {
                    cursor: (*cursor).into(),
                    query: statement[first.offset..].into(),
                })
            }
            ["fetch", "forward", rest @ ..] | ["fetch", rest @ ..] => parse_fetch(rest),
            ["close", name] => Some(Self::Close(unless_all(name))),
            _ => None,
        };
        command.unwrap_or_else(|| Self::Query(statement.into()))
    }
}

fn parse_set(words: &[&str]) -> Option<SessionCommand> {
    let (name, value) = match words {
        ["transaction" | "characteristics", ..] => return Some(SessionCommand::Ignored("SET")),
        ["time", "zone", value @ ..] => ("timezone", value),
        ["names", value @ ..] => ("client_encoding", value),
        [name, "=" | "to", value @ ..] => (*name, value),
        _ => return None,
    };
    Some(SessionCommand::Set {
        name: name.to_lowercase(),
        value: (value != ["default"]).then(|| value.concat()),
    })
}

fn parse_fetch(words: &[&str]) -> Option<SessionCommand> {
    let ([count @ .., "from" | "in", cursor] | [count @ .., cursor]) = words else {
        return None;
    };
    let rows_max = match count {
        [] | ["next"] => 1,
        ["all"] => u64::MAX,
        [count] => count.parse().ok()?,
        _ => return None,
    };
    Some(SessionCommand::Fetch {
        cursor: (*cursor).into(),
        rows_max,
    })
}
