//! Rewraps a tenant's keys after a root key rotation, so that the old root key can be removed.

use actors::audit::AuditOrigin;
use actors::device::{
    Command, CommandResponse, CredentialsKind, DeviceView, KeyProtection, Precondition, Refusal, RootId, SecretKey,
};
use actors::id::{DeviceId, DeviceKey};
use actors::ports::CallError;
use actors::time::Timestamp;
use cluster::admin::{AdminRejection, AdminRejectionKind, AnyAdminRequest, PutEnrollment};
use cluster::catalog::policy::WhichKey;
use cluster::catalog::PolicyChange;
use cluster::state_kinds::{InRewrap, RowKind};
use futures::stream::{self, StreamExt as _, TryStreamExt as _};
use futures::TryFutureExt as _;
use node_api::rewrap::RewrapReport;
use node_backend::{TenantCallError, TenantClient};
use node_est::ca::DeviceCa;

/// Number of devices rewrapped concurrently, so that their writes share commits.
const CONCURRENCY: usize = 32;

enum RewrapOutcome {
    Wrapped,
    Unchanged,
    OutOfReach,
}

#[derive(Debug, thiserror::Error)]
pub enum RewrapError {
    #[error("this cluster has no root key, so keys are stored unwrapped; see docs/security/encryption.md")]
    NoRootKey,
    #[error(
        "this node wraps keys with the root key {local}, but the cluster uses {in_use}. This is temporary after a \
         node restart, so retry. If it persists, give every node the same first line in security.root_key_file, \
         restart the nodes that differed, and retry"
    )]
    OtherRootKey { local: RootId, in_use: String },
    #[error(
        "failed to rewrap the keys of device {0} because of concurrent changes, so they may still need the old root \
         key; run the rewrap again"
    )]
    Contended(DeviceId),
    /// The catalog rejected the change to an enrollment group.
    #[error(transparent)]
    GroupRejected(AdminRejection),
    /// The catalog rejected the change to a policy or to the device CA.
    #[error(transparent)]
    Rejected(AdminRejection),
    #[error(transparent)]
    Call(#[from] TenantCallError),
}

/// One step of a rewrap: optionally the keys in the catalog, then one page of devices. Repeating it is safe.
pub struct KeyRewrap<'a> {
    client: TenantClient<'a>,
    by: AuditOrigin,
    roots: KeyProtection,
    root: RootId,
    report: RewrapReport,
}

impl<'a> KeyRewrap<'a> {
    pub fn new(client: TenantClient<'a>, by: AuditOrigin) -> Result<Self, RewrapError> {
        let roots = client.backend.key_protection();
        let root = roots.root().ok_or(RewrapError::NoRootKey)?;
        let report = RewrapReport {
            root: root.to_string(),
            ..RewrapReport::default()
        };
        Ok(Self {
            client,
            by,
            roots,
            root,
            report,
        })
    }

    pub fn root(&self) -> RootId {
        self.root
    }

    /// Checks that this node's first root key, which wraps keys, is the one that the cluster uses. Otherwise the
    /// rewrapped keys would depend on the root key that is to be removed.
    pub fn check_root(&self, in_use: Option<RootId>) -> Result<(), RewrapError> {
        check_in_use(self.root, in_use)
    }

    pub async fn catalog_keys(&mut self) -> Result<(), RewrapError> {
        for kind in RowKind::ALL {
            match kind.lifecycle().rewrap {
                InRewrap::EnrollmentKeys => self.groups().await?,
                InRewrap::PolicyKeys => self.policies().await?,
                InRewrap::DeviceCaKeys => self.device_ca().await?,
                // Devices follow page by page, and `groups` covers both layouts.
                InRewrap::DeviceKeys | InRewrap::InlineEnrollmentKeys | InRewrap::ActiveRoot | InRewrap::NoKeys => {}
            }
        }
        Ok(())
    }

