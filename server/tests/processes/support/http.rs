//! An HTTP client that sends exactly the bytes that a test gives it, on a new connection for each request.

use std::io::{self, ErrorKind, Read, Write};
use std::net::TcpStream;

use serde_json::Value;

use super::process::Process;
use crate::resp_client::tcp_stream;

/// The HTTP address of a node.
pub(crate) struct Http(pub(crate) String);

impl Http {
    pub(crate) fn of(node: &Process) -> Self {
        Self(node.client().info("http_address"))
    }

    /// Sends a request, or a part of one, and leaves the response unread.
    pub(crate) fn begin(&self, request: &[u8]) -> TcpStream {
        let mut stream = tcp_stream(self.0.as_str()).expect("the node listens");
        stream.write_all(request).expect("the node reads");
        stream
    }

    /// Requests the stream of merges, which has no end.
    pub(crate) fn follow_merges(&self) -> TcpStream {
        self.begin(b"GET /merges HTTP/1.1\r\nHost: localhost\r\n\r\n")
    }

    pub(crate) fn send(&self, request: &[u8]) -> Response {
        Response::read(self.begin(request)).expect("the node answers")
    }

    pub(crate) fn call(&self, method: &str, path: &str, headers: &[(&str, &str)], body: &[u8]) -> Response {
        let mut head = format!("{method} {path} HTTP/1.1\r\nHost: {}\r\nConnection: close\r\n", self.0);
        for (name, value) in headers {
            head.push_str(&format!("{name}: {value}\r\n"));
        }
        let head = format!("{head}Content-Length: {}\r\n\r\n", body.len());
        self.send(&[head.as_bytes(), body].concat())
    }

    pub(crate) fn get(&self, path: &str) -> Response {
        self.call("GET", path, &[], b"")
    }

    pub(crate) fn post(&self, path: &str, body: &Value) -> Response {
        self.call("POST", path, &[("Content-Type", "application/json")], body.to_string().as_bytes())
    }
}

pub(crate) struct Response {
    pub(crate) status: u16,
    /// The status line and the headers.
    pub(crate) head: String,
    pub(crate) body: Vec<u8>,
}

impl Response {
    /// Reads a response that ends with its connection.
    pub(crate) fn read(mut stream: impl Read) -> io::Result<Self> {
        let mut bytes = Vec::new();
        // TLS reports a connection that ends without `close_notify`, but has delivered all its bytes.
        if let Err(why) = stream.read_to_end(&mut bytes)
            && why.kind() != ErrorKind::UnexpectedEof
        {
            return Err(why);
        }
        let end = bytes.windows(4).position(|it| it == b"\r\n\r\n").expect("a response has a head");
        let head = String::from_utf8(bytes[..end].to_vec()).expect("a head is text");
        let status = head.split(' ').nth(1).and_then(|status| status.parse().ok()).expect("a response has a status");
        Ok(Self { status, head, body: bytes[end + 4..].to_vec() })
    }

    pub(crate) fn text(&self) -> &str {
        std::str::from_utf8(&self.body).expect("it is text")
    }

    pub(crate) fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap_or_else(|_| panic!("no JSON: {}", self.text()))
    }

    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        let mut headers = self.head.lines().filter_map(|line| line.split_once(": "));
        headers.find(|(known, _)| known.eq_ignore_ascii_case(name)).map(|(_, value)| value)
    }
}
