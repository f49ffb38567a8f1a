//! Tests of the parser of definitions.

use serde_json::{Value, json};

use super::*;

fn trials_of(definition: Value) -> Value {
    let parsed = parse(&definition).unwrap();
    (0..parsed.trials).map(|number| json!(parsed.definition.generate(number))).collect()
}

/// Each case is a definition, the path of its mistake, and a part of the message or the hint.
fn assert_refused(cases: Value, complete: impl Fn(&Value) -> Value) {
    for case in cases.as_array().unwrap() {
        let Err(error) = parse(&complete(&case[0])) else { panic!("accepted: {case}") };
        let text = format!("{}; {}", error.message, error.hint);
        assert!(error.path.join(".") == case[1] && text.contains(case[2].as_str().unwrap()), "{}: {error:?}", case[1]);
        assert!(!error.hint.is_empty() && !text.contains('\n') && text.len() < 400, "{error:?}");
    }
}

#[test]
fn distributions_have_the_meaning_that_wandb_gives_them() {
    let cases = json!([
        [{"min": 1, "max": 8}, "integer 1 to 8"],
        [{"min": 0, "max": 0.5}, "uniform 0 to 0.5"],
        [{"distribution": "uniform", "min": 0, "max": 1}, "uniform 0 to 1"],
        [{"distribution": "int_uniform", "min": 1.0, "max": "1e3"}, "integer 1 to 1000"],
        [{"distribution": "log_uniform_values", "min": "1e-5", "max": 0.1}, "log-uniform 1e-5 to 0.1"],
        [{"distribution": "log_uniform", "min": 0, "max": 1}, "log-uniform 1 to 2.71828"],
        [{"distribution": "inv_log_uniform", "min": 0, "max": 1}, "log-uniform 0.367879 to 1"],
        [{"distribution": "inv_log_uniform_values", "min": 0.1, "max": 1}, "log-uniform 0.1 to 1"],
        [{"distribution": "q_uniform", "min": 0.12, "max": 0.7, "q": 0.1}, "uniform 0.1 to 0.7 in steps of 0.1"],
        [{"distribution": "q_uniform", "min": 1, "max": 9}, "integer 1 to 9"],
        [{"distribution": "q_log_uniform_values", "min": 32, "max": 256, "q": 8},
            "log-uniform integer 32 to 256 in steps of 8"],
        [{"distribution": "q_log_uniform", "min": 0, "max": 4.6, "q": 10},
            "log-uniform integer 10 to 100 in steps of 10"],
        [{"distribution": "normal"}, "normal with mu 0 and sigma 1"],
        [{"distribution": "q_log_normal", "mu": 2, "sigma": 0.5, "q": 2},
            "log-normal with mu 2 and sigma 0.5 in steps of 2"],
        [{"distribution": "categorical", "values": ["a", "b", 3], "probabilities": [0.5, 0, 0.5]}, "one of a, 3"],
        [{"distribution": "constant", "value": [1, 2]}, "always [1,2]"],
        [{"value": null}, "always null"],
        [{"min": 1, "max": 64, "log": true}, "log-uniform integer 1 to 64"],
        [{"min": 0, "max": 1, "step": 0.25}, "uniform 0 to 1 in steps of 0.25"],
        [["adam", "sgd"], "one of adam, sgd"],
        ["text", "always text"],
    ]);
    for case in cases.as_array().unwrap() {
        let space = parse(&json!({"parameters": {"x": case[0]}})).unwrap().definition.space;
        assert_eq!(space.parameters[0].distribution.to_string(), case[1], "{case}");
    }
}

#[test]
fn the_keys_of_wandb_are_accepted() {
    let file = json!({
        "method": "bayes", "run_cap": 30, "controller": {"type": "cloud"}, "max_time": "1h 30m", "warm_start": "old",
        "metric": {"name": "Val/accuracy", "goal": "maximize", "target": 0.9, "impute": "worst"},
        "early_terminate": {"type": "hyperband", "max_iter": 27, "s": 2, "strict": true},
        "parameters": {"trainer.lr": {"min": 0.0001, "max": 0.1}, "net": {"parameters": {"min": {"value": 3}}}},
    });
    let ParsedDefinition { definition, trials, warm_start, .. } = parse(&file).unwrap();
    assert_eq!((trials, definition.max_seconds, warm_start), (30, Some(5_400), vec!["old".to_owned()]));
    assert_eq!((&definition.search, definition.loss(1.0)), (&Search::Tpe { startup_trials: 10 }, -1.0));
    let halving = Scheduler::Halving { min_step: 3, max_step: Some(27), reduction: 3, brackets: 1, resumes: false };
    assert_eq!(definition.scheduler, Some(halving));
    let nested = definition.space.nest(&definition.generate(0));
    assert!(nested["trainer.lr"].is_f64() && nested["net"]["min"] == 3, "{nested}");
}

