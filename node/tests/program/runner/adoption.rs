//! Tests of the connection between runner and daemon when one of them exits or crashes.

use std::ffi::OsString;
use std::fs;
use std::io::{Read as _, Write as _};
use std::os::unix::net::UnixStream;

use exec::client::{RunnerError, RunnerHandle};
use exec::process::{exists, kill_orphans, signal};
use exec::protocol::{AttemptStatus, HANDSHAKE, Hello, Output, ShutdownWhen, VERSION, put_frame};
use proto::model::job::{Ending, LostReason};
use rustix::process::Signal;

use super::fixture::{DEADLINE, Fixture, lines_of, until, until_gone};

#[tokio::test]
async fn jobs_live_through_the_daemon_and_their_logs_have_no_gap() {
    let mut fixture = Fixture::new();
    let mut daemon = fixture.connect().await;
    let mut order = fixture.sh(1, "i=0; while [ ! -e enough ]; do i=$((i+1)); echo $i; done; echo $i > count; exit 42");
    order.stdout = Output::File(fixture.path("log"));
    daemon.start([order.clone()]);
    let started = daemon.started(order.attempt).await;
    let runner = daemon.runner.runner;
    drop(daemon);
    let before = lines_of(&fixture.path("log"), 1).await.len();
    lines_of(&fixture.path("log"), before + 100).await;

    let mut daemon = fixture.connect().await;
    assert_eq!(daemon.runner.runner, runner, "the same runner");
    assert_eq!(daemon.listed, [AttemptStatus::Running(started)]);
    fs::write(fixture.path("enough"), "").expect("written");
    assert_eq!(daemon.ended(order.attempt).await.ending, Ending::Exited { code: 42 });
    let count: u64 =
        fs::read_to_string(fixture.path("count")).expect("the file exists").trim().parse().expect("a number");
    let expected: String = (1..=count).map(|line| format!("{line}\n")).collect();
    assert!(fs::read_to_string(fixture.path("log")).expect("the file exists") == expected, "a gap in {count} lines");
}

#[tokio::test]
async fn attempts_that_ended_without_a_daemon_are_listed_until_forgotten() {
    let mut fixture = Fixture::new();
    let mut daemon = fixture.connect().await;
    let order = fixture.sh(1, "while [ ! -e go ]; do sleep 0.01; done; exit 5");
    daemon.start([order.clone()]);
    let process = daemon.started(order.attempt).await.process;
    drop(daemon);
    fs::write(fixture.path("go"), "").expect("written");
    until_gone(process).await;

    for _ in 0..2 {
        let daemon = fixture.connect().await;
        let [AttemptStatus::Ended(ended)] = &daemon.listed[..] else { panic!("{:?}", daemon.listed) };
        assert_eq!((ended.attempt, &ended.ending), (order.attempt, &Ending::Exited { code: 5 }));
    }
    let mut daemon = fixture.connect().await;
    daemon.handle.forget(&[order.attempt]).expect("sent");
    assert_eq!(daemon.list().await, []);
}

#[tokio::test]
async fn a_newer_daemon_replaces_the_older() {
    let mut fixture = Fixture::new();
    let mut first = fixture.connect().await;
    let mut second = fixture.connect().await;
    first.gone().await;
    second.start([fixture.sh(1, "exit 3")]);
    assert_eq!(second.ended(fixture.attempt(1)).await.ending, Ending::Exited { code: 3 });
    // The first daemon reconnects and then replaces the second one.
    let list = first.connected().await;
    assert!(matches!(&list[..], [AttemptStatus::Ended(_)]), "{list:?}");
    second.gone().await;
}

#[tokio::test]
async fn garbage_on_the_socket_does_not_affect_the_runner() {
    let mut fixture = Fixture::new();
    let mut daemon = fixture.connect().await;
    let socket = fixture.files().socket();
    let mut unfriendly = Vec::new();
    put_frame(&mut unfriendly, HANDSHAKE, &Hello { version_min: 900, version_max: 901, build: "x".to_owned() })
        .expect("fits");
    let mut wild = Vec::new();
    put_frame(&mut wild, 77, &"what").expect("fits");
    let garbage: [&[u8]; 6] =
        [b"GET / HTTP/1.1\r\n\r\n", &[0xff; 100_000], &[1, 0, 0, 0, 7], &[0; 64], &unfriendly, &wild];
    for bytes in garbage {
        let mut stream = UnixStream::connect(&socket).expect("connects");
        stream.set_read_timeout(Some(DEADLINE)).expect("set");
        // The runner may close before it has read everything.
        let _ = stream.write_all(bytes);
        let mut response = Vec::new();
        let _ = stream.read_to_end(&mut response);
    }
    let idle: Vec<_> = (0..50).map(|_| UnixStream::connect(&socket).expect("connects")).collect();
    daemon.start([fixture.sh(1, "exit 9")]);
    assert_eq!(daemon.ended(fixture.attempt(1)).await.ending, Ending::Exited { code: 9 });
    drop(idle);
    assert!(exists(daemon.runner.runner));
}

