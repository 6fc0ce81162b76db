//! Encrypts the frames with rows and log entries. Headers and footers stay readable, so that listing and retention
//! need no key.
//!
//! ```text
//! stored bytes of a version 2 frame:   AES-256-GCM ciphertext | tag 16 | root key id 8 | salt 24
//! ```
//!
//! Each frame has its own key, derived from the root key and the random salt, so the nonce is constant.

use std::sync::Arc;

use actors::device::{KeyWrapper as _, RootId};
use node_auth::keys::Keyring;
use ring::aead::{Aad, Nonce, MAX_TAG_LEN, NONCE_LEN};

use super::BackupFormatError;

const SALT_BYTES: usize = 24;
pub const OVERHEAD: usize = MAX_TAG_LEN + size_of::<RootId>() + SALT_BYTES;
const PURPOSE: &str = "holdfast: backup frames, version 2";

pub type FrameKeys<'a> = Option<&'a Arc<Keyring>>;

/// Encrypts `body` in place, and returns the bytes that follow it.
pub fn encrypt(keys: &Keyring, header: &[u8], body: &mut [u8]) -> Result<Vec<u8>, BackupFormatError> {
    let salt = node_base::random::bytes(SALT_BYTES).map_err(|error| BackupFormatError::Invalid(error.to_string()))?;
    let root = keys.root();
    let key = keys
        .derive(root, &salt, PURPOSE)
        .ok_or(BackupFormatError::KeyMissing(root))?;
    let tag = key.seal_in_place_separate_tag(Nonce::assume_unique_for_key([0; NONCE_LEN]), Aad::from(header), body);
    Ok([tag.expect("a frame is shorter than 64 GiB").as_ref(), &root.0, &salt].concat())
}

pub fn decrypt(keys: FrameKeys<'_>, header: &[u8], stored: &[u8]) -> Result<Vec<u8>, BackupFormatError> {
    let invalid = || BackupFormatError::new("the authentication tag does not match");
    let (rest, salt) = stored.split_last_chunk::<SALT_BYTES>().ok_or_else(invalid)?;
    let (ciphertext, root) = rest.split_last_chunk().ok_or_else(invalid)?;
    let root = RootId(*root);
    let key = keys
        .and_then(|keys| keys.derive(root, salt, PURPOSE))
        .ok_or(BackupFormatError::KeyMissing(root))?;
    let mut body = ciphertext.to_vec();
    let opened = key.open_in_place(
        Nonce::assume_unique_for_key([0; NONCE_LEN]),
        Aad::from(header),
        &mut body,
    );
    let len = opened.map_err(|_| invalid())?.len();
    body.truncate(len);
    Ok(body)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn fuzzed_frames_never_decrypt(body in prop::collection::vec(any::<u8>(), 0..64), at in any::<usize>(), flip in 1..=255u8) {
            let keys = Arc::new(Keyring::parse("AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8=").unwrap());
            let mut stored = body.clone();
            let trailer = encrypt(&keys, b"header", &mut stored).unwrap();
            stored.extend(trailer);
            prop_assert_eq!(decrypt(Some(&keys), b"header", &stored).unwrap(), body);
            prop_assert!(matches!(decrypt(None, b"header", &stored), Err(BackupFormatError::KeyMissing(_))));
            prop_assert!(decrypt(Some(&keys), b"other", &stored).is_err());
            let at = at % stored.len();
            prop_assert!(decrypt(Some(&keys), b"header", &stored[..at]).is_err());
            stored[at] ^= flip;
            prop_assert!(decrypt(Some(&keys), b"header", &stored).is_err());
        }
    }
}
