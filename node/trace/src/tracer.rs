//! The handle through which a protocol records events. It exists only for a device that is being traced, so a caller
//! builds no text otherwise.

use std::fmt::Display;
use std::sync::Arc;
use std::time::{Duration, Instant};

use actors::device::{Command, CommandResponse, Refusal};
use actors::id::{DeviceKey, TenantId};
use actors::ports::{CallError, CallReply, CallResult, ReplyTo};
use cluster::requests::device_trace::DeviceTraceRecord;

use crate::buffers::{self, is_active, TraceBuffer};
use crate::redact;

/// `docs/devices/trace.md` describes each kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TraceEventKind {
    Started,
    Connect,
    Received,
    Sent,
    Request,
    Committed,
    Refused,
    Throttled,
    Failed,
    Disconnected,
    Dropped,
    Unreachable,
    Resumed,
    Ended,
}

impl TraceEventKind {
    pub(crate) fn record(self, detail: &str) -> DeviceTraceRecord {
        DeviceTraceRecord {
            at: node_base::clock::now(),
            kind: format!("{self:?}").to_lowercase(),
            protocol: None,
            client: None,
            detail: redact::printable(detail),
            duration: None,
        }
    }
}

#[derive(Clone)]
pub struct DeviceTracer {
    traces: Vec<Arc<TraceBuffer>>,
    protocol: Option<&'static str>,
    client: Option<String>,
}

impl DeviceTracer {
    #[inline]
    pub fn of(key: &DeviceKey) -> Option<Self> {
        Self::of_claim(Some(key.tenant), key.device.as_str())
    }

    /// For an unverified id. Without a tenant, only the traces of cluster tokens get the events.
    #[inline]
    pub fn of_claim(tenant: Option<TenantId>, id: &str) -> Option<Self> {
        is_active().then(|| Self::find(tenant, id, str::eq))?
    }

    /// Like [`Self::of_claim`], for a registration id, whose case does not matter.
    pub fn of_registration(tenant: Option<TenantId>, id: &str) -> Option<Self> {
        is_active().then(|| Self::find(tenant, id, str::eq_ignore_ascii_case))?
    }

    fn find(tenant: Option<TenantId>, id: &str, is_same: fn(&str, &str) -> bool) -> Option<Self> {
        let traces = buffers::find(tenant, id, is_same);
        (!traces.is_empty()).then_some(Self {
            traces,
            protocol: None,
            client: None,
        })
    }

    #[must_use]
    pub fn over(self, protocol: &'static str, client: impl Display) -> Self {
        Self {
            protocol: Some(protocol),
            client: Some(client.to_string()),
            ..self
        }
    }

    /// Escapes and truncates `detail`. Text that a device supplied must have passed through [`redact`].
    pub fn record(&self, kind: TraceEventKind, detail: &str) {
        self.record_timed(kind, detail, None);
    }

    pub fn record_timed(&self, kind: TraceEventKind, detail: &str, duration: Option<Duration>) {
        let record = DeviceTraceRecord {
            protocol: self.protocol.map(str::to_owned),
            client: self.client.clone(),
            duration,
            ..kind.record(detail)
        };
        self.traces.iter().for_each(|trace| trace.push(record.clone()));
    }

    /// Records a refusal, without the values that its reason quotes.
    pub fn refused(&self, operation: &str, reason: impl Display) {
        self.record(
            TraceEventKind::Refused,
            &format!("{operation}: {}", redact::reason(&reason)),
        );
    }

    /// Call it when the command is submitted.
    pub fn time(self, command: &Command) -> CommandTimer {
        let operation = match command.without_audit() {
            Command::AnnounceSession { .. } => "session",
            command if command.open_session().is_some() => "session",
            Command::RecordTelemetry { .. } | Command::RecordBatch { .. } => "telemetry",
            Command::Subscribe { .. } | Command::Unsubscribe { .. } => "subscriptions",
            Command::ReadTwin | Command::UpdateTwin { .. } => "twin",
            Command::SettleMessages { .. } => "message acknowledgement",
            Command::ExactlyOnce(_) => "QoS 2 packet id",
            Command::Rejections(_) => "record of a rejected message",
            _ => "command",
        };
        CommandTimer {
            tracer: self,
            operation,
            started: Instant::now(),
        }
    }
}

/// Records the outcome of one attempt of a command, with its duration.
pub struct CommandTimer {
    tracer: DeviceTracer,
    operation: &'static str,
    started: Instant,
}

impl CommandTimer {
    pub fn finish(self, result: &CallResult) {
        let (kind, outcome) = match result {
            // The command is repeated after the password has been verified.
            Err(CallError::Refused(Refusal::PasswordRequired(_))) => return,
            Err(CallError::Refused(Refusal::NotProven)) => (
                TraceEventKind::Refused,
                "authentication failed: the credentials are missing, wrong or expired".to_owned(),
            ),
            Err(CallError::Refused(refusal))
            | Ok(CallReply {
                answer: CommandResponse::Refused(refusal),
                ..
            }) => (TraceEventKind::Refused, redact::reason(refusal)),
            Err(error @ CallError::Overloaded { .. }) => (TraceEventKind::Throttled, error.to_string()),
            Err(error) => (TraceEventKind::Failed, error.to_string()),
            Ok(CallReply {
                answer: CommandResponse::Telemetry { seq, repeated: true },
                ..
            }) => (TraceEventKind::Committed, format!("duplicate of seq {seq}")),
            Ok(CallReply {
                receipt: Some(receipt), ..
            }) => (TraceEventKind::Committed, format!("receipt {receipt}")),
            Ok(_) => return,
        };
        let detail = format!("{}: {outcome}", self.operation);
        self.tracer.record_timed(kind, &detail, Some(self.started.elapsed()));
    }

    pub fn finish_before(self, reply: ReplyTo) -> ReplyTo {
        reply.map(move |result| {
            self.finish(&result);
            result
        })
    }
}