#[test]
fn a_grid_has_each_valid_combination_once() {
    let parameters = json!({
        "optimizer": ["adam", "sgd"],
        "a": {"when": "optimizer == 'sgd'", "parameters": {"beta": {"min": 0.1, "max": 0.3, "step": 0.1}}},
    });
    let mut grid = json!({"method": "grid", "parameters": parameters, "constraints": ["a.beta != 0.2"]});
    let sgd = |beta: f64| json!({"a.beta": beta, "optimizer": "sgd"});
    assert_eq!(trials_of(grid.clone()), json!([{"optimizer": "adam"}, sgd(0.1), sgd(0.3)]));
    grid["first_trials"] = json!([{"a": {"beta": 0.3}, "optimizer": "sgd"}, {"a.beta": 0.25}]);
    assert_eq!(trials_of(grid), json!([sgd(0.3), sgd(0.25), {"optimizer": "adam"}, sgd(0.1)]));
    let cut = json!({"method": "grid", "max_trials": 2, "parameters": {"a": {"min": 1, "max": 1_000_000_000_000i64}}});
    assert_eq!(trials_of(cut), json!([{"a": 1}, {"a": 2}]));
}

#[test]
fn a_search_ends_when_its_space_is_used_up() {
    let mut search = json!({"metric": {"name": "loss", "goal": "minimize"}, "parameters": {"a": [1, 2], "b": [1, 2]}, "constraints": ["a <= b"]});
    assert_eq!(trials_of(search.clone()), json!([{"a": 1, "b": 1}, {"a": 1, "b": 2}, {"a": 2, "b": 2}]));
    for (method, limit, expected) in [("bayes", 9, (3, true)), ("bayes", 2, (2, false)), ("random", 9, (9, true))] {
        search["method"] = json!(method);
        search["run_cap"] = json!(limit);
        let parsed = parse(&search).unwrap();
        assert_eq!((parsed.trials, parsed.warning.is_some()), expected, "{search}");
    }
}

#[test]
fn a_list_of_trials_keeps_its_values_and_can_be_previewed() {
    let list = json!([{"a": {"b": [1]}, "c.d": null}, {}]);
    assert_eq!(trials_of(json!({"method": "grid", "first_trials": list})), list);
    let command = vec!["run".to_owned(), "${a.b}".to_owned()];
    let shown =
        preview(&PreviewRequest { definition: json!({"first_trials": list}), command, samples: Some(1) }).unwrap();
    assert_eq!((shown.trials, shown.samples.len(), shown.samples[0].command[1].as_str()), (2, 1, "[1]"));
}

