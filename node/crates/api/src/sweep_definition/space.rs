//! Reads `parameters` and `constraints`, and checks the expressions in them.

use std::collections::{BTreeMap, BTreeSet};

use proto::sweep::expression::{Expression, are_equal, look_up};
use proto::sweep::{Distribution, NESTING_MAX, Parameter, Params, Sampler, Space};
use serde_json::Value;

use super::field::{Field, quoted, shown, suggest};
use super::{DEFINITION_BYTES_MAX, Result, TRIAL_BYTES_MAX, distribution, json_bytes, too_large};

const PARAMETERS_MAX: usize = 1_000;
const CONSTRAINTS_MAX: usize = 100;
const SYNTAX_HINT: &str = "write for example: optimizer == \"sgd\" and layers * width <= 4096";

/// A condition or a constraint.
#[derive(Clone)]
struct Rule<'a> {
    field: Field<'a>,
    text: String,
    expression: Expression,
}

impl<'a> Rule<'a> {
    /// `outer` is the condition of the enclosing group.
    fn read(field: &Field<'a>, outer: Option<&Self>) -> Result<Self> {
        let invalid = |error| field.error(format!("the expression is not valid: {error}"), SYNTAX_HINT);
        let own = field.text()?;
        Expression::parse(own).map_err(invalid)?;
        let text = outer.map_or_else(|| own.to_owned(), |outer| format!("({}) and ({own})", outer.text));
        Ok(Self { field: field.clone(), expression: Expression::parse(&text).map_err(invalid)?, text })
    }
}

#[derive(Default)]
struct SpaceReader<'a> {
    /// By name, each with its condition.
    parameters: BTreeMap<String, (Parameter, Option<Rule<'a>>)>,
    /// The names of parameters and of groups.
    names: BTreeSet<String>,
    /// All conditions, those of groups first.
    conditions: Vec<Rule<'a>>,
}

pub(super) fn read(root: &Field) -> Result<Space> {
    let mut reader = SpaceReader::default();
    if let Some(parameters) = root.get("parameters") {
        reader.read_group(&parameters, &[], None)?;
    }
    let listed = root.get("constraints").map(|list| list.one_or_many()).unwrap_or_default();
    if listed.len() > CONSTRAINTS_MAX {
        return Err(root.error_at("constraints", "there are too many", format!("write at most {CONSTRAINTS_MAX}")));
    }
    let constraints = listed.iter().map(|field| Rule::read(field, None)).collect::<Result<Vec<_>>>()?;
    reader.conditions.iter().chain(&constraints).try_for_each(|rule| reader.check_names(rule))?;
    let texts = constraints.iter().map(|rule| rule.text.clone()).collect();
    let space = Space { parameters: reader.in_order()?, constraints: texts };
    check_size(root, &space)?;
    let sampler = Sampler::new(&space);
    reader.conditions.iter().chain(&constraints).try_for_each(|rule| check_type(&sampler, rule))?;
    // A grid lists its valid points, so they may be rare.
    let is_grid = root.get("method").is_some_and(|method| method.value == "grid");
    if !is_grid && !sampler.can_complete(&Params::new()) {
        let is_never_met =
            |rule: &&Rule| sampler.random_draws(&Params::new()).all(|draw| rule.expression.test(&draw) == Some(false));
        let hint = "narrow the ranges to the values that are allowed, or use `method: grid`";
        return Err(match constraints.iter().find(is_never_met) {
            Some(rule) => rule.field.error("no random trial satisfies this constraint", hint),
            None => root.error_at("constraints", "almost no random trial satisfies all constraints", hint),
        });
    }
    Ok(space)
}

impl<'a> SpaceReader<'a> {
    fn read_group(&mut self, group: &Field<'a>, outer_path: &[String], outer: Option<&Rule<'a>>) -> Result<()> {
        for (key, field) in group.entries()? {
            let path = [outer_path, &[key.to_owned()]].concat();
            let name = path.join(".");
            field.check_name(key).and(field.check_name(&name))?;
            if !self.names.insert(name.clone()) {
                return Err(field.error(format!("the name {} is used twice", quoted(&name)), "rename one of them"));
            }
            if path.len() > NESTING_MAX || self.names.len() > PARAMETERS_MAX {
                let hint = format!("use at most {PARAMETERS_MAX} parameters, nested at most {NESTING_MAX} levels deep");
                return Err(field.error("there are too many parameters", hint));
            }
            let own = field.read("when", |when| Rule::read(when, outer))?;
            self.conditions.extend(own.clone());
            let condition = own.as_ref().or(outer);
            if let Some(inner) = field.get("parameters") {
                field.allow_keys(&["parameters", "when"], &[])?;
                self.read_group(&inner, &path, condition)?;
                continue;
            }
            let distribution = distribution::read(&field).map_err(|mut error| {
                if is_group_without_key(field.value) {
                    error.hint = format!("to nest parameters, write `{key}: {{parameters: {{…}}}}`");
                }
                error
            })?;
            let when = condition.map(|rule| rule.text.clone());
            self.parameters.insert(name, (Parameter { path, distribution, when }, condition.cloned()));
        }
        Ok(())
    }

