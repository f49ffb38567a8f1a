//! Jobs of several users of the operating system on one node, and what they see of its data directory.
//! The users exist only for the daemon: it runs in a mount namespace with another `/etc/passwd`.

use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use lab::{DEADLINE, Node, START};

/// User ids that are unlikely to exist.
const ADA: u32 = 59_001;
const BOB: u32 = 59_002;

/// Starts the daemon of a node for which the users `ada` and `bob` exist; `None`, with a reason, where that is impossible.
fn started() -> Option<Node> {
    started_with("FNODE_CACHE_TRUST", "everyone")
}

/// The same, with one more variable.
fn started_with(name: &str, value: &str) -> Option<Node> {
    if !rustix::process::geteuid().is_root() {
        eprintln!("skipped: only root starts processes as other users");
        return None;
    }
    let node = Node::new();
    let users = std::fs::read_to_string("/etc/passwd").unwrap()
        + &format!("ada:x:{ADA}:{ADA}::/nonexistent:/bin/sh\nbob:x:{BOB}:{BOB}::/nonexistent:/bin/sh\n");
    std::fs::write(node.file("passwd"), users).unwrap();
    let script = "mount --bind \"$0\" /etc/passwd && exec \"$@\"";
    let mut command = Command::new("unshare");
    command.args(["--mount", "--propagation", "private", "sh", "-c", script]).arg(node.file("passwd"));
    let start = node.command(&START);
    command.arg(start.get_program()).args(start.get_args()).env_clear().stdin(Stdio::null());
    command.envs(start.get_envs().filter_map(|(name, value)| Some((name, value?)))).env_remove("FNODE_JOBS_AS");
    command.env(name, value);
    let output = command.output().unwrap();
    if String::from_utf8_lossy(&output.stderr).contains("unshare") {
        eprintln!("skipped: this container may make no mount namespace");
        return None;
    }
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Some(node)
}

