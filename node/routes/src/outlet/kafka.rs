//! Writes to a topic of a Kafka cluster: a device's records to the partition that other producers would choose for its
//! id. What all replicas have counts as taken.

use std::collections::BTreeMap;
use std::rc::Rc;

use futures::future::join_all;
use node_kafka::records::{produced, Source};

use super::broker::{judge, Connection, Node, Topic};
use super::kafka_cluster::KafkaCluster;
use super::{away, partition, Failure, IDLE_TIMEOUT};
use crate::batch::{Batch, Item};

/// Upper bounds for the bytes of a produce request beside its record batches: in total, and per partition.
const REQUEST_OVERHEAD: usize = 512;
const PARTITION_OVERHEAD: usize = 8;

/// The produce request for one broker.
#[derive(Default)]
struct Produce {
    /// The encoded record batch of each partition.
    batches: Vec<(usize, Vec<u8>)>,
    /// The feed numbers of the records in each of them.
    numbers: Vec<Vec<u64>>,
}

impl Produce {
    fn bytes(&self) -> usize {
        let batches = self.batches.iter().map(|(_, batch)| PARTITION_OVERHEAD + batch.len());
        REQUEST_OVERHEAD + batches.sum::<usize>()
    }
}

pub struct Kafka {
    cluster: Rc<KafkaCluster>,
    connections: BTreeMap<Node, Connection>,
}

impl Kafka {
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
    /// Some partitions have nothing of the batch; what the others have is noted.
    pub async fn send(&mut self, batch: &mut Batch) -> Result<(), Failure> {
        let topic = self.cluster.topic().await?;
        loop {
            let waiting: Vec<&Item> = batch.waiting().collect();
            if waiting.is_empty() {
                return Ok(());
            }
            let requests = requests_within(self.cluster.request_bytes_max(), batch.source, &topic, &waiting);
            let (taken, mut failures) = self.produce(&topic, &requests).await;
            batch.taken.extend(taken);
            // What passes by itself comes first: only then is it known whether the rest is final.
            failures.sort_by_key(|failure| matches!(failure, Failure::Refused(_)));
            if let Some(failure) = failures.into_iter().next() {
                if !matches!(failure, Failure::Refused(_)) {
                    self.cluster.invalidate();
                }
                return Err(failure);
            }
        }
    }

    /// Sends the requests concurrently. Returns the numbers of the accepted records, and the failures.
    async fn produce(&mut self, topic: &Topic, requests: &BTreeMap<Node, Produce>) -> (Vec<u64>, Vec<Failure>) {
        let (cluster, open) = (&*self.cluster, &mut self.connections);
        let sends = requests.iter().map(|(node, request)| {
            let (kept, broker) = (open.remove(node), topic.brokers.get(node));
            async move {
                let is_new = kept.is_none();
                let mut connection = match (kept, broker) {
                    (Some(connection), _) => connection,
                    (None, Some((host, port))) => cluster.connect(host, *port).await?,
                    (None, None) => return Err(away("the partition has no leader at the moment")),
                };
                let codes = connection.produce(cluster.topic_name(), &request.batches).await;
                let records: usize = request.numbers.iter().map(Vec::len).sum();
                if is_new && records > 1 && matches!(codes, Err(Failure::Lost(_))) {
                    cluster.reduce_requests(request.bytes());
                }
                Ok((connection, codes?))
            }
        });
        let answers = join_all(sends.collect::<Vec<_>>()).await;
        let (mut taken, mut failures) = (Vec::new(), Vec::new());
        for ((node, request), answer) in requests.iter().zip(answers) {
            let codes = match answer {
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
                    .ok_or_else(|| away("the broker says nothing of a partition"));
                match code.and_then(|code| judge(*code)) {
                    Ok(()) => taken.extend_from_slice(numbers),
                    Err(failure) => failures.push(failure),
                }
            }
        }
        (taken, failures)
    }
}

/// Encodes as many of the first `items` as fit into requests of `bytes_max`, and at least one.
fn requests_within(bytes_max: usize, source: Source, topic: &Topic, mut items: &[&Item]) -> BTreeMap<Node, Produce> {
    loop {
        let requests = encode(source, topic, items);
        let bytes = requests.values().map(Produce::bytes).max().unwrap_or(0);
        if bytes <= bytes_max || items.len() == 1 {
            return requests;
        }
        items = &items[..(items.len() * bytes_max / bytes * 9 / 10).max(1)];
    }
}

fn encode(source: Source, topic: &Topic, items: &[&Item]) -> BTreeMap<Node, Produce> {
    let mut by_partition = BTreeMap::<usize, Vec<&Item>>::new();
    for item in items {
        let partition = partition::of(item.record.device().as_str().as_bytes(), topic.leaders.len());
        by_partition.entry(partition).or_default().push(item);
    }
    let mut requests = BTreeMap::<Node, Produce>::new();
    for (partition, items) in by_partition {
        let request = requests.entry(topic.leaders[partition]).or_default();
        let batch = produced(source, items.iter().map(|item| &item.record));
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
        let topic = Topic {
            brokers: BTreeMap::new(),
            leaders: vec![1, 1],
        };
        let body = "7".repeat(1_000);
        let batch = batch(&[("pump", body.as_str()); 100]);
        let items: Vec<&Item> = batch.waiting().collect();
        for (limit, least) in [(1_000_000, 100), (50_000, 35), (10, 1)] {
            let requests = requests_within(limit, SOURCE, &topic, &items);
            let numbers = &requests[&1].numbers[0];
            assert!(requests[&1].bytes() <= limit || numbers.len() == 1, "{limit}");
            assert!(numbers.len() >= least && numbers.iter().copied().eq((70..).take(numbers.len())));
        }
    }
}
