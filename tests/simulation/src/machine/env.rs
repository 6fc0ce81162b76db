//! The simulated implementations of the interfaces through which a node uses its machine.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::Path;
use std::sync::atomic::{AtomicI64, Ordering::Relaxed};
use std::sync::Arc;
use std::time::Duration;

use actix_rt::ArbiterHandle;
use actors::id::NodeId;
use actors::time::{Clock, Timestamp};
use cluster::env::{BackgroundWorker, EventLoops, NodeEnv, WatchdogCheck, WorkerPriority};
use cluster::storage::reserve::DiskSpace;
use cluster::storage::rocks::StateOptions;
use cluster::storage::segments::{LogFailureHandler, LogOptions, SegmentDirectory, SegmentLog};
use cluster::storage::{StateStore, StorageOpenError};
use cluster::transport::tls::PeerTls;
use cluster::transport::{AcceptedStream, ByteStream, PeerConnector, PeerListener};
use futures::future::{BoxFuture, FutureExt};
use rand::Rng;
use tokio::sync::mpsc::UnboundedReceiver;

use super::disk::Disk;
use super::network::{HostId, Network, TcpStream};
use super::time::{self, now_ms};
use crate::seeds::Seeds;

/// The address of a port of a simulated host.
pub fn address(host: HostId, port: u16) -> SocketAddr {
    (Ipv4Addr::new(10, 0, 0, host as u8), port).into()
}

/// The machine of one process.
#[derive(Clone)]
pub struct SimulatedEnv {
    pub node: NodeId,
    pub seeds: Seeds,
    pub arbiter: ArbiterHandle,
    pub network: Network,
    pub disk: Disk,
    /// Maximum duration of a sync or a background job on a healthy disk.
    pub disk_latency_max_ms: u64,
}

impl NodeEnv for SimulatedEnv {
    fn start_event_loops(&self, count: usize) -> EventLoops {
        EventLoops {
            handles: vec![self.arbiter.clone(); count],
            owned: Vec::new(),
        }
    }

    fn start_worker(&self, name: &str, _: WorkerPriority) -> io::Result<BackgroundWorker> {
        let (worker, mut jobs) = BackgroundWorker::without_thread();
        let (mut rng, latency_max_ms) = (self.seeds.rng(name), self.disk_latency_max_ms);
        let condition = self.disk.condition.clone();
        actix_rt::spawn(async move {
            while let Some(job) = jobs.recv().await {
                condition.wait(rng.random_range(0..=latency_max_ms)).await;
                job();
            }
        });
        Ok(worker)
    }

    fn start_watchdog(&self, interval: Duration, check: WatchdogCheck) -> io::Result<()> {
        actix_rt::spawn(async move {
            while check() {
                tokio::time::sleep(interval).await;
            }
        });
        Ok(())
    }

    fn connector(&self, _: Option<Arc<PeerTls>>) -> Arc<dyn PeerConnector> {
        Arc::new(self.clone())
    }

    fn open_log(
        &self,
        _: &Path,
        options: LogOptions,
        fatal: LogFailureHandler,
    ) -> Result<SegmentLog, StorageOpenError> {
        let (files, condition) = (self.disk.log.clone(), self.disk.condition.clone());
        let (log, writer) = SegmentLog::open_in(Arc::new(files.clone()), options, fatal)?;
        files.complete_io();
        let (mut rng, latency_max_ms) = (self.seeds.rng("log writer"), self.disk_latency_max_ms);
        actix_rt::spawn(writer.run_async(async move || {
            if files.is_syncing() {
                condition.wait(rng.random_range(1..=latency_max_ms)).await
            } else {
                condition.wait_while_hung().await
            }
            files.complete_io();
        }));
        Ok(log)
    }

    fn log_directory(&self, _: &Path, _: u64) -> io::Result<Box<dyn SegmentDirectory>> {
        Ok(Box::new(self.disk.log.clone()))
    }

    fn open_state(&self, _: &Path, _: StateOptions) -> Result<Arc<dyn StateStore>, StorageOpenError> {
        Ok(self.disk.state.clone())
    }

    fn disk_space(&self) -> Arc<dyn DiskSpace> {
        Arc::new(self.disk.clone())
    }
}

impl PeerConnector for SimulatedEnv {
    fn dial(&self, _: NodeId, address: SocketAddr) -> BoxFuture<'static, io::Result<Box<dyn ByteStream>>> {
        let (network, from) = (self.network.clone(), self.node);
        let connect = async move {
            let IpAddr::V4(ip) = address.ip() else {
                return Err(io::ErrorKind::HostUnreachable.into());
            };
            let stream = network.connect(from, ip.octets()[3].into(), address.port()).await?;
            Ok(Box::new(stream) as Box<dyn ByteStream>)
        };
        connect.boxed()
    }

    fn listen(&self, address: SocketAddr) -> io::Result<Box<dyn PeerListener>> {
        Ok(Box::new(SimulatedListener(
            self.network.listen(self.node, address.port()),
        )))
    }
}

struct SimulatedListener(UnboundedReceiver<TcpStream>);

impl PeerListener for SimulatedListener {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<AcceptedStream>> {
        let accept = async {
            Ok(AcceptedStream {
                stream: Box::new(self.0.recv().await.ok_or(io::ErrorKind::NotConnected)?),
                certified: None,
            })
        };
        accept.boxed()
    }
}

/// The clock of a simulated machine, as one process reads it.
pub struct MachineClock {
    pub wall_offset_ms: Arc<AtomicI64>,
    pub process_started_ms: u64,
    pub booted_ms: u64,
    /// Differs between machines and changes with every power cut.
    pub boot_id: u128,
}

impl Clock for MachineClock {
    fn now(&self) -> Timestamp {
        Timestamp(time::unix_ms_with_offset(self.wall_offset_ms.load(Relaxed)))
    }

    fn monotonic_ms(&self) -> u64 {
        now_ms().saturating_sub(self.process_started_ms)
    }

    fn steady_ms(&self) -> u64 {
        now_ms().saturating_sub(self.booted_ms)
    }

    fn boot(&self) -> u128 {
        self.boot_id
    }
}
