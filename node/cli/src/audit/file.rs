//! Audit log export format: one JSON object per line. A header with the totals comes first, then each chain's head
//! followed by its records in order.

use std::collections::{BTreeMap, HashSet};
use std::fs::File;
use std::io::{BufRead as _, BufReader, BufWriter, Read as _, Seek as _, SeekFrom, Write as _};
use std::path::{Path, PathBuf};

use actors::wire::text;
use node_api::audit::{ChainItem, ChainView};
use serde::{Deserialize, Serialize};
use tempfile::NamedTempFile;

use super::blocks::BlockDigest;
use super::source::ChainConsumer;
use crate::failure::{CliError, Exit};

/// Version of the file format.
const FORMAT_VERSION: u64 = 1;
/// Maximum line length. A record contains the values before and after a change, each up to a few megabytes.
const LINE_BYTES_MAX: u64 = 32 << 20;

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct ExportHeader {
    holdfast_audit: u64,
    chains: usize,
    records: usize,
}

/// Contents of the file that --save-heads writes.
#[derive(Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SavedHeads {
    pub chains: Vec<ChainView>,
    /// The start of the newest restore in the log. Only a later restore can explain a head that does not match.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_restore_ms: Option<actors::time::Timestamp>,
    /// By chain. Missing in the files of earlier versions.
    #[serde(default)]
    pub blocks: BTreeMap<String, Vec<BlockDigest>>,
}

/// Writes an export to a new file, which appears only once it is complete and is readable only by its owner.
pub struct AuditExportWriter {
    path: PathBuf,
    out: BufWriter<NamedTempFile>,
    chains: usize,
    records: usize,
    /// File offset of the current chain, and the number of records before it.
    chain_at: (u64, usize),
    last_chain: String,
}

/// Space reserved for the header line, which contains the totals and is written last.
const HEADER_BYTES: usize = 96;

impl AuditExportWriter {
    /// Starts an export.
    ///
    /// # Errors
    /// `Disk`, including when the file already exists.
    pub fn new(path: &Path) -> Result<Self, CliError> {
        let created = (|| {
            if path.exists() {
                return Err(std::io::Error::from(std::io::ErrorKind::AlreadyExists));
            }
            let mut out = BufWriter::new(NamedTempFile::new_in(directory(path))?);
            out.write_all(&[b' '; HEADER_BYTES - 1])?;
            out.write_all(b"\n")?;
            Ok(out)
        })();
        Ok(Self {
            path: path.to_owned(),
            out: created.map_err(|error| disk(path, "created", &error))?,
            chains: 0,
            records: 0,
            chain_at: (0, 0),
            last_chain: String::new(),
        })
    }

    /// Completes the file and returns the number of chains and records.
    ///
    /// # Errors
    /// `Disk`; no file is left behind.
    pub fn finish(mut self) -> Result<(usize, usize), CliError> {
        let result = (|| {
            self.out.seek(SeekFrom::Start(0))?;
            let header = ExportHeader {
                holdfast_audit: FORMAT_VERSION,
                chains: self.chains,
                records: self.records,
            };
            serde_json::to_writer(&mut self.out, &header)?;
            let file = self.out.into_inner().map_err(std::io::IntoInnerError::into_error)?;
            file.as_file().sync_all()?;
            file.persist_noclobber(&self.path)
                .map(drop)
                .map_err(|error| error.error)
        })();
        result.map_err(|error: std::io::Error| disk(&self.path, "written", &error))?;
        Ok((self.chains, self.records))
    }

    fn begin_chain(&mut self, head: &ChainView) -> std::io::Result<()> {
        if self.last_chain == head.chain {
            self.out.flush()?;
            self.out.get_ref().as_file().set_len(self.chain_at.0)?;
            self.out.seek(SeekFrom::Start(self.chain_at.0))?;
            self.records = self.chain_at.1;
        } else {
            self.chain_at = (self.out.stream_position()?, self.records);
            self.last_chain.clone_from(&head.chain);
            self.chains += 1;
        }
        line(&mut self.out, head)
    }
}

impl ChainConsumer for AuditExportWriter {
    fn start_chain(&mut self, head: &ChainView) -> Result<(), CliError> {
        self.begin_chain(head)
            .map_err(|error| disk(&self.path, "written", &error))
    }

