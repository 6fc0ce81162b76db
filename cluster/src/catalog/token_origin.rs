//! The person from whose sign-in an API token descends (`docs/internals/adr/0100`).
//!
//! Every token stores its origin in [`ApiToken::created_by`], so the origin outlives the creating tokens, and is part of
//! every backup and replica of the token:
//!
//! | value | token |
//! | --- | --- |
//! | `oidc:ISSUER:SUBJECT` | a sign-in |
//! | `ID oidc:ISSUER:SUBJECT NAME` | created by the token `ID`, which is a sign-in or descends from one |
//! | `ID -` | created by a token that descends from no sign-in |
//! | `ID` | created below [`actors::level::Level::TOKEN_ORIGINS`], or by a token of unknown origin |
//! | others, such as `config` | not created by an API token |

use std::collections::BTreeSet;

use super::access::{is_id, FIELD_BYTES_MAX};
use super::sign_ins::{stored_subject, subject_of};
use super::{ApiToken, ApiTokenTable};

/// The number of creating tokens that are followed for a token without a stored origin.
const CHAIN_LENGTH_MAX: usize = 64;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TokenPerson<'a> {
    /// Issuer and subject, as in the audit log.
    pub identity: &'a str,
    pub subject: &'a str,
    /// The display name at the time of the sign-in.
    pub name: &'a str,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TokenOrigin<'a> {
    Person(TokenPerson<'a>),
    /// The operator token or the bootstrap token.
    Operator,
    Unknown,
}

impl<'a> TokenOrigin<'a> {
    pub fn person(self) -> Option<TokenPerson<'a>> {
        match self {
            Self::Person(person) => Some(person),
            Self::Operator | Self::Unknown => None,
        }
    }

    /// The `created_by` of a token that the token `creator`, which has this origin, creates.
    pub(crate) fn encode(self, creator: &str) -> String {
        match self {
            Self::Person(person) => format!("{creator} {} {}", person.identity, person.name),
            Self::Operator => format!("{creator} -"),
            Self::Unknown => creator.to_owned(),
        }
    }
}

impl ApiToken {
    /// `created_by` without the origin.
    pub fn creator(&self) -> &str {
        self.created_by.split(' ').next().unwrap_or_default()
    }

    fn stored_origin(&self) -> Option<TokenOrigin<'_>> {
        let (identity, name) = match self.created_by.split_once(' ') {
            Some((_, origin)) => origin.split_once(' ').unwrap_or_default(),
            None if is_id(&self.created_by) => return None,
            None => (&*self.created_by, &*self.name),
        };
        let person = subject_of(identity).map(|subject| TokenPerson {
            identity,
            subject,
            name,
        });
        Some(person.map_or(TokenOrigin::Operator, TokenOrigin::Person))
    }
}

impl ApiTokenTable {
    pub fn origin<'a>(&'a self, token: &'a ApiToken) -> TokenOrigin<'a> {
        let chain = std::iter::successors(Some(token), |token| self.get(token.creator()));
        chain
            .take(CHAIN_LENGTH_MAX)
            .find_map(ApiToken::stored_origin)
            .unwrap_or(TokenOrigin::Unknown)
    }
}

/// The identities of the `people` whom `text` names. A subject takes precedence, because people can choose their names.
pub fn identify(people: &[TokenPerson<'_>], text: &str) -> BTreeSet<String> {
    let matching = |matches: &dyn Fn(&TokenPerson<'_>) -> bool| -> BTreeSet<String> {
        people
            .iter()
            .filter(|it| matches(it))
            .map(|it| it.identity.to_owned())
            .collect()
    };
    let subject = stored_subject(text);
    let by_subject = matching(&|it| it.subject == subject || it.identity == text);
    if !by_subject.is_empty() {
        return by_subject;
    }
    let name = text[..text.floor_char_boundary(FIELD_BYTES_MAX)].to_lowercase();
    matching(&|it| it.name.to_lowercase() == name)
}

#[cfg(test)]
mod tests {
    use actors::level::Level;
    use actors::time::Timestamp;

    use super::*;
    use crate::catalog::{sign_ins, AccessChange, AccessControl, CatalogLimits};

    const ID: &str = "0123456789ab";

    fn token(name: &str, created_by: String) -> ApiToken {
        ApiToken {
            hash: [0; 32],
            name: name.into(),
            tenant: None,
            role: "owner".into(),
            scopes: Vec::new(),
            created: Timestamp(0),
            created_by,
            expires: Timestamp(1),
        }
    }

    #[test]
    fn a_token_without_a_stored_origin_has_that_of_its_creator() {
        let (mut tokens, old) = (ApiTokenTable::default(), token("old", ID.into()));
        assert_eq!(tokens.origin(&old), TokenOrigin::Unknown);
        tokens.insert(ID.into(), token("Ada", sign_ins::creator("issuer", "ada")));
        assert_eq!(tokens.origin(&old).person().unwrap().name, "Ada");
        tokens.insert(ID.into(), token("ci", TokenOrigin::Operator.encode(ID)));
        assert_eq!(tokens.origin(&old), TokenOrigin::Operator);
    }

    proptest::proptest! {
        #[test]
        fn fuzzed_people_outlive_their_sign_in(subject in "[!-~]{50}|.{1,60}", name in "[ -~]{64}|.{1,16}") {
            let (tokens, session) = (ApiTokenTable::default(), token(&name, sign_ins::creator("issuer", &subject)));
            let token = token("ci", tokens.origin(&session).encode(ID));
            assert_eq!(tokens.origin(&token), tokens.origin(&session));
            assert_eq!((token.creator(), token.subject()), (ID, None));
            for text in [&subject, &name, &session.created_by] {
                assert_eq!(identify(&[tokens.origin(&token).person().unwrap()], text).len(), 1);
            }
            let change = AccessChange::AddToken { id: ID.into(), token };
            assert!(AccessControl::default().apply(change, CatalogLimits::at(Level::TOKEN_ORIGINS)));
        }
    }
}
