//! Device credential endpoints: symmetric keys, a password, certificate thumbprints or CA-signed certificates.

use actix_web::http::header::{HeaderValue, CACHE_CONTROL, ETAG};
use actix_web::{web, HttpResponse};
use actors::device::{Command, CommandResponse, DeviceCredentials, Precondition, Refusal, SecretKey, Thumbprint};
use actors::device::{DeviceCertificate, IssuedCredentials};
use actors::id::DeviceKey;
use actors::ports::{CallError, CallReply};
use base64::Engine as _;
use cluster::catalog::token;
use node_api::credentials::{CredentialsBody, IssuedCertificateView, RotateBody, RotatedKey};
use node_base::{random, rfc3339};

use super::body::{HttpRequestBody, JSON};
use super::context::{unexpected_reply, HttpRequestContext};
use super::devices::if_match;
use super::enrollments::invalid_field;
use super::etag;
use super::problem::{AccessKind, HttpProblem, ProblemKind};
use super::respond::receipt;

/// Length of a generated key in bytes.
const KEY_BYTES: usize = 32;

#[utoipa::path(get, path = "/api/v1/devices/{id}/credentials", tag = "devices", operation_id = "getCredentials",
    params(("id" = String, Path, description = "Device id")),
    responses((status = 200, description = "The credentials, including keys but no password. ETag is the version of the registration", body = CredentialsBody)))]
pub async fn get(context: HttpRequestContext, id: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    let device = context.device(&id)?;
    let reply = context
        .call(&device, Command::ReadCredentials, AccessKind::Read)
        .await?;
    to_response(&reply)
}

#[utoipa::path(put, path = "/api/v1/devices/{id}/credentials", tag = "devices", operation_id = "putCredentials",
    params(("id" = String, Path, description = "Device id"),
        ("If-Match" = Option<String>, Header, description = "The etag the registration must have, or *")),
    request_body(content = CredentialsBody),
    responses((status = 200, description = "The credentials are replaced. A session authenticated by a removed credential is closed", body = CredentialsBody)))]
pub async fn put(
    context: HttpRequestContext,
    id: web::Path<String>,
    body: HttpRequestBody,
) -> Result<HttpResponse, HttpProblem> {
    let device = context.device(&id)?;
    let body: CredentialsBody = body.object(&[JSON])?;
    let credentials = read(&context, &device, body).await?.map(Box::new);
    let condition = if_match(&context)?;
    let command = Command::SetCredentials { credentials, condition };
    to_response(&context.call(&device, command, AccessKind::Write).await?)
}

#[utoipa::path(post, path = "/api/v1/devices/{id}/credentials/rotate", tag = "devices", operation_id = "rotateKey",
    params(("id" = String, Path, description = "Device id")),
    request_body(content = RotateBody),
    responses((status = 200, description = "The key is replaced; the other key is unchanged", body = CredentialsBody),
        (status = 409, description = "The device has no keys")))]
pub async fn rotate(
    context: HttpRequestContext,
    id: web::Path<String>,
    body: HttpRequestBody,
) -> Result<HttpResponse, HttpProblem> {
    /// Attempts in case of concurrent updates to the registration.
    const ATTEMPTS_MAX: usize = 5;
    let device = context.device(&id)?;
    let body: RotateBody = body.object(&[JSON])?;
    for _ in 0..ATTEMPTS_MAX {
        if let Some(reply) = try_rotate(&context, &device, body.which).await? {
            return to_response(&reply);
        }
    }
    Err(HttpProblem::new(
        ProblemKind::Conflict,
        "key rotation failed because of concurrent changes to the device; no key was replaced; retry",
    ))
}

