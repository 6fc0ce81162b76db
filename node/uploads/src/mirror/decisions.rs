//! Decides what happens to a file that differs between two stamps, and what the check of the standby reports.

use actors::time::Timestamp;
use node_objectstore::BlobVersion;
use node_regions::UploadGap;

use super::protocol::{ListedFile, StoreStatus, LISTING_PAGE};

/// What this stamp has under the name of a file that the other one has queued.
#[derive(Clone, Debug, Default)]
pub struct LocalFile {
    pub version: Option<BlobVersion>,
    /// The other stamp's version that was last received, and when.
    pub received: Option<(BlobVersion, Timestamp)>,
    pub is_queued: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Transfer {
    Download,
    /// Confirm the file without downloading it.
    Skip,
    /// The active stamp decides first.
    Wait,
}

pub fn decide_transfer(local: &LocalFile, offered: &BlobVersion, is_active: bool) -> Transfer {
    let own = local.version.as_ref();
    let (received, received_at) = local.received.as_ref().map(|(version, at)| (version, *at)).unzip();
    // As when the stamps share the store.
    let is_same = own == Some(offered) && offered.etag.is_some();
    // If it is missing, it has been deleted here since.
    let was_received = received == Some(offered) && own.is_none_or(|it| it.bytes == offered.bytes);
    // The time of a copy says nothing about the time of its upload. Without a standby, uploads are not queued.
    let is_upload = local.is_queued || own.map(|it| it.modified) > received_at;
    let is_newer = is_upload && own.is_some_and(|it| it.modified > offered.modified);
    if is_same || was_received || is_active && is_newer {
        Transfer::Skip
    } else if local.is_queued && !is_active {
        Transfer::Wait
    } else {
        Transfer::Download
    }
}

/// What the standby does about a name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Difference {
    None,
    /// Queue it on the active stamp.
    Request,
    /// Queue it here.
    Offer,
    /// It may be outdated, so it is reported instead of offered.
    Withhold,
    /// The active stamp has deleted the file.
    DeleteCopy,
    /// It was deleted here, and is not copied again.
    DeletedHere,
    /// Neither stamp has the file.
    ForgetReceipt,
}

/// Only copies are deleted, and no file of the active stamp is replaced: the time of a restored or copied file says
/// nothing about its age. What the standby had when it `joined` the replication is not trusted.
pub fn decide_difference(standby: ListedFile, active: ListedFile, joined: Option<Timestamp>) -> Difference {
    if standby.is_queued || active.is_queued {
        return Difference::None;
    }
    match (standby.file, active.file) {
        (Some(own), Some(theirs)) if own == theirs => Difference::None,
        (Some((own_bytes, own_at)), Some((bytes, at))) => {
            let is_later_original = !standby.is_copy() && own_at > at;
            if !active.is_copy() && at > own_at || is_later_original && Some(own_at) <= joined {
                Difference::Request
            } else if is_later_original && (own_bytes != bytes || active.is_copy()) {
                Difference::Withhold
            } else if own_bytes != bytes {
                Difference::Request
            } else {
                Difference::None
            }
        }
        (None, Some((_, at))) => {
            let sent = active.received.filter(|_| active.is_copy());
            let present_at = standby.received.filter(|received| *received >= at).max(sent);
            if present_at > joined {
                Difference::DeletedHere
            } else {
                Difference::Request
            }
        }
        (Some(_), None) if standby.is_copy() => Difference::DeleteCopy,
        (Some((_, own_at)), None) if active.received >= Some(own_at) => Difference::None,
        // A receipt shows that the active stamp has had a file of this name, and has deleted it.
        (Some((_, own_at)), None) if Some(own_at) <= joined || active.received.or(standby.received).is_some() => {
            Difference::Withhold
        }
        (Some(_), None) => Difference::Offer,
        (None, None) if standby.received.is_some() => Difference::ForgetReceipt,
        (None, None) => Difference::None,
    }
}

