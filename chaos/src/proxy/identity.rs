//! Extracts a client's identity from its CONNECT packet, so that a fault can target specific devices. Clients whose
//! traffic cannot be parsed, such as TLS, remain unidentified.

use serde::{Deserialize, Serialize};
use simulator::payloads::seeded_rng::salt;
use simulator::plan::names;

/// Maximum number of bytes buffered while waiting for a complete CONNECT.
const BYTES_MAX: usize = 4_096;

/// Selects the devices that a fault applies to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DeviceFilter {
    /// Devices of the drill's fleet with this name. The drill replaces it with that fleet's `Pattern`.
    Fleet(String),
    /// Devices whose ID is `pattern` with one of `numbers`.
    Pattern {
        pattern: String,
        numbers: std::ops::Range<u32>,
    },
    /// Devices whose username is `DEVICE@TENANT` with this tenant; `default` matches those without a tenant.
    Tenant(String),
    /// A percentage of the devices, chosen by a hash of the ID.
    Percent(u8),
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClientIdentity {
    pub client_id: String,
    pub username: Option<String>,
}

impl DeviceFilter {
    pub fn matches(&self, identity: &ClientIdentity) -> bool {
        let id = identity.client_id.as_str();
        match self {
            Self::Fleet(_) => false,
            Self::Pattern { pattern, numbers } => {
                let rest = id.strip_prefix(pattern.split("${").next().unwrap_or_default());
                let rest = rest.unwrap_or_default();
                // Digits of the pattern itself may follow the number.
                let mut candidates = (1..=rest.len()).map_while(|end| rest.get(..end)?.parse::<u32>().ok());
                candidates.any(|number| numbers.contains(&number) && names::fill(pattern, number) == id)
            }
            Self::Tenant(name) => {
                let username = identity.username.as_deref();
                let tenant = username.and_then(|username| username.strip_prefix(id)?.strip_prefix('@'));
                tenant.unwrap_or("default") == name
            }
            Self::Percent(percent) => salt(id) % 100 < u64::from(*percent),
        }
    }
}

/// Buffers a client's first bytes until they form a CONNECT packet or cannot be one.
#[derive(Default)]
pub struct ConnectSniffer {
    bytes: Vec<u8>,
    is_done: bool,
}

impl ConnectSniffer {
    /// Returns `Some` exactly once, when the CONNECT packet is complete.
    pub fn feed(&mut self, bytes: &[u8]) -> Option<ClientIdentity> {
        if self.is_done {
            return None;
        }
        self.bytes.extend_from_slice(bytes);
        let identity = ConnectParser(&self.bytes).identity();
        let is_unparsable = self.bytes.first() != Some(&0x10) || self.bytes.len() > BYTES_MAX;
        if identity.is_some() || is_unparsable {
            self.is_done = true;
            self.bytes = Vec::new();
        }
        identity
    }
}

struct ConnectParser<'a>(&'a [u8]);

impl ConnectParser<'_> {
    fn identity(mut self) -> Option<ClientIdentity> {
        self.take(1)?;
        let length = self.length()?;
        if self.0.len() < length {
            return None;
        }
        self.string()?;
        let (version, flags) = (self.take(1)?[0], self.take(1)?[0]);
        self.take(2)?;
        self.properties(version)?;
        let client_id = self.string()?;
        if flags & 0x04 != 0 {
            self.properties(version)?;
            self.string()?;
            self.string()?;
        }
        let username = if flags & 0x80 != 0 { Some(self.string()?) } else { None };
        Some(ClientIdentity { client_id, username })
    }

    /// Skips the properties, which exist in MQTT 5 but not in 3.1.1.
    fn properties(&mut self, version: u8) -> Option<()> {
        if version >= 5 {
            let length = self.length()?;
            self.take(length)?;
        }
        Some(())
    }

    fn take(&mut self, length: usize) -> Option<&[u8]> {
        let (taken, rest) = self.0.split_at_checked(length)?;
        self.0 = rest;
        Some(taken)
    }

    fn length(&mut self) -> Option<usize> {
        let mut value = 0;
        for shift in [0, 7, 14, 21] {
            let byte = self.take(1)?[0];
            value |= usize::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Some(value);
            }
        }
        None
    }

    fn string(&mut self) -> Option<String> {
        let length = self.take(2)?;
        let length = usize::from(u16::from_be_bytes([length[0], length[1]]));
        Some(String::from_utf8_lossy(self.take(length)?).into_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(text: &str) -> Vec<u8> {
        [&(text.len() as u16).to_be_bytes()[..], text.as_bytes()].concat()
    }

    /// A CONNECT packet with a will, and with properties in MQTT 5.
    fn connect(version: u8, id: &str, username: &str) -> Vec<u8> {
        let properties: &[u8] = if version == 5 { &[3, 0x21, 0, 9] } else { &[] };
        let parts = [
            text("MQTT"),
            vec![version, 0x84, 0, 30],
            properties.to_vec(),
            text(id),
            properties.to_vec(),
            text("last"),
            text("words"),
            text(username),
        ];
        let body = parts.concat();
        [vec![0x10, body.len() as u8], body].concat()
    }

    #[test]
    fn connect_is_parsed_across_any_chunking() {
        for version in [4, 5] {
            let bytes = connect(version, "drill7-lamp-3", "drill7-lamp-3@acme");
            for size in 1..=bytes.len() {
                let mut sniffer = ConnectSniffer::default();
                let identities: Vec<ClientIdentity> =
                    bytes.chunks(size).filter_map(|part| sniffer.feed(part)).collect();
                assert_eq!(identities.len(), 1, "version {version}, chunks of {size}");
                assert_eq!(identities[0].username.as_deref(), Some("drill7-lamp-3@acme"));
                assert_eq!(sniffer.feed(&bytes), None);
            }
        }
        assert_eq!(ConnectSniffer::default().feed(&[0x16, 3, 1, 0, 9]), None, "TLS");
    }

    #[test]
    fn filter_matches_by_fleet_tenant_and_percentage() {
        let client = |client_id: &str, username: &str| ClientIdentity {
            client_id: client_id.into(),
            username: Some(username.into()).filter(|name: &String| !name.is_empty()),
        };
        let lamp = client("drill7-lamp-3", "drill7-lamp-3@acme");
        let pattern = |pattern: &str, numbers| DeviceFilter::Pattern {
            pattern: pattern.into(),
            numbers,
        };
        for (only, is_match) in [
            (pattern("drill7-lamp-${n}", 1..4), true),
            (pattern("drill7-lamp-${n}", 4..9), false),
            (pattern("drill7-lam-${n}", 1..4), false),
            (DeviceFilter::Tenant("acme".into()), true),
            (DeviceFilter::Tenant("default".into()), false),
            (DeviceFilter::Percent(100), true),
        ] {
            assert_eq!(only.matches(&lamp), is_match, "{only:?}");
        }
        assert!(DeviceFilter::Tenant("default".into()).matches(&client("a", "")));
        assert!(pattern("${n:3}7-x", 1..50).matches(&client("0427-x", "")));
        let selected =
            (0..1_000).filter(|n| DeviceFilter::Percent(30).matches(&client(&format!("drill7-lamp-{n}"), "")));
        let selected = selected.count();
        assert!((200..400).contains(&selected), "{selected}");
    }
}
