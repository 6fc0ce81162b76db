//! The shared limits in which each tenant has a reserved share, as labelled in `holdfast_tenant_share_refusals_total`.

use actors::id::TenantId;

use crate::catalog::Tenants;

/// A limit that all tenants of a cluster or a node share.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Resource {
    ShardQueue,
    InflightBytes,
    DeviceConnections,
    PendingConnects,
    HttpConnections,
    HttpKeepAlive,
    HttpResponseBytes,
    EventSubscribers,
    MethodCalls,
    MethodCallBytes,
    RuleMethodCalls,
    RouteBatches,
    ImageUploads,
    ImageDownloads,
    ConsumerConnections,
    KafkaFetchSlots,
    KafkaGroups,
    AmqpPartitions,
    Images,
    ImageBytes,
    Routes,
    EnrollmentGroups,
    AccessPolicies,
    ApiTokens,
}

impl Resource {
    fn label(self) -> &'static str {
        match self {
            Self::ShardQueue => "shard_queue",
            Self::InflightBytes => "inflight_bytes",
            Self::DeviceConnections => "device_connections",
            Self::PendingConnects => "pending_connects",
            Self::HttpConnections => "http_connections",
            Self::HttpKeepAlive => "http_keep_alive",
            Self::HttpResponseBytes => "http_response_bytes",
            Self::EventSubscribers => "event_subscribers",
            Self::MethodCalls => "method_calls",
            Self::MethodCallBytes => "method_call_bytes",
            Self::RuleMethodCalls => "rule_method_calls",
            Self::RouteBatches => "route_batches",
            Self::ImageUploads => "image_uploads",
            Self::ImageDownloads => "image_downloads",
            Self::ConsumerConnections => "consumer_connections",
            Self::KafkaFetchSlots => "kafka_fetch_slots",
            Self::KafkaGroups => "kafka_groups",
            Self::AmqpPartitions => "amqp_partitions",
            Self::Images => "images",
            Self::ImageBytes => "image_bytes",
            Self::Routes => "routes",
            Self::EnrollmentGroups => "enrollment_groups",
            Self::AccessPolicies => "access_policies",
            Self::ApiTokens => "api_tokens",
        }
    }

    /// Counts attempts that were rejected or delayed because `tenant` had used its share. Allocates, so per-message
    /// callers report in batches.
    pub fn count_refusals(self, tenants: &Tenants, tenant: TenantId, count: u64) {
        if let Some(tenant) = tenants.get(tenant) {
            let labels = [("tenant", tenant.name.clone()), ("resource", self.label().to_owned())];
            metrics::counter!("holdfast_tenant_share_refusals_total", &labels).increment(count);
        }
    }
}
