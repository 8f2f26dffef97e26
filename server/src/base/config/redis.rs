//! The settings of Redis and Valkey: which become flags of Dotted, which have no effect, and which are refused.

use std::ffi::OsString;

use clap::Command;

use crate::base::config::save;
use crate::base::config::units::boolean;
use crate::base::error::Error;
use crate::base::resp::{Access, Limits, Scan, Scanner};

/// The effect of a Redis setting.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Meaning {
    /// It sets this flag to this value.
    Flag(&'static str, String),
    /// It tunes something that Dotted lacks, or asks for less than Dotted does anyway.
    Ignored,
    /// It affects security or durability, and cannot be honoured for this reason.
    Refused(&'static str),
}

/// The settings without effect. A name that ends in `*` is a prefix.
const IGNORED: &str = "
    acl-pubsub-default active-* activedefrag activerehashing always-show-logo aof-* aof_rewrite_cpulist appenddirname
    appendfilename array-* auto-aof-* availability-zone bgsave-cpulist bgsave_cpulist bind-source-addr bio-cpulist
    bio_cpulist busy-reply-threshold client-default-resp client-query-buffer-limit cluster-*
    commandlog-* crash-* daemonize debug-context disable-thp dual-channel-replication-enabled dynamic-hz
    enable-debug-assert enable-debug-command enable-module-command enable-protected-configs events-per-io-thread
    extended-redis-compatibility gopher-enabled hash-max-* hash-seed hll-sparse-max-bytes hz
    ignore-warnings import-mode io-threads* jemalloc-bg-thread key-load-delay key-memory-histograms latency-* lazyexpire-*
    lazyfree-* lfu-* list-* loading-process-events-interval-bytes locale-collate log-timestamp-format logfile lookahead
    lua-enable-* lua-replicate-commands masterauth masteruser max-new-* maxmemory-eviction-tenacity maxmemory-samples
    min-io-threads-avoid-copy-reply min-replicas-max-lag min-slaves-max-lag min-string-size-avoid-copy-reply* mptcp
    no-appendfsync-on-rewrite oom-score-adj* pidfile prefetch-batch-max-size primaryauth primaryuser proc-title-template
    propagation-error-behavior proto-max-bulk-len rdb* rdma-* repl-* replica-* sanitize-dump-payload server-cpulist
    server_cpulist set-max-* set-proc-title shutdown-* slave-* slot-migration-* slowlog-entry-*
    socket-mark-id stop-writes-on-bgsave-error stream-idmp-* stream-node-* supervised syslog-* tcp-backlog tcp-keepalive
    tls-auto-reload-interval tls-dh-params-file tls-prefer-server-ciphers tls-session-* use-exit-on-panic watchdog-period
    vset-* zset-max-*";

/// Returns the effect of a Redis setting that is not also a flag of Dotted, or `None` if there is no such setting.
pub(crate) fn meaning(name: &str, value: &str) -> Option<Meaning> {
    use Meaning::{Flag, Ignored, Refused};
    let is_off = value.is_empty() || boolean(value) == Some(false);
    let unless_off = |why| if is_off { Ignored } else { Refused(why) };
    Some(match name {
        "dir" => Flag("data", value.to_owned()),
        "loglevel" => match value.to_ascii_lowercase().as_str() {
            "notice" | "verbose" => Flag("log-level", "info".to_owned()),
            "warning" => Flag("log-level", "warn".to_owned()),
            "nothing" => Flag("log-level", "error".to_owned()),
            level => Flag("log-level", level.to_owned()),
        },
        "tls-cert-file" | "tls-key-file" | "tls-ca-cert-file" if value.is_empty() => Ignored,
        "tls-cert-file" => Flag("tls-cert", value.to_owned()),
        "tls-key-file" => Flag("tls-key", value.to_owned()),
        "tls-ca-cert-file" => Flag("tls-ca", value.to_owned()),
        // See `without_client_certificates`.
        "tls-auth-clients" => Ignored,
        "tls-protocols" if value.to_ascii_lowercase().contains("tlsv1.2") => Ignored,
        "tls-protocols" | "tls-ciphers" | "tls-ciphersuites" => {
            unless_off("Dotted speaks TLS 1.2 and 1.3 with a fixed set of modern cipher suites")
        }
        "tls-ca-cert-dir" => unless_off("put the certificates in one file, and name it in tls-ca-cert-file"),
        "tls-key-file-pass" | "tls-client-key-file-pass" => unless_off("Dotted cannot read an encrypted key"),
        "tls-auth-clients-user" => unless_off("a client's certificate does not select its user: use AUTH"),
        "tls-replication" | "tls-cluster" | "tls-client-cert-file" | "tls-client-key-file" => {
            unless_off("use peer-tls-cert, peer-tls-key and peer-tls-ca to encrypt the links between nodes")
        }
        "unixsocketgroup" => unless_off("the socket belongs to the group of the process"),
        "rename-command" => Refused("use an ACL file (aclfile) to deny commands"),
        "user" => Refused("define users in the configuration file, in an ACL file (aclfile), or with ACL SETUSER"),
        "hide-user-data-from-log" => unless_off("the log can name keys"),
        "replica-serve-stale-data" | "slave-serve-stale-data" if boolean(value) == Some(false) => {
            Refused("use strict-quorum, with which a node that is cut off refuses reads")
        }
        "loadmodule" => Refused("Dotted has no modules"),
        "replicaof" | "slaveof" if value.is_empty() || value.eq_ignore_ascii_case("no one") => Ignored,
        "replicaof" | "slaveof" => {
            Refused("use --join to add a node to a cluster, or `dotted import --follow` to copy a running Redis")
        }
        "cluster-enabled" => unless_off("use --join to form a cluster, and announce-cluster for cluster clients"),
        "min-replicas-to-write" | "min-slaves-to-write" => unless_off("use write-quorum and strict-quorum"),
        "databases" if value.parse::<usize>().is_ok_and(|count| count <= replica::Namespace::COUNT) => Ignored,
        "databases" => Refused("Dotted has 16 databases"),
        _ => {
            let is_match =
                |known: &str| known.strip_suffix('*').map_or(known == name, |prefix| name.starts_with(prefix));
            let is_name = name.len() <= 64 && name.bytes().all(|it| it.is_ascii_alphanumeric() || b"-_".contains(&it));
            (is_name && IGNORED.split_whitespace().any(is_match)).then_some(Ignored)?
        }
    })
}

/// Returns whether these settings without effect say that clients need no certificate, although a CA is set.
pub(crate) fn without_client_certificates(ignored: &[(String, String)]) -> bool {
    let last = ignored.iter().rfind(|(name, _)| name == "tls-auth-clients");
    last.is_some_and(|(_, value)| boolean(value) != Some(true))
}

/// Splits a line of `redis.conf`, which is quoted as an inline command is.
pub(crate) fn split_words(line: &[u8]) -> Result<Vec<String>, &'static str> {
    let text = [b" ", line, b"\n"].concat();
    let mut scanner = Scanner::new(Limits::default(), Access::Authenticated);
    let Ok(Scan::Command { .. }) = scanner.scan(&text) else {
        return Err("its quotes are unbalanced, or it is too long");
    };
    let words = (0..scanner.arg_count()).map(|at| String::from_utf8(scanner.arg(&text, at).to_vec()));
    words.collect::<Result<_, _>>().map_err(|_| "it is not valid UTF-8")
}

