//! The commands that install the packages of a build: those of pip, uv, Poetry and conda. Each gets the files of the
//! project as its user would give them.

use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::process::Command;

use super::EnvironmentError;
use super::build::{Build, EDITABLE_SCRIPT, PINS, SUBMITTED_LIST};
use super::compiled::planned_by_uv;
use super::conda::{ACTIVATE, VARIABLES_FILE};
use super::packages::{excluding_its_python, packages};
use super::recipe::Install;
use super::travel::say;

const PIP_INSTALL: [&str; 7] =
    ["-m", "pip", "install", "--disable-pip-version-check", "--no-input", "--progress-bar", "off"];
/// Many projects of Poetry are no package, although they do not say so. `poetry install` then fails by hand too, with one
/// of these texts, and `poetry run` works.
const NO_PACKAGE: [&str; 4] = ["No file/folder found", "does not contain any element", "Readme path", "README"];
/// How long pip may try where uv has failed. If versions conflict, it can search for hours.
const SECOND_TRY_MAX: Duration = Duration::from_secs(20 * 60);
const UV_SYNC: &str = "uv sync";
/// The variables with which a build backend takes its version, and the text by which its projects are recognized.
const VERSION_VARIABLES: [(&str, &str); 2] = [("PDM_BUILD_SCM_VERSION", "pdm"), ("PBR_VERSION", "pbr")];

