//! Values that belong to one user or project, and never enter the log: secrets, and the variables of a shell.
//! `docs/design/private-values.md` describes how nodes keep them.

pub mod credential;
pub mod machine;
pub mod mask;
pub mod secret;
pub mod shell;
pub mod shell_python;
