//! The tables of permissions, and tests of quotas.

use super::*;
use crate::model::job::{GroupSpec, IndexRanges};
use crate::test_support::spec;

fn policy(documents: &[(&str, &str)]) -> Policy {
    let documents: Vec<_> = documents.iter().map(|(name, text)| ((*name).to_owned(), (*text).to_owned())).collect();
    Policy::read("lab", &documents)
}

fn lab() -> Policy {
    policy(&[
        ("founder/lab", r#""fay""#),
        ("founder/other", r#""out""#),
        ("user/off", r#"{"is_admin":true,"is_disabled":true}"#),
        ("closed/secret", "{}"),
        ("member/secret/ada", r#""admin""#),
        ("member/secret/bob", r#""write""#),
        ("member/secret/cy", r#""read""#),
        ("member/secret/off", r#""admin""#),
        ("member/secret/new", r#""a level of a newer version""#),
        ("member/open/cy", r#""read""#),
    ])
}

fn owner(name: &str) -> Actor {
    Actor { node_account: Some(name.to_owned()), ..Actor::user(name) }
}

fn limited(name: &str, project: Option<&str>, scope: Level) -> Actor {
    Actor { project: project.map(str::to_owned), scope, ..Actor::user(name) }
}

/// `r`ead, `w`rite, change the objects of `o`thers, and change the `m`embers.
fn may(policy: &Policy, actor: &Actor, project: &str) -> String {
    let check = |level| policy.check(actor, project, level).is_ok();
    assert_eq!(policy.check_change(actor, "it", &actor.user, project).is_ok(), check(Level::Write));
    let changes_others = policy.check_change(actor, "it", "somebody", project).is_ok();
    let rights = [check(Level::Read), check(Level::Write), changes_others, check(Level::Admin)];
    "rwom".chars().zip(rights).filter_map(|(letter, has)| has.then_some(letter)).collect()
}

#[test]
fn the_table_of_permissions() {
    let policy = lab();
    // The actor, the rights in an open and in a closed project, and whether it may manage users.
    for (actor, open, closed, is_admin) in [
        (Actor::user("fay"), "rwom", "rwom", true),
        (Actor { user: "root".to_owned(), ..owner("fay") }, "rwom", "rwom", true),
        (Actor::user("ada"), "rw", "rwom", false),
        (Actor::user("bob"), "rw", "rw", false),
        (Actor::user("cy"), "rw", "r", false),
        (Actor::user("new"), "rw", "", false),
        (owner("out"), "rw", "", false),
        (owner("off"), "", "", false),
        (limited("fay", None, Level::Write), "rw", "rw", false),
        (limited("fay", None, Level::Read), "r", "r", false),
        (limited("fay", Some("secret"), Level::Admin), "", "rwom", false),
        (limited("ada", Some("open"), Level::Admin), "rw", "", false),
        (limited("ada", Some("secret"), Level::Read), "", "r", false),
        (limited("cy", Some("secret"), Level::Admin), "", "r", false),
        (limited("out", Some("secret"), Level::Admin), "", "", false),
    ] {
        let found = (may(&policy, &actor, "open"), may(&policy, &actor, "secret"), policy.check_admin(&actor).is_ok());
        assert_eq!(found, (open.to_owned(), closed.to_owned(), is_admin), "{actor:?}");
        assert_eq!(policy.acts_for_all(&actor), is_admin, "{actor:?}");
        assert!(!policy.reads_all(&actor) || !(open.is_empty() || closed.is_empty()), "{actor:?}");
    }
}

#[test]
fn without_settings_the_owners_of_nodes_may_do_everything_but_only_the_founder_adds_users() {
    let fresh = policy(&[("founder/lab", r#""fay""#)]);
    assert!(!fresh.is_set_up() && fresh.acts_for_all(&owner("bob")) && fresh.reads_all(&Actor::user("cy")));
    assert_eq!((may(&fresh, &owner("bob"), "p"), may(&fresh, &Actor::user("cy"), "p")), ("rwom".into(), "rw".into()));
    assert!(fresh.check_admin(&owner("fay")).is_ok() && fresh.check_admin(&owner("bob")).is_err());
    let unknown = policy(&[]);
    assert!(unknown.check_admin(&owner("bob")).is_ok() && unknown.check_admin(&Actor::user("cy")).is_err());
}

#[test]
fn a_project_stays_closed_without_members_and_the_founder_can_step_down() {
    let mut policy = lab();
    for user in ["ada", "bob", "cy", "off"] {
        policy.apply(&Key::Member { project: "secret", user }.name(), None);
    }
    assert_eq!(may(&policy, &Actor::user("ada"), "secret"), "");
    policy.apply(&Key::Closed("secret").name(), None);
    assert_eq!(may(&policy, &Actor::user("ada"), "secret"), "rw");
    policy.apply("user/fay", Some("{}"));
    policy.apply("user/ada", Some(r#"{"is_admin":true}"#));
    assert_eq!(policy.admins().collect::<Vec<_>>(), ["ada"]);
}

#[test]
fn a_token_works_until_it_expires_or_is_revoked() {
    let text = r#"{"name":"ci","user":"ada","project":null,"scope":"read","created_by":"ada","created_unix_ms":1,
        "expires_unix_ms":9}"#;
    let (hash, mut policy) = (token_hash("fnt_1"), Policy::default());
    policy.apply(&Key::Token(&hash).name(), Some(text));
    assert!(policy.token(&hash, 8).is_some() && policy.token(&hash, 9).is_none());
    assert!(policy.token(&token_hash("fnt_2"), 8).is_none());
    policy.apply(&Key::Token(&hash).name(), None);
    assert_eq!(policy, Policy::default());
}

#[test]
fn a_token_ends_with_the_one_that_has_made_it() {
    let mut policy = Policy::default();
    let tokens = [("first", "null"), ("child", r#""first""#), ("grandchild", r#""child""#), ("other", "null")];
    for (hash, parent) in tokens.into_iter().chain([("circle", r#""circle""#)]) {
        let text = format!(
            r#"{{"name":"ci","user":"ada","project":null,"scope":"admin","created_by":"ada","created_unix_ms":1,
            "expires_unix_ms":9,"parent":{parent}}}"#
        );
        policy.apply(&Key::Token(hash).name(), Some(&text));
    }
    let valid = |policy: &Policy| tokens.map(|(hash, _)| policy.token(hash, 8).is_some());
    assert_eq!(valid(&policy), [true; 4]);
    assert!(policy.token("circle", 8).is_none());
    let made = Vec::from_iter(policy.tokens_made_with(|hash, _| hash == "first").map(|(hash, _)| hash.as_str()));
    assert_eq!(made, ["child", "grandchild"]);
    // A node that was cut off may have made the others, so that the revocation does not name them.
    policy.apply(&Key::Token("first").name(), None);
    assert_eq!(valid(&policy), [false, false, false, true]);
}

#[test]
fn the_lower_of_two_quotas_counts() {
    let policy = policy(&[
        ("user/ada", r#"{"quota":{"cpu_milli":4000,"gpus":0,"queued":10}}"#),
        ("quota/vision", r#"{"cpu_milli":5000,"stored_bytes":100}"#),
    ]);
    let (mut ledger, one) = (Ledger::default(), spec(1_000));
    let room = |ledger: &Ledger| policy.room(ledger, "ada", "vision", &one.requirement).map_err(|why| why.to_string());
    assert_eq!(room(&ledger), Ok(4));
    ledger.change(&GroupSpec { user: "bob".to_owned(), ..spec(1_500) }, 2, 50);
    assert_eq!(room(&ledger), Ok(2));
    ledger.change(&one, 2, 8);
    assert_eq!(
        room(&ledger).unwrap_err(),
        "the quota of project vision for CPUs is 5, with 5 in use, and this needs 1"
    );

    let refused = |spec: &GroupSpec| policy.check_submission(&ledger, spec).err().map(|why| why.resource);
    let array = |count: u32| GroupSpec { array: IndexRanges::from_indices(0..count), ..one.clone() };
    assert_eq!((refused(&array(2)), refused(&array(3))), (None, Some(Resource::Queued)));
    assert_eq!(refused(&spec(4_001)), Some(Resource::Cpus));
    let mut with_gpu = one.clone();
    with_gpu.requirement.gpus = 1;
    assert_eq!(refused(&with_gpu), Some(Resource::Gpus));
    let fits = |bytes| policy.check_storage(("ada", "vision"), bytes, |_| 60).is_ok();
    assert!(fits(40) && !fits(41) && !fits(u64::MAX));
}
