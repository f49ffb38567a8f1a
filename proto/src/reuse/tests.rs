//! Tests of what the key of a job contains, and of which of several equal jobs runs.

use std::collections::BTreeSet;

use super::*;
use crate::blob::FileKind;
use crate::{GroupId, GroupSpec, Manifest, ManifestFile, Member};

/// Three jobs read and write their stages in every order of ten such steps, and then take turns.
#[test]
fn exactly_one_of_equal_jobs_runs() {
    let id = |at: usize| JobId::only(GroupId([at as u8; 16]));
    for order in 0..3_usize.pow(10) {
        let (mut written, mut decided) = ([None; 3], [None; 3]);
        for at in (0..10).map(|step| order / 3_usize.pow(step) % 3).chain((0..3).cycle().take(30)) {
            if let Some(stage) = decided[at].take() {
                written[at] = Some(stage);
            } else if written[at] != Some(ReuseStage::Runs) {
                let twins = (0..3).filter(|&it| it != at).filter_map(|it| Some((id(it), written[it]?)));
                decided[at] = Some(ReuseStage::next(id(at), written[at], &twins.collect::<Vec<_>>()));
            }
        }
        assert_eq!(written.iter().filter(|it| **it == Some(ReuseStage::Runs)).count(), 1, "{order}");
    }
}

#[test]
fn the_user_counts_only_if_the_code_names_the_variable() {
    let key =
        |user, word: &str| JobKey::new(&GroupSpec::new(user, "p", vec![word.into()]), Member::Only, &BTreeSet::new());
    assert_eq!(key("a", "$FNODE_USERS"), key("b", "$FNODE_USERS"));
    assert_eq!(key("a", "$FNODE_USER").differences(&key("b", "$FNODE_USER")), ["the variable FNODE_USER"].into());
}

#[test]
fn parts_beyond_the_limit_still_count() {
    let key = |changed: u32| {
        let mut key = JobKey::default();
        (0..200).for_each(|at| key.add(&at.to_string(), &(at == changed)));
        key
    };
    assert_eq!(key(150).differences(&key(151)), ["further inputs"].into());
}

#[test]
fn links_that_may_leave_a_directory_are_found() {
    for (target, leaves) in [("b", false), ("./../b", false), ("../../b", true), ("/b", true), ("up/../b", true)] {
        let files = vec![ManifestFile { path: "dir/link".to_owned(), kind: FileKind::Link(target.to_owned()) }];
        assert_eq!(leaving_link(&Manifest { files, removed: Vec::new() }).is_some(), leaves, "{target}");
    }
}
