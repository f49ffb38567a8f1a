//! `foundations init`: creates the directory of a new project, which can be submitted without changes.

use std::fs;
use std::io;
use std::path::Path;

use crate::error::AtlasError;
use crate::queue::print;
use api::submit::check_project;
use cli::exit::Exit;
use client::error::ClientError;

/// Files of a new project. `{project}` is replaced by its name.
const FILES: [(&str, &str); 3] = [
    ("README.txt", include_str!("template/README.txt")),
    ("main.py", include_str!("template/main.py")),
    ("job.config.yaml", include_str!("template/job.config.yaml")),
];
/// Directory for the data of a project.
const DATA: &str = "data";

/// Creates the directory `project` with its files, unless it exists.
pub(crate) fn init(project: &str) -> Result<Exit, AtlasError> {
    check_project(project).map_err(|body| ClientError::usage(body.message, body.hint))?;
    let dir = Path::new(project);
    let unwritable = |source| {
        let remedy = "give this user write access, or change to another directory";
        ClientError::File { verb: "write", path: dir.to_owned(), source, remedy }
    };
    match fs::create_dir(dir) {
        // As in Foundations, this is not a failure, because the project exists.
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
            return print(&format!("Error: project directory for `{project}` already exists"));
        }
        made => made.map_err(unwritable)?,
    }
    fs::create_dir(dir.join(DATA)).map_err(unwritable)?;
    for (name, text) in FILES {
        fs::write(dir.join(name), text.replace("{project}", project)).map_err(unwritable)?;
    }
    print(&format!("Success: New Foundations project `{project}` created!"))
}
