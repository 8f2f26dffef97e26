//! HTTP at real nodes: what the documents show, what is refused, and that it means the same as over the Redis port.

use std::io::{ErrorKind, Read as _};
use std::net::TcpStream;
use std::time::Instant;

use crate::support::{Http, Process, Response, TIMEOUT, in_memory, three_nodes_with};
use serde_json::{Value, json};

fn single_node(more: &[&str]) -> (Process, Http) {
    let node = in_memory(&[&["--http", "127.0.0.1:0"], more].concat());
    let mut client = node.client();
    // A node without a password says so, and takes the next command.
    client.run("AUTH sesame");
    (node, Http(client.info("http_address")))
}

#[test]
#[ignore = "long: needs an optimized server"]
fn kv_route_writes_reads_and_deletes_a_value() {
    let (node, http) = single_node(&[]);
    assert_eq!(http.call("POST", "/kv/user1", &[], br#"{"name": "Jack"}"#).status, 204);
    let read = http.get("/kv/user1");
    assert_eq!((read.status, read.text()), (200, r#"{"name": "Jack"}"#));
    assert_eq!(read.header("content-type"), Some("application/json"));
    assert_eq!(read.header("x-content-type-options"), Some("nosniff"));
    assert_eq!(node.client().run("GET user1"), r#"{"name": "Jack"}"#);
    let tag = read.header("etag").unwrap();
    for known in [tag, &format!("W/{tag}"), &format!("\"other\", {tag}"), "*"] {
        assert_eq!(http.call("GET", "/kv/user1", &[("If-None-Match", known)], b"").status, 304, "{known}");
    }
    assert_eq!(http.call("HEAD", "/kv/user1", &[], b"").status, 200);
    assert_eq!(http.call("DELETE", "/kv/user1", &[], b"").status, 204);
    assert_eq!(http.call("DELETE", "/kv/user1", &[], b"").status, 404);
    assert_eq!(http.get("/kv/user1").status, 404);
    // A name is any bytes, and slashes are part of it.
    http.call("PUT", "/kv/a/b%2Fc%FF", &[], b"\xff\x00");
    let read = http.get("/kv/a%2Fb/c%ff");
    assert_eq!((read.status, &read.body[..]), (200, &b"\xff\x00"[..]));
    assert_eq!(read.header("content-type"), Some("application/octet-stream"));
    assert_eq!(http.get("/kv").json()["keys"], json!([{ "base64": "YS9iL2P/" }]));
    http.call("PUT", "/kv/html", &[], b"<script>alert(1)</script>");
    assert_eq!(http.get("/kv/html").header("content-type"), Some("text/plain; charset=utf-8"));
    http.call("PUT", "/kv/short?ttl_ms=100000", &[], b"x");
    assert!(node.client().run("PTTL short").parse::<u64>().unwrap() > 90_000);
}

/// Owners, those that stand in for owners, and who has it on disk.
fn receipt(answer: &Response) -> [Option<&str>; 3] {
    ["x-dotted-owners", "x-dotted-stand-ins", "x-dotted-on-disk"].map(|name| answer.header(name))
}

#[test]
#[ignore = "long: needs an optimized server"]
fn receipt_headers_are_sent_only_on_request() {
    let (_node, http) = single_node(&["--name", "a"]);
    let written = http.call("PUT", "/kv/cart?receipt=true", &[], b"milk");
    // Without a directory nothing is on disk.
    assert_eq!((written.status, receipt(&written)), (204, [Some("a"), Some(""), Some("")]));
    let read = http.get("/kv/cart?receipt=true");
    assert_eq!((read.text(), receipt(&read)[0]), ("milk", Some("a")));
    let context = read.header("x-dotted-context").expect("there is one");
    let written = http.call("PUT", "/kv/cart?receipt=true", &[("X-Dotted-Context", context)], b"bread");
    assert_eq!((written.header("x-dotted-siblings"), receipt(&written)[0]), (Some("1"), Some("a")));
    assert_eq!(receipt(&http.get("/kv/cart")), [None; 3]);
    let failed = http.call("PUT", "/kv/cart?receipt=true&pw=3", &[], b"eggs");
    assert_eq!(failed.status, 400, "there are no three");
    assert_eq!(http.get("/types/cart?receipt=true").status, 400);
}

#[test]
fn siblings_return_300_and_are_replaced_by_a_write_with_their_context() {
    let (node, http) = single_node(&[]);
    for value in ["milk", "bread"] {
        let written = http.call("PUT", "/kv/cart", &[("X-Dotted-Context", "-")], value.as_bytes());
        assert_eq!(written.status, 204);
    }
    let both = http.get("/kv/cart");
    assert_eq!(both.status, 300);
    let shown = both.json();
    let mut values: Vec<&str> =
        shown["siblings"].as_array().unwrap().iter().map(|it| it["value"].as_str().unwrap()).collect();
    values.sort_unstable();
    assert_eq!(values, ["bread", "milk"]);
    assert_eq!(shown["context"].as_str(), both.header("x-dotted-context"));
    assert_eq!(http.get("/kv?conflicts=true").json()["keys"], json!(["cart"]));
    let context = both.header("x-dotted-context").unwrap();
    let written = http.call("PUT", "/kv/cart", &[("X-Dotted-Context", context)], b"milk, bread");
    assert_eq!((written.status, written.header("x-dotted-siblings")), (204, Some("1")));
    // Whoever knows less than there is does not overwrite, if asked to look.
    let late = http.call("PUT", "/kv/cart", &[("If-Match", both.header("etag").unwrap())], b"late");
    assert_eq!(late.status, 412);
    let current = http.get("/kv/cart");
    assert_eq!(current.text(), "milk, bread");
    let timely = http.call("PUT", "/kv/cart", &[("If-Match", current.header("etag").unwrap())], b"eggs");
    assert_eq!(timely.status, 204);
    assert_eq!(node.client().run("GET cart"), "eggs");
    assert_eq!(http.call("PUT", "/kv/cart", &[("If-None-Match", "*")], b"new").status, 412);
    assert_eq!(http.call("PUT", "/kv/other", &[("If-None-Match", "*")], b"new").status, 204);
    let removed = http.call("DELETE", "/kv/cart", &[("X-Dotted-Context", context)], b"");
    assert_eq!((removed.status, removed.header("x-dotted-siblings")), (204, Some("1")), "it had not seen the eggs");
    let foreign = http.call("PUT", "/kv/elsewhere", &[("X-Dotted-Context", context)], b"x");
    assert_eq!((foreign.status, &foreign.json()["error"]), (400, &json!("BADCONTEXT")));
    assert_eq!(http.call("PUT", "/kv/profile?field=name", &[("X-Dotted-Context", "-")], b"Jack").status, 204);
    assert_eq!(node.client().run("HGET profile name"), "Jack");
    assert_eq!(http.get("/kv/profile?field=name").text(), "Jack");
}

#[test]
#[ignore = "long: needs an optimized server"]
fn types_and_command_routes_read_and_write_as_json() {
    let (node, http) = single_node(&[]);
    let change = |key: &str, body: Value| {
        let answer = http.post(&format!("/types/{key}"), &body);
        assert_eq!(answer.status, 200, "{}", answer.text());
        answer.json()["replies"].clone()
    };
    assert_eq!(change("visits", json!({ "increment": 5 })), json!([5]));
    assert_eq!(change("tags", json!({ "add": ["x", "y", 3], "remove": ["y"] })), json!([3, 1]));
    let said =
        change("profile", json!({ "set": { "name": "Jack" }, "increment_fields": { "age": 3 }, "ttl_ms": 99_000 }));
    assert_eq!(said, json!([1, 3, 1]));
    change("board", json!({ "scores": { "a": 1.5, "b": 9 }, "increment_scores": { "a": 1 } }));
    change("jobs", json!({ "push": ["one", "two"], "push_front": ["zero"] }));
    let value = |key: &str| http.get(&format!("/types/{key}")).json()["value"].clone();
    assert_eq!(value("visits"), json!("5"));
    assert_eq!(value("profile"), json!({ "name": "Jack", "age": "3" }));
    assert_eq!(value("board"), json!([["a", 2.5], ["b", 9.0]]));
    assert_eq!(value("jobs"), json!(["zero", "one", "two"]));
    let tags = http.get("/types/tags").json();
    assert_eq!((&tags["type"], &tags["ttl_ms"]), (&json!("set"), &Value::Null));
    assert!(http.get("/types/profile").json()["ttl_ms"].as_i64().unwrap() > 90_000);
    let refused = http.post("/types/jobs", &json!({ "increment": 1 }));
    assert_eq!((refused.status, &refused.json()["replies"][0]["error"]), (409, &json!("WRONGTYPE")));
    // What could be done was, and a client was told of the failure only.
    let partly = http.post("/types/visits", &json!({ "increment": 1, "push": ["x"] })).json();
    assert_eq!((&partly["error"], &partly["replies"][0]), (&json!("PARTLY"), &json!(6)));
    // A quorum that cannot be was noticed, and the transaction carried out all the same.
    assert_eq!(http.post("/types/never?w=10", &json!({ "increment": 1 })).status, 400);
    assert_eq!(node.client().run("EXISTS never"), "0");
    assert_eq!(http.post("/types/never", &json!({ "increments": 1 })).status, 422);
    assert_eq!(http.post("/types/never", &json!({})).status, 400);
    assert_eq!(http.get("/types/never").status, 404);
    assert_eq!(http.post("/command", &json!(["LRANGE", "jobs", 0, -1])).json()["reply"], json!(["zero", "one", "two"]));
    assert_eq!(http.post("/command", &json!(["SUBSCRIBE", "ch"])).status, 400);
    for how in ["ON", "OFF"] {
        let refused = http.post("/command", &json!(["CLIENT", "TRACKING", how]));
        assert_eq!(refused.status, 400);
        assert!(refused.text().contains("needs a connection of its own"), "{}", refused.text());
    }
    assert_eq!(node.client().info("tracking_clients"), "0");
    assert_eq!(node.client().run("PUBSUB NUMSUB ch"), "ch\n0");
    // What has more digits than a number of JSON is not written as another one.
    let long = br#"["SET", "big", 123456789012345678901234567890]"#;
    assert_eq!(http.call("POST", "/command", &[("Content-Type", "application/json")], long).status, 400);
    assert_eq!(http.post("/types/visits", &json!({ "increment": u64::MAX })).status, 409);
    assert!(node.client().run("PUBLISH __dot__:merges forged").starts_with("ERR this channel is reserved"));
}

#[test]
#[ignore = "long: needs an optimized server"]
fn malformed_oversized_and_cross_origin_requests_are_refused() {
    let (_node, http) = single_node(&[]);
    assert_eq!(http.get("/nothing").status, 404);
    assert_eq!(http.call("PATCH", "/kv/k", &[], b"").status, 405);
    assert!(http.get("/kv/k?rr=1").json()["message"].as_str().unwrap().contains("unknown field `rr`"));
    let foreign = http.call("POST", "/command", &[("Origin", "http://evil.example")], b"[\"FLUSHALL\"]");
    assert_eq!((foreign.status, &foreign.json()["error"]), (403, &json!("DENIED")));
    // A name of theirs may point to this machine: page and node are one site then, as far as a browser knows.
    let rebound =
        b"GET /kv HTTP/1.1\r\nHost: evil.example:8001\r\nOrigin: http://evil.example:8001\r\nConnection: close\r\n\r\n";
    assert_eq!(http.send(rebound).status, 403);
    assert_eq!(http.call("GET", "/kv", &[("Sec-Fetch-Site", "cross-site")], b"").status, 403);
    let linked = [("Sec-Fetch-Site", "cross-site"), ("Sec-Fetch-Mode", "navigate")];
    assert_eq!(http.call("GET", "/", &linked, b"").status, 200);
    let mut many = vec!["SADD", "k"];
    many.resize(70_000, "m");
    assert_eq!(http.post("/command", &json!(many)).status, 413);
    let own = format!("http://{}", http.0);
    assert_eq!(http.call("GET", "/kv", &[("Origin", &own)], b"").status, 200);
    assert_eq!(http.call("POST", "/command", &[("Content-Type", "text/plain")], b"[\"PING\"]").status, 415);
    assert_eq!(http.post("/command", &json!([])).status, 400);
    let huge = format!(
        "PUT /kv/k HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\nContent-Length: {}\r\n\r\n",
        1_u64 << 40
    );
    assert_eq!(http.send(huge.as_bytes()).status, 413);
    assert_eq!(http.send(b"nonsense\r\n\r\n").status, 400);
    assert_eq!(http.call("PUT", "/kv/k", &[("If-Match", "no quotes")], b"").status, 400);
    assert_eq!(http.get("/health").text(), "ok\n");
}

#[test]
fn requirepass_demands_basic_auth_except_for_health() {
    let (_node, http) = single_node(&["--requirepass", "sesame"]);
    let refused = http.get("/kv");
    assert_eq!((refused.status, refused.header("www-authenticate")), (401, Some("Basic realm=\"dotted\"")));
    assert_eq!(http.get("/").status, 401);
    assert_eq!(http.get("/health").status, 200);
    let with = |secret: &str| http.call("GET", "/kv", &[("Authorization", secret)], b"").status;
    assert_eq!(with("Basic ZGVmYXVsdDpzZXNhbWU="), 200);
    for wrong in ["Basic ZGVmYXVsdDp3cm9uZw==", "Basic b3RoZXI6c2VzYW1l", "Basic ?", "Bearer sesame", "Basic"] {
        assert_eq!(with(wrong), 401, "{wrong}");
    }
}

#[test]
#[ignore = "long: needs an optimized server"]
fn ready_metrics_status_and_static_pages_are_served() {
    let (_node, http) = single_node(&[]);
    http.call("PUT", "/kv/k", &[], b"v");
    assert_eq!(http.get("/ready").json()["ready"], json!(true));
    let metrics = http.get("/metrics");
    for line in
        ["dotted_keys 1\n", "dotted_members_alive 1\n", "dotted_partitions{state=\"serving\"} 1024\n", "# EOF\n"]
    {
        assert!(metrics.text().contains(line), "{line} is not in {}", metrics.text());
    }
    let status = http.get("/status").json();
    assert_eq!((&status["keys"], status["owners"].as_array().unwrap().len()), (&json!(1), 1024));
    assert_eq!(status["members"].as_array().unwrap().len(), 1);
    for path in ["/", "/page.js", "/page.css", "/openapi.json"] {
        assert_eq!(http.get(path).status, 200, "{path}");
    }
    assert!(http.get("/").header("content-security-policy").unwrap().starts_with("default-src 'none'"));
}

/// As many connections as there were to be had, each with half a head, kept the health check waiting for ten seconds.
#[test]
#[ignore = "long: needs an optimized server"]
fn health_check_is_not_delayed_by_stalled_connections() {
    const REQUESTS: usize = 256;
    let (_node, http) = single_node(&[]);
    let unfinished: Vec<TcpStream> = (0..REQUESTS + 1).map(|_| http.begin(b"GET /kv/user")).collect();
    assert_eq!(http.get("/health").status, 200);
    unfinished[0].set_nonblocking(true).expect("it can be set");
    let is_open = unfinished[0].peek(&mut [0]).is_err_and(|why| why.kind() == ErrorKind::WouldBlock);
    assert!(is_open, "it was answered before their time was over");
}

#[test]
#[ignore = "long: needs an optimized server"]
fn merge_streams_have_their_own_limit_and_do_not_block_other_requests() {
    const STREAMS: usize = 256;
    let (_node, http) = single_node(&[]);
    let follow = || {
        let mut stream = http.follow_merges();
        let mut status = [0; 12];
        stream.read_exact(&mut status).expect("it is answered");
        (&status == b"HTTP/1.1 200").then_some(stream)
    };
    let mut followers: Vec<TcpStream> = std::iter::from_fn(follow).take(STREAMS + 1).collect();
    assert_eq!(followers.len(), STREAMS, "one more is refused");
    assert_eq!(["/health", "/ready", "/kv/user"].map(|path| http.get(path).status), [200, 200, 404]);
    drop(followers.pop());
    let deadline = Instant::now() + TIMEOUT;
    while follow().is_none() {
        assert!(Instant::now() < deadline, "the place of one that has gone is never free");
    }
}

/// Three nodes: one is cut off, both sides are written, and whoever follows the merges sees them.
#[test]
#[ignore = "long: needs an optimized server"]
fn netsplit_readiness_depends_on_quorum_settings_and_merges_are_streamed() {
    let data = tempfile::tempdir().unwrap();
    let [a, b, c] = three_nodes_with(data.path(), &["--http", "127.0.0.1:0"]);
    let (mut at_a, mut at_b) = (a.client(), b.client());
    let mut merges = Http::of(&b).follow_merges();
    let mut followed = String::new();
    let mut read_until = |wanted: &str| {
        while !followed.contains(wanted) {
            let mut chunk = [0; 4096];
            let read = merges.read(&mut chunk).unwrap();
            assert!(read > 0, "it ended after {followed}");
            followed.push_str(&String::from_utf8_lossy(&chunk[..read]));
        }
    };
    read_until("text/event-stream");
    assert_eq!(at_a.run("DOT.FAULT CUT a"), "OK");
    at_a.until("INFO Dotted", |info| info.contains("alive:a\r\n"));
    let ready = Http::of(&a).get("/ready");
    assert_eq!((ready.status, &ready.json()["partitions_without_majority"]), (200, &json!(1024)));
    for (settings, status) in [
        ("conditional-quorum 1", 503),
        ("conditional-quorum 0 strict-quorum 1", 503),
        ("read-quorum 1 write-quorum 1", 200),
        ("strict-quorum 0 read-quorum 0 write-quorum 0", 200),
    ] {
        assert_eq!(at_a.run(&format!("CONFIG SET {settings}")), "OK");
        assert_eq!(Http::of(&a).get("/ready").status, status, "{settings}");
    }
    assert_eq!(at_a.run("SET cart milk"), "OK");
    assert_eq!(at_b.run("SET cart bread"), "OK");
    assert_eq!(at_b.run("DOT.FAULT HEAL"), "OK");
    read_until(r#""key":"cart""#);
    at_b.until("DOT.GET cart", |said| said.contains("milk") && said.contains("bread"));
    assert_eq!(Http::of(&c).get("/kv/cart").status, 300);
}

/// A node answered by HTTP as soon as it ran, by its own copy alone, where clients of Redis waited until it had met the
/// others: one that had been down told what had been replaced since.
#[test]
#[ignore = "long: needs an optimized server"]
fn restarted_node_serves_http_reads_only_after_contacting_its_peers() {
    let (data, http) = (tempfile::tempdir().unwrap(), format!("127.0.0.1:{}", crate::support::three_free_ports()));
    let a = Process::serve(&data.path().join("a"), &[]);
    let start = |join: &str| {
        Process::serve(&data.path().join("b"), &["--http", &http, "--durability", "always", "--join", join])
    };
    let mut b = start(&a.peer_address());
    b.client().until("INFO", |info| info.contains("\r\npartitions_serving:1024\r\n"));
    a.client().until("DOT.WITH W 2 PW 2 SET key old", |reply| reply == "OK");
    b.kill();
    a.client().until("SET key new", |reply| reply == "OK");
    let _b = start(&a.peer_address());
    let read = Http(http).call("GET", "/kv/key?r=1", &[], b"");
    assert_eq!((read.status, read.text()), (200, "new"));
}

/// Who watches over processes took a node for dead that waited for its cluster, and ended it.
#[test]
#[ignore = "long: restarts nodes or waits for timeouts"]
fn node_waiting_to_join_is_healthy_but_not_ready() {
    let [free, http] = [(); 2].map(|()| format!("127.0.0.1:{}", crate::support::three_free_ports()));
    let flags = ["--in-memory", "--http", &http, "--join", &free];
    std::thread::scope(|threads| {
        let waits = threads.spawn(|| Process::try_serve(std::path::Path::new("."), &flags).err());
        while TcpStream::connect(&http).is_err() {
            assert!(!waits.is_finished());
            std::thread::sleep(std::time::Duration::from_millis(20));
        }
        let http = Http(http.clone());
        assert_eq!((http.get("/health").status, http.get("/ready").status), (200, 503));
        assert!(!waits.is_finished(), "it still waits");
        assert!(waits.join().unwrap().expect("nobody is there").contains("--join"));
    });
}

#[test]
#[ignore = "long: needs an optimized server"]
fn cache_control_forbids_reuse_without_revalidation() {
    let (node, http) = single_node(&[]);
    node.client().run("DOT.SET cart - milk");
    node.client().run("DOT.SET cart - bread");
    let cart = http.get("/kv/cart");
    assert_eq!((cart.status, cart.header("cache-control")), (300, Some("private, no-cache")));
    for path in ["/kv/none", "/kv", "/types/cart", "/status", "/health", "/page.js", "/nowhere"] {
        assert_eq!(http.get(path).header("cache-control"), Some("no-store"), "{path}");
    }
    let foreign = http.call("GET", "/kv/cart", &[("Origin", "http://elsewhere")], b"");
    assert_eq!((foreign.status, foreign.header("cache-control")), (403, Some("no-store")));
}

#[test]
#[ignore = "long: needs an optimized server"]
fn if_match_is_honoured_on_reads_and_writes() {
    let (node, http) = single_node(&[]);
    for path in ["/kv/k", "/kv/h?field=f"] {
        let status = |method, tag: &str| http.call(method, path, &[("If-Match", tag)], b"new").status;
        let tag = || http.get(path).header("etag").expect("a tag").to_owned();
        assert_eq!([status("PUT", "*"), status("GET", "*"), http.get(path).status], [412, 412, 404], "{path}");
        http.call("PUT", path, &[], b"old");
        let old = tag();
        assert_eq!([status("GET", &old), status("GET", &format!("W/{old}")), status("PUT", "*")], [200, 412, 204]);
        assert_eq!([status("GET", &old), status("PUT", &old), status("DELETE", &old)], [412, 412, 400]);
        assert_eq!(http.get(path).text(), "new");
        let current = tag();
        node.client().run("FLUSHALL");
        assert_eq!([status("PUT", &current), http.get(path).status], [412, 404], "it must not undo a removal");
    }
}

#[test]
#[ignore = "long: needs an optimized server"]
fn a_header_that_a_route_does_not_honour_is_refused() {
    let (node, http) = single_node(&[]);
    let date = "Sat, 01 Jan 2000 00:00:00 GMT";
    let everywhere = [
        ("Content-Range", "bytes 0-1/9", 400),
        ("Content-Encoding", "gzip", 415),
        ("Content-MD5", "AAAA", 400),
        ("If-Unmodified-Since", date, 400),
        ("If-Modified-Since", date, 400),
        ("Range", "bytes=0-1", 400),
    ];
    let tags = [("If-Match", "*", 400), ("If-None-Match", "*", 400), ("X-Dotted-Context", "-", 400)];
    for (path, more) in [("/kv/k", &[][..]), ("/types/k", &tags), ("/command", &tags)] {
        for (name, value, status) in everywhere.iter().chain(more) {
            let headers = [("Content-Type", "application/json"), (name, value)];
            let answer = http.call("POST", path, &headers, br#"["SET", "k", "v"]"#);
            assert_eq!(answer.status, *status, "{path}, {name}");
            assert!(answer.text().contains(&name.to_ascii_lowercase()), "{}", answer.text());
        }
    }
    let twice = [("X-Dotted-Context", "-"), ("X-Dotted-Context", "-")];
    assert_eq!(http.call("PUT", "/kv/k", &twice, b"v").status, 400);
    assert_eq!(http.call("GET", "/status", &[("If-Match", "\"x\"")], b"").status, 400);
    assert_eq!(node.client().run("DBSIZE"), "0");
}

#[test]
#[ignore = "long: needs an optimized server"]
fn node_name_is_escaped_in_metric_labels() {
    let (node, http) = single_node(&["--name", "a"]);
    let _other = in_memory(&["--name", "b\"} 1 \\", "--join", &node.peer_address()]);
    node.client().until("PING", |_| http.get("/metrics").text().contains(r#"peer="b\"} 1 \\""#));
}
