//! `fnode job files` and `fnode job get` for jobs that run and jobs that have ended, also from another node.

use std::fs;
use std::io::{Read as _, Write as _};
use std::os::unix::fs::{FileExt as _, PermissionsExt as _, symlink};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::Instant;

use serde_json::{Value, json};

use lab::{Background, DEADLINE, Node, request, write};

/// Larger than all buffers between a job's file and a client that does not read.
const LARGE_BYTES: usize = 24 << 20;

/// A job that has run its script, and waits for the test.
struct Waiting {
    id: String,
    dir: PathBuf,
    go: PathBuf,
}

impl Waiting {
    fn submit(node: &Node, options: &[&str], script: &str) -> Self {
        let go = node.file("go");
        let script =
            format!("{script}; echo ready $FNODE_ATTEMPT_DIR/work; until [ -e {} ]; do sleep 0.02; done", go.display());
        let args = [&["submit", "--project", "test"], options, &["--", "sh", "-c", &script]].concat();
        let id = node.json(&args)["id"].as_str().unwrap().to_owned();
        node.until(&["job", "show", &id], "/state", &json!("running"));
        let dir = node.logged(&id, "\n").trim().strip_prefix("ready ").unwrap().into();
        Self { id, dir, go }
    }

    fn finish(&self, node: &Node) {
        write(&self.go, "");
        node.completed(&self.id);
    }
}

/// The second node runs the jobs.
fn pair() -> (Node, Node) {
    let (alpha, beta) = (Node::started("alpha"), Node::new());
    write(&beta.file("ticket"), &alpha.ok(&["invite", "--ttl", "1h"]));
    beta.start(&["--name", "beta", "--join", "ticket"]);
    (alpha, beta)
}

fn paths(listed: &Value) -> Vec<&str> {
    listed["files"].as_array().unwrap().iter().map(|file| file["path"].as_str().unwrap()).collect()
}

fn read(node: &Node, path: &str) -> String {
    fs::read_to_string(node.file(path)).unwrap()
}

#[test]
fn files_are_listed_and_fetched_on_another_node_before_and_after_the_end() {
    let (alpha, _beta) = pair();
    write(&alpha.file("code/train.py"), "pass\n");
    write(&alpha.file("code/seed"), "1\n");
    let script = "mkdir -p logs/empty .git; echo 0.5 > logs/loss; echo 2 > seed; echo x > logs.txt; chmod +x logs.txt
        echo url = https://token@git.example/x > .git/config; ln -s logs/loss latest; mkfifo pipe";
    let job = Waiting::submit(&alpha, &["code", "--node", "beta"], script);
    let id = job.id.as_str();
    let changed = ["latest", "logs.txt", "logs/empty", "logs/loss", "seed"];
    for (state, is_running) in [("running", true), ("ended", false)] {
        let all = alpha.json(&["job", "files", id]);
        assert_eq!(paths(&all), [&changed[..], &["train.py"]].concat(), "{state}");
        assert_eq!((all["attempt"].is_string(), &all["total_bytes"]), (is_running, &json!(13)));
        assert_eq!(paths(&alpha.json(&["job", "files", id, "--changed"])), changed, "{state}");
        assert_eq!(paths(&alpha.json(&["job", "files", id, "./logs/", "logs/loss"])), ["logs/empty", "logs/loss"]);
        let table = alpha.ok(&["job", "files", id]);
        assert!(table.contains("latest -> logs/loss\n") && table.contains("5 B  submitted"), "{table}");

        assert_eq!(alpha.json(&["job", "get", id, "--to", state])["files"], 5);
        assert_eq!(read(&alpha, &format!("{state}/latest")), "0.5\n");
        let got = alpha.file(state);
        assert!(got.join("logs/empty").is_dir() && got.join("latest").is_symlink() && !got.join("train.py").exists());
        assert_ne!(got.join("logs.txt").metadata().unwrap().permissions().mode() & 0o100, 0);
        write(&got.join("logs/loss"), "old");
        assert_eq!(alpha.json(&["job", "get", id, "train.py", "logs", "--whole", "--to", state])["files"], 3);
        assert_eq!(
            [read(&alpha, &format!("{state}/train.py")), read(&alpha, &format!("{state}/latest"))],
            ["pass\n", "0.5\n"]
        );
        assert_eq!(alpha.json(&["job", "get", id, "--whole", "--to", &format!("whole-{state}")])["files"], 6);
        assert_eq!(alpha.http(&format!("GET /jobs/{id}/directory/logs%2Floss"), b"").body, b"0.5\n");

        for command in ["files", "get"] {
            for wrong in ["log", ".git", ".git/config", "pipe", "seed/x"] {
                // `get` looks only among the files that the job has written.
                let cause = if command == "get" { "has no".to_owned() } else { format!("has no file {wrong:?}; list") };
                alpha.refused(&["job", command, id, "seed", wrong], 1, &format!("job {id} {cause}"));
            }
            alpha.refused(&["job", command, id, "../log"], 2, "\"../log\" is not inside the directory of the job");
        }
        job.finish(&alpha);
    }
}

