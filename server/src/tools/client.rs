//! A blocking RESP client for the tools.

use std::io::{ErrorKind, Read, Write};
use std::net::{TcpStream, ToSocketAddrs as _};
use std::str::FromStr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use clap::Args;
use redis_protocol::resp2::decode::decode;
use redis_protocol::resp2::types::OwnedFrame;
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection, StreamOwned};

use crate::base::error::Error;
use crate::base::net::address::with_host;
use crate::tools::tls::Trust;

/// The default timeout for one reply.
const REPLY_TIMEOUT: Duration = Duration::from_secs(60);
/// The least idle time after which a server may have closed a connection.
const MIN_IDLE_TIME: Duration = Duration::from_millis(900);
/// The maximum size of a reply.
const MAX_TOOL_REPLY_BYTES: usize = 512 * 1024 * 1024;

/// A command and its arguments.
pub(super) type Argv = Vec<Vec<u8>>;

/// Builds a command from its name and arguments.
pub(super) fn argv<'w>(words: impl IntoIterator<Item = &'w [u8]>) -> Argv {
    words.into_iter().map(<[u8]>::to_vec).collect()
}

/// Splits a line into arguments at its spaces. Keys, values and names may contain spaces, so they need [`argv`].
pub(super) fn argv_of(line: &str) -> Argv {
    argv(line.split(' ').map(str::as_bytes))
}

pub(super) fn select(database: u32) -> Argv {
    argv_of(&format!("SELECT {database}"))
}

/// Encodes a command as RESP, for the wire or a backup.
pub(super) fn encode(command: &Argv, out: &mut Vec<u8>) {
    // Writing into memory does not fail.
    let _ = write!(out, "*{}\r\n", command.len());
    for argument in command {
        let _ = write!(out, "${}\r\n", argument.len());
        out.extend_from_slice(argument);
        out.extend_from_slice(b"\r\n");
    }
}

/// A server address: `HOST:PORT`, a local port, or `redis://[[user]:password@]host[:port][/database]`. The scheme
/// `rediss://` selects TLS.
///
/// ```
/// use server::internals::Address;
///
/// let address: Address = "redis://:secret@example.org".parse()?;
/// assert_eq!((address.to_string(), address.password.as_deref()), ("example.org:6379".to_owned(), Some("secret")));
/// # Ok::<(), String>(())
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Address {
    host: String,
    port: u16,
    user: Option<String>,
    /// The password to authenticate with.
    pub password: Option<String>,
    /// The database, if the address names one.
    pub(super) database: Option<u32>,
    /// The TLS settings, or `None` for plain TCP.
    trust: Option<Trust>,
}

impl FromStr for Address {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (rest, trust) = match text.strip_prefix("rediss://") {
            Some(rest) => (rest, Some(Trust::default())),
            None => (text.strip_prefix("redis://").unwrap_or(text), None),
        };
        let (rest, database) = rest.split_once('/').unwrap_or((rest, ""));
        let database = match database {
            "" => None,
            number => Some(number.parse().map_err(|_| format!("{number} is not a database number"))?),
        };
        let (login, host_port) = rest.rsplit_once('@').map_or((None, rest), |(login, place)| (Some(login), place));
        let decoded = |part: &str| percent_encoding::percent_decode_str(part).decode_utf8_lossy().into_owned();
        let (user, password) = match login.map(|login| login.split_once(':').unwrap_or(("", login))) {
            Some((user, password)) => (Some(decoded(user)).filter(|user| !user.is_empty()), Some(decoded(password))),
            None => (None, None),
        };
        let host_port = &*with_host(host_port);
        let (host, port) = match host_port.rsplit_once(':').filter(|_| !host_port.ends_with(']')) {
            Some((host, port)) => (host, port.parse().map_err(|_| format!("{port} is not a valid port"))?),
            None => (host_port, 6379),
        };
        let host = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
        if host.is_empty() {
            return Err(format!("{text} has no host: use HOST:PORT, or redis[s]://[[user]:password@]host[:port]"));
        }
        Ok(Self { host: host.to_owned(), port, user, password, database, trust })
    }
}

impl std::fmt::Display for Address {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (open, close) = if self.host.contains(':') { ("[", "]") } else { ("", "") };
        write!(f, "{open}{}{close}:{}", self.host, self.port)
    }
}

impl Address {
    /// Returns this address with another host and port, and the same credentials.
    pub(super) fn with_endpoint(&self, host: &str, port: u16) -> Self {
        let host = host.trim_matches(['[', ']']).to_owned();
        Self { host, port, ..self.clone() }
    }

