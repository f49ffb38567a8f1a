//! Tests of references, numbers and patterns of versions.

use super::*;

/// Random numbers that are the same in every run.
struct Dice(u64);

impl Dice {
    fn below(&mut self, limit: usize) -> usize {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) as usize % limit
    }
}

fn version(number: u64, content: u8, added_unix_ms: u64) -> Version {
    Version { number, manifest: ContentId([content; 32]), added_unix_ms, ..Version::default() }
}

fn labels(history: &History) -> Vec<&str> {
    history.versions().iter().map(|version| version.label.as_str()).collect()
}

fn resolve(history: &History, text: &str) -> Result<u8, VersionError> {
    history.resolve(&Reference::parse(AssetKind::Dataset, text)?.selector).map(|version| version.manifest.0[31])
}

#[test]
fn after_a_partition_the_older_version_keeps_the_number() {
    let mut documents =
        [version(1, 1, 10), version(2, 0xbb, 30), version(2, 0xcc, 20)].map(|it| it.document()).to_vec();
    let history = History::read(documents.clone());
    assert_eq!(labels(&history), ["v1", "v2", "v2-bbbb"]);
    assert_eq!(["a@v2", "a@v2-bbbb", "a"].map(|text| resolve(&history, text)), [Ok(0xcc), Ok(0xbb), Ok(0xbb)]);

    documents.push(version(2, 0xcc, 0).removal());
    let history = History::read(documents.clone());
    assert_eq!(labels(&history), ["v1", "v2-bbbb"], "v2 does not get another meaning");
    documents.push(version(2, 0xbb, 0).removal());
    assert_eq!(History::read(documents).next_number(), 3, "a number is never used again");
}

#[test]
fn content_that_is_added_again_is_a_version_of_its_own() {
    let (first, third) = (version(1, 1, 1), version(3, 1, 3));
    let mut documents = vec![first.document(), version(2, 2, 2).document(), third.document()];
    documents.extend(["old", "new"].map(|alias| (alias_document(alias), first.manifest.to_string())));
    documents.push((alias_version_document("new"), third.key()));
    let history = History::read(documents.clone());
    let number = |text: &str| {
        let selector = Reference::parse(AssetKind::Dataset, &format!("a@{text}")).unwrap().selector;
        history.resolve(&selector).unwrap().number
    };
    assert_eq!(["latest", "old", "new", "01010101", &format!("v{}", first.key())].map(number), [3, 1, 3, 3, 1]);

    documents.push(first.removal());
    assert!(!History::read(documents.clone()).was_removed(first.manifest));
    documents.push(third.removal());
    assert!(History::read(documents).was_removed(first.manifest));
}

#[test]
fn hashes_with_the_same_start_stay_apart() {
    let mut twin = version(1, 7, 3);
    twin.manifest.0[31] = 8;
    let history = History::read([version(1, 1, 1), version(1, 7, 2), twin.clone()].map(|it| it.document()));
    assert_eq!(labels(&history), ["v1", "v1-0707", &format!("v1-{}", twin.manifest)]);
    assert_eq!(resolve(&history, "a@07070707"), Err(VersionError::Ambiguous("07070707".to_owned())));
    assert_eq!(resolve(&history, &format!("a@v1-{}", twin.manifest)), Ok(8));
}

#[test]
fn an_alias_ends_with_its_version_and_invalid_documents_are_ignored() {
    let first = version(1, 1, 1);
    let mut documents = vec![first.document(), (alias_document("best"), first.manifest.to_string())];
    documents.extend(["version/x", "version/2-00", "other", "alias/a"].map(|name| (name.to_owned(), "{}".to_owned())));
    assert_eq!(resolve(&History::read(documents.clone()), "a@best"), Ok(1));
    documents.push(first.removal());
    let history = History::read(documents);
    assert!(history.aliases().is_empty() && history.versions().is_empty());
}

