//! The client of the node's listener probe: it signs in as a device and sends one message (`docs/internals/adr/0148`).

use std::io;

use cluster::slo::PROBE_DEVICE;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

use super::client::FRAME_BYTES_MAX;
use super::session::accepted;
use super::wire::performative::described;
use super::wire::{
    AmqpBody, AmqpFrame, AmqpFrameType, AmqpMessage, AmqpReader, AmqpValue, Attach, BeginFrame, FlowFrame, OpenFrame,
    Performative, Transfer, HEADER,
};

const SOURCE: u64 = 0x28;
const TARGET: u64 = 0x29;
const WINDOW: u32 = 16;
/// Link handles.
const REQUESTS: u32 = 0;
const RESPONSES: u32 = 1;
const TELEMETRY: u32 = 2;

struct AmqpProbe<S> {
    stream: S,
    input: Vec<u8>,
    output: Vec<u8>,
}

/// Succeeds once the message is accepted. The caller limits the time.
pub async fn probe<S: AsyncRead + AsyncWrite + Unpin>(mut stream: S) -> io::Result<()> {
    stream.write_all(&HEADER).await?;
    stream.flush().await?;
    stream.read_exact(&mut [0; HEADER.len()]).await?;
    let mut probe = AmqpProbe {
        stream,
        input: Vec::new(),
        output: Vec::new(),
    };
    let result = probe.publish().await;
    probe.put(Performative::Close { error: None }, &[]);
    // The server logs a connection that ends without its response.
    while probe.next().await.is_ok() {}
    result
}

impl<S: AsyncRead + AsyncWrite + Unpin> AmqpProbe<S> {
    async fn publish(&mut self) -> io::Result<()> {
        self.sign_in().await?;
        self.attach(TELEMETRY, &format!("/devices/{PROBE_DEVICE}/messages/events"));
        self.send(TELEMETRY, AmqpMessage::default()).await?;
        loop {
            match self.next().await?.0 {
                Performative::Disposition(it) if it.state == accepted() => return Ok(()),
                Performative::Disposition(_) | Performative::Detach { .. } => {
                    return Err(io::Error::other("the message was not acknowledged"))
                }
                _ => {}
            }
        }
    }

    async fn sign_in(&mut self) -> io::Result<()> {
        let open = OpenFrame {
            container: PROBE_DEVICE.to_owned(),
            hostname: Some("localhost".to_owned()),
            ..OpenFrame::default()
        };
        let begin = BeginFrame {
            incoming_window: WINDOW,
            outgoing_window: WINDOW,
            ..BeginFrame::default()
        };
        let credit = FlowFrame {
            incoming_window: WINDOW,
            outgoing_window: WINDOW,
            handle: Some(RESPONSES),
            credit: Some(1),
            ..FlowFrame::default()
        };
        self.put(Performative::Open(open), &[]);
        self.put(Performative::Begin(begin), &[]);
        self.attach(REQUESTS, "$cbs");
        self.attach(RESPONSES, "$cbs");
        self.put(Performative::Flow(credit), &[]);
        // The gateway recognizes the probe by its address, and ignores the signature.
        let token = format!("SharedAccessSignature sr=devices%2F{PROBE_DEVICE}&sig=AAAA&se=1");
        let request = AmqpMessage {
            application: vec![(AmqpValue::text("operation"), AmqpValue::text("put-token"))],
            body: AmqpBody::Value(AmqpValue::Text(token)),
            ..AmqpMessage::default()
        };
        self.send(REQUESTS, request).await?;
        let response = loop {
            if let (Performative::Transfer(_), bytes) = self.next().await? {
                break AmqpMessage::read(&bytes).map_err(io::Error::other)?;
            }
        };
        match response.application_property("status-code") {
            Some(AmqpValue::Int(200)) => Ok(()),
            _ => {
                let reason = response.application_property("status-description");
                Err(io::Error::other(
                    reason.and_then(AmqpValue::to_text).unwrap_or_default(),
                ))
            }
        }
    }

    fn attach(&mut self, handle: u32, address: &str) {
        let attach = Attach {
            name: handle.to_string(),
            handle,
            receives: handle == RESPONSES,
            sender_settles: 2,
            source: described(SOURCE, vec![AmqpValue::text(address)]),
            target: described(TARGET, vec![AmqpValue::text(address)]),
            delivery_count: (handle != RESPONSES).then_some(0),
            ..Attach::default()
        };
        self.put(Performative::Attach(Box::new(attach)), &[]);
    }

    /// Waits for credit first. Only telemetry gets a disposition.
    async fn send(&mut self, handle: u32, message: AmqpMessage) -> io::Result<()> {
        while !matches!(self.next().await?.0, Performative::Flow(flow) if flow.handle == Some(handle)) {}
        let transfer = Transfer {
            handle,
            delivery: Some(u32::from(handle == TELEMETRY)),
            tag: vec![0],
            settled: handle != TELEMETRY,
            ..Transfer::default()
        };
        self.put(Performative::Transfer(transfer), &message.bytes());
        Ok(())
    }

    fn put(&mut self, performative: Performative, payload: &[u8]) {
        AmqpFrame::put(&mut self.output, AmqpFrameType::Amqp, 0, |out| {
            performative.write(out);
            out.extend_from_slice(payload);
        });
    }

    /// Writes the pending frames, and returns the next performative with its payload.
    async fn next(&mut self) -> io::Result<(Performative, Vec<u8>)> {
        self.stream.write_all(&std::mem::take(&mut self.output)).await?;
        self.stream.flush().await?;
        loop {
            match AmqpFrame::take(&mut self.input, FRAME_BYTES_MAX as usize).map_err(io::Error::other)? {
                Some(frame) if frame.body.is_empty() => {}
                Some(frame) => {
                    let mut reader = AmqpReader::new(&frame.body);
                    let performative = Performative::read(&mut reader).map_err(io::Error::other)?;
                    return Ok((performative, reader.rest().to_vec()));
                }
                None => {
                    if self.stream.read_buf(&mut self.input).await? == 0 {
                        return Err(io::ErrorKind::UnexpectedEof.into());
                    }
                }
            }
        }
    }
}
