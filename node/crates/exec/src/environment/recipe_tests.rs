//! Tests which parts of a requirements file affect the environment.

use super::*;

fn wanted(kind: RecipeKind, file_name: &str, text: &str, project: Option<&Path>) -> EnvironmentRequest {
    EnvironmentRequest {
        kind,
        bytes: text.as_bytes().to_vec(),
        file_name: file_name.to_owned(),
        project_files: project.map(Path::to_path_buf),
        python: String::new(),
        preferred_python: String::new(),
        is_layered: false,
        wishes: Default::default(),
        is_project: false,
        cpus: 1,
        gpus: String::new(),
        secrets: Default::default(),
        account: None,
    }
}

fn requirements(text: &str, project: Option<&Path>) -> Result<Option<Recipe>, EnvironmentError> {
    Recipe::read(&wanted(RecipeKind::Requirements, "requirements.txt", text, project))
}

fn hash(recipe: &Recipe) -> blake3::Hash {
    let mut hasher = blake3::Hasher::new();
    recipe.hash_into(&mut hasher);
    hasher.finalize()
}

fn hash_of(text: &str, project: Option<&Path>) -> blake3::Hash {
    hash(&requirements(text, project).unwrap().expect("something to install"))
}

#[test]
fn comments_blank_lines_and_line_ends_do_not_change_the_key() {
    let plain = hash_of("numpy==1.26\ntorch\n", None);
    assert_eq!(hash_of("\u{feff}# ours\r\nnumpy==1.26   # pinned\r\n\r\n  torch", None), plain);
    assert_eq!(hash_of("numpy==\\\n1.26\ntorch\n", None), plain);
    assert_ne!(hash_of("numpy==1.27\ntorch\n", None), plain);
    assert_ne!(hash_of("numpy==1.26 torch\n", None), plain);
    assert_eq!(logical_lines("a @ https://x/y#egg=a\n#b\nc\\\n# d\ne"), ["a @ https://x/y#egg=a", "c", "e"]);
}

#[test]
fn requirements_without_packages_need_no_environment() {
    for text in ["", "\n\n", "# numpy\n", "--index-url https://x\n", "--no-index\n-f https://x/wheels\n"] {
        assert_eq!(requirements(text, None), Ok(None), "{text}");
    }
    let pyproject = "[project]\nname = \"x\"\ndependencies = []\n";
    assert_eq!(Recipe::read(&wanted(RecipeKind::PyProject, "pyproject.toml", pyproject, None)), Ok(None));
}

#[test]
fn only_included_files_of_the_project_are_part_of_the_key() {
    let dir = tempfile::tempdir().unwrap();
    fs::create_dir(dir.path().join("env")).unwrap();
    fs::write(dir.path().join("env/base.txt"), "numpy\n-c limits.txt\n-r ../requirements.txt\n").unwrap();
    fs::write(dir.path().join("env/limits.txt"), "numpy<2\n").unwrap();
    fs::write(dir.path().join("train.py"), "1").unwrap();
    let text = "--requirement=env/base.txt\n";
    let recipe = requirements(text, Some(dir.path())).unwrap().unwrap();
    let files: Vec<_> = recipe.files.keys().map(|path| path.display().to_string()).collect();
    assert_eq!(files, ["env/base.txt", "env/limits.txt", "requirements.txt"]);
    fs::write(dir.path().join("train.py"), "2").unwrap();
    assert_eq!(hash_of(text, Some(dir.path())), hash(&recipe));
    fs::write(dir.path().join("env/limits.txt"), "numpy<3\n").unwrap();
    assert_ne!(hash_of(text, Some(dir.path())), hash(&recipe));
}

