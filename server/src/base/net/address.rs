//! Network addresses: a host name or IP address, with an optional port.

use std::borrow::Cow;
use std::net::{IpAddr, Ipv6Addr, SocketAddr, ToSocketAddrs as _, UdpSocket};
use std::str::FromStr;
use std::time::Duration;
use std::{fmt, io};

use tokio::time::Instant;

/// How long to retry resolving a name. Container names resolve only some time after they start.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(10);
/// The delay between attempts.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// A host with an optional port.
///
/// ```
/// use server::config::Place;
///
/// let place: Place = "db-1.example.org:16379".parse()?;
/// assert_eq!((place.host(), place.port()), ("db-1.example.org", Some(16379)));
/// assert_eq!("[::1]:7".parse::<Place>()?.to_string(), "[::1]:7");
/// assert_eq!("10.0.0.2".parse::<Place>()?.port(), None);
/// # Ok::<(), String>(())
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Place {
    host: String,
    port: Option<u16>,
}

/// Reads a bare number as a port on this machine. (The system would resolve it as an IPv4 address.)
pub(crate) fn with_host(text: &str) -> Cow<'_, str> {
    let is_number = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    if is_number { Cow::Owned(format!("127.0.0.1:{text}")) } else { Cow::Borrowed(text) }
}

impl FromStr for Place {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let text = &*with_host(text);
        let is_bare = text.parse::<Ipv6Addr>().is_ok() || text.ends_with(']');
        let (host, port) = match text.rsplit_once(':').filter(|_| !is_bare) {
            Some((host, port)) => (host, Some(port.parse().map_err(|_| format!("{port} is not a valid port"))?)),
            None => (text, None),
        };
        let host = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
        let is_name = !host.is_empty() && !host.contains(['/', '@', ' ', '[', ']']) && !host.contains(char::is_control);
        if !is_name || (host.contains(':') && host.parse::<Ipv6Addr>().is_err()) {
            return Err("expected a host name or IP address, as HOST or HOST:PORT".to_owned());
        }
        Ok(Self { host: host.to_owned(), port })
    }
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.host.contains(':') { write!(f, "[{}]", self.host) } else { f.write_str(&self.host) }?;
        self.port.map_or(Ok(()), |port| write!(f, ":{port}"))
    }
}

impl Place {
    /// Parses an address that must have a port.
    ///
    /// # Errors
    /// A message if it is invalid or has no port.
    pub(crate) fn with_port(text: &str) -> Result<Self, String> {
        let place: Self = text.parse()?;
        if place.port.is_some() { Ok(place) } else { Err("the port is missing: expected HOST:PORT".to_owned()) }
    }

    /// The host.
    #[must_use]
    pub fn host(&self) -> &str {
        &self.host
    }

    /// The port, if it has one.
    #[must_use]
    pub fn port(&self) -> Option<u16> {
        self.port
    }

    /// Returns the address with `port` as its default port.
    #[must_use]
    pub(crate) fn or_port(&self, port: u16) -> Self {
        Self { host: self.host.clone(), port: self.port.or(Some(port)) }
    }

    pub(crate) fn at_port(&self, port: u16) -> Self {
        Self { host: self.host.clone(), port: Some(port) }
    }

    /// Resolves the address, retrying for a while if the name is not known yet. Of several results, one of this machine is
    /// preferred.
    ///
    /// # Errors
    /// The resolver's error.
    pub fn resolve(&self) -> io::Result<SocketAddr> {
        let place = (self.host.as_str(), self.port.unwrap_or(0));
        retry_lookup(RESOLVE_TIMEOUT, || {
            let best = place.to_socket_addrs()?.min_by_key(|address| !is_local_ip(address.ip()));
            best.ok_or_else(|| io::ErrorKind::NotFound.into())
        })
    }
}

pub(crate) fn is_local_ip(ip: IpAddr) -> bool {
    UdpSocket::bind((ip, 0)).is_ok()
}

fn retry_lookup<T>(limit: Duration, mut look_up: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    let started_at = Instant::now();
    loop {
        match look_up() {
            Err(_) if started_at.elapsed() < limit => std::thread::sleep(RETRY_DELAY),
            looked_up => return looked_up,
        }
    }
}

/// `HOST:PORT`, or a port on this machine. Of a name, the first IPv4 address is taken, or else the first address.
///
/// # Errors
/// A message if it is invalid or does not resolve.
pub(crate) fn resolved(text: &str) -> Result<SocketAddr, String> {
    let text = &*with_host(text);
    let no_address = match text.parse() {
        Ok(address) => return Ok(address),
        Err(why) if Place::with_port(text).is_err() => {
            return Err(format!("{why}: expected a host and a port, as in 127.0.0.1:6379"));
        }
        Err(why) => format!("{why}, and it does not resolve as a host name"),
    };
    text.to_socket_addrs().ok().and_then(|all| all.min_by_key(SocketAddr::is_ipv6)).ok_or(no_address)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_names_ipv4_and_ipv6_parse_with_an_optional_port() {
        for (text, host, port) in [
            ("host", "host", None),
            ("host:1", "host", Some(1)),
            ("16379", "127.0.0.1", Some(16_379)),
            ("10.0.0.1:65535", "10.0.0.1", Some(65_535)),
            ("::1", "::1", None),
            ("[fe80::2]", "fe80::2", None),
            ("[::1]:7", "::1", Some(7)),
        ] {
            let place: Place = text.parse().unwrap();
            assert_eq!((place.host(), place.port()), (host, port), "{text}");
            assert_eq!(place.to_string().parse::<Place>().unwrap(), place);
        }
        for wrong in
            ["", ":7", "host:", "host:x", "host:70000", "70000", "a b:1", "http://host:1", "x@host:1", "a:b:1", "[]:1"]
        {
            assert!(wrong.parse::<Place>().is_err(), "{wrong}");
        }
        assert!(Place::with_port("host").is_err() && Place::with_port("host:1").is_ok());
    }

    #[test]
    fn failed_name_lookup_is_retried_until_the_timeout() {
        let mut attempts = 0;
        let known = retry_lookup(Duration::from_secs(60), || {
            attempts += 1;
            if attempts < 3 { Err(io::ErrorKind::NotFound.into()) } else { Ok(attempts) }
        });
        assert_eq!(known.unwrap(), 3);
        let never = retry_lookup(Duration::ZERO, || Err::<(), _>(io::ErrorKind::NotFound.into()));
        assert_eq!(never.unwrap_err().kind(), io::ErrorKind::NotFound);
        assert_eq!("localhost:5".parse::<Place>().unwrap().resolve().unwrap().port(), 5);
    }
}
