//! Compiles the C++ part against the headers of the locked RocksDB.

const SOURCE: &str = "src/file_system.cc";

fn main() {
    let rocksdb = std::env::var("DEP_ROCKSDB_CARGO_MANIFEST_DIR").expect("librocksdb-sys exports its directory");
    println!("cargo:rerun-if-changed={SOURCE}");
    // Without RTTI, the code links with builds of RocksDB that have it and with those that do not.
    cc::Build::new()
        .cpp(true)
        .std("c++20")
        .flag("-fno-rtti")
        .define("NDEBUG", "1")
        .flag(format!("-isystem{rocksdb}/rocksdb/include"))
        .warnings_into_errors(true)
        .file(SOURCE)
        .compile("rocksdb_encryption");
}
