//! Narrows what GNU make has observed. It lists every directory in which it looks for a file, and reads every time. But a
//! name only matters if it matches a wildcard or can be the source of an implicit rule, and the order of times only
//! matters for a target. Everything that this reader does not understand counts in full.

use std::collections::{BTreeMap, BTreeSet};

use super::observation::{Aspect, Observation, file_name};
use crate::text::matches_glob;

/// With one of these directives, functions or variables, a makefile can look for any name.
const DIRECTIVES: [&str; 4] = ["define", "load", "-load", "vpath"];
const FUNCTIONS: [&str; 4] = ["$(eval", "${eval", "$(guile", "${guile"];
const VARIABLES: [&str; 5] = ["VPATH", ".SECONDEXPANSION", ".RECIPEPREFIX", ".EXTRA_PREREQS", "--eval"];
/// The endings of the sources and of the targets of make's built-in rules.
const BUILT_FROM: &str = "o c cc C cpp p f F m r s S mod sh y l ym lm w web tex texinfo texi txinfo def ch";
const BUILT: &str = "o c f s p r m ln sym dvi info tex out";
/// The default makefiles, and the sources of the built-in rules for them and for RCS and SCCS.
const ALWAYS_SOUGHT: [&str; 7] = ["GNUmakefile*", "makefile*", "Makefile*", "*,v", "s.*", "RCS", "SCCS"];
const DEPTH_MAX: usize = 8;
const GLOBS_MAX: usize = 1_000;

/// What all processes of make in one job have done. Paths are those of a manifest.
#[derive(Debug, Default)]
pub struct MakeUse {
    /// Its makefiles, and its arguments.
    pub texts: Vec<String>,
    /// Whether one of them is missing.
    pub is_unclear: bool,
    pub listed: BTreeSet<String>,
    pub examined: BTreeSet<String>,
}

/// Globs for file names.
#[derive(Debug, Default)]
struct Globs {
    sought: BTreeSet<String>,
    targets: BTreeSet<String>,
}

type MakeVariables<'a> = BTreeMap<&'a str, Vec<&'a str>>;

impl MakeUse {
    /// The listings and the products.
    #[must_use]
    pub fn observations(&self) -> Vec<Observation> {
        let globs = read(&self.texts).filter(|globs| !self.is_unclear && globs.sought.len() <= GLOBS_MAX);
        let Some(globs) = globs else {
            let products = self.examined.iter().map(|path| Observation::new(Aspect::Product, path));
            return self.listed.iter().map(Observation::listing).chain(products).collect();
        };
        let listing = |dir: &String| {
            let inside = self.examined.iter().filter(|path| !path.is_empty() && parent(path) == dir);
            let names = inside.map(|path| stem(file_name(path)));
            let mut all: BTreeSet<_> = names.flat_map(|stem| [stem.to_owned(), format!("{stem}.*")]).collect();
            all.extend(globs.sought.iter().cloned().chain(ALWAYS_SOUGHT.map(str::to_owned)));
            let names = Aspect::Names(all.iter().cloned().collect());
            if all.len() > GLOBS_MAX { Observation::listing(dir) } else { Observation::new(names, dir) }
        };
        let is_target = |path: &&String| {
            globs.targets.iter().any(|glob| matches_glob(glob, file_name(path))) || self.has_built_in_rule(path)
        };
        let products = self.examined.iter().filter(is_target).map(|path| Observation::new(Aspect::Product, path));
        self.listed.iter().map(listing).chain(products).collect()
    }

    /// make examines the source of a rule that it has chosen.
    fn has_built_in_rule(&self, path: &str) -> bool {
        let built = path.rsplit_once('.').filter(|(_, ending)| BUILT.split(' ').any(|it| it == *ending));
        let stems = [path].into_iter().chain(built.map(|(stem, _)| stem));
        let mut sources = stems.flat_map(|stem| BUILT_FROM.split(' ').map(move |ending| format!("{stem}.{ending}")));
        // Only a program is made from an object file.
        let is_source = |source: &String| !source.ends_with(".o") || source.strip_suffix(".o") == Some(path);
        sources.any(|source| source != path && is_source(&source) && self.examined.contains(&source))
    }
}

fn parent(path: &str) -> &str {
    path.rsplit_once('/').map_or("", |(parent, _)| parent)
}

/// A name up to its first dot, unless that is its first character.
fn stem(name: &str) -> &str {
    name.char_indices().skip(1).find(|(_, it)| *it == '.').map_or(name, |(at, _)| &name[..at])
}

