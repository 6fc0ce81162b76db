//! Links two stamps. The inviter passes its address, its public key and a one-time secret to the other stamp's operator;
//! the invited stamp presents the secret over a connection on which both prove their keys.

use std::time::Duration;

use actors::audit::AuditOrigin;
use actors::level::Level;
use actors::ports::CallError;
use actors::time::Timestamp;
use cluster::catalog::stamps::{LinkedStamp, PendingInvitation, StampChange, StampIdentity, StampProfile, STAMPS_MAX};
use cluster::catalog::{tenants, token};
use serde::{Deserialize, Serialize};

use crate::protocol::LinkRequest;
use crate::{Result, StampError, StampService};

const INVITATION_LIFETIME_MS: u64 = 24 * 3_600_000;

/// Contains a secret.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Invitation {
    pub inviter: LinkedStamp,
    pub invitee: String,
    pub expires: Timestamp,
    secret: String,
}

fn check_name(name: &str) -> Result<()> {
    let rule = "it must have 1 to 32 characters from a-z, 0-9 and '-', start with a letter and not end with '-'";
    if tenants::is_valid_name(name) {
        Ok(())
    } else {
        Err(StampError::Invalid(format!("invalid stamp name {name:?}; {rule}")))
    }
}

impl StampService {
    /// A stamp with a configured name numbers its tenants in its own range from the start.
    pub(crate) async fn identify_at_start(&self) {
        let Some(name) = &self.settings.name else { return };
        self.cluster.wait_for_level(Level::STAMPS).await;
        while self.stamps().identity.is_none() {
            if self.identify(name).await.is_err() {
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        }
        if let Some(stored) = self.stamps().name().filter(|stored| stored != name) {
            tracing::warn!(
                stored,
                configured = name,
                "stamp.name is not in effect; it changes only while the stamp has no links"
            );
        }
    }

    async fn identify(&self, name: &str) -> Result<()> {
        check_name(name)?;
        if self.cluster.level() < Level::STAMPS {
            let reason = "stamps require all nodes to be upgraded; run `holdfast cluster upgrade --finish`";
            return Err(StampError::Conflict(reason.to_owned()));
        }
        self.sync_catalog().await?;
        let stamps = self.stamps();
        let fixed = stamps
            .name()
            .filter(|_| !stamps.peers.is_empty())
            .or(self.settings.name.as_deref());
        match fixed {
            Some(own) if own != name => Err(StampError::Conflict(format!("this stamp is called {own}, not {name}"))),
            _ if stamps.name() == Some(name) => Ok(()),
            _ => {
                self.change(
                    StampChange::Identify(StampIdentity {
                        name: name.to_owned(),
                        salt: self.cluster.random_bytes()?,
                    }),
                    None,
                )
                .await
            }
        }
    }

    /// Without `own_name` or `stamp.name`, a stamp that has no name yet is named after its cluster.
    pub async fn invite(&self, invitee: &str, own_name: Option<&str>, by: AuditOrigin) -> Result<Invitation> {
        check_name(invitee)?;
        self.sync_catalog().await?;
        let stamps = self.stamps();
        let cluster_id = self.cluster.id().to_ascii_lowercase();
        let linked_as = stamps.name().filter(|_| !stamps.peers.is_empty());
        let name = own_name
            .or(linked_as)
            .or(self.settings.name.as_deref())
            .or(stamps.name());
        let generated = format!("stamp-{:06x}", xxhash_rust::xxh3::xxh3_64(cluster_id.as_bytes()) >> 40);
        let name = name
            .or(tenants::is_valid_name(&cluster_id).then_some(&cluster_id))
            .unwrap_or(&generated);
        if name == invitee {
            return Err(StampError::Invalid(format!(
                "this stamp is called {name} itself; name the stamp that is to be invited"
            )));
        }
        self.check_capacity(invitee)?;
        self.identify(name).await?;
        let secret = token::hex(&self.cluster.random_bytes()?);
        let expires = self.now().plus_millis(INVITATION_LIFETIME_MS);
        let pending = PendingInvitation {
            hash: token::hash(&secret),
            expires,
        };
        self.change(StampChange::Invite(invitee.to_owned(), pending), Some(by))
            .await?;
        let (profile, salt) = self.profile().zip(self.salt()).ok_or(CallError::Unknown)?;
        let inviter = LinkedStamp {
            profile,
            public_key: self.transport.public_key(&salt),
        };
        Ok(Invitation {
            inviter,
            invitee: invitee.to_owned(),
            expires,
            secret,
        })
    }

    /// Idempotent. Linking a stamp again replaces its key and addresses.
    pub async fn link(&self, invitation: Invitation, by: AuditOrigin) -> Result<()> {
        let Invitation {
            mut inviter,
            invitee,
            secret,
            ..
        } = invitation;
        check_name(&inviter.profile.name)?;
        if self
            .salt()
            .is_some_and(|salt| self.transport.public_key(&salt) == inviter.public_key)
        {
            return Err(StampError::Invalid(format!(
                "this stamp created the invitation; use it on stamp {invitee}"
            )));
        }
        self.identify(&invitee).await?;
        self.check_capacity(&inviter.profile.name)?;
        let profile = self.profile().ok_or(CallError::Unknown)?;
        let announced: StampProfile = self.call_stamp(&inviter, LinkRequest::Join { secret, profile }).await?;
        inviter.profile = StampProfile {
            name: inviter.profile.name,
            ..announced
        };
        self.change(StampChange::Link(inviter), Some(by)).await
    }

    pub(crate) async fn admit(&self, public_key: &[u8], secret: &str, profile: StampProfile) -> Result<StampProfile> {
        self.sync_catalog().await?;
        let stamps = self.stamps();
        let name = profile.name.clone();
        let is_repeated = stamps
            .peers
            .get(&name)
            .is_some_and(|known| known.public_key == public_key);
        // Both sides are hashes, so the comparison need not be constant-time.
        let is_invited = |it: &PendingInvitation| it.hash == token::hash(secret) && self.now() < it.expires;
        if !is_repeated && !stamps.invitations.get(&name).is_some_and(is_invited) {
            return Err(StampError::Conflict(format!(
                "the invitation has expired, was used or was replaced; create another with \
                 `holdfast stamp invite {name}` on the inviting stamp"
            )));
        }
        let by = AuditOrigin {
            who: format!("stamp:{name}"),
            ..self.actor("stamp link")
        };
        self.change(
            StampChange::Link(LinkedStamp {
                profile,
                public_key: public_key.to_vec(),
            }),
            Some(by),
        )
        .await?;
        Ok(self.profile().ok_or(CallError::Unknown)?)
    }

    /// Removes this stamp's side of a link, or revokes an invitation.
    ///
    /// # Errors
    /// Fails if the stamp is unknown, or a tenant needs the link.
    pub async fn unlink(&self, peer: &str, by: AuditOrigin) -> Result<()> {
        self.sync_catalog().await?;
        let stamps = self.stamps();
        if !stamps.peers.contains_key(peer) && !stamps.invitations.contains_key(peer) {
            return Err(not_linked(peer));
        }
        if let Some(tenant) = stamps.user_of(peer).map(|tenant| self.tenant_name(tenant)) {
            let advice = format!("run `holdfast tenant replicate {tenant} --stop` first");
            return Err(StampError::Conflict(format!(
                "tenant {tenant} needs the link to {peer}; {advice}"
            )));
        }
        if self
            .current_report()
            .await
            .links
            .get(peer)
            .is_some_and(|link| link.is_witnessed)
        {
            return Err(StampError::Conflict(format!(
                "this stamp is the witness of a tenant of stamp {peer}; run \
                 `holdfast tenant replicate NAME --to STAMP --no-witness` on the active stamp first"
            )));
        }
        self.change(StampChange::Unlink(peer.to_owned()), Some(by)).await
    }

    fn check_capacity(&self, peer: &str) -> Result<()> {
        let stamps = self.stamps();
        if stamps.peers.contains_key(peer) || stamps.peers.len() + 1 < STAMPS_MAX {
            Ok(())
        } else {
            Err(StampError::Conflict(format!(
                "the limit of {STAMPS_MAX} linked stamps is reached"
            )))
        }
    }
}

pub(crate) fn not_linked(stamp: &str) -> StampError {
    StampError::NotFound(format!(
        "stamp {stamp:?} is not linked; `holdfast stamp status` lists the links"
    ))
}
