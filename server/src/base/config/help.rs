//! Sorts the flags of `dotted serve` for its help: `-h` shows the usual ones, and `--help` all of them by subject.

use clap::Command;

/// The flags that a first node or cluster needs.
const USUAL: &str =
    "config print-config listen port http join advertise data durability requirepass unprotected maxmemory";

/// The headings of the other flags. A name that ends in a hyphen is a prefix.
const GROUPS: [(&str, &str); 9] = [
    ("Operation", "name workers drain-ms log-level log-format slowlog- latency-monitor-threshold faults zone-delay-ms"),
    ("Addresses", "bind unixsocket unixsocketperm peer-listen peer-advertise"),
    ("Security", "tls- peer-tls- https requirepass-file cluster-secret protected-mode aclfile acllog-max-len"),
    (
        "Storage",
        "in-memory engine when-damaged appendonly appendfsync save dbfilename rdb-target cache-bytes block-bytes maxdisk maxmemory-policy",
    ),
    (
        "Redis compatibility",
        "spread-keys one-slot auto-slots auto-slot-max-bytes cross-slot-transactions announce-cluster sentinel- notify- \
         hll-earlier-hash close-on-noquorum",
    ),
    (
        "Cluster",
        "replicas replicas-per-zone zone locality placement bring-keys alone fork-cluster replace-same-name \
         found-alone-after ready-alone stream-",
    ),
    ("Documents and devices", "sync- document- max-document-bytes"),
    (
        "Quorums and failures",
        "read-quorum write-quorum strict-quorum conditional-quorum retry-writes timeout-ms stand-in-bytes \
         log-max-bytes history-max-bytes waiting-max-bytes expiry-grace-ms",
    ),
    (
        "Limits",
        "max-value-bytes max-key-bytes lua-time-limit tracking-table-max-keys maxclients maxmemory-clients client-output-buffer-limit \
         backlog-bytes command-memory-bytes timeout",
    ),
];

fn lists(names: &str, flag: &str) -> bool {
    names.split(' ').any(|name| name == flag || (name.ends_with('-') && flag.starts_with(name)))
}

/// Gives each flag its heading, and hides all but the usual ones from `-h`.
#[must_use]
pub fn with_headings(serve: Command) -> Command {
    serve.mut_args(|flag| {
        let name = flag.get_long().unwrap_or_default();
        if lists(USUAL, name) {
            return flag;
        }
        let heading = GROUPS.iter().find(|(_, names)| lists(names, name)).map(|(heading, _)| *heading);
        flag.help_heading(heading).hide_short_help(true)
    })
}

#[cfg(test)]
mod tests {
    use clap::Args as _;

    use super::*;
    use crate::base::config::ServeOptions;

    #[test]
    fn short_help_has_a_dozen_flags_and_each_other_flag_has_a_heading() {
        let mut serve = with_headings(ServeOptions::augment_args(Command::new("serve")));
        for flag in serve.get_arguments().filter(|flag| !flag.is_hide_set()) {
            assert_eq!(flag.get_help_heading().is_some(), flag.is_hide_short_help_set(), "{:?}", flag.get_long());
        }
        let help = serve.render_help().to_string();
        assert_eq!(help.lines().filter(|line| line.starts_with("      --")).count(), 12, "{help}");
    }
}