#[test]
fn wrong_parameters_are_refused_with_their_place() {
    let cases = json!([
        [{"vaules": [1]}, "parameters.x.vaules", "did you mean \"values\"?"],
        [{"values": []}, "parameters.x.values", "empty"],
        [{"values": [1], "min": 0}, "parameters.x.min", "not known here"],
        [{"values": [1, 2], "probabilities": [1]}, "parameters.x.probabilities", "one for each"],
        [{"values": [1, 2], "probabilities": [0, 0]}, "parameters.x.probabilities", "not probabilities"],
        [{"min": 1}, "parameters.x", "max is missing"],
        [{"min": 2, "max": 1}, "parameters.x.min", "empty"],
        [{"min": "nan", "max": 1}, "parameters.x.min", "a number"],
        [{"min": 0, "max": 1, "log": true}, "parameters.x.min", "above 0"],
        [{"min": 0, "max": 1, "step": 0}, "parameters.x.step", "above 0"],
        [{"min": 0, "max": 1, "step": 2}, "parameters.x.step", "larger than the range"],
        [{"min": 0, "max": 1, "step": 1e-300}, "parameters.x", "too small"],
        [{"distribution": "int_uniform", "min": 0.5, "max": 2}, "parameters.x.min", "an integer"],
        [{"distribution": "loguniform"}, "parameters.x.distribution", "log_uniform"],
        [{"distribution": "log_uniform", "min": 1, "max": 1000}, "parameters.x", "log_uniform_values"],
        [{"distribution": "q_log_uniform_values", "min": 0.01, "max": 0.1}, "parameters.x", "rounded to 0"],
        [{"mu": 0, "sigma": -1}, "parameters.x.sigma", "above 0"],
        [{"width": {"values": [1]}}, "parameters.x.width", "to nest parameters"],
        [{"value": 1, "when": "opt = 'sgd'"}, "parameters.x.when", "\"=\" is not expected"],
        [{"value": 1, "when": "otp == 'sgd'"}, "parameters.x.when", "did you mean \"opt\"?"],
        [{"value": 1, "when": "opt == sgd"}, "parameters.x.when", "quotation marks"],
        [{"value": 1, "when": "opt in ['sdg']"}, "parameters.x.when", "did you mean \"sgd\"?"],
        [{"value": 1, "when": "opt > 1"}, "parameters.x.when", "neither true nor false"],
        [{"value": 1, "when": "y > 0"}, "parameters.x.when", "x depends on itself, through y"],
        [{"value": "x".repeat(33_000)}, "parameters", "limit is 32"],
        [{"values": vec!["x".repeat(20_000); 8]}, "parameters", "limit is 150"],
    ]);
    let others =
        |x: &Value| json!({"parameters": {"x": x, "opt": ["adam", "sgd"], "y": {"value": 1, "when": "x != 0"}}});
    assert_refused(cases, others);
}

#[test]
fn wrong_settings_are_refused_with_their_place() {
    let stop = |rule: Value| json!({"metric": {"name": "loss", "goal": "minimize"}, "early_terminate": rule});
    let cases = json!([
        [{"max_trails": 5}, "max_trails", "did you mean \"max_trials\"?"],
        [{"program": "train.py"}, "program", "describes the job"],
        [{"method": "genetic"}, "method", "grid, random"],
        [{"method": "tpe"}, "method", "needs a metric"],
        [{"warm_start": ["old"]}, "warm_start", "method: tpe"],
        [{"metric": {"name": "loss", "goal": "minimise"}}, "metric.goal", "\"minimize\""],
        [{"max_trials": 1_000_001}, "max_trials", "1 to 1000000"],
        [{"max_trials": 1, "run_cap": 1}, "run_cap", "the same"],
        [{"max_time": "soon"}, "max_time", "2h"],
        [{"parameters": null}, "", "no parameters"],
        [{"parameters": {"a.b": 1, "a": {"parameters": {"b": 2}}}}, "parameters.a.b", "twice"],
        [{"constraints": ["n > 0", "n > 9"]}, "constraints.1", "no random trial"],
        [{"constraints": ["n > 5", "n < 5"]}, "constraints", "all constraints"],
        [{"method": "grid", "constraints": "n > 9"}, "constraints", "no combination"],
        [{"method": "grid", "parameters": {"x": {"min": 0.0, "max": 1.0}}}, "parameters.x", "step"],
        [{"method": "grid", "parameters": {"x": {"min": 0, "max": 1_000_000}}}, "parameters", "too large"],
        [{"first_trials": [{}, {"m": 1}]}, "first_trials.1.m", "no parameter"],
        [{"first_trials": [{"n": 10}]}, "first_trials.0.n", "outside"],
        [{"first_trials": [{"n": 1}], "constraints": "n > 1"}, "first_trials.0", "contradict"],
        [{"first_trials": [{}, {}], "max_trials": 1}, "max_trials", "at least 2"],
        [{"early_terminate": {"type": "median"}}, "early_terminate", "without a metric"],
        [stop(json!({"type": "asha"})), "early_terminate", "max_step is missing"],
        [stop(json!({"type": "asha", "min_step": 9, "max_step": 9})), "early_terminate.max_step", "first rung"],
        [stop(json!({"type": "asha", "max_step": 9, "brackets": 4})), "early_terminate.brackets", "1 to 3"],
        [stop(json!({"type": "hyperband", "eta": 1})), "early_terminate.eta", "factor"],
        [stop(json!({"type": "pbt", "interval": 1, "max_step": 257})), "early_terminate.interval", "at least 2"],
    ]);
    assert_refused(cases, |settings| {
        let mut definition = settings.clone();
        definition.as_object_mut().unwrap().entry("parameters").or_insert(json!({"n": {"min": 1, "max": 9}}));
        definition
    });
}
