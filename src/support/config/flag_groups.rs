//! The groups in which the help, the manual pages and the manual list flags.

use clap::{Arg, Command};

/// Each group has a title, and the beginnings of the names of its flags. A flag belongs to the
/// first group that fits, and to the group with the empty beginning if no other does.
pub type Groups = &'static [(&'static str, &'static [&'static str])];

/// The flags of a node.
pub const OF_NODE: Groups = &[
    ("Addresses", &["tcp-address", "http-address", "https-address", "broadcast-"]),
    ("Storage", &["data-path", "durability", "sync-", "max-bytes-per-file", "max-disk-"]),
    ("Replication", &["safety", "replica", "forget-after", "min-replicas", "repair-", "takeover-"]),
    ("Gateway", &["gateway"]),
    (
        "Cluster",
        &[
            "gossip-",
            "cluster-",
            "init-grace",
            "drain-",
            "lookup",
            "inactive-",
            "tombstone-",
            "topology-",
        ],
    ),
    ("Authentication and TLS", &["auth-", "http-auth", "tls-", "acl-", "admin-"]),
    (
        "Messages",
        &[
            "msg-",
            "max-msg-",
            "max-req-",
            "max-defer-",
            "max-body-",
            "max-once-",
            "mem-queue-",
            "policy-",
        ],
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

/// Gives each flag the title of its group as its heading.
pub fn grouped(command: Command, groups: Groups) -> Command {
    command.mut_args(|arg| {
        let flag = arg.get_long().unwrap_or_default();
        let begins = |name: &&str| !name.is_empty() && flag.starts_with(name);
        let named = groups.iter().position(|(_, names)| names.iter().any(begins));
        let others = groups.iter().position(|(_, names)| names.contains(&""));
        let index = named.or(others).expect("one group takes all other flags");
        arg.help_heading(groups[index].0).display_order(index)
    })
}

/// The flags of a command in the order of their groups, and by name within each.
pub fn in_order(command: &Command) -> Vec<&Arg> {
    let mut flags = Vec::from_iter(command.get_arguments());
    flags.sort_by_key(|arg| {
        let group = arg.get_help_heading().map(|_| arg.get_display_order());
        (group, arg.get_long())
    });
    flags
}