    fn on_record(&mut self, item: &ChainItem) -> Result<(), CliError> {
        self.records += 1;
        line(&mut self.out, item).map_err(|error| disk(&self.path, "written", &error))
    }
}

/// Streams an exported log to `reader`.
pub fn read(path: &Path, reader: &mut dyn ChainConsumer) -> Result<(), CliError> {
    let file = File::open(path).map_err(|error| disk(path, "read", &error))?;
    let mut file = BufReader::new(file);
    let mut known: HashSet<String> = HashSet::new();
    let mut header: Option<ExportHeader> = None;
    let mut bytes = Vec::new();
    for number in 1.. {
        bytes.clear();
        let got = (&mut file).take(LINE_BYTES_MAX + 1).read_until(b'\n', &mut bytes);
        if got.map_err(|error| disk(path, "read", &error))? == 0 {
            break;
        }
        let bad = |reason: String| bad_line(path, number, reason);
        if bytes.len() as u64 > LINE_BYTES_MAX {
            return Err(bad(format!("the line exceeds {LINE_BYTES_MAX} bytes")));
        }
        let line = text::decode(&bytes).map_err(|error| bad(error.to_string()))?;
        if header.is_none() {
            let first: ExportHeader = parse(&line).map_err(bad)?;
            if first.holdfast_audit != FORMAT_VERSION {
                return Err(bad(format!("unsupported format version {}", first.holdfast_audit)));
            }
            header = Some(first);
        } else if let Ok(head) = parse::<ChainView>(&line) {
            if !known.insert(head.chain.clone()) {
                return Err(bad(format!("chain {} appears twice", head.chain)));
            }
            reader.start_chain(&head)?;
        } else {
            let item: ChainItem = parse(&line).map_err(bad)?;
            if !known.contains(&item.chain) {
                return Err(bad(format!("record of chain {} precedes the chain's head", item.chain)));
            }
            reader.on_record(&item)?;
        }
    }
    let header = header.ok_or_else(|| bad_line(path, 1, "the file is empty".into()))?;
    // Only chains are counted here; the chain check locates a missing record more precisely.
    if header.chains != known.len() {
        let found = format!(
            "the file contains {} chains, but its header declares {}",
            known.len(),
            header.chains
        );
        return Err(violation(format!("{} is incomplete", path.display())).because(found));
    }
    Ok(())
}

/// Reads saved chain heads.
pub fn read_heads(path: &Path) -> Result<SavedHeads, CliError> {
    let text = std::fs::read_to_string(path).map_err(|error| disk(path, "read", &error))?;
    parse(&text).map_err(|reason| bad_line(path, 1, reason))
}

/// Replaces the heads file atomically.
pub fn write_heads(path: &Path, heads: &SavedHeads) -> Result<(), CliError> {
    let written = (|| {
        let mut file = NamedTempFile::new_in(directory(path))?;
        serde_json::to_writer(&mut file, heads)?;
        file.as_file().sync_all()?;
        file.persist(path).map(drop).map_err(|error| error.error)
    })();
    written.map_err(|error: std::io::Error| disk(path, "written", &error))
}

pub fn violation(summary: String) -> CliError {
    CliError::new(Exit::Violation, summary)
        .advise("preserve the log and the nodes' data directories unchanged, and investigate who had write access")
}

fn directory(file: &Path) -> &Path {
    let directory = file.parent().filter(|parent| !parent.as_os_str().is_empty());
    directory.unwrap_or(Path::new("."))
}

fn line(out: &mut impl std::io::Write, value: &impl Serialize) -> std::io::Result<()> {
    serde_json::to_writer(&mut *out, value)?;
    out.write_all(b"\n")
}

fn parse<'a, T: Deserialize<'a>>(text: &'a str) -> Result<T, String> {
    serde_json::from_str(text).map_err(|error| error.to_string())
}

fn disk(path: &Path, action: &str, error: &std::io::Error) -> CliError {
    CliError::new(Exit::Disk, format!("{} cannot be {action}", path.display())).because(error)
}

fn bad_line(path: &Path, line: usize, reason: String) -> CliError {
    CliError::new(
        Exit::BadInput,
        format!("{}:{line} is not a valid audit log line", path.display()),
    )
    .because(reason)
    .advise("pass a file written by `holdfast audit export` (or --save-heads)")
}
