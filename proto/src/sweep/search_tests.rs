//! Tests of spaces, expressions, samplers, commands, TPE and importance.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::command::fill;
use super::expression::{Expression, ExpressionError};
use super::importance::importance;
use super::random::Random;
use super::scale::normal_quantile;
use super::tpe::{Tpe, TrialScore};
use super::{Definition, Distribution, Parameter, Params, Sampler, Search, Space, sobol};
use crate::model::job::IndexRanges;

const TPE: Search = Search::Tpe { startup_trials: 10 };

fn uniform(min: f64, max: f64) -> Distribution {
    Distribution::Uniform { min, max, log: false, step: None }
}

fn integer(min: i64, max: i64) -> Distribution {
    Distribution::Integer { min, max, log: false, step: 1 }
}

fn choice(values: Value) -> Distribution {
    Distribution::Choice { values: serde_json::from_value(values).unwrap(), weights: Vec::new() }
}

fn params(object: Value) -> Params {
    serde_json::from_value(object).unwrap()
}

fn number(params: &Params, name: &str) -> f64 {
    params[name].as_f64().unwrap()
}

/// A name may be followed by ` if ` and a condition.
fn definition<const N: usize>(search: Search, parameters: [(&str, Distribution); N]) -> Definition {
    let parameter = |(text, distribution): (&str, Distribution)| {
        let (name, when) = text.split_once(" if ").map_or((text, None), |(name, when)| (name, Some(when.to_owned())));
        Parameter { path: name.split('.').map(str::to_owned).collect(), distribution, when }
    };
    let space = Space { parameters: parameters.map(parameter).into(), constraints: Vec::new() };
    Definition { space, search, ..Definition::default() }
}

/// A space with a condition, a constraint and a nested parameter.
fn network(search: Search) -> Definition {
    let mut network = definition(
        search,
        [
            ("lr", Distribution::Uniform { min: 1e-5, max: 0.1, log: true, step: None }),
            ("model.layers", integer(1, 8)),
            ("optimizer", choice(json!(["adam", "sgd"]))),
            ("momentum if optimizer == 'sgd'", uniform(0.0, 1.0)),
        ],
    );
    network.space.constraints.push("model.layers * lr < 0.05".to_owned());
    network
}

fn assert_in_network(params: &Params) {
    assert_eq!(params.contains_key("momentum"), params["optimizer"] == "sgd", "{params:?}");
    assert!(number(params, "model.layers") * number(params, "lr") < 0.05, "{params:?}");
    assert!(number(params, "lr") >= 1e-5 && (1..=8).contains(&params["model.layers"].as_i64().unwrap()), "{params:?}");
}

/// The trials of a sweep that runs one at a time, with their losses.
fn run(definition: &Definition, trials: u32, loss: impl Fn(&Params) -> f64) -> Vec<(Params, f64)> {
    let mut tpe = Tpe::default();
    let trial = |number| {
        let params = tpe.suggest(definition, number, &[]);
        tpe.observe(params.clone(), TrialScore::Complete(loss(&params)));
        (params.clone(), loss(&params))
    };
    (0..trials).map(trial).collect()
}

#[test]
fn expressions_follow_python_and_are_unknown_without_their_parameters() {
    let values = params(json!({"a": 2, "b-c": 0.5, "opt": "sgd", "net": {"width": 64}, "m.on": true, "no": null}));
    let test = |text: &str| Expression::parse(text).unwrap().test(&values);
    let true_ones = [
        "1 + a * 3 == 7 and (1 + a) * 3 == 9.0 and 8 - a - 1 == 5",
        "-a ** 2 == -4 and a ** 3 ** 2 == 512 and a ** -1 == `b-c`",
        "-7 // a == -4 and -7 % a == 1 and 1e-1 < .2",
        "1 < a <= 2 and not 1 < a < 2",
        "opt in ['adam', \"sgd\"] && a not in [1, -2] && !(opt != 'sgd')",
        "net.width == 64 and m.on and no == null and m.on == True",
        "true or false and false",
        "absent > 1 or a == 2",
        "not (absent > 1 and a == 3)",
    ];
    assert_eq!(true_ones.iter().find(|text| test(text) != Some(true)), None);
    let unknown = ["absent != 1", "not absent", "absent or a == 3", "opt < 1", "a / 0 > 1", "a", "net.depth == 1"];
    assert_eq!(unknown.iter().find(|text| test(text).is_some()), None);
}

