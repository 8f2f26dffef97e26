//! A node behind nginx.
#![expect(clippy::unwrap_used, reason = "a test fails where it unwraps")]

use std::io::{BufRead as _, BufReader};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Child, Command};

use client::Options;

use crate::device_sync::{HTTP, TIMEOUT, close_reason, connect, open, until};
use crate::how_to::block;
use crate::support::{Http, Process, basic, dotted_path, in_memory, three_free_ports};
use crate::sync_tokens::{SECRET, token};
use crate::test_ca::Authority;

const HEADING: &str = "Serve devices behind nginx";

struct Nginx {
    process: Child,
    plain: Http,
    tls_address: String,
}

impl Nginx {
    /// Starts it with the configuration of the how-to, and a second port without TLS.
    fn start(folder: &Path, upstream: &str) -> Self {
        let port = three_free_ports();
        let [plain, tls_address] = [port, port + 1].map(|port| format!("127.0.0.1:{port}"));
        let site = block(HEADING, "nginx")
            .replace("127.0.0.1:8002", upstream)
            .replace("/etc/ssl/sync/", "")
            .replace("443 ssl", &format!("{tls_address} ssl; listen {plain}"));
        let paths = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
            .map(|name| format!("{name}_temp_path temporary;"))
            .concat();
        std::fs::write(folder.join("nginx.conf"), format!("events {{}}\nhttp {{ access_log off; {paths}\n{site} }}"))
            .unwrap();
        let process = Command::new("nginx")
            .args(["-e", "stderr", "-c", "nginx.conf", "-g", "daemon off; master_process off; pid pid;", "-p"])
            .arg(folder)
            .spawn()
            .unwrap();
        let nginx = Self { process, plain: Http(plain), tls_address };
        until(|| TcpStream::connect(&nginx.plain.0).is_ok());
        nginx
    }

    fn refusal_without_token(&self) -> String {
        close_reason(connect(&format!("ws://{}/sync", self.plain.0), None, None).unwrap())
    }
}

impl Drop for Nginx {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

#[test]
#[ignore = "needs nginx"]
fn how_to_serves_devices_and_nothing_else() {
    let data = tempfile::tempdir().unwrap();
    let authority = Authority::new(data.path());
    authority.certify("server", "127.0.0.1");
    std::fs::write(data.path().join("sync.key"), SECRET).unwrap();
    let line = block(HEADING, "sh").replace(":8002", ":0").replace('\'', "");
    let mut serve = Command::new(dotted_path());
    serve.args(line.split_whitespace().skip(1)).args(["--listen", "127.0.0.1:0"]).current_dir(data.path());
    let node = Process::run(serve).unwrap();
    let nginx = Nginx::start(data.path(), &node.client().info("sync_address"));

    let token = token(&data.path().join("sync.key"), &["--user", "ann"]);
    let options = Options::new([format!("wss://{}/sync", nginx.tls_address)])
        .tls(authority.client_config(None))
        .token(move || Ok(token.clone()));
    let (_client, note) = open(&data.path().join("device"), options, "user:ann:note");
    note.edit(|note| note.set(7)).unwrap();
    note.wait_synced(TIMEOUT).unwrap();
    assert_eq!(node.client().run("JSON.GET user:ann:note"), "7");
    assert_eq!(nginx.plain.get("/types/user:ann:note").status, 404);
    assert_eq!(nginx.refusal_without_token(), "this node needs a token");
}

#[test]
#[ignore = "needs nginx"]
fn forwarded_requests_need_credentials_and_get_events_at_once() {
    let data = tempfile::tempdir().unwrap();
    Authority::new(data.path()).certify("server", "127.0.0.1");
    let node = in_memory(&HTTP);
    let nginx = Nginx::start(data.path(), &Http::of(&node).0);
    assert!(nginx.refusal_without_token().contains("only with devices on its own machine"));

    let mut admin = node.client();
    admin.run_all("DOT.BUCKET SET {k} FEED 1h; SET {k}1 v; ACL SETUSER default >secret");
    admin.until("DOT.CHANGES {k} $", |reply| !reply.contains("TRYAGAIN"));
    let head = format!("GET /changes?prefix=%7Bk%7D HTTP/1.0\r\nAuthorization: {}\r\n\r\n", basic("default"));
    assert!(BufReader::new(nginx.plain.begin(head.as_bytes())).lines().any(|line| line.unwrap().contains("{k}1")));
}
