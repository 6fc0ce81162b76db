//! Why a depot did not do what it was asked, in words that name the cause.

use std::error::Error as _;
use std::io;

use object_store::client::{HttpError, HttpErrorKind};
use object_store::Error;

/// Bytes of a store's own words that are repeated.
const SAID_BYTES_MAX: usize = 200;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DepotError {
    /// What was configured cannot work.
    #[error("{0}")]
    Settings(String),
    /// Try again later.
    #[error("the depot cannot be reached: {0}")]
    Unreachable(String),
    #[error("the depot's bucket does not exist")]
    NoBucket,
    #[error("the depot refuses the credentials: {0}")]
    Credentials(String),
    #[error("the depot does not permit this: {0}")]
    Permission(String),
    #[error("the depot is full: {0}")]
    Full(String),
    #[error("{0} is not in the depot")]
    Missing(String),
    /// It was written anew while it was read.
    #[error("{0} has changed meanwhile")]
    Changed(String),
    /// Bytes that were never written like this.
    #[error("{object} is damaged at byte {offset}: {what}")]
    Damaged { object: String, offset: u64, what: String },
    #[error("the depot failed: {0}")]
    Failed(String),
}

impl DepotError {
    /// What `object`'s store said, without its URLs and headers.
    pub(crate) fn of(object: &str, error: Error) -> Self {
        let told = told(&error);
        if let Some(kind) = at_the_disk(&error) {
            return of_disk(object, kind, told);
        }
        let text = error.to_string();
        let code = between(&text, "<Code>", "</Code>").unwrap_or_default();
        match code {
            "InvalidAccessKeyId" | "SignatureDoesNotMatch" | "InvalidToken" | "ExpiredToken" | "InvalidSecurity" => {
                return Self::Credentials(told)
            }
            "RequestTimeTooSkewed" => return Self::Credentials(format!("{told} This machine's clock is wrong.")),
            "NoSuchBucket" => return Self::NoBucket,
            _ if code.contains("Quota") || code.contains("StorageFull") || code.contains("InsufficientStorage") => {
                return Self::Full(told)
            }
            _ => {}
        }
        match error {
            Error::NotFound { .. } => Self::Missing(object.to_owned()),
            Error::Precondition { .. } | Error::NotModified { .. } => Self::Changed(object.to_owned()),
            Error::PermissionDenied { .. } => Self::Permission(told),
            Error::Unauthenticated { .. } => Self::Credentials(told),
            _ if text.contains("507 ") => Self::Full(told),
            _ if is_unreachable(&error) || text.contains("503 ") || text.contains("SlowDown") => {
                Self::Unreachable(told)
            }
            _ => Self::Failed(told),
        }
    }

    /// The object that is damaged or missing; `None` for errors of the store as a whole.
    pub fn lost_object(&self) -> Option<&str> {
        match self {
            Self::Damaged { object, .. } | Self::Missing(object) => Some(object),
            _ => None,
        }
    }

    pub(crate) fn damaged(object: &str, offset: u64, what: impl ToString) -> Self {
        Self::Damaged {
            object: object.to_owned(),
            offset,
            what: what.to_string(),
        }
    }
}

impl From<DepotError> for io::Error {
    fn from(error: DepotError) -> Self {
        let kind = match &error {
            DepotError::Missing(_) | DepotError::NoBucket => io::ErrorKind::NotFound,
            DepotError::Damaged { .. } => io::ErrorKind::InvalidData,
            DepotError::Permission(_) | DepotError::Credentials(_) => io::ErrorKind::PermissionDenied,
            DepotError::Full(_) => io::ErrorKind::StorageFull,
            _ => io::ErrorKind::Other,
        };
        io::Error::new(kind, error)
    }
}

fn of_disk(object: &str, kind: io::ErrorKind, told: String) -> DepotError {
    match kind {
        io::ErrorKind::NotFound => DepotError::Missing(object.to_owned()),
        io::ErrorKind::PermissionDenied => DepotError::Permission(told),
        io::ErrorKind::ReadOnlyFilesystem => {
            DepotError::Permission(format!("{told} (under systemd, add the directory to ReadWritePaths)"))
        }
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => DepotError::Full(told),
        io::ErrorKind::HostUnreachable | io::ErrorKind::TimedOut => DepotError::Unreachable(told),
        _ => DepotError::Failed(told),
    }
}

/// The kind of the disk's error, if this is one.
fn at_the_disk(error: &Error) -> Option<io::ErrorKind> {
    let mut next = error.source();
    while let Some(found) = next {
        if found.is::<HttpError>() {
            return None;
        }
        if let Some(io) = found.downcast_ref::<io::Error>() {
            return Some(io.kind());
        }
        next = found.source();
    }
    None
}

fn is_unreachable(error: &Error) -> bool {
    let mut next = error.source();
    while let Some(found) = next {
        if let Some(http) = found.downcast_ref::<HttpError>() {
            return !matches!(http.kind(), HttpErrorKind::Decode);
        }
        next = found.source();
    }
    false
}

/// The store's own message, or else the innermost cause.
fn told(error: &Error) -> String {
    let text = error.to_string();
    let said = between(&text, "<Message>", "</Message>").map(str::to_owned);
    let said = said.unwrap_or_else(|| {
        let mut found: &dyn std::error::Error = error;
        while let Some(next) = found.source() {
            found = next;
        }
        found.to_string()
    });
    let plain = said.chars().map(|c| if c.is_control() { ' ' } else { c });
    let mut plain: String = plain.collect();
    if let Some((end, _)) = plain.char_indices().find(|(at, _)| *at >= SAID_BYTES_MAX) {
        plain.truncate(end);
    }
    plain
}

fn between<'a>(text: &'a str, from: &str, to: &str) -> Option<&'a str> {
    let (_, rest) = text.split_once(from)?;
    rest.split_once(to).map(|(found, _)| found)
}