/// A file that only the standby has, of a device that was erased.
#[derive(Clone, Copy, Debug)]
pub struct SurplusFile {
    pub modified: Timestamp,
    /// Its time before a restore copied it.
    pub original: Option<Timestamp>,
    pub predates_replication: bool,
    /// Whether this stamp may have accepted a registration that neither stamp has any more.
    pub has_lost_writes: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileOwnership {
    Erased,
    /// It is the erased device's, unless the id was registered again before the file was written.
    ByRegistration,
    /// It may belong to a later device with the same id, so it is kept.
    Unknown,
}

/// A copy can make a file's time later, but never earlier, so a time up to `erased_until` is proof.
pub fn decide_ownership(file: SurplusFile, erased_until: Timestamp) -> FileOwnership {
    if file.original.unwrap_or(file.modified) <= erased_until {
        FileOwnership::Erased
    } else if file.predates_replication && file.original.is_none() && !file.has_lost_writes {
        FileOwnership::ByRegistration
    } else {
        FileOwnership::Unknown
    }
}

/// A stamp's name, and its store if it has one.
pub type StampStore<'a> = (&'a str, Option<&'a StoreStatus>);

/// Ignores the files that were queued within `tolerance_ms`, unless the first comparison may have queued them.
pub fn find_gap(active: StampStore<'_>, standby: StampStore<'_>, tolerance_ms: u64) -> Option<UploadGap> {
    let has_files = |(_, store): StampStore<'_>| store.is_some_and(|it| it.has_files);
    if !has_files(active) && !has_files(standby) {
        return None;
    }
    let samples = [active, standby].map(|(_, store)| store.and_then(|it| it.sample.as_ref()));
    let is_shared = samples[0].is_some() && samples[0] == samples[1];
    for ((name, store), other) in [(standby, active), (active, standby)] {
        let reason = match store {
            None if has_files(other) => "has no uploads.url",
            Some(store) if !store.is_supported && is_shared => return None,
            Some(store) if !store.is_supported => "needs an upgrade and `holdfast cluster upgrade --finish`",
            _ => continue,
        };
        return Some(UploadGap::Blocked(format!(
            "uploaded files are not copied, because stamp {name} {reason}"
        )));
    }
    let (source, copy) = (active.1?, standby.1?);
    let compared = copy.compared.as_ref().filter(|it| Some(&it.0) == source.basis.as_ref());
    let Some((_, compared_ms)) = compared else {
        let reason = format!("stamp {} has not compared the uploaded files yet", standby.0);
        return Some(progress(
            reason,
            [copy, source].into_iter().find(|it| it.failure.is_some()),
        ));
    };
    let tolerance_ms = tolerance_ms.min(*compared_ms);
    let mut reasons = Vec::new();
    if copy.deleted > 0 {
        reasons.push(format!(
            "{} uploaded files of stamp {} were deleted from the store of stamp {}, and are not copied again",
            copy.deleted, active.0, standby.0
        ));
    }
    if copy.withheld > 0 {
        reasons.push(format!(
            "{} uploaded files of stamp {} may be outdated, and are not copied to stamp {}; delete or copy them \
             (docs/operate/regions.md)",
            copy.withheld, standby.0, active.0
        ));
    }
    queue_gap(source, standby, tolerance_ms)
        .or_else(|| queue_gap(copy, active, tolerance_ms))
        .or_else(|| (!reasons.is_empty()).then(|| UploadGap::Deliberate(reasons.join("; "))))
}

/// The files of `source` that `receiver` has not confirmed.
pub fn queue_gap(source: &StoreStatus, (name, receiver): StampStore<'_>, tolerance_ms: u64) -> Option<UploadGap> {
    let bound = if source.queued >= LISTING_PAGE { "at least " } else { "" };
    let reason = format!(
        "{bound}{} uploaded files are not copied to stamp {name} yet",
        source.queued
    );
    (source.queued > 0 && source.queued_ms >= tolerance_ms).then(|| progress(reason, receiver))
}

fn progress(reason: String, receiver: Option<&StoreStatus>) -> UploadGap {
    match receiver.and_then(|it| it.failure.as_ref()) {
        Some(failure) => UploadGap::Blocked(format!("{reason}: {failure}")),
        None => UploadGap::Closing(reason),
    }
}

#[cfg(test)]
mod tests {
    use super::super::protocol::ComparisonBasis;
    use super::*;