#[test]
fn only_the_named_outputs_are_fetched_to_the_node() {
    let (alpha, _beta) = pair();
    let job = Waiting::submit(&alpha, &["--no-bundle", "--node", "beta"], "seq 30000 > small; seq 900000 > large");
    job.finish(&alpha);
    let gamma = Node::new();
    write(&gamma.file("ticket"), &alpha.ok(&["invite", "--ttl", "1h"]));
    let listed = alpha.json(&["job", "files", &job.id]);
    let is_on = |node: &Node, at: usize| {
        node.http(&format!("GET /blobs/{}", listed["files"][at]["content"].as_str().unwrap()), b"").status == 200
    };
    // The second copy is made first, so that the new node gets none.
    alpha.until(&["job", "show", &job.id], "/held_by", &json!(["alpha", "beta"]));
    gamma.start(&["--name", "gamma", "--join", "ticket"]);
    gamma.completed(&alpha.submit(&["--node", "gamma"], &["true"]));
    gamma.ok(&["job", "get", &job.id, "small", "--to", "."]);
    assert!(read(&gamma, "small").ends_with("\n30000\n"));
    assert_eq!((is_on(&gamma, 0), is_on(&gamma, 1)), (false, true));
}

#[test]
fn the_checkpoint_directory_is_listed_under_a_free_name() {
    let node = Node::started("alpha");
    let job = Waiting::submit(&node, &["--no-bundle"], "echo w > $FNODE_CHECKPOINT_DIR/weights");
    assert_eq!(paths(&node.json(&["job", "files", &job.id])), ["checkpoint/weights"]);
    write(&job.dir.join("checkpoint"), "own");
    assert_eq!(paths(&node.json(&["job", "files", &job.id])), ["checkpoint", "checkpoint-2/weights"]);
    node.ok(&["job", "get", &job.id, "checkpoint-2", "--to", "got"]);
    assert_eq!(read(&node, "got/checkpoint-2/weights"), "w\n");
}

#[test]
fn odd_names_and_links_arrive_as_they_are_and_no_link_is_followed() {
    let node = Node::started("alpha");
    let job = Waiting::submit(&node, &["--no-bundle"], "true");
    write(&node.file("outside/key"), "private");
    let names = ["A", "a", "back\\slash", "new\nline", "\u{1b}[2J", "100% ?#", "out.d/x"];
    let outside = node.file("outside");
    let links = [("out", outside.as_path()), ("up", Path::new("../..")), ("loop", Path::new("loop"))];
    names.iter().for_each(|name| write(&job.dir.join(name), name));
    links.iter().for_each(|(name, target)| symlink(target, job.dir.join(name)).unwrap());
    node.ok(&["job", "get", &job.id, "--to", "got"]);
    assert_eq!(names.map(|name| read(&node, &format!("got/{name}"))), names);
    assert_eq!(
        links.map(|(name, _)| node.file("got").join(name).read_link().unwrap()),
        links.map(|(_, target)| target)
    );
    let table = node.ok(&["job", "files", &job.id]);
    assert!(table.contains("new\\nline\n") && !table.contains('\u{1b}'), "{table}");
    for path in ["out%2Fkey", "out", "loop"] {
        assert_eq!(node.http(&format!("GET /jobs/{}/directory/{path}", job.id), b"").status, 404, "{path}");
    }
    node.refused(&["job", "files", &job.id, "out/key"], 1, &format!("job {} has no file", job.id));

    // The link of the first copy is in the way, and so is a directory of the user.
    fs::remove_file(job.dir.join("out")).unwrap();
    write(&job.dir.join("out/key"), "of the job");
    write(&job.dir.join("mine"), "of the job");
    write(&node.file("got/mine/notes"), "of the user");
    let result = node.run(&["job", "get", &job.id, "mine", "out", "--to", "got"]);
    assert_eq!(result.code, Some(1));
    assert!(
        result.err.starts_with("fnode: cannot write got/mine: is a directory\nfnode: 1 file could not"),
        "{}",
        result.err
    );
    let found = ["outside/key", "got/out/key", "got/mine/notes"].map(|path| read(&node, path));
    assert_eq!(found, ["private", "of the job", "of the user"]);
}

