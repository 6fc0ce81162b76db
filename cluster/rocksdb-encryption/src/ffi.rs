//! The interface to `file_system.cc`, which declares the same types.
#![allow(unsafe_code, reason = "RocksDB's C API has no custom file systems")]

use std::ffi::{c_char, c_void, CStr, OsStr};
use std::io;
use std::os::unix::ffi::OsStrExt as _;

use ctr::cipher::{KeyIvInit as _, StreamCipher as _, StreamCipherSeek as _};

use crate::{TableKey, TableKeySource, HEADER_BYTES};

type KeySource = Box<dyn TableKeySource>;
type FileCipher = ctr::Ctr64BE<aes::Aes256Enc>;

#[repr(C)]
struct CipherResult {
    cipher: Option<Box<FileCipher>>,
    is_corrupt: bool,
    /// Ends with a zero byte. Empty on success.
    error: [u8; 255],
}

#[repr(C)]
struct FileSystemCallbacks {
    create_cipher: extern "C" fn(&KeySource, &mut [u8; HEADER_BYTES]) -> CipherResult,
    open_cipher: unsafe extern "C" fn(&KeySource, *const c_char) -> CipherResult,
    apply_cipher: unsafe extern "C" fn(&FileCipher, u64, *mut u8, usize),
    free_cipher: extern "C" fn(Box<FileCipher>),
    free_keys: extern "C" fn(Box<KeySource>),
}

static CALLBACKS: FileSystemCallbacks = FileSystemCallbacks {
    create_cipher,
    open_cipher,
    apply_cipher,
    free_cipher: free,
    free_keys: free,
};

extern "C" {
    fn holdfast_encrypted_env(callbacks: *const c_void, keys: *mut c_void) -> *mut librocksdb_sys::rocksdb_env_t;
}

pub fn environment(keys: impl TableKeySource) -> rocksdb::Env {
    let keys: Box<KeySource> = Box::new(Box::new(keys));
    // SAFETY: The callbacks are static, the environment owns `keys`, and `Env` owns the environment.
    unsafe {
        rocksdb::Env::from_raw(holdfast_encrypted_env(
            (&raw const CALLBACKS).cast(),
            Box::into_raw(keys).cast(),
        ))
    }
}

/// Encrypts or decrypts the bytes at `offset` of a table file, counted from the start of its header.
pub fn apply_keystream(key: TableKey, offset: u64, bytes: &mut [u8]) {
    let mut cipher = FileCipher::new(&key.into(), &[0; 16].into());
    cipher.seek(offset);
    cipher.apply_keystream(bytes);
}

extern "C" fn create_cipher(keys: &KeySource, header: &mut [u8; HEADER_BYTES]) -> CipherResult {
    keys.create(header).into()
}

unsafe extern "C" fn open_cipher(keys: &KeySource, path: *const c_char) -> CipherResult {
    // SAFETY: The caller passes the `c_str()` of a string that outlives the call.
    let path = unsafe { CStr::from_ptr(path) };
    keys.open(OsStr::from_bytes(path.to_bytes()).as_ref()).into()
}

unsafe extern "C" fn apply_cipher(cipher: &FileCipher, offset: u64, data: *mut u8, size: usize) {
    let mut cipher = cipher.clone();
    cipher.seek(offset);
    // SAFETY: The caller passes a filled, non-empty buffer that no other thread uses.
    cipher.apply_keystream(unsafe { std::slice::from_raw_parts_mut(data, size) });
}

extern "C" fn free<T>(_: Box<T>) {}

impl From<io::Result<Option<TableKey>>> for CipherResult {
    fn from(key: io::Result<Option<TableKey>>) -> Self {
        let mut result = Self {
            cipher: None,
            is_corrupt: false,
            error: [0; 255],
        };
        match key {
            // Every file has its own key, so the counter can start at zero.
            Ok(key) => result.cipher = key.map(|key| Box::new(FileCipher::new(&key.into(), &[0; 16].into()))),
            Err(error) => {
                let text = format!("failed to get the file's key: {error}");
                let len = text.floor_char_boundary(result.error.len() - 1);
                result.error[..len].copy_from_slice(&text.as_bytes()[..len]);
                result.is_corrupt = error.kind() == io::ErrorKind::InvalidData;
            }
        }
        result
    }
}
