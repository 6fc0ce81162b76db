//! Tests a payload decoder against stored messages.

use actors::payload::{DecoderSet, PayloadDecoder};
use node_api::decoders::{DecoderExample, DecoderTestView};
use node_backend::{TenantCallError, TenantClient};
use node_live::telemetry::decoded_view;

use crate::sample::{self, TelemetrySample};

const DECODED_EXAMPLES_MAX: u64 = 5;
const FAILED_EXAMPLES_MAX: usize = 20;

/// Decodes the messages that `tested` selects, or without it all messages that have a decoded view.
pub async fn run(
    client: TenantClient<'_>,
    decoders: &DecoderSet,
    tested: Option<&PayloadDecoder>,
    sample: TelemetrySample,
) -> Result<DecoderTestView, TenantCallError> {
    let mut decoded = 0;
    let mut failed = 0;
    let mut overridden = 0;
    let mut examples = Vec::new();
    let mut failures = Vec::<DecoderExample>::new();
    let scan = sample::scan(client, sample, |device, row| {
        let message = &row.telemetry;
        let format = decoders.format_of(device, message);
        let is_tested = match tested {
            Some(decoder) => decoder.selects(device, message),
            None => format.has_decoded_view(message),
        };
        if !is_tested {
            return;
        }
        let chosen = || decoders.decoder_of(device, message).map(|decoder| &decoder.name);
        if tested.is_some_and(|tested| chosen() != Some(&tested.name)) {
            overridden += 1;
            return;
        }
        let example = DecoderExample {
            device: device.to_owned(),
            seq: row.seq,
            result: decoded_view(format, message, row.enqueued_at),
        };
        if example.result.decode_error.is_some() {
            failed += 1;
            let is_new = failures
                .iter()
                .all(|known| known.result.decode_error != example.result.decode_error);
            failures.extend((is_new && failures.len() < FAILED_EXAMPLES_MAX).then_some(example));
        } else {
            decoded += 1;
            examples.extend((decoded <= DECODED_EXAMPLES_MAX).then_some(example));
        }
    });
    let coverage = scan.await?;
    examples.append(&mut failures);
    Ok(DecoderTestView {
        coverage,
        decoded,
        failed,
        overridden,
        examples,
    })
}