    #[test]
    fn a_queued_file_replaces_no_later_upload_and_undoes_no_deletion() {
        use Transfer::{Download, Skip, Wait};
        let version = |at: u64| BlobVersion {
            bytes: 1,
            modified: Timestamp(at),
            etag: Some(at.to_string()),
        };
        // The offered file was written at 5, and every receipt at 6.
        for (case, (own, received, is_queued), expected) in [
            ("new", (None, None, false), [Download, Download]),
            ("a shared store", (Some(5), None, true), [Skip, Skip]),
            ("a lost confirmation", (Some(6), Some(5), false), [Skip, Skip]),
            ("received and deleted", (None, Some(5), false), [Skip, Skip]),
            ("written again after that", (None, Some(2), false), [Download, Download]),
            (
                "a late copy of an earlier version",
                (Some(6), Some(2), false),
                [Download, Download],
            ),
            ("an earlier upload", (Some(4), None, true), [Download, Wait]),
            ("a later upload", (Some(6), Some(2), true), [Skip, Wait]),
            ("uploaded after a stop", (Some(7), Some(2), false), [Skip, Download]),
        ] {
            let local = LocalFile {
                version: own.map(version),
                received: received.map(|at| (version(at), Timestamp(6))),
                is_queued,
            };
            let decided = [true, false].map(|is_active| decide_transfer(&local, &version(5), is_active));
            assert_eq!(decided, expected, "{case}");
        }
    }

    #[test]
    fn a_comparison_deletes_only_copies_and_restores_no_deleted_file() {
        use Difference::{DeleteCopy, DeletedHere, ForgetReceipt, Offer, Request, Withhold};
        let listed = |file: Option<(u64, u64)>, received: Option<u64>| ListedFile {
            file: file.map(|(bytes, at)| (bytes, Timestamp(at))),
            received: received.map(Timestamp),
            is_queued: false,
        };
        let (original, copy) = (|at| listed(Some((1, at)), None), |at| listed(Some((1, at)), Some(at)));
        let (absent, deleted_copy) = (listed(None, None), listed(None, Some(2)));
        let queued = ListedFile {
            is_queued: true,
            ..original(1)
        };
        for (case, standby, active, expected) in [
            ("from before the replication", absent, original(1), Request),
            ("in transfer", absent, queued, Difference::None),
            ("copied", copy(2), original(1), Difference::None),
            ("copied, after a switchover", original(1), copy(2), Difference::None),
            ("a shared store", original(1), original(1), Difference::None),
            ("written between two replications", copy(2), original(3), Request),
            ("the same on the old stamp", original(3), copy(2), Withhold),
            (
                "later, with another size",
                listed(Some((2, 3)), None),
                original(1),
                Withhold,
            ),
            (
                "a copy whose time was not kept",
                listed(Some((1, 3)), Some(2)),
                absent,
                Withhold,
            ),
            (
                "an original whose time was not kept",
                original(3),
                deleted_copy,
                Withhold,
            ),
            ("truncated", listed(Some((0, 2)), Some(2)), original(1), Request),
            ("deleted on the active stamp", copy(2), absent, DeleteCopy),
            (
                "its copy was deleted there",
                original(1),
                deleted_copy,
                Difference::None,
            ),
            ("the active stamp has a new store", original(1), absent, Offer),
            ("expired on the standby", deleted_copy, original(1), DeletedHere),
            ("expired there, after a switchover", absent, copy(2), DeletedHere),
            ("written again after that", deleted_copy, original(3), Request),
            ("expired on both", deleted_copy, absent, ForgetReceipt),
        ] {
            assert_eq!(decide_difference(standby, active, None), expected, "{case}");
        }
        // The stamp became a new standby at 5.
        for (case, standby, active, expected) in [
            ("restored", original(4), original(1), Request),
            (
                "restored, with another size",
                listed(Some((2, 4)), None),
                original(1),
                Request,
            ),
            ("restored, and once copied from here", original(4), copy(2), Request),
            ("restored, and deleted since", original(4), absent, Withhold),
            ("a shared store", original(1), original(1), Difference::None),
            (
                "copied in an earlier replication",
                copy(2),
                original(1),
                Difference::None,
            ),
            (
                "uploaded in an earlier replication",
                original(1),
                copy(2),
                Difference::None,
            ),
            ("removed after a stop", deleted_copy, original(1), Request),
            ("an original, removed after a stop", absent, copy(2), Request),
            ("deleted again", listed(None, Some(6)), copy(2), DeletedHere),
            ("added by another program", original(6), absent, Offer),
        ] {
            assert_eq!(
                decide_difference(standby, active, Some(Timestamp(5))),
                expected,
                "{case}"
            );
        }
    }

