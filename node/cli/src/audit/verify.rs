//! Audit log verification: checks each hash chain, then compares each replica with the leader.

use std::collections::BTreeMap;

use cluster::audit::redaction::attestation_seq;
use cluster::audit::verify::{AuditChainVerifier, ChainViolation, ChainViolationKind, HashedAuditRecord};
use cluster::audit::{AuditChainHead, AuditHash, AuditRecord, AuditRecordKind, ChainId, GENESIS};
use node_api::audit::{ChainItem, ChainView};
use node_api::client::ApiClient;

use actors::time::Timestamp;

use super::blocks::{BlockDigest, BlockDigester};
use super::file::{violation, SavedHeads};
use super::restores::RestoreHistory;
use super::source::{self, ChainConsumer};
use crate::failure::{CliError, Exit};
use crate::output::ProgressLine;

/// Nodes whose replicas were compared, and nodes that were unreachable.
#[derive(Default)]
pub struct ComparedNodes {
    pub compared: Vec<u64>,
    pub unreachable: Vec<u64>,
}

impl ComparedNodes {
    pub fn list(&self) -> String {
        let nodes: Vec<String> = self.compared.iter().map(u64::to_string).collect();
        nodes.join(", ")
    }
}

/// Verifies chains as they are streamed, retaining only their boundary hashes.
#[derive(Default)]
pub struct AuditVerifier {
    saved_heads: Vec<ChainView>,
    saved_blocks: BTreeMap<String, Vec<BlockDigest>>,
    /// Chain heads of the replicas to compare, by node.
    replicas: BTreeMap<u64, BTreeMap<String, ChainView>>,
    chains: Vec<ChainVerification>,
    pub restores: RestoreHistory,
    /// Chains whose saved head a restore has discarded.
    pub rolled_back: Vec<String>,
}

struct ChainVerification {
    head: ChainView,
    /// `None` once the check has finished.
    checker: Option<AuditChainVerifier>,
    /// The same check without the saved head, if there is one.
    unanchored: Option<AuditChainVerifier>,
    /// Sequence number of the saved head, and the time of the record that now has that number.
    saved: (u64, Option<Timestamp>),
    records: usize,
    redacted: usize,
    /// Whether a record that the saved head covers was redacted after the head was saved.
    has_new_redactions: bool,
    blocks: BlockDigester,
    /// Hashes of the records at the boundaries of the replicas.
    hashes: BTreeMap<u64, String>,
}

/// The range of sequence numbers that both the replica and the leader have, if any.
fn shared(head: &ChainView, replica: &ChainView) -> Option<(u64, u64)> {
    let (first, last) = (head.first.max(replica.first), head.last.min(replica.last));
    (first <= last).then_some((first, last))
}

impl ChainConsumer for AuditVerifier {
    fn start_chain(&mut self, chain: &ChainView) -> Result<(), CliError> {
        let known = self.saved_heads.iter().filter(|known| known.chain == chain.chain);
        let known: Result<Vec<(u64, AuditHash)>, CliError> =
            known.map(|known| Ok((known.last, hash(&known.hash)?))).collect();
        let mut known = known?;
        known.retain(|(last, _)| *last > 0);
        let of_replicas = self.replicas.values().filter_map(|heads| heads.get(&chain.chain));
        let ends = of_replicas.filter_map(|replica| shared(chain, replica));
        let verification = ChainVerification {
            head: chain.clone(),
            saved: (known.first().map_or(0, |(seq, _)| *seq), None),
            unanchored: if known.is_empty() {
                None
            } else {
                Some(AuditChainVerifier::new(
                    chain_id(&chain.chain)?,
                    head(chain)?,
                    Vec::new(),
                ))
            },
            checker: Some(AuditChainVerifier::new(chain_id(&chain.chain)?, head(chain)?, known)),
            records: 0,
            redacted: 0,
            has_new_redactions: false,
            blocks: BlockDigester {
                saved: self.saved_blocks.get(&chain.chain).cloned().unwrap_or_default(),
                ..BlockDigester::default()
            },
            hashes: ends
                .flat_map(|(first, last)| [first - 1, last])
                .map(|seq| (seq, String::new()))
                .collect(),
        };
        self.chains.retain(|existing| existing.head.chain != chain.chain);
        self.chains.push(verification);
        Ok(())
    }

