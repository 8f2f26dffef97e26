//! `dotted`'s own tools, and HTTP, by TLS.

use std::io::Write as _;

use crate::support::{Http, Process, Response, dotted, error_of, stdout_of};
use crate::test_ca::Authority;

/// A node that takes clients by TLS, with certificates of an authority.
fn serve(data: &std::path::Path, authority: &Authority, more: &[&str]) -> Process {
    let [cert, key] = ["server.pem", "server.key"].map(|file| authority.path(file));
    let flags = ["--tls-listen", "127.0.0.1:0", "--tls-cert", &cert, "--tls-key", &key];
    Process::serve(data, &[&flags[..], more].concat())
}

#[test]
#[ignore = "long: needs an optimized server"]
fn every_tool_speaks_tls() {
    let data = tempfile::tempdir().expect("a directory");
    let [ours, others] = ["ours", "others"].map(|name| {
        let authority = Authority::new(&data.path().join(name));
        authority.certify("server", "localhost");
        authority.certify("operator", "operator");
        authority
    });
    let [ca, cert, key, other_ca] =
        [ours.path("ca.pem"), ours.path("operator.pem"), ours.path("operator.key"), others.path("ca.pem")];
    let node = serve(&data.path().join("a"), &ours, &["--tls-ca", &ca, "--requirepass", "sesame"]);
    let source = serve(&data.path().join("b"), &others, &[]);
    source.client().run("SET k v");
    let mut client = node.client();
    client.run("AUTH sesame");
    assert_eq!(client.run("ACL SETUSER operator on >tools ~* &* +@all"), "OK");

    let tls_port = |client: &mut crate::support::Client| {
        client.info("tls_address").rsplit_once(':').map(|(_, port)| port.to_owned()).expect("a port")
    };
    let (port, source_port) = (tls_port(&mut client), tls_port(&mut source.client()));
    let address = format!("rediss://localhost:{port}");
    let to: Vec<&str> = vec!["--node", &address, "--user", "operator", "--password", "tools", "--tls-ca", &ca];
    let whole = [&to[..], &["--tls-cert", &cert, "--tls-key", &key]].concat();
    let run = |task: &[&str], to: &[&str]| dotted(&[task, to].concat());
    assert!(stdout_of(&run(&["status"], &whole)).contains("the cluster has 0 keys"));
    assert!(stdout_of(&run(&["layout", "show"], &whole)).contains("placement automatic"));
    assert!(stdout_of(&run(&["doctor"], &whole)).contains("accepts local clients only"));
    assert!(stdout_of(&run(&["bench", "--requests", "100", "--clients", "3"], &whole)).contains("set"));
    let from = format!("rediss://127.0.0.1:{source_port}");
    let import = ["import", &from, "--from-tls-ca", &other_ca, "--from-tls-name", "localhost"];
    assert_eq!(stdout_of(&run(&import, &whole)), "1 keys imported\n");
    assert_eq!(client.run("GET k"), "v");
    let backup = data.path().join("backup");
    let backup = backup.to_str().expect("a path");
    assert_eq!(stdout_of(&run(&["backup", backup], &whole)), "1 keys saved\n");
    assert_eq!(
        stdout_of(&run(&["restore", "--replace", backup], &whole)),
        "1 keys restored; 1 existing keys were overwritten\n"
    );

    // Without a certificate of one's own, by another authority, under another name, without any.
    assert!(error_of(&run(&["status"], &to)).contains(&format!("localhost:{port}")));
    let strange = whole.iter().map(|flag| if *flag == ca { other_ca.as_str() } else { *flag }).collect::<Vec<_>>();
    let why = error_of(&run(&["status"], &strange));
    assert!(why.contains("invalid peer certificate"), "{why}");
    let why = error_of(&run(&["status", "--tls-name", "elsewhere"], &whole));
    assert!(why.contains("not valid for name"), "{why}");
    let why = error_of(&dotted(&["status", "--node", &address]));
    assert!(why.contains("give the server's CA certificate with --tls-ca FILE"), "{why}");
    // Flags of TLS are for TLS: without it a password would go over the wire as it is.
    let plain = ["--node", &node.address, "--password", "sesame"];
    let why = error_of(&run(&["status", "--tls-ca", &ca], &plain));
    assert!(why.contains("write rediss://HOST:PORT"), "{why}");
    let why = error_of(&run(&["import", &source.address, "--from-tls-ca", &other_ca], &plain));
    assert!(why.contains("write rediss://HOST:PORT"), "{why}");
    assert_eq!(
        stdout_of(&run(&["import", "--replace", &source.address], &whole)),
        "1 keys imported; 1 existing keys were overwritten\n"
    );
    let missing = data.path().join("nothing.pem");
    let why = error_of(&dotted(&["status", "--node", &address, "--tls-ca", missing.to_str().expect("a path")]));
    assert!(why.contains("cannot be used for TLS"), "{why}");
}