    pub async fn finish_with_devices(mut self, devices: &[DeviceView]) -> Result<RewrapReport, RewrapError> {
        let has_keys = |view: &&DeviceView| {
            matches!(
                view.credentials,
                CredentialsKind::Keys | CredentialsKind::Issued(_) | CredentialsKind::Password
            )
        };
        let outcomes: Vec<_> = stream::iter(devices.iter().filter(has_keys))
            .map(|view| self.device(view).map_ok(move |outcome| (view, outcome)))
            .buffer_unordered(CONCURRENCY)
            .try_collect()
            .await?;
        for (view, outcome) in outcomes {
            self.count(format!("device {}", view.id), outcome);
        }
        Ok(self.report)
    }

    /// Writes a device's keys again. The device actor changes them only if another root key wrapped them.
    async fn device(&self, view: &DeviceView) -> Result<RewrapOutcome, RewrapError> {
        /// Attempts in case of concurrent updates to the registration.
        const ATTEMPTS_MAX: usize = 5;
        let key = DeviceKey::new(self.client.tenant, view.id.clone());
        let backend = self.client.backend;
        for _ in 0..ATTEMPTS_MAX {
            // Not audited, because the keys are not returned to the caller.
            let read = backend
                .call(&key, Command::ReadCredentials, self.client.remaining())
                .await;
            let (credentials, etag) = match read {
                Ok(reply) => match reply.answer {
                    CommandResponse::Credentials { credentials, etag, .. } => (credentials, etag),
                    other => return Err(TenantCallError::UnexpectedReply(other.into()).into()),
                },
                Err(CallError::Refused(Refusal::RootKeyUnavailable { .. })) => return Ok(RewrapOutcome::OutOfReach),
                // The device was deleted concurrently.
                Err(CallError::Refused(Refusal::NotRegistered)) => return Ok(RewrapOutcome::Unchanged),
                Err(error) => return Err(TenantCallError::Read(error).into()),
            };
            let condition = Precondition::Etag(etag);
            let command = Command::Audited {
                by: Box::new(self.by.clone()),
                command: Box::new(Command::SetCredentials { credentials, condition }),
            };
            match backend.call(&key, command, self.client.remaining()).await {
                Ok(reply) if reply.receipt.is_some() => return Ok(RewrapOutcome::Wrapped),
                Ok(_) => return Ok(RewrapOutcome::Unchanged),
                Err(CallError::Refused(Refusal::StaleVersion { .. })) => {}
                Err(CallError::Refused(Refusal::NotRegistered)) => return Ok(RewrapOutcome::Unchanged),
                Err(error) => return Err(TenantCallError::Write(error).into()),
            }
        }
        Err(RewrapError::Contended(view.id.clone()))
    }

    async fn device_ca(&mut self) -> Result<(), RewrapError> {
        let (mut ca, revision) = match DeviceCa::read(&self.client.backend.definitions(), self.client.tenant) {
            Ok(Some(stored)) => stored,
            Ok(None) => return Ok(()),
            Err(error) => {
                error.log();
                self.count(error.to_string(), RewrapOutcome::OutOfReach);
                return Ok(());
            }
        };
        let outcome = match ca.rewrap(self.client.tenant, self.roots) {
            Ok(true) => {
                let change = Box::new(ca.put_change(self.client.tenant, revision));
                self.admin(change.into()).await?.map_err(RewrapError::Rejected)?;
                RewrapOutcome::Wrapped
            }
            Ok(false) => RewrapOutcome::Unchanged,
            Err(_) => RewrapOutcome::OutOfReach,
        };
        self.count("device CA".to_owned(), outcome);
        Ok(())
    }