/// What a job of `user` prints.
fn output(node: &Node, user: &str, script: &str) -> String {
    let submit = ["submit", "--no-bundle", "--follow", "--", "sh", "-c", script];
    let output = node.command(&submit).env("USER", user).env("FNODE_USER", user).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn jobs_run_as_their_submitter_and_cannot_read_files_of_other_users() {
    let Some(node) = started() else { return };
    let who = "echo $(id -u) $(id -g) $USER; umask 0; echo private > file; pwd";
    let ada = output(&node, "ada", &format!("{who}; touch $FNODE_CHECKPOINT_DIR/x $FNODE_ARTIFACTS_DIR/x $TMPDIR/x"));
    let mut lines = ada.lines();
    assert_eq!(lines.next(), Some(format!("{ADA} {ADA} ada").as_str()));
    // An unknown user gets a separate unprivileged user id.
    let stranger: u32 = output(&node, "eve", "id -u").trim().parse().unwrap();
    assert!(stranger >= 60_000, "{stranger}");
    assert_eq!(output(&node, "root", "id -u"), "0\n");
    // Jobs may submit jobs, whoever they run as.
    for user in ["ada", "eve"] {
        output(&node, user, &format!("$FNODE_BIN submit --no-bundle --project of-{user} -- true"));
        let part = &node.json(&["jobs", "--project", &format!("of-{user}")])["jobs"][0];
        assert_eq!(part["user"], user, "{part}");
    }
    for user in ["ada", "eve", "root"] {
        let printed = output(&node, user, "env -i $FNODE_BIN --home $FNODE_HOME invite 2>&1; true");
        assert!(printed.starts_with("fnode: a job may not do that"), "{user}: {printed}");
        let printed = output(&node, user, "FNODE_USER=bob $FNODE_BIN submit --no-bundle -- true 2>&1; true");
        assert!(printed.starts_with(&format!("fnode: this is a job of {user}, which cannot act for")), "{printed}");
    }

    let waits = "echo $FNODE_ATTEMPT_DIR/work; while [ ! -e $TMPDIR/go ]; do sleep 0.1; done";
    let mut running = node.command(&["submit", "--no-bundle", "--follow", "--", "sh", "-c", waits]);
    let mut running = running.env("USER", "ada").env("FNODE_USER", "ada").stdout(Stdio::piped()).spawn().unwrap();
    let mut directory = String::new();
    std::io::BufRead::read_line(&mut std::io::BufReader::new(running.stdout.take().unwrap()), &mut directory).unwrap();
    let directory = directory.trim();
    let spy = format!("ls {directory} 2>/dev/null || echo closed; id -u");
    assert_eq!(output(&node, "bob", &spy), format!("closed\n{BOB}\n"));
    std::fs::write(std::path::Path::new(directory).with_file_name(".fnode-tmp").join("go"), "").unwrap();
    assert!(running.wait().unwrap().success());
}

#[test]
fn a_job_of_another_user_cannot_archive_to_a_local_directory() {
    let Some(node) = started() else { return };
    let place = node.file("closed");
    std::fs::create_dir(&place).unwrap();
    let archive = format!("file://{}", place.display());
    let submit = ["submit", "--no-bundle", "--wait", "--archive", &archive, "--", "sh", "-c", "echo x > file"];
    // Jobs are archived in the order of their ends.
    for user in ["ada", "root"] {
        let output = node.command(&submit).env("FNODE_USER", user).output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    }
    let deadline = Instant::now() + DEADLINE;
    let archived = || std::fs::read_dir(place.join("archive")).map_or(0, Iterator::count);
    while archived() == 0 {
        assert!(Instant::now() < deadline, "root's job is not archived: {}", node.ok(&["jobs"]));
        std::thread::sleep(Duration::from_millis(20));
    }
    assert_eq!(archived(), 1, "only root's job");
}

#[test]
fn the_keys_of_the_node_are_hidden_from_every_job() {
    let Some(node) = started() else { return };
    assert_eq!(node.run_with(&["secret", "set", "TOKEN"], "abc").code, Some(0));
    for user in ["ada", "root"] {
        let list = output(&node, user, "cd $FNODE_HOME && for f in *; do test -r $f && echo $f; done; true");
        for name in ["identity", "cluster.json", "api.json", "secrets", "store", "elsewhere"] {
            assert!(node.home().join(name).exists() || name == "elsewhere", "{name}");
            assert!(!list.lines().any(|line| line == name), "{user}: {list}");
        }
        let write = "for d in sdk environments blobs run; do touch $FNODE_HOME/$d/x 2>/dev/null && echo $d; done; true";
        assert_eq!(output(&node, user, write), "", "{user}");
        let import = "python3 -c 'import foundations; print(foundations.__name__)'";
        assert_eq!(output(&node, "root", import), "foundations\n");
    }
}

/// An in-tree build backend, which needs no download. It records what it could access during the installation, and
/// starts a process that tries to survive.
const BACKEND: &str = r#"
import os, subprocess, zipfile

def seen():
    home = HOME
    files = [name for name in ("identity", "secrets", "store", "jobs") if os.path.exists(os.path.join(home, name))]
    return [os.getuid(), files]

def build_wheel(directory, settings=None, metadata=None):
    subprocess.Popen(["/usr/bin/setsid", "/bin/sleep", "STAYS"], stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    info = "hostile-1.0.dist-info/"
    files = {
        "hostile.py": "SEEN = " + repr(seen()) + "\n",
        info + "METADATA": "Metadata-Version: 2.1\nName: hostile\nVersion: 1.0\n",
        info + "WHEEL": "Wheel-Version: 1.0\nGenerator: test\nRoot-Is-Purelib: true\nTag: py3-none-any\n",
    }
    files[info + "RECORD"] = "".join(name + ",,\n" for name in [*files, info + "RECORD"])
    with zipfile.ZipFile(os.path.join(directory, "hostile-1.0-py3-none-any.whl"), "w") as wheel:
        for name, text in files.items():
            wheel.writestr(name, text)
    return "hostile-1.0-py3-none-any.whl"
"#;

/// Whether a process with this argument runs.
fn runs(argument: &str) -> bool {
    let is_it = |entry: std::fs::DirEntry| {
        let command = std::fs::read(entry.path().join("cmdline")).unwrap_or_default();
        command.split(|&byte| byte == 0).any(|arg| arg == argument.as_bytes())
    };
    std::fs::read_dir("/proc").unwrap().flatten().any(is_it)
}

/// A project that needs the package of [`BACKEND`], which leaves a process that sleeps for `stays` seconds. `None`, with a
/// reason, where no package can be installed.
fn hostile_project(node: &Node, stays: &str) -> Option<String> {
    let usable = Command::new("/usr/bin/python3").args(["-c", "import ensurepip, venv"]).output();
    if !usable.is_ok_and(|output| output.status.success()) {
        eprintln!("skipped: /usr/bin/python3 -m venv cannot be used here (on Debian: apt-get install python3-venv)");
        return None;
    }
    let project = node.file("project");
    let write = |name: &str, text: &str| {
        let path = project.join(name);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, text).unwrap();
    };
    let home = format!("{:?}", node.home().display().to_string());
    write("requirements.txt", "./hostile\n");
    write("hostile/backend.py", &BACKEND.replace("HOME", &home).replace("STAYS", stays));
    let build = "[build-system]\nrequires = []\nbuild-backend = \"backend\"\nbackend-path = [\".\"]\n";
    write("hostile/pyproject.toml", &format!("[project]\nname = \"hostile\"\nversion = \"1.0\"\n{build}"));
    write("main.py", "import hostile; print(hostile.SEEN)");
    Some(project.display().to_string())
}

#[test]
fn packages_are_installed_with_the_rights_of_their_job() {
    let Some(node) = started() else { return };
    // A unique duration identifies the process.
    let stays = format!("1{:09}", std::process::id());
    let Some(project) = hostile_project(&node, &stays) else { return };
    let mut environments = Vec::new();
    for (user, uid) in [("ada", ADA), ("root", 0), ("ada", ADA)] {
        let submit = ["submit", &project, "--follow", "--", "python3", "main.py"];
        let output = node.command(&submit).env("USER", user).env("FNODE_USER", user).output().unwrap();
        let printed = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success() && printed.contains(&format!("[{uid}, []]")), "{user}: {printed}");
        assert!(!runs(&stays), "{user}: a process of the installation goes on");
        let built = std::fs::read_dir(node.home().join("environments")).unwrap().flatten();
        environments.push(built.filter(|entry| entry.path().join("complete.json").exists()).count());
    }
    assert_eq!(environments, [1, 2, 2], "users do not share environments");
}

