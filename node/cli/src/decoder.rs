//! `holdfast decoder …`: manages the decoders of payloads that are not JSON.

use std::io::Read;
use std::path::{Path, PathBuf};

use base64::prelude::{Engine, BASE64_STANDARD};
use clap::{Args, Subcommand};
use node_api::decoders::{DecoderBody, DecoderExample, DecoderTestView, DecoderView};
use serde_json::json;

use crate::device::{client, ClusterTarget};
use crate::failure::{CliError, Exit};
use crate::output::{self, OutputMode};
use crate::sample::{warn_if_incomplete, SampleArgs};
use crate::value_parsers;

/// In base64, this fits into a definition.
const DESCRIPTOR_BYTES_MAX: u64 = 180 << 10;
const EXAMPLE_CHARS_MAX: usize = 300;

#[derive(Args, Clone, Debug)]
pub struct DecoderNameArgs {
    /// Decoder name
    #[arg(value_name = "NAME", value_parser = value_parsers::trimmed)]
    name: String,
    #[command(flatten)]
    target: ClusterTarget,
}

#[derive(Subcommand, Clone, Debug)]
pub enum DecoderCommand {
    /// Create or replace a decoder
    #[command(
        after_help = "Example:\n  holdfast decoder put meters --where \"stream = 'meter'\" --format protobuf --descriptor meter.pb \
        --message acme.Reading"
    )]
    Put {
        #[command(flatten)]
        one: DecoderNameArgs,
        /// Payload format: cbor, senml, protobuf, text, influx or json
        #[arg(long, value_name = "FORMAT")]
        format: String,
        /// Condition on device, stream, content_type and properties [default: all messages]
        #[arg(long = "where", value_name = "CONDITION")]
        condition: Option<String>,
        /// Protobuf descriptor set, from `protoc --include_imports --descriptor_set_out=FILE`
        #[arg(long, value_name = "FILE", value_parser = value_parsers::path())]
        descriptor: Option<PathBuf>,
        /// Protobuf message type [default: the only type in the descriptor set]
        #[arg(long, value_name = "TYPE")]
        message: Option<String>,
    },
    /// List decoders
    #[command(after_help = "Example:\n  holdfast decoder list")]
    List(ClusterTarget),
    /// Show a decoder
    #[command(after_help = "Example:\n  holdfast decoder show meters")]
    Show(DecoderNameArgs),
    /// Decode stored messages, and show why any fail
    #[command(after_help = "Example:\n  holdfast decoder test meters --from -1h")]
    Test {
        /// Decoder name [default: all decoders and content types]
        #[arg(value_name = "NAME", value_parser = value_parsers::trimmed)]
        name: Option<String>,
        #[command(flatten)]
        sample: SampleArgs,
        #[command(flatten)]
        target: ClusterTarget,
    },
    /// Delete a decoder
    #[command(after_help = "Example:\n  holdfast decoder delete meters")]
    Delete(DecoderNameArgs),
}

pub async fn run(command: DecoderCommand, output: OutputMode) -> Result<(), CliError> {
    match command {
        DecoderCommand::Put {
            one: DecoderNameArgs { name, target },
            format,
            condition,
            descriptor,
            message,
        } => {
            let descriptor = descriptor.as_deref().map(read_descriptor).transpose()?;
            let response = client(&target)?
                .put_decoder(
                    &name,
                    &DecoderBody {
                        format,
                        condition,
                        descriptor,
                        message,
                    },
                )
                .await?;
            output.print(&response.raw, || {
                output::advice(&format!(
                    "decoder {name} is saved; `holdfast decoder test {name}` applies it to stored messages"
                ));
                output::advice(
                    "archived messages are decoded again in the background, and SQL gives a notice until that is \
                     done; `holdfast archive status` shows the progress",
                );
            });
        }
        DecoderCommand::List(target) => {
            let response = client(&target)?.list_decoders().await?;
            output.print(&response.raw, || print_decoders(response.body.items));
        }
        DecoderCommand::Show(one) => {
            let response = client(&one.target)?.decoder(&one.name).await?;
            output.print(&response.raw, || print_decoders(vec![response.body]));
        }
        DecoderCommand::Test { name, sample, target } => {
            let response = client(&target)?.test_decoder(name.as_deref(), sample.into()).await?;
            output.print(&response.raw, || print_test(&response.body));
            warn_if_incomplete(&response.body.coverage);
        }
        DecoderCommand::Delete(one) => {
            client(&one.target)?.delete_decoder(&one.name).await?;
            output.print(&json!({ "deleted": one.name }), || {
                output::line(&format!("decoder {} is deleted", one.name));
                output::advice("archived messages keep their values, unless another decoder can decode them");
            });
        }
    }
    Ok(())
}

/// Returns the content in base64.
fn read_descriptor(file: &Path) -> Result<String, CliError> {
    let failed = || CliError::new(Exit::BadInput, format!("failed to read {}", file.display()));
    let mut bytes = Vec::new();
    let read = std::fs::File::open(file).and_then(|file| file.take(DESCRIPTOR_BYTES_MAX + 1).read_to_end(&mut bytes));
    match read.map_err(|error| failed().because(error.to_string()))? as u64 {
        0..=DESCRIPTOR_BYTES_MAX => Ok(BASE64_STANDARD.encode(bytes)),
        _ => Err(failed()
            .because(format!(
                "a descriptor set has at most {} KiB",
                DESCRIPTOR_BYTES_MAX >> 10
            ))
            .advise("compile only the file with the message type, without source info")),
    }
}

fn print_decoders(decoders: Vec<DecoderView>) {
    let row = |DecoderView {
                   name,
                   decoder,
                   updated_at,
                   by,
               }| {
        vec![
            name,
            decoder.format,
            decoder.message.unwrap_or_default(),
            decoder.condition.unwrap_or_default(),
            updated_at,
            by,
        ]
    };
    output::table(
        &["NAME", "FORMAT", "MESSAGE", "WHERE", "CHANGED", "BY"],
        decoders.into_iter().map(row).collect(),
    );
}

fn print_test(
    DecoderTestView {
        coverage,
        decoded,
        failed,
        overridden,
        examples,
    }: &DecoderTestView,
) {
    let row = |DecoderExample { device, seq, result }: &DecoderExample| {
        let mut text = match (&result.decode_error, &result.readings[..]) {
            (Some(error), _) => format!("failed: {error}"),
            (None, []) => json!(result.decoded).to_string(),
            (None, readings) => json!(readings).to_string(),
        };
        if let Some((end, _)) = text.char_indices().nth(EXAMPLE_CHARS_MAX) {
            text.replace_range(end.., "…");
        }
        vec![device.clone(), seq.to_string(), result.format.clone(), text]
    };
    if !examples.is_empty() {
        output::wrapped_table(
            &["DEVICE", "SEQ", "FORMAT", "RESULT"],
            examples.iter().map(row).collect(),
        );
    }
    output::line(&format!(
        "{decoded} decoded and {failed} failed, of {} stored messages from {} devices",
        coverage.messages, coverage.devices
    ));
    if *overridden > 0 {
        output::line(&format!(
            "{overridden} messages satisfy the condition, but their content type or another decoder takes precedence"
        ));
    }
}
