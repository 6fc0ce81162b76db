//! The elements of a template for raw bytes: hexadecimal text and binary numbers.

/// The binary layout of a number, written as `u16`, `i32le` or `f32`. The default byte order is big-endian.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BinaryField {
    is_float: bool,
    bytes: usize,
    is_little_endian: bool,
}

impl BinaryField {
    pub fn parse(text: &str) -> Option<Self> {
        let little_endian = text.strip_suffix("le");
        let kind = little_endian.or(text.strip_suffix("be")).unwrap_or(text);
        let bytes = match kind {
            "u8" | "i8" => 1,
            "u16" | "i16" => 2,
            "u32" | "i32" | "f32" => 4,
            "u64" | "i64" | "f64" => 8,
            _ => return None,
        };
        Some(Self {
            is_float: kind.starts_with('f'),
            bytes,
            is_little_endian: little_endian.is_some(),
        })
    }

    /// Appends `value`. An integer is rounded, and wraps around like a counter in firmware.
    pub fn write(self, value: f64, out: &mut Vec<u8>) {
        let bits = match (self.is_float, self.bytes) {
            (true, 4) => u64::from((value as f32).to_bits()),
            (true, _) => value.to_bits(),
            (false, _) => value.round() as i128 as u64,
        };
        if self.is_little_endian {
            out.extend_from_slice(&bits.to_le_bytes()[..self.bytes]);
        } else {
            out.extend_from_slice(&bits.to_be_bytes()[8 - self.bytes..]);
        }
    }
}

/// Parses pairs of hexadecimal digits. Groups may be separated by whitespace, `:`, `-` or `,`, and start with `0x`.
pub fn parse_hex(text: &str) -> Result<Vec<u8>, String> {
    let mut bytes = Vec::with_capacity(text.len() / 2);
    for group in text.split(|c: char| c.is_whitespace() || ":-,".contains(c)) {
        let digits = group.strip_prefix("0x").unwrap_or(group).as_bytes();
        for pair in digits.chunks(2) {
            let digit = |at: usize| char::from(*pair.get(at)?).to_digit(16);
            let Some((high, low)) = digit(0).zip(digit(1)) else {
                let group = node_formats::csv::excerpt(group);
                return Err(format!(
                    "the format needs pairs of hexadecimal digits, but {group} is not"
                ));
            };
            bytes.push((high << 4 | low) as u8);
        }
    }
    Ok(bytes)
}
