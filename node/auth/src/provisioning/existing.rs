//! Finds the device that a registration refers to. Registration ids are case-insensitive and device ids are not, so the
//! device may exist under any spelling (`docs/internals/adr/0119`).

use std::collections::BTreeSet;
use std::time::Duration;

use actors::device::{Command, CommandResponse, DeviceView, Refusal, RegistrationStatus};
use actors::id::{DeviceId, DeviceKey};
use actors::ports::CallError;
use actors::time::Timestamp;
use tokio::time::Instant;

use super::{Registrant, Registrar, RegistrationError};

const SENT_SPELLING_TIMEOUT: Duration = Duration::from_secs(1);

impl Registrar {
    /// The registrant's device, or `None` if it is to be created as `default`, which has its id in lowercase.
    pub(super) async fn find_existing(
        &self,
        registrant: &Registrant,
        default: &DeviceKey,
        (now, deadline): (Timestamp, Instant),
    ) -> Result<Option<DeviceKey>, RegistrationError> {
        let sent = DeviceId::parse(&registrant.id).ok();
        let mut read = BTreeSet::from([default.device.clone()]);
        let mut found = self
            .read_spellings(registrant, default, read.clone(), (now, deadline))
            .await?;
        let mut is_sent_unread = false;
        if let Some(sent) = sent.clone().filter(|sent| *sent != default.device) {
            // If its shard has no leader, the search tells whether that shard is needed.
            let soon = deadline.min(Instant::now() + SENT_SPELLING_TIMEOUT);
            match self
                .read_spellings(registrant, default, [sent.clone()].into(), (now, soon))
                .await
            {
                Ok(device) => {
                    found.extend(device);
                    read.insert(sent);
                }
                Err(_) => is_sent_unread = true,
            }
        }
        // Otherwise, only an authenticated registrant may cause a request to every node.
        if is_sent_unread || found.is_empty() && self.enrollment(registrant, now).is_some() {
            // Leaves time to find the device in the next tenant of an allocation.
            let timeout = deadline.saturating_duration_since(Instant::now()) / 2;
            let key = DeviceKey::new(default.tenant, sent.clone().unwrap_or_else(|| default.device.clone()));
            let all = self.backend.id_spellings(&key, timeout).await;
            let all = all.map_err(|_| RegistrationError::Unavailable)?;
            let others = self.read_spellings(registrant, default, &all - &read, (now, deadline));
            found.extend(others.await?);
        }
        if found.len() <= 1 {
            return Ok(found.pop().map(|(key, _)| key));
        }
        let mut ranked = Vec::new();
        for (key, view) in found {
            let credentials = self.stored_credentials(&key, deadline).await?;
            let is_proven = credentials.as_ref().is_some_and(|it| self.proves(registrant, it, now));
            let may_claim = is_proven || credentials.is_none();
            // In descending order of precedence.
            let rank = [
                may_claim && view.status == RegistrationStatus::Disabled,
                key == *default && (registrant.individual.is_some() || may_claim && view.enrolled.is_some()),
                is_proven,
                sent.as_ref() == Some(&key.device),
            ];
            ranked.push((rank, key));
        }
        Ok(ranked.into_iter().max_by_key(|(rank, _)| *rank).map(|(_, key)| key))
    }

    /// Those of `ids` that are registered in the tenant of `default`, and may be the registrant's device.
    async fn read_spellings(
        &self,
        registrant: &Registrant,
        default: &DeviceKey,
        ids: BTreeSet<DeviceId>,
        (now, deadline): (Timestamp, Instant),
    ) -> Result<Vec<(DeviceKey, Box<DeviceView>)>, RegistrationError> {
        let mut found = Vec::new();
        for id in ids {
            let key = DeviceKey::new(default.tenant, id);
            match self.call(&key, Command::ReadDevice, deadline).await {
                Ok(CommandResponse::Device(view)) => {
                    if key == *default || self.is_candidate(registrant, &key, &view, (now, deadline)).await? {
                        found.push((key, view));
                    }
                }
                Err(CallError::Refused(Refusal::NotRegistered)) => {}
                Ok(_) | Err(_) => return Err(RegistrationError::Unavailable),
            }
        }
        Ok(found)
    }

    /// An individual enrollment replaces credentials, so it skips another spelling that belongs to a different device.
    /// A disabled device is never skipped, or it could return under a second id.
    async fn is_candidate(
        &self,
        registrant: &Registrant,
        key: &DeviceKey,
        view: &DeviceView,
        (now, deadline): (Timestamp, Instant),
    ) -> Result<bool, RegistrationError> {
        let Some(individual) = &registrant.individual else {
            return Ok(true);
        };
        let enrollment = individual.view.id.to_string();
        let is_own = view.enrolled.as_ref().is_some_and(|it| it.group == enrollment);
        if is_own || view.status == RegistrationStatus::Disabled {
            return Ok(true);
        }
        let credentials = self.stored_credentials(key, deadline).await?;
        Ok(credentials.is_none_or(|it| self.proves(registrant, &it, now)))
    }
}