/// Returns `None` if a concurrent update changed the registration.
async fn try_rotate(
    context: &HttpRequestContext,
    device: &DeviceKey,
    which: RotatedKey,
) -> Result<Option<CallReply>, HttpProblem> {
    let reply = context.call(device, Command::ReadCredentials, AccessKind::Read).await?;
    let CommandResponse::Credentials { credentials, etag, .. } = reply.answer else {
        return Err(unexpected_reply(&reply.answer));
    };
    let Some(DeviceCredentials::Keys {
        mut primary,
        mut secondary,
    }) = credentials.map(|credentials| *credentials)
    else {
        return Err(HttpProblem::new(
            ProblemKind::Conflict,
            "the device has no keys to rotate; set its keys first",
        ));
    };
    match which {
        RotatedKey::Primary => primary = new_key()?,
        RotatedKey::Secondary => secondary = new_key()?,
    }
    let command = Command::SetCredentials {
        credentials: Some(Box::new(DeviceCredentials::Keys { primary, secondary })),
        condition: Precondition::Etag(etag),
    };
    let call = context
        .app
        .backend
        .call(device, context.audited(command), context.remaining());
    let call = async {
        match call.await {
            Err(CallError::Refused(Refusal::StaleVersion { .. })) => Ok(None),
            other => other.map(Some),
        }
    };
    context.finish(call, AccessKind::Write).await
}

/// For bulk operations, which write one audit record themselves. Returns `None` if the device was deleted or has no
/// credentials.
pub(super) async fn read_unaudited(
    context: &HttpRequestContext,
    device: &DeviceKey,
) -> Result<Option<DeviceCredentials>, HttpProblem> {
    Ok(read_with_etag(context, device).await?.0)
}

/// Like [`read_unaudited`], with the etag of the registration.
pub(super) async fn read_with_etag(
    context: &HttpRequestContext,
    device: &DeviceKey,
) -> Result<(Option<DeviceCredentials>, u64), HttpProblem> {
    let read = context
        .app
        .backend
        .call(device, Command::ReadCredentials, context.remaining());
    match context.finish(read, AccessKind::Read).await {
        Ok(reply) => match reply.answer {
            CommandResponse::Credentials { credentials, etag, .. } => Ok((credentials.map(|current| *current), etag)),
            other => Err(unexpected_reply(&other)),
        },
        Err(problem) if problem.kind == ProblemKind::DeviceNotFound => Ok((None, 0)),
        Err(problem) => Err(problem),
    }
}

async fn read(
    context: &HttpRequestContext,
    device: &DeviceKey,
    body: CredentialsBody,
) -> Result<Option<DeviceCredentials>, HttpProblem> {
    Ok(Some(match body {
        CredentialsBody::None {} => return Ok(None),
        CredentialsBody::Issued { certificates } => {
            crate::security::require_level(&context.app)?;
            issued(certificates)?.into()
        }
        CredentialsBody::Authority {} => DeviceCredentials::Authority,
        CredentialsBody::Password {
            password,
            password_hash,
        } => {
            crate::passwords::require_level(context).await?;
            let current = read_unaudited(context, device).await?;
            let given = (password.as_ref(), password_hash.as_deref());
            crate::passwords::credentials(context, given, current.as_ref()).await?
        }
        CredentialsBody::Keys {
            primary_key,
            secondary_key,
        } => DeviceCredentials::Keys {
            primary: key(primary_key, "primary_key")?,
            secondary: key(secondary_key, "secondary_key")?,
        },
        CredentialsBody::Thumbprints {
            primary_thumbprint,
            secondary_thumbprint,
        } => DeviceCredentials::Thumbprints {
            primary: thumbprint(primary_thumbprint, "primary_thumbprint")?,
            secondary: thumbprint(secondary_thumbprint, "secondary_thumbprint")?,
        },
    }))
}

