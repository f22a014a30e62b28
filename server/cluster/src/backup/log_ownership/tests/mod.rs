//! Tests of what a node does about the backup log.

mod histories;
mod simulation;

use types::Generation;

use super::*;

const MARKER: LogObject = LogObject { sequence: 8, sha256: [1; 32] };

/// Returns the first letter of the decision for each result, which is seen at the given second.
fn decisions(has_moved: bool, results: &[(u64, Result<LogEnd, Contradiction>)]) -> String {
    let start = Instant::now();
    let mut ownership = LogOwnership::new(has_moved);
    let judge = |(second, end): &(u64, Result<LogEnd, Contradiction>)| match ownership.judge(
        end.clone(),
        Some("8.chylog"),
        start + Duration::from_secs(*second),
    ) {
        Decision::Continue(_) => 'C',
        Decision::Watch => 'W',
        Decision::Refrain(_) => 'R',
        Decision::Halt(_) => 'H',
    };
    results.iter().map(judge).collect()
}

#[test]
fn moved_node_watches_before_it_writes() {
    let at_head = |second| (second, Ok(LogEnd::AtHead));
    assert_eq!(decisions(false, &[at_head(0)]), "C");
    assert_eq!(decisions(true, &[at_head(5), at_head(24), at_head(25), at_head(26)]), "WWCC");
    assert_eq!(decisions(true, &[at_head(0), (10, Err(Contradiction::Continued))]), "WH");
}

#[test]
fn serving_node_halts_only_if_it_is_out_of_date() {
    for (contradiction, expected) in [
        (Contradiction::Continued, "CR"),
        (Contradiction::Forked(Generation::FIRST), "CR"),
        (Contradiction::Claimed(MARKER), "CR"),
        (Contradiction::RolledBack, "CH"),
        (Contradiction::TakenBack, "CH"),
        (Contradiction::Superseded(Generation::FIRST), "CH"),
    ] {
        assert_eq!(decisions(false, &[(0, Ok(LogEnd::AtHead)), (1, Err(contradiction))]), expected);
    }
}

#[test]
fn abandoned_claim_ends_by_itself() {
    let claimed = |second, marker| (second, Err(Contradiction::Claimed(marker)));
    let repeated = LogObject { sequence: 9, ..MARKER };
    assert_eq!(decisions(false, &[claimed(0, MARKER), claimed(299, MARKER), claimed(300, MARKER)]), "RRC");
    assert_eq!(decisions(false, &[claimed(0, MARKER), claimed(300, repeated), claimed(600, repeated)]), "RRC");
}
