//! Builds device payloads: JSON with the device, run and message number, padded to a given size.
//!
//! A payload is a function of (device, run, n, size), so a resend needs no copy and the checker can verify stored
//! content.

use bytes::{BufMut, BytesMut};

/// Bytes taken by an empty padding field. A message is never truncated to fit a smaller size.
const PADDING_OVERHEAD: usize = r#","p":"""#.len();

/// Appends message `n` of `device` in `run`, padded to `size` bytes if the fields fit.
pub fn telemetry(device: &str, run: u32, n: u32, size: usize, out: &mut BytesMut) {
    let start = out.len();
    out.put_slice(b"{\"d\":\"");
    out.put_slice(device.as_bytes());
    out.put_slice(b"\",\"r\":");
    put_number(run, out);
    out.put_slice(b",\"n\":");
    put_number(n, out);
    let used = out.len() - start + 1;
    if size >= used + PADDING_OVERHEAD {
        out.put_slice(b",\"p\":\"");
        out.put_bytes(b'x', size - used - PADDING_OVERHEAD);
        out.put_slice(b"\"");
    }
    out.put_slice(b"}");
}

/// Appends the merge patch of the `k`-th twin report of a run.
pub fn twin_report(run: u32, k: u32, out: &mut BytesMut) {
    out.put_slice(b"{\"run\":");
    put_number(run, out);
    out.put_slice(b",\"k\":");
    put_number(k, out);
    out.put_slice(b"}");
}

fn put_number(mut value: u32, out: &mut BytesMut) {
    let mut digits = [0u8; 10];
    let mut at = digits.len();
    loop {
        at -= 1;
        digits[at] = b'0' + (value % 10) as u8;
        value /= 10;
        if value == 0 {
            break;
        }
    }
    out.put_slice(&digits[at..]);
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Every size yields valid JSON with all three fields; a large enough size is matched exactly.
    #[test]
    fn payload_is_json_of_requested_size() {
        for (n, size) in [(1, 0), (42, 60), (u32::MAX, 256), (7, 4096)] {
            let mut out = BytesMut::new();
            telemetry("dev-1", 9, n, size, &mut out);
            let value: serde_json::Value = serde_json::from_slice(&out).unwrap();
            assert_eq!(
                (&value["d"], &value["r"], &value["n"]),
                (&"dev-1".into(), &9.into(), &n.into())
            );
            assert!(size < 60 || out.len() == size, "{} bytes instead of {size}", out.len());
        }
    }
}
