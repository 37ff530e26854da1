//! Tests of which survivor may stand for election. Replicas and their brokers have the same ids; 7, 8 and 9 are lost.

use super::*;
use crate::storage::{LogUse, Recovery};
use crate::tests::members;
use crate::types::log_id;

fn lost() -> Arc<BTreeSet<BrokerId>> {
    Arc::new([7, 8, 9].map(BrokerId).into())
}

/// The answer of a replica that has opened with these stored voters.
fn end(replica: u64, index: u64, voters: &[&[u64]]) -> LogEnd {
    let stored = members(voters, &[]);
    let recovery = Recovery::new(lost(), LogUse::Records).for_replica(
        replica,
        BrokerId(replica),
        BTreeSet::new(),
    );
    let end = LogEnd {
        replica,
        last: Some(log_id(1, index)),
        members: recovery.members(&stored).unwrap_or(stored),
    };
    LogEnd::decode(end.encode()).unwrap()
}

fn candidate(own: &LogEnd) -> Survivor {
    Survivor {
        own: own.clone(),
        lost: lost(),
        known: KnownReplicas::default(),
        survivors_min: 0,
    }
}

fn answers(ends: &[&LogEnd]) -> LogEnds {
    let answer = |end: &&LogEnd| (BrokerId(end.replica), Ok((*end).clone()));
    ends.iter().map(answer).collect()
}

/// The voters that stand if these brokers answer.
fn standing(ends: &[&LogEnd]) -> Vec<u64> {
    let voters = ends.iter().filter(|end| end.has_voter(end.replica));
    let standing =
        voters.filter(|end| candidate(end).verdict(&answers(ends)) == SurveyResult::Stand);
    standing.map(|end| end.replica).collect()
}

#[test]
fn candidate_waits_for_every_broker_that_may_have_more() {
    let own = end(1, 5, &[&[1, 8, 9]]);
    let mut answers = answers(&[&own]);
    let (mut by_name, mut by_number) = (candidate(&own), candidate(&own));
    by_name.known.brokers = [2, 9].map(BrokerId).into();
    by_number.survivors_min = 2;
    let stand = |answers: &LogEnds| {
        [&by_name, &by_number].map(|it| it.verdict(answers) == SurveyResult::Stand)
    };
    assert_eq!(stand(&answers), [false; 2]);
    answers.insert(BrokerId(2), Err("not open".to_owned()));
    assert_eq!(stand(&answers), [false; 2]);
    answers.insert(BrokerId(2), LogEnd::decode(LogEnd::default().encode()));
    assert_eq!(stand(&answers), [true; 2]);
}

#[test]
fn one_of_two_equal_copies_without_a_common_voter_stands() {
    let [one, two] = [1, 2].map(|replica| end(replica, 5, &[&[7, 8, 9]]));
    assert_eq!(standing(&[&one, &two]), [1]);
}

#[test]
fn learner_that_alone_has_the_end_of_a_change_blocks_nobody() {
    let [one, two] = [1, 2].map(|replica| end(replica, 5, &[&[1, 8, 9], &[1, 2, 9]]));
    let learner = end(3, 6, &[&[1, 2, 9]]);
    assert_eq!(standing(&[&one, &two, &learner]), [1, 2]);
    // It still shows an older replica that there are voters which it does not know.
    assert_eq!(standing(&[&end(1, 2, &[&[1, 8, 9]]), &learner]), [0; 0]);
}

#[test]
fn voter_counts_as_deleted_only_if_the_cluster_and_its_broker_say_so() {
    let own = end(1, 5, &[&[1, 2, 9]]);
    let mut answers = answers(&[&own]);
    let mut candidate = candidate(&own);
    candidate.known.replicas = Some([1, 8, 9].map(ReplicaId).into());
    assert!(candidate.needs_survey());
    assert_eq!(candidate.verdict(&answers), SurveyResult::Stand);
    answers.insert(BrokerId(2), Ok(LogEnd::default()));
    assert_eq!(
        candidate.verdict(&answers),
        SurveyResult::ReopenWithout([2].into())
    );
    candidate.known.replicas = Some([1, 2, 9].map(ReplicaId).into());
    assert_eq!(candidate.verdict(&answers), SurveyResult::Stand);
}

#[test]
fn group_with_all_its_voters_asks_nobody() {
    assert!(!candidate(&end(1, 5, &[&[1, 2, 3]])).needs_survey());
}
