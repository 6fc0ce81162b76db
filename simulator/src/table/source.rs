//! A file as lines of text, whichever program saved it. Knows encodings and ends of lines, and tells
//! files that are no text by their first bytes.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Read};
use std::path::{Path, PathBuf};

use encoding_rs::{Decoder, Encoding, UTF_16BE, UTF_16LE, WINDOWS_1252};

use super::CsvTableError;

/// Bytes of a file; beyond, nothing of it is read.
pub const FILE_BYTES_MAX: u64 = 2 << 30;
/// Bytes of one row, quotes included.
pub const ROW_BYTES_MAX: usize = 2 << 20;
const CHUNK: usize = 256 * 1024;

/// A file that was looked at, and can be read any number of times.
#[derive(Clone, Debug)]
pub struct CsvTextFile {
    path: PathBuf,
    /// `None`: it is UTF-8 as it stands.
    encoding: Option<&'static Encoding>,
    newline: u8,
}

impl CsvTextFile {
    /// # Errors
    /// It cannot be read, is too large, or is no text.
    pub fn inspect(path: &Path) -> Result<Self, CsvTableError> {
        let metadata = fs::metadata(path)?;
        if !metadata.is_file() {
            let what = if metadata.is_dir() {
                "a directory"
            } else {
                "no regular file"
            };
            return Err(CsvTableError::new(format!("is {what}; name a CSV file")));
        }
        if metadata.len() > FILE_BYTES_MAX {
            let reason = format!(
                "has {} bytes, the limit is {FILE_BYTES_MAX}; cut it in pieces",
                metadata.len()
            );
            return Err(CsvTableError::new(reason));
        }
        let mut head = Vec::new();
        File::open(path)?.take(4096).read_to_end(&mut head)?;
        if let Some(reason) = non_csv_format(&head) {
            return Err(CsvTableError::new(reason));
        }
        let encoding = match utf16(&head) {
            Some(encoding) => Some(encoding),
            None => scan(path)?,
        };
        let mut source = Self {
            path: path.to_owned(),
            encoding,
            newline: b'\n',
        };
        let mut text = Vec::new();
        source.open()?.take(CHUNK as u64).read_to_end(&mut text)?;
        if !text.contains(&b'\n') && text.contains(&b'\r') {
            source.newline = b'\r';
        }
        Ok(source)
    }

    /// How it is saved, where that is worth a word.
    pub fn encoding(&self) -> &'static str {
        self.encoding.map_or("UTF-8", Encoding::name)
    }

    /// # Errors
    /// The file is not there any more.
    pub fn lines(&self) -> io::Result<CsvLineReader> {
        Ok(CsvLineReader {
            text: BufReader::with_capacity(CHUNK, self.open()?),
            newline: self.newline,
            bytes: Vec::new(),
            number: 0,
        })
    }

    fn open(&self) -> io::Result<Box<dyn Read>> {
        let file = File::open(&self.path)?;
        Ok(match self.encoding {
            None => Box::new(file),
            Some(encoding) => Box::new(Utf8Transcoder::new(file, encoding)),
        })
    }
}

/// Lines as they stand in the file, counted from 1.
pub struct CsvLineReader {
    text: BufReader<Box<dyn Read>>,
    newline: u8,
    bytes: Vec<u8>,
    pub number: u64,
}

impl CsvLineReader {
    /// Appends the next line with its end; `false`: there is none.
    ///
    /// # Errors
    /// The file cannot be read, or the row that is put together gets longer than a row may be.
    pub fn next(&mut self, out: &mut String) -> Result<bool, CsvTableError> {
        self.bytes.clear();
        let remaining = (ROW_BYTES_MAX + 1).saturating_sub(out.len()) as u64;
        let read_bytes = (&mut self.text)
            .take(remaining)
            .read_until(self.newline, &mut self.bytes)?;
        self.number += u64::from(read_bytes > 0);
        if out.len() + read_bytes > ROW_BYTES_MAX {
            let reason = format!("the row has more than {ROW_BYTES_MAX} bytes");
            return Err(CsvTableError::at(self.number, reason));
        }
        let line = std::str::from_utf8(&self.bytes).map_err(|_| CsvTableError::at(self.number, "is no UTF-8"))?;
        let is_first_line = self.number == 1;
        out.push_str(if is_first_line {
            line.trim_start_matches('\u{feff}')
        } else {
            line
        });
        Ok(read_bytes > 0)
    }
}

/// What a file is that is no table in text, and what to do with it.
fn non_csv_format(head: &[u8]) -> Option<String> {
    let contains = |text: &[u8]| head.windows(text.len()).any(|part| part == text);
    let save = "open it in a spreadsheet and save the table as \"CSV UTF-8\"";
    let known: [(&[u8], &str); 9] = [
        (b"\x1f\x8b", "is compressed by gzip; unpack it first: gunzip FILE"),
        (
            b"\x28\xb5\x2f\xfd",
            "is compressed by zstd; unpack it first: unzstd FILE",
        ),
        (b"\xfd7zXZ\0", "is compressed by xz; unpack it first: unxz FILE"),
        (b"BZh", "is compressed by bzip2; unpack it first: bunzip2 FILE"),
        (b"PAR1", "is a Parquet file, no CSV; export the table as CSV"),
        (
            b"SQLite format 3",
            "is an SQLite database, no CSV; export the table as CSV",
        ),
        (b"%PDF", "is a PDF, no CSV"),
        (b"\x7fELF", "is a program, no CSV"),
        (
            b"version https://git-lfs",
            "is only a pointer of Git LFS; fetch the file itself: git lfs pull",
        ),
    ];
    if head.starts_with(b"PK\x03\x04") {
        let kind = match (
            contains(b"opendocument"),
            contains(b"[Content_Types]") || contains(b"xl/"),
        ) {
            (true, _) => "is a spreadsheet (ODS)",
            (_, true) => "is a spreadsheet (XLSX)",
            _ => "is a ZIP archive or a spreadsheet",
        };
        return Some(format!("{kind}, no CSV; {save}"));
    }
    if head.starts_with(b"\xd0\xcf\x11\xe0") {
        return Some(format!("is an old spreadsheet (XLS), no CSV; {save}"));
    }
    if let Some((_, what)) = known.iter().find(|(magic, _)| head.starts_with(magic)) {
        return Some((*what).to_owned());
    }
    let text = head.strip_prefix(b"\xef\xbb\xbf").unwrap_or(head).trim_ascii_start();
    match text.first() {
        Some(b'{' | b'[') => Some(
            "is JSON, no CSV; with jq: jq -r '[.device, .time, (.payload | tostring)] | @csv' FILE, behind a first line device,time,payload"
                .to_owned(),
        ),
        Some(b'<') => Some("is HTML or XML, no CSV; export the table as CSV".to_owned()),
        _ => None,
    }
}