    async fn groups(&mut self) -> Result<(), RewrapError> {
        let catalog = self.client.backend.catalog();
        for (id, group) in catalog
            .groups_of(self.client.tenant)
            .filter(|(_, group)| group.has_keys())
        {
            let name = format!("enrollment group {id}");
            if self.is_current(&group.primary) && self.is_current(&group.secondary) {
                self.count(name, RewrapOutcome::Unchanged);
                continue;
            }
            let Ok(plain) = group.with_plaintext_keys((self.client.tenant, id), self.roots) else {
                self.count(name, RewrapOutcome::OutOfReach);
                continue;
            };
            let request = PutEnrollment {
                tenant: self.client.tenant,
                id: id.to_owned(),
                if_version: Some(group.version),
                group: Box::new(plain),
            };
            self.admin(request.into()).await?.map_err(RewrapError::GroupRejected)?;
            self.count(name, RewrapOutcome::Wrapped);
        }
        Ok(())
    }

    /// Rewraps each policy key with a compare-and-swap, so that a concurrently replaced key is not restored.
    async fn policies(&mut self) -> Result<(), RewrapError> {
        let access = self.client.backend.access().borrow().clone();
        for (name, policy) in access.policies_of(self.client.tenant) {
            let Ok(plain) = policy.with_plaintext_keys((self.client.tenant, name), self.roots) else {
                self.count(format!("policy {name}"), RewrapOutcome::OutOfReach);
                continue;
            };
            let keys = [
                (WhichKey::Primary, &policy.primary, plain.primary),
                (WhichKey::Secondary, &policy.secondary, plain.secondary),
            ];
            let mut outcome = RewrapOutcome::Unchanged;
            for (which, stored, key) in keys {
                if self.is_current(stored) {
                    continue;
                }
                let change = PolicyChange::Renew {
                    tenant: self.client.tenant,
                    name: name.to_owned(),
                    which,
                    former: Some(stored.digest()),
                    key,
                    at: Timestamp(0),
                };
                match self.admin(change.into()).await? {
                    Ok(()) => outcome = RewrapOutcome::Wrapped,
                    // The key was deleted, or replaced by one that the current root key wraps.
                    Err(rejection) if rejection.kind == AdminRejectionKind::NotFound => {}
                    Err(rejection) => return Err(RewrapError::Rejected(rejection)),
                }
            }
            self.count(format!("policy {name}"), outcome);
        }
        Ok(())
    }

    async fn admin(&self, request: AnyAdminRequest) -> Result<Result<(), AdminRejection>, TenantCallError> {
        let client = self.client;
        let call = client.backend.admin(Some(self.by.clone()), request, client.remaining());
        Ok(client.finish(call).await.map_err(TenantCallError::Write)?.map(drop))
    }

    fn is_current(&self, key: &SecretKey) -> bool {
        key.wrapped().is_some_and(|wrapped| wrapped.root == self.root)
    }

    fn count(&mut self, name: String, outcome: RewrapOutcome) {
        self.report.looked_at += 1;
        match outcome {
            RewrapOutcome::Wrapped => self.report.wrapped += 1,
            RewrapOutcome::Unchanged => {}
            RewrapOutcome::OutOfReach => self.report.out_of_reach.push(name),
        }
    }
}

fn check_in_use(local: RootId, in_use: Option<RootId>) -> Result<(), RewrapError> {
    if in_use == Some(local) {
        return Ok(());
    }
    let in_use = in_use.map_or_else(|| "none yet".to_owned(), |root| root.to_string());
    Err(RewrapError::OtherRootKey { local, in_use })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Otherwise the old root key could be removed while every key still depends on it.
    #[test]
    fn rewrap_requires_the_active_root_key() {
        let former = RootId([1; 8]);
        let new = RootId([2; 8]);
        assert!(check_in_use(new, Some(new)).is_ok());
        for in_use in [Some(new), None] {
            let reason = check_in_use(former, in_use).expect_err("refused").to_string();
            assert!(
                reason.contains(&former.to_string()) && reason.contains("security.root_key_file"),
                "{reason}"
            );
        }
    }
}