#[test]
fn wrong_and_oversized_expressions_are_refused() {
    let error = |text: &str| Expression::parse(text).unwrap_err();
    for (text, word) in [("a = 1", "="), ("a b", "b"), ("1x", "1x"), ("a € 1", "€"), ("[1 2]", "2"), ("1e999", "1e999")]
    {
        assert_eq!(error(text), ExpressionError::Unexpected(word.to_owned()));
    }
    assert!(["", "a <", "(a", "[a,", "a not"].iter().all(|text| error(text) == ExpressionError::Incomplete));
    assert!(["(", "[", "-", "!", "2**"].iter().all(|text| error(&text.repeat(40)) == ExpressionError::TooDeep));
    assert_eq!((error("'a"), error(&"1+".repeat(501))), (ExpressionError::OpenQuote, ExpressionError::TooLong));
    let longest = Expression::parse(&format!("{}1==499", "1+".repeat(497))).unwrap();
    assert_eq!(longest.test(&Params::new()), Some(false));
}

#[test]
fn nesting_can_be_undone_and_keeps_objects_and_unknown_values() {
    let space = definition(Search::Random, [("a.b", integer(0, 1)), ("c", choice(json!([{"d": 1}])))]).space;
    let flat = params(json!({"a.b": 1, "c": {"d": 1}, "x.y": 2, "z": {"deep": {}}}));
    let nested = json!({"a": {"b": 1}, "c": {"d": 1}, "x.y": 2, "z": {"deep": {}}});
    assert_eq!((space.nest(&flat), space.flatten(&nested)), (nested, flat));
}

#[test]
fn distributions_have_their_quantiles() {
    let at = |distribution: &Distribution, position| distribution.at(position).as_f64().unwrap();
    // From tables of the normal distribution.
    for (share, z) in [(0.5, 0.0), (0.975, 1.959_963_984_540_054), (1e-9, -5.997_807_015_007_687)] {
        assert!((normal_quantile(share) - z).abs() < 1e-12, "{share}");
    }
    let log = Distribution::Uniform { min: 1e-5, max: 0.1, log: true, step: None };
    let log_normal = Distribution::Normal { mean: 1.0, deviation: 2.0, log: true, step: None };
    assert!((at(&log, 0.25) - 1e-4).abs() < 1e-15 && (at(&log_normal, 0.841_344_746).ln() - 3.0).abs() < 1e-6);

    let weighted = Distribution::Choice { values: vec![json!("a"), json!("b")], weights: vec![1.0, 3.0] };
    let tenths = Distribution::Uniform { min: -0.1, max: 0.3, log: false, step: Some(0.1) };
    let shares = [
        (weighted, json!([["a", 250], ["b", 750]])),
        (tenths, json!([[-0.1, 200], [0.0, 200], [0.1, 200], [0.2, 200], [0.3, 200]])),
        (Distribution::Integer { min: 1, max: 6, log: false, step: 4 }, json!([[1, 500], [5, 500]])),
        // As in Optuna: ln(1.5 / 0.5) / ln(3.5 / 0.5), and so on.
        (Distribution::Integer { min: 1, max: 3, log: true, step: 1 }, json!([[1, 565], [2, 262], [3, 173]])),
    ];
    for (distribution, expected) in shares {
        let values: Vec<Value> = (0..1000).map(|n| distribution.at((f64::from(n) + 0.5) / 1000.0)).collect();
        let runs = || values.chunk_by(|one, other| one == other);
        assert_eq!(runs().map(|run| json!([run[0], run.len()])).collect::<Value>(), expected);
        for run in runs() {
            let cell = distribution.cell(&run[0]).unwrap();
            assert!(distribution.at(cell.center) == run[0] && (cell.width * 1000.0 - run.len() as f64).abs() < 1.0);
        }
    }
}

