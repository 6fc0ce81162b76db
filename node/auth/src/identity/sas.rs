//! Parses shared access signatures: `SharedAccessSignature sr={resource}&sig={signature}&se={end}[&skn={policy}]`.
//!
//! The signature covers `sr` and `se` exactly as received. Clients encode them differently, so they must not be decoded
//! and re-encoded. Surrounding whitespace, extra `&` separators and unknown fields are ignored.

use actors::device::SIGNED_BYTES_MAX;
use actors::id::DeviceId;
use actors::time::Timestamp;
use base64::Engine as _;
use percent_encoding::percent_decode_str;

/// Maximum token length, in bytes.
pub const TOKEN_BYTES_MAX: usize = 4096;
const PREFIX: &str = "SharedAccessSignature ";

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SasToken {
    /// The decoded resource that the token grants access to.
    pub resource: String,
    /// The string to sign.
    pub signed: String,
    pub signature: Vec<u8>,
    pub expires_at: Timestamp,
    /// The shared access policy whose key signed it; `None`: the resource's own key.
    pub policy: Option<String>,
}

/// Whether `text` has the token prefix.
pub fn is_token(text: &str) -> bool {
    text.trim_start().starts_with(PREFIX)
}

/// Returns `None` if the token is malformed.
pub fn parse(text: &str) -> Option<SasToken> {
    if text.len() > TOKEN_BYTES_MAX {
        return None;
    }
    let (mut resource, mut signature, mut end, mut policy) = (None, None, None, None);
    for field in text.trim().strip_prefix(PREFIX)?.split('&') {
        let (key, value) = field.split_once('=').unwrap_or((field, ""));
        let slot = match key.to_ascii_lowercase().as_str() {
            "sr" => &mut resource,
            "sig" => &mut signature,
            "se" => &mut end,
            "skn" => &mut policy,
            _ => continue,
        };
        if slot.replace(value).is_some() {
            return None;
        }
    }
    let (raw, end) = (resource?, end?);
    let signed = format!("{raw}\n{end}");
    let policy = decoded(policy.unwrap_or_default())?;
    Some(SasToken {
        resource: decoded(raw)?,
        // Some clients encode a trailing newline after the base64 value.
        signature: base64::engine::general_purpose::STANDARD
            .decode(decoded(signature?)?.trim())
            .ok()?,
        expires_at: parse_expiry(end)?,
        policy: Some(policy).filter(|name| !name.is_empty()),
        signed: Some(signed).filter(|signed| signed.len() <= SIGNED_BYTES_MAX)?,
    })
}

/// Parses the expiry in Unix seconds. Some clients add a fraction.
fn parse_expiry(text: &str) -> Option<Timestamp> {
    let (secs, fraction) = text.split_once('.').unwrap_or((text, "0"));
    let is_number = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    let secs: u64 = secs.parse().ok().filter(|_| is_number(secs) && is_number(fraction))?;
    secs.checked_mul(1000).map(Timestamp)
}

impl SasToken {
    /// Whether `target` is the token's resource or below it, compared by path segment. The first segment is a
    /// case-insensitive host name.
    ///
    /// Azure's .NET SDK encodes the device ID twice. If the device's own key signed the token, the ID is also
    /// case-insensitive: Azure's documentation asks for a lowercase resource, and the key already identifies the
    /// device.
    pub fn covers(&self, target: &str) -> bool {
        let mut requested = target.split('/');
        let mut granted = self.path().split('/');
        let hosts = (granted.next(), requested.next());
        let (Some(host), Some(own)) = hosts else { return false };
        let is_same = |granted: &str, requested: &str| match self.policy {
            None => granted.eq_ignore_ascii_case(requested),
            Some(_) => granted == requested,
        };
        let segment_matches = |granted: &str, requested: &str| {
            is_same(granted, requested) || decoded(granted).is_some_and(|granted| is_same(&granted, requested))
        };
        let covered = |segment| {
            requested
                .next()
                .is_some_and(|requested| segment_matches(segment, requested))
        };
        host.eq_ignore_ascii_case(own) && granted.all(covered)
    }

