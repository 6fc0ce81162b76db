//! Module signatures: Ed25519 over the text `sha256:HEX`, in Base64. Keys are PEM files as OpenSSL writes them.

use std::io::{self, Read as _};
use std::path::Path;

use actors::id::ImageId;
use base64::engine::general_purpose::STANDARD;
use base64::Engine as _;
use ring::signature::{Ed25519KeyPair, UnparsedPublicKey, ED25519};
use sha2::{Digest, Sha256};

/// What precedes the key in a SubjectPublicKeyInfo for Ed25519 (RFC 8410).
const PUBLIC_KEY_PREFIX: [u8; 12] = [0x30, 0x2a, 0x30, 5, 6, 3, 0x2b, 0x65, 0x70, 3, 0x21, 0];

pub fn digest(file: &Path) -> io::Result<ImageId> {
    let mut hasher = Sha256::new();
    io::copy(&mut std::fs::File::open(file)?, &mut hasher)?;
    Ok(ImageId(hasher.finalize().into()))
}

pub fn sign(artifact: ImageId, key_file: &Path) -> Result<String, String> {
    let key = blocks(key_file)?
        .iter()
        .find_map(|block| Ed25519KeyPair::from_pkcs8_maybe_unchecked(block.contents()).ok());
    let key = key.ok_or_else(|| format!("{} contains no unencrypted Ed25519 private key", key_file.display()))?;
    Ok(STANDARD.encode(key.sign(signed_text(artifact).as_bytes())))
}

pub fn check_format(file: &Path) -> Result<(), String> {
    let mut head = Vec::new();
    let read = std::fs::File::open(file).and_then(|file| file.take(256).read_to_end(&mut head));
    read.map_err(|error| error.to_string())?;
    match head.split(|byte| *byte == b'\n').next().unwrap_or_default() {
        [b'#', b'!', .., b'\r'] => Err("it has Windows line endings; save it with LF".to_owned()),
        [b'#', b'!', ..] | [0x7f, b'E', b'L', b'F', ..] => Ok(()),
        _ => Err("it must be a Linux binary, or a script that starts with #! and has no byte order mark".to_owned()),
    }
}

pub(crate) fn verify(artifact: ImageId, signature: &str, keys_file: &Path) -> Result<(), String> {
    let blocks = blocks(keys_file)
        .map_err(|reason| format!("the signature cannot be verified: edge.module_keys_file: {reason}"))?;
    let keys: Vec<_> = blocks
        .iter()
        .filter_map(|block| block.contents().strip_prefix(&PUBLIC_KEY_PREFIX))
        .collect();
    let signature = STANDARD
        .decode(signature.split_whitespace().collect::<String>())
        .ok()
        .filter(|bytes| bytes.len() == 64)
        .ok_or("the signature must be 64 bytes in Base64, as `holdfast edge sign` prints it")?;
    if keys.iter().any(|key| {
        UnparsedPublicKey::new(&ED25519, key)
            .verify(signed_text(artifact).as_bytes(), &signature)
            .is_ok()
    }) {
        Ok(())
    } else {
        Err(format!(
            "the signature matches none of the {} Ed25519 public keys in {}",
            keys.len(),
            keys_file.display()
        ))
    }
}

fn signed_text(artifact: ImageId) -> String {
    format!("sha256:{}", artifact.digits())
}

fn blocks(file: &Path) -> Result<Vec<pem::Pem>, String> {
    let text = node_config::read_text(file).map_err(|error| error.to_string())?;
    pem::parse_many(text).map_err(|_| format!("{} is not a valid PEM file", file.display()))
}
