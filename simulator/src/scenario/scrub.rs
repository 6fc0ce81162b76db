//! Finds credentials in free text, such as URLs, command lines and request bodies, and replaces them.

use serde_json::Value;

/// The placeholder for a secret.
pub const REDACTED: &str = "<redacted>";

const SECRET_WORDS: [&str; 9] = [
    "password",
    "passwd",
    "passphrase",
    "secret",
    "token",
    "credential",
    "authorization",
    "cookie",
    "signature",
];
const SECRET_ENDINGS: [&str; 7] = ["sig", "pw", "pwd", "pass", "auth", "jwt", "sas"];
/// Names with these endings refer to a secret without containing it.
const REFERENCE_ENDINGS: [&str; 6] = ["file", "env", "path", "dir", "lifetime", "stdin"];
const AUTHENTICATION_SCHEMES: [&str; 4] = ["Bearer ", "bearer ", "Basic ", "Token "];

/// Returns the text without the user information of URLs, and without values whose name indicates a secret.
/// References to environment variables are kept.
pub fn scrub(text: &str) -> String {
    let (mut public, mut rest) = (String::new(), text);
    while let Some(first) = rest.chars().next() {
        let is_in_word = |c: char| c.is_alphanumeric() || "-_.".contains(c);
        let length = rest.find(|c| !is_in_word(c)).unwrap_or(rest.len());
        let (word, after) = rest.split_at(length.max(first.len_utf8()));
        public.push_str(word);
        rest = after;
        if let Some((start, end)) = secret_after(word, after) {
            public.push_str(&after[..start]);
            public.push_str(REDACTED);
            rest = &after[end..];
        }
    }
    public
}

/// Returns the scheme and the host of a URL. Its other parts can be secrets without a name, like the path of a webhook.
pub fn url_origin(text: &str) -> String {
    let Some((scheme, rest)) = text.split_once("://") else {
        return REDACTED.to_owned();
    };
    let host = rest.split(['/', '?', '#', ' ']).next().unwrap_or_default();
    if rest.contains('@') {
        format!("{}://{REDACTED}", scrub(scheme))
    } else if rest.trim_end_matches('/') == host {
        scrub(text)
    } else {
        format!("{}://{host}/{REDACTED}", scrub(scheme))
    }
}

/// Applies [`scrub`] to every string. Also replaces the values of keys, and the arguments after options, whose name
/// indicates a secret.
pub fn scrub_value(value: &mut Value) {
    match value {
        Value::String(text) => *text = scrub(text),
        Value::Array(items) => {
            for at in (0..items.len()).rev() {
                let option = at.checked_sub(1).and_then(|before| items[before].as_str());
                match option.zip(items[at].as_str()) {
                    Some((option, argument)) if is_secret_argument(option, argument) => items[at] = REDACTED.into(),
                    _ => scrub_value(&mut items[at]),
                }
            }
        }
        Value::Object(table) => {
            for (key, value) in table {
                if value.is_string() && key != "key" && is_secret_name(key) {
                    *value = REDACTED.into();
                } else {
                    scrub_value(value);
                }
            }
        }
        _ => {}
    }
}

pub(super) fn is_secret_name(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    let last = name.rsplit(['-', '_', '.']).next().unwrap_or_default();
    let is_secret =
        SECRET_WORDS.iter().any(|word| name.contains(word)) || SECRET_ENDINGS.contains(&last) || last.ends_with("key");
    is_secret && !REFERENCE_ENDINGS.contains(&last)
}

fn is_secret_argument(option: &str, argument: &str) -> bool {
    match option {
        _ if argument.starts_with('-') => false,
        "-P" => true,
        "-u" | "--user" => argument.contains(':'),
        _ => option.starts_with('-') && !option.contains(['=', ' ']) && is_secret_name(option),
    }
}

/// The byte range of the secret in `after` that `word` introduces.
fn secret_after(word: &str, after: &str) -> Option<(usize, usize)> {
    if let Some(url) = after.strip_prefix("://") {
        let address = url.split(|c: char| c.is_whitespace() || "/\"'".contains(c)).next()?;
        return address.rfind('@').map(|end| (3, 3 + end));
    }
    let assigned = after.trim_start_matches(['"', '\'', '\\']).trim_start();
    let assigned = assigned.strip_prefix(['=', ':']).filter(|_| is_secret_name(word));
    let is_scheme = word.eq_ignore_ascii_case("bearer");
    let has_argument = (is_scheme || word.starts_with('-')) && after.starts_with(' ');
    let value = assigned.or(has_argument.then_some(after))?;
    let value = value.trim_start().trim_start_matches('\\');
    let quote = value.chars().next().filter(|c| "\"'".contains(*c));
    let value = &value[usize::from(quote.is_some())..];
    let without_scheme = AUTHENTICATION_SCHEMES
        .iter()
        .find_map(|scheme| value.strip_prefix(scheme));
    let value = without_scheme.unwrap_or(value);
    let is_end = |c: char| quote.map_or(c.is_whitespace() || "\"'&;".contains(c), |quote| c == quote);
    let secret = value.split(is_end).next()?.trim_end_matches('\\');
    let is_secret = assigned.is_some() || is_scheme || is_secret_argument(word, secret);
    let start = after.len() - value.len();
    (is_secret && !secret.is_empty() && !secret.starts_with('$')).then_some((start, start + secret.len()))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `§` is a placeholder for the secret.
    #[test]
    fn secrets_are_replaced_and_nothing_else() {
        for text in [
            "psql postgres://§@db:5432/app -c 'select 1'",
            "https://h/p?api_key=§&page=2&sig=§",
            "curl -H 'Authorization: Bearer §' -H \"X-Api-Key: §\" -u § https://h/a@b",
            "PGPASSWORD=§ tool --token § --client-secret='§' -P § größe",
            r#"{"user": "a", "password": "§"}"#,
            r#"curl -d "{\"token\":\"§\"}""#,
            "curl -H \"Authorization: Bearer $TOKEN\" --token-file t --no-auth -v; journalctl -u holdfast",
        ] {
            assert_eq!(scrub(&text.replace('§', "u:pw")), text.replace('§', REDACTED));
        }
        let document = |secret: &str| {
            serde_json::json!({
                "run": ["tool", "--password", secret, "--token-file", "t"],
                "env": { "HOLDFAST_SECURITY_OPERATOR_TOKEN": secret, "token_env": "T" },
            })
        };
        let mut value = document("a b");
        scrub_value(&mut value);
        assert_eq!(value, document(REDACTED));
    }
}
