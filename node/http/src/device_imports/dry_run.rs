//! Predicts the results of an import from the current registrations, with the device logic that would decide them.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use actors::device::{apply, decide, AssignmentChange, Command, CommandResponse, DeviceState, Policy, Refusal};
use actors::id::{DeviceId, DeviceKey, MODULES_PER_DEVICE_MAX};
use node_api::device_imports::EarlierDryRuns;
use node_base::clock::now;

use super::is_registered;
use crate::context::HttpRequestContext;
use crate::devices::{modules, remaining_device_quota};
use crate::problem::{AccessKind, HttpProblem, ProblemKind};

pub struct ImportDryRun {
    policy: Policy,
    /// The quota, and the number of devices that still fit.
    quota: RefCell<Option<(u64, u64)>>,
    new_devices: RefCell<BTreeSet<String>>,
    /// By device.
    new_modules: RefCell<BTreeMap<String, usize>>,
    /// The device of each alias that this request has claimed.
    new_aliases: RefCell<BTreeMap<DeviceId, DeviceId>>,
}

impl ImportDryRun {
    pub async fn new(context: &HttpRequestContext, earlier: EarlierDryRuns) -> Self {
        let remaining = remaining_device_quota(context).await;
        let tenants = context.app.backend.tenants().borrow().clone();
        let quota = tenants.get(context.tenant).and_then(|tenant| tenant.quota.devices);
        let control = context.app.control.get();
        Self {
            policy: control.map(|control| control.current().policy()).unwrap_or_default(),
            quota: RefCell::new(quota.zip(remaining.map(|count| count.saturating_sub(earlier.created)))),
            new_devices: RefCell::new(earlier.devices.into_iter().collect()),
            new_modules: RefCell::default(),
            new_aliases: RefCell::default(),
        }
    }

    /// Fails as `command`, which creates the device, would.
    pub async fn create(
        &self,
        context: &HttpRequestContext,
        device: &DeviceKey,
        command: Command,
    ) -> Result<(), HttpProblem> {
        if is_registered(context, device).await? {
            return Err(refused(Refusal::AlreadyRegistered));
        }
        self.simulate(device, std::slice::from_ref(&command))?;
        if let Some(change) = command.assignment_change() {
            self.claim_login(context, device, change).await?;
        }
        let owner = device.device.owner().to_owned();
        let Some(parent) = device.parent() else {
            if let Some((max, remaining)) = &mut *self.quota.borrow_mut() {
                *remaining = remaining
                    .checked_sub(1)
                    .ok_or_else(|| refused(Refusal::TenantFull { max: *max }))?;
            }
            self.new_devices.borrow_mut().insert(owner);
            return Ok(());
        };
        let is_new = self.new_devices.borrow().contains(&owner);
        if !is_new && !is_registered(context, &parent).await? {
            return Err(refused(Refusal::NotRegistered));
        }
        let existing = if is_new {
            0
        } else {
            modules(context, &parent).await?.registered.len()
        };
        let mut new_modules = self.new_modules.borrow_mut();
        let added = new_modules.entry(owner).or_default();
        if existing + *added >= MODULES_PER_DEVICE_MAX {
            return Err(refused(Refusal::TooManyModules));
        }
        *added += 1;
        Ok(())
    }

    /// Fails if another device has the new login, in the cluster or in this request.
    pub async fn claim_login(
        &self,
        context: &HttpRequestContext,
        device: &DeviceKey,
        change: &AssignmentChange,
    ) -> Result<(), HttpProblem> {
        let Some(Some(login)) = &change.login else {
            return Ok(());
        };
        let alias = DeviceKey::new(device.tenant, login.digest().alias());
        let stored = match context.call(&alias, Command::ReadDevice, AccessKind::Read).await {
            Ok(reply) => match reply.answer {
                CommandResponse::Device(view) => view.gateway,
                _ => None,
            },
            Err(problem) if problem.kind == ProblemKind::DeviceNotFound => None,
            Err(problem) => return Err(problem),
        };
        let mut aliases = self.new_aliases.borrow_mut();
        let first = stored.unwrap_or_else(|| device.device.clone());
        let holder = aliases.entry(alias.device).or_insert(first).clone();
        if holder == device.device {
            Ok(())
        } else {
            Err(refused(Refusal::LoginTaken { device: holder }))
        }
    }

    /// Runs the commands on a device that is not registered yet, in memory.
    pub fn simulate(&self, device: &DeviceKey, commands: &[Command]) -> Result<(), HttpProblem> {
        let (mut state, now) = (DeviceState::default(), now());
        for command in commands {
            for event in decide(device, &state, command, &self.policy, now).map_err(refused)? {
                apply(&mut state, &event, now).map_err(|_| refused(Refusal::Quarantined))?;
            }
        }
        Ok(())
    }
}

fn refused(refusal: Refusal) -> HttpProblem {
    HttpProblem::of_refusal(refusal, AccessKind::Write)
}