/// By the mark at the beginning, or by the zero beside each of the first letters.
fn utf16(head: &[u8]) -> Option<&'static Encoding> {
    match head {
        [0xff, 0xfe, ..] => Some(UTF_16LE),
        [0xfe, 0xff, ..] => Some(UTF_16BE),
        [first, 0, second, 0, ..] if *first != 0 && *second != 0 => Some(UTF_16LE),
        [0, first, 0, second, ..] if *first != 0 && *second != 0 => Some(UTF_16BE),
        _ => None,
    }
}

/// Whether all of it is UTF-8 (`None`), or else text of a Western Windows.
fn scan(path: &Path) -> Result<Option<&'static Encoding>, CsvTableError> {
    let mut file = File::open(path)?;
    let (mut chunk, mut carried) = (vec![0; CHUNK], 0);
    let (mut line, mut has_utf8, mut first_invalid_line, mut has_controls) = (1u64, false, None, false);
    loop {
        let read_bytes = file.read(&mut chunk[carried..])?;
        let end = carried + read_bytes;
        let mut rest = &chunk[..end];
        if let Some(at) = rest.iter().position(|byte| *byte == 0) {
            let reason = "holds a zero byte: the file is damaged, or no text";
            return Err(CsvTableError::at(line + newlines(&rest[..at]), reason));
        }
        carried = 0;
        while !rest.is_empty() {
            let (valid, bad) = match std::str::from_utf8(rest) {
                Ok(_) => (rest.len(), 0),
                // Half a character at the end of the chunk belongs to the next one.
                Err(error) if error.error_len().is_none() && read_bytes > 0 => {
                    carried = rest.len() - error.valid_up_to();
                    (error.valid_up_to(), carried)
                }
                Err(error) => (
                    error.valid_up_to(),
                    error.error_len().unwrap_or(rest.len() - error.valid_up_to()),
                ),
            };
            has_utf8 |= !rest[..valid].is_ascii();
            line += newlines(&rest[..valid]);
            if bad > 0 && carried == 0 {
                first_invalid_line.get_or_insert(line);
            }
            rest = &rest[valid + bad..];
        }
        if first_invalid_line.is_some() {
            let is_control = |byte: &u8| *byte < b' ' && !matches!(byte, b'\t' | b'\r' | b'\n');
            has_controls |= chunk[..end].iter().any(is_control);
        }
        if read_bytes == 0 {
            break;
        }
        chunk.copy_within(end - carried..end, 0);
    }
    match first_invalid_line {
        None => Ok(None),
        Some(line) if has_controls => Err(CsvTableError::at(line, "holds binary data; a table is text")),
        Some(line) if has_utf8 => {
            let reason = "is no UTF-8, though other lines are; save the whole file in one encoding";
            Err(CsvTableError::at(line, reason))
        }
        Some(_) => Ok(Some(WINDOWS_1252)),
    }
}

fn newlines(bytes: &[u8]) -> u64 {
    bytes.iter().filter(|byte| **byte == b'\n').count() as u64
}

/// Another encoding, read as UTF-8.
struct Utf8Transcoder<R> {
    inner: R,
    decoder: Decoder,
    raw: Vec<u8>,
    text: Vec<u8>,
    at: usize,
    is_finished: bool,
}

impl<R: Read> Utf8Transcoder<R> {
    fn new(inner: R, encoding: &'static Encoding) -> Self {
        Self {
            inner,
            decoder: encoding.new_decoder_with_bom_removal(),
            raw: vec![0; 16 * 1024],
            text: Vec::new(),
            at: 0,
            is_finished: false,
        }
    }
}

impl<R: Read> Read for Utf8Transcoder<R> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        while self.at == self.text.len() && !self.is_finished {
            let read_bytes = self.inner.read(&mut self.raw)?;
            self.is_finished = read_bytes == 0;
            // Three bytes for each that comes in, and for one that was left over.
            self.text.resize(3 * read_bytes + 16, 0);
            let (_, _, written, had_errors) =
                self.decoder
                    .decode_to_utf8(&self.raw[..read_bytes], &mut self.text, self.is_finished);
            if had_errors {
                let reason = format!("is damaged: not all of it is {}", self.decoder.encoding().name());
                return Err(io::Error::other(reason));
            }
            self.text.truncate(written);
            self.at = 0;
        }
        let count = out.len().min(self.text.len() - self.at);
        out[..count].copy_from_slice(&self.text[self.at..self.at + count]);
        self.at += count;
        Ok(count)
    }
}