pub(super) fn issued(certificates: Vec<IssuedCertificateView>) -> Result<IssuedCredentials, HttpProblem> {
    let parse = |it: IssuedCertificateView| {
        Some(DeviceCertificate {
            sha256: thumbprint(Some(it.thumbprint), "thumbprint").ok()??.0.try_into().ok()?,
            expires_at: rfc3339::parse(&it.expires_at)?,
        })
    };
    let certificates = certificates
        .into_iter()
        .map(parse)
        .collect::<Option<_>>()
        .ok_or_else(|| invalid_field("certificates", "needs SHA-256 thumbprints and RFC 3339 times"))?;
    Ok(IssuedCredentials {
        certificates,
        bootstrap: None,
        // Also a repeated revocation is recorded, because it covers certificates that a restore has lost.
        period: (node_base::clock::now(), 0),
    })
}

/// Decodes a key, or generates one if it is omitted or empty. Some clients send an empty string to request generation.
pub(super) fn key(input: Option<String>, field: &'static str) -> Result<SecretKey, HttpProblem> {
    match input.filter(|text| !text.is_empty()) {
        None => new_key(),
        Some(text) => match base64::engine::general_purpose::STANDARD.decode(&text) {
            Ok(bytes) => Ok(SecretKey(bytes)),
            Err(_) => Err(invalid_field(field, "is not valid base64")),
        },
    }
}

pub(super) fn thumbprint(input: Option<String>, field: &'static str) -> Result<Option<Thumbprint>, HttpProblem> {
    let Some(text) = input.filter(|text| !text.is_empty()) else {
        return Ok(None);
    };
    // Accept the separators that other tools print.
    let digits: Vec<u8> = text.bytes().filter(|byte| !matches!(byte, b':' | b' ')).collect();
    let byte = |pair: &[u8]| {
        let digit = |byte: u8| char::from(byte).to_digit(16);
        u8::try_from(digit(pair[0])? << 4 | digit(pair[1])?).ok()
    };
    let bytes: Option<Vec<u8>> = digits
        .chunks(2)
        .map(|pair| (pair.len() == 2).then(|| byte(pair))?)
        .collect();
    match bytes {
        Some(bytes) => Ok(Some(Thumbprint(bytes))),
        None => Err(invalid_field(field, "is not valid hexadecimal")),
    }
}

pub(super) fn new_key() -> Result<SecretKey, HttpProblem> {
    Ok(SecretKey(random::bytes(KEY_BYTES)?))
}

fn to_response(reply: &CallReply) -> Result<HttpResponse, HttpProblem> {
    let CommandResponse::Credentials { credentials, etag, .. } = &reply.answer else {
        return Err(unexpected_reply(&reply.answer));
    };
    let mut response = HttpResponse::Ok();
    receipt(&mut response, reply.receipt);
    response.insert_header((ETAG, etag::text(*etag)));
    response.insert_header((CACHE_CONTROL, HeaderValue::from_static("no-store")));
    Ok(response.json(to_body(credentials.as_deref())))
}

pub(super) fn to_body(credentials: Option<&DeviceCredentials>) -> CredentialsBody {
    let text = |key: &SecretKey| Some(base64::engine::general_purpose::STANDARD.encode(&key.0));
    let hex = |thumbprint: &Option<Thumbprint>| thumbprint.as_ref().map(|t| token::hex(&t.0));
    match credentials {
        None => CredentialsBody::None {},
        Some(DeviceCredentials::Issued(issued)) => CredentialsBody::Issued {
            certificates: issued
                .certificates
                .iter()
                .map(|it| IssuedCertificateView {
                    thumbprint: token::hex(&it.sha256),
                    expires_at: rfc3339::text(it.expires_at),
                })
                .collect(),
        },
        Some(DeviceCredentials::Authority) => CredentialsBody::Authority {},
        Some(DeviceCredentials::Password(_)) => CredentialsBody::Password {
            password: None,
            password_hash: None,
        },
        Some(DeviceCredentials::Keys { primary, secondary }) => CredentialsBody::Keys {
            primary_key: text(primary),
            secondary_key: text(secondary),
        },
        Some(DeviceCredentials::Thumbprints { primary, secondary }) => CredentialsBody::Thumbprints {
            primary_thumbprint: hex(primary),
            secondary_thumbprint: hex(secondary),
        },
    }
}