    fn on_record(&mut self, item: &ChainItem) -> Result<(), CliError> {
        let mut chains = self.chains.iter_mut().rev();
        if let Some(chain) = chains.find(|chain| chain.head.chain == item.chain) {
            chain.records += 1;
            chain.blocks.observe(item);
            if let Some(attestation) = attestation_seq(&item.object) {
                chain.redacted += 1;
                chain.has_new_redactions |= (item.seq..attestation).contains(&chain.saved.0);
            }
            let parsed = parse_record(item)?;
            for checker in chain.checker.iter_mut().chain(&mut chain.unanchored) {
                checker.verify_next(&parsed);
            }
            // A restore appends attestations, which have the times of their erasures.
            if item.seq == chain.saved.0 && item.who != "erasure" {
                chain.saved.1 = Some(parsed.record.at);
            }
            self.restores.observe(item);
            if let Some(hash) = chain.hashes.get_mut(&item.seq) {
                hash.clone_from(&item.hash);
            }
        }
        Ok(())
    }
}

impl AuditVerifier {
    /// `saved` are the chain heads from the previous verification.
    pub fn new(saved: SavedHeads, restores: RestoreHistory) -> Self {
        Self {
            saved_heads: saved.chains,
            saved_blocks: saved.blocks,
            restores,
            ..Self::default()
        }
    }

    /// Fetches the chain heads of every node. Must run before the leaders are read.
    pub async fn fetch_replica_heads(&mut self, client: &ApiClient) -> Result<ComparedNodes, CliError> {
        let mut nodes = ComparedNodes::default();
        for (node, is_up) in source::nodes(client).await? {
            if !is_up {
                nodes.unreachable.push(node);
                continue;
            }
            let heads = source::heads(client, Some(node)).await?;
            let heads = heads.into_iter().map(|head| (head.chain.clone(), head)).collect();
            self.replicas.insert(node, heads);
            nodes.compared.push(node);
        }
        Ok(nodes)
    }

    /// Finishes verification and returns the chain heads and the number of records.
    pub fn finish(&mut self) -> Result<(Vec<ChainView>, usize), CliError> {
        for known in &self.saved_heads {
            if known.last > 0 && !self.chains.iter().any(|chain| chain.head.chain == known.chain) {
                if self.restores.explains(None) {
                    self.rolled_back.push(known.chain.clone());
                    continue;
                }
                let reason = format!("it had {} records at the last verification", known.last);
                return Err(violation(format!("chain {} is missing", known.chain)).because(reason));
            }
        }
        for chain in &mut self.chains {
            let mut result = chain.checker.take().map_or(Ok(()), AuditChainVerifier::finish);
            let is_mismatch = |fault: &ChainViolation| {
                matches!(
                    fault.kind,
                    ChainViolationKind::CheckpointMismatch | ChainViolationKind::Truncated { .. }
                )
            };
            if result.as_ref().is_err_and(is_mismatch) && self.restores.explains(chain.saved.1) {
                if let Some(unanchored) = chain.unanchored.take() {
                    result = unanchored.finish();
                    self.rolled_back.push(chain.head.chain.clone());
                }
            }
            result.map_err(|fault| to_failure(&fault, ""))?;
            let name = &chain.head.chain;
            if let Some(block) = chain
                .blocks
                .mismatch
                .as_ref()
                .filter(|_| !self.rolled_back.contains(name))
            {
                let reason = format!(
                    "records {name}:{} to {} do not match the saved heads",
                    block.first, block.last
                );
                return Err(violation("the audit log was tampered with or is corrupt".to_owned()).because(reason));
            }
        }
        let heads = self.chains.iter().map(|chain| chain.head.clone()).collect();
        Ok((heads, self.chains.iter().map(|chain| chain.records).sum()))
    }

    pub fn blocks(&self) -> BTreeMap<String, Vec<BlockDigest>> {
        let chains = self.chains.iter();
        chains
            .map(|chain| (chain.head.chain.clone(), chain.blocks.current.clone()))
            .collect()
    }

    pub fn redacted_records(&self) -> usize {
        self.chains.iter().map(|chain| chain.redacted).sum()
    }