    /// Applies the TLS flags. Fails if they are given for a plain address, as the password would be sent unencrypted.
    pub(super) fn with_trust(mut self, trust: &Trust) -> Result<Self, Error> {
        if !self.uses_tls() && *trust != Trust::default() {
            let why =
                "TLS flags were given, but this address does not use TLS: write rediss://HOST:PORT, or omit the flags";
            return Err(Error::Setting(self.to_string(), why.to_owned()));
        }
        self.trust = self.trust.map(|_| trust.clone());
        Ok(self)
    }

    /// Returns whether the address uses TLS.
    pub(super) fn uses_tls(&self) -> bool {
        self.trust.is_some()
    }

    /// Returns the TLS configuration and server name, or `None` for plain TCP.
    pub(super) fn tls(&self) -> Result<Option<(Arc<ClientConfig>, ServerName<'static>)>, Error> {
        self.trust.as_ref().map(|trust| trust.config_for(&self.host)).transpose()
    }

    /// Returns the `AUTH` command, if the address has a user or a password.
    pub(super) fn auth_command(&self) -> Option<Argv> {
        let password = self.password.as_deref().or_else(|| self.user.as_ref().map(|_| ""))?.as_bytes();
        let user = self.user.iter().map(String::as_bytes);
        Some(argv([&b"AUTH"[..]].into_iter().chain(user).chain([password])))
    }

    /// Returns this address without credentials.
    pub(super) fn without_login(&self) -> Self {
        Self { user: None, password: None, ..self.clone() }
    }

    /// Host and port, as sockets take them.
    pub(super) fn endpoint(&self) -> (&str, u16) {
        (&self.host, self.port)
    }
}

/// Returns whether the address belongs to this machine.
pub(super) fn is_local_address(address: &Address) -> bool {
    let mut resolved = address.endpoint().to_socket_addrs().into_iter().flatten();
    // Only an address of this machine can be bound here.
    resolved.any(|it| it.ip().is_loopback() || std::net::UdpSocket::bind((it.ip(), 0)).is_ok())
}

/// The flags that select a node and authenticate to it.
#[derive(Args, Clone, Debug)]
pub(crate) struct ServerOptions {
    /// The client address of any node of the cluster. A bare port means this machine. Use rediss://HOST:PORT for TLS.
    #[arg(
        long,
        default_value = "127.0.0.1:6379",
        value_name = "HOST:PORT",
        env = "DOTTED_NODE",
        hide_env_values = true
    )]
    pub node: Address,
    /// The ACL user to authenticate as [default: the user default].
    #[arg(long, value_name = "NAME")]
    pub user: Option<String>,
    /// The user's password.
    #[arg(long, value_name = "PASSWORD", env = "DOTTED_REQUIREPASS", hide_env_values = true)]
    pub password: Option<String>,
    /// The TLS flags.
    #[command(flatten)]
    pub trust: Trust,
}

impl ServerOptions {
    pub(super) fn connect(&self) -> Result<Client, Error> {
        Client::connect(&self.address()?)
    }

    /// Returns the address with the credentials and TLS flags applied.
    pub(super) fn address(&self) -> Result<Address, Error> {
        let mut address = self.node.clone().with_trust(&self.trust)?;
        address.user = address.user.or_else(|| self.user.clone());
        address.password = address.password.or_else(|| self.password.clone());
        Ok(address)
    }
}

/// A plain or TLS stream.
pub(super) trait Stream: Read + Write + Send {}

impl<T: Read + Write + Send> Stream for T {}

/// A connection.
pub(super) struct Client {
    stream: Box<dyn Stream>,
    /// Its socket, address and timeout, unless it is inside the process.
    remote: Option<(TcpStream, Address, Duration)>,
    used_at: Instant,
    database: u32,
    unread: Vec<u8>,
    address: String,
    /// Whether to retry after transient errors. Only safe for idempotent commands.
    retries_transient: bool,
}

/// The number of attempts on transient errors, and the first delay, which doubles after each attempt.
pub(super) const MAX_ATTEMPTS: u32 = 7;
pub(super) const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Returns whether the reply is a transient error.
pub(super) fn is_transient_error(answer: &OwnedFrame) -> bool {
    let codes = ["NOQUORUM ", "BUSY ", "TRYAGAIN ", "LOADING "];
    matches!(answer, OwnedFrame::Error(why) if codes.iter().any(|code| why.starts_with(code)))
}

impl Client {
    pub(super) fn connect(address: &Address) -> Result<Self, Error> {
        Self::connect_with(address, REPLY_TIMEOUT)
    }

