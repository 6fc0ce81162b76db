//! Cryptographically secure random bytes from the operating system. The only source of randomness for keys, tokens and
//! secrets.

use actors::device::RandomUnavailableError;
use rand::rngs::OsRng;
use rand::TryRngCore as _;

/// Fills `buffer` with random bytes.
pub fn fill(buffer: &mut [u8]) -> Result<(), RandomUnavailableError> {
    OsRng.try_fill_bytes(buffer).map_err(|error| {
        tracing::error!(%error, "failed to get random bytes from the operating system");
        RandomUnavailableError
    })
}

pub fn bytes(count: usize) -> Result<Vec<u8>, RandomUnavailableError> {
    let mut buffer = vec![0; count];
    fill(&mut buffer)?;
    Ok(buffer)
}

/// Returns `count` random bytes, hex-encoded.
pub fn hex(count: usize) -> Result<String, RandomUnavailableError> {
    bytes(count).map(|bytes| cluster::catalog::token::hex(&bytes))
}