    /// Whether records were redacted after an earlier version saved the heads, which then no longer cover them.
    pub fn has_uncovered_redactions(&self) -> bool {
        self.chains
            .iter()
            .any(|chain| chain.has_new_redactions && chain.blocks.saved.is_empty())
    }

    /// Compares the replicas on every node with the leaders' chains.
    pub async fn replicas(&self, client: &ApiClient, progress: &mut ProgressLine) -> Result<(), CliError> {
        for (node, heads) in &self.replicas {
            progress.set_status(&format!("comparing with node {node}"));
            for chain in &self.chains {
                if let Some(replica) = heads.get(&chain.head.chain) {
                    compare(client, *node, chain, replica).await?;
                }
            }
        }
        Ok(())
    }
}

/// A replica may lag or may have expired older records; the overlapping range must match.
async fn compare(
    client: &ApiClient,
    node: u64,
    chain: &ChainVerification,
    replica: &ChainView,
) -> Result<(), CliError> {
    let Some((first, last)) = shared(&chain.head, replica) else {
        return Ok(());
    };
    let hash_of = |seq: u64| chain.hashes.get(&seq).filter(|hash| !hash.is_empty()).cloned();
    let shared = ChainView {
        chain: chain.head.chain.clone(),
        first,
        anchor: hash_of(first - 1).unwrap_or_else(|| chain.head.anchor.clone()),
        last,
        hash: hash_of(last).unwrap_or_default(),
    };
    let mut checker = AuditChainVerifier::new(chain_id(&shared.chain)?, head(&shared)?, Vec::new());
    let mut take = |item: &ChainItem| -> Result<(), CliError> {
        checker.verify_next(&parse_record(item)?);
        Ok(())
    };
    let current = source::records(client, &shared, Some(node), &mut take).await?;
    // Records expired or were redacted during the read, or the replica was moved.
    if current.is_some() {
        return Ok(());
    }
    checker
        .finish()
        .map_err(|fault| to_failure(&fault, &format!(" on node {node}")))
}

fn to_failure(fault: &ChainViolation, location: &str) -> CliError {
    violation(format!("the audit log was tampered with or is corrupt{location}")).because(fault)
}

fn parse_record(item: &ChainItem) -> Result<HashedAuditRecord, CliError> {
    let kind = AuditRecordKind::parse(&item.kind).ok_or_else(|| invalid("kind", &item.kind))?;
    Ok(HashedAuditRecord {
        before: hash(&item.previous)?,
        hash: hash(&item.hash)?,
        record: AuditRecord {
            seq: item.seq,
            at: Timestamp(item.at_ms),
            kind,
            who: item.who.clone(),
            name: item.name.clone(),
            from: item.from.clone(),
            node: item.node,
            what: item.what.clone(),
            object: item.object.clone(),
            before: item.before.clone(),
            after: item.after.clone(),
            count: item.count,
            since: Timestamp(item.since_ms),
            until: Timestamp(item.until_ms),
        },
    })
}

fn head(chain: &ChainView) -> Result<AuditChainHead, CliError> {
    Ok(AuditChainHead {
        first: chain.first,
        anchor: hash(&chain.anchor)?,
        last: chain.last,
        hash: hash(&chain.hash)?,
    })
}

fn chain_id(text: &str) -> Result<ChainId, CliError> {
    text.parse().map_err(|_| invalid("chain", text))
}

fn hash(text: &str) -> Result<AuditHash, CliError> {
    let digits = text.as_bytes();
    let mut hash = GENESIS;
    let digit = |byte: u8| char::from(byte).to_digit(16).filter(|_| !byte.is_ascii_uppercase());
    let is_valid = digits.len() == 2 * hash.len()
        && hash.iter_mut().zip(digits.chunks(2)).all(|(byte, pair)| {
            let value = digit(pair[0]).zip(digit(pair[1])).map(|(high, low)| high << 4 | low);
            value.is_some_and(|value| {
                *byte = u8::try_from(value).unwrap_or_default();
                true
            })
        });
    is_valid.then_some(hash).ok_or_else(|| invalid("hash", text))
}

fn invalid(field: &str, text: &str) -> CliError {
    CliError::new(Exit::BadInput, format!("{text:?} is not a valid audit log {field}"))
}