#[test]
fn a_package_in_the_project_makes_the_whole_project_part_of_the_key() {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("lib.py"), "1").unwrap();
    for text in ["-e .", "./", "sub/pkg", "pkg.whl", "pkg @ file:sub/pkg", "-f wheels\npkg", "--editable=.[extra]"] {
        let before = hash_of(text, Some(dir.path()));
        fs::write(dir.path().join("lib.py"), text).unwrap();
        assert_ne!(hash_of(text, Some(dir.path())), before, "{text}");
        assert!(matches!(requirements(text, None), Err(EnvironmentError::NoProjectFiles { .. })), "{text}");
    }
    for text in
        ["torch", "torch[all]>=2 ; python_version > '3.8'", "a @ https://x/a.whl", "git+https://x/a.git", "/opt/a.whl"]
    {
        assert_eq!(requirements(text, None).unwrap().unwrap().tree, None, "{text}");
    }
}

#[test]
fn includes_outside_the_project_are_rejected() {
    let dir = tempfile::tempdir().unwrap();
    let secret = tempfile::NamedTempFile::new().unwrap();
    std::os::unix::fs::symlink(secret.path(), dir.path().join("link.txt")).unwrap();
    for text in ["-r ../other.txt", "-r a/../../b", "-c link.txt"] {
        let refused = requirements(text, Some(dir.path()));
        assert!(matches!(refused, Err(EnvironmentError::OutsideProject { .. })), "{text}: {refused:?}");
    }
    assert!(matches!(requirements("-r gone.txt", Some(dir.path())), Err(EnvironmentError::Io { .. })));
    let absolute = wanted(RecipeKind::Requirements, "/etc/passwd", "a", None);
    assert!(matches!(Recipe::read(&absolute), Err(EnvironmentError::OutsideProject { .. })));
    let binary = EnvironmentRequest {
        bytes: vec![0xff, 0xfe, 0],
        ..wanted(RecipeKind::Requirements, "requirements.txt", "", None)
    };
    assert!(matches!(Recipe::read(&binary), Err(EnvironmentError::NotText { .. })));
}

#[test]
fn only_the_dependencies_of_a_pyproject_are_used() {
    let read = |text: &str| Recipe::read(&wanted(RecipeKind::PyProject, "pyproject.toml", text, None));
    let recipe = read("[project]\nname = 'x'\nversion = '1'\ndependencies = ['numpy>=1', 'torch']\n").unwrap().unwrap();
    assert_eq!(recipe.files[Path::new("pyproject-dependencies.txt")], b"numpy>=1\ntorch\n");
    let renamed = read("[project]\nname = 'y'\ndependencies = ['numpy>=1', 'torch']\n").unwrap().unwrap();
    assert_eq!(hash(&recipe), hash(&renamed));
    for text in [
        "[project]\ndependencies = [1]",
        "[project]\ndependencies = ['--index-url http://evil']",
        "[project]\ndependencies = [\"a\\nb\"]",
        "[project",
    ] {
        assert!(matches!(read(text), Err(EnvironmentError::PyProject { .. })), "{text}");
    }
}

#[test]
fn the_type_of_a_lock_file_depends_on_its_name() {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("pyproject.toml"), "[project]\nname = 'x'\n").unwrap();
    let read = |name: &str| Recipe::read(&wanted(RecipeKind::Lock, name, "numpy==1.26\n", Some(dir.path())));
    assert_eq!(read("uv.lock").unwrap().unwrap().install, Install::UvSync);
    assert_eq!(read("pylock.toml").unwrap().unwrap().install, Install::PyLock);
    assert_eq!(read("requirements.lock").unwrap().unwrap().install, Install::Requirements);
    assert!(matches!(read("poetry.lock"), Err(EnvironmentError::Unsupported { .. })));
}

#[test]
fn an_environment_does_not_install_the_package_that_the_node_provides() {
    let text = "numpy==1.0 # kept\nFoundations==0.1.0\ndessa_foundations>=0.1\n./dist/dessa_foundations-0.1.whl\n\
                foundations_contrib\nfoundations-of-statistics\n";
    let layered =
        EnvironmentRequest { is_layered: true, ..wanted(RecipeKind::Requirements, "requirements.txt", text, None) };
    let recipe = Recipe::read(&layered).unwrap().unwrap();
    let file = String::from_utf8(recipe.files[Path::new("requirements.txt")].clone()).unwrap();
    assert_eq!(file, "numpy==1.0\nfoundations-of-statistics");
    let none = EnvironmentRequest { bytes: b"dessa-foundations\n".to_vec(), ..layered };
    assert_eq!(Recipe::read(&none).unwrap(), None, "nothing is left to install");
    assert_eq!(requirements("Foundations==0.1.0\n", None).unwrap(), None);
}

