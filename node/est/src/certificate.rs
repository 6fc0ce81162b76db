//! Signs device certificates, and recognizes them later without a record (`docs/internals/adr/0119`).
//!
//! A serial number has 20 bytes: the byte 1, the time of issue in milliseconds (6 bytes), and a MAC of that time and of
//! all later fields of the certificate (13 bytes).

use actors::device::SecretKey;
use actors::time::Timestamp;
use rcgen::{CertificateParams, Issuer, KeyIdMethod, KeyPair, SigningKey as _, SubjectPublicKeyInfo};
use ring::hmac;
use x509_parser::der_parser::asn1_rs::Tag;
use x509_parser::extensions::ParsedExtension;
use x509_parser::objects::{oid2abbrev, oid_registry};
use x509_parser::parse_x509_certificate;
use x509_parser::prelude::{AttributeTypeAndValue, X509Certificate, X509Name};

use crate::ca::{failed, DeviceCaError};

/// Positions in a `TBSCertificate`.
const SERIAL: usize = 1;
const ISSUER: usize = 3;
/// INTEGER, 20 bytes, format 1.
const SERIAL_PREFIX: [u8; 3] = [2, 20, 1];
const TIME_BYTES: usize = 6;
const MAC_BYTES: usize = 13;

pub(crate) struct CertificateSigner<'a> {
    /// The CA's certificate in DER.
    pub certificate: &'a [u8],
    pub key: KeyPair,
    pub serial_key: SecretKey,
}

impl CertificateSigner<'_> {
    /// Returns the certificate in DER. rcgen cannot represent repeated attributes or multi-valued RDNs, so it only
    /// drafts the certificate, and the issuer is copied from the CA byte for byte.
    pub fn sign(
        &self,
        params: &CertificateParams,
        public_key: &SubjectPublicKeyInfo,
        now: Timestamp,
    ) -> Result<Vec<u8>, DeviceCaError> {
        let (_, ca) = parse_x509_certificate(self.certificate).map_err(failed)?;
        let mut issuer = CertificateParams::default();
        for extension in ca.extensions() {
            if let ParsedExtension::SubjectKeyIdentifier(id) = extension.parsed_extension() {
                issuer.key_identifier_method = KeyIdMethod::PreSpecified(id.0.to_vec());
            }
        }
        let draft = params.signed_by(public_key, &Issuer::new(issuer, &self.key));
        let mut parts = split(draft.map_err(failed)?.der()).map_err(failed)?;
        let mut fields = split(&parts[0]).map_err(failed)?;
        fields[ISSUER] = ca.subject().as_raw().to_vec();
        fields[SERIAL] = serial(&self.serial_key, &now.0.to_be_bytes()[8 - TIME_BYTES..], &fields);
        parts[0] = join(&fields);
        let signature = self.key.sign(&parts[0]).map_err(failed)?;
        parts[2] = yasna::construct_der(|writer| writer.write_bitvec_bytes(&signature, signature.len() * 8));
        Ok(join(&parts))
    }
}

/// The time of issue, if the certificate was issued with `serial_key`.
pub(crate) fn authenticated_time(der: &[u8], serial_key: &SecretKey) -> Option<Timestamp> {
    let fields = split(split(der).ok()?.first()?).ok()?;
    let presented = fields.get(SERIAL)?;
    let time = presented.strip_prefix(&SERIAL_PREFIX)?.get(..TIME_BYTES)?;
    // ring compares only complete tags in constant time.
    let blinding = hmac::Key::new(hmac::HMAC_SHA256, &serial_key.0);
    let expected = hmac::sign(&blinding, &serial(serial_key, time, &fields));
    hmac::verify(&blinding, presented, expected.as_ref()).ok()?;
    Some(Timestamp(time.iter().fold(0, |ms, byte| (ms << 8) | u64::from(*byte))))
}

pub(crate) fn is_signed_by(certificate: &X509Certificate<'_>, issuer: &[u8]) -> bool {
    parse_x509_certificate(issuer).is_ok_and(|(_, issuer)| {
        issuer.subject().as_raw() == certificate.issuer().as_raw()
            && certificate.verify_signature(Some(issuer.public_key())).is_ok()
    })
}

/// Like the name's `Display`, which fails for Latin-1 and shows UTF-32 in hexadecimal.
pub(crate) fn display_name(name: &X509Name<'_>) -> String {
    let attribute = |it: &AttributeTypeAndValue<'_>| {
        let bytes = it.as_slice();
        let decode = |width| -> String {
            let code = |unit: &[u8]| unit.iter().fold(0, |code, byte| (code << 8) | u32::from(*byte));
            bytes.chunks(width).map(code).filter_map(char::from_u32).collect()
        };
        let value = match it.attr_value().tag() {
            Tag::BmpString => decode(2),
            Tag::UniversalString => decode(4),
            _ => String::from_utf8(bytes.to_vec()).unwrap_or_else(|_| decode(1)),
        };
        let name = oid2abbrev(it.attr_type(), oid_registry());
        format!(
            "{}={value}",
            name.map_or_else(|_| it.attr_type().to_string(), str::to_owned)
        )
    };
    let parts = name
        .iter()
        .map(|rdn| Vec::from_iter(rdn.iter().map(attribute)).join(" + "));
    Vec::from_iter(parts).join(", ")
}

fn serial(key: &SecretKey, time: &[u8], fields: &[Vec<u8>]) -> Vec<u8> {
    let message = [
        b"holdfast certificate serial".as_slice(),
        time,
        &fields[SERIAL + 1..].concat(),
    ]
    .concat();
    let mac = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &key.0), &message);
    [&SERIAL_PREFIX[..], time, &mac.as_ref()[..MAC_BYTES]].concat()
}

fn split(sequence: &[u8]) -> yasna::ASN1Result<Vec<Vec<u8>>> {
    yasna::parse_der(sequence, |reader| reader.collect_sequence_of(|item| item.read_der()))
}

fn join(items: &[Vec<u8>]) -> Vec<u8> {
    yasna::construct_der(|writer| writer.write_sequence(|list| items.iter().for_each(|it| list.next().write_der(it))))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use rcgen::PublicKeyData as _;

    use super::*;

    proptest! {
        #[test]
        fn fuzzed_certificates_are_recognized_only_with_their_own_fields(at: usize, flip in 1..=u8::MAX, ms in 0..1_u64 << 48) {
            let (key, params) = (KeyPair::generate().unwrap(), CertificateParams::default());
            let ca = params.self_signed(&key).unwrap();
            let public_key = SubjectPublicKeyInfo::from_der(&key.subject_public_key_info()).unwrap();
            let signer = CertificateSigner { certificate: ca.der(), key, serial_key: SecretKey(vec![1; 32]) };
            let mut der = signer.sign(&params, &public_key, Timestamp(ms)).unwrap();
            prop_assert!(is_signed_by(&parse_x509_certificate(&der).unwrap().1, ca.der()));
            prop_assert_eq!(authenticated_time(&der, &signer.serial_key), Some(Timestamp(ms)));
            prop_assert_eq!(authenticated_time(&der, &SecretKey(vec![2; 32])), None);

            let fields = |der: &[u8]| split(&split(der).unwrap()[0]).unwrap().split_off(SERIAL);
            let (original, at) = (fields(&der), at % der.len());
            der[at] ^= flip;
            if authenticated_time(&der, &signer.serial_key).is_some() {
                prop_assert_eq!(fields(&der), original);
            }
            if let Ok((_, parsed)) = parse_x509_certificate(&der) {
                display_name(parsed.subject());
            }
        }
    }
}
