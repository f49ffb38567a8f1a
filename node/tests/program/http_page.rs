//! Tests of the API behind the web page: login, the page for the lab, search, curves, progress, webhooks and tunnels.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::process::Command;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use lab::{DEADLINE, HttpResponse, Node, request, write};

/// Sends a request as a browser does.
fn browse(node: &Node, head: &str, headers: &str, body: &Value) -> HttpResponse {
    let addr = node.api()["addr"].as_str().unwrap().to_owned();
    request(
        TcpStream::connect(&addr).unwrap(),
        head,
        &format!("Host: {addr}\r\n{headers}"),
        body.to_string().as_bytes(),
    )
}

/// Repeats a request until the response has `value` at `path`.
#[track_caller]
fn until(node: &Node, head: &str, body: &Value, path: &str, value: Value) -> Value {
    until_true(node, head, body, |response| response.pointer(path) == Some(&value))
}

#[track_caller]
fn until_true(node: &Node, head: &str, body: &Value, is_done: impl Fn(&Value) -> bool) -> Value {
    let deadline = Instant::now() + DEADLINE;
    loop {
        let response = node.http(head, body.to_string().as_bytes()).json();
        if is_done(&response) {
            return response;
        }
        assert!(Instant::now() < deadline, "{head} {body}: {response}");
    }
}

fn pair() -> (Node, Node) {
    let (alpha, beta) = (Node::new(), Node::new());
    alpha.start(&["--name", "alpha", "--cpus", "1"]);
    beta.start(&["--name", "beta", "--join", alpha.ok(&["invite"]).trim()]);
    (alpha, beta)
}

#[test]
fn a_link_works_once_and_the_cookie_alone_only_reads() {
    let node = Node::started("alpha");
    let code = json!({ "code": node.ok(&["page", "--print"]).trim().split_once("/#code=").unwrap().1 });
    let login = browse(&node, "POST /page/login", "", &code);
    assert!(login.head.contains("httponly; samesite=strict"), "{}", login.head);
    assert_eq!(browse(&node, "POST /page/login", "", &code).status, 401);
    let cookie = login.head.split_once("set-cookie: ").unwrap().1.split(';').next().unwrap();
    let cookie = format!("Cookie: other=1; {cookie}\r\n");
    let with_key = format!("{cookie}fnode-session-key: {}\r\n", login.json()["key"].as_str().unwrap());

    node.ok(&["shutdown"]);
    node.start(&[]);
    let status = |head, headers: &str| browse(&node, head, headers, &json!({})).status;
    assert_eq!(
        [status("GET /jobs", ""), status("GET /jobs", &cookie), status("POST /search", &cookie)],
        [401, 200, 200]
    );
    assert_eq!(
        [status("POST /jobs", &cookie), status("GET /webhooks", &cookie), status("POST /pause", &cookie)],
        [403; 3]
    );
    assert_eq!([status("POST /pause", &with_key), status("POST /page/links", &with_key)], [200, 403]);
    assert_eq!(status("GET /jobs", &format!("{cookie}Sec-Fetch-Site: same-site\r\n")), 401);
    node.ok(&["page", "--end-all"]);
    assert_eq!(status("GET /jobs", &with_key), 401);
}

/// Prints the status of a request. Arguments: URL, method, token, certificate.
const HTTPS_CLIENT: &str = "
import http.client, ssl, sys
url, method, token, certificate = sys.argv[1:]
_, _, host, path = url.split('/', 3)
context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
context.load_verify_locations(certificate)
connection = http.client.HTTPSConnection(host, context=context)
connection.request(method, '/' + path, '{\"project\": \"p\", \"command\": [\"true\"]}', {'Authorization': 'Bearer ' + token})
print(connection.getresponse().status, end='')
";

#[test]
fn invited_people_use_the_page_for_the_lab_with_their_own_rights() {
    let node = Node::started("alpha");
    node.refused(&["page", "--invite", "ada"], 1, "the web UI of this node is not open to the lab");
    node.ok(&["shutdown"]);
    write(&node.home().join("config.toml"), "page = \"127.0.0.1:0\"\n");
    node.start(&[]);
    let ada = node.json(&["page", "--invite", "ada", "--token"]);
    let bob = node.json(&["page", "--invite", "bob", "--may", "submit", "--token"]);
    let status = |person: &Value, method, path| {
        let url = format!("{}/api/fnode/v1{path}", ada["url"].as_str().unwrap());
        let args = ["-c", HTTPS_CLIENT, &url, method, person["token"].as_str().unwrap()];
        let output = Command::new("python3").args(args).arg(node.home().join("page.crt")).output().unwrap();
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
    };
    assert_eq!([status(&ada, "GET", "/jobs"), status(&ada, "POST", "/jobs")], ["200", "403"]);
    assert_eq!([status(&bob, "POST", "/jobs"), status(&bob, "POST", "/pause")], ["200", "403"]);
    assert_eq!(node.json(&["jobs"])["jobs"][0]["user"], "bob");
    assert_eq!(status(&node.api(), "GET", "/jobs"), "401", "the token of the owner is for loopback only");
}

