//! Produces to a Kafka topic. A device's records go to the partition that other producers would choose for its ID. A
//! record counts as accepted once all in-sync replicas have it.

use std::collections::BTreeMap;
use std::rc::Rc;

use futures::future::join_all;
use node_kafka::records::{encode_for_produce, RecordOrigin};

use super::broker::{check_error_code, KafkaBrokerConnection, KafkaBrokerId, KafkaTopicMetadata};
use super::kafka_cluster::KafkaCluster;
use super::{partition, unavailable_error, SinkError, IDLE_TIMEOUT};
use crate::batch::{RouteBatch, RouteRecord};

/// Upper limits for a produce request's overhead in bytes: in total, and per partition.
const REQUEST_OVERHEAD: usize = 512;
const PARTITION_OVERHEAD: usize = 8;

/// The produce request for one broker.
#[derive(Default)]
struct BrokerProduceRequest {
    /// The encoded record batch of each partition.
    batches: Vec<(usize, Vec<u8>)>,
    /// The feed offsets of the records in each batch.
    numbers: Vec<Vec<u64>>,
}

impl BrokerProduceRequest {
    fn bytes(&self) -> usize {
        let batches = self.batches.iter().map(|(_, batch)| PARTITION_OVERHEAD + batch.len());
        REQUEST_OVERHEAD + batches.sum::<usize>()
    }
}

pub struct KafkaSink {
    cluster: Rc<KafkaCluster>,
    connections: BTreeMap<KafkaBrokerId, KafkaBrokerConnection>,
}

impl KafkaSink {
    pub fn new(cluster: Rc<KafkaCluster>) -> Self {
        Self {
            cluster,
            connections: BTreeMap::new(),
        }
    }

    pub fn is_open(&self) -> bool {
        !self.connections.is_empty()
    }

    pub fn close(&mut self) {
        self.connections.clear();
    }

    pub fn close_idle(&mut self) {
        self.connections
            .retain(|_, connection| connection.used_at.elapsed() < IDLE_TIMEOUT);
    }

    /// # Errors
    /// Some partitions did not accept their records. Those that were accepted are marked in the batch.
    pub async fn send(&mut self, batch: &mut RouteBatch) -> Result<(), SinkError> {
        let topic = self.cluster.topic().await?;
        loop {
            let pending: Vec<&RouteRecord> = batch.pending().collect();
            if pending.is_empty() {
                return Ok(());
            }
            let requests = requests_within(self.cluster.request_bytes_max(), batch.source, &topic, &pending);
            let (accepted, mut failures) = self.produce(&topic, &requests).await;
            batch.acknowledged.extend(accepted);
            // Transient failures are reported first; rejections are final only once those are resolved.
            failures.sort_by_key(|failure| matches!(failure, SinkError::Rejected(_)));
            if let Some(failure) = failures.into_iter().next() {
                if !matches!(failure, SinkError::Rejected(_)) {
                    self.cluster.invalidate();
                }
                return Err(failure);
            }
        }
    }

    /// Sends the requests concurrently. Returns the offsets of the accepted records, and the failures.
    async fn produce(
        &mut self,
        topic: &KafkaTopicMetadata,
        requests: &BTreeMap<KafkaBrokerId, BrokerProduceRequest>,
    ) -> (Vec<u64>, Vec<SinkError>) {
        let (cluster, open) = (&*self.cluster, &mut self.connections);
        let sends = requests.iter().map(|(node, request)| {
            let (existing, broker) = (open.remove(node), topic.brokers.get(node));
            async move {
                let is_new = existing.is_none();
                let mut connection = match (existing, broker) {
                    (Some(connection), _) => connection,
                    (None, Some((host, port))) => cluster.connect(host, *port).await?,
                    (None, None) => return Err(unavailable_error("the partition currently has no leader")),
                };
                let codes = connection.produce(cluster.topic_name(), &request.batches).await;
                let records: usize = request.numbers.iter().map(Vec::len).sum();
                if is_new && records > 1 && matches!(codes, Err(SinkError::Ambiguous(_))) {
                    cluster.reduce_requests(request.bytes());
                }
                Ok((connection, codes?))
            }
        });
        let responses = join_all(sends.collect::<Vec<_>>()).await;
        let (mut accepted, mut failures) = (Vec::new(), Vec::new());
        for ((node, request), response) in requests.iter().zip(responses) {
            let codes = match response {
                Ok((connection, codes)) => {
                    self.connections.insert(*node, connection);
                    codes
                }
                Err(failure) => {
                    failures.push(failure);
                    continue;
                }
            };
            for ((partition, _), numbers) in request.batches.iter().zip(&request.numbers) {
                let code = codes
                    .get(partition)
                    .ok_or_else(|| unavailable_error("the broker's response omits a partition"));
                match code.and_then(|code| check_error_code(*code)) {
                    Ok(()) => accepted.extend_from_slice(numbers),
                    Err(failure) => failures.push(failure),
                }
            }
        }
        (accepted, failures)
    }
}

/// Encodes as many of the first `items` as fit into requests of `bytes_max`, and at least one.
fn requests_within(
    bytes_max: usize,
    source: RecordOrigin,
    topic: &KafkaTopicMetadata,
    mut items: &[&RouteRecord],
) -> BTreeMap<KafkaBrokerId, BrokerProduceRequest> {
    loop {
        let requests = encode(source, topic, items);
        let bytes = requests.values().map(BrokerProduceRequest::bytes).max().unwrap_or(0);
        if bytes <= bytes_max || items.len() == 1 {
            return requests;
        }
        items = &items[..(items.len() * bytes_max / bytes * 9 / 10).max(1)];
    }
}

fn encode(
    source: RecordOrigin,
    topic: &KafkaTopicMetadata,
    items: &[&RouteRecord],
) -> BTreeMap<KafkaBrokerId, BrokerProduceRequest> {
    let mut by_partition = BTreeMap::<usize, Vec<&RouteRecord>>::new();
    for item in items {
        let partition = partition::for_key(item.record.device().as_str().as_bytes(), topic.leaders.len());
        by_partition.entry(partition).or_default().push(item);
    }
    let mut requests = BTreeMap::<KafkaBrokerId, BrokerProduceRequest>::new();
    for (partition, items) in by_partition {
        let request = requests.entry(topic.leaders[partition]).or_default();
        let batch = encode_for_produce(source, items.iter().map(|item| &item.record));
        request.batches.push((partition, batch));
        request.numbers.push(items.iter().map(|item| item.number).collect());
    }
    requests
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::batch::testing::{batch, SOURCE};

    #[test]
    fn requests_stay_within_the_limit_and_keep_the_order() {
        let topic = KafkaTopicMetadata {
            brokers: BTreeMap::new(),
            leaders: vec![1, 1],
        };
        let body = "7".repeat(1_000);
        let batch = batch(&[("pump", body.as_str()); 100]);
        let items: Vec<&RouteRecord> = batch.pending().collect();
        for (limit, min_records) in [(1_000_000, 100), (50_000, 35), (10, 1)] {
            let requests = requests_within(limit, SOURCE, &topic, &items);
            let numbers = &requests[&1].numbers[0];
            assert!(requests[&1].bytes() <= limit || numbers.len() == 1, "{limit}");
            assert!(numbers.len() >= min_records && numbers.iter().copied().eq((70..).take(numbers.len())));
        }
    }
}
