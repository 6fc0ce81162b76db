//! Spawning of device actor futures.
//!
//! The spawner is injected so that a simulation can run the actors of all its nodes in one `LocalSet`, or schedule them
//! itself. This module does not depend on a particular thread or on an actix `System`.

use std::future::Future;
use std::pin::Pin;
use std::rc::Rc;
use std::task;

use actix::dev::ContextFut;
use actix::Context;

use super::device_actor::DeviceActor;

/// The future of one device actor; it never leaves its thread. Boxed because tokio rounds task sizes up to 128 bytes,
/// which measurably saves 50 bytes per active device.
pub struct DeviceTask(pub(super) Box<ContextFut<DeviceActor, Context<DeviceActor>>>);

impl Future for DeviceTask {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut task::Context<'_>) -> task::Poll<()> {
        Pin::new(&mut self.0).poll(context)
    }
}

/// Drives a device's task to completion. A panic must end only that task.
pub type DeviceSpawner = Rc<dyn Fn(DeviceTask)>;

/// Spawns on the `LocalSet` that is current when the host is called: an actix arbiter, a `tokio::task::LocalSet` or a
/// turmoil host.
pub fn local_set_spawner() -> DeviceSpawner {
    // tokio catches a task's panic at the task boundary, so the handle is not needed.
    Rc::new(|task| drop(actix_rt::spawn(task)))
}
