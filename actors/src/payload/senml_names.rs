//! Splits the name of a SenML record into a component and a field (`docs/internals/adr/0128`).
//!
//! The result depends only on the record and its base name, never on the rest of the pack.

/// The field of a record whose whole name identifies the device.
pub(super) const UNNAMED: &str = "value";
/// The namespaces in which the next segment identifies a device (RFC 9039, RFC 4122, RFC 7254).
const DEVICE_URNS: [&str; 8] = [
    "urn:dev:mac:",
    "urn:dev:ow:",
    "urn:dev:org:",
    "urn:dev:os:",
    "urn:dev:ops:",
    "urn:uuid:",
    "urn:imei:",
    "urn:gsma:imei:",
];
/// A segment with this many digits is a serial number, not a quantity.
const SERIAL_DIGITS_MIN: usize = 6;

/// Returns the component, which may be empty, and the field.
pub(super) fn split_name(base_name: &str, name: &str, unit: Option<&str>) -> (String, String) {
    let mut component = format!("{base_name}{name}");
    let start = field_start(&component, base_name.len());
    let field = component.split_off(start);
    let is_named_after = |words: &[&str]| words.iter().any(|word| field.to_ascii_lowercase().contains(word));
    let field = match unit {
        None if field.is_empty() => UNNAMED.to_owned(),
        Some(unit) if field.is_empty() => format!("{UNNAMED}_{unit}"),
        // SenML sends a position as two records with one name.
        Some("lat") if !field.starts_with('/') && !is_named_after(&["lat"]) => format!("{field}_lat"),
        Some("lon") if !field.starts_with('/') && !is_named_after(&["lon", "lng"]) => format!("{field}_lon"),
        _ => field,
    };
    (component, field)
}

/// The offset of the field in a full name, whose first `base_bytes` bytes are the base name.
fn field_start(full: &str, base_bytes: usize) -> usize {
    if let Some(start) = resource_path_start(full) {
        return start;
    }
    let last_segment = full.rfind([':', '/']).map_or(0, |at| at + 1);
    let is_split_in_last = last_segment < base_bytes && base_bytes < full.len();
    match device_id_start(full) {
        Some(id) if id < last_segment => last_segment,
        // RFC 9039 appends a part of the device with an underscore.
        Some(id) => match full[id..].find('_') {
            Some(at) => id + at + 1,
            None if is_split_in_last => base_bytes,
            None => full.len(),
        },
        // Only the sender knows where the device's name ends.
        None if is_split_in_last => base_bytes,
        None if ends_with_identifier(full, last_segment, base_bytes) => full.len(),
        None => last_segment,
    }
}

/// An LwM2M path, `/object/instance/resource` with an optional resource instance, is the same on every device.
fn resource_path_start(full: &str) -> Option<usize> {
    let is_number =
        |segment: &&str| (1..=5).contains(&segment.len()) && segment.bytes().all(|byte| byte.is_ascii_digit());
    let (_, path) = full.split_once('/')?;
    let numbers: Vec<&str> = path.rsplit('/').take_while(is_number).take(4).collect();
    (numbers.len() >= 3).then(|| full.len() - numbers.iter().map(|number| number.len() + 1).sum::<usize>())
}

fn device_id_start(full: &str) -> Option<usize> {
    let is_prefix = |urn: &&str| full.get(..urn.len()).is_some_and(|it| it.eq_ignore_ascii_case(urn));
    let start = DEVICE_URNS.into_iter().find(is_prefix)?.len();
    // A MAC address that is written with colons has no recognizable end.
    (full[start..].find(':') != Some(2)).then_some(start)
}

/// Whether the last segment of a name with a scheme identifies a device instead of a quantity.
fn ends_with_identifier(full: &str, last_segment: usize, base_bytes: usize) -> bool {
    if !full[..last_segment].ends_with(':') || base_bytes == last_segment {
        return false;
    }
    let digits = full[last_segment..].bytes().filter(u8::is_ascii_digit).count();
    let is_short_urn = full.starts_with("urn:") && full.matches(':').count() <= 2;
    digits >= SERIAL_DIGITS_MIN || base_bytes == full.len() && (digits > 0 || is_short_urn)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_the_same_wherever_the_sender_splits_it() {
        for (component, field) in [
            ("urn:dev:mac:0024befffe804ff1:", "temp"),
            ("urn:dev:mac:0024befffe804ff1:", "co2"),
            ("urn:dev:ow:10e2073a01080063/", "outdoor_temp"),
            ("URN:DEV:OW:10E2073A01080063_", "temp"),
            ("urn:uuid:f81d4fae-7dec-11d0-a765-00a0c91e6bf6:motor/", "rpm"),
            ("urn:imei:490154203237518", "/3303/0/5700"),
            ("", "/3/0/7/1"),
        ] {
            let full = format!("{component}{field}");
            for at in 0..=full.len() {
                let expected = (component.to_owned(), field.to_owned());
                assert_eq!(split_name(&full[..at], &full[at..], None), expected, "{at}");
            }
        }
    }

    #[test]
    fn other_names_are_split_at_a_separator_or_after_the_base_name() {
        for (base_name, name, unit, component, field) in [
            ("", "temp", "Cel", "", "temp"),
            ("temp", "", "Cel", "", "temp"),
            ("", "2001:db8::2/temperature", "Cel", "2001:db8::2/", "temperature"),
            ("", "acme:17:pm25", "ug/m3", "acme:17:", "pm25"),
            ("site/", "motor/temp", "Cel", "site/motor/", "temp"),
            ("sensor-17-", "temp", "Cel", "sensor-17-", "temp"),
            ("é", "t", "Cel", "é", "t"),
            ("urn:dev:ow:10e2073a", "co2", "ppm", "urn:dev:ow:10e2073a", "co2"),
            ("urn:dev:mac:00:24:be", "t", "Cel", "urn:dev:mac:00:24:be", "t"),
            ("urn:dev:ow:10e2073a", "", "%RH", "urn:dev:ow:10e2073a", "value_%RH"),
            ("", "urn:dev:ow:10e2073a", "%RH", "urn:dev:ow:10e2073a", "value_%RH"),
            ("urn:acme:pump", "", "W", "urn:acme:pump", "value_W"),
            ("a/", "position", "lat", "a/", "position_lat"),
            ("a/", "Longitude", "lon", "a/", "Longitude"),
        ] {
            let expected = (component.to_owned(), field.to_owned());
            assert_eq!(split_name(base_name, name, Some(unit)), expected, "{base_name} {name}");
        }
    }
}
