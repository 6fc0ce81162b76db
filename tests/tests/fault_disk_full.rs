#![allow(clippy::unwrap_used, clippy::disallowed_methods)] // tests run in real time
//! Fills the disk under load. Telemetry is rejected, twin and operator writes continue in the reserved space, nothing
//! is corrupted, and service resumes when space is freed.
//!
//! The test uses a small tmpfs so that it does not fill the machine's own disk, which requires mount privileges.

use std::path::{Path, PathBuf};
use std::time::Duration;

use holdfast_tests::harness::{count, eventually, eventually_true, TestCluster};
use holdfast_tests::register::RegisterWorkload;
use holdfast_tests::small_disk::SmallDisk;
use holdfast_tests::workload::{Workload, WorkloadPlan};

struct DiskFullFixture(SmallDisk);

impl DiskFullFixture {
    fn path(&self) -> &Path {
        self.0.path()
    }

    fn filler(&self) -> PathBuf {
        self.path().join("filler")
    }

    fn free(&self) -> u64 {
        let disk = nix::sys::statvfs::statvfs(self.path()).unwrap();
        disk.blocks_available() * disk.fragment_size()
    }

    /// Fills all free space.
    fn fill(&self) {
        use std::io::Write;
        let mut file = std::fs::OpenOptions::new()
            .create(true)
            .append(true)
            .open(self.filler())
            .unwrap();
        let block = vec![0; 1 << 20];
        while file.write_all(&block).is_ok() {}
    }

    /// Counts the nodes that have a reserve file.
    fn reserves(&self) -> usize {
        let below = |dir: PathBuf| dir.read_dir().into_iter().flatten().flatten().map(|e| e.path());
        // <test>/cluster/node-N/data/reserve
        let nodes = below(self.path().to_owned())
            .flat_map(below)
            .flat_map(below)
            .flat_map(below);
        nodes.flat_map(below).filter(|path| path.ends_with("reserve")).count()
    }

    fn empty(&self) {
        std::fs::remove_file(self.filler()).unwrap();
    }
}

#[test]
fn full_disk_rejects_only_telemetry() {
    let Some(disk) = SmallDisk::mount(1024).map(DiskFullFixture) else {
        return eprintln!("not tested: a full disk needs permission to mount a tmpfs");
    };
    // The harness creates the cluster directory under TMPDIR.
    std::env::set_var("TMPDIR", disk.path());
    let cluster = TestCluster::up(3);
    let work = Workload::start(&cluster, WorkloadPlan::busy("full"));
    let operators = RegisterWorkload::start(&cluster, "twin", 32, 9);
    work.wait_for_acks(2_000);
    println!("{} MiB free before", disk.free() >> 20);

    for round in 1..=count("DISK_FILLS", 2, 20) {
        // Nodes recreate the reserve some time after space is freed. If the disk fills before that, only reads are
        // served.
        eventually_true("every node has reserved disk space", Duration::from_secs(30), || {
            disk.reserves() == cluster.ids().len()
        });
        disk.fill();
        eventually("telemetry is rejected", Duration::from_secs(30), || {
            let before = work.acknowledged();
            std::thread::sleep(Duration::from_secs(1));
            let more = work.acknowledged() - before;
            (more == 0).then_some(()).ok_or(format!("{more} were acknowledged"))
        });
        println!("round {round}: rejected with {} MiB free", disk.free() >> 20);
        let done = operators.done();
        eventually_true("twins are served", Duration::from_secs(30), || {
            cluster.assert_all_running();
            operators.done() > done + 100
        });
        cluster.assert_all_running();
        disk.empty();
        work.wait_for_acks(2_000);
    }
    let history = operators.finish();
    history.assert_linearizable();
    work.finish_and_verify(&cluster);
    cluster.assert_digests_agree(Duration::from_secs(60));
    cluster.assert_all_running();
}
