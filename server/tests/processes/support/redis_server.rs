//! A real Redis or Valkey, to compare with and to import from.

use std::io;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use super::ports::free_port;
use crate::resp_client::{Client, TIMEOUT, Value};

/// A redis-server or valkey-server; it ends with this value.
pub(crate) struct Redis {
    child: Child,
    pub(crate) address: String,
    password: Option<&'static str>,
}

impl Redis {
    /// Starts the program with the password `pass word`.
    pub(crate) fn start(program: &str, data: &Path) -> Self {
        Self::start_with_password(program, data, Some("pass word"))
    }

    pub(crate) fn start_with_password(program: &str, data: &Path, password: Option<&'static str>) -> Self {
        Self::run(Command::new(program), data, password)
    }

    /// As [`Redis::start`], with a configuration file.
    pub(crate) fn start_with_file(program: &str, data: &Path, file: &Path) -> Self {
        let mut command = Command::new(program);
        command.arg(file);
        Self::run(command, data, Some("pass word"))
    }

    fn run(mut command: Command, data: &Path, password: Option<&'static str>) -> Self {
        let program = command.get_program().display().to_string();
        let port = free_port().to_string();
        command.args(["--bind", "127.0.0.1", "--port", &port, "--save", "", "--dir"]).arg(data);
        if let Some(password) = password {
            command.args(["--requirepass", password]);
        }
        let child = command.stdout(Stdio::null()).spawn().unwrap_or_else(|why| panic!("cannot run {program}: {why}"));
        let server = Self { child, address: format!("127.0.0.1:{port}"), password };
        let deadline = Instant::now() + TIMEOUT;
        while !server.is_ready().unwrap_or(false) {
            assert!(Instant::now() < deadline, "{program} does not answer at port {port}");
            std::thread::sleep(Duration::from_millis(20));
        }
        server
    }

    pub(crate) fn client(&self) -> Client {
        let mut client = Client::connect(&self.address);
        if let Some(password) = self.password {
            client.call(&["AUTH", password]);
        }
        client
    }

    pub(crate) fn url(&self) -> String {
        let login = self.password.map(|password| format!(":{}@", password.replace(' ', "%20")));
        format!("redis://{}{}", login.unwrap_or_default(), self.address)
    }

    /// Checks the process id too: another program may have the port for a moment.
    fn is_ready(&self) -> io::Result<bool> {
        let mut client = Client::try_connect(self.address.as_str())?.with_timeout(Some(Duration::from_secs(1)));
        if let Some(password) = self.password {
            client.try_call_frame(&["AUTH", password])?;
        }
        let Value::Bulk(info) = client.try_call_frame(&["INFO", "server"])? else { return Ok(false) };
        Ok(String::from_utf8_lossy(&info).contains(&format!("\r\nprocess_id:{}\r\n", self.child.id())))
    }
}

impl Drop for Redis {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