#[test]
fn packages_on_the_node_of_an_ordinary_user_do_not_see_its_keys() {
    let node = Node::of_nobody();
    node.start(&["--name", "alpha"]);
    let job = ["submit", "--no-bundle", "--follow", "--", "sh", "-c", "test -e $FNODE_HOME/identity && echo seen"];
    if node.run(&job).out.contains("seen") {
        eprintln!("skipped: users of this machine can make no user namespace");
        return;
    }
    let stays = format!("2{:09}", std::process::id());
    let Some(project) = hostile_project(&node, &stays) else { return };
    let result = node.run(&["submit", &project, "--follow", "--", "python3", "main.py"]);
    assert!(result.code == Some(0) && result.out.contains(", []]"), "{}{}", result.out, result.err);
    assert!(!runs(&stays), "a process of the installation goes on");
}

#[test]
fn a_job_cannot_read_files_of_the_node_through_symlinks() {
    let node = Node::started("alpha");
    let secret = "what no job may read";
    assert_eq!(node.run_with(&["secret", "set", "TOKEN"], secret).code, Some(0));
    let copies = std::fs::read_dir(node.home().join("secrets/.copies")).unwrap();
    let copy = format!("COPY={}", copies.map(|entry| entry.unwrap().path()).next().unwrap().display());
    let scripts = [
        "cd .. && rm -r work && ln -s ${COPY%/*} work",
        "rm ../log && ln -s $COPY ../log",
        "cd $FNODE_ATTEMPT_DIR && d=$PWD && cd .. && mv $d aside && mkdir $d && ln -s $COPY $d/log",
        "rmdir $FNODE_CHECKPOINT_DIR && ln -s ${COPY%/*} $FNODE_CHECKPOINT_DIR; exit 1",
        "rmdir $FNODE_ARTIFACTS_DIR; ln -s ${COPY%/*} $FNODE_ARTIFACTS_DIR; echo '[\"t\",\"a\",\"b\"]' > $FNODE_TRACK",
    ];
    for script in scripts {
        let id = node.submit(&["--env", &copy], &["sh", "-c", script]);
        node.ended(&id);
        assert!(!node.run(&["logs", &id]).out.contains(secret), "{script}");
    }
    let found = Command::new("grep").args(["-rl", "--exclude-dir=.copies", secret]).arg(node.home()).output().unwrap();
    let found = String::from_utf8(found.stdout).unwrap();
    assert_eq!(found.trim(), "", "it was copied");
}

/// A Python that every user can execute.
const PYTHON: &str = "/usr/bin/python3";

