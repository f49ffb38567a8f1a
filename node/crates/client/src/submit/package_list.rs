//! Writes the list with which a node builds the active environment again. Whatever no installer can provide gets a line
//! of its own, so that nothing is left out silently. `exec::environment::frozen` has the format.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use exec::environment::frozen::{CONDA_MARK, OBSTACLE_MARK};
use exec::environment::installation::{Distribution, Installation, Site, is_metadata, is_module_name, site_in_line};
use memchr::memmem;
use proto::private::shell_python::PythonKind;
use serde_json::Value;

/// Every environment of a node has pip, and every job has our own package.
const PROVIDED: [&str; 3] = ["pip", "fnode", "foundations"];
/// The starts of the names that virtualenv and fnode put among the packages.
const OF_TOOLS: [&str; 9] = [
    "__pycache__",
    "_virtualenv.",
    "foundations",
    "lab_client",
    "hydra_plugins",
    "fnode_",
    "_fnode_",
    "~fnode_",
    "zz-packages-of-the-job.",
];
/// Python acts on files with these endings.
const ENDINGS: [&str; 6] = [".py", ".pyc", ".so", ".pth", ".egg", ".egg-link"];
const LINKED_PATHS: &str = "easy-install.pth";
const SITE: &str = "site-packages/";

#[derive(Default)]
struct PackageList {
    requirements: Vec<String>,
    obstacles: Vec<String>,
    /// The names in the directories of packages that an installer has made.
    owned: BTreeSet<String>,
}

/// The editable packages in `dir` travel with the job. Blocks.
pub(super) fn of(installation: &Installation, dir: Option<&Path>) -> String {
    let mut list = PackageList::default();
    let of_conda = (installation.kind == PythonKind::Conda).then(|| list.read_conda(&installation.prefix));
    // In an environment that a node has built, the editable packages point at its copy of the project.
    let copy = installation.prefix.with_file_name("project");
    let is_built = installation.prefix.with_file_name("complete.json").exists();
    let roots = dir.into_iter().chain(is_built.then_some(copy.as_path()));
    let roots = Vec::from_iter(roots.filter_map(|root| root.canonicalize().ok()));
    let mut distributions = installation.distributions();
    distributions
        .retain(|_, it| it.metadata.file_name().is_some_and(|name| !list.owned.contains(&*name.to_string_lossy())));
    let records: BTreeMap<&String, String> = distributions.iter().map(|(name, it)| (name, it.file("RECORD"))).collect();
    for (name, distribution) in &distributions {
        list.add_owned(distribution, &records[name]);
        if PROVIDED.contains(&name.as_str()) {
            continue;
        }
        match requirement(name, distribution, &roots) {
            Ok(line) => list.requirements.push(line),
            Err(origin) => list.obstacles.push(format!("{name} from {}", origin.display())),
        }
        // Packages such as opencv-python and opencv-python-headless overwrite each other's files.
        let is_shared = |path: &str| records.values().filter(|it| it.contains(&format!("{path},"))).count() > 1;
        let edited = edited_files(distribution, &records[name]).into_iter().filter(|(path, _)| !is_shared(path));
        list.obstacles.extend(edited.map(|(path, hash)| format!("your edit {hash:.8} of {path}")));
    }
    for site in &installation.sites {
        list.add_links(site, &roots);
        let loose = site.names.iter().filter(|name| !list.owned.contains(*name) && is_imported(site, name));
        list.obstacles.extend(loose.cloned());
    }
    list.text(of_conda)
}

/// Where a package has come from, unless that is an index. Blocks.
pub(super) fn origin(distribution: &Distribution) -> Option<Value> {
    let origin = serde_json::from_str(&distribution.file("direct_url.json")).ok()?;
    // The packages of conda name the directory in which they were built.
    (distribution.file("INSTALLER").trim() != "conda").then_some(origin)
}

impl PackageList {
    /// Returns the start of the environment file.
    fn read_conda(&mut self, prefix: &Path) -> String {
        let mut channels = BTreeMap::<String, usize>::new();
        let mut packages = BTreeSet::new();
        let finder = memmem::Finder::new(SITE);
        for entry in fs::read_dir(prefix.join("conda-meta")).into_iter().flatten().flatten() {
            let file = entry.file_name().to_string_lossy().into_owned();
            let parts = Vec::from_iter(file.strip_suffix(".json").unwrap_or_default().rsplitn(3, '-'));
            let [build, version, name] = parts[..] else { continue };
            // These files list all paths of their packages, so parsing them would take a second.
            let record = fs::read_to_string(entry.path()).unwrap_or_default();
            let paths = finder.find_iter(record.as_bytes()).map(|at| &record[at + SITE.len()..]);
            self.add_tops(paths.filter_map(|path| path.split(['/', '"']).next()));
            match channel_in(&record) {
                Some(channel) => *channels.entry(channel.to_owned()).or_default() += 1,
                None => self.obstacles.push(format!("{name} of conda")),
            }
            packages.insert(format!("  - {name}={version}={build}\n"));
        }
        let mut channels = Vec::from_iter(channels);
        // A small channel such as pytorch replaces packages of a large one.
        channels.sort_by_key(|(_, count)| *count);
        let channels = String::from_iter(channels.iter().map(|(channel, _)| format!("  - {channel}\n")));
        format!("{CONDA_MARK}\n{channels}  - nodefaults\ndependencies:\n{}", String::from_iter(packages))
    }