/// Nodes of different versions must agree on these values.
#[test]
fn the_trials_of_a_seed_never_change() {
    let trial = |search| json!(Definition { seed: 7, ..network(search) }.generate(999_999)).to_string();
    assert_eq!(trial(Search::Random), r#"{"lr":0.00034585596499628693,"model.layers":3,"optimizer":"adam"}"#);
    assert_eq!(
        trial(Search::Sobol),
        r#"{"lr":0.00008250244948379117,"model.layers":4,"momentum":0.5806006934726611,"optimizer":"sgd"}"#
    );
}

#[test]
fn every_search_honors_conditions_constraints_and_pinned_values() {
    for search in [Search::Random, Search::Sobol, TPE] {
        let pinned = (30..40).map(|trial| (trial, params(json!({"momentum": 0.5})))).collect();
        let trials = run(&Definition { pinned, ..network(search) }, 60, |params| -number(params, "lr"));
        trials.iter().for_each(|(params, _)| assert_in_network(params));
        assert!(trials[30..40].iter().all(|(params, _)| params["momentum"] == 0.5));
        assert_eq!(trials.iter().map(|(_, loss)| loss.to_bits()).collect::<BTreeSet<_>>().len(), 60);
    }
}

#[test]
fn the_last_name_of_a_grid_varies_fastest() {
    let points = IndexRanges::from_indices([0, 1, 2, 5]);
    let grid = definition(Search::Grid { points }, [("b", integer(1, 3)), ("a", choice(json!(["x", "y"])))]);
    let expected = json!([{"a": "x", "b": 1}, {"a": "x", "b": 2}, {"a": "x", "b": 3}, {"a": "y", "b": 3}]);
    assert_eq!(json!([0, 1, 2, 3].map(|trial| grid.generate(trial))), expected);
}

#[test]
fn sobol_points_are_stratified() {
    let block = |first: u32, dimension| -> Vec<usize> {
        let interval = |index| (sobol::position(index, dimension, Random::new(1, "")) * 256.0) as usize;
        (first..first + 256).map(interval).collect()
    };
    for (first, dimension) in (0..40).flat_map(|dimension| [(0, dimension), (3_906 * 256, dimension)]) {
        assert_eq!(BTreeSet::from_iter(block(first, dimension)).len(), 256, "dimension {dimension} from {first}");
    }
    // Whether all boxes with the area 2^(t - 8) contain equally many points.
    let is_net = |xs: &[usize], ys: &[usize], t: usize| {
        (0..=8 - t).all(|bits| {
            let mut counts = vec![0; 256 >> t];
            xs.iter().zip(ys).for_each(|(x, y)| counts[((x >> (8 - bits)) << (8 - t - bits)) | (y >> (t + bits))] += 1);
            counts.iter().all(|&count| count == 1 << t)
        })
    };
    let blocks: Vec<_> = (0..32).map(|dimension| block(0, dimension)).collect();
    assert!(is_net(&blocks[0], &blocks[1], 0));
    for (one, other) in (0..32).flat_map(|one| (0..one).map(move |other| (one, other))) {
        assert!(is_net(&blocks[one], &blocks[other], if one < 6 { 3 } else { 5 }), "dimensions {one} and {other}");
    }
}

#[test]
fn no_definition_causes_a_panic() {
    let mut distributions =
        vec![choice(json!([])), Distribution::Choice { values: vec![json!(1)], weights: vec![0.0] }];
    for log in [false, true] {
        for (min, max, step) in [(1.0, -1.0, 0.0), (0.0, 1.0, 0.0), (f64::MIN, f64::MAX, 1e-320), (-2.0, 0.0, -1.0)] {
            for step in [None, Some(step)] {
                distributions.push(Distribution::Uniform { min, max, log, step });
                distributions.push(Distribution::Normal { mean: min, deviation: max, log, step });
            }
            distributions.push(Distribution::Integer { min: min as i64, max: max as i64, log, step: step as i64 });
        }
    }
    let empty_grid = Search::Grid { points: IndexRanges::default() };
    for search in [Search::Random, Search::Sobol, Search::Tpe { startup_trials: 0 }, empty_grid] {
        for distribution in &distributions {
            let mut odd = definition(search.clone(), ["a", "a.b", "c if (("].map(|name| (name, distribution.clone())));
            odd.space.parameters[2].path.clear();
            let mut trials = run(&odd, 2, |_| f64::NEG_INFINITY);
            trials.extend((0..8).map(|n| (odd.space.perturb(&odd.generate(u32::MAX - n), 0), f64::from(n))));
            assert!(odd.space.nest(&trials[9].0).is_object());
            assert!(importance(&odd.space, &trials).values().all(|share| share.is_finite()));
        }
    }
    let mut impossible = definition(Search::Random, [("a", integer(0, 1))]);
    impossible.space.constraints.push("a > 1".to_owned());
    assert!(impossible.generate(0).contains_key("a") && !Sampler::new(&impossible.space).can_complete(&Params::new()));
}

#[test]
fn a_perturbed_trial_is_valid_and_mostly_near() {
    let old = params(json!({"lr": 0.01, "model.layers": 4, "optimizer": "sgd", "momentum": 0.9, "note": "kept"}));
    let space = network(Search::Random).space;
    let changed: Vec<Params> = (0..200).map(|seed| space.perturb(&old, seed)).collect();
    changed.iter().for_each(assert_in_network);
    let near = changed.iter().filter(|new| [0.008, 0.012].iter().any(|lr| (number(new, "lr") - lr).abs() < 1e-12));
    assert!((110..170).contains(&near.count()));
    assert!(changed.iter().all(|new| new["note"] == "kept") && changed.iter().any(|new| new["optimizer"] == "adam"));
}

#[test]
fn placeholders_are_filled() {
    let (space, values) =
        (network(Search::Random).space, params(json!({"model.layers": 2, "on": false, "s": "a ${on}"})));
    let filled = |arguments: &str| {
        let command: Vec<String> = ["run"].into_iter().chain(arguments.split('|')).map(str::to_owned).collect();
        fill(&command, &space, &values, false)[1..].join("|")
    };
    assert_eq!(filled("${args}"), "--model.layers=2|--on=False|--s=a ${on}");
    assert_eq!(filled("${args_no_hyphens}"), "model.layers=2|on=False|s=a ${on}");
    assert_eq!(filled("-c|go ${args_no_boolean_flags}"), "-c|go --model.layers=2 '--s=a ${on}'");
    assert_eq!(filled("${args_json}"), r#"{"model":{"layers":2},"on":false,"s":"a ${on}"}"#);
    assert_eq!(filled("${s}/${model.layers}|${HOME}|${|${X:-${on}}"), "a ${on}/2|${HOME}|${|${X:-False}");
    assert_eq!(filled("--m=${momentum}|-v|-m|${momentum}|m=${momentum}|a${momentum}b|${momentum}"), "-v|ab|");
}

#[test]
fn only_values_that_need_quotes_differ_from_those_of_stored_sweeps() {
    let words = |text: &str| text.split('|').map(str::to_owned).collect::<Vec<_>>();
    let command = words("python|${args}|${args_no_equals}|${args_append_hydra}|${args_json}|sh|-c|a ${x} \"${args}\"");
    for (value, is_needed) in [
        (json!(-3), false),
        (json!(1e-7), false),
        (json!(true), false),
        (json!("data/a-1.csv"), false),
        (json!(-1e-7), true),
        (json!("a b"), true),
        (json!("1.10"), true),
        (json!([1, 2]), true),
        (json!(null), true),
        (json!({"f": "inf"}), true),
    ] {
        let values = params(json!({ "x": value }));
        let [stored, exact] = [false, true].map(|is_exact| fill(&command, &Space::default(), &values, is_exact));
        assert_eq!(stored != exact, is_needed, "{value}");
    }
}

#[test]
fn stored_sweeps_keep_their_commands() {
    let command = ["sh", "-c", "run ${flags} ${args_append_hydra}"].map(str::to_owned);
    let values = params(json!({"flags": "-a -b", "mask": [true, null]}));
    assert_eq!(fill(&command, &Space::default(), &values, false)[2], "run -a -b '+flags=-a -b' '+mask=[true,null]'");
}

#[test]
fn tpe_beats_random_search() {
    let loss = |params: &Params| {
        let momentum = params.get("momentum").and_then(Value::as_f64).map_or(0.5, |momentum| (momentum - 0.8).abs());
        (number(params, "lr").log10() + 3.0).abs() + (number(params, "model.layers") - 6.0).abs() / 4.0 + momentum
    };
    let median = |search: Search| {
        let trials = |seed| run(&Definition { seed, ..network(search.clone()) }, 60, loss);
        let mut best = [0, 1, 2, 3, 4, 5, 6].map(|seed| trials(seed).iter().map(|trial| trial.1).fold(9.0, f64::min));
        best.sort_by(f64::total_cmp);
        best[3]
    };
    assert!(median(TPE) < median(Search::Random) / 2.0, "{} and {}", median(TPE), median(Search::Random));
}

#[test]
fn tpe_does_not_depend_on_the_order_of_results_and_learns_from_another_space() {
    let wider = definition(Search::Random, [("x", uniform(0.0, 2.0)), ("gone", integer(0, 9))]);
    let results: Vec<_> = (0..2_000).map(|trial| wider.generate(trial)).collect();
    let suggestions = |results: &mut dyn Iterator<Item = &Params>| {
        let mut tpe = Tpe::default();
        results.for_each(|params| tpe.observe(params.clone(), TrialScore::Complete((number(params, "x") - 0.7).abs())));
        assert!(format!("{tpe:?}").matches("gone").count() < 300, "only a part of the results is kept");
        let narrow = definition(TPE, [("x", uniform(0.0, 1.0)), ("new", choice(json!(["a", "b"])))]);
        [0, 1, 2, 3].map(|trial| number(&tpe.suggest(&narrow, trial, &[]), "x"))
    };
    let forward = suggestions(&mut results.iter());
    assert_eq!(forward, suggestions(&mut results.iter().rev()));
    assert!(forward.iter().all(|x| (x - 0.7).abs() < 0.1), "{forward:?}");
}

#[test]
fn tpe_prefers_trials_that_got_further_and_avoids_running_ones() {
    let line = definition(TPE, [("x", uniform(0.0, 1.0))]);
    let (mut tpe, at) = (Tpe::default(), |x: f64| params(json!({"x": x})));
    for x in (0..20).map(|n| f64::from(n) / 19.0) {
        let is_end = !(0.01..0.99).contains(&x);
        tpe.observe(
            at(x),
            TrialScore::Pruned { step: if is_end { 9 } else { 1 }, loss: if is_end { 5.0 } else { 1.0 } },
        );
    }
    tpe.observe(at(0.5), TrialScore::Complete(f64::INFINITY));
    for (busy, free) in [(0.0, 1.0), (1.0, 0.0)] {
        let running: Vec<_> = (1..9).map(|n| (at((busy - f64::from(n) / 50.0).abs()), TrialScore::Running)).collect();
        assert!((0..8).all(|trial| (number(&tpe.suggest(&line, trial, &running), "x") - free).abs() < 0.25));
    }
}

#[test]
fn tpe_repeats_no_trial_while_others_are_left() {
    let small = definition(TPE, [("a", integer(0, 4)), ("b", choice(json!(["x", "y", "z", "w"])))]);
    let trials = run(&small, 20, |params| number(params, "a"));
    assert_eq!(trials.iter().map(|(params, _)| json!(params).to_string()).collect::<BTreeSet<_>>().len(), 20);
}

#[test]
fn importance_finds_the_parameters_that_matter() {
    let parameters = [
        ("strong", uniform(-1.0, 1.0)),
        ("weak", choice(json!(["a", "b"]))),
        ("noise", integer(0, 1000)),
        ("fixed", choice(json!([1]))),
    ];
    let random = definition(Search::Random, parameters);
    let results =
        run(&random, 300, |params| number(params, "strong").abs() + if params["weak"] == "a" { 0.2 } else { 0.0 });
    let shares = importance(&random.space, &results);
    assert!(shares["strong"] > 0.6 && shares["weak"] > 0.05 && shares["noise"] < 0.03, "{shares:?}");
    assert!(shares.len() == 3 && (shares.values().sum::<f64>() - 1.0).abs() < 1e-9);
    assert!(importance(&random.space, &results[..7]).is_empty());
    assert!(importance(&random.space, &run(&random, 50, |_| 1.0)).is_empty());
}

#[test]
fn an_expression_lists_its_names_and_the_values_that_they_are_compared_with() {
    let expression = Expression::parse("a in [1, 2] and not 3 == b or c + d < 4").unwrap();
    assert_eq!(BTreeSet::from_iter(expression.names()), ["a", "b", "c", "d"].into());
    assert_eq!(json!(expression.equalities()), json!([["a", 1], ["a", 2], ["b", 3]]));
}

#[test]
fn each_placeholder_is_spelled_for_the_program_that_gets_it() {
    for (command, value, expected) in [
        ("python|${args_no_equals}", json!("-v"), "python|--x=-v"),
        ("run|${args_no_equals}", json!("-v"), "run|--x|-v"),
        ("python|${args_no_equals}", json!(-1e-7), "python|--x|-0.0000001"),
        ("run|${x}", json!(-1e17), "run|-100000000000000000.0"),
        ("python|${args_no_hyphens}", json!("a b"), "python|x='a b'"),
        ("run|${args_no_hyphens}", json!("a b"), "run|x=a b"),
        ("run|${args_override_hydra}|${args_no_boolean_flags}", json!(true), "run|++x=True|--x"),
        (
            "run|${args_json}|-p=${args_json}|a ${args_json}",
            json!({"f": "nan"}),
            r#"run|{"x":NaN}|-p={"x":NaN}|a '{"x":NaN}'"#,
        ),
        ("run|${args_json_file}|x}", json!(1), "run|foundations_job_parameters.json|x}"),
        ("sh|-c|run ${x} '${args_json_file}'", json!(1), r#"sh|-c|run 1 ''"${FNODE_PARAMS_FILE}"''"#),
        ("sh|-c|${x}", json!("a b"), "sh|-c|a b"),
        ("sh|-c|cat <<'E'\n${x}\nE", json!("a b"), "sh|-c|cat <<'E'\na b\nE"),
        ("run|a|${off}|--|${off}|-b=1|${off}|-c|${off}", json!(1), "run|a||--||-b=1|"),
    ] {
        let words: Vec<_> = command.split('|').map(str::to_owned).collect();
        let space = definition(TPE, [("off", integer(1, 2))]).space;
        assert_eq!(fill(&words, &space, &params(json!({"x": value})), true).join("|"), expected);
    }
}

#[test]
fn large_integers_are_compared_exactly_and_only_nesting_counts_as_depth() {
    for text in [
        "9007199254740993 != 9007199254740992",
        "3 > 2 >= 2",
        "not (2 > 2 or false)",
        "7 / 2 == 3.5",
        &["(true)"; 40].join(" and "),
    ] {
        assert_eq!(Expression::parse(text).unwrap().test(&Params::new()), Some(true), "{text}");
    }
}

#[test]
fn a_perturbed_value_moves_up_as_often_as_down() {
    let space = definition(TPE, [("rate", uniform(0.0, 100.0)), ("size", choice((0..50).collect()))]).space;
    let trials: Vec<_> = (0..200).map(|seed| space.perturb(&params(json!({"rate": 10, "size": 10})), seed)).collect();
    for (name, value) in [("rate", 8.0), ("rate", 12.0), ("size", 9.0), ("size", 11.0)] {
        let count = trials.iter().filter(|trial| number(trial, name) == value).count();
        assert!((55..=95).contains(&count), "{name} is {value} in {count} trials");
    }
}
