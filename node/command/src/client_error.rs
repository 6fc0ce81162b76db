//! Maps the errors of the API client to exit codes and advice.

use node_api::client::{ClientError, ErrorResponse, TransportFailure};
use reqwest::Method;

use super::failure::{CliError, Exit};

const UNREACHABLE_ADVICE: &str = "check the address given with --url and that the node is running (`systemctl status \
     holdfast`); start a local cluster with `holdfast cluster up`";
const TLS_ADVICE: &str = "pass the trusted root certificates with --ca or HOLDFAST_CA (DIR/ca/ca.pem for a local \
     cluster), and use the HTTPS port and a host name or address that the node's certificate contains";
const NOT_HTTP_ADVICE: &str =
    "use the address of a node's HTTP API: listen.http, or base port + 1 on a local cluster (MQTT is base port + 0)";
/// Endings of a problem's detail that the CLI omits because its own advice says the same.
const REPLACED_ADVICE: &[&str] = &[
    "; check the id, or create the device",
    "; choose another id, or update the existing device",
    "; enable it first",
    "; read the current version and retry",
    "; nothing was committed, try again",
    "; nothing was committed, retry at a lower rate",
    "; nothing was changed, try again",
    "; the call was not sent, retry at a lower rate",
    "; the call was definitely not sent, so it is safe to retry",
    ", so the call was not sent; retry when the device is connected",
    ", so the write may or may not have been committed; read back before retrying, or resend telemetry with the same \
     Idempotency-Key",
];

impl From<ClientError> for CliError {
    fn from(error: ClientError) -> Self {
        match error {
            ClientError::MalformedToken { reason } => Self::new(Exit::BadInput, "the token is malformed")
                .because(format!("it {reason}"))
                .advise(
                    "copy the complete token again, with no other characters; it comes from --token, HOLDFAST_TOKEN \
                     or cluster.json",
                ),
            ClientError::NoTrustedRoots { reason } => {
                Self::new(Exit::BadInput, "no trusted root certificates for HTTPS")
                    .because(reason)
                    .advise("pass the root certificate file with --ca or HOLDFAST_CA")
            }
            ClientError::Setup { reason } => {
                Self::new(Exit::Internal, "failed to create the HTTP client").because(reason)
            }
            ClientError::InvalidRequest { reason } => {
                Self::new(Exit::Internal, "failed to serialize the request").because(reason)
            }
            ClientError::Unreachable { attempts, cause } => Self::new(Exit::Unavailable, "no node is reachable")
                .because(attempts.join("\n"))
                .advise(match cause {
                    TransportFailure::NoResponse => UNREACHABLE_ADVICE,
                    TransportFailure::Tls => TLS_ADVICE,
                    TransportFailure::NotHttp => NOT_HTTP_ADVICE,
                }),
            ClientError::UnknownOutcome { method, path, reason } => unknown_outcome(&method, &path, &reason),
            ClientError::Status(response) => from_response(&response),
            ClientError::NotAStream { .. } => Self::new(Exit::Internal, error.to_string()),
            ClientError::UnexpectedBody { reason } => {
                Self::new(Exit::Internal, "failed to parse the response of the node")
                    .because(reason)
                    .advise("check that the address is that of a Holdfast node, and use the CLI of the node's version")
            }
        }
    }
}

