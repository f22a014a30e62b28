//! Tests what retention deletes. Times are in hours, with a backup every 6 and a period of 24.

use std::time::Instant;

use crypto::sign::P256Signer;
use kernel::common::bucket::Bucket;
use types::{ClusterId, Millis, Moment, Time};

use super::{Plan, Retention, Sweep, Sweeper};
use crate::backup::destination::Destination;
use crate::backup::inventory::Backup;
use crate::backup::log_store::LogStore;
use crate::backup::segment::{self, Header};
use crate::backup::tests::segment_header;

const START: Moment = Moment::start(Time(1_800_000_000_000));

fn at(hours: u64) -> Moment {
    START.after(Millis::from_hours(hours))
}

fn retention(now: Moment) -> Retention {
    Retention {
        period: Millis::from_hours(24),
        interval: Millis::from_hours(6),
        now,
        head: u64::MAX,
        first_own_sequence: 0,
    }
}

/// Returns a backup that is named for its number, and has the segments up to ten times that.
fn backup(number: u64, created: Moment) -> Backup {
    Backup {
        name: number.to_string(),
        bytes: 1,
        position: (1, number),
        log_sequence: 10 * number,
        created,
        signer: None,
        is_scheduled: true,
    }
}

/// Returns backups with these dates, numbered from 1.
fn backups(hours: &[u64]) -> Vec<Backup> {
    hours.iter().zip(1..).map(|(hours, number)| backup(number, at(*hours))).collect()
}

/// Returns the deleted backups, and the first segment that stays.
fn deleted(retention: Retention, backups: &[Backup], verified: &str) -> (String, u64) {
    let plan = retention.plan(backups, Some(verified));
    (plan.delete.join(" "), plan.segments_end)
}

#[test]
fn backups_are_deleted_by_age() {
    let cases: [(&str, &[u64], u64, &str, u64); 7] = [
        ("the only backup", &[0], 900, "", 11),
        ("the start of the period needs the first", &[0, 6, 12, 18, 24], 29, "", 11),
        ("the second has expired", &[0, 6, 12, 18, 24, 30], 30, "1", 21),
        ("a few forced backups", &[0, 6, 6, 7, 7, 13], 13, "", 11),
        ("many forced backups", &[0, 6, 7, 7, 7, 7, 7, 7], 7, "6 7", 11),
        ("the last of them is needed for long", &[0, 6, 7, 7, 7, 7, 7, 13], 13, "6", 11),
        ("a date in the future goes in its turn", &[9_000, 6, 12, 18, 24, 30], 30, "1", 21),
    ];
    for (case, hours, now, delete, segments_end) in cases {
        let result = deleted(retention(at(now)), &backups(hours), &hours.len().to_string());
        assert_eq!(result, (delete.to_owned(), segments_end), "{case}");
    }
}

#[test]
fn wall_time_alone_deletes_nothing() {
    // The backups were made after 0, 6, 12 and 18 hours of running time. The columns are their dates, and the present
    // wall time and running time.
    for (case, dates, wall, running, delete) in [
        ("the clocks are ahead, or the cluster was down", [0, 6, 12, 18], 9_000, 29, ""),
        ("the period has also run", [0, 6, 12, 18], 9_000, 30, "1"),
        ("the clocks were ahead", [0, 6, 9_000, 18], 29, 29, ""),
        ("a date in the future goes in its turn", [9_000, 6, 12, 18], 30, 30, "1"),
        ("the clocks were behind", [9_000, 9_006, 0, 9_018], 9_029, 29, ""),
        ("the clocks are behind", [9_000, 9_006, 9_012, 9_018], 0, 53, ""),
        ("twice the period has run", [9_000, 9_006, 9_012, 9_018], 0, 54, "1"),
    ] {
        let mut backups = backups(&[0, 6, 12, 18]);
        for (backup, date) in backups.iter_mut().zip(dates) {
            backup.created.wall = at(date).wall;
        }
        let now = Moment { wall: at(wall).wall, running: at(running).running };
        assert_eq!(deleted(retention(now), &backups, "4").0, delete, "{case}");
    }
}

