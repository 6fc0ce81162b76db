//! SHA-256 and HMAC for S3 request signing, implemented with `ring`, which TLS also uses.

use object_store::client::{CryptoProvider, DigestAlgorithm, DigestContext, HmacContext, Signer, SigningAlgorithm};
use object_store::{Error, Result};
use ring::{digest, hmac};

#[derive(Debug)]
pub struct RingCryptoProvider;

impl CryptoProvider for RingCryptoProvider {
    fn digest(&self, algorithm: DigestAlgorithm) -> Result<Box<dyn DigestContext>> {
        match algorithm {
            DigestAlgorithm::Sha256 => Ok(Box::new(RingDigestContext {
                context: digest::Context::new(&digest::SHA256),
                finished: None,
            })),
            _ => Err(unsupported()),
        }
    }

    fn hmac(&self, algorithm: DigestAlgorithm, secret: &[u8]) -> Result<Box<dyn HmacContext>> {
        match algorithm {
            DigestAlgorithm::Sha256 => Ok(Box::new(RingHmacContext {
                context: hmac::Context::with_key(&hmac::Key::new(hmac::HMAC_SHA256, secret)),
                finished: None,
            })),
            _ => Err(unsupported()),
        }
    }

    fn sign(&self, _: SigningAlgorithm, _: &[u8]) -> Result<Box<dyn Signer>> {
        Err(unsupported())
    }
}

fn unsupported() -> Error {
    Error::NotSupported {
        source: "S3 signs with HMAC-SHA-256 only".into(),
    }
}

struct RingDigestContext {
    context: digest::Context,
    finished: Option<digest::Digest>,
}

impl DigestContext for RingDigestContext {
    fn update(&mut self, data: &[u8]) {
        self.context.update(data);
    }

    fn finish(&mut self) -> Result<&[u8]> {
        let context = self.context.clone();
        let digest: &digest::Digest = self.finished.insert(context.finish());
        Ok(digest.as_ref())
    }
}

struct RingHmacContext {
    context: hmac::Context,
    finished: Option<hmac::Tag>,
}

impl HmacContext for RingHmacContext {
    fn update(&mut self, data: &[u8]) {
        self.context.update(data);
    }

    fn finish(&mut self) -> Result<&[u8]> {
        let context = self.context.clone();
        let tag: &hmac::Tag = self.finished.insert(context.sign());
        Ok(tag.as_ref())
    }
}