#[test]
fn active_versions_count_only_if_they_are_one_way_to_install_the_list() {
    let versions =
        [("torch", "2.5.1+cu121"), ("scikit-learn", "1.5.0")].map(|(name, it)| (name.to_owned(), it.to_owned()));
    let allows =
        |text| wanted(RecipeKind::Requirements, "requirements.txt", text, None).allows(&versions.clone().into());
    for text in ["torch", "torch==2.5.1", "Scikit_Learn[all]>=1.2,<2\npytest", "torch\nscikit-learn<1; os_name == 'nt'"]
    {
        assert!(allows(text), "{text}");
    }
    for text in ["pytest", "torch\nscikit-learn==1.4.2 --hash=sha256:1", "torch==2.5.1+cpu", "torch~=2.4.0"] {
        assert!(!allows(text), "{text}");
    }
}

#[test]
fn a_project_gets_a_new_environment_only_for_what_its_build_reads() {
    let dir = tempfile::tempdir().unwrap();
    let write = |path: &str, text: &str| {
        fs::create_dir_all(dir.path().join(path).parent().unwrap()).unwrap();
        fs::write(dir.path().join(path), text).unwrap();
    };
    let text = "[project]\ndependencies = ['a', 'b']\n[tool.uv.sources]\n\
                a = { path = 'libs/a', editable = true }\nb = { path = 'libs/b' }\n";
    write("pyproject.toml", text);
    write("src/lab/__init__.py", "");
    let request = wanted(RecipeKind::PyProject, "pyproject.toml", text, Some(dir.path()));
    let request = EnvironmentRequest { is_project: true, ..request };
    let key = || hash(&Recipe::read(&request).unwrap().unwrap());
    for (path, text, is_new) in [
        ("src/lab/__init__.py", "import os", false),
        ("src/lab/models/__init__.py", "", false),
        ("libs/a/a.py", "", false),
        ("README.md", "", false),
        ("libs/b/b.py", "", true),
        ("libs/a/pyproject.toml", "", true),
        ("src/lab/__init__.py", "__version__ = '2'", true),
        ("src/lab/kernel.cu", "", true),
        ("requirements/base.txt", "", true),
        ("uv.lock", "version = 1", true),
    ] {
        let before = key();
        write(path, text);
        assert_eq!(key() != before, is_new, "{path}");
    }
    write("pyproject.toml", &text.replace("libs/a", "../common"));
    assert!(matches!(Recipe::read(&request), Err(EnvironmentError::OutsideProject { .. })));
}

#[test]
fn uv_gets_the_requirements_as_pip_reads_them() {
    let given = |bytes: Vec<u8>| {
        let request = EnvironmentRequest { bytes, ..wanted(RecipeKind::Requirements, "r.txt", "", None) };
        Recipe::read(&request)
            .map(|recipe| String::from_utf8(recipe.unwrap().files[Path::new("r.txt")].clone()).unwrap())
    };
    assert_eq!(given(b"a==1 -f http://x --hash=sha256:1 --pre".to_vec()).unwrap(), "a==1 --hash=sha256:1");
    assert_eq!(given("\u{feff}a==1".encode_utf16().flat_map(u16::to_le_bytes).collect()).unwrap(), "a==1");
    for line in ["a @ file:///no/conda-bld/a_17/work", "numpy=1.26.4=py311_0"] {
        assert!(matches!(given(line.into()), Err(EnvironmentError::FrozenInConda { .. })), "{line}");
    }
    assert!(given(b"a>=1,<=2".to_vec()).is_ok());
}
