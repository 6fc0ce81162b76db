//! Reads a TOML file as text, accepting UTF-8 and UTF-16, byte order marks and any line ending.

use std::fs;
use std::io::{Error, ErrorKind, Read};
use std::path::Path;

/// # Errors
/// Fails if the file cannot be read, or with [`ErrorKind::InvalidData`] if it exceeds `bytes_max` bytes or is not text.
pub fn read(path: &Path, bytes_max: u64) -> std::io::Result<String> {
    let invalid = |reason: String| Error::new(ErrorKind::InvalidData, reason);
    let metadata = fs::metadata(path)?;
    if metadata.is_dir() {
        return Err(Error::other("is a directory; specify a file"));
    }
    let too_large = |bytes: u64| invalid(format!("has {bytes} bytes, the limit is {bytes_max}"));
    if metadata.len() > bytes_max {
        return Err(too_large(metadata.len()));
    }
    // Special files such as pipes do not report their length.
    let mut bytes = Vec::new();
    if path == Path::new("/dev/stdin") {
        // Standard input cannot be opened by name if it is a socket, as under Node.js or systemd.
        std::io::stdin().take(bytes_max + 1).read_to_end(&mut bytes)?
    } else {
        fs::File::open(path)?.take(bytes_max + 1).read_to_end(&mut bytes)?
    };
    if bytes.len() as u64 > bytes_max {
        return Err(too_large(bytes.len() as u64));
    }
    decode(bytes).map_err(invalid)
}

fn decode(bytes: Vec<u8>) -> Result<String, String> {
    // Output redirection in Windows PowerShell writes UTF-16.
    let utf16 = match bytes[..] {
        [0xff, 0xfe, ..] => Some(encoding_rs::UTF_16LE),
        [0xfe, 0xff, ..] => Some(encoding_rs::UTF_16BE),
        _ => None,
    };
    let text = match utf16 {
        Some(encoding) => encoding.decode_with_bom_removal(&bytes).0.into_owned(),
        None => String::from_utf8(bytes).map_err(|error| {
            let valid = &error.as_bytes()[..error.utf8_error().valid_up_to()];
            let line = valid.iter().filter(|byte| **byte == b'\n').count() + 1;
            format!("line {line} is not valid UTF-8; save the file as UTF-8")
        })?,
    };
    let text = text.strip_prefix('\u{feff}').map(str::to_owned).unwrap_or(text);
    Ok(if text.contains('\r') && !text.contains('\n') {
        text.replace('\r', "\n")
    } else {
        text
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decodes_common_encodings_and_line_endings() {
        let text = "name = \"ü\"\nseed = 1\n";
        let utf16 = format!("\u{feff}{text}")
            .encode_utf16()
            .flat_map(u16::to_le_bytes)
            .collect();
        for bytes in [
            text.into(),
            format!("\u{feff}{text}").into(),
            text.replace('\n', "\r").into(),
            utf16,
        ] {
            assert_eq!(decode(bytes).as_deref(), Ok(text));
        }
        let error = decode(b"name = 1\n# K\xfcche\n".to_vec()).unwrap_err();
        assert!(error.contains("line 2"), "{error}");
    }

    #[test]
    fn size_limit_is_checked_before_reading() {
        let file = tempfile::NamedTempFile::new().unwrap();
        file.as_file().set_len(50_000_000).unwrap();
        let error = read(file.path(), 1 << 20).unwrap_err().to_string();
        assert!(error.contains("50000000 bytes, the limit is 1048576"), "{error}");
    }
}
