//! The client side of SASL/SCRAM (RFC 5802, RFC 7677), without channel binding. Does no I/O.
//!
//! Like Kafka's own client, it does not normalize the password.

use std::num::NonZeroU32;
use std::ops::RangeInclusive;

use base64::engine::general_purpose::STANDARD;
use base64::Engine as _;
use ring::rand::{SecureRandom as _, SystemRandom};
use ring::{digest, hmac, pbkdf2};

/// Fewer would let a server obtain a cheap hash of the password; more would stall the thread of all routes.
const ITERATIONS: RangeInclusive<u32> = 4_096..=100_000;

#[derive(Clone, Copy, Debug)]
pub enum ScramHash {
    Sha256,
    Sha512,
}

pub struct Scram {
    hash: ScramHash,
    nonce: String,
    /// The first message without its GS2 header.
    first_bare: String,
}

/// Checks that the server knows the password too.
pub struct ServerVerifier {
    key: hmac::Key,
    auth_message: String,
}

impl Scram {
    pub fn new(hash: ScramHash, user: &str) -> Result<Self, String> {
        let mut nonce = [0; 24];
        let filled = SystemRandom::new().fill(&mut nonce);
        filled.map_err(|_| "failed to generate a SCRAM nonce".to_owned())?;
        let nonce = nonce.iter().map(|byte| format!("{byte:02x}")).collect();
        Ok(Self::with_nonce(hash, user, nonce))
    }

    fn with_nonce(hash: ScramHash, user: &str, nonce: String) -> Self {
        let user = user.replace('=', "=3D").replace(',', "=2C");
        Self {
            hash,
            first_bare: format!("n={user},r={nonce}"),
            nonce,
        }
    }

    pub fn client_first(&self) -> String {
        format!("n,,{}", self.first_bare)
    }

    pub fn client_final(&self, password: &[u8], server_first: &[u8]) -> Result<(String, ServerVerifier), String> {
        let invalid = || "the broker's SCRAM challenge is invalid".to_owned();
        let server_first = std::str::from_utf8(server_first).map_err(|_| invalid())?;
        let mut fields = server_first.split(',');
        let mut field = |name: &str| {
            fields
                .next()
                .and_then(|field| field.strip_prefix(name))
                .ok_or_else(invalid)
        };
        let (nonce, salt, iterations) = (field("r=")?, field("s=")?, field("i=")?);
        if !nonce.starts_with(&self.nonce) {
            return Err(invalid());
        }
        let salt = STANDARD.decode(salt).map_err(|_| invalid())?;
        let iterations: NonZeroU32 = iterations.parse().map_err(|_| invalid())?;
        if !ITERATIONS.contains(&iterations.get()) {
            let (min, max) = ITERATIONS.into_inner();
            return Err(format!(
                "the broker asks for {iterations} SCRAM iterations; {min} to {max} are supported"
            ));
        }
        let (derivation, mac, hash) = match self.hash {
            ScramHash::Sha256 => (pbkdf2::PBKDF2_HMAC_SHA256, hmac::HMAC_SHA256, &digest::SHA256),
            ScramHash::Sha512 => (pbkdf2::PBKDF2_HMAC_SHA512, hmac::HMAC_SHA512, &digest::SHA512),
        };
        let sign = |key: &[u8], data: &[u8]| hmac::sign(&hmac::Key::new(mac, key), data);
        let mut salted = vec![0; hash.output_len()];
        pbkdf2::derive(derivation, iterations, &salt, password, &mut salted);
        let without_proof = format!("c=biws,r={nonce}");
        let auth_message = format!("{},{server_first},{without_proof}", self.first_bare);
        let client_key = sign(&salted, b"Client Key");
        let stored_key = digest::digest(hash, client_key.as_ref());
        let signature = sign(stored_key.as_ref(), auth_message.as_bytes());
        let proof = client_key.as_ref().iter().zip(signature.as_ref());
        let proof: Vec<u8> = proof.map(|(key, signature)| key ^ signature).collect();
        let key = hmac::Key::new(mac, sign(&salted, b"Server Key").as_ref());
        let message = format!("{without_proof},p={}", STANDARD.encode(proof));
        Ok((message, ServerVerifier { key, auth_message }))
    }
}

impl ServerVerifier {
    pub fn verify(&self, server_final: &[u8]) -> Result<(), String> {
        let first = server_final.split(|byte| *byte == b',').next().unwrap_or_default();
        let signature = first.strip_prefix(b"v=").and_then(|text| STANDARD.decode(text).ok());
        signature
            .and_then(|signature| hmac::verify(&self.key, self.auth_message.as_bytes(), &signature).ok())
            .ok_or_else(|| "SCRAM authentication failed: the broker's server signature is invalid".to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NONCE: &str = "rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0";

    fn client() -> Scram {
        Scram::with_nonce(ScramHash::Sha256, "user", "rOprNGfwEbeRWgbNEkqO".to_owned())
    }

    #[test]
    fn the_exchange_matches_rfc_7677() {
        assert_eq!(client().client_first(), "n,,n=user,r=rOprNGfwEbeRWgbNEkqO");
        let challenge = format!("r={NONCE},s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096");
        let (message, verifier) = client().client_final(b"pencil", challenge.as_bytes()).unwrap();
        let proof = "dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=";
        assert_eq!(message, format!("c=biws,r={NONCE},p={proof}"));
        assert_eq!(
            verifier.verify(b"v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4="),
            Ok(())
        );
        for forged in [
            "v=7rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=",
            "v=",
            "e=invalid-proof",
            "",
        ] {
            assert!(verifier.verify(forged.as_bytes()).is_err(), "{forged}");
        }
    }

    #[test]
    fn invalid_challenges_are_rejected() {
        for challenge in [
            "r=other,s=c2FsdA==,i=4096".to_owned(),
            format!("r={NONCE},s=c2FsdA==,i=1"),
            format!("r={NONCE},s=c2FsdA==,i=4000000000"),
            format!("m=extension,r={NONCE},s=c2FsdA==,i=4096"),
            format!("r={NONCE},s=?,i=4096"),
        ] {
            assert!(
                client().client_final(b"pencil", challenge.as_bytes()).is_err(),
                "{challenge}"
            );
        }
    }

    #[test]
    fn separators_in_a_user_name_are_escaped() {
        let scram = Scram::with_nonce(ScramHash::Sha512, "a=b,c", "n".to_owned());
        assert_eq!(scram.client_first(), "n,,n=a=3Db=2Cc,r=n");
    }
}
