//! Encoding of the audit heads, in commands and in the cluster record.

use coffer_core::audit::{
    AuditChange, Chain, Finding, Head, Heads, Log, Loss, PublishedHeads, Report,
};
use coffer_core::id::NodeId;
use coffer_core::time::Timestamp;
use coffer_proto::stored;
use coffer_proto::stored::command::Action as Stored;

use super::CodecError;
use super::common::{decode_sealed, encode_sealed};

pub(super) fn encode_step(step: &AuditChange) -> Stored {
    match step {
        AuditChange::SetKey(key) => Stored::SetAuditKey(encode_sealed(key)),
        AuditChange::Publish { node, keep_secs, reports } => {
            Stored::PublishAudit(stored::AuditManager {
                node: node.to_string(),
                keep_secs: *keep_secs,
                chains: reports.iter().map(encode_report).collect(),
                ..stored::AuditManager::default()
            })
        }
    }
}

pub(super) fn decode_publish(manager: stored::AuditManager) -> Result<AuditChange, CodecError> {
    let node = NodeId::parse(&manager.node)?;
    let reports = Box::new(decode_reports(&manager.chains)?);
    Ok(AuditChange::Publish { node, keep_secs: manager.keep_secs, reports })
}

/// Encodes the audit heads. Returns `None` if the cluster has no audit key and no published heads
/// yet.
pub(super) fn encode_heads(heads: &Heads) -> Option<stored::AuditHeads> {
    let chain = |chain: &Chain| encode_report(&Report { chain: *chain, earlier: Head::default() });
    let managers = heads.managers.iter().map(|(node, published)| stored::AuditManager {
        node: node.to_string(),
        keep_secs: published.keep_secs,
        chains: published.chains.iter().map(chain).collect(),
        raft_id: published.raft_id,
        at: published.at.nanos(),
    });
    (*heads != Heads::default()).then(|| stored::AuditHeads {
        key: heads.key.as_ref().map(encode_sealed),
        managers: managers.collect(),
        findings: heads.findings.iter().map(encode_finding).collect(),
    })
}

pub(super) fn decode_heads(heads: stored::AuditHeads) -> Result<Heads, CodecError> {
    let managers = heads.managers.into_iter().map(|manager| {
        let stored::AuditManager { node, keep_secs, chains, raft_id, at: timestamp } = manager;
        let chains = decode_reports(&chains)?.map(|report| report.chain);
        let timestamp = Timestamp::from_nanos(timestamp);
        Ok((NodeId::parse(&node)?, PublishedHeads { raft_id, at: timestamp, keep_secs, chains }))
    });
    Ok(Heads {
        key: heads.key.map(|key| decode_sealed(Some(key))).transpose()?,
        managers: managers.collect::<Result<_, CodecError>>()?,
        findings: heads.findings.into_iter().map(decode_finding).collect::<Result<_, _>>()?,
    })
}

pub fn encode_report(Report { chain, earlier }: &Report) -> stored::AuditChain {
    stored::AuditChain {
        first: chain.first,
        first_at: chain.first_at.nanos(),
        last: chain.head.number,
        digest: chain.head.digest.to_vec(),
        broken_at: chain.broken_at,
        earlier: earlier.number,
        earlier_digest: earlier.digest.to_vec(),
    }
}

pub fn decode_report(stored: &stored::AuditChain) -> Option<Report> {
    let head = |number, digest: &[u8]| Some(Head { number, digest: digest.try_into().ok()? });
    let chain = Chain {
        first: stored.first,
        first_at: Timestamp::from_nanos(stored.first_at),
        head: head(stored.last, &stored.digest)?,
        broken_at: stored.broken_at,
    };
    Some(Report { chain, earlier: head(stored.earlier, &stored.earlier_digest)? })
}

fn decode_reports(chains: &[stored::AuditChain]) -> Result<[Report; 3], CodecError> {
    let reports: Option<Vec<Report>> = chains.iter().map(decode_report).collect();
    reports.and_then(|reports| reports.try_into().ok()).ok_or(CodecError::Range { field: "chains" })
}

fn encode_finding(finding: &Finding) -> stored::AuditFinding {
    let (loss, number) = match finding.loss {
        Loss::Cut(number) => (1, number),
        Loss::Rewritten(number) => (2, number),
        Loss::Dropped(number) => (3, number),
    };
    let node = finding.node.to_string();
    let hostname = finding.hostname.clone();
    let log = finding.log.name().to_owned();
    let timestamp = finding.at.nanos();
    stored::AuditFinding { node, hostname, log, loss, number, at: timestamp }
}

fn decode_finding(finding: stored::AuditFinding) -> Result<Finding, CodecError> {
    let loss = match finding.loss {
        1 => Loss::Cut(finding.number),
        2 => Loss::Rewritten(finding.number),
        3 => Loss::Dropped(finding.number),
        _ => return Err(CodecError::Range { field: "loss" }),
    };
    let log = Log::parse(&finding.log).ok_or(CodecError::Range { field: "log" })?;
    let node = NodeId::parse(&finding.node)?;
    let timestamp = Timestamp::from_nanos(finding.at);
    Ok(Finding { node, hostname: finding.hostname, log, loss, at: timestamp })
}

#[cfg(test)]
mod tests {
    use prost::Message as _;

    use super::*;

    #[test]
    fn audit_heads_round_trip() {
        let node = NodeId::from_entropy([1; 17]);
        let timestamp = Timestamp::from_nanos(9);
        let head = Head { number: 5, digest: [2; 32] };
        let chain = Chain { first: 3, first_at: timestamp, head, broken_at: 4 };
        let finding =
            |loss| Finding { node, hostname: "one".into(), log: Log::Reads, loss, at: timestamp };
        let heads = Heads {
            key: None,
            managers: [(
                node,
                PublishedHeads { raft_id: 6, at: timestamp, keep_secs: 7, chains: [chain; 3] },
            )]
            .into(),
            findings: [Loss::Cut(1), Loss::Rewritten(2), Loss::Dropped(3)].map(finding).into(),
        };
        let stored = encode_heads(&heads).unwrap();
        coffer_testkit::assert_golden("audit-heads", &stored.encode_to_vec());
        assert_eq!(decode_heads(stored).unwrap(), heads);
        let reports = Box::new([Report { chain, earlier: Head { number: 4, digest: [8; 32] } }; 3]);
        let step = AuditChange::Publish { node, keep_secs: 7, reports };
        let Stored::PublishAudit(stored) = encode_step(&step) else {
            panic!("expected a PublishAudit command")
        };
        coffer_testkit::assert_golden("audit-publish", &stored.encode_to_vec());
        assert_eq!(decode_publish(stored).unwrap(), step);
    }
}
