//! The judgement: chain by chain, then replica by replica.

use std::collections::BTreeMap;

use cluster::audit::verify::{Checker, Fault, Given, Wrong};
use cluster::audit::{ChainId, Hash, Head, Kind, Record, GENESIS};
use node_base::view::audit::{ChainItem, ChainView};

use actors::time::Timestamp;

use super::file::violation;
use super::restores::Restores;
use super::source::{self, Reader};
use crate::api::Client;
use crate::failure::{Exit, Failure};
use crate::output::Progress;

/// Whose replicas were compared, and whose could not be.
#[derive(Default)]
pub struct Nodes {
    pub compared: Vec<u64>,
    pub silent: Vec<u64>,
}

impl Nodes {
    pub fn list(&self) -> String {
        let nodes: Vec<String> = self.compared.iter().map(u64::to_string).collect();
        nodes.join(", ")
    }
}

/// Judges chains as they are read, and keeps of each no more than its ends.
#[derive(Default)]
pub struct Judge {
    remembered: Vec<ChainView>,
    /// Replicas that will be compared: the chains of each node.
    replicas: BTreeMap<u64, BTreeMap<String, ChainView>>,
    chains: Vec<Judged>,
    pub restores: Restores,
    /// Chains whose saved head a restore has discarded.
    pub rolled_back: Vec<String>,
}

struct Judged {
    head: ChainView,
    /// `None` once it has judged.
    checker: Option<Checker>,
    /// The same check without the saved head, if there is one.
    unanchored: Option<Checker>,
    /// The number of the saved head, and the time of the record that has it today.
    saved: (u64, Option<Timestamp>),
    records: usize,
    /// Hashes of the records where replicas begin and end.
    hashes: BTreeMap<u64, String>,
}

/// Seqs of which a replica and the leader both have records, if there are any.
fn shared(head: &ChainView, own: &ChainView) -> Option<(u64, u64)> {
    let (first, last) = (head.first.max(own.first), head.last.min(own.last));
    (first <= last).then_some((first, last))
}

impl Reader for Judge {
    fn begin(&mut self, chain: &ChainView) -> Result<(), Failure> {
        let known = self.remembered.iter().filter(|known| known.chain == chain.chain);
        let known: Result<Vec<(u64, Hash)>, Failure> =
            known.map(|known| Ok((known.last, hash(&known.hash)?))).collect();
        let mut known = known?;
        known.retain(|(last, _)| *last > 0);
        let of_replicas = self.replicas.values().filter_map(|heads| heads.get(&chain.chain));
        let ends = of_replicas.filter_map(|own| shared(chain, own));
        let begun = Judged {
            head: chain.clone(),
            saved: (known.first().map_or(0, |(seq, _)| *seq), None),
            unanchored: match known.is_empty() {
                true => None,
                false => Some(Checker::new(chain_id(&chain.chain)?, head(chain)?, Vec::new())),
            },
            checker: Some(Checker::new(chain_id(&chain.chain)?, head(chain)?, known)),
            records: 0,
            hashes: ends
                .flat_map(|(first, last)| [first - 1, last])
                .map(|seq| (seq, String::new()))
                .collect(),
        };
        self.chains.retain(|judged| judged.head.chain != chain.chain);
        self.chains.push(begun);
        Ok(())
    }

    fn take(&mut self, item: &ChainItem) -> Result<(), Failure> {
        let mut chains = self.chains.iter_mut().rev();
        if let Some(chain) = chains.find(|chain| chain.head.chain == item.chain) {
            chain.records += 1;
            let given = given(item)?;
            for checker in chain.checker.iter_mut().chain(&mut chain.unanchored) {
                checker.take(&given);
            }
            if item.seq == chain.saved.0 {
                chain.saved.1 = Some(given.record.at);
            }
            self.restores.take(item);
            if let Some(hash) = chain.hashes.get_mut(&item.seq) {
                hash.clone_from(&item.hash);
            }
        }
        Ok(())
    }
}

impl Judge {
    /// `remembered` is where chains ended when they were last checked.
    pub fn new(remembered: Vec<ChainView>, restores: Restores) -> Self {
        Self {
            remembered,
            restores,
            ..Self::default()
        }
    }

    /// Asks every node where its own chains end, before the leaders are asked.
    ///
    /// # Errors
    /// Nobody answers, or nobody who may see it asks.
    pub async fn meet_nodes(&mut self, client: &Client) -> Result<Nodes, Failure> {
        let mut nodes = Nodes::default();
        for (node, answers) in source::nodes(client).await? {
            if !answers {
                nodes.silent.push(node);
                continue;
            }
            let heads = source::heads(client, Some(node)).await?;
            let heads = heads.into_iter().map(|head| (head.chain.clone(), head)).collect();
            self.replicas.insert(node, heads);
            nodes.compared.push(node);
        }
        Ok(nodes)
    }

