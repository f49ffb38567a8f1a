//! The Python that a command has by hand. It travels with the variables of the shell, and a worker compares it with what
//! its own machine has. `docs/design/environments.md` explains the design.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// Among the names that a change of earlier work replaces: the work gets its Python as that is now.
pub const PRESENT_PYTHON: &str = "FNODE_PYTHON";

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PythonKind {
    /// It belongs to its machine, so no node builds it again.
    #[default]
    System,
    Virtual,
    Conda,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ShellPython {
    /// An absolute path.
    pub interpreter: String,
    pub kind: PythonKind,
    /// With two numbers.
    pub version: String,
    /// A hash of the names, sizes and times of what is installed. A node that gets the same one sees the same files.
    pub stamp: String,
    /// The versions by name. In an environment, only those of packages that came from an index.
    pub packages: BTreeMap<String, String>,
    /// The requirements that build the environment again. A command that names none of its programs does without.
    pub list: Option<String>,
    /// Whether the command or one of its scripts names Python, or another program of the environment.
    pub is_named: bool,
    /// The variables of the machine that the activation has pointed at the environment.
    pub variables: BTreeMap<String, String>,
}

impl ShellPython {
    /// Takes what was installed since. Another Python than that of the earlier work changes nothing.
    pub fn update(&mut self, present: &Self) {
        if self.interpreter != present.interpreter {
            return;
        }
        let is_named = self.is_named || present.is_named;
        if self.stamp != present.stamp || self.list.is_none() {
            self.clone_from(present);
        }
        self.is_named = is_named;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn earlier_work_follows_only_its_own_python() {
        let python = |interpreter: &str, stamp: &str, is_named| ShellPython {
            interpreter: interpreter.to_owned(),
            stamp: stamp.to_owned(),
            is_named,
            ..ShellPython::default()
        };
        let mut kept = python("/a/bin/python", "old", true);
        kept.update(&python("/b/bin/python", "new", true));
        assert_eq!(kept, python("/a/bin/python", "old", true));
        kept.update(&python("/a/bin/python", "new", false));
        assert_eq!(kept, python("/a/bin/python", "new", true));
    }
}
