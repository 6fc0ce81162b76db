//! Identifiers of tenants, devices, shards and nodes. They are validated when they are parsed.

mod host;
mod identity;
mod shard_map;

use std::fmt;

use serde::de::Visitor;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use smol_str::SmolStr;

pub use host::{host_of, is_or_replaces, is_same_host, REJOIN_ID_STEP};
pub use identity::{IdentityKind, LOGIN_PREFIX, MODULES_PER_DEVICE_MAX, MODULE_IDS_LEN_MAX};
pub use shard_map::ShardMap;

/// Identifies a tenant; the first component of every key. The catalog maps tenant names to these numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct TenantId(pub u32);

impl TenantId {
    /// The tenant named `default`, which every cluster has.
    pub const DEFAULT: TenantId = TenantId(1);
    /// The ids of the temporary tenants of test runs. No other tenant gets one, on any stamp.
    pub const TEMPORARY: std::ops::Range<u32> = 0x6000_0000..0x8000_0000;

    /// The ids that a renamed `default` gets (ADR 0140). No other tenant gets one, on any stamp.
    pub const RENAMED: std::ops::Range<u32> = 0x5800_0000..0x6000_0000;

    pub fn is_temporary(self) -> bool {
        Self::TEMPORARY.contains(&self.0)
    }

    pub fn is_renamed(self) -> bool {
        Self::RENAMED.contains(&self.0)
    }

    /// The id with which the tenant was created. Shards, hashes and encryption contexts are derived from it, so that a
    /// rename changes none of them. It is not unique: never use it to look up data or to grant access.
    #[inline]
    pub fn original(self) -> Self {
        if self.is_renamed() {
            Self::DEFAULT
        } else {
            self
        }
    }
}

/// Maximum length of a device id, in bytes (all allowed characters are ASCII).
pub const DEVICE_ID_LEN_MAX: usize = 128;

/// Lookup table of the bytes allowed in a device id.
const ALLOWED: [bool; 256] = {
    let mut allowed = [false; 256];
    let mut byte = 0;
    while byte < 128u8 {
        allowed[byte as usize] = byte.is_ascii_alphanumeric();
        byte += 1;
    }
    let others = b"-._:=@,;!()'$*%";
    let mut i = 0;
    while i < others.len() {
        allowed[others[i] as usize] = true;
        i += 1;
    }
    allowed
};

/// A device's name: 1–128 characters of `A–Z a–z 0–9 - . _ : = @ , ; ! ( ) ' $ * %`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct DeviceId(SmolStr);

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidDeviceId {
    #[error("device id is empty")]
    Empty,
    #[error("device id has {0} bytes, at most {DEVICE_ID_LEN_MAX} are allowed")]
    TooLong(usize),
    #[error("device id contains {0:?}; allowed are letters, digits and - . _ : = @ , ; ! ( ) ' $ * %")]
    Character(char),
    #[error("the ids of a device and its module may have at most {MODULE_IDS_LEN_MAX} bytes together")]
    ModuleTooLong,
}

impl DeviceId {
    /// # Errors
    /// Returns the rule that the id violates. The id is not normalised.
    pub fn parse(text: &str) -> Result<Self, InvalidDeviceId> {
        if text.is_empty() {
            return Err(InvalidDeviceId::Empty);
        }
        if text.len() > DEVICE_ID_LEN_MAX {
            return Err(InvalidDeviceId::TooLong(text.len()));
        }
        if text.bytes().all(|byte| ALLOWED[usize::from(byte)]) {
            return Ok(Self(text.into()));
        }
        let allowed = |c: &char| c.is_ascii() && ALLOWED[*c as usize];
        let bad = text
            .chars()
            .find(|c| !allowed(c))
            .expect("the id contains a disallowed character");
        Err(InvalidDeviceId::Character(bad))
    }

    #[inline]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

/// Serializes as a string. Implemented by hand to avoid allocating a `String` for every message.
impl Serialize for DeviceId {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.0)
    }
}

