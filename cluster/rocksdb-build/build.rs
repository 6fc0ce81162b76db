//! Compiles the RocksDB sources of `librocksdb-sys` into `ROCKSDB_LIB_DIR`, unless the archive is already there.

#[path = "src/plan.rs"]
mod plan;

use std::env;
use std::error::Error;
use std::fs::{self, File};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::{Path, PathBuf};

const ARCHIVE: &str = "librocksdb.a";

type Result<T> = std::result::Result<T, Box<dyn Error>>;

fn main() -> Result<()> {
    let package = PathBuf::from(env::var("DEP_ROCKSDB_CARGO_MANIFEST_DIR")?);
    println!("cargo:rustc-env=ROCKSDB_PACKAGE={}", package.display());
    println!("cargo:rerun-if-env-changed=ROCKSDB_LIB_DIR");
    let Some(cache) = env::var_os("ROCKSDB_LIB_DIR").map(PathBuf::from) else {
        return Ok(()); // librocksdb-sys has compiled RocksDB.
    };
    if cache.join(ARCHIVE).exists() || cache.join("librocksdb.so").exists() {
        return Ok(()); // The user supplies RocksDB.
    }
    if !cache.is_absolute() {
        return Err(format!("ROCKSDB_LIB_DIR must be an absolute path, not {}", cache.display()).into());
    }

    let compiler = compiler()?;
    let directory = cache.join(cache_key(&package, &compiler)?);
    fs::create_dir_all(&directory).map_err(|error| format!("failed to create {}: {error}", directory.display()))?;
    // A concurrent build with another profile waits here, and then finds the archive.
    let lock = File::create(directory.join("lock"))?;
    lock.lock()?;
    let archive = directory.join(ARCHIVE);
    if !archive.exists() {
        compile(&package, compiler, &directory)?;
    }
    println!("cargo:rerun-if-changed={}", archive.display());
    println!("cargo:rustc-link-search=native={}", directory.display());
    println!("cargo:rustc-link-lib=static:-bundle=rocksdb");
    Ok(())
}

/// The compiler and its flags, which do not depend on the Cargo profile or on `RUSTFLAGS`.
fn compiler() -> Result<cc::Build> {
    let mut build = cc::Build::new();
    build.cpp(true).std(plan::CXX_STANDARD).opt_level(2).debug(false);
    build.force_frame_pointer(false).inherit_rustflags(false);
    build.warnings(false).flags(["-include", "cstdint"]);
    for name in plan::DEFINES {
        build.define(name, None);
    }
    if env::var("CARGO_CFG_TARGET_ARCH")? == "x86_64" {
        // Without these, RocksDB computes checksums in software. All x86 servers since 2011 support them.
        build.flags(["-msse4.2", "-mpclmul"]);
    }
    if env::var("CARGO_CFG_TARGET_POINTER_WIDTH")? != "64" {
        build.define("_FILE_OFFSET_BITS", "64");
        build.define("_LARGEFILE64_SOURCE", None);
    }
    Ok(build)
}

/// A directory name that changes with the sources, the target, the compiler and its flags.
fn cache_key(package: &Path, compiler: &cc::Build) -> Result<String> {
    let tool = compiler.try_get_compiler()?;
    let version = tool.to_command().arg("--version").output();
    let version = version.map_err(|error| format!("failed to run {}: {error}; install g++", tool.path().display()))?;
    let mut hasher = DefaultHasher::new();
    fs::read(package.join("Cargo.toml"))?.hash(&mut hasher);
    (env::var("TARGET")?, version.stdout, tool.args()).hash(&mut hasher);
    plan::translation_units(package)?.hash(&mut hasher);
    Ok(format!("{:016x}", hasher.finish()))
}

fn compile(package: &Path, mut compiler: cc::Build, directory: &Path) -> Result<()> {
    let work = directory.join("work");
    fs::create_dir_all(&work)?;
    compiler.out_dir(&work).cargo_metadata(false);
    compiler.includes(plan::INCLUDES.iter().map(|include| package.join(include)));
    compiler.include(env::var("DEP_LZ4_INCLUDE")?);

    let mut units = Vec::new();
    for (index, text) in plan::translation_units(package)?.iter().enumerate() {
        let unit = work.join(format!("unit{index}.cc"));
        fs::write(&unit, text)?;
        units.push(unit);
    }
    let read = |path| fs::read_to_string(path).unwrap_or_default();
    let cgroup_limit = read("/sys/fs/cgroup/memory.max") + &read("/sys/fs/cgroup/memory/memory.limit_in_bytes");
    let concurrency = plan::concurrency(&read("/proc/meminfo"), &cgroup_limit).min(env::var("NUM_JOBS")?.parse()?);
    let mut objects = Vec::new();
    for concurrent in units.chunks(concurrency) {
        objects.extend(compile_concurrently(&compiler, concurrent)?);
    }
    compiler.objects(objects).file(package.join("build_version.cc"));
    compiler.try_compile("rocksdb")?;

    // Cargo would run this script again, and recompile its dependents, if the archive were newer than this run.
    let archive = File::open(work.join(ARCHIVE))?;
    archive.set_modified(std::time::UNIX_EPOCH)?;
    archive.sync_all()?;
    // An interrupted build must not leave a partial archive.
    fs::rename(work.join(ARCHIVE), directory.join(ARCHIVE))?;
    Ok(fs::remove_dir_all(work)?)
}

/// Returns the object files. cc would wait for Cargo's job slots, which Cargo gives to less urgent crates first.
fn compile_concurrently(compiler: &cc::Build, units: &[PathBuf]) -> Result<Vec<PathBuf>> {
    std::thread::scope(|scope| {
        let spawn = |unit| scope.spawn(move || compiler.clone().file(unit).try_compile_intermediates());
        let threads: Vec<_> = units.iter().map(spawn).collect();
        let mut objects = Vec::new();
        for thread in threads {
            objects.extend(thread.join().map_err(|_| "a compiler thread panicked")??);
        }
        Ok(objects)
    })
}