fn read(texts: &[String]) -> Option<Globs> {
    let text = texts.join("\n").replace("\\\n", " ");
    if text.lines().any(is_not_understood) {
        return None;
    }
    let lines = text.lines().filter(|line| !is_recipe(line)).map(without_comment);
    let mut variables = MakeVariables::new();
    let mut rules = Vec::new();
    // An indented line can be an assignment within a conditional, so recipes are searched for them, too.
    for line in text.lines().map(without_comment) {
        if let Some((name, value)) = assignment(line) {
            variables.entry(name).or_default().push(value);
            // The environment or a command gives the value.
            variables
                .entry(name)
                .or_default()
                .extend((line.contains("?=") || line.contains("!=")).then_some("$(shell)"));
        }
        rules.extend(rule(line).filter(|_| !is_recipe(line)));
    }
    let mut globs = Globs::default();
    for word in lines.flat_map(|line| line.split("?=")).flat_map(|line| line.split([' ', '\t', ':', '=', ',', ';'])) {
        globs.sought.extend(wildcards(word));
    }
    for (at, _) in text.match_indices("wildcard ").filter(|(at, _)| text[..*at].ends_with(['(', '{'])) {
        let call = &text[at - 1..];
        let arguments = call.get("(wildcard ".len()..reference_len(call).saturating_sub(1))?;
        for word in expand(arguments, &variables, 0) {
            globs.sought.extend(wildcards(&word).chain([glob_of(file_name(&word))]));
        }
    }
    for (targets, sources) in rules {
        let targets = expand(targets, &variables, 0);
        if targets.contains(".SUFFIXES") && expand(sources, &variables, 0).iter().any(|it| !it.starts_with('.')) {
            return None;
        }
        // A rule such as `.c.o` makes a file from one with the same stem, and one such as `.sh` any file.
        for suffixes in targets.iter().filter(|it| it.contains(char::is_lowercase) && !it.contains('/')) {
            let made = suffixes.strip_prefix('.').map(|rest| rest.rfind('.').map_or("", |at| &rest[at..]));
            globs.targets.extend(made.map(|ending| format!("*{ending}")));
        }
        if targets.iter().any(|it| it.contains('%')) || sources.contains('%') {
            globs.sought.extend(expand(sources, &variables, 0).iter().map(|it| glob_of(file_name(it))));
        }
        globs.targets.extend(targets.iter().map(|it| glob_of(file_name(it))));
    }
    Some(globs)
}

fn is_recipe(line: &str) -> bool {
    line.starts_with('\t')
}

fn is_not_understood(line: &str) -> bool {
    let statement = if is_recipe(line) { "" } else { without_comment(line) };
    let mut words = statement.split_whitespace().skip_while(|word| ["export", "override"].contains(word));
    let has_directive = words.next().is_some_and(|word| DIRECTIVES.contains(&word));
    (has_directive && words.next().is_some_and(|word| !word.starts_with(':')))
        || FUNCTIONS.iter().any(|start| line.contains(start))
        || VARIABLES.iter().any(|name| statement.contains(name))
}

/// The parts of a path that the shell would expand.
fn wildcards(word: &str) -> impl Iterator<Item = String> {
    word.split('/').filter(|part| part.contains(['*', '?', '['])).map(|part| glob_of(part.trim_end_matches([')', '}'])))
}

fn without_comment(line: &str) -> &str {
    line.split_once('#').filter(|(before, _)| !before.ends_with('\\')).map_or(line, |(before, _)| before)
}

/// The position of the first of these characters that is outside of references.
fn find_plain(text: &str, wanted: impl Fn(char) -> bool) -> Option<usize> {
    let mut at = 0;
    loop {
        at += text[at..].find(|it| it == '$' || wanted(it))?;
        match text[at..].strip_prefix('$') {
            Some(rest) => at += 1 + reference_len(rest),
            None => return Some(at),
        }
    }
}

/// The length of the reference that follows a `$`.
fn reference_len(rest: &str) -> usize {
    let mut depth = 0_usize;
    let end = rest.char_indices().find(|(_, it)| {
        depth = (depth + usize::from("({".contains(*it))).saturating_sub(usize::from(")}".contains(*it)));
        depth == 0
    });
    end.map_or(rest.len(), |(at, it)| at + it.len_utf8())
}

fn assignment(line: &str) -> Option<(&str, &str)> {
    let (left, value) = line.split_at(find_plain(line, |it| it == '=')?);
    Some((left.trim_end_matches([':', '+', '?', '!']).split([' ', '\t', ':']).rfind(|it| !it.is_empty())?, &value[1..]))
}

