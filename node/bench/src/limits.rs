//! Measures the machine's own limits: disk syncs and loopback round trips.

use std::fs::File;
use std::io::{Read, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::os::unix::fs::FileExt;
use std::time::{Duration, Instant};

use chaos::harness::{HarnessError, Interrupt};

use crate::report::{BenchReport, MeasuredSystem};
use crate::BenchArgs;

const MEASUREMENT_TIME: Duration = Duration::from_secs(2);
/// Caps the writes of a measurement on very fast machines.
const SYNCS_MAX: u32 = 100_000;
const BLOCK_BYTES: usize = 4096;
/// The file is overwritten in place, because growing it would measure file system metadata updates.
const FILE_BLOCKS: u64 = 1024;

pub fn measure(args: &BenchArgs, report: &mut BenchReport, interrupt: &Interrupt) -> Result<(), HarnessError> {
    let parent = args.dir.clone().unwrap_or_else(std::env::temp_dir);
    let failed = |e: std::io::Error| HarnessError::new("machine limits", e);
    let syncs = sync_rate(&tempfile::tempfile_in(&parent).map_err(failed)?).map_err(failed)?;
    report.add_for(
        MeasuredSystem::Machine,
        "fdatasync of 4 KiB, one writer",
        "1/s",
        &[syncs],
    );
    interrupt.check()?;
    for (bytes, name) in [
        (1, "loopback round trip, 1 byte"),
        (300, "loopback round trip, 300 bytes and 4 back"),
    ] {
        let rate = round_trips(bytes).map_err(failed)?;
        report.add_for(MeasuredSystem::Machine, name, "1/s", &[rate]);
        interrupt.check()?;
    }
    Ok(())
}

fn sync_rate(file: &File) -> std::io::Result<f64> {
    let block = [0x5a; BLOCK_BYTES];
    for at in 0..FILE_BLOCKS {
        file.write_all_at(&block, at * BLOCK_BYTES as u64)?;
    }
    file.sync_all()?;
    let started = Instant::now();
    let mut syncs = 0;
    while started.elapsed() < MEASUREMENT_TIME && syncs < SYNCS_MAX {
        file.write_all_at(&block, u64::from(syncs) % FILE_BLOCKS * BLOCK_BYTES as u64)?;
        file.sync_data()?;
        syncs += 1;
    }
    Ok(f64::from(syncs) / started.elapsed().as_secs_f64())
}

/// Rate of sequential round trips with a request of `bytes` and a response of up to four bytes.
fn round_trips(bytes: usize) -> std::io::Result<f64> {
    let response_bytes = bytes.min(4);
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let mut client = TcpStream::connect(listener.local_addr()?)?;
    let (mut server, _) = listener.accept()?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let echo = std::thread::spawn(move || {
        let mut message = vec![0; bytes];
        // Ends when the other side closes.
        while server.read_exact(&mut message).is_ok() && server.write_all(&message[..response_bytes]).is_ok() {}
    });
    let (message, mut response) = (vec![0x5a; bytes], vec![0; response_bytes]);
    let started = Instant::now();
    let mut trips = 0u32;
    while started.elapsed() < MEASUREMENT_TIME {
        client.write_all(&message)?;
        client.read_exact(&mut response)?;
        trips += 1;
    }
    let rate = f64::from(trips) / started.elapsed().as_secs_f64();
    drop(client);
    echo.join()
        .map_err(|_| std::io::Error::other("the echo thread panicked"))?;
    Ok(rate)
}
