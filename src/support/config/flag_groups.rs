//! The groups in which the help, the manual pages and the manual list flags.

use clap::{Arg, Command};

/// Each group has a title, and the names of its flags. A name that ends with a hyphen stands for
/// all that begin with it. A flag belongs to the first group that fits, and to the group with the
/// empty name if no other does.
pub type Groups = &'static [(&'static str, &'static [&'static str])];

/// The title of the flags that most users need. They are listed in the order that is given here.
const USUAL: &str = "Usual flags";

/// The flags of a node.
pub const OF_NODE: Groups = &[
    (
        USUAL,
        &[
            "data-path",
            "gossip-seed-address",
            "broadcast-address",
            "tcp-address",
            "http-address",
            "safety",
            "gateway",
            "drain-on-stop",
            "gossip-key-file",
            "policy-file",
            "config",
            "check-config",
        ],
    ),
    ("Addresses", &["https-address", "broadcast-", "lookup-", "lookupd-"]),
    ("Storage", &["durability", "sync-", "max-bytes-per-file", "max-disk-", "scrub-"]),
    (
        "Replication",
        &["replicas", "replication-", "forget-after", "min-replicas", "repair-", "takeover-"],
    ),
    ("Gateway", &["gateway-"]),
    (
        "Cluster",
        &["gossip-", "cluster-", "init-grace", "stop-wait", "inactive-", "tombstone-", "topology-"],
    ),
    ("Authentication and TLS", &["auth-", "http-auth", "tls-", "acl-", "admin-"]),
    (
        "Messages",
        &["msg-", "max-msg-", "max-req-", "max-defer-", "max-body-", "max-once-", "mem-queue-"],
    ),
    (
        "Clients",
        &["max-heartbeat-", "max-rdy-", "max-output-", "min-output-", "output-", "max-channel-"],
    ),
    ("Compression", &["deflate", "max-deflate-", "snappy"]),
    ("Metrics and logging", &["statsd-", "e2e-", "max-metrics-", "log-"]),
    ("Others", &[""]),
];

/// The flags of a command that connects to nodes.
pub const OF_COMMAND: Groups = &[
    ("Flags", &[""]),
    ("Flags for the connection", &["nsqd-http-address", "http-client-", "secret-file", "tls-"]),
];

/// More flags than any group names.
const FLAGS_OF_GROUP_MAX: usize = 100;

/// Gives each flag the title of its group as its heading.
pub fn grouped(command: Command, groups: Groups) -> Command {
    command.mut_args(|arg| {
        let flag = arg.get_long().unwrap_or_default();
        let fits = |name: &&str| *name == flag || name.ends_with('-') && flag.starts_with(name);
        let named = groups.iter().position(|(_, names)| names.iter().any(fits));
        let others = groups.iter().position(|(_, names)| names.contains(&""));
        let index = named.or(others).expect("one group takes all other flags");
        let (title, names) = groups[index];
        let place = names.iter().position(fits).filter(|_| title == USUAL).unwrap_or(0);
        arg.help_heading(title).display_order(index * FLAGS_OF_GROUP_MAX + place)
    })
}

/// The flags of a command in the order of their groups. Only the usual ones are not sorted by name.
pub fn in_order(command: &Command) -> Vec<&Arg> {
    let mut flags = Vec::from_iter(command.get_arguments());
    flags.sort_by_key(|arg| {
        let group = arg.get_help_heading().map(|_| arg.get_display_order());
        (group, arg.get_long())
    });
    flags
}
