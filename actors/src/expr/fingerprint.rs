//! Fingerprints of a device: one per twin member, one per member and value, and several for its registration and
//! session.
//!
//! [`Prefilter::may_match_fingerprints`](super::Prefilter::may_match_fingerprints) tests them so that a query can
//! skip most devices without reading them.
//! Fingerprints can collide. They are held in memory only and may change between releases.

use std::borrow::Cow;
use std::fmt;

use serde::de::{DeserializeSeed, Deserializer, Error, MapAccess, SeqAccess, Visitor};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::{ExprNumber, Literal, NameRoot};
#[cfg(test)]
use crate::device::DeviceView;
use crate::device::{DeviceState, RegistrationStatus, TwinSection};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Fingerprint(u16);

/// Hash of a field name, used as the seed for hashing the field's values.
#[derive(Clone, Copy)]
pub(super) struct FieldHash(u64);

impl FieldHash {
    /// Hash of a field outside the twin.
    pub(super) fn of(root: NameRoot) -> Self {
        Self(xxh3_64_with_seed(root.text().as_bytes(), 0))
    }

    /// Hash of a twin member, regardless of its depth in the document.
    pub(super) fn of_member(section: TwinSection, member: &str) -> Self {
        Self(xxh3_64_with_seed(member.as_bytes(), 1 + section as u64))
    }

    pub(super) fn fingerprint(self) -> Fingerprint {
        Fingerprint((self.0 >> 48) as u16)
    }

    fn with(self, kind: u64, value: &[u8]) -> Fingerprint {
        Self(xxh3_64_with_seed(value, self.0.wrapping_add(kind))).fingerprint()
    }

    fn with_bool(self, value: bool) -> Fingerprint {
        self.with(1, &[u8::from(value)])
    }

    /// Equal numbers hash to the same fingerprint, however they are written.
    fn with_number(self, number: f64) -> Fingerprint {
        self.with(2, &(number + 0.0).to_le_bytes())
    }

    fn with_text(self, text: &str) -> Fingerprint {
        self.with(3, text.as_bytes())
    }

    pub(super) fn with_literal(self, literal: &Literal) -> Fingerprint {
        match literal {
            Literal::Bool(value) => self.with_bool(*value),
            Literal::Number(ExprNumber::Integer(whole)) => self.with_number(*whole as f64),
            Literal::Number(ExprNumber::Double(double)) => self.with_number(*double),
            Literal::Text(text) => self.with_text(text),
        }
    }
}

impl Fingerprint {
    /// Fingerprints of the fields that can be queried without the twin.
    pub fn of_state(state: &DeviceState) -> [Self; 4] {
        let Some(registration) = state.registration.as_ref() else {
            return Default::default();
        };
        Self::of_fields(
            registration.status,
            state.session.as_deref().is_some_and(|session| session.connected),
            registration.enrolled.as_deref().map(|enrolled| enrolled.group.as_str()),
            registration.gateway.as_ref().map(|gateway| gateway.as_str()),
        )
    }

    /// Like [`Self::of_state`], for a device view.
    #[cfg(test)]
    pub fn of_view(view: &DeviceView) -> [Self; 4] {
        Self::of_fields(
            view.status,
            view.connection.as_ref().is_some_and(|connection| connection.connected),
            view.enrolled.as_ref().map(|enrolled| enrolled.group.as_str()),
            view.gateway.as_ref().map(|gateway| gateway.as_str()),
        )
    }

    fn of_fields(
        status: RegistrationStatus,
        connected: bool,
        enrolled: Option<&str>,
        gateway: Option<&str>,
    ) -> [Self; 4] {
        let status = match status {
            RegistrationStatus::Enabled => "enabled",
            RegistrationStatus::Disabled => "disabled",
        };
        [
            FieldHash::of(NameRoot::Status).with_text(status),
            FieldHash::of(NameRoot::Connected).with_bool(connected),
            FieldHash::of(NameRoot::Enrolled).with_text(enrolled.unwrap_or_default()),
            FieldHash::of(NameRoot::Gateway).with_text(gateway.unwrap_or_default()),
        ]
    }

    /// Appends the fingerprints of a twin document, possibly with duplicates.
    pub fn of_document(
        section: TwinSection,
        json: &str,
        fingerprints: &mut Vec<Self>,
    ) -> Result<(), serde_json::Error> {
        let mut reader = serde_json::Deserializer::from_str(json);
        DocumentVisitor { section, fingerprints }.deserialize(&mut reader)?;
        reader.end()
    }
}

struct DocumentVisitor<'a> {
    section: TwinSection,
    fingerprints: &'a mut Vec<Fingerprint>,
}

impl<'de> DeserializeSeed<'de> for DocumentVisitor<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        deserializer.deserialize_map(self)
    }
}

impl<'de> Visitor<'de> for DocumentVisitor<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a twin document")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<(), A::Error> {
        while let Some(member) = members.next_key::<MemberName<'de>>()? {
            let field = FieldHash::of_member(self.section, &member.0);
            self.fingerprints.push(field.fingerprint());
            let (section, fingerprints) = (self.section, &mut *self.fingerprints);
            members.next_value_seed(MemberValueVisitor {
                field,
                section,
                fingerprints,
            })?;
        }
        Ok(())
    }
}

/// A member name, copied only if it contains an escape sequence.
#[derive(serde::Deserialize)]
struct MemberName<'a>(#[serde(borrow)] Cow<'a, str>);

/// Visitor that fingerprints the value of one member.
struct MemberValueVisitor<'a> {
    field: FieldHash,
    section: TwinSection,
    fingerprints: &'a mut Vec<Fingerprint>,
}

impl<'de> DeserializeSeed<'de> for MemberValueVisitor<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for MemberValueVisitor<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a value")
    }

    fn visit_unit<E: Error>(self) -> Result<(), E> {
        Ok(())
    }

    fn visit_bool<E: Error>(self, value: bool) -> Result<(), E> {
        self.fingerprints.push(self.field.with_bool(value));
        Ok(())
    }

    fn visit_i64<E: Error>(self, number: i64) -> Result<(), E> {
        self.visit_f64(number as f64)
    }

    fn visit_u64<E: Error>(self, number: u64) -> Result<(), E> {
        self.visit_f64(number as f64)
    }

    fn visit_f64<E: Error>(self, number: f64) -> Result<(), E> {
        self.fingerprints.push(self.field.with_number(number));
        Ok(())
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<(), E> {
        self.fingerprints.push(self.field.with_text(text));
        Ok(())
    }

    /// Array items are skipped: no prefilter tests a single item.
    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<(), A::Error> {
        while items.next_element::<serde::de::IgnoredAny>()?.is_some() {}
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, members: A) -> Result<(), A::Error> {
        let (section, fingerprints) = (self.section, self.fingerprints);
        DocumentVisitor { section, fingerprints }.visit_map(members)
    }
}