impl Build {
    /// The name of the tool, for messages.
    pub(super) fn tool(&self) -> &'static str {
        match self.recipe.install {
            Install::Conda => "conda",
            Install::Poetry => "poetry",
            Install::Requirements if self.recipe.only_for_pip.is_some() || self.is_left_to_pip.load(Relaxed) => "pip",
            Install::Requirements if self.uv.is_none() && !self.recipe.needs_uv => "pip",
            _ => "uv",
        }
    }

    /// Installs the packages into the created environment.
    pub(super) async fn install(&self) -> Result<(), EnvironmentError> {
        let (place, python) = (self.store.place(&self.key), self.python_of_venv());
        if let Some(line) = self.recipe.only_for_pip.as_ref().filter(|_| self.uv.is_some()) {
            self.say(&format!("pip installs the packages, because uv does not support the line \"{line}\""));
        }
        let installed = match self.tool() {
            "conda" => self.install_with_conda().await,
            "poetry" => self.install_with_poetry().await,
            "uv" => self.install_with_uv().await,
            _ => self.install_with_pip(&[]).await,
        };
        installed.map_err(|error| self.naming_unset_variable(error))?;
        if self.tool() != "conda" && python.exists() {
            let mut compile = self.command(&python);
            compile.args(["-ISc", include_str!("bytecode.py")]).arg(self.cache().join("bytecode"));
            compile.arg(self.store.venv(&self.key).join("lib"));
            self.step("compiling the modules", compile).await?;
        }
        if !self.recipe.is_project || self.recipe.tree.is_none() || !python.exists() {
            return Ok(());
        }
        let mut finish = self.command(&python);
        finish.arg("-I").args([EDITABLE_SCRIPT, SUBMITTED_LIST].map(|path| place.join(path)));
        self.step("preparing the project's own packages", finish).await
    }

    fn say(&self, line: &str) {
        say(&Self::log_file(&self.store, &self.key), line);
    }

    /// Installers leave a `${NAME}` as it is if they lack that variable, and then report a wrong password or address.
    fn naming_unset_variable(&self, mut error: EnvironmentError) -> EnvironmentError {
        let is_set = |name: &&str| {
            let is_given = self.secrets.has(name) || self.recipe.wishes.variables.contains_key(*name);
            is_given || self.settings.get(name).is_some() || *name == "PROJECT_ROOT"
        };
        if let EnvironmentError::Build { tail, .. } = &mut error
            && let Some(name) = self.recipe.variables().find(|name| !is_set(name))
        {
            let file = &self.requirements;
            *tail = format!("{tail}\nerror: {file} names ${{{name}}}, which is not set; add --secret {name}");
        }
        error
    }

    fn python_of_venv(&self) -> PathBuf {
        self.store.venv(&self.key).join("bin/python")
    }

    /// The directory of the file that the tool reads.
    fn directory(&self) -> PathBuf {
        Path::new(".").join(self.recipe.file.parent().unwrap_or(Path::new("")))
    }

    /// The arguments with which pip and uv read the requirements.
    fn add_requirements(&self, install: &mut Command) {
        let recipe = &self.recipe;
        install.arg("-r").arg(recipe.file.strip_prefix(&recipe.base).unwrap_or(&recipe.file));
        // The path is relative, because uv splits this option at spaces.
        let up = "../".repeat(1 + recipe.base.components().count());
        install.args((!recipe.wishes.pins.is_empty()).then(|| format!("--constraint={up}{PINS}")));
        install.args(recipe.is_frozen.then_some("--no-deps"));
    }

    /// A command that may build packages of the project.
    fn installer(&self, program: &Path) -> Command {
        // The job's variables must not reach the process that drops the rights of the node.
        let variables = &self.recipe.wishes.variables;
        let first = if variables.is_empty() { program } else { Path::new("/usr/bin/env") };
        let mut command = self.command_in(&self.recipe.base, first);
        if !variables.is_empty() {
            command.arg("--").args(variables.iter().map(|(name, value)| self.assignment(name, value))).arg(program);
        }
        command.envs(self.secrets.variables());
        if let (Some(version), Some(tree)) = (&self.recipe.version, &self.recipe.tree) {
            // These variables would also change the versions of other packages with the same backend.
            let texts = ["pyproject.toml", "setup.py"].map(|name| job_files::read(&tree.root.join(name)));
            let text = String::from_utf8_lossy(&texts.map(Result::unwrap_or_default).concat()).into_owned();
            command.envs(VERSION_VARIABLES.iter().filter(|one| text.contains(one.1)).map(|one| (one.0, version)));
        }
        command
    }

    async fn install_with_pip(&self, options: &[&str]) -> Result<(), EnvironmentError> {
        let python = self.python_of_venv();
        // The Python of this node has no `ensurepip`, or the environment lies on top of its packages.
        if let Some(uv) = self.uv.as_ref().filter(|_| !python.with_file_name("pip").exists()) {
            let mut add_pip = self.command(uv);
            add_pip.args(["pip", "install", "--quiet", "--python"]).arg(&python).arg("pip");
            self.step("installing pip", add_pip).await?;
        }
        let mut install = self.installer(&python);
        self.add_requirements(install.args(PIP_INSTALL).args(options));
        self.step("pip install", install).await
    }

    /// uv first says what it would install, because that chooses the cache with the compiled packages.
    async fn install_with_uv(&self) -> Result<(), EnvironmentError> {
        let recipe = &self.recipe;
        // Unlike pip, uv does not see the packages below, and would download them again.
        if let (Install::Requirements, Some(below)) = (&recipe.install, &self.below)
            && recipe.files.get(&recipe.file).is_some_and(|bytes| below.satisfies(bytes))
        {
            return Ok(());
        }
        let uv = self.program("uv", "uv export").await?;
        let (tool, mut plan) = self.uv_command(&uv);
        plan.arg("--dry-run");
        self.say("uv chooses the versions");
        let planned = match self.ask(tool, plan).await {
            Ok(output) => Some(planned_by_uv(&output)),
            // Old versions of uv have no dry run for projects. Any other error comes again.
            Err(error @ EnvironmentError::Build { .. }) if tool == UV_SYNC && !error.is_offline() => None,
            Err(error) => return self.after_failed_plan(error).await,
        };
        let (tool, mut install) = self.uv_command(&uv);
        install.env("UV_CACHE_DIR", self.cache_for("uv", planned));
        self.step(tool, install).await?;
        self.replace_excluded_releases(&uv).await
    }

    fn can_use_pip(&self) -> bool {
        self.recipe.install == Install::Requirements && !self.recipe.needs_uv
    }

    /// pip is the reference. It accepts more spellings and more packages than uv, and skips an index that is gone.
    async fn after_failed_plan(&self, error: EnvironmentError) -> Result<(), EnvironmentError> {
        let EnvironmentError::Build { tail, .. } = &error else { return Err(error) };
        tail.lines().for_each(|line| self.say(&format!("  {line}")));
        if !self.can_use_pip() {
            return Err(error);
        }
        self.say("uv cannot install these requirements, so pip tries them");
        self.is_left_to_pip.store(true, Relaxed);
        // uv has waited for a silent index already.
        let second_try = self.install_with_pip(&["--retries", "1"]);
        tokio::time::timeout(SECOND_TRY_MAX, second_try).await.unwrap_or(Err(error))
    }

    /// uv ignores upper bounds of Python, and pip takes an older release. A frozen list has what its user has by hand.
    async fn replace_excluded_releases(&self, uv: &Path) -> Result<(), EnvironmentError> {
        if !self.can_use_pip() || self.recipe.is_frozen {
            return Ok(());
        }
        let venv = self.store.venv(&self.key);
        let found = super::blocking(move || excluding_its_python(&venv).map(|first| (first, packages(&venv))));
        let Some((excluded, all)) = found.await? else { return Ok(()) };
        self.say(&format!("uv has chosen {excluded}, which excludes this Python, so pip installs the packages"));
        let names = all.iter().filter_map(|it| it.split("==").next()).filter(|it| !["pip", "setuptools"].contains(it));
        let mut uninstall = self.command(uv);
        uninstall.args(["pip", "uninstall", "--quiet", "--python"]).arg(self.python_of_venv()).args(names);
        self.step("uv pip uninstall", uninstall).await?;
        self.is_left_to_pip.store(true, Relaxed);
        self.install_with_pip(&[]).await
    }

    /// The command that installs the packages, with its name for messages.
    fn uv_command(&self, uv: &Path) -> (&'static str, Command) {
        let (recipe, is_for_others) = (&self.recipe, self.account.is_some());
        let mut install = self.installer(uv);
        let mut indexes = recipe.indexes.iter().map(|url| self.settings.with_password(url, is_for_others));
        if let Some(main) = indexes.next() {
            // The variables of the node would have priority over the files.
            install.env("UV_DEFAULT_INDEX", self.secrets.expand(&main)).env_remove("UV_INDEX_URL");
        }
        if matches!(recipe.install, Install::Requirements | Install::PyLock) {
            install.args(["pip", "install", "--python"]).arg(self.python_of_venv());
            self.add_requirements(install.args(self.settings.has_no_index().then_some("--no-index")));
            let is_set = |name| install.as_std().get_envs().any(|(other, _)| other == name);
            let has_extra_of_pip =
                self.settings.shared_indexes(is_for_others).iter().any(|one| one.0.contains("EXTRA"));
            if (recipe.has_extra_index() || has_extra_of_pip) && !is_set("UV_INDEX_STRATEGY") {
                // This is how pip chooses. uv would stop at the first index that knows the name.
                install.args(["--index-strategy", "unsafe-best-match"]);
            }
            return ("uv pip install", install);
        }
        install.args(["sync", "--project"]).arg(self.directory());
        install.env("UV_PROJECT_ENVIRONMENT", self.store.venv(&self.key));
        if recipe.install == Install::UvSync {
            install.args(["--frozen", "--no-install-project", "--no-dev"]);
        } else {
            install.arg("--python").arg(self.python_of_venv()).args(indexes.map(|url| format!("--index={url}")));
        }
        install.args(recipe.wishes.extras.iter().map(|extra| format!("--extra={extra}")));
        (UV_SYNC, install)
    }

    async fn install_with_poetry(&self) -> Result<(), EnvironmentError> {
        let poetry = self.program("poetry", "poetry export").await?;
        let cache = self.cache_for("poetry", self.planned_by_poetry());
        let install = |option: &str| {
            let mut install = self.installer(&poetry);
            install.args(["install", "--no-interaction", "--compile", option, "--directory"]).arg(self.directory());
            install.env("VIRTUAL_ENV", self.store.venv(&self.key)).env("POETRY_CACHE_DIR", &cache);
            install.env("POETRY_KEYRING_ENABLED", "false");
            install
        };
        let mut packages = install("--no-root");
        packages.args(self.recipe.wishes.extras.iter().map(|extra| format!("--extras={extra}")));
        self.step("poetry install", packages).await?;
        match self.step("poetry install --only-root", install("--only-root")).await {
            Err(EnvironmentError::Build { tail, .. }) if NO_PACKAGE.iter().any(|sign| tail.contains(sign)) => Ok(()),
            installed => installed,
        }
    }

    /// The path of uv or Poetry. A node that lacks it installs it for this build, so that all nodes build the same.
    async fn program(&self, tool: &'static str, export: &'static str) -> Result<PathBuf, EnvironmentError> {
        if let Some(installed) = self.settings.program(tool, self.account.is_some()) {
            return Ok(installed);
        }
        let venv = self.store.place(&self.key).join("tmp/tools");
        let python = venv.join("bin/python");
        let mut create = self.command(&self.interpreter);
        create.args(["-m", "venv"]).args(self.uv.as_ref().map(|_| "--without-pip")).arg(&venv);
        let mut install = self.command(self.uv.as_ref().unwrap_or(&python));
        match self.uv {
            Some(_) => install.args(["pip", "install", "--python"]).arg(&python),
            None => install.args(PIP_INSTALL).arg("--no-compile"),
        };
        install.args(["--quiet", tool]);
        self.step("python -m venv", create).await?;
        match self.step("installing the tool of the project", install).await {
            Ok(()) => Ok(venv.join("bin").join(tool)),
            Err(_) => Err(EnvironmentError::NeedsTool { file: self.requirements.clone(), tool, export }),
        }
    }

    pub(super) fn conda(&self) -> Result<PathBuf, EnvironmentError> {
        self.settings.conda(self.account.is_some()).ok_or_else(|| EnvironmentError::NeedsTool {
            file: self.requirements.clone(),
            tool: "micromamba or conda",
            export: "pip list --format=freeze",
        })
    }

    async fn install_with_conda(&self) -> Result<(), EnvironmentError> {
        let mut create = self.installer(&self.conda()?);
        create.args(["env", "create", "--prefix"]).arg(self.store.venv(&self.key)).arg("--file");
        create.arg(Path::new(".").join(&self.recipe.file));
        create.env("CONDA_PKGS_DIRS", self.cache().join("conda")).env("MAMBA_ROOT_PREFIX", self.cache().join("mamba"));
        create.envs(["CONDA_ALWAYS_YES", "MAMBA_ALWAYS_YES"].map(|name| (name, "true")));
        create.envs(["CONDA_REGISTER_ENVS", "MAMBA_REGISTER_ENVS"].map(|name| (name, "false")));
        self.step("conda env create", create).await?;
        self.record_activation().await
    }

    /// Writes down the variables that `conda activate` would set.
    pub(super) async fn record_activation(&self) -> Result<(), EnvironmentError> {
        let venv = self.store.venv(&self.key);
        let mut activate = self.command(Path::new("/usr/bin/env"));
        activate.args(["-i", &format!("CONDA_PREFIX={}", venv.display())]);
        activate.arg(format!("PATH={}/bin:/usr/bin:/bin", venv.display()));
        activate.args(["bash", "-c", ACTIVATE]).arg(venv.join(VARIABLES_FILE));
        self.step("conda activate", activate).await
    }
}