    /// Connects with this timeout for the connection and for each reply.
    pub(super) fn connect_with(address: &Address, timeout: Duration) -> Result<Self, Error> {
        let failed = |why| Error::Unreachable(address.to_string(), why);
        let mut connected = Err(ErrorKind::NotFound.into());
        for resolved in address.endpoint().to_socket_addrs().map_err(failed)? {
            connected = TcpStream::connect_timeout(&resolved, timeout);
            if connected.is_ok() {
                break;
            }
        }
        let stream = connected.map_err(failed)?;
        stream.set_read_timeout(Some(timeout)).map_err(failed)?;
        stream.set_write_timeout(Some(timeout)).map_err(failed)?;
        stream.set_nodelay(true).map_err(failed)?;
        let socket = stream.try_clone().map_err(failed)?;
        let stream: Box<dyn Stream> = match address.tls()? {
            Some((config, name)) => {
                let tls = ClientConnection::new(config, name).map_err(std::io::Error::other).map_err(failed)?;
                Box::new(StreamOwned::new(tls, stream))
            }
            None => Box::new(stream),
        };
        let remote = Some((socket, address.clone(), timeout));
        let mut client = Self { remote, ..Self::over(stream, &address.to_string()) };
        if let Some(login) = address.auth_command() {
            client.call(&login)?;
        }
        client.select(address.database.unwrap_or(0))?;
        Ok(client)
    }

    /// Returns a client on an open stream. Errors call the server by this name.
    pub(super) fn over(stream: impl Stream + 'static, name: &str) -> Self {
        Self {
            stream: Box::new(stream),
            remote: None,
            used_at: Instant::now(),
            database: 0,
            unread: Vec::new(),
            address: name.to_owned(),
            retries_transient: false,
        }
    }

    /// Selects a database, unless it is selected.
    pub(super) fn select(&mut self, database: u32) -> Result<(), Error> {
        if database != self.database {
            self.call(&select(database))?;
            self.database = database;
        }
        Ok(())
    }

    /// Sends a command whose reply is not RESP, and gives up the stream. Reads on it fail after `timeout`.
    pub(super) fn into_stream(mut self, command: &Argv, timeout: Duration) -> Result<Box<dyn Stream>, Error> {
        let mut bytes = Vec::new();
        encode(command, &mut bytes);
        let sent = self
            .stream
            .write_all(&bytes)
            .and_then(|()| self.remote.iter().try_for_each(|(socket, ..)| socket.set_read_timeout(Some(timeout))));
        sent.map_err(|why| self.unreachable(why)).map(|()| self.stream)
    }

    fn unreachable(&self, mut why: std::io::Error) -> Error {
        // A socket timeout is reported as `WouldBlock`.
        if why.kind() == ErrorKind::WouldBlock {
            why = std::io::Error::new(ErrorKind::TimedOut, "it accepted the connection but did not reply");
        }
        Error::Unreachable(self.address.clone(), why)
    }

    pub(super) fn refused(&self, command: &[u8], why: &str) -> Error {
        let command = String::from_utf8_lossy(command).into_owned();
        Error::Answer { address: self.address.clone(), command, why: why.to_owned() }
    }

    /// Enables retries after transient errors. The caller must send only reads from then on.
    pub(super) fn enable_retries(&mut self) {
        self.retries_transient = true;
    }

    /// Pipelines the commands and returns their replies. Fails if any reply is an error.
    pub(super) fn pipeline(&mut self, commands: &[Argv]) -> Result<Vec<OwnedFrame>, Error> {
        let answers = self.pipeline_raw(commands)?;
        let refused = commands.iter().zip(&answers).find_map(|(command, answer)| match answer {
            OwnedFrame::Error(why) => Some(self.refused(&command[0], why)),
            _ => None,
        });
        refused.map_or(Ok(answers), Err)
    }

    /// Pipelines the commands and returns their replies, including error replies.
    pub(super) fn pipeline_raw(&mut self, commands: &[Argv]) -> Result<Vec<OwnedFrame>, Error> {
        let mut answers = self.pipeline_once(commands)?;
        let mut pause = RETRY_DELAY;
        for _ in 1..MAX_ATTEMPTS {
            if !self.retries_transient || !answers.iter().any(is_transient_error) {
                break;
            }
            std::thread::sleep(pause);
            pause *= 2;
            answers = self.pipeline_once(commands)?;
        }
        Ok(answers)
    }