/// Returns the message that refuses a setting.
pub(crate) fn refusal(name: &str, why: &str) -> String {
    format!("{name} cannot be honoured: {why}")
}

/// The arguments of `dotted serve`, with those in the style of `redis-server` translated.
#[derive(Debug, Default)]
#[non_exhaustive]
pub(crate) struct Translated {
    /// The flags of Dotted.
    pub flags: Vec<OsString>,
    /// The Redis settings without effect, with their values.
    pub ignored: Vec<(String, String)>,
    /// The settings that an empty value has turned off. A configuration file must not set them.
    pub unset: Vec<String>,
}

/// The settings whose values add up if they are given several times.
pub(super) const CUMULATIVE: [&str; 2] = ["save", crate::base::config::output_limits::NAME];

/// The settings that Redis writes with an empty value if they are not set.
pub(super) const UNSET_IF_EMPTY: [&str; 3] = ["requirepass", "aclfile", "unixsocket"];

impl Translated {
    /// Adds a flag. As in Redis, it replaces an earlier one of its name, unless that is [`CUMULATIVE`].
    fn set(&mut self, name: &str, value: Option<&str>) {
        let name = if name == "dir" { "data" } else { name };
        let value_in = |flag: &OsString| {
            let rest = flag.to_str()?.strip_prefix("--")?.strip_prefix(name)?;
            rest.strip_prefix('=').or(rest.is_empty().then_some("")).map(str::to_owned)
        };
        let earlier = self.flags.extract_if(.., |flag| name != "join" && value_in(flag).is_some()).last();
        self.unset.retain(|unset| unset != name);
        match value {
            Some("") if UNSET_IF_EMPTY.contains(&name) => self.unset.push(name.to_owned()),
            Some(value) if CUMULATIVE.contains(&name) => {
                let all = save::accumulate(earlier.as_ref().and_then(value_in).as_deref(), value);
                self.flags.push(format!("--{name}={all}").into());
            }
            Some(value) => self.flags.push(format!("--{name}={value}").into()),
            None => self.flags.push(format!("--{name}").into()),
        }
    }
}

