//! Runs three NATS servers on loopback, whose MQTT listeners store messages in a JetStream stream with three replicas.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use chaos::harness::{HarnessError, Interrupt};
use chaos::process::{ChildGuard, ProcessHandle};
use simulator::clients::mqtt::SimMqttClient;
use simulator::clients::within;
use simulator::protocol::{SimConnectOptions, SimMqttVersion};
use tempfile::TempDir;

const VERSION_MIN: (u32, u32) = (2, 9);
/// The first version with `sync_interval`.
const SYNC_VERSION_MIN: (u32, u32) = (2, 10);
const START_DEADLINE: Duration = Duration::from_secs(60);
/// A new NATS cluster sometimes refuses MQTT connections until the deadline.
const START_ATTEMPTS_MAX: u32 = 3;
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

pub struct NatsCluster {
    pub endpoints: Vec<SocketAddr>,
    servers: Vec<ChildGuard>,
    dir: TempDir,
}

impl NatsCluster {
    /// An installed server that is new enough.
    pub fn binary(syncs_always: bool) -> Option<&'static str> {
        let minimum = if syncs_always { SYNC_VERSION_MIN } else { VERSION_MIN };
        ["nats-server", "/usr/sbin/nats-server"].into_iter().find(|binary| {
            let output = Command::new(binary).arg("--version").output();
            output.is_ok_and(|output| version(&String::from_utf8_lossy(&output.stdout)) >= Some(minimum))
        })
    }

    /// Uses nine ports from `base_port`.
    pub fn start(
        parent: &Path,
        base_port: u16,
        syncs_always: bool,
        interrupt: &Interrupt,
    ) -> Result<Self, HarnessError> {
        let mut attempts = 1;
        loop {
            match Self::start_once(parent, base_port, syncs_always, interrupt) {
                Err(HarnessError::Failed(_)) if attempts < START_ATTEMPTS_MAX => attempts += 1,
                result => return result,
            }
        }
    }

    fn start_once(
        parent: &Path,
        base_port: u16,
        syncs_always: bool,
        interrupt: &Interrupt,
    ) -> Result<Self, HarnessError> {
        let failed = |error: io::Error| HarnessError::new("failed to start nats-server", error);
        let binary = Self::binary(syncs_always).ok_or_else(|| failed(io::ErrorKind::NotFound.into()))?;
        let dir = tempfile::Builder::new()
            .prefix("holdfast-")
            .tempdir_in(parent)
            .map_err(failed)?;
        let mut cluster = Self {
            endpoints: Vec::new(),
            servers: Vec::new(),
            dir,
        };
        let addresses =
            [0, 3, 6].map(|first| [0, 1, 2].map(|n| SocketAddr::from((Ipv4Addr::LOCALHOST, base_port + first + n))));
        let routes = addresses.map(|[.., peer]| format!("\"nats://{peer}\"")).join(", ");
        let sync = if syncs_always { ", sync_interval: always" } else { "" };
        for (number, [client, mqtt, peer]) in addresses.into_iter().enumerate() {
            let config = format!(
                "server_name: n{number}\nlisten: \"{client}\"\njetstream {{ store_dir: n{number}{sync} }}\n\
                 cluster {{ name: bench, listen: \"{peer}\", routes: [{routes}] }}\n\
                 mqtt {{ listen: \"{mqtt}\", stream_replicas: 3 }}\n"
            );
            let file = format!("n{number}.conf");
            std::fs::write(cluster.dir.path().join(&file), config).map_err(failed)?;
            let mut command = Command::new(binary);
            command.args(["-c", &file]).current_dir(cluster.dir.path());
            command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
            cluster.servers.push(ChildGuard(command.spawn().map_err(failed)?));
            cluster.endpoints.push(mqtt);
        }
        let runtime = simulator::run::api::runtime().map_err(failed)?;
        let deadline = Instant::now() + START_DEADLINE;
        loop {
            interrupt.sleep(Duration::from_secs(1))?;
            match runtime.block_on(within(RESPONSE_TIMEOUT, cluster.subscribe())) {
                Ok(()) => return Ok(cluster),
                Err(error) if Instant::now() > deadline => return Err(failed(error)),
                Err(_) => {}
            }
        }
    }

    pub fn processes(&self) -> Result<Vec<ProcessHandle>, HarnessError> {
        let handles = self.servers.iter().map(|server| ProcessHandle::from_pid(server.0.id()));
        handles
            .collect::<Result<_, _>>()
            .map_err(|error| HarnessError::new("nats-server", error))
    }

    /// Leaves an offline subscriber, without which NATS would discard each message after acknowledging it.
    async fn subscribe(&self) -> io::Result<()> {
        for endpoint in &self.endpoints {
            let id = format!("probe-{}", endpoint.port());
            SimMqttClient::open(*endpoint, SimMqttVersion::V311, &SimConnectOptions::new(&id, 0)).await?;
        }
        let options = SimConnectOptions {
            clean_start: false,
            ..SimConnectOptions::new("subscriber", 0)
        };
        let mut client = SimMqttClient::open(self.endpoints[0], SimMqttVersion::V311, &options).await?;
        // In version 2.9, `#` also matches the server's own events.
        client.subscribe_and_wait("devices/#").await
    }
}

fn version(output: &str) -> Option<(u32, u32)> {
    let mut numbers = output.split_once(": v")?.1.split('.').map(|number| number.parse().ok());
    numbers.next()?.zip(numbers.next()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_compared_as_numbers() {
        for (output, is_supported) in [
            ("nats-server: v2.10.27\n", true),
            ("nats-server: v2.9.10\n", false),
            ("", false),
        ] {
            assert_eq!(version(output) >= Some(SYNC_VERSION_MIN), is_supported, "{output}");
        }
    }
}