#[test]
fn a_dataset_keeps_its_odd_names_and_its_link_is_not_listed_in_a_job() {
    let node = Node::started("alpha");
    write(&node.file("data/new\nline"), "x");
    node.ok(&["dataset", "add", "default/odd", "data"]);
    node.ok(&["dataset", "get", "odd"]);
    assert_eq!(read(&node, "odd/new\nline"), "x");
    let job = Waiting::submit(&node, &["--no-bundle", "--dataset", "odd"], "cat datasets/odd/* > copy");
    assert_eq!(paths(&node.json(&["job", "files", &job.id])), ["copy"]);
}

#[test]
fn pages_of_a_list_contain_each_file_once() {
    let node = Node::started("alpha");
    let script = "mkdir a a.b c; touch a.txt a.b/x b; cd a; seq 1500 | xargs touch; cd ..";
    let job = Waiting::submit(&node, &["--no-bundle"], script);
    let mut expected: Vec<String> = (1..=1500).map(|number| format!("a/{number}")).collect();
    expected.extend(["a.txt", "a.b/x", "b", "c"].map(str::to_owned));
    expected.sort();
    for _ in ["running", "ended"] {
        let page = |query: &str| node.http(&format!("GET /jobs/{}/directory?{query}", job.id), b"").json();
        let (mut found, mut next) = (Vec::new(), Some(String::new()));
        while let Some(after) = next {
            let page = page(&format!("limit={}&after={after}", if found.len() < 3 { 1 } else { 1200 }));
            found.extend(paths(&page).into_iter().map(str::to_owned));
            next = page["next"].as_str().map(str::to_owned);
        }
        assert_eq!(found, expected);
        assert_eq!(paths(&page("contains=1499")), ["a/1499"]);
        job.finish(&node);
    }
}

/// Begins to download `large`, calls `meanwhile`, and returns the bytes that arrive.
fn download_while(node: &Node, job: &Waiting, meanwhile: impl FnOnce(&Path)) -> Vec<u8> {
    let path = job.dir.join("large");
    fs::write(&path, vec![1; LARGE_BYTES]).unwrap();
    let mut stream = UnixStream::connect(node.home().join("run/api.sock")).unwrap();
    let route = format!("/api/fnode/v1/jobs/{}/directory/large", job.id);
    write!(stream, "GET {route} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n").unwrap();
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        let mut byte = [0];
        stream.read_exact(&mut byte).unwrap();
        head.extend(byte);
    }
    assert!(String::from_utf8_lossy(&head).contains(&format!("content-length: {LARGE_BYTES}\r\n")));
    meanwhile(&path);
    let mut body = Vec::new();
    stream.read_to_end(&mut body).unwrap();
    body
}

#[test]
fn a_file_that_changes_during_its_transfer_is_never_mixed() {
    let (alpha, _beta) = pair();
    let job = Waiting::submit(&alpha, &["--no-bundle", "--no-outputs", "--node", "beta"], "true");
    let whole = vec![1; LARGE_BYTES];
    let write_at =
        |path: &Path, at| fs::File::options().write(true).open(path).unwrap().write_all_at(b"new", at).unwrap();
    assert!(download_while(&alpha, &job, |path| write_at(path, LARGE_BYTES as u64)) == whole, "it grows");
    let replace = |path: &Path| {
        write(&path.with_extension("new"), "new");
        fs::rename(path.with_extension("new"), path).unwrap();
    };
    assert!(download_while(&alpha, &job, replace) == whole, "it is replaced");
    assert!(download_while(&alpha, &job, |path| write_at(path, 0)).len() < LARGE_BYTES, "it is overwritten");

    let attempt = alpha.json(&["job", "files", &job.id])["attempt"].as_str().unwrap().to_owned();
    let tail = format!("GET /jobs/{}/directory/large?attempt={attempt}&offset={}", job.id, LARGE_BYTES - 2);
    assert_eq!(alpha.http(&tail, b"").body, [1, 1]);
    assert!(download_while(&alpha, &job, |_| job.finish(&alpha)) == whole, "the job ends");
    assert_eq!(alpha.http(&tail, b"").json()["error"]["code"], "conflict");
}