/// Splits a flag into its name and the value that is attached by `=`, or by a space as in `"--save 60 1"`.
fn split_flag(flag: &str) -> (String, Option<String>) {
    let Some((name, rest)) = flag.split_once(['=', ' ']) else { return (flag.to_ascii_lowercase(), None) };
    let words = flag[name.len()..].starts_with(' ').then(|| split_words(rest.as_bytes()).ok()).flatten();
    (name.to_ascii_lowercase(), Some(words.map_or_else(|| rest.to_owned(), |words| words.join(" "))))
}

/// Translates the arguments after `serve`: a configuration file as the first, Redis settings as flags, and a switch that
/// is followed by `yes` or `no`.
///
/// # Errors
/// [`Error::Setting`] if a setting cannot be honoured.
pub(crate) fn translate(arguments: impl Iterator<Item = OsString>, command: &Command) -> Result<Translated, Error> {
    let mut arguments = arguments.peekable();
    let mut translated = Translated::default();
    if let Some(file) = arguments.next_if(|first| !first.as_encoded_bytes().starts_with(b"-")) {
        translated.flags.extend(["--config".into(), file]);
    }
    while let Some(argument) = arguments.next() {
        let Some((name, attached)) = argument.to_str().and_then(|flag| flag.strip_prefix("--")).map(split_flag) else {
            translated.flags.push(argument);
            continue;
        };
        let name = name.as_str();
        let own =
            command.get_arguments().find(|it| it.get_long() == Some(name) || (name == "dir" && it.get_id() == "data"));
        let is_multi_value =
            name == "bind" || CUMULATIVE.contains(&name) || (own.is_none() && meaning(name, "").is_some());
        let is_value = |next: &OsString| match (next.to_str(), own) {
            (Some(next), _) if is_multi_value => !next.starts_with("--"),
            (Some(next), Some(own)) if own.is_require_equals_set() => boolean(next).is_some(),
            // A password may look like a flag, unless it is one.
            (Some(next), Some(_)) if name == "requirepass" => {
                next.strip_prefix("--").is_none_or(|flag| command.get_arguments().all(|it| it.get_long() != Some(flag)))
            }
            (Some(next), Some(own)) => own.get_action().takes_values() && !next.starts_with("--"),
            _ => false,
        };
        let mut values: Vec<String> = attached.iter().cloned().collect();
        while attached.is_none()
            && (is_multi_value || values.is_empty())
            && let Some(value) = arguments.next_if(is_value)
        {
            values.push(value.to_string_lossy().into_owned());
        }
        let value = values.join(" ");
        match meaning(name, &value).filter(|_| own.is_none()) {
            Some(Meaning::Flag(name, value)) => translated.set(name, Some(&value)),
            Some(Meaning::Ignored) => translated.ignored.push((name.to_owned(), value)),
            Some(Meaning::Refused(why)) => return Err(Error::Setting(format!("--{name}"), refusal(name, why))),
            None if own.is_none() => translated.flags.push(argument),
            None => translated.set(name, (!values.is_empty() || name == "save").then_some(&value)),
        }
    }
    if without_client_certificates(&translated.ignored) {
        translated.flags.retain(|flag| !flag.as_encoded_bytes().starts_with(b"--tls-ca="));
    }
    Ok(translated)
}