#[test]
fn any_order_of_arrival_gives_the_same_labels_and_a_hash_never_changes_its_content() {
    for seed in 0..100 {
        let mut dice = Dice(seed);
        let mut sides: [BTreeMap<String, String>; 3] = Default::default();
        for _ in 0..40 {
            let (side, other) = (dice.below(3), sides[dice.below(3)].clone());
            let history = History::read(sides[side].clone());
            let new = version(history.next_number(), dice.below(20) as u8, dice.below(5) as u64);
            match (dice.below(6), history.versions().first()) {
                (0, _) => sides[side].extend(other),
                (1, Some(oldest)) => sides[side].extend([oldest.removal()]),
                _ if history.with_content(new.manifest).is_none() => sides[side].extend([new.document()]),
                _ => {}
            }
        }
        let all: BTreeMap<String, String> = sides.into_iter().flatten().collect();
        let expected = History::read(all.clone());
        assert_eq!(labels(&expected).into_iter().collect::<BTreeSet<_>>().len(), expected.versions().len());
        let (mut missing, mut arrived) = (Vec::from_iter(all), Vec::new());
        while !missing.is_empty() {
            arrived.push(missing.swap_remove(dice.below(missing.len())));
            let history = History::read(arrived.clone());
            for version in history.versions().iter().take(2) {
                assert_eq!(resolve(&history, &format!("a@{}", version.manifest)), Ok(version.manifest.0[31]));
                assert_eq!(resolve(&history, &format!("a@{}", version.label)), Ok(version.manifest.0[31]));
            }
        }
        assert_eq!(History::read(arrived), expected, "seed {seed}");
    }
}

#[test]
fn references_have_one_meaning() {
    let parse = |text| Reference::parse(AssetKind::Dataset, text).map(|it| (it.name, it.selector, it.is_name));
    let named = |name: &str, selector, is_name| Ok((name.to_owned(), selector, is_name));
    assert_eq!(parse("iris.csv"), named("iris.csv", Selector::Latest, true));
    assert_eq!(parse("a@latest"), named("a", Selector::Latest, false));
    for text in ["iris.csv@v3", "iris.csv@3", "datasets/iris.csv.v3"] {
        assert_eq!(parse(text), named("iris.csv", Selector::Label("v3".to_owned()), false));
    }
    assert_eq!(parse("a@cafe"), named("a", Selector::Alias("cafe".to_owned()), false));
    assert_eq!(parse("a@cafe0123"), named("a", Selector::Hash("cafe0123".to_owned()), false));
    assert_eq!(parse("my.v1@lab/iris@best"), named("my.v1@lab/iris", Selector::Alias("best".to_owned()), false));
    assert_eq!(parse("/vision/iris"), named("/vision/iris", Selector::Latest, true));
    for text in [
        "",
        ".",
        "..",
        "../a",
        "a/b/c",
        "a/",
        "models:/a",
        "-a",
        "a b",
        "a\n",
        "a\u{202e}",
        "a@",
        "a@b@c",
        "@v1",
        "a.v1@v2",
    ] {
        assert!(parse(text).is_err(), "{text:?}");
    }
    assert!(check_name(&"a".repeat(129)).is_err() && check_name("größe_1").is_ok());
    assert!(["latest", "v1", "v1-abcd", "7", "deadbeef", ""].iter().all(|alias| check_alias(alias).is_err()));
    assert!(["champion", "v1.0", "v1-beta"].iter().all(|alias| check_alias(alias).is_ok()));
}

#[test]
fn patterns_select_files_and_directories() {
    let paths = ["a.csv", "test/train/1.png", "train/1.png", "train/x/2.png", "train/x/ä.csv"];
    let select = |text| {
        let pattern = Pattern::parse(text).unwrap();
        (0..paths.len()).filter(|&at| pattern.matches(paths[at])).collect::<Vec<_>>()
    };
    assert_eq!(select(""), [0, 1, 2, 3, 4]);
    assert_eq!(select("?.csv"), [0, 4]);
    assert_eq!(select("/*.csv"), [0]);
    assert_eq!(select("train"), [1, 2, 3, 4]);
    assert_eq!(select("./train/"), [2, 3, 4]);
    assert_eq!(select("train/*.png"), [2]);
    assert_eq!(select("train/**/*.png"), [2, 3]);
    assert_eq!(select("[2-9].png"), [3]);
    assert_eq!(select("[!2].png"), [1, 2]);
    assert!(select("rain").is_empty() && Pattern::parse("[a").is_err() && Pattern::parse(&"a".repeat(257)).is_err());
    let hostile = Pattern::parse(&format!("{}{}b", "**/".repeat(30), "*a".repeat(60))).unwrap();
    assert!(!hostile.matches(&vec!["a".repeat(100); 20].join("/")));
}

