//! The log's files in memory, with the durability rules of a POSIX file system: only what was synced is certain to
//! survive a power cut. Any other sector may or may not, and changes to names survive only in order.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard};

use cluster::storage::segments::{SegmentDirectory, SegmentFile};
use rand::rngs::SmallRng;
use rand::Rng;

use crate::{coverage, trace};

/// The unit in which a write can be torn.
const SECTOR_BYTES: usize = 512;

type Inode = usize;

#[derive(Clone)]
enum FileOp {
    Write {
        inode: Inode,
        offset: usize,
        bytes: Vec<u8>,
    },
    SyncFile(Inode),
    /// Atomically removes one name and adds another.
    Name {
        remove: Option<u32>,
        add: Option<(u32, Inode)>,
    },
    SyncDirectory,
}

#[derive(Clone, Default)]
struct FileSystemImage {
    names: BTreeMap<u32, Inode>,
    files: BTreeMap<Inode, Vec<u8>>,
}

impl FileSystemImage {
    fn apply(&mut self, op: &FileOp) {
        match op {
            FileOp::Write { inode, offset, bytes } => self.write(*inode, *offset, bytes),
            FileOp::Name { remove, add } => {
                if let Some(name) = remove {
                    self.names.remove(name);
                }
                self.names.extend(*add);
            }
            FileOp::SyncFile(_) | FileOp::SyncDirectory => {}
        }
    }

    fn write(&mut self, inode: Inode, offset: usize, bytes: &[u8]) {
        let (file, end) = (self.files.entry(inode).or_default(), offset + bytes.len());
        if file.len() < end {
            file.resize(end, 0);
        }
        file[offset..end].copy_from_slice(bytes);
    }

    fn contents(&self, inode: Inode) -> &[u8] {
        self.files.get(&inode).map_or(&[], Vec::as_slice)
    }
}

#[derive(Clone, Default)]
struct FileSystemState {
    /// What reads return.
    visible: FileSystemImage,
    durable: FileSystemImage,
    /// Completed operations that are not durable.
    dirty: Vec<FileOp>,
    /// Operations whose calls have returned although, in simulated time, they are still running.
    in_flight: Vec<FileOp>,
    next_inode: Inode,
    fails_next_sync: bool,
}

impl FileSystemState {
    fn issue(&mut self, op: FileOp) {
        self.visible.apply(&op);
        self.in_flight.push(op);
    }

    fn complete_io(&mut self) {
        for op in std::mem::take(&mut self.in_flight) {
            let is_synced = |dirty: &mut FileOp| match (&op, &*dirty) {
                (FileOp::SyncFile(synced), FileOp::Write { inode, .. }) => synced == inode,
                (FileOp::SyncDirectory, FileOp::Name { .. }) => true,
                _ => false,
            };
            for synced in self.dirty.extract_if(.., is_synced) {
                self.durable.apply(&synced);
            }
            if matches!(op, FileOp::Write { .. } | FileOp::Name { .. }) {
                self.dirty.push(op);
            }
        }
    }

    fn lose_power(&mut self, rng: &mut SmallRng) {
        let mut keeps_names = true;
        for op in std::mem::take(&mut self.dirty) {
            let FileOp::Write { inode, offset, bytes } = op else {
                keeps_names &= rng.random_bool(0.5);
                if keeps_names {
                    self.durable.apply(&op);
                }
                continue;
            };
            let (chance, outcome) = [(0.0, "lost"), (0.5, "torn"), (1.0, "persisted")][rng.random_range(0..3)];
            coverage::count(&format!("power cut: unsynced log write {outcome}"));
            for (number, sector) in bytes.chunks(SECTOR_BYTES).enumerate() {
                if rng.random_bool(chance) {
                    self.durable.write(inode, offset + number * SECTOR_BYTES, sector);
                }
            }
        }
    }
}

/// A log directory whose calls return immediately. Their I/O completes with [`Self::complete_io`].
#[derive(Clone)]
pub struct LogFiles {
    state: Arc<Mutex<FileSystemState>>,
    segment_bytes: usize,
}

impl LogFiles {
    pub fn new(segment_bytes: usize) -> Self {
        Self {
            state: Arc::default(),
            segment_bytes,
        }
    }

    fn lock(&self) -> MutexGuard<'_, FileSystemState> {
        self.state.lock().expect("lock is not poisoned")
    }

    pub fn stored_bytes(&self) -> u64 {
        let visible = &self.lock().visible;
        visible
            .names
            .values()
            .map(|inode| visible.contents(*inode).len() as u64)
            .sum()
    }

    /// Whether a sync has been called but has not completed.
    pub fn is_syncing(&self) -> bool {
        let is_sync = |op: &FileOp| matches!(op, FileOp::SyncFile(_) | FileOp::SyncDirectory);
        self.lock().in_flight.iter().any(is_sync)
    }

    pub fn complete_io(&self) {
        self.lock().complete_io();
    }

    /// Makes the next sync of a file fail. As in Linux, the affected writes remain readable but are never written.
    pub fn fail_next_sync(&self) {
        self.lock().fails_next_sync = true;
    }

    /// Returns the files as the next process finds them, if the current one ends now.
    pub fn after_crash(&self, is_power_cut: bool, rng: &mut SmallRng) -> Self {
        let mut state = self.lock().clone();
        state.fails_next_sync = false;
        let issued = state.in_flight.len();
        let executed = rng.random_range(0..=issued);
        state.in_flight.truncate(executed);
        state.complete_io();
        if is_power_cut {
            state.lose_power(rng);
        }
        if is_power_cut || executed < issued {
            state.visible = state.durable.clone();
            state.dirty.iter().for_each(|op| state.visible.apply(op));
        }
        Self {
            state: Arc::new(Mutex::new(state)),
            segment_bytes: self.segment_bytes,
        }
    }

    fn inode(&self, segment: u32) -> io::Result<Inode> {
        let inode = self.lock().visible.names.get(&segment).copied();
        inode.ok_or_else(|| ErrorKind::NotFound.into())
    }
}