#[tokio::test]
async fn an_invalid_frame_only_closes_the_connection() {
    let mut fixture = Fixture::new();
    let mut daemon = fixture.connect().await;
    daemon.start([fixture.sh(1, "sleep 600")]);
    let started = daemon.started(fixture.attempt(1)).await;
    drop(daemon);
    let mut bytes = Vec::new();
    put_frame(&mut bytes, HANDSHAKE, &Hello::ours()).expect("fits");
    put_frame(&mut bytes, VERSION, &"nonsense").expect("fits");
    let mut stream = UnixStream::connect(fixture.files().socket()).expect("connects");
    stream.set_read_timeout(Some(DEADLINE)).expect("set");
    stream.write_all(&bytes).expect("written");
    stream.read_to_end(&mut Vec::new()).expect("closed in time");
    assert_eq!(fixture.connect().await.listed, [AttemptStatus::Running(started)]);
}

#[tokio::test]
async fn after_a_goodbye_the_runner_ends_with_its_last_job_and_leaves_the_endings() {
    let mut fixture = Fixture::new();
    let mut daemon = fixture.connect().await;
    let order = fixture.sh(1, "while [ ! -e go ]; do sleep 0.01; done; exit 6");
    daemon.start([order.clone()]);
    daemon.started(order.attempt).await;
    let first = daemon.runner.runner;
    daemon.handle.goodbye().await.expect("the request is sent");
    drop(daemon);
    assert!(exists(first) && fixture.files().live_runner().is_some());
    fs::write(fixture.path("go"), "").expect("written");
    until_gone(first).await;
    assert!(fixture.files().live_runner().is_none() && !fixture.files().socket().exists());

    let mut daemon = fixture.connect().await;
    assert_ne!(daemon.runner.runner, first);
    let [AttemptStatus::Ended(ended)] = &daemon.listed[..] else { panic!("{:?}", daemon.listed) };
    assert_eq!((ended.attempt, &ended.ending), (order.attempt, &Ending::Exited { code: 6 }));
    assert!(fixture.files().endings().exists(), "on disk until it is forgotten");
    daemon.handle.forget(&[order.attempt]).expect("sent");
    assert_eq!(daemon.list().await, []);
    assert!(!fixture.files().endings().exists());
}

#[tokio::test]
async fn a_runner_shutdown_stops_jobs_and_reports_them_as_lost() {
    let mut fixture = Fixture::new();
    let mut daemon = fixture.connect().await;
    daemon.start([fixture.sh(1, "sleep 600")]);
    daemon.started(fixture.attempt(1)).await;
    daemon.shutdown(ShutdownWhen::Now).await;
    daemon.gone().await;
    until_gone(daemon.runner.runner).await;
    assert_eq!(fixture.jobs_left(), [0_u32; 0]);
    let daemon = fixture.connect().await;
    let [AttemptStatus::Ended(ended)] = &daemon.listed[..] else { panic!("{:?}", daemon.listed) };
    assert_eq!(ended.ending, Ending::Lost(LostReason::RunnerDown));
}

#[tokio::test]
async fn a_runner_is_replaced_only_when_idle() {
    let mut fixture = Fixture::new();
    let mut daemon = fixture.connect().await;
    let order = fixture.sh(1, "while [ ! -e go ]; do sleep 0.01; done");
    daemon.start([order.clone()]);
    daemon.started(order.attempt).await;
    daemon.shutdown(ShutdownWhen::Idle).await;
    assert!(exists(daemon.runner.runner));
    fs::write(fixture.path("go"), "").expect("written");
    assert_eq!(daemon.ended(order.attempt).await.ending, Ending::Exited { code: 0 });
    until_gone(daemon.runner.runner).await;
}

#[tokio::test]
async fn orphans_of_a_killed_runner_are_killed_and_a_new_runner_starts() {
    let mut fixture = Fixture::new();
    let mut daemon = fixture.connect().await;
    let script = "(setsid sh -c 'echo $$ >> pids; sleep 600; true' & ) & sh -c 'echo $$ >> pids; sleep 600; true'";
    daemon.start([fixture.sh(1, script)]);
    let started = daemon.started(fixture.attempt(1)).await;
    lines_of(&fixture.path("pids"), 2).await;
    let runner = daemon.runner.clone();
    assert!(signal(runner.runner, Signal::KILL));
    daemon.gone().await;
    assert!(kill_orphans(&[fixture.attempt(9)].into()) && exists(started.process), "another attempt's are spared");
    let attempts = [started.attempt].into();
    assert!(tokio::task::spawn_blocking(move || kill_orphans(&attempts)).await.expect("ran"));
    assert_eq!(fixture.jobs_left(), [0_u32; 0]);
    assert!(matches!(daemon.handle.list(), Err(RunnerError::Gone)));
    assert_eq!(daemon.connected().await, [], "another runner was started");
    daemon.start([fixture.sh(2, "exit 4")]);
    assert_eq!(daemon.ended(fixture.attempt(2)).await.ending, Ending::Exited { code: 4 });
    fixture.runner = fixture.files().live_runner().map(|record| {
        assert_ne!(record.process, runner.runner);
        exec::protocol::Welcome { runner: record.process, ..runner }
    });
}

