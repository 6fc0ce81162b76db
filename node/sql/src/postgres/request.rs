//! Decodes the messages that clients send.

use std::collections::BTreeMap;

use tokio::io::{AsyncRead, AsyncReadExt as _};
use worker_protocol::sql::{is_binary_format, SqlParameter};

use super::error::{PostgresError, Result, FEATURE_NOT_SUPPORTED, PROTOCOL_VIOLATION};
use super::oid;

pub const MESSAGE_BYTES_MAX: usize = 1 << 20;
/// The limit before authentication, as in PostgreSQL.
pub const STARTUP_BYTES_MAX: usize = 10_000;

/// The process id and the secret of `BackendKeyData`.
pub type CancelKey = [u8; 8];

pub enum StartupRequest {
    Tls,
    Gss,
    Cancel(CancelKey),
    Session {
        minor_version: u16,
        options: BTreeMap<String, String>,
    },
}

pub enum FrontendMessage {
    Password(String),
    Query(String),
    Parse {
        name: String,
        text: String,
        parameter_oids: Vec<u32>,
    },
    Bind {
        portal: String,
        statement: String,
        parameters: Vec<SqlParameter>,
        formats: Vec<i16>,
    },
    DescribeStatement(String),
    DescribePortal(String),
    /// A `rows_max` of 0 means all rows.
    Execute {
        portal: String,
        rows_max: u32,
    },
    CloseStatement(String),
    ClosePortal(String),
    Flush,
    Sync,
    Terminate,
}

impl StartupRequest {
    /// Reads nothing beyond the request, so that no plaintext is carried into a TLS session.
    pub async fn read(from: &mut (impl AsyncRead + Unpin)) -> Result<Self> {
        Self::decode(&read_body(from, STARTUP_BYTES_MAX).await?)
    }

    fn decode(body: &[u8]) -> Result<Self> {
        let mut body = MessageDecoder(body);
        match (body.u16()?, body.u16()?) {
            (1234, 5678) => Ok(Self::Cancel(body.array()?)),
            (1234, 5679) => Ok(Self::Tls),
            (1234, 5680) => Ok(Self::Gss),
            (3, minor_version) => {
                let mut options = BTreeMap::new();
                while body.0 != [0] {
                    options.insert(body.text()?, body.text()?);
                }
                Ok(Self::Session { minor_version, options })
            }
            _ => Err(PostgresError::new(
                FEATURE_NOT_SUPPORTED,
                "only protocol version 3 is supported",
            )),
        }
    }
}

impl FrontendMessage {
    pub async fn read(from: &mut (impl AsyncRead + Unpin), bytes_max: usize) -> Result<Self> {
        let tag = from.read_u8().await?;
        Self::decode(tag, &read_body(from, bytes_max).await?)
    }

    fn decode(tag: u8, body: &[u8]) -> Result<Self> {
        let mut body = MessageDecoder(body);
        Ok(match tag {
            b'p' => Self::Password(body.text()?),
            b'Q' => Self::Query(body.text()?),
            b'P' => Self::Parse {
                name: body.text()?,
                text: body.text()?,
                parameter_oids: body.list(MessageDecoder::u32)?,
            },
            b'B' => Self::Bind {
                portal: body.text()?,
                statement: body.text()?,
                parameters: body.parameters()?,
                formats: body.formats()?,
            },
            b'D' | b'C' => match (tag, &body.array()?) {
                (b'D', b"S") => Self::DescribeStatement(body.text()?),
                (b'D', b"P") => Self::DescribePortal(body.text()?),
                (_, b"S") => Self::CloseStatement(body.text()?),
                (_, b"P") => Self::ClosePortal(body.text()?),
                _ => return Err(malformed()),
            },
            b'E' => Self::Execute {
                portal: body.text()?,
                rows_max: body.u32()?,
            },
            b'H' => Self::Flush,
            b'S' => Self::Sync,
            b'X' => Self::Terminate,
            _ => return Err(malformed()),
        })
    }
}

pub fn malformed() -> PostgresError {
    PostgresError::new(PROTOCOL_VIOLATION, "the message is malformed or unexpected")
}

async fn read_body(from: &mut (impl AsyncRead + Unpin), bytes_max: usize) -> Result<Vec<u8>> {
    let length = (from.read_u32().await? as usize).checked_sub(4).ok_or_else(malformed)?;
    if length > bytes_max {
        return Err(PostgresError::new(
            PROTOCOL_VIOLATION,
            format!("the message has {length} bytes; the limit is {bytes_max}"),
        ));
    }
    let mut body = vec![0; length];
    from.read_exact(&mut body).await?;
    Ok(body)
}

struct MessageDecoder<'a>(&'a [u8]);

impl<'a> MessageDecoder<'a> {
    fn take(&mut self, length: usize) -> Result<&'a [u8]> {
        self.0.split_off(..length).ok_or_else(malformed)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N]> {
        self.take(N)?.try_into().map_err(|_| malformed())
    }

    fn u16(&mut self) -> Result<u16> {
        self.array().map(u16::from_be_bytes)
    }

    fn u32(&mut self) -> Result<u32> {
        self.array().map(u32::from_be_bytes)
    }

    fn text(&mut self) -> Result<String> {
        let length = self.0.iter().position(|byte| *byte == 0).ok_or_else(malformed)?;
        String::from_utf8(self.take(length + 1)?[..length].to_vec())
            .map_err(|_| PostgresError::new(PROTOCOL_VIOLATION, "the text is not valid UTF-8"))
    }

    fn list<T>(&mut self, item: impl Fn(&mut Self) -> Result<T>) -> Result<Vec<T>> {
        (0..self.u16()?).map(|_| item(self)).collect()
    }

    fn formats(&mut self) -> Result<Vec<i16>> {
        self.list(|body| body.array().map(i16::from_be_bytes))
    }

    fn parameters(&mut self) -> Result<Vec<SqlParameter>> {
        let formats = self.formats()?;
        let values = self.list(|body| match body.u32()? {
            u32::MAX => Ok(None),
            length => Ok(Some(body.take(length as usize)?.to_vec())),
        })?;
        let parameter = |(index, value)| SqlParameter {
            type_oid: oid::UNSPECIFIED,
            is_binary: is_binary_format(&formats, index),
            value,
        };
        Ok(values.into_iter().enumerate().map(parameter).collect())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::sample::select;

    use super::*;

    #[test]
    fn truncated_messages_are_rejected() {
        let bind = b"p\0s\0\0\x01\0\x01\0\x02\0\0\0\x01x\xff\xff\xff\xff\0\0";
        let Ok(FrontendMessage::Bind { parameters, .. }) = FrontendMessage::decode(b'B', bind) else {
            panic!("not decoded")
        };
        let values: Vec<_> = parameters
            .into_iter()
            .map(|item| (item.is_binary, item.value))
            .collect();
        assert_eq!(values, [(true, Some(b"x".to_vec())), (true, None)]);
        assert!((0..bind.len()).all(|end| FrontendMessage::decode(b'B', &bind[..end]).is_err()));
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_are_decoded_or_rejected(
            tag in select(&b"pQPBDCEF"[..]),
            body in proptest::collection::vec(select(&b"\0\0\0\x01\x03SP\xff"[..]), 0..40),
        ) {
            let startup = StartupRequest::decode(&[&[0, 3, 0, 0], &body[..]].concat());
            for error in [FrontendMessage::decode(tag, &body).err(), startup.err()].into_iter().flatten() {
                prop_assert_eq!(error.code, PROTOCOL_VIOLATION);
            }
        }
    }
}