impl<'de> Deserialize<'de> for DeviceId {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let parse = if deserializer.is_human_readable() {
            Self::parse_with_module
        } else {
            Self::parse_stored
        };
        deserializer.deserialize_str(DeviceIdVisitor(parse))
    }
}

struct DeviceIdVisitor(fn(&str) -> Result<DeviceId, InvalidDeviceId>);

impl Visitor<'_> for DeviceIdVisitor {
    type Value = DeviceId;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a device id")
    }

    fn visit_str<E: serde::de::Error>(self, text: &str) -> Result<DeviceId, E> {
        self.0(text).map_err(E::custom)
    }
}

impl fmt::Display for DeviceId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// A device id qualified by its tenant: the key of all data of a device.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct DeviceKey {
    pub tenant: TenantId,
    pub device: DeviceId,
}

impl DeviceKey {
    pub fn new(tenant: TenantId, device: DeviceId) -> Self {
        Self { tenant, device }
    }
}

impl fmt::Display for DeviceKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.tenant.0, self.device)
    }
}

/// Identifies a shard, a fixed set of devices. `CATALOG` is the Raft group that stores nodes, tenants and placement.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct ShardId(pub u16);

impl ShardId {
    pub const CATALOG: ShardId = ShardId(u16::MAX);
}

impl fmt::Display for ShardId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if *self == Self::CATALOG {
            f.write_str("catalog")
        } else {
            write!(f, "{}", self.0)
        }
    }
}

/// Identifies a cluster member. Ids start at 1 and are never reused.
pub type NodeId = u64;

/// Identifies the node process that holds a connection. `boot` changes on restart, which marks the earlier connections
/// as closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct GatewayId {
    pub node: NodeId,
    pub boot: u64,
}

impl GatewayId {
    /// Represents the edge that holds a connection. No node has the id 0.
    pub const EDGE: Self = Self { node: 0, boot: 0 };
}

/// Identifies a firmware image by the SHA-256 of its content.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ImageId(pub [u8; 32]);

/// Optional prefix of an image id in text form.
const IMAGE_PREFIX: &str = "sha256:";

impl ImageId {
    /// Parses 64 hexadecimal digits with an optional `sha256:` prefix.
    pub fn parse(text: &str) -> Option<Self> {
        let digits = text.strip_prefix(IMAGE_PREFIX).unwrap_or(text).as_bytes();
        if digits.len() != 64 {
            return None;
        }
        let digit = |byte: u8| char::from(byte).to_digit(16).and_then(|digit| u8::try_from(digit).ok());
        let mut bytes = [0; 32];
        for (byte, pair) in bytes.iter_mut().zip(digits.chunks_exact(2)) {
            *byte = digit(pair[0])? << 4 | digit(pair[1])?;
        }
        Some(Self(bytes))
    }

    /// The lowercase hexadecimal digits, without the prefix.
    pub fn digits(&self) -> String {
        self.0.iter().map(|byte| format!("{byte:02x}")).collect()
    }
}

impl fmt::Display for ImageId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{IMAGE_PREFIX}{}", self.digits())
    }
}

impl fmt::Debug for ImageId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn image_id_parses_all_accepted_spellings() {
        let digits = format!("{}{}", "0a".repeat(16), "f9".repeat(16));
        let id = ImageId::parse(&digits).unwrap();
        assert_eq!(
            (id.digits(), id.to_string()),
            (digits.clone(), format!("sha256:{digits}"))
        );
        assert_eq!(ImageId::parse(&id.to_string()), Some(id));
        assert_eq!(ImageId::parse(&digits.to_uppercase()), Some(id));
        let long = format!("{digits}0");
        for bad in [
            "",
            "sha256:",
            &digits[1..],
            &long,
            &digits.replace('a', "g"),
            &digits.replace("0a", "ä"),
        ] {
            assert_eq!(ImageId::parse(bad), None, "{bad}");
        }
    }
}
