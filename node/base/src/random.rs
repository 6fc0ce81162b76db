//! Random bytes of the system, for keys, tokens and secrets: the only place where they come from.

use actors::device::RandomUnavailableError;
use rand::rngs::OsRng;
use rand::TryRngCore as _;

/// # Errors
/// The system has none to give; nothing secret can be made then.
pub fn fill(buffer: &mut [u8]) -> Result<(), RandomUnavailableError> {
    OsRng.try_fill_bytes(buffer).map_err(|error| {
        tracing::error!(%error, "the system gives no random bytes");
        RandomUnavailableError
    })
}

/// # Errors
/// As [`fill`].
pub fn bytes(count: usize) -> Result<Vec<u8>, RandomUnavailableError> {
    let mut buffer = vec![0; count];
    fill(&mut buffer)?;
    Ok(buffer)
}

/// As hexadecimal digits, two for each byte.
///
/// # Errors
/// As [`fill`].
pub fn hex(count: usize) -> Result<String, RandomUnavailableError> {
    bytes(count).map(|bytes| cluster::catalog::token::hex(&bytes))
}
