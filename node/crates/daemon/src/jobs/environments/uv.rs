//! Lets `uv run` in a job use the environment that was built. `uv.sh` handles the commands for which that is wrong.

use std::collections::BTreeMap;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::{fs, io};

use exec::environment::Environment;

use crate::jobs::LocalAttempt;
use crate::jobs::attempt::layout::attempt_dir;

/// `env` has the variables of the environment, and `work` the files of the job.
pub(in crate::jobs) fn add_variables(
    run: &LocalAttempt,
    (built, work): (&Environment, &Path),
    env: &mut BTreeMap<String, String>,
) -> io::Result<()> {
    // A workspace has a `.venv` of its own.
    let wanted = run.spec.environment.as_ref().filter(|_| !matches!(run.spec.role, proto::JobRole::Workspace(_)));
    let Some(file) = wanted.map(|wanted| work.join(proto::blob::os_path(&wanted.path))) else { return Ok(()) };
    let project =
        file.ancestors().take_while(|dir| dir.starts_with(work)).find(|dir| dir.join("pyproject.toml").exists());
    let Some(project) = project else { return Ok(()) };
    let path = env.get("PATH").cloned().unwrap_or_default();
    let uv = exec::inventory::command::on_path(path.as_ref(), "uv");
    let is_used = uv.is_some() || file.ends_with("uv.lock") || run.spec.command.join(" ").contains("uv run");
    if !is_used {
        return Ok(());
    }
    let bin = attempt_dir(&run.context.home, run.attempt).join("bin");
    fs::create_dir_all(&bin)?;
    fs::write(bin.join("uv"), include_str!("uv.sh"))?;
    fs::set_permissions(bin.join("uv"), fs::Permissions::from_mode(0o755))?;
    let text = |path: &Path| path.display().to_string();
    let variables = [
        ("PATH", format!("{}:{path}", bin.display())),
        ("UV_PROJECT_ENVIRONMENT", text(&built.root)),
        ("UV_NO_SYNC", "1".to_owned()),
        ("FNODE_UV", text(&uv.unwrap_or_default())),
        ("FNODE_UV_ENVIRONMENT", text(&built.root)),
        ("FNODE_UV_PROJECT", text(project)),
        ("FNODE_EXTRAS", Vec::from_iter(run.spec.options.extras.clone().unwrap_or_default()).join(" ")),
    ];
    env.extend(variables.map(|(name, value)| (name.to_owned(), value)));
    Ok(())
}
