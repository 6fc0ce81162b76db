//! Tests of the stored form of values, and of the life cycle of data keys.

use std::path::Path;
use std::{fs, io};

use actors::device::{KeyOwner, KeyProtection, KeyWrapper, RandomUnavailableError, RootId, SecretKey, WrappedKey};
use actors::time::Timestamp;
use proptest::prelude::*;

use super::*;
use crate::storage::encryption::{is_missing_key, OVERHEAD_MAX};
use crate::storage::rocks::{BlockCache, RocksState, StateOptions};
use crate::storage::{StateBatch, StateOp, StateStore, StorageOpenError};

/// Root keys that label a key instead of encrypting it. The first one wraps.
struct LabellingRoots(&'static [u8]);

impl KeyWrapper for LabellingRoots {
    fn wrap(&self, key: &SecretKey, _: &KeyOwner<'_>) -> Result<SecretKey, RandomUnavailableError> {
        let sealed = &[&key.0[..], &[0; 16]].concat();
        Ok(WrappedKey {
            root: self.root(),
            digest: key.digest(),
            nonce: [0; 12],
            sealed,
        }
        .key())
    }

    fn unwrap(&self, wrapped: &WrappedKey<'_>, _: &KeyOwner<'_>) -> Option<SecretKey> {
        self.0
            .contains(&wrapped.root.0[0])
            .then(|| SecretKey(wrapped.sealed[..32].to_vec()))
    }

    fn root(&self) -> RootId {
        RootId([self.0[0]; 8])
    }
}

const ROOT: &LabellingRoots = &LabellingRoots(&[1]);

fn start(dir: &Path, roots: &'static LabellingRoots, mode: EncryptionMode) -> DataKeyStore {
    let store = DataKeyStore::load(dir, KeyProtection::with_wrapper(roots), false).unwrap();
    store.start(mode, false, Timestamp(1)).unwrap();
    store
}

fn in_memory() -> DataKeyStore {
    DataKeyStore::for_restore(KeyProtection::with_wrapper(ROOT), Timestamp(1)).unwrap()
}

fn encoded(store: &DataKeyStore, value: &[u8]) -> Vec<u8> {
    let mut stored = Vec::new();
    store.cipher.encode(&mut stored, b"row", value);
    stored
}

proptest! {
    #[test]
    fn fuzzed_key_files_open_whole_or_not_at_all(edits in prop::collection::vec((0..2usize, 0..200usize, any::<u8>()), 1..4)) {
        static INTACT: std::sync::LazyLock<(Vec<u8>, Vec<u8>)> = std::sync::LazyLock::new(|| {
            let dir = tempfile::tempdir().unwrap();
            (encoded(&start(dir.path(), ROOT, EncryptionMode::On), b"x"), fs::read(dir.path().join(FILE)).unwrap())
        });
        let (dir, mut bytes) = (tempfile::tempdir().unwrap(), INTACT.1.clone());
        edits.into_iter().for_each(|(page, at, byte)| bytes[page * 4096 + at] = byte);
        fs::write(dir.path().join(FILE), bytes).unwrap();
        if let Ok(store) = DataKeyStore::load(dir.path(), KeyProtection::with_wrapper(ROOT), true) {
            prop_assert!(store.cipher.decode(b"row", &INTACT.0).is_ok());
        }
    }

    #[test]
    fn values_round_trip(part in prop::collection::vec(any::<u8>(), 0..90), count in 0..40usize) {
        let (store, value) = (in_memory(), part.repeat(count));
        let stored = encoded(&store, &value);
        prop_assert!(stored.len() <= value.len() + OVERHEAD_MAX);
        prop_assert_eq!(&*store.cipher.decode(b"row", &stored).unwrap(), &value[..]);
        prop_assert_ne!(&stored, &encoded(&store, &value), "the nonce was reused");
        prop_assert!(store.cipher.decode(b"other row", &stored).is_err());
    }
}

#[test]
fn every_flipped_bit_and_truncation_is_corruption() {
    let store = in_memory();
    let stored = encoded(&store, &[7; 200]);
    for bit in 0..stored.len() * 8 {
        let mut damaged = stored.clone();
        damaged[bit / 8] ^= 1 << (bit % 8);
        for bytes in [&damaged[..], &stored[..bit / 8]] {
            assert_eq!(
                store.cipher.decode(b"row", bytes).unwrap_err().kind(),
                io::ErrorKind::InvalidData,
                "bit {bit}"
            );
        }
    }
}

#[test]
fn a_missing_key_is_not_corruption() {
    let error = ValueCipher::default()
        .decode(b"row", &encoded(&in_memory(), b"x"))
        .unwrap_err();
    assert!(
        is_missing_key(&error) && !crate::fatal::is_corruption(&error),
        "{error}"
    );
}

#[test]
fn data_keys_follow_a_root_key_rotation() {
    let dir = tempfile::tempdir().unwrap();
    let stored = encoded(&start(dir.path(), ROOT, EncryptionMode::On), b"x");
    let early = DataKeyStore::load(dir.path(), KeyProtection::with_wrapper(&LabellingRoots(&[2])), true);
    assert!(matches!(early, Err(DataKeyError::RootKey { root, .. }) if root == "0101010101010101"));
    start(dir.path(), &LabellingRoots(&[2, 1]), EncryptionMode::Unchanged);
    let store = start(dir.path(), &LabellingRoots(&[2]), EncryptionMode::Unchanged);
    assert_eq!(&*store.cipher.decode(b"row", &stored).unwrap(), b"x");
    assert!(
        store.status().is_enabled && !store.cipher.is_current(&stored),
        "every start has its own key"
    );
}

#[test]
fn the_key_file_survives_the_loss_of_either_page() {
    let dir = tempfile::tempdir().unwrap();
    let stored = encoded(&start(dir.path(), ROOT, EncryptionMode::On), b"x");
    for page in [0..4096, 4096..8192] {
        let mut bytes = fs::read(dir.path().join(FILE)).unwrap();
        bytes[page].fill(0);
        fs::write(dir.path().join(FILE), bytes).unwrap();
        assert!(start(dir.path(), ROOT, EncryptionMode::On)
            .cipher
            .decode(b"row", &stored)
            .is_ok());
    }
}

const ROW: &[u8] = b"a-device-id";

fn open_state(dir: &Path, cipher: &ValueCipher) -> Result<RocksState, StorageOpenError> {
    RocksState::open(
        &dir.join("state"),
        StateOptions {
            cipher: cipher.clone(),
            ..StateOptions::new(BlockCache::new(1 << 20))
        },
    )
}

/// Writes similar rows to one table.
fn fill(dir: &Path, cipher: &ValueCipher) {
    let put = |number: u32| StateOp::Put {
        key: format!("b{number}").into(),
        value: format!(r#"{{"temperature":{number},"heating":"on"}}"#).into(),
    };
    let ops = (0..40_000)
        .map(put)
        .chain([StateOp::Put {
            key: ROW.into(),
            value: vec![1],
        }])
        .collect();
    let state = open_state(dir, cipher).unwrap();
    state.write(StateBatch { ops }).unwrap();
    state.flush().unwrap();
}

fn table(dir: &Path) -> (std::path::PathBuf, Vec<u8>) {
    let mut files = dir.join("state").read_dir().unwrap().map(|entry| entry.unwrap().path());
    let file = files
        .find(|file| file.extension().is_some_and(|it| it == "sst"))
        .unwrap();
    (file.clone(), fs::read(file).unwrap())
}

#[test]
fn a_compaction_encrypts_rekeys_and_decrypts_tables_without_growing_them() {
    let dir = tempfile::tempdir().unwrap();
    fill(dir.path(), &ValueCipher::default());
    let plain_bytes = table(dir.path()).1.len();
    for mode in [EncryptionMode::On, EncryptionMode::On, EncryptionMode::Off] {
        let keys = start(dir.path(), ROOT, mode);
        let state = open_state(dir.path(), &keys.cipher).unwrap();
        assert!(!state.uses_only_active_key().unwrap());
        assert_eq!(state.compact(&[0], &[u8::MAX]).unwrap(), None);
        assert_eq!(state.on_disk().unwrap().get(ROW).unwrap(), Some(vec![1]));
        drop(state);
        keys.retire_old_keys().unwrap();
        assert!(open_state(dir.path(), &keys.cipher)
            .unwrap()
            .uses_only_active_key()
            .unwrap());
        let (_, bytes) = table(dir.path());
        assert_eq!(
            bytes.windows(ROW.len()).any(|it| it == ROW),
            mode == EncryptionMode::Off
        );
        assert!(bytes.len() < plain_bytes * 102 / 100);
    }
}

#[test]
fn a_damaged_table_is_corrupt_but_one_without_its_key_is_not() {
    let (dir, keys) = (tempfile::tempdir().unwrap(), in_memory());
    fill(dir.path(), &keys.cipher);
    let without_key = open_state(dir.path(), &in_memory().cipher);
    assert!(matches!(without_key, Err(StorageOpenError::Disk { source, .. }) if is_missing_key(&source)));
    let (file, intact) = table(dir.path());
    for at in [0, 8, 10, 30, 3_000, 4_200] {
        let mut flipped = intact.clone();
        flipped[at] ^= 1;
        for bytes in [&flipped[..], &intact[..at]] {
            fs::write(&file, bytes).unwrap();
            match open_state(dir.path(), &keys.cipher) {
                Ok(state) => assert_eq!(state.get(ROW).unwrap_err().kind(), io::ErrorKind::InvalidData),
                Err(error) => assert!(matches!(error, StorageOpenError::Corrupt { .. }), "{at}: {error}"),
            }
        }
    }
    fs::write(&file, &intact).unwrap();
    let torn = [&intact[..512], &[0; 8_000]].concat();
    fs::write(file.with_file_name("000999.sst"), torn).unwrap();
    assert_eq!(
        open_state(dir.path(), &keys.cipher).unwrap().get(ROW).unwrap(),
        Some(vec![1])
    );
}