    /// Connects again if the server has closed the connection while it was idle, as one with a `timeout` does.
    fn reconnect_if_closed(&mut self) -> Result<(), Error> {
        if std::mem::replace(&mut self.used_at, Instant::now()).elapsed() < MIN_IDLE_TIME {
            return Ok(());
        }
        let Some((socket, address, timeout)) = &self.remote else { return Ok(()) };
        let peeked = socket.set_nonblocking(true).and_then(|()| socket.peek(&mut [0]));
        if peeked.is_err_and(|why| why.kind() == ErrorKind::WouldBlock) {
            return socket.set_nonblocking(false).map_err(|why| self.unreachable(why));
        }
        let mut new = Self::connect_with(address, *timeout)?;
        new.select(self.database)?;
        *self = Self { retries_transient: self.retries_transient, ..new };
        Ok(())
    }

    /// As [`Client::pipeline_raw`], without retries.
    pub(super) fn pipeline_once(&mut self, commands: &[Argv]) -> Result<Vec<OwnedFrame>, Error> {
        if commands.is_empty() {
            return Ok(Vec::new());
        }
        self.reconnect_if_closed()?;
        let mut bytes = Vec::new();
        commands.iter().for_each(|command| encode(command, &mut bytes));
        let sent = match self.stream.write_all(&bytes) {
            Err(why) if why.kind() == ErrorKind::WouldBlock => return Err(self.unreachable(why)),
            sent => sent,
        };
        let mut answers = Vec::with_capacity(commands.len());
        for command in commands {
            match self.read(&command[0]) {
                Ok(answer) => answers.push(answer),
                // A rejected connection gets one error reply, however many commands it sent.
                Err(why) => {
                    let is_timeout = matches!(&why, Error::Unreachable(_, why) if why.kind() == ErrorKind::TimedOut);
                    return Err(match (&answers[..], sent) {
                        ([OwnedFrame::Error(error)], _) if !is_timeout => self.refused(&commands[0][0], error),
                        (_, Err(why)) => self.unreachable(why),
                        _ => why,
                    });
                }
            }
        }
        Ok(answers)
    }

    /// Sends one command and returns its reply.
    pub(super) fn call(&mut self, command: &Argv) -> Result<OwnedFrame, Error> {
        Ok(self.pipeline(std::slice::from_ref(command))?.pop().expect("every command has a reply"))
    }

    /// Sends one command, given as for [`argv_of`], and returns its reply.
    pub(super) fn call_line(&mut self, line: &str) -> Result<OwnedFrame, Error> {
        self.call(&argv_of(line))
    }

    /// The answers to reads; nil where a key was removed, or changed its type, after it was listed.
    pub(super) fn pipeline_unless_gone(&mut self, commands: &[Argv]) -> Result<Vec<OwnedFrame>, Error> {
        const GONE: [&str; 3] = ["WRONGTYPE ", "NOGROUP ", "ERR no such key"];
        let answers = self.pipeline_raw(commands)?.into_iter().zip(commands).map(|(answer, command)| match answer {
            OwnedFrame::Error(why) if GONE.iter().any(|gone| why.starts_with(gone)) => Ok(OwnedFrame::Null),
            OwnedFrame::Error(why) => Err(self.refused(&command[0], &why)),
            answer => Ok(answer),
        });
        answers.collect()
    }

    /// The reply to one read, as in [`Client::pipeline_unless_gone`].
    pub(super) fn call_unless_gone(&mut self, command: &Argv) -> Result<OwnedFrame, Error> {
        Ok(self.pipeline_unless_gone(std::slice::from_ref(command))?.pop().expect("every command has a reply"))
    }

    /// The server's error for a command that is sent only to see whether it is supported.
    pub(super) fn refusal_of(&mut self, line: &str) -> Result<Option<String>, Error> {
        let Some(OwnedFrame::Error(why)) = self.pipeline_raw(&[argv_of(line)])?.pop() else { return Ok(None) };
        Ok(Some(why))
    }

    /// Sends one idempotent command, retrying after transient errors.
    pub(super) fn call_with_retries(&mut self, command: &Argv) -> Result<OwnedFrame, Error> {
        let was_retrying = std::mem::replace(&mut self.retries_transient, true);
        let answer = self.call(command);
        self.retries_transient = was_retrying;
        answer
    }

    fn read(&mut self, command: &[u8]) -> Result<OwnedFrame, Error> {
        loop {
            match decode(&self.unread) {
                Ok(Some((frame, used))) => {
                    self.unread.drain(..used);
                    return Ok(frame);
                }
                Ok(None) if self.unread.len() < MAX_TOOL_REPLY_BYTES => {}
                Ok(None) => return Err(self.refused(command, "a reply that is too long")),
                Err(why) => return Err(self.refused(command, &format!("invalid RESP ({why})"))),
            }
            let mut chunk = [0; 64 * 1024];
            match self.stream.read(&mut chunk) {
                Ok(0) => return Err(self.refused(command, "nothing: it closed the connection")),
                Ok(read) => self.unread.extend_from_slice(&chunk[..read]),
                Err(why) => return Err(self.unreachable(why)),
            }
        }
    }
}