#[test]
fn the_search_follows_changes_on_other_nodes() {
    let (alpha, beta) = pair();
    let query = json!({ "filter": "metric:score >= 2", "sort": ["-metric:score"] });
    until(&beta, "POST /search", &query, "/counts/total", json!(0));
    let script = r#"echo "[\"m\",\"score\",$FNODE_ARRAY_INDEX,null,1]" >> $FNODE_TRACK"#;
    let id = alpha.submit(&["--array", "1-3"], &["sh", "-c", script]);
    alpha.completed(&id);
    let found = until(&beta, "POST /search", &query, "/counts/completed", json!(2));
    assert_eq!(found["rows"][0]["id"], format!("{id}/3"));
    let listed = alpha.json(&["jobs", "--where", "metric:score < 2 or metric:score > 2"]);
    assert_eq!((&listed["jobs"][1]["id"], &listed["jobs"][2]), (&json!(format!("{id}/3")), &Value::Null));
    alpha.refused(&["jobs", "--where", "score < 2"], 2, "\"score\" is not a column");
    alpha.ok(&["job", "archive", &id]);
    until(&beta, "POST /search", &query, "/counts/total", json!(0));

    assert_eq!(alpha.http("POST /views/best", br#"{"route": "/jobs?x"}"#).status, 200);
    until(&beta, "GET /views", &Value::Null, "/views/best/route", json!("/jobs?x"));
}

const TRAINING: &str = "
import foundations, http.server, os, socketserver
for step in range(100):
    print('epoch', step)
    foundations.log_metric('loss', 100 - step, step=step)
    foundations.progress(step + 1, 1e9)

class Echo(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.wfile.write('HTTP/1.0 200 OK\\r\\n\\r\\n{} {}'.format(self.path, self.headers['Cookie']).encode())

os.chdir(os.environ['TMPDIR'])
socketserver.UnixStreamServer('http.sock', Echo).serve_forever()
";

#[test]
fn another_node_shows_the_curves_the_log_the_progress_and_the_server_of_a_running_job() {
    let (alpha, beta) = pair();
    let id = alpha.submit(&["--node", "alpha"], &["python3", "-c", TRAINING]);
    let link = until_true(&beta, &format!("POST /jobs/{id}/tool"), &Value::Null, |link| link["host"].is_string());
    let tool = |host: &str| {
        let stream = TcpStream::connect(beta.api()["addr"].as_str().unwrap()).unwrap();
        request(stream, "GET /api/x?y", &format!("Host: {host}:1\r\nCookie: secret\r\n"), b"")
    };
    assert_eq!(String::from_utf8_lossy(&tool(link["host"].as_str().unwrap()).body), "/api/x?y None");
    assert_eq!(tool("guess.localhost").status, 403);

    let range = json!({ "jobs": [id], "keys": ["loss", "other"], "from": 9.5, "to": 11 });
    until(&beta, "POST /curves", &range, "/curves/0/steps", json!([9, 10, 11, 12]));
    let means = json!({ "jobs": [id], "keys": ["loss"], "from": 9.5, "to": 11, "points": 2, "means": true });
    until(&beta, "POST /curves", &means, "/curves/0/means/steps", json!([10, 12]));
    let only = json!({ "jobs": [id], "keys": ["loss"], "from": 9.5, "to": 11, "points": 2, "only_means": true });
    let curve = &until(&beta, "POST /curves", &only, "/curves/0/means/steps", json!([10, 12]))["curves"][0];
    assert_eq!(curve["steps"], json!([]));
    let search = format!("GET /jobs/{id}/log/search?text=EPOCH%202");
    until(&beta, &search, &Value::Null, "/matches/0", json!({ "offset": 16, "text": "epoch 2" }));

    alpha.submit(&["--node", "alpha"], &["true"]);
    let overview = until_true(&beta, "GET /overview", &Value::Null, |all| all["waiting"][0]["starts_in_ms"].is_u64());
    assert_eq!(overview["waiting"][0]["starts_in_ms"], overview["running"][0]["progress"]["left_ms"]);
    assert!(beta.ok(&["job", "show", &id]).contains("0 %, about "));
}

#[test]
fn a_webhook_gets_each_chosen_event_once_and_again_after_an_error() {
    let (alpha, beta) = pair();
    let receiver = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}/hook", receiver.local_addr().unwrap());
    alpha.refused(&["webhook", "add", "chat", "example.org"], 2, "the URL is not valid");
    alpha.ok(&["webhook", "add", "chat", &url, "--format", "slack", "--on", "failed"]);
    beta.until(&["webhook", "list"], "/webhooks/chat/url", &json!(url));
    let receive = |status: u16| {
        let mut stream = BufReader::new(receiver.accept().unwrap().0);
        let head: Vec<String> =
            stream.by_ref().lines().map(Result::unwrap).take_while(|line| !line.is_empty()).collect();
        let mut body =
            vec![0; head.iter().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok()).unwrap()];
        stream.read_exact(&mut body).unwrap();
        write!(stream.get_mut(), "HTTP/1.1 {status} X\r\ncontent-length: 0\r\n\r\n").unwrap();
        serde_json::from_slice::<Value>(&body).unwrap()["text"].as_str().unwrap().to_owned()
    };
    beta.completed(&beta.submit(&[], &["true"]));
    beta.submit(&["--name", "<!all>"], &["false"]);
    let text = receive(503);
    assert!(text.starts_with("Job \"&lt;!all&gt;\" of tester in project test has failed"), "{text}");
    assert_eq!(receive(200), text);
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("good.yaml");
    let steps = "steps: {a: {command: 'true'}, b: {command: 'true', needs: a, when: one_failed, array: 1-2}}";
    std::fs::write(&file, steps).unwrap();
    // A skipped step sends nothing, so the next message is about the array.
    beta.ok(&["pipeline", "run", file.to_str().unwrap(), "--project", "test", "--wait"]);
    beta.submit(&["--array", "1-3"], &["false"]);
    assert!(receive(200).contains("has ended: 0 completed, 3 failed"));
    assert!(beta.ok(&["node", "remove", "alpha", "--yes"]).contains("fnode webhook list"));
}

/// Sends a request on loopback and leaves the connection open. Returns it with the status of the response.
fn open_stream(node: &Node, path: &str, headers: &str) -> (TcpStream, String) {
    let mut stream = TcpStream::connect(node.api()["addr"].as_str().unwrap()).unwrap();
    // Streams of events send a comment every 15 seconds, so a longer timeout would never expire.
    stream.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
    write!(stream, "GET {path} HTTP/1.1\r\n{headers}\r\n").unwrap();
    let mut start = [0; 12];
    stream.read_exact(&mut start).unwrap();
    (stream, String::from_utf8_lossy(&start[9..]).into_owned())
}

#[test]
fn open_streams_end_with_their_session() {
    let node = Node::started("alpha");
    let token = node.json(&["page", "--token"])["token"].as_str().unwrap().to_owned();
    let headers = format!("Host: localhost\r\nAuthorization: Bearer {token}\r\nConnection: close\r\n");
    let (stream, status) = open_stream(&node, "/api/fnode/v1/events", &headers);
    assert_eq!(status, "200");
    node.ok(&["page", "--end", "somebody-else"]);
    node.submit(&[], &["true"]);
    let mut lines = BufReader::new(stream).lines().map(|line| line.expect("the stream goes on or ends"));
    assert!(lines.any(|line| line.starts_with("data:")));
    node.ok(&["page", "--end", "tester"]);
    lines.for_each(drop);
}

/// A tool that accepts every request as a WebSocket.
const WEBSOCKETS: &str = "
import os, socket
os.chdir(os.environ['TMPDIR'])
server, connections = socket.socket(socket.AF_UNIX), []
server.bind('http.sock')
server.listen()
while True:
    connections.append(server.accept()[0])
    if connections[-1].recv(4096):
        connections[-1].sendall(b'HTTP/1.1 101 X\\r\\nConnection: upgrade\\r\\nUpgrade: websocket\\r\\n\\r\\n')
";

#[test]
fn websockets_to_tools_are_limited_and_end_with_the_sessions() {
    let node = Node::started("alpha");
    let id = node.submit(&[], &["python3", "-c", WEBSOCKETS]);
    let link = until_true(&node, &format!("POST /jobs/{id}/tool"), &Value::Null, |link| link["host"].is_string());
    let headers = format!("Host: {}\r\nConnection: upgrade\r\nUpgrade: websocket\r\n", link["host"].as_str().unwrap());
    let mut open: Vec<_> = (0..128).map(|_| open_stream(&node, "/", &headers)).collect();
    assert!(open.iter().all(|(_, status)| status == "101"));
    assert_eq!(open_stream(&node, "/", &headers).1, "409");
    node.ok(&["page", "--end-all"]);
    open[0].0.read_to_end(&mut Vec::new()).expect("the node closes the connection");
}