/// The targets and the prerequisites.
fn rule(line: &str) -> Option<(&str, &str)> {
    let (targets, rest) = line.split_at(find_plain(line, |it| it == ':' || it == '=')?);
    let sources = rest.strip_prefix(':')?.trim_start_matches(':');
    (!sources.starts_with('=')).then(|| (targets, sources.split(';').next().unwrap_or(sources)))
}

/// The words of a text. A reference within a word, a function and an unknown variable become `*`.
fn expand(mut text: &str, variables: &MakeVariables<'_>, depth: usize) -> BTreeSet<String> {
    let mut words = BTreeSet::new();
    while !text.trim().is_empty() {
        text = text.trim_start();
        let (word, rest) = text.split_at(find_plain(text, char::is_whitespace).unwrap_or(text.len()));
        text = rest;
        let name = word.strip_prefix('$').and_then(|it| it.strip_prefix(['(', '{'])?.strip_suffix([')', '}']));
        match name.and_then(|name| variables.get(name)).filter(|_| depth < DEPTH_MAX) {
            Some(values) => words.extend(values.iter().flat_map(|value| expand(value, variables, depth + 1))),
            None => words.extend([without_references(word)]),
        }
    }
    words
}

/// A reference can contain a slash, so the text before it does not belong to the name after it.
fn without_references(word: &str) -> String {
    let Some((before, rest)) = word.split_once('$') else { return word.to_owned() };
    let directory = before.rsplit_once('/').map_or(String::new(), |(directory, _)| format!("{directory}/"));
    let mark = if before.contains('%') { "%" } else { "" };
    format!("{directory}{mark}${}", without_references(&rest[reference_len(rest)..]))
}

/// Only the text after the last special character stays, unless all of them are stars.
fn glob_of(part: &str) -> String {
    let part = part.replace('%', "*");
    match part.rfind(['$', '?', '[', ']', '(', ')', '{', '}', '\\']) {
        Some(at) => format!("*{}", &part[at + 1..]),
        None => part,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Those of the `names` in the top directory that count, and the products.
    fn judge(makefile: &str, examined: &str, names: &str) -> (String, String) {
        let examined = examined.split(' ').map(str::to_owned).collect();
        let used =
            MakeUse { texts: vec![makefile.into()], is_unclear: false, listed: [String::new()].into(), examined };
        let all = used.observations();
        let Aspect::Names(globs) = &all[0].aspect else { panic!("{all:?}") };
        let counting = names.split(' ').filter(|name| globs.iter().any(|glob| matches_glob(glob, name)));
        (Vec::from_iter(counting).join(" "), Vec::from_iter(all[1..].iter().map(|it| it.path.as_str())).join(" "))
    }

    #[test]
    fn only_names_that_make_could_look_for_count() {
        let names = "data.c notes.md x.csv raw_a.txt common.h";
        assert_eq!(judge("all:", " all", "GNUmakefile makefile .envrc").0, "GNUmakefile makefile");
        for (makefile, counting) in [
            ("model: data\n\tcp data/*.md model # *\n", "data.c"),
            ("eval: model\n\tpython eval.py\n.PHONY: eval", "data.c"),
            ("all: *.md", "data.c notes.md"),
            ("ALL := $(patsubst %.csv,%.out,$(wildcard *.csv))\nall: $(ALL)", "data.c x.csv"),
            ("X = $(wildcard notes.md)", "data.c notes.md"),
            ("all:\n\techo $(wildcard *.csv)", "data.c x.csv"),
            ("H := $(SRC)/common.h\n$(OUT)/%.o : raw_%.txt \\\n $(H)", "data.c raw_a.txt common.h"),
            ("%.o: %.c $(UNKNOWN)", names),
            ("X ?= a\n%.o: $(X)", names),
            ("X = $(wildcard $(Y))", names),
            ("VPATH = src", names),
            ("$(eval a: b)", names),
            ("define A\nendef", names),
            (".csv.md:\n\tx", "data.c"),
            (".SUFFIXES: _x", names),
        ] {
            assert_eq!(judge(makefile, "data model", names).0, counting, "{makefile}");
        }
    }

    #[test]
    fn only_targets_are_products() {
        let examined = "Makefile a.c a.h a.o data out/model train train.sh";
        for (makefile, products) in [
            ("$(OUT)/model: data train.sh", "a.o out/model train"),
            ("ALL = data\nALL += x\n$(ALL): train.sh", "a.o data train"),
            ("%.h: x", "a.h a.o train"),
            (".x.h:", "a.h a.o train"),
            ("$(call f,x): y", examined),
        ] {
            assert_eq!(judge(makefile, examined, "").1, products, "{makefile}");
        }
    }
}
