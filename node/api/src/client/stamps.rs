//! Client methods for stamps and the replication of tenants.

use reqwest::Method;

use super::{escape, query, ApiClient, ApiResponse, ClientError};
use crate::stamps::{
    AppliedConflicts, ApplyConflictsBody, ConflictList, CreateInvitationBody, DeviceRootList, FailoverBody,
    InvitationView, LinkStampBody, ReplicateBody, ReplicationView, ResumeBody, StampsView, StandbyCheckView,
    SwitchoverBody, VerificationView,
};

const PATH: &str = "/api/v1/stamps";

type Response<T> = Result<ApiResponse<T>, ClientError>;

fn path(tenant: &str, rest: &str) -> String {
    format!("/api/v1/tenants/{}/{rest}", escape(tenant))
}

/// A filter of conflicts.
type DeviceAndObject<'a> = (Option<&'a str>, Option<&'a str>);

fn conflicts_path(tenant: &str, (device, object): DeviceAndObject<'_>, bound: (&str, Option<String>)) -> String {
    let pairs = [
        ("device", device.map(str::to_owned)),
        ("object", object.map(str::to_owned)),
        bound,
    ];
    path(tenant, &format!("conflicts{}", query(&pairs)))
}

impl ApiClient {
    pub async fn stamps(&self) -> Response<StampsView> {
        self.get_as(PATH).await
    }

    pub async fn invite_stamp(&self, body: &CreateInvitationBody) -> Response<InvitationView> {
        self.send_as(Method::POST, &format!("{PATH}/invitations"), Some(body))
            .await
    }

    pub async fn link_stamp(&self, body: &LinkStampBody) -> Response<StampsView> {
        self.send_as(Method::POST, PATH, Some(body)).await
    }

    pub async fn unlink_stamp(&self, name: &str) -> Response<()> {
        self.send_as(Method::DELETE, &format!("{PATH}/{}", escape(name)), None::<&()>)
            .await
    }

    pub async fn replication(&self, tenant: &str) -> Response<ReplicationView> {
        self.get_as(&path(tenant, "replication")).await
    }

    pub async fn check_standby(&self, tenant: &str) -> Response<StandbyCheckView> {
        self.get_as(&path(tenant, "replication/check")).await
    }

    pub async fn device_roots(&self, tenant: &str) -> Response<DeviceRootList> {
        self.get_as(&path(tenant, "device-roots")).await
    }

    pub async fn forget_device_roots(&self, tenant: &str, stamp: &str) -> Response<()> {
        let path = path(tenant, &format!("device-roots/{}", escape(stamp)));
        self.send_as(Method::DELETE, &path, None::<&()>).await
    }

    pub async fn replicate(&self, tenant: &str, body: &ReplicateBody) -> Response<ReplicationView> {
        self.send_as(Method::PUT, &path(tenant, "replication"), Some(body))
            .await
    }

    pub async fn stop_replication(&self, tenant: &str, force: bool) -> Response<ReplicationView> {
        self.send_as(
            Method::DELETE,
            &path(tenant, &format!("replication?force={force}")),
            None::<&()>,
        )
        .await
    }

    pub async fn verify_replication(&self, tenant: &str) -> Response<VerificationView> {
        self.send_as(Method::POST, &path(tenant, "replication/verify"), None::<&()>)
            .await
    }

    pub async fn resume_tenant(&self, tenant: &str, body: &ResumeBody) -> Response<ReplicationView> {
        self.send_as(Method::POST, &path(tenant, "replication/resume"), Some(body))
            .await
    }

    pub async fn switchover(&self, tenant: &str, body: &SwitchoverBody) -> Response<ReplicationView> {
        self.send_as(Method::POST, &path(tenant, "switchover"), Some(body))
            .await
    }

    pub async fn abort_switchover(&self, tenant: &str) -> Response<ReplicationView> {
        self.send_as(Method::DELETE, &path(tenant, "switchover"), None::<&()>)
            .await
    }

    pub async fn failover(&self, tenant: &str, body: &FailoverBody) -> Response<ReplicationView> {
        self.send_as(Method::POST, &path(tenant, "failover"), Some(body)).await
    }

    /// The first page of all conflicts.
    pub async fn conflicts(&self, tenant: &str) -> Response<ConflictList> {
        self.conflict_page(tenant, (None, None), None).await
    }

    pub async fn conflict_page(
        &self,
        tenant: &str,
        filter: DeviceAndObject<'_>,
        after: Option<String>,
    ) -> Response<ConflictList> {
        self.get_as(&conflicts_path(tenant, filter, ("after", after))).await
    }

    /// Deletes those that were found by `until`.
    pub async fn clear_conflicts(&self, tenant: &str, filter: DeviceAndObject<'_>, until: String) -> Response<()> {
        let path = conflicts_path(tenant, filter, ("until", Some(until)));
        self.send_as(Method::DELETE, &path, None::<&()>).await
    }

    pub async fn apply_conflicts(&self, tenant: &str, body: &ApplyConflictsBody) -> Response<AppliedConflicts> {
        self.send_as(Method::POST, &path(tenant, "conflicts/apply"), Some(body))
            .await
    }
}
