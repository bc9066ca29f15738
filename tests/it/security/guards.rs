//! A cluster with every guard on: a gossip key, mutual TLS, AUTH and roles.

mod capture;
mod cluster;
mod commands;
mod denials;
mod load;

use self::capture::Capture;
use self::cluster::{Guarded, SECRET_PREFIX};
use self::load::Load;
use crate::cluster::partition::in_own_network;
use crate::support::{eventually_ok, repeat_during};

/// The beginning of the bodies that are published while the nodes still allow gossip without a key.
const EARLY: &str = "early-body-of-the-test";

/// The beginning of all later bodies, which nobody on the network may read.
const PRIVATE: &str = "private-body-of-the-test";

fn key(id: u8, role: &str) -> String {
    format!("[[key]]\nid = {id}\nkey = \"{}\"\n{role} = true\n", format!("{id:02x}").repeat(32))
}

/// Replaces the key file, and waits until `key status` has exactly these lines about keys at every
/// node. Then waits until messages have passed through all ports again.
#[track_caller]
fn change_keys(cluster: &Guarded, load: &Load, file: &str, lines: &[&str]) {
    cluster.files().write("keys.toml", file);
    for node in cluster.nodes() {
        eventually_ok(&format!("key status says {lines:?}"), || {
            let said = cluster.try_at(node, "key status")?;
            let is_summary = |line: &&str| line.starts_with("key ") || line.starts_with("no key:");
            let found = Vec::from_iter(said.lines().filter(is_summary));
            let fits = |(found, line): (&&str, &&str)| found.starts_with(line);
            let is_done = found.len() == lines.len() && found.iter().zip(lines).all(fits);
            if is_done { Ok(()) } else { Err(said) }
        });
    }
    load.wait_for_round();
}

/// Follows the manual to add a key and to rotate it, and runs every command, all under load.
fn operate() {
    const UNSEALED: &str = "unsealed = true\n";
    const UNUSED: &str = "key 1: all accept it and none uses it";
    let cluster = Guarded::start(&format!("{UNSEALED}{}", key(1, "accept")));
    let load = Load::start(&cluster, EARLY);
    repeat_during(
        || load.step(),
        || {
            load.wait_for_round();
            let both = format!("{UNSEALED}{}", key(1, "use"));
            change_keys(&cluster, &load, &both, &["no key:", "key 1: all use it"]);
            change_keys(&cluster, &load, &key(1, "use"), &["key 1: all use it"]);

            load.set_prefix(PRIVATE);
            load.wait_for_round();
            let added = key(1, "use") + &key(2, "accept");
            change_keys(&cluster, &load, &added, &["key 1: all use it", "key 2: all accept it"]);
            let swapped = key(1, "accept") + &key(2, "use");
            change_keys(&cluster, &load, &swapped, &[UNUSED, "key 2: all use it"]);
            change_keys(&cluster, &load, &key(2, "use"), &["key 2: all use it"]);

            commands::run_all(&cluster, &load);
        },
    );
    load.wait_until_all_is_delivered();
}

#[test]
#[ignore = "needs user and network namespaces, with unshare and ip"]
fn every_command_works_and_no_packet_shows_a_body_or_a_secret() {
    in_own_network(every_command_works_and_no_packet_shows_a_body_or_a_secret, || {
        let capture = Capture::start();
        operate();
        let packets = capture.finish();
        assert!(!packets.showing(EARLY).is_empty(), "replicas without a key are readable");
        for hidden in [PRIVATE, SECRET_PREFIX] {
            let shown = packets.showing(hidden);
            let first = shown[..shown.len().min(10)].join("\n");
            assert!(shown.is_empty(), "{} packets show {hidden:?}:\n{first}", shown.len());
        }
    });
}
