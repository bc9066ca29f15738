//! Scenarios that are built into the program.

use crate::scenario::Scenario;

/// A built-in scenario.
#[derive(Clone, Copy, Debug)]
pub struct Builtin {
    /// Its name, for `simulate run NAME`.
    pub name: &'static str,
    /// Content of its file.
    pub text: &'static str,
}

impl Builtin {
    /// Whether it tests Grapevine's own code, rather than showing an outage to a user.
    pub(crate) fn is_for_developers(&self) -> bool {
        FOR_DEVELOPERS.contains(&self.name)
    }
}

/// Declares the built-in scenarios by their file names.
macro_rules! builtins {
    (for users: $($user:literal)*; for developers: $($developer:literal)*) => {
        const FOR_DEVELOPERS: &[&str] = &[$($developer),*];
        builtins!($($user)* $($developer)*);
    };
    ($($name:literal)*) => {
        const ALL: &[Builtin] = &[$(Builtin {
            name: $name,
            text: include_str!(concat!("../../scenarios/builtin/", $name, ".toml")),
        }),*];
    };
}

builtins! {
    for users:
    "split-brain"
    "partition-5"
    "kill-9"
    "asymmetric-minority"
    "flapping-link"
    "rolling-restart"
    "cold-start"
    "gc-pause"
    "lossy-network"
    "wan-two-regions"
    "clock-skew"
    "cloned-disk"
    "hundred";

    for developers:
    "swarm"
    "bad-network"
    "broker"
    "policies"
    "order"
    "bad-disks"
    "handovers"
    "copies"
    "procedures"
    "homes"
    "settings"
    "sick"
    "ordinary-day"
    "gateways"
    "growth"
    "jobs"
    "year"
    "fleet"
    "replays"
    "everything"
}

/// All built-in scenarios, in display order.
pub fn list() -> &'static [Builtin] {
    ALL
}

/// Finds a built-in scenario by its name.
pub fn find(name: &str) -> Option<Scenario> {
    let builtin = ALL.iter().find(|builtin| builtin.name == name)?;
    // A test parses each of them.
    Scenario::parse(builtin.text, builtin.name).ok()
}