#[tokio::test]
async fn a_daemon_that_vanishes_is_started_again_and_one_that_says_goodbye_is_not() {
    let mut fixture = Fixture::new();
    let mut launch = fixture.launch();
    let script = format!("echo started >> {}", fixture.path("daemons").display());
    launch.daemon_command = ["/bin/sh", "-c", &script].map(OsString::from).to_vec();
    let daemon = fixture.connect_with(launch.clone()).await;
    let runner = daemon.runner.runner;
    drop(daemon);
    lines_of(&fixture.path("daemons"), 2).await;

    let daemon = fixture.connect_with(launch).await;
    assert_eq!(daemon.runner.runner, runner);
    let before = fs::read_to_string(fixture.path("daemons")).expect("the file exists");
    daemon.handle.goodbye().await.expect("the request is sent");
    drop(daemon);
    until_gone(runner).await;
    assert_eq!(fs::read_to_string(fixture.path("daemons")).expect("the file exists"), before);
}

#[tokio::test]
async fn a_runner_without_daemon_and_job_ends_by_itself() {
    let mut fixture = Fixture::new();
    let daemon = fixture.connect().await;
    let runner = daemon.runner.runner;
    drop(daemon);
    until_gone(runner).await;
}

#[tokio::test]
async fn two_daemons_that_start_at_once_share_one_runner() {
    let mut fixture = Fixture::new();
    let (first, second) = tokio::join!(
        RunnerHandle::connect_or_spawn(fixture.launch()),
        RunnerHandle::connect_or_spawn(fixture.launch())
    );
    assert!(first.is_ok() && second.is_ok());
    let daemon = fixture.connect().await;
    assert_eq!(fixture.files().live_runner().map(|record| record.process), Some(daemon.runner.runner));
}

#[tokio::test]
async fn a_failure_to_start_the_runner_is_reported() {
    let fixture = Fixture::new();
    let mut launch = fixture.launch();
    launch.exe = fixture.path("none");
    assert!(matches!(RunnerHandle::connect_or_spawn(launch).await, Err(RunnerError::Spawn { .. })));
    fs::write(fixture.path("run"), "a file where the directory should be").expect("written");
    let error = RunnerHandle::connect_or_spawn(fixture.launch()).await.map(drop).expect_err("no runner").to_string();
    assert!(error.contains("/run"), "{error}");
}

#[tokio::test]
async fn sigterm_stops_the_jobs_and_ends_the_runner() {
    let mut fixture = Fixture::new();
    let mut daemon = fixture.connect().await;
    daemon.start([fixture.sh(1, "sleep 600")]);
    daemon.started(fixture.attempt(1)).await;
    let runner = daemon.runner.runner;
    let forget = daemon.handle.clone();
    assert!(signal(runner, Signal::TERM));
    assert_eq!(daemon.ended(fixture.attempt(1)).await.ending, Ending::Lost(LostReason::RunnerDown));
    drop((daemon, forget));
    until_gone(runner).await;
    until("no job is left", || fixture.jobs_left().is_empty()).await;
}

/// Connects to the socket in its first argument, once itself and once in a child that exits at once. Sends the file
/// `hello` on both connections, and exits with 10 plus the number of responses.
const INTRUDER: &str = "
import os, socket, sys, time
while not os.path.exists('go'):
    time.sleep(0.01)
own, inherited = socket.socket(socket.AF_UNIX), socket.socket(socket.AF_UNIX)
own.connect(sys.argv[1])
if os.fork() == 0:
    inherited.connect(sys.argv[1])
    os._exit(0)
os.wait()
open('connected', 'w').close()
def responds(connection):
    try:
        connection.sendall(open('hello', 'rb').read())
        return len(connection.recv(1))
    except ConnectionError:
        return 0
sys.exit(10 + responds(own) + responds(inherited))
";

#[tokio::test]
async fn a_job_cannot_connect_to_the_runner_even_through_a_process_that_has_exited() {
    let mut fixture = Fixture::new();
    let mut daemon = fixture.connect().await;
    let mut hello = Vec::new();
    put_frame(&mut hello, HANDSHAKE, &Hello::ours()).expect("fits");
    fs::write(fixture.path("hello"), hello).expect("written");
    let socket = fixture.files().socket().display().to_string();
    daemon.start([fixture.order(1, &["python3", "-c", INTRUDER, &socket])]);
    daemon.started(fixture.attempt(1)).await;
    // A job can also keep the runner busy until its child has exited.
    signal(daemon.runner.runner, Signal::STOP);
    fs::write(fixture.path("go"), "").expect("written");
    until("the job has connected", || fixture.path("connected").exists()).await;
    signal(daemon.runner.runner, Signal::CONT);
    assert_eq!(daemon.ended(fixture.attempt(1)).await.ending, Ending::Exited { code: 10 });
}