    /// The name of the parameter that `name` means, or of the choice of objects that contains it.
    fn owner<'n>(&self, name: &'n str) -> Option<&'n str> {
        let mut prefixes = [name].into_iter().chain(name.rmatch_indices('.').map(|(at, _)| &name[..at]));
        let owner = prefixes.find(|&prefix| self.parameters.contains_key(prefix))?;
        (owner == name || !self.choices(owner, name).is_empty()).then_some(owner)
    }

    /// The values of `name` in a choice. Empty for a range.
    fn choices(&self, owner: &str, name: &str) -> Vec<Value> {
        let Distribution::Choice { values, .. } = &self.parameters[owner].0.distribution else { return Vec::new() };
        let inside = |value: &Value| look_up(&Params::from([(owner.to_owned(), value.clone())]), name).cloned();
        values.iter().filter_map(inside).collect()
    }

    fn check_names(&self, rule: &Rule) -> Result<()> {
        if let Some(name) = rule.expression.names().into_iter().find(|name| self.owner(name).is_none()) {
            let is_value = |owner: &String| self.choices(owner, owner).iter().any(|value| value == name);
            let hint = match self
                .parameters
                .keys()
                .find(|known| known.contains(['-', '/', ' ']) && rule.text.contains(*known))
            {
                _ if self.parameters.keys().any(is_value) => {
                    format!("write a text in quotation marks: {}", quoted(name))
                }
                Some(known) => format!("write this name in backticks: `{known}`"),
                None => suggest(name, &self.parameters.keys().collect::<Vec<_>>()),
            };
            return Err(rule.field.error(format!("there is no parameter {}", quoted(name)), hint));
        }
        for (name, value) in rule.expression.equalities() {
            let choices = self.owner(name).map(|owner| self.choices(owner, name)).unwrap_or_default();
            let is_possible = choices.iter().any(|choice| are_equal(choice, value));
            // A list of numbers is often shortened for one sweep, so only texts count as typing errors.
            if value.is_string() && !is_possible {
                let hint = if choices.is_empty() {
                    "compare it with a number".to_owned()
                } else {
                    suggest_value(value, &choices)
                };
                return Err(rule.field.error(format!("{name} is never {}", shown(value)), hint));
            }
        }
        Ok(())
    }

    /// The parameters, each after those that its condition uses.
    fn in_order(&self) -> Result<Vec<Parameter>> {
        let needs = |rule: &Rule| -> Vec<String> {
            rule.expression.names().into_iter().filter_map(|name| self.owner(name)).map(str::to_owned).collect()
        };
        let mut waiting: BTreeMap<&String, Vec<String>> = self
            .parameters
            .iter()
            .map(|(name, (_, rule))| (name, rule.as_ref().map(needs).unwrap_or_default()))
            .collect();
        let mut ordered = Vec::new();
        while let Some((&first, _)) = waiting.first_key_value() {
            let blocker = |name: &String| waiting[name].iter().find(|&other| waiting.contains_key(other));
            // After as many steps as there are parameters, the walk has ended or is inside of a cycle.
            let walk = std::iter::successors(Some(first), |name| blocker(name)).take(waiting.len() + 1);
            let name = walk.last().unwrap_or(first).clone();
            let (parameter, rule) = &self.parameters[&name];
            if let (Some(other), Some(rule)) = (blocker(&name), rule) {
                let through = if *other == name { String::new() } else { format!(", through {other}") };
                return Err(rule
                    .field
                    .error(format!("{name} depends on itself{through}"), "remove one of the conditions"));
            }
            ordered.push(parameter.clone());
            waiting.remove(&name);
        }
        Ok(ordered)
    }
}

/// Whether a user has nested parameters without the key `parameters`.
fn is_group_without_key(value: &Value) -> bool {
    let is_inner = |(key, value): (&String, &Value)| value.is_object() && !distribution::KEYS.contains(&key.as_str());
    value.as_object().is_some_and(|object| object.iter().any(is_inner))
}

pub(super) fn suggest_value(value: &Value, choices: &[Value]) -> String {
    let text = |value: &Value| value.as_str().map_or_else(|| shown(value), str::to_owned);
    suggest(value.as_str().unwrap_or_default(), &choices.iter().map(text).collect::<Vec<_>>())
}

fn check_size(root: &Field, space: &Space) -> Result<()> {
    /// The longest number, with the punctuation around it and its name.
    const NUMBER_BYTES: usize = 28;
    if json_bytes(space) > DEFINITION_BYTES_MAX {
        return Err(too_large(root, "parameters", json_bytes(space)));
    }
    let largest = |parameter: &Parameter| match &parameter.distribution {
        Distribution::Choice { values, .. } => values.iter().map(json_bytes).max().unwrap_or(0),
        _ => NUMBER_BYTES,
    };
    let bytes: usize = space.parameters.iter().map(|parameter| json_bytes(&parameter.path) + largest(parameter)).sum();
    if bytes > TRIAL_BYTES_MAX {
        return Err(root.error_at("parameters", trial_too_large(bytes), TRIAL_SIZE_HINT));
    }
    Ok(())
}

pub(super) const TRIAL_SIZE_HINT: &str = "use fewer parameters, or put large values into a file and pass its name";

pub(super) fn trial_too_large(bytes: usize) -> String {
    format!("the parameters of a trial take {} KiB, but the limit is {}", bytes.div_ceil(1024), TRIAL_BYTES_MAX >> 10)
}

/// Refuses an expression that has its parameters in some trials, but is never true or false.
fn check_type(sampler: &Sampler, rule: &Rule) -> Result<()> {
    const DRAWS: usize = 200;
    let (names, nothing) = (rule.expression.names(), Params::new());
    let mut is_wrong = false;
    for draw in sampler.random_draws(&nothing).take(DRAWS) {
        if rule.expression.test(&draw).is_some() {
            return Ok(());
        }
        is_wrong |= names.iter().all(|name| look_up(&draw, name).is_some());
    }
    if is_wrong {
        let hint = "it must be a comparison, and only numbers can be calculated with or compared by size";
        return Err(rule.field.error("the expression is neither true nor false", hint));
    }
    Ok(())
}