    /// `setup.py develop`, which older versions of pip run for `-e`, leaves the metadata beside the sources. An `.egg-link`
    /// names that directory and the way from there to the project, and `easy-install.pth` names the directory again.
    fn add_links(&mut self, site: &Site, roots: &[PathBuf]) {
        let mut linked = BTreeSet::new();
        for name in &site.names {
            let Some(package) = name.strip_suffix(".egg-link") else { continue };
            let text = fs::read_to_string(site.path.join(name)).unwrap_or_default();
            let mut lines = text.lines();
            let sources = lines.next().unwrap_or_default();
            let project = site.path.join(sources).join(lines.next().unwrap_or("."));
            match editable(&project, roots) {
                Some(line) => self.requirements.push(line),
                None => self.obstacles.push(format!("{package} from {sources}")),
            }
            linked.insert(sources.to_owned());
            self.owned.insert(name.clone());
        }
        let paths = fs::read_to_string(site.path.join(LINKED_PATHS)).unwrap_or_default();
        if paths.lines().all(|line| linked.contains(line)) {
            self.owned.insert(LINKED_PATHS.to_owned());
        }
    }

    fn add_owned(&mut self, distribution: &Distribution, record: &str) {
        self.add_tops(record.lines().filter_map(|line| line.trim_start_matches('"').split(['/', ',']).next()));
        if record.is_empty() {
            for module in distribution.modules() {
                self.owned.extend([format!("{module}.py"), module]);
            }
        }
    }

    fn add_tops<'a>(&mut self, names: impl Iterator<Item = &'a str>) {
        let mut last = "";
        for name in names {
            if name != last {
                self.owned.insert(name.to_owned());
            }
            last = name;
        }
    }

    fn text(self, of_conda: Option<String>) -> String {
        let mut text = "# Packages of the environment from which the job was submitted.\n".to_owned();
        text.extend(self.obstacles.iter().map(|obstacle| format!("{OBSTACLE_MARK}{obstacle}\n")));
        let mut indent = "";
        if let Some(start) = of_conda {
            text += &start;
            text += if self.requirements.is_empty() { "" } else { "  - pip:\n" };
            indent = "    - ";
        }
        text.extend(self.requirements.iter().map(|line| format!("{indent}{line}\n")));
        text
    }
}

/// The address of a package is that of its channel, its platform and its file.
fn channel_in(record: &str) -> Option<&str> {
    let url = record.rsplit_once("\"url\":")?.1.split('"').nth(1)?;
    url.rsplitn(3, '/').nth(2)
}

/// The line for a requirements file, or else the path from which the package was installed.
fn requirement(name: &str, distribution: &Distribution, roots: &[PathBuf]) -> Result<String, PathBuf> {
    let Some(origin) = origin(distribution) else { return Ok(format!("{name}=={}", distribution.version)) };
    let url = origin["url"].as_str().unwrap_or_default();
    if let (Some(system), Some(commit)) = (origin["vcs_info"]["vcs"].as_str(), origin["vcs_info"]["commit_id"].as_str())
    {
        return Ok(format!("{name} @ {system}+{url}@{commit}{}", subdirectory(&origin)));
    }
    let Some(path) = url.strip_prefix("file://") else { return Ok(format!("{name} @ {url}{}", subdirectory(&origin))) };
    let path = PathBuf::from(percent_encoding::percent_decode_str(path).decode_utf8_lossy().into_owned());
    // The sources of any other local package may have changed since its installation.
    editable(&path, roots).filter(|_| origin["dir_info"]["editable"] == true).ok_or(path)
}

/// The line for a project that travels with the job.
fn editable(project: &Path, roots: &[PathBuf]) -> Option<String> {
    let real = project.canonicalize().ok()?;
    let inside = roots.iter().find_map(|root| real.strip_prefix(root).ok()?.to_str())?;
    (!inside.contains(' ')).then(|| format!("-e ./{inside}"))
}

fn subdirectory(origin: &Value) -> String {
    origin["subdirectory"].as_str().map(|path| format!("#subdirectory={path}")).unwrap_or_default()
}

/// The modules that differ from their `record`, with their hashes. Only those are read that are newer than it.
fn edited_files<'a>(distribution: &Distribution, record: &'a str) -> Vec<(&'a str, String)> {
    let modified = |path: &Path| fs::metadata(path).and_then(|found| found.modified()).ok();
    let installed = modified(&distribution.metadata.join("RECORD"));
    let mut edited = Vec::new();
    for (path, rest) in record.lines().filter_map(|line| line.split_once(",sha256=")) {
        if !path.ends_with(".py") || path.starts_with("..") {
            continue;
        }
        let file = distribution.site().join(path);
        if modified(&file) > installed {
            let hash = ring::digest::digest(&ring::digest::SHA256, &fs::read(&file).unwrap_or_default());
            let hash = BASE64_URL_SAFE_NO_PAD.encode(hash);
            edited.extend((!rest.starts_with(&hash)).then_some((path, hash)));
        }
    }
    edited
}

/// Whether an entry that belongs to no package can change what Python does.
fn is_imported(site: &Site, name: &str) -> bool {
    let path = site.path.join(name);
    if is_metadata(name) || OF_TOOLS.iter().any(|start| name.starts_with(start)) {
        return false;
    }
    if name.ends_with(".pth") {
        // The packages in the directories that it adds are on the list themselves.
        let text = fs::read_to_string(&path).unwrap_or_default();
        let mut lines = text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'));
        return lines.any(|line| site_in_line(&site.path, line).is_none());
    }
    ENDINGS.iter().any(|ending| name.ends_with(ending)) || (is_module_name(name) && has_files(&path, 8))
}

/// pip leaves directories behind that have only compiled modules.
fn has_files(directory: &Path, depth: u32) -> bool {
    let mut entries = fs::read_dir(directory).into_iter().flatten().flatten();
    entries.any(|entry| match entry.path() {
        path if path.is_dir() && depth > 0 => entry.file_name() != "__pycache__" && has_files(&path, depth - 1),
        _ => true,
    })
}
