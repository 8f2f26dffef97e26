//! Applies the flags that Redis users know (`--port`, `--bind`, `--appendfsync`) to the flags that they stand for.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::str::FromStr;

use crate::base::config::sources::Origin;
use crate::base::config::storage::Durability;
use crate::base::config::{AppendFsync, ServeOptions};
use crate::base::error::Error;
use crate::base::net::address::{is_local_ip, resolved};
use crate::base::os::files::read_text;

/// The hosts of `--bind`: at least one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Bind(Vec<IpAddr>);

impl FromStr for Bind {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut hosts = Vec::new();
        for word in text.split([' ', ',']).filter(|word| !word.is_empty()) {
            let host = match word.trim_start_matches('-') {
                "*" => Ok(Ipv4Addr::UNSPECIFIED.into()),
                "::*" => Ok(Ipv6Addr::UNSPECIFIED.into()),
                host => host.parse().or_else(|_| resolved(&format!("{host}:0")).map(|address| address.ip())),
            };
            let is_skipped = word.starts_with('-') && !host.as_ref().is_ok_and(|ip| is_local_ip(*ip));
            if !is_skipped && !hosts.contains(&host.clone()?) {
                hosts.push(host?);
            }
        }
        if hosts.is_empty() { Err("it names no address of this machine".to_owned()) } else { Ok(Self(hosts)) }
    }
}

/// Parses file permissions.
pub(crate) fn mode(text: &str) -> Result<u32, String> {
    u32::from_str_radix(text, 8)
        .ok()
        .filter(|mode| *mode <= 0o777)
        .ok_or("it takes an octal mode such as 770".to_owned())
}

impl ServeOptions {
    /// Returns whether a setting comes from a source that overrides that of another.
    fn overrides(&self, name: &str, other: &str) -> bool {
        self.rank(name) > self.rank(other)
    }

    fn rank(&self, name: &str) -> u8 {
        match self.in_force.iter().find(|setting| setting.name == name).map(|setting| &setting.origin) {
            None | Some(Origin::Default) => 0,
            Some(Origin::File(..)) => 1,
            Some(Origin::Environment(_)) => 2,
            Some(Origin::Flag(_)) => 3,
        }
    }

    /// Returns the options with `listen`, `tls_listen`, `durability` and `requirepass` as the other flags set them.
    pub(crate) fn resolved(mut self) -> Result<Self, Error> {
        let invalid = |flag: &str, why: &str| Error::Setting(flag.to_owned(), why.to_owned());
        self.port = self.port.filter(|_| !self.overrides("listen", "port"));
        self.bind = self.bind.take().filter(|_| !self.overrides("listen", "bind"));
        self.listen.set_port(self.port.unwrap_or(self.listen.port()));
        self.listen.set_ip(self.bind.as_ref().map_or(self.listen.ip(), |hosts| hosts.0[0]));
        if let Some(port) = self.tls_port.filter(|port| *port > 0 && !self.overrides("tls-listen", "tls-port")) {
            self.tls.tls_cert.as_ref().ok_or_else(|| invalid("--tls-port", "it needs --tls-cert and --tls-key"))?;
            self.tls.tls_listen = Some(SocketAddr::new(self.listen.ip(), port));
        }
        if self.is_in_memory() && self.appendonly == Some(true) && !self.overrides("in-memory", "appendonly") {
            return Err(invalid("appendonly yes", "an in-memory node keeps no log: remove one of the two settings"));
        }
        self.durability = match self.appendfsync.filter(|_| !self.overrides("durability", "appendfsync")) {
            Some(AppendFsync::Always) => Durability::Always,
            Some(AppendFsync::Everysec) => Durability::Interval,
            Some(AppendFsync::No) => Durability::None,
            None if self.appendonly == Some(false) && self.rank("durability") == 0 => Durability::Interval,
            None => self.durability,
        };
        if let Some(path) =
            self.requirepass_file.as_ref().filter(|_| !self.overrides("requirepass", "requirepass-file"))
        {
            if self.requirepass.is_some() && !self.overrides("requirepass-file", "requirepass") {
                return Err(invalid("--requirepass-file", "--requirepass is set too: remove one of them"));
            }
            let text = read_text(path).and_then(|text| std::io::read_to_string(&text[..]));
            let text = text.map_err(|why| Error::File(path.clone(), why))?;
            // Nobody sees the blanks around it in an editor.
            let password = text.lines().map(str::trim).find(|line| !line.is_empty());
            let empty = || invalid(&path.display().to_string(), "it has no password");
            self.requirepass = Some(password.ok_or_else(empty)?.to_owned());
        }
        if let Some(listen) = self.in_force.iter_mut().find(|setting| setting.name == "listen") {
            listen.value = Some(self.listen.to_string());
        }
        Ok(self)
    }

    /// Returns whether no data directory was given.
    pub(crate) fn has_default_data(&self) -> bool {
        self.rank("data") == 0 && self.data.as_os_str() == super::DEFAULT_DATA
    }

    /// Iterates over the hosts of `--bind` besides that of `--listen`.
    pub(crate) fn extra_hosts(&self) -> impl Iterator<Item = IpAddr> + '_ {
        self.bind.iter().flat_map(|hosts| &hosts.0[1..]).copied()
    }

    /// Returns whether clients may connect over plain TCP.
    pub(crate) fn has_plain_port(&self) -> bool {
        self.port != Some(0) || (self.unixsocket.is_none() && self.tls.tls_listen.is_none())
    }
}
