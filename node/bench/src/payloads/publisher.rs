//! Publishes binary payloads over MQTT 3.1.1 with QoS 1. The simulator's payloads are text.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use crate::harness::{HarnessError, Interrupt};
use crate::mqtt_client::{self, text, write_packet, CLEAN_SESSION};

/// Messages in flight per device.
const WINDOW: u16 = 16;
const PUBLISH_QOS_1: u8 = 0x32;
const PUBACK_BYTES: usize = 4;

pub struct BurstPublisher {
    /// With their topics.
    devices: Vec<(TcpStream, Vec<u8>)>,
    payloads: Vec<Vec<u8>>,
}

impl BurstPublisher {
    pub fn connect(endpoints: &[SocketAddr], devices: u32, payloads: &[Vec<u8>]) -> Result<Self, HarnessError> {
        let connect = |(number, endpoint)| {
            let id = format!("bench-{number}");
            let socket = mqtt_client::connect(endpoint, &id, CLEAN_SESSION)?;
            Ok((socket, text(&format!("devices/{id}/telemetry"))))
        };
        let devices = (0..devices)
            .zip(endpoints.iter().copied().cycle())
            .map(connect)
            .collect::<io::Result<_>>();
        Ok(Self {
            devices: devices.map_err(|error| HarnessError::new("failed to connect a device", error))?,
            payloads: payloads.to_vec(),
        })
    }

    /// Returns the number of messages, all of which are acknowledged.
    pub fn publish(&mut self, duration: Duration, interrupt: &Interrupt) -> Result<usize, HarnessError> {
        let failed = |error: io::Error| HarnessError::new("failed to publish", error);
        let (end, mut sent, mut burst) = (Instant::now() + duration, 0, Vec::new());
        loop {
            interrupt.check()?;
            let (is_first, is_last) = (sent == 0, sent > 0 && Instant::now() >= end);
            for (socket, topic) in &mut self.devices {
                if !is_first {
                    socket
                        .read_exact(&mut [0; PUBACK_BYTES * WINDOW as usize])
                        .map_err(failed)?;
                }
                burst.clear();
                for id in (1..=WINDOW).filter(|_| !is_last) {
                    write_packet(
                        &mut burst,
                        PUBLISH_QOS_1,
                        &[topic, &id.to_be_bytes(), &self.payloads[sent % self.payloads.len()]],
                    );
                    sent += 1;
                }
                socket.write_all(&burst).map_err(failed)?;
            }
            if is_last {
                return Ok(sent);
            }
        }
    }
}