#[test]
fn inputs_stay_inside_the_directory_and_apart() {
    let input = |path: &str| Input { path: path.to_owned(), ..Input::new(AssetKind::Model, "m", &version(1, 1, 1)) };
    assert_eq!(check_paths(&[input("a/b"), input("a/bc")]), Ok(()));
    assert!(["", "/a", "a/../b", "a/", "."].iter().all(|path| check_paths(&[input(path)]).is_err()));
    assert!(check_paths(&[input("a/b"), input("a")]).is_err() && check_paths(&[input("a"), input("a")]).is_err());
    let mut spec = GroupSpec::new("ada", "vision", vec!["true".to_owned()]);
    set_inputs(&mut spec, &[input("a")]);
    let hash = "01".repeat(32);
    let stored = format!(r#"[{{"kind":"model","name":"m","label":"","manifest":"{hash}","pattern":"","path":"a"}}]"#);
    assert_eq!((&spec.variables()["FNODE_INPUTS"], inputs(&spec)), (&stored, vec![input("a")]));
}

#[test]
fn a_lasting_label_keeps_its_content_when_an_older_version_takes_its_number() {
    let [older, own] = [1, 2].map(|at| Version {
        number: 2,
        manifest: ContentId([at; 32]),
        added_unix_ms: at.into(),
        ..Version::default()
    });
    let apart = History::read([own.document()]);
    assert_eq!((apart.lasting_label(&Selector::Latest), apart.renamed().count()), (None, 0));
    let label = apart.lasting_label(&Selector::Label("v2".to_owned())).unwrap();
    let pinned = Reference::parse(AssetKind::Dataset, &format!("data@{label}")).unwrap();
    let healed = History::read([own.document(), older.document()]);
    let found = healed.resolve(&pinned.selector).unwrap();
    assert_eq!((found.manifest, Vec::from_iter(healed.renamed())), (own.manifest, vec![found]));
}

#[test]
fn a_holder_changes_only_its_own_pins() {
    let [one, two, three] = [1, 2, 3].map(|byte| ContentId([byte; 32]));
    let mut log = pin_changes(&Vec::new(), "other/", "other", [one]).unwrap();
    log.extend(pin_changes(&log, "chat/", "chat", [one, two]).unwrap());
    assert_eq!(
        pin_changes(&log, "chat/", "chat", [two, three]).unwrap(),
        [
            PINS.delete(format!("chat/{one}")),
            PINS.put(format!("chat/{three}"), &Pin { manifest: three, service: "chat".to_owned() })
        ]
    );
}

#[test]
fn content_counts_as_removed_when_its_last_version_is_gone() {
    let [first, second, third] = [version(1, 1, 1), version(2, 1, 2), version(3, 2, 3)];
    let history = History::read([
        first.document(),
        first.removal(),
        second.document(),
        third.document(),
        third.removal(),
        (metadata_document(first.manifest), r#"{"rows":5}"#.to_owned()),
        (alias_document("best"), first.manifest.to_string()),
    ]);
    assert_eq!(
        [first.manifest, third.manifest]
            .map(|id| (history.was_removed(id), history.with_content(id).map(|it| it.number))),
        [(false, Some(2)), (true, None)]
    );
    assert_eq!(history.metadata(first.manifest), [("rows".to_owned(), 5.into())].into());
    assert_eq!(*history.aliases(), [("best".to_owned(), first.manifest)].into());
}

#[test]
fn a_pattern_reaches_the_directories_that_lead_to_its_files() {
    for (pattern, path, expected) in [
        ("train/*.png", "train", true),
        ("train/*.png", "test", false),
        ("*.png", "train", false),
        ("*.png", "train/a.png", true),
    ] {
        assert_eq!(Pattern::parse(pattern).unwrap().reaches(path), expected, "{pattern} {path}");
    }
    assert_eq!([256, 257].map(|length| Pattern::parse(&"a".repeat(length)).is_ok()), [true, false]);
}