impl SegmentDirectory for LogFiles {
    fn path(&self) -> &Path {
        Path::new("log")
    }

    fn segment_bytes(&self) -> usize {
        self.segment_bytes
    }

    fn segments(&self) -> io::Result<Vec<u32>> {
        Ok(self.lock().visible.names.keys().copied().collect())
    }

    fn read(&self, segment: u32) -> io::Result<Vec<u8>> {
        let inode = self.inode(segment)?;
        Ok(self.lock().visible.contents(inode).to_vec())
    }

    fn open(&self, segment: u32) -> io::Result<Arc<dyn SegmentFile>> {
        let inode = self.inode(segment).unwrap_or_else(|_| {
            let mut state = self.lock();
            state.next_inode += 1;
            let inode = state.next_inode;
            state.issue(FileOp::Name {
                remove: None,
                add: Some((segment, inode)),
            });
            inode
        });
        let files = self.clone();
        Ok(Arc::new(OpenLogFile { files, inode }))
    }

    fn create(&self, segment: u32) -> io::Result<Arc<dyn SegmentFile>> {
        self.open(segment)
    }

    fn rename(&self, from: u32, to: u32) -> io::Result<()> {
        coverage::count("log files: segment recycled");
        let (remove, add) = (Some(from), Some((to, self.inode(from)?)));
        self.lock().issue(FileOp::Name { remove, add });
        Ok(())
    }

    fn remove(&self, segment: u32) -> io::Result<()> {
        self.inode(segment)?;
        self.lock().issue(FileOp::Name {
            remove: Some(segment),
            add: None,
        });
        Ok(())
    }

    fn discard(&self, segment: u32) -> io::Result<()> {
        coverage::count("log files: segment discarded");
        self.remove(segment)
    }

    fn sync(&self) -> io::Result<()> {
        self.lock().issue(FileOp::SyncDirectory);
        Ok(())
    }
}

struct OpenLogFile {
    files: LogFiles,
    inode: Inode,
}

impl SegmentFile for OpenLogFile {
    fn size(&self) -> io::Result<u64> {
        Ok(self.files.lock().visible.contents(self.inode).len() as u64)
    }

    fn read_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<()> {
        let (state, offset) = (self.files.lock(), offset as usize);
        let stored = state.visible.contents(self.inode).get(offset..offset + bytes.len());
        bytes.copy_from_slice(stored.ok_or(ErrorKind::UnexpectedEof)?);
        Ok(())
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        trace::hash(offset, bytes);
        self.files.lock().issue(FileOp::Write {
            inode: self.inode,
            offset: offset as usize,
            bytes: bytes.to_vec(),
        });
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        let mut state = self.files.lock();
        if !std::mem::take(&mut state.fails_next_sync) {
            state.issue(FileOp::SyncFile(self.inode));
            return Ok(());
        }
        state.complete_io();
        let is_dropped = |op: &FileOp| matches!(op, FileOp::Write { inode, .. } if *inode == self.inode);
        state.dirty.retain(|op| !is_dropped(op));
        Err(io::Error::from_raw_os_error(libc::EIO))
    }

    fn drop_page_cache(&self, _len: u64) {}
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use rand::SeedableRng;

    use super::*;

    /// A segment with one durable sector of ones, followed by two unsynced sectors of twos.
    fn files_with_unsynced_tail() -> (LogFiles, Arc<dyn SegmentFile>) {
        let files = LogFiles::new(1 << 20);
        let file = files.create(1).unwrap();
        files.sync().unwrap();
        file.write_at(&[1; SECTOR_BYTES], 0).unwrap();
        file.sync().unwrap();
        file.write_at(&[2; 2 * SECTOR_BYTES], SECTOR_BYTES as u64).unwrap();
        files.complete_io();
        (files, file)
    }

    /// The first byte of each sector, for every outcome of a crash.
    fn outcomes(files: &LogFiles, is_power_cut: bool) -> Vec<Vec<u8>> {
        let crash = |seed| files.after_crash(is_power_cut, &mut SmallRng::seed_from_u64(seed));
        let sectors = |files: LogFiles| files.read(1).unwrap().into_iter().step_by(SECTOR_BYTES).collect();
        let outcomes: BTreeSet<Vec<u8>> = (0..200).map(crash).map(sectors).collect();
        outcomes.into_iter().collect()
    }

    #[test]
    fn power_cut_tears_only_unsynced_writes() {
        let (files, _) = files_with_unsynced_tail();
        assert_eq!(outcomes(&files, false), [[1, 2, 2]]);
        assert_eq!(outcomes(&files, true), [&[1][..], &[1, 0, 2], &[1, 2], &[1, 2, 2]]);
    }

    #[test]
    fn sync_protects_writes_only_once_it_has_completed() {
        let (files, file) = files_with_unsynced_tail();
        file.sync().unwrap();
        assert_eq!(outcomes(&files, true).len(), 4);
        files.complete_io();
        assert_eq!(outcomes(&files, true), [[1, 2, 2]]);
    }

    #[test]
    fn sync_after_a_failed_sync_does_not_write_the_dropped_pages() {
        let (files, file) = files_with_unsynced_tail();
        files.fail_next_sync();
        file.sync().unwrap_err();
        file.sync().unwrap();
        files.complete_io();
        assert_eq!(outcomes(&files, false), [[1, 2, 2]]);
        assert_eq!(outcomes(&files, true), [[1]]);
    }
}
