//! The header of an encrypted table file, which contains the file's key, encrypted with a data key.
//!
//! ```text
//! magic 8 | encrypted (key 32 | zeros to the end of the page)
//! ```

use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;

use nix::fcntl::{posix_fadvise, PosixFadviseAdvice};
use ring::rand::SystemRandom;
use rocksdb_encryption::{TableKey, TableKeySource, HEADER_BYTES};

use crate::encryption::{self, ValueCipher};

/// An unencrypted table starts with a 32-bit varint, which this is not.
const MAGIC: &[u8; 8] = b"\xff\xff\xff\xff\xffHF1";

impl TableKeySource for ValueCipher {
    fn create(&self, header: &mut [u8; HEADER_BYTES]) -> io::Result<Option<TableKey>> {
        if !self.is_encrypting() {
            return Ok(None);
        }
        let key: TableKey = ring::rand::generate(&SystemRandom::new())
            .map_err(|_| io::Error::other("no random numbers are available"))?
            .expose();
        let (mut padded, mut encoded) = (key.to_vec(), MAGIC.to_vec());
        padded.resize(HEADER_BYTES - MAGIC.len() - encryption::OVERHEAD_MAX, 0);
        self.encode(&mut encoded, MAGIC, &padded);
        header.copy_from_slice(&encoded);
        Ok(Some(key))
    }

    fn open(&self, file: &Path) -> io::Result<Option<TableKey>> {
        key(self, &first_page(file)?)
    }
}

pub fn key(cipher: &ValueCipher, page: &[u8]) -> io::Result<Option<TableKey>> {
    let decode = |stored| {
        cipher
            .decode(MAGIC, stored)?
            .first_chunk()
            .copied()
            .ok_or_else(|| io::ErrorKind::InvalidData.into())
    };
    page.strip_prefix(MAGIC).map(decode).transpose()
}

/// RocksDB opens tables lazily, and would report a missing key late and as corruption.
pub fn check_keys(cipher: &ValueCipher, dir: &Path) -> io::Result<()> {
    let Ok(pages) = first_pages(dir) else { return Ok(()) };
    pages
        .flatten()
        .filter_map(|page| key(cipher, &page).err())
        .find(encryption::is_missing_key)
        .map_or(Ok(()), Err)
}

/// Whether every table is stored as a new one would be. An empty table may be about to get a header with an old key.
pub fn are_current(cipher: &ValueCipher, dir: &Path) -> io::Result<bool> {
    for page in first_pages(dir)? {
        match page {
            Ok(page) if !page.is_empty() && cipher.is_current(page.strip_prefix(MAGIC).unwrap_or_default()) => {}
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            other => return other.map(|_| false),
        }
    }
    // A deleted table must not return after a power failure.
    File::open(dir)?.sync_all().map(|()| true)
}

fn first_pages(dir: &Path) -> io::Result<impl Iterator<Item = io::Result<Vec<u8>>>> {
    let files: Vec<_> = dir
        .read_dir()?
        .map(|entry| Ok(entry?.path()))
        .collect::<io::Result<_>>()?;
    Ok(files
        .into_iter()
        .filter(|file| file.extension().is_some_and(|it| it == "sst"))
        .map(|file| first_page(&file)))
}

fn first_page(file: &Path) -> io::Result<Vec<u8>> {
    let mut page = Vec::with_capacity(HEADER_BYTES);
    let file = File::open(file)?;
    // Best effort: a scrub should see the disk, not the page cache.
    let _ = posix_fadvise(
        &file,
        0,
        HEADER_BYTES as libc::off_t,
        PosixFadviseAdvice::POSIX_FADV_DONTNEED,
    );
    file.take(HEADER_BYTES as u64).read_to_end(&mut page)?;
    Ok(page)
}