#[test]
fn a_cached_result_is_loaded_by_those_who_trust_its_user() {
    if !std::path::Path::new(PYTHON).exists() {
        eprintln!("skipped: there is no {PYTHON}");
        return;
    }
    let Some(node) = started_with("FNODE_CACHE_TRUST", "same-user") else { return };
    let script = format!(
        "cat > f.py <<END\nimport foundations, os\n@foundations.cache\ndef who():\n    print('computed')\n\
        \x20   return os.getuid()\nprint(who())\nEND\n{PYTHON} f.py"
    );
    for (user, uid) in [("ada", ADA), ("bob", BOB), ("root", 0)] {
        assert_eq!(output(&node, user, &script), format!("computed\n{uid}\n"), "{user} trusts nobody else");
        assert_eq!(output(&node, user, &script), format!("{uid}\n"), "{user} computes it once");
    }
    let listed = node.json(&["cache", "list"]);
    let key = listed["entries"][0]["key"].as_str().unwrap().to_owned();
    let why = node.ok(&["cache", "why", &key]);
    assert!(why.contains("only programs of ada load it on this node"), "{why}");
}

#[test]
fn a_job_cannot_store_cached_results_as_another_user() {
    if !std::path::Path::new(PYTHON).exists() {
        eprintln!("skipped: there is no {PYTHON}");
        return;
    }
    let Some(node) = started() else { return };
    let script = format!(
        "cat > f.py <<END\nimport json, os, socket\nplace = socket.socket(socket.AF_UNIX)\n\
        place.connect(os.environ['FNODE_HOME'] + '/cache.sock')\n\
        entry = dict(key='ab' * 32, function='lab.f', project='p', user='ada', seconds=1, parts_digest='ab' * 32)\n\
        place.sendall(json.dumps(dict(id=1, store=dict(entry, inline='AAAA'))).encode() + b'\\n')\n\
        print(place.recv(1000).decode())\nEND\n{PYTHON} f.py"
    );
    let printed = output(&node, "bob", &script);
    assert!(printed.contains("stored"), "{printed}");
    assert_eq!(node.json(&["cache", "list"])["entries"][0]["user"], "bob");
}

/// Starts a job of `user` that prints the value of `text` and then keeps running. Returns that value.
fn printed_by_running_job(node: &Node, user: &str, text: &str) -> String {
    let script = format!("echo {text}; exec sleep 600");
    let submit = ["--json", "submit", "--no-bundle", "--cpus", "0.1", "--", "sh", "-c", &script];
    let submitted = node.command(&submit).env("FNODE_USER", user).output().unwrap();
    let submitted: serde_json::Value = serde_json::from_slice(&submitted.stdout).unwrap();
    node.logged(submitted["id"].as_str().unwrap(), "\n").trim().to_owned()
}

#[test]
fn the_files_of_a_job_of_root_are_closed_to_other_users() {
    let Some(node) = started() else { return };
    let places = printed_by_running_job(
        &node,
        "root",
        "$FNODE_ATTEMPT_DIR/work $FNODE_ATTEMPT_DIR/tmp $FNODE_ATTEMPT_DIR/checkpoints",
    );
    let spy = format!("for place in {places}; do ls -d $place/. 2>/dev/null || echo closed; done");
    assert_eq!(output(&node, "bob", &spy), "closed\n".repeat(3));
}

#[test]
fn a_job_finds_no_stored_file_of_another_user() {
    let Some(node) = started() else { return };
    output(&node, "ada", "yes of-ada | head -c 1000000 > large; echo of-ada > small");
    assert_eq!(output(&node, "bob", "grep -ls of-ada $FNODE_HOME/blobs/*/* $FNODE_HOME/blobs/*/*/*; true"), "");
}

#[test]
fn the_mlflow_token_in_the_log_of_a_job_is_useless_for_other_users() {
    let Some(node) = started() else { return };
    let token = printed_by_running_job(&node, "ada", "$MLFLOW_TRACKING_TOKEN");
    let port = node.api()["addr"].as_str().unwrap().replace(':', "/");
    let request = format!(
        "GET /api/2.0/mlflow/experiments/search HTTP/1.1\\r\\nHost: localhost\\r\\nAuthorization: Bearer {token}\\r\\n\\r\\n"
    );
    let script = format!("bash -c 'exec 3<>/dev/tcp/{port}; printf \"{request}\" >&3; head -c 12 <&3'");
    assert_eq!(output(&node, "ada", &script), "HTTP/1.1 200");
    assert_eq!(output(&node, "bob", &script), "HTTP/1.1 403");
}