fn get(address: &str, trusted: &Authority, path: &str) -> std::io::Result<Response> {
    let mut stream = trusted.connect(address, None)?;
    write!(stream, "GET {path} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n")?;
    Response::read(stream)
}

#[test]
#[ignore = "long: needs an optimized server"]
fn https_works_alone_or_alongside_plain_http() {
    let data = tempfile::tempdir().expect("a directory");
    let [ours, others] = ["ours", "others"].map(|name| {
        let authority = Authority::new(&data.path().join(name));
        authority.certify("server", "localhost");
        authority
    });
    let https = ["--https", "127.0.0.1:0"];
    let alone = serve(&data.path().join("alone"), &ours, &https);
    let both = serve(&data.path().join("both"), &ours, &[&https[..], &["--http", "127.0.0.1:0"]].concat());
    assert_eq!(alone.client().info("http_address"), "");
    for node in [&alone, &both] {
        node.client().run("SET k value");
        let address = node.client().info("https_address");
        let answer = get(&address, &ours, "/kv/k").expect("it answers");
        assert_eq!((answer.head.lines().next(), answer.text()), (Some("HTTP/1.1 200 OK"), "value"));
        assert!(get(&address, &others, "/kv/k").is_err(), "nobody vouches for it");
        // Who speaks no TLS there is let go, and others are served.
        let mut plain = crate::support::Client::connect(&address);
        plain.send(b"GET /kv/k HTTP/1.1\r\nhost: localhost\r\n\r\n");
        while !plain.is_closed() {}
        assert_eq!(get(&address, &ours, "/health").expect("it answers").text(), "ok\n");
    }
    assert_eq!(Http::of(&both).get("/health").text(), "ok\n");
    let Err(why) = Process::try_serve(&data.path().join("none"), &https) else { panic!("it has no certificate") };
    assert!(why.contains("--tls-cert"), "{why}");
}

#[test]
#[ignore = "long: restarts nodes or waits for timeouts"]
fn replaced_certificate_is_served_without_a_restart() {
    let data = tempfile::tempdir().expect("a directory");
    let [ours, others] = ["ours", "others"].map(|name| {
        let authority = Authority::new(&data.path().join(name));
        authority.certify("server", "localhost");
        authority
    });
    let node = serve(&data.path().join("a"), &ours, &["--https", "127.0.0.1:0"]);
    let address = node.client().info("https_address");
    let health = |by: &Authority| get(&address, by, "/health").is_ok_and(|answer| answer.text() == "ok\n");
    assert_eq!([health(&ours), health(&others)], [true, false]);
    let replace = |file: &str| std::fs::copy(others.path(file), ours.path(file)).expect("it is written");
    // The key is still that of the old one.
    replace("server.pem");
    node.until_logged("keeping the current certificates");
    assert_eq!([health(&ours), health(&others)], [true, false]);
    replace("server.key");
    node.until_logged("reloaded the certificates");
    assert_eq!([health(&ours), health(&others)], [false, true]);
}