    /// The optional host and the device ID of a device token. `None` for any other resource.
    pub fn device(&self) -> Option<(Option<&str>, DeviceId)> {
        let (host, id) = match self.path().strip_prefix("devices/") {
            Some(id) => (None, id),
            None => {
                let (host, path) = self.path().split_once('/')?;
                (Some(host), path.strip_prefix("devices/")?)
            }
        };
        Some((host, DeviceId::parse(id).ok()?))
    }

    /// The resource without the suffixes shown in Azure's documentation: `/api-version=…` and a trailing `/`.
    fn path(&self) -> &str {
        let path = match self.resource.rsplit_once('/') {
            Some((path, last)) if last.trim_start_matches('?').starts_with("api-version=") => path,
            _ => &self.resource,
        };
        path.strip_suffix('/').unwrap_or(path)
    }
}

fn decoded(text: &str) -> Option<String> {
    let decoded = percent_decode_str(text).decode_utf8().ok()?;
    Some(decoded.into_owned())
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn fields_come_in_any_order_and_are_signed_as_they_came() {
        for text in [
            "SharedAccessSignature sr=hub.test%2fdevices%2fdev1&sig=aGk%3D&se=4102444800",
            "SharedAccessSignature sig=aGk%3D&se=4102444800&skn=&sr=hub.test%2fdevices%2fdev1",
        ] {
            let token = parse(text).unwrap();
            assert_eq!(token.resource, "hub.test/devices/dev1");
            assert_eq!(token.signed, "hub.test%2fdevices%2fdev1\n4102444800");
            assert_eq!(token.signature, b"hi");
            assert_eq!(token.expires_at, Timestamp(4_102_444_800_000));
            assert_eq!(token.policy, None);
        }
        let raw = parse("SharedAccessSignature sr=hub.test&sig=+/8=&se=1&skn=service").unwrap();
        assert_eq!((raw.policy.as_deref(), raw.signature.len()), (Some("service"), 2));
    }

    #[test]
    fn whitespace_and_unknown_fields_are_ignored() {
        let plain = parse("SharedAccessSignature sr=a&sig=aGk%3D&se=1").unwrap();
        for text in [
            "SharedAccessSignature sr=a&sig=aGk%3D&se=1\n",
            " SharedAccessSignature sr=a&sig=aGk%3D&se=1\r\n",
            "SharedAccessSignature sr=a&sig=aGk%3D&se=1&",
            "SharedAccessSignature &sr=a&&sig=aGk%3D&se=1",
            "SharedAccessSignature sr=a&sig=aGk%3D%0A&se=1",
            "SharedAccessSignature SR=a&Sig=aGk%3D&se=1&made=2024",
        ] {
            assert!(is_token(text), "{text:?}");
            assert_eq!(parse(text).as_ref(), Some(&plain), "{text:?}");
        }
        let fraction = parse("SharedAccessSignature sr=a&sig=aGk%3D&se=1.75").unwrap();
        assert_eq!((fraction.expires_at, &*fraction.signed), (Timestamp(1_000), "a\n1.75"));
    }

    #[test]
    fn malformed_tokens_are_rejected() {
        let long = format!(
            "SharedAccessSignature sr={}&sig=aGk=&se=1",
            "x".repeat(SIGNED_BYTES_MAX)
        );
        for text in [
            "",
            "SharedAccessSignature",
            "SharedAccessSignature ",
            "sharedaccesssignature sr=a&sig=aGk=&se=1",
            "SharedAccessSignature  sr=a&sig=aGk=&se=1",
            "SharedAccessSignature sr=a&sig=aGk=",
            "SharedAccessSignature sr=a&se=1",
            "SharedAccessSignature sig=aGk=&se=1",
            "SharedAccessSignature sr=a&sr=b&sig=aGk=&se=1",
            "SharedAccessSignature sr=a&sig=aGk=&se=-1",
            "SharedAccessSignature sr=a&sig=aGk=&se=+1",
            "SharedAccessSignature sr=a&sig=aGk=&se=",
            "SharedAccessSignature sr=a&sig=aGk=&se=99999999999999999999",
            "SharedAccessSignature sr=a&sig=aGk=&se=18446744073709551615",
            "SharedAccessSignature sr=a&sig=!&se=1",
            "SharedAccessSignature sr=%ff&sig=aGk=&se=1",
            "SharedAccessSignature sr=a&sig=aGk=&se=1.",
            "SharedAccessSignature sr=a&sig=aGk=&se=1.5.5",
            "SharedAccessSignature sr=a&sig=aGk=&se=1e9",
            &long,
        ] {
            assert_eq!(parse(text), None, "{text}");
        }
    }

    fn of(resource: &str) -> SasToken {
        SasToken {
            resource: resource.to_owned(),
            signed: String::new(),
            signature: Vec::new(),
            expires_at: Timestamp(0),
            policy: None,
        }
    }

    #[test]
    fn device_is_parsed_only_from_device_resource() {
        for (resource, host) in [("devices/lamp", None), ("hub.test/devices/lamp", Some("hub.test"))] {
            let lamp = DeviceId::parse("lamp").unwrap();
            assert_eq!(of(resource).device(), Some((host, lamp)), "{resource}");
        }
        for resource in [
            "",
            "lamp",
            "devices",
            "devices/",
            "hub/devices",
            "hub/devices/",
            "hub/devices/lamp/modules/m",
            "a/b/devices/lamp",
            "scope/registrations/lamp",
        ] {
            assert_eq!(of(resource).device(), None, "{resource}");
        }
    }

    #[test]
    fn token_covers_subresources() {
        for (resource, target, covers) in [
            ("hub/devices/lamp", "hub/devices/lamp", true),
            ("HUB/devices/lamp", "hub/devices/lamp", true),
            ("hub/devices/lamp", "hub/devices/lamp/modules/m", true),
            ("hub", "hub/devices/lamp", true),
            ("hub/devices", "hub/devices/lamp", true),
            ("hub/devices/lam", "hub/devices/lamp", false),
            ("hub/devices/lamp/", "hub/devices/lamp", true),
            ("hub/", "hub/devices/lamp", true),
            ("hub/devices/lamp/api-version=2016-11-14", "hub/devices/lamp", true),
            ("hub/devices/lamp/?api-version=2021-04-12", "hub/devices/lamp", true),
            ("hub/devices/lamp/x=1", "hub/devices/lamp", false),
            ("hub/devices/a%3Ab", "hub/devices/a:b", true),
            ("hub/devices/a%3Ac", "hub/devices/a:b", false),
            ("hub/devices/50%25", "hub/devices/50%", true),
            ("hub/devices/50%", "hub/devices/50%", true),
            ("hub/devices/a%2Fb", "hub/devices/a/b", false),
            ("hub/devices/lamp", "hub/devices", false),
            ("other/devices/lamp", "hub/devices/lamp", false),
            ("", "hub/devices/lamp", false),
        ] {
            for policy in [None, Some("device".to_owned())] {
                let token = SasToken { policy, ..of(resource) };
                assert_eq!(token.covers(target), covers, "{resource} {target} {:?}", token.policy);
            }
        }
    }

    /// A policy key does not identify the device, so the resource must match exactly.
    #[test]
    fn id_is_case_insensitive_only_with_device_key() {
        for (policy, covers) in [(None, true), (Some("device".to_owned()), false)] {
            let token = SasToken {
                policy,
                ..of("hub/devices/lamp")
            };
            assert_eq!(token.covers("hub/devices/LAMP"), covers, "{:?}", token.policy);
        }
    }
}
