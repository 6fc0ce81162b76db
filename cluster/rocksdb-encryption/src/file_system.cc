// Connects RocksDB's encrypted file classes to the keys and the cipher in ffi.rs. Unlike RocksDB's own encrypted file
// system, it decides per file, so that a store can be converted while it is open.

#include <rocksdb/env_encryption.h>

using namespace rocksdb;

struct KeySource;
struct FileCipher;

// The types and functions of ffi.rs.
struct CipherResult {
  FileCipher* cipher;
  bool is_corrupt;
  char error[255];
};

struct Callbacks {
  CipherResult (*create_cipher)(const KeySource*, char* header);
  CipherResult (*open_cipher)(const KeySource*, const char* path);
  void (*apply_cipher)(const FileCipher*, uint64_t offset, char* data, size_t size);
  void (*free_cipher)(FileCipher*);
  void (*free_keys)(KeySource*);
};

// As in RocksDB's db/c.cc.
struct rocksdb_env_t {
  Env* rep;
  bool is_default;
};

namespace {

constexpr size_t kHeaderBytes = 4096;

class CipherStream : public BlockAccessCipherStream {
 public:
  CipherStream(const Callbacks& rust, FileCipher* cipher) : rust_(rust), cipher_(cipher, rust.free_cipher) {}

  Status Encrypt(uint64_t offset, char* data, size_t size) override {
    if (size > 0) rust_.apply_cipher(cipher_.get(), offset, data, size);
    return Status::OK();
  }
  Status Decrypt(uint64_t offset, char* data, size_t size) override { return Encrypt(offset, data, size); }

 private:
  // Only the default Encrypt and Decrypt call these.
  size_t BlockSize() override { return 1; }
  void AllocateScratch(std::string&) override {}
  Status EncryptBlock(uint64_t index, char* data, char*) override { return Encrypt(index, data, 1); }
  Status DecryptBlock(uint64_t index, char* data, char*) override { return Decrypt(index, data, 1); }

  const Callbacks& rust_;
  std::unique_ptr<FileCipher, void (*)(FileCipher*)> cipher_;
};

using Stream = std::unique_ptr<BlockAccessCipherStream>;

class TableFileSystem : public FileSystemWrapper {
 public:
  TableFileSystem(const Callbacks& rust, KeySource* keys)
      : FileSystemWrapper(FileSystem::Default()), rust_(rust), keys_(keys, rust.free_keys) {}

  const char* Name() const override { return "TableFileSystem"; }

  // The encrypted file classes have no asynchronous reads.
  void SupportedOps(int64_t& ops) override {
    target()->SupportedOps(ops);
    ops &= ~(int64_t{1} << kAsyncIO);
  }

  IOStatus NewWritableFile(const std::string& path, const FileOptions& options, std::unique_ptr<FSWritableFile>* file,
                           IODebugContext* debug) override {
    alignas(kHeaderBytes) char header[kHeaderBytes] = {};
    Stream stream;
    IOStatus status = target()->NewWritableFile(path, options, file, debug);
    if (status.ok() && IsTable(path)) status = Convert(path, rust_.create_cipher(keys_.get(), header), stream);
    if (stream) status = (*file)->Append(Slice(header, kHeaderBytes), options.io_options, debug);
    return Wrap<EncryptedWritableFile>(status, stream, *file);
  }

  IOStatus NewRandomAccessFile(const std::string& path, const FileOptions& options,
                               std::unique_ptr<FSRandomAccessFile>* file, IODebugContext* debug) override {
    Stream stream;
    IOStatus status = target()->NewRandomAccessFile(path, options, file, debug);
    if (status.ok()) status = OpenStream(path, stream);
    return Wrap<EncryptedRandomAccessFile>(status, stream, *file);
  }

  // A checkpoint copies tables this way if the disk has no hard links.
  IOStatus NewSequentialFile(const std::string& path, const FileOptions& options,
                             std::unique_ptr<FSSequentialFile>* file, IODebugContext* debug) override {
    Stream stream;
    IOStatus status = target()->NewSequentialFile(path, options, file, debug);
    if (status.ok()) status = OpenStream(path, stream);
    if (stream && !(*file)->use_direct_io()) status = (*file)->Skip(kHeaderBytes);
    return Wrap<EncryptedSequentialFile>(status, stream, *file);
  }

  IOStatus GetFileSize(const std::string& path, const IOOptions& options, uint64_t* size,
                       IODebugContext* debug) override {
    Stream stream;
    IOStatus status = target()->GetFileSize(path, options, size, debug);
    if (status.ok() && *size >= kHeaderBytes) status = OpenStream(path, stream);
    if (stream) *size -= kHeaderBytes;
    // A crash can leave an unused table with a torn header. A used one fails when it is opened.
    return status.IsCorruption() ? IOStatus::OK() : status;
  }

  // The default implementation calls GetFileSize.
  IOStatus GetChildrenFileAttributes(const std::string& dir, const IOOptions& options,
                                     std::vector<FileAttributes>* result, IODebugContext* debug) override {
    return FileSystem::GetChildrenFileAttributes(dir, options, result, debug);
  }

 private:
  static bool IsTable(const std::string& path) { return path.ends_with(".sst"); }

  IOStatus OpenStream(const std::string& path, Stream& stream) const {
    return IsTable(path) ? Convert(path, rust_.open_cipher(keys_.get(), path.c_str()), stream) : IOStatus::OK();
  }

  IOStatus Convert(const std::string& path, const CipherResult& result, Stream& stream) const {
    if (result.is_corrupt) return IOStatus::Corruption(path, result.error);
    // Worded like RocksDB's own read errors, which the caller recognizes.
    if (result.error[0]) return IOStatus::IOError("While reading the header: " + path, result.error);
    if (result.cipher) stream = std::make_unique<CipherStream>(rust_, result.cipher);
    return IOStatus::OK();
  }

  template <typename Encrypted, typename File>
  static IOStatus Wrap(const IOStatus& status, Stream& stream, std::unique_ptr<File>& file) {
    if (!status.ok()) {
      file.reset();
    } else if (stream) {
      file = std::make_unique<Encrypted>(std::move(file), std::move(stream), kHeaderBytes);
    }
    return status;
  }

  const Callbacks& rust_;
  std::unique_ptr<KeySource, void (*)(KeySource*)> keys_;
};

}  // namespace

// Takes ownership of `keys`. The environment shares the threads of the default one.
extern "C" rocksdb_env_t* holdfast_encrypted_env(const Callbacks* rust, KeySource* keys) noexcept {
  return new rocksdb_env_t{NewCompositeEnv(std::make_shared<TableFileSystem>(*rust, keys)).release(), false};
}
