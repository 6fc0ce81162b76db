//! Entry point of the `holdfast` binary; the implementation is in the library.

/// Batches allocate and free megabytes many times a second; see docs/testing/benchmarks.md.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> std::process::ExitCode {
    node_base::version::set_build(node_base::version::BuildInfo {
        commit: commit::commit!(),
        is_optimized: cfg!(optimized),
    });
    node::run(std::env::args_os())
}