    #[test]
    fn a_file_is_erased_only_if_it_cannot_belong_to_the_next_owner() {
        use FileOwnership::{ByRegistration, Erased, Unknown};
        // The device was erased at 5.
        for (case, (modified, original), (predates_replication, has_lost_writes), expected) in [
            ("uploaded before", (5, None), (true, true), Erased),
            ("uploaded before, and restored", (9, Some(4)), (true, true), Erased),
            ("uploaded after, and restored", (9, Some(6)), (true, true), Unknown),
            ("restored for a rebuilt stamp", (9, Some(6)), (true, false), Unknown),
            ("its registration may be lost", (6, None), (true, true), Unknown),
            ("copied to a former standby", (9, None), (true, false), ByRegistration),
            ("added during the replication", (9, None), (false, false), Unknown),
        ] {
            let file = SurplusFile {
                modified: Timestamp(modified),
                original: original.map(Timestamp),
                predates_replication,
                has_lost_writes,
            };
            assert_eq!(decide_ownership(file, Timestamp(5)), expected, "{case}");
        }
    }

    #[test]
    fn the_check_reports_every_file_that_a_stamp_lacks() {
        type Change = fn(&mut StoreStatus, &mut StoreStatus);
        let check = |change: Change, has_store: bool| {
            let mut active = StoreStatus {
                is_supported: true,
                basis: Some(ComparisonBasis::default()),
                has_files: true,
                compared: Some((ComparisonBasis::default(), 9_000)),
                ..StoreStatus::default()
            };
            let mut standby = active.clone();
            change(&mut active, &mut standby);
            match find_gap(("a", Some(&active)), ("b", has_store.then_some(&standby)), 3_000) {
                None => "",
                Some(UploadGap::Closing(_)) => "closing",
                Some(UploadGap::Blocked(_)) => "blocked",
                Some(UploadGap::Deliberate(_)) => "deliberate",
            }
        };
        assert_eq!(check(|_, _| (), false), "blocked");
        assert_eq!(check(|active, _| active.has_files = false, false), "");
        let cases: [(Change, &str); 11] = [
            (
                |a, b| {
                    let version = BlobVersion {
                        bytes: 1,
                        modified: Timestamp(1),
                        etag: Some("1".to_owned()),
                    };
                    a.sample = Some(("cam/shared".to_owned(), version));
                    (b.sample, b.is_supported) = (a.sample.clone(), false);
                },
                "",
            ),
            (|_, _| (), ""),
            (|_, b| *b = StoreStatus::default(), "blocked"),
            (|a, _| a.basis.iter_mut().for_each(|it| it.timeline = 2), "closing"),
            (|a, _| (a.queued, a.queued_ms) = (1, 100), ""),
            (
                |a, b| (a.queued, b.compared) = (1, Some((ComparisonBasis::default(), 0))),
                "closing",
            ),
            (|a, _| (a.queued, a.queued_ms) = (1, 3_000), "closing"),
            (|_, b| (b.queued, b.queued_ms) = (1, 3_000), "closing"),
            (
                |_, b| (b.compared, b.failure) = (None, Some("full".to_owned())),
                "blocked",
            ),
            (|_, b| b.deleted = 1, "deliberate"),
            (|_, b| b.withheld = 1, "deliberate"),
        ];
        for (number, (change, expected)) in cases.into_iter().enumerate() {
            assert_eq!(check(change, true), expected, "case {number}");
        }
    }
}