fn from_response(response: &ErrorResponse) -> CliError {
    let (method, path, detail) = (&response.method, response.path.as_str(), response.reason());
    let cause = REPLACED_ADVICE.iter().find_map(|ending| detail.strip_suffix(*ending));
    let reason = cause.unwrap_or(detail.as_str());
    let (exit, advice) = match response.status {
        404 if response.is("not-subscribed") => (Exit::Unavailable, ""),
        404 if response.is("not-connected") => (
            Exit::Unavailable,
            "nothing was sent; retry when the device is connected and subscribed",
        ),
        504 if response.is("not-delivered") => (Exit::Unavailable, "nothing was sent; it is safe to retry"),
        502 => (Exit::BadInput, "fix the response that the device sends"),
        403 if response.is("forbidden") => (
            Exit::BadInput,
            "use a token with this permission; an owner can create one with `holdfast token create --name NAME --role ROLE`",
        ),
        401 | 403 => (
            Exit::BadInput,
            "pass a token of this cluster with --token, HOLDFAST_TOKEN or --dir",
        ),
        404 if response.is("tenant-not-found") => (
            Exit::BadInput,
            "check the name, --tenant and HOLDFAST_TENANT; run `holdfast tenant list` without a tenant selected",
        ),
        404 if response.is("device-not-found") => (
            Exit::BadInput,
            "check the id with `holdfast device list`, or register the device with `holdfast device create ID`",
        ),
        412 if reason.starts_with("the device is already registered") => (
            Exit::BadInput,
            "choose another id, or change the existing device as `holdfast device update --help` describes",
        ),
        409 if response.is("device-disabled") => (Exit::BadInput, "enable it with `holdfast device enable ID`"),
        404 if path.contains("/settings") && response.is("not-found") => (
            Exit::BadInput,
            "`holdfast settings list` shows the keys; a node of an older version has no cluster settings",
        ),
        404 if path.starts_with("/api/v1/tokens") => {
            (Exit::BadInput, "check the id; `holdfast token list` shows the tokens")
        }
        404 if path.starts_with("/api/v1/enrollments") => (
            Exit::BadInput,
            "check the id; `holdfast enrollment list` shows the groups",
        ),
        412 if path.starts_with("/api/v1/enrollments") => (
            Exit::BadInput,
            "a group with this id already exists; see `holdfast enrollment show ID`",
        ),
        404 if path.starts_with("/api/v1/routes") => {
            (Exit::BadInput, "check the route name and, for a dead letter, its id")
        }
        404 if path.starts_with("/api/v1/groups") => {
            (Exit::BadInput, "check the name; `holdfast group list` shows the groups")
        }
        404 if path.starts_with("/api/v1/jobs") && response.is("artifact-not-found") => {
            (Exit::BadInput, "upload the image with `holdfast artifact create FILE`")
        }
        404 if path.starts_with("/api/v1/jobs") => (Exit::BadInput, "check the id; `holdfast job list` shows the jobs"),
        404 if path.starts_with("/api/v1/configurations") => (
            Exit::BadInput,
            "check the id; `holdfast configuration list` shows the configurations",
        ),
        404 if path.starts_with("/api/v1/cluster/") => (
            Exit::BadInput,
            "check the id; `holdfast status` shows the nodes, `holdfast cluster token list` the tokens",
        ),
        404 if response.is("retention-policy-not-found") => (
            Exit::BadInput,
            "check the name; `holdfast retention list` shows the policies",
        ),
        404 | 409
            if path.starts_with("/api/v1/archive")
                || response.is("archive-disabled")
                || response.is("archive-paused") =>
        {
            (Exit::BadInput, "")
        }
        503 if response.is("archive-unavailable") => {
            (Exit::Unavailable, "it is safe to retry; see `holdfast archive status`")
        }
        404 | 409 if response.is("profile-not-found") || response.is("profile-in-use") => (Exit::BadInput, ""),
        404 if response.is("edge-not-found") => (Exit::BadInput, "`holdfast edge list` shows the edges"),
        404 | 409 if response.is("stamp-not-found") || response.is("confirmation-required") => (Exit::BadInput, ""),
        421 => (
            Exit::Unavailable,
            "nothing was changed; select that stamp with --url or --dir",
        ),
        503 if response.is("stamp-unreachable") => (Exit::Unavailable, "`holdfast stamp status` shows the links"),
        404 if response.is("erasure-not-found") => {
            (Exit::BadInput, "check the id; `holdfast erase list` shows the erasures")
        }
        503 if response.is("erasure-unavailable") => (Exit::Unavailable, "it is safe to retry"),
        404 => (
            Exit::BadInput,
            "check the name or id with the resource's `list` command, such as `holdfast device list`",
        ),
        409 if response.is("cluster-conflict") || response.is("removal-deletes-telemetry") => {
            (Exit::BadInput, "nothing was changed; resolve the conflict and retry")
        }
        409 if response.is("rebalance-deletes-telemetry") => (
            Exit::BadInput,
            "raise the limit with `holdfast settings set retention.telemetry_bytes SIZE`",
        ),
        409 if response.is("managed") => (
            Exit::BadInput,
            "`holdfast configuration explain DEVICE` shows which configuration manages each setting",
        ),
        409 if path.starts_with("/api/v1/jobs") => (Exit::BadInput, "`holdfast job show JOB` shows the state of the job"),
        409 | 412 => (
            Exit::BadInput,
            "the resource already exists or its state has changed; read it again before retrying",
        ),
        429 if response.is("quota-exceeded") => (
            Exit::Unavailable,
            "reduce usage, or ask the cluster operator to raise the quota; `holdfast tenant show NAME` shows it",
        ),
        503 if response.is("depot-unavailable") => (Exit::Unavailable, "retry when the backup store is reachable"),
        429 | 503 => (Exit::Unavailable, "nothing was changed; retry shortly"),
        504 => return unknown_outcome(method, path, reason),
        // The detail names the invalid value and what is allowed.
        400..=499 => (Exit::BadInput, ""),
        _ => (Exit::Internal, "check the log of the node"),
    };
    let summary = format!("{method} {path} failed with status {}", response.status);
    let error = CliError::new(exit, summary);
    // An id that needs quoting or decoding keeps its placeholder.
    let id = path
        .strip_prefix("/api/v1/devices/")
        .and_then(|rest| rest.split(['/', '?']).next());
    let id = id.filter(|id| !id.contains('%') && crate::shell::quote(id) == *id);
    let advice = match id.filter(|_| advice.contains("holdfast device ")) {
        Some(id) => advice.replace(" ID`", &format!(" {id}`")),
        None => advice.to_owned(),
    };
    if response.is_token_quoted {
        error
            .because(format!(
                "{reason}\nthe token that was sent starts and ends with a quotation mark"
            ))
            .advise("remove the quotation marks from --token or HOLDFAST_TOKEN")
    } else {
        error.because(reason).advise(advice)
    }
}

fn unknown_outcome(method: &Method, path: &str, reason: &str) -> CliError {
    CliError::new(Exit::Unavailable, format!("the outcome of {method} {path} is unknown"))
        .because(reason)
        .advise("the request may have been applied; check the current state before retrying")
}