#[test]
fn a_file_that_is_always_overwritten_is_reported_and_the_others_arrive() {
    let node = Node::started("alpha");
    let job = Waiting::submit(&node, &["--no-bundle"], &format!("echo x > calm; truncate -s {LARGE_BYTES} busy"));
    let busy = fs::File::options().write(true).open(job.dir.join("busy")).unwrap();
    let mut get = Background::of(node.command(&["job", "get", &job.id, "--to", "got"]));
    for count in 0_u64.. {
        busy.write_all_at(&count.to_le_bytes(), 0).unwrap();
        if get.0.try_wait().unwrap().is_some() {
            break;
        }
    }
    let result = get.finish();
    assert_eq!(result.code, Some(1));
    assert!(result.err.starts_with("fnode: cannot copy busy: the job has overwritten it"), "{}", result.err);
    assert_eq!((read(&node, "got/calm").as_str(), node.file("got/busy").exists()), ("x\n", false));
}

/// Starts `fnode job get` into `copies/got`, and suspends it after it has listed the files.
fn suspended_copy(node: &Node, job: &Waiting) -> Background {
    let get = Background::of(node.command(&["job", "get", &job.id, "--to", "copies/got"]));
    let deadline = Instant::now() + DEADLINE;
    while !fs::read_dir(node.file("copies")).is_ok_and(|mut entries| entries.next().is_some()) {
        assert!(Instant::now() < deadline, "the copy does not begin");
    }
    get.signal("STOP");
    get
}

#[test]
fn files_that_shrink_or_vanish_during_a_copy_are_named() {
    let node = Node::started("alpha");
    let job = Waiting::submit(&node, &["--no-bundle"], "seq 2000 | xargs touch; echo complete | tee model > temporary");
    let get = suspended_copy(&node, &job);
    write(&job.dir.join("model"), "half");
    fs::remove_file(job.dir.join("temporary")).unwrap();
    get.signal("CONT");
    let result = get.finish();
    let lines = ["the job has just removed \"temporary\"", "\"model\" has just become smaller"];
    assert!(result.code == Some(0) && lines.iter().all(|line| result.err.contains(line)), "{}", result.err);
    assert!(result.out.starts_with("copied 2001 files, 4 B of running job"), "{}", result.out);
}

#[test]
fn a_job_that_ends_during_a_copy_gives_its_outputs() {
    let node = Node::started("alpha");
    let job = Waiting::submit(&node, &["--no-bundle"], "for i in $(seq 400); do echo $i > $i; done");
    let get = suspended_copy(&node, &job);
    job.finish(&node);
    get.signal("CONT");
    let result = get.finish();
    assert_eq!((result.code, result.err.as_str()), (Some(0), ""));
    assert!((1..=400).all(|number| read(&node, &format!("copies/got/{number}")) == format!("{number}\n")));
    assert_eq!(fs::read_dir(node.file("copies")).unwrap().count(), 1);
}

#[test]
fn a_job_without_a_directory_in_reach_is_explained() {
    let (alpha, beta) = pair();
    let queued = alpha.submit(&["--memory", "4TiB"], &["true"]);
    let array = alpha.submit(&["--memory", "4TiB", "--array", "1-2"], &["true"]);
    for command in ["files", "get"] {
        alpha.refused(&["job", command, &queued], 1, &format!("job {queued} does not run yet"));
        alpha.refused(&["job", command, &array], 2, &format!("job {array} is an array"));
    }
    let job = Waiting::submit(&alpha, &["--no-bundle", "--node", "beta"], "true");
    beta.ok(&["shutdown"]);
    let line = format!("the directory of job {} is on node beta, which cannot be reached", job.id);
    alpha.refused(&["job", "files", &job.id], 1, &line);
    beta.start(&[]);
}

#[test]
fn colleagues_see_a_running_job_only_if_they_will_see_its_outputs() {
    let node = Node::started("alpha");
    node.ok(&["user", "add", "bob"]);
    let token = node.json(&["token", "create", "laptop", "--user", "bob"])["token"].as_str().unwrap().to_owned();
    let status = |job: &Waiting, route: &str| {
        let stream = UnixStream::connect(node.home().join("run/api.sock")).unwrap();
        let headers = format!("Host: localhost\r\nAuthorization: Bearer {token}\r\n");
        request(stream, &format!("GET /jobs/{}/{route}", job.id), &headers, b"").status
    };
    let open = Waiting::submit(&node, &["--no-bundle", "--cpus", "0.1"], "touch x");
    let private = Waiting::submit(&node, &["--no-bundle", "--cpus", "0.1", "--no-outputs"], "touch x");
    for route in ["directory", "directory/x"] {
        assert_eq!((status(&open, route), status(&private, route)), (200, 403), "{route}");
    }
}