/// Returns the bytes of a string reply.
pub(super) fn bytes(frame: &OwnedFrame) -> &[u8] {
    match frame {
        OwnedFrame::BulkString(bytes) | OwnedFrame::SimpleString(bytes) => bytes,
        _ => b"",
    }
}

/// Returns a string or integer reply as text.
pub(super) fn text(frame: &OwnedFrame) -> String {
    match frame {
        OwnedFrame::Integer(number) => number.to_string(),
        other => String::from_utf8_lossy(bytes(other)).into_owned(),
    }
}

/// Returns the value of an integer reply, or 0.
pub(super) fn number(frame: &OwnedFrame) -> i64 {
    match frame {
        OwnedFrame::Integer(number) => *number,
        _ => 0,
    }
}

/// Returns the items of an array reply.
pub(super) fn items(frame: &OwnedFrame) -> &[OwnedFrame] {
    match frame {
        OwnedFrame::Array(items) => items,
        _ => &[],
    }
}

/// Returns the bytes of each item of an array reply.
pub(super) fn strings(frame: &OwnedFrame) -> impl Iterator<Item = &[u8]> {
    items(frame).iter().map(bytes)
}

/// Looks up a name in a flat array of names and values.
pub(super) fn named<'f>(frame: &'f OwnedFrame, name: &str) -> Option<&'f OwnedFrame> {
    items(frame).as_chunks().0.iter().find(|[own, _]| bytes(own) == name.as_bytes()).map(|[_, value]| value)
}

/// Returns a named field of a reply as text.
pub(super) fn field(frame: &OwnedFrame, name: &str) -> String {
    named(frame, name).map(text).unwrap_or_default()
}

/// Returns a named integer of a reply, or 0.
pub(super) fn number_in(frame: &OwnedFrame, name: &str) -> i64 {
    named(frame, name).map_or(0, number)
}

/// Returns the items of a named array of a reply.
pub(super) fn items_in<'f>(frame: &'f OwnedFrame, name: &str) -> &'f [OwnedFrame] {
    named(frame, name).map_or(&[], items)
}

/// Returns a field of the text that `INFO` replies with.
pub(super) fn info_field<'i>(info: &'i str, name: &str) -> Option<&'i str> {
    info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':')).map(str::trim)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tls_flags_with_a_plain_address_are_an_error() {
        let ca = Trust { tls_ca: Some("ca.pem".into()), ..Trust::default() };
        let name = Trust { tls_name: Some("host".to_owned()), ..Trust::default() };
        for trust in [&ca, &name] {
            let plain: Address = "redis://:secret@host:6380".parse().unwrap();
            let why = plain.with_trust(trust).unwrap_err().to_string();
            assert!(why.starts_with("host:6380: ") && why.contains("write rediss://HOST:PORT"), "{why}");
            let secure: Address = "rediss://:secret@host:6380".parse().unwrap();
            assert_eq!(secure.with_trust(trust).unwrap().trust.as_ref(), Some(trust));
        }
    }

    #[test]
    fn address_parses_host_port_bare_port_and_redis_urls() {
        let plain: Address = "10.0.0.1:7001".parse().unwrap();
        assert_eq!((plain.to_string().as_str(), &plain.password), ("10.0.0.1:7001", &None));
        assert_eq!("7001".parse::<Address>().unwrap().to_string(), "127.0.0.1:7001");
        let full: Address = "redis://me:p%40ss@host:6380/0".parse().unwrap();
        assert_eq!((full.to_string().as_str(), full.user.as_deref()), ("host:6380", Some("me")));
        assert_eq!(full.password.as_deref(), Some("p@ss"));
        for (text, shown) in [("[::1]:7001", "[::1]:7001"), ("redis://:secret@[::1]", "[::1]:6379")] {
            let address: Address = text.parse().unwrap();
            assert_eq!((address.host.as_str(), address.to_string().as_str()), ("::1", shown));
        }
        let secure: Address = "rediss://host:6390".parse().unwrap();
        assert_eq!((secure.to_string().as_str(), secure.trust.is_some()), ("host:6390", true));
        assert!(!plain.uses_tls() && !plain.with_trust(&Trust::default()).unwrap().uses_tls());
        assert!(secure.tls().is_err(), "TLS needs a CA");
        for wrong in ["", ":7001", "host:port", "rediss://", "redis://host/x", "host:70000"] {
            assert!(wrong.parse::<Address>().is_err(), "{wrong}");
        }
    }
}
