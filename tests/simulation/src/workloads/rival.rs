//! A second client that keeps taking over a device's session.

use std::rc::Rc;
use std::time::Duration;

use rand::Rng;
use simulator::history::ConnectionEventKind;
use simulator::protocol::SimMqttVersion;
use tokio::time::timeout;

use super::device::record_event;
use super::{device_key, mqtt};
use crate::machine::time::sleep_ms;
use crate::world::{Phase, Violation, World};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

pub async fn run(world: Rc<World>, device: u32) -> Result<(), Violation> {
    let (mut rng, id) = (world.seeds.rng(format!("rival {device}")), device_key(device).device);
    while world.phase.get() == Phase::Faults {
        record_event(&world, device, ConnectionEventKind::RivalAsked);
        let connect = mqtt::connect(&world, world.random_node(&mut rng), id.as_str(), SimMqttVersion::V5);
        if let Ok(Ok(client)) = timeout(CONNECT_TIMEOUT, connect).await {
            record_event(&world, device, ConnectionEventKind::RivalConnected);
            sleep_ms(rng.random_range(0..1_000)).await;
            let _ = client.disconnect().await;
        }
        sleep_ms(rng.random_range(100..2_000)).await;
    }
    Ok(())
}
