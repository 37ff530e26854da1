//! The stored text of commit metadata, as fixed strings.

use super::*;
use crate::ids::ProducerId;

#[test]
fn fields_are_written_in_order_and_read_back() {
    let mut metadata = CommitMetadata::default();
    assert!(metadata.push_finished(100, std::iter::empty(), 0));
    assert!(metadata.push_finished(100, [102..105, 106..116].into_iter(), usize::MAX));
    metadata.push_initial_partitions(4);
    metadata.push_fields("");
    metadata.push_redrive(r#"["a;done=0+9"]"#);
    assert_eq!(metadata.finished(100), [102..105, 106..116]);
    assert_eq!(metadata.initial_partitions(), Some(4));
    assert_eq!(metadata.get(Field::Redrive), Some(r#"["a\u003bdone=0+9"]"#));
    assert_eq!(
        metadata.into_string(),
        r#"done=2+3,1+10;partitions=4;redrive=["a\u003bdone=0+9"]"#
    );
}

#[test]
fn ranges_beyond_the_limit_are_left_out_whole() {
    for (bytes_max, text) in [
        (7, ""),
        (8, "done=2+3"),
        (12, "done=2+3"),
        (13, "done=2+3,1+10"),
    ] {
        let mut metadata = CommitMetadata::default();
        let has_all = metadata.push_finished(100, [102..105, 106..116].into_iter(), bytes_max);
        assert_eq!(has_all, bytes_max == 13);
        assert_eq!(metadata.into_string(), text);
    }
}

#[test]
fn text_of_another_client_names_no_ranges() {
    for text in [
        "",
        "host-1",
        "done=",
        "done=x+1",
        "done=1",
        "done=1+18446744073709551615",
        "undone=1+1",
        "done=;done=1+1",
    ] {
        assert_eq!(CommitMetadata::new(text).finished(100), [], "{text}");
    }
    let partly = CommitMetadata::new("producer=7;done=1+1,1+2,x,1+1");
    assert_eq!(partly.finished(100), [101..102, 103..105]);
}

#[test]
fn partition_count_is_the_first_that_is_a_number() {
    for (text, count) in [
        ("", None),
        ("done=2+3", None),
        ("partitions=", None),
        ("partitions=-1", None),
        ("partitions=x;partitions=0;partitions=4", Some(0)),
    ] {
        assert_eq!(
            CommitMetadata::new(text).initial_partitions(),
            count,
            "{text}"
        );
    }
}

#[test]
fn rewrite_keeps_foreign_and_empty_fields_as_they_are() {
    let plan = Plan::new(ProducerId(6));
    for (text, rewritten) in [
        ("done;done=1+1;;a=b", "done;;a=b;writer=6;limit=0;out="),
        ("writer=7;limit=9;out=", "writer=6;limit=0;out="),
        ("writer=7;limit=9;out=;", ";writer=6;limit=0;out="),
    ] {
        let metadata = CommitMetadata::new(text);
        assert_eq!(metadata.rewrite(|_| true, None), text);
        assert_eq!(
            metadata.rewrite(|field| field.is_none(), Some(&plan)),
            rewritten
        );
        assert!(!metadata.ends_with_empty_plan());
        assert!(CommitMetadata::new(rewritten).ends_with_empty_plan());
    }
}

#[test]
fn plan_counts_for_brokers_with_two_numbers_and_any_outputs() {
    for (text, writer) in [
        ("done=1+2;writer=7;limit=9;out=1f:4", Some(7)),
        ("out=x;limit=+9;writer=0", Some(0)),
        ("writer=me;writer=7;limit=9;out=", None),
        ("writer=7;limit=;out=", None),
        ("writer=7;limit=9", None),
    ] {
        assert_eq!(
            CommitMetadata::new(text).plan_writer(),
            writer.map(ProducerId),
            "{text}"
        );
    }
}

#[test]
fn fields_of_an_unreadable_plan_are_found() {
    let metadata = CommitMetadata::new("out=1f:4,7b:x;done=2+3;writer=me;limit");
    assert_eq!(metadata.plan_fields(), "out=1f:4,7b:x;writer=me");
    assert_eq!(
        ["1f", "00-7b", "7"].map(|id| metadata.has_output(id)),
        [true, true, false]
    );
}

#[test]
fn attached_fingerprint_has_its_golden_text_and_comes_off_again() {
    let seen = Some(crate::v1::Fingerprint::new(7, 100, None));
    let stored = CommitMetadata::attach(seen, "a;\0;b");
    assert_eq!(stored, "seen=7@100;\0;a;\0;b");
    assert_eq!(CommitMetadata::new(&stored).seen(), seen);
    assert_eq!(CommitMetadata::detach(&stored), (seen, "a;\0;b"));
    assert_eq!(CommitMetadata::detach("seen=7@100"), (seen, ""));
    for text in ["seen=7@100;done=1+1", "seen=me;\0;b"] {
        assert_eq!(CommitMetadata::detach(text), (None, text));
    }
}