    /// Where the chains end, and how many records there were.
    ///
    /// # Errors
    /// `Violation`: what is wrong, by the first record of which that can be said.
    pub fn end(&mut self) -> Result<(Vec<ChainView>, usize), Failure> {
        for known in &self.remembered {
            if known.last > 0 && !self.chains.iter().any(|chain| chain.head.chain == known.chain) {
                if self.restores.explains(None) {
                    self.rolled_back.push(known.chain.clone());
                    continue;
                }
                let why = format!("it had {} records when it was last checked", known.last);
                return Err(violation(format!("chain {} is gone", known.chain)).because(why));
            }
        }
        for chain in &mut self.chains {
            let mut judged = chain.checker.take().map_or(Ok(()), Checker::end);
            let is_mismatch = |fault: &Fault| matches!(fault.what, Wrong::NotRemembered | Wrong::Cut { .. });
            if judged.as_ref().is_err_and(is_mismatch) && self.restores.explains(chain.saved.1) {
                if let Some(unanchored) = chain.unanchored.take() {
                    judged = unanchored.end();
                    self.rolled_back.push(chain.head.chain.clone());
                }
            }
            judged.map_err(|fault| told(&fault, ""))?;
        }
        let heads = self.chains.iter().map(|chain| chain.head.clone()).collect();
        Ok((heads, self.chains.iter().map(|chain| chain.records).sum()))
    }

    /// Reads what every node has itself, and holds it against what the leaders said.
    ///
    /// # Errors
    /// As [`Self::end`].
    pub async fn replicas(&self, client: &Client, progress: &mut Progress) -> Result<(), Failure> {
        for (node, heads) in &self.replicas {
            progress.say(&format!("comparing with node {node}"));
            for chain in &self.chains {
                if let Some(own) = heads.get(&chain.head.chain) {
                    compare(client, *node, chain, own).await?;
                }
            }
        }
        Ok(())
    }
}

/// A replica may be behind, and may have let older records go since; what both have must be alike.
async fn compare(client: &Client, node: u64, chain: &Judged, own: &ChainView) -> Result<(), Failure> {
    let Some((first, last)) = shared(&chain.head, own) else {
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
    let mut checker = Checker::new(chain_id(&shared.chain)?, head(&shared)?, Vec::new());
    let mut take = |item: &ChainItem| -> Result<(), Failure> {
        checker.take(&given(item)?);
        Ok(())
    };
    let now = source::records(client, &shared, Some(node), &mut take).await?;
    // Its oldest records went, by age or number, while they were read; or its replica moved away.
    if now.first > shared.first || now.last == 0 {
        return Ok(());
    }
    checker.end().map_err(|fault| told(&fault, &format!(" on node {node}")))
}

fn told(fault: &Fault, place: &str) -> Failure {
    violation(format!("the audit log was tampered with or is damaged{place}")).because(fault)
}

fn given(item: &ChainItem) -> Result<Given, Failure> {
    let kind = Kind::parse(&item.kind).ok_or_else(|| bad("kind", &item.kind))?;
    Ok(Given {
        before: hash(&item.previous)?,
        hash: hash(&item.hash)?,
        record: Record {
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

fn head(chain: &ChainView) -> Result<Head, Failure> {
    Ok(Head {
        first: chain.first,
        anchor: hash(&chain.anchor)?,
        last: chain.last,
        hash: hash(&chain.hash)?,
    })
}

fn chain_id(text: &str) -> Result<ChainId, Failure> {
    text.parse().map_err(|_| bad("chain", text))
}

fn hash(text: &str) -> Result<Hash, Failure> {
    let digits = text.as_bytes();
    let mut hash = GENESIS;
    let digit = |byte: u8| char::from(byte).to_digit(16).filter(|_| !byte.is_ascii_uppercase());
    let fine = digits.len() == 2 * hash.len()
        && hash.iter_mut().zip(digits.chunks(2)).all(|(byte, pair)| {
            let value = digit(pair[0]).zip(digit(pair[1])).map(|(high, low)| high << 4 | low);
            value.is_some_and(|value| {
                *byte = u8::try_from(value).unwrap_or_default();
                true
            })
        });
    fine.then_some(hash).ok_or_else(|| bad("hash", text))
}

fn bad(what: &str, text: &str) -> Failure {
    Failure::new(Exit::BadInput, format!("{text:?} is no {what} of an audit log"))
}