#[test]
fn full_destination_is_pruned_down_to_the_backup_that_verifies() {
    let backups = backups(&[0, 6, 12, 18]);
    for (now, verified, delete, segments_end) in
        [(29, "4", "", 11), (36, "4", "1 2", 31), (900, "4", "1 2 3", 41), (900, "2", "1", 21), (900, "none", "", 0)]
    {
        let retention = retention(at(now));
        assert_eq!(deleted(retention, &backups, verified), (delete.to_owned(), segments_end), "{now} {verified}");
    }
}

#[test]
fn head_and_manual_backups_stay() {
    let mut backups = backups(&[0, 6, 12]);
    backups[0].is_scheduled = false;
    let retention = Retention { head: 30, ..retention(at(900)) };
    assert_eq!(deleted(retention, &backups, "3"), ("2".to_owned(), 30));
    assert_eq!(deleted(retention, &backups, "1"), (String::new(), 11));
}

#[test]
fn abandoned_history_stays_until_an_admin_deletes_its_backups() {
    let backups = backups(&[0, 6, 12, 18]);
    let retention = Retention { first_own_sequence: 25, ..retention(at(900)) };
    let plan = retention.plan(&backups, Some("4"));
    assert_eq!((plan.delete.join(" "), plan.abandoned.join(" ")), ("3".to_owned(), "1 2".to_owned()));
    assert_eq!((plan.abandoned_segments, plan.segments_end), (10..25, 41));
    assert!(retention.plan(&backups[2..], Some("4")).abandoned_segments.is_empty());
    assert!(retention.plan(&backups, Some("2")).delete.is_empty(), "only an own backup replaces another");
}

#[test]
fn forced_backups_neither_shorten_retention_nor_pile_up_nor_delay_deletion() {
    for minutes in [1, 7, 100, 359, 360] {
        let mut stored: Vec<Backup> = Vec::new();
        for number in 1..=(72 * 60 / minutes) {
            let now = START.after(Millis::from_secs(60 * minutes * (number - 1)));
            stored.push(backup(number, now));
            let plan = retention(now).plan(&stored, Some(&number.to_string()));
            stored.retain(|backup| !plan.delete.contains(&backup.name));
            let period_start = now.wall.before(Millis::from_hours(24)).max(START.wall);
            assert!(stored[0].created.wall <= period_start, "every {minutes} min, backup {number}");
            assert!(stored[0].created.wall >= now.wall.before(Millis::from_hours(24 + 12)), "every {minutes} min");
            assert!(stored.len() <= 30, "every {minutes} min: {} backups", stored.len());
            let mut overdue = plan.deadlines.iter().filter(|(_, deadline)| *deadline <= now.wall);
            assert!(overdue.all(|(position, _)| *position < stored[0].position), "every {minutes} min");
        }
    }
}

#[test]
fn sweeper_keeps_markers_and_abandoned_segments() {
    let cluster = ClusterId([4; 16]);
    let signer = P256Signer::generate();
    let dir = tempfile::tempdir().expect("temp dir");
    let bucket = Destination::Bucket { bucket: Bucket::in_memory(), url: "s3://a".into() };
    for destination in [Destination::Directory(dir.path().into()), bucket] {
        let log = LogStore::open(&destination, cluster);
        for sequence in 100..160 {
            let header = segment_header(&signer);
            let header = Header { sequence, entries: header.entries.filter(|_| sequence != 102), ..header };
            let bytes = segment::sign(&header, &[], &signer).expect("signs");
            assert!(log.create(sequence, if sequence == 101 { b"damaged".to_vec() } else { bytes }).expect("creates"));
        }
        let mut sweeper = Sweeper::default();
        let mut sweep = |abandoned_segments: std::ops::Range<u64>| {
            sweeper.follow(&Plan { segments_end: 158, abandoned_segments, ..Plan::default() });
            while sweeper.delete(&log, Instant::now()).expect("deletes") == Sweep::Deleted {}
            assert_eq!(sweeper.oldest(&log).expect("reads").map(|header| header.sequence), Some(158));
            log.list(0).expect("lists")
        };
        assert_eq!(sweep(130..133), [102, 130, 131, 132, 158, 159]);
        assert_eq!(sweep(0..0), [102, 158, 159]);
    }
}
