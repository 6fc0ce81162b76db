//! Reads a token or an invitation that a user has copied into a file, in any common encoding.

use std::io::Read as _;
use std::path::Path;

use crate::failure::{CliError, Exit};

const BYTES_MAX: u64 = 64 * 1024;

/// `what` names the secret in errors. The file `-` is standard input.
pub fn read(what: &str, file: &Path) -> Result<String, CliError> {
    let failed = |cause: String| {
        CliError::new(
            Exit::BadInput,
            format!("failed to read the {what} from {}", file.display()),
        )
        .because(cause)
    };
    let mut bytes = Vec::new();
    let read = if file == Path::new("-") {
        std::io::stdin().take(BYTES_MAX).read_to_end(&mut bytes)
    } else {
        std::fs::File::open(file).and_then(|file| file.take(BYTES_MAX).read_to_end(&mut bytes))
    };
    read.map_err(|error| failed(error.to_string()))?;
    actors::wire::text::decode(&bytes).map_err(|error| failed(error.to_string()))
}
