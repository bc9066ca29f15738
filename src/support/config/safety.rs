//! `-safety`: one setting for what an acknowledged message survives.

use std::fmt;
use std::str::FromStr;

use grapevine_syntax::parse_policies;

use super::{Durability, Options, ReplicasRule};

/// What an acknowledged message survives. Each level includes those before it.
#[derive(Clone, Copy, Debug, Default, Eq, Ord, PartialEq, PartialOrd)]
pub enum Safety {
    /// A crash of the process.
    #[default]
    Process,
    /// The loss of one machine.
    Machine,
    /// A power failure of all machines.
    Power,
}

impl Safety {
    /// The lowest replication factor, and the lowest `-min-replicas`.
    pub const fn replicas_min(self) -> u8 {
        match self {
            Self::Process => 1,
            Self::Machine | Self::Power => 2,
        }
    }

    /// Checks that no policy in a valid text has too low a replication factor.
    ///
    /// # Errors
    ///
    /// One line that names the policy and both settings.
    pub fn check_policies(self, text: &str) -> Result<(), String> {
        for (number, policy) in (1..).zip(parse_policies(text)?.iter()) {
            if let Some(factor) = policy.rules.replicas.filter(|it| *it < self.replicas_min()) {
                return Err(format!(
                    "policy {number}: replicas = {factor} contradicts safety = \"{self}\", which \
                     needs at least {}",
                    self.replicas_min()
                ));
            }
        }
        Ok(())
    }
}

impl FromStr for Safety {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            "process" => Ok(Self::Process),
            "machine" => Ok(Self::Machine),
            "power" => Ok(Self::Power),
            _ => Err(format!("'{text}' is none of process, machine, power")),
        }
    }
}

impl fmt::Display for Safety {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Process => "process",
            Self::Machine => "machine",
            Self::Power => "power",
        })
    }
}

impl Options {
    /// Raises `-replicas`, `-min-replicas` and `-durability` to what `-safety` needs. They count as
    /// given from then on, so that `GET /config` shows them.
    ///
    /// # Errors
    ///
    /// One of them was given with a lower value. The line names both flags.
    pub fn apply_safety(&mut self) -> Result<(), String> {
        self.check_safety()?;
        let safety = self.safety;
        if safety == Safety::Process {
            return Ok(());
        }
        self.min_replicas = self.min_replicas.max(safety.replicas_min().into());
        let given = &mut self.basics.given;
        given.insert("min-replicas".to_owned(), vec![self.min_replicas.to_string()]);

        let rules = given.entry("replicas".to_owned()).or_default();
        if rules.iter().all(|rule| rule.contains('=')) {
            let rule = self.min_replicas.to_string();
            if rules.is_empty() {
                self.replicas.clear();
            }
            let parsed = ReplicasRule::parse(&rule);
            self.replicas.push(parsed.map_err(|why| format!("--min-replicas {why}"))?);
            rules.push(rule);
        }

        if safety == Safety::Power {
            self.durability = Durability::Fsync;
            given.insert("durability".to_owned(), vec!["fsync".to_owned()]);
        }
        Ok(())
    }

    fn check_safety(&self) -> Result<(), String> {
        let safety = self.safety;
        let given = |flag: &str| self.basics.given.get(flag).map_or(&[][..], Vec::as_slice);
        if given("safety").is_empty() {
            return Ok(());
        }
        let refuse = |flag: &str, value: &str, needed: &str| {
            Err(format!("--{flag}={value} contradicts --safety={safety}, which needs {needed}"))
        };
        let least = safety.replicas_min();
        let at_least = format!("at least {least}");
        for (rule, text) in self.replicas.iter().zip(given("replicas")) {
            if rule.replicas() < least {
                return refuse("replicas", text, &at_least);
            }
        }
        if let Some(text) = given("min-replicas").last()
            && self.min_replicas < least.into()
        {
            return refuse("min-replicas", text, &at_least);
        }
        match (given("durability").last(), self.durability, safety) {
            (Some(text), Durability::Memory | Durability::Os, Safety::Power) => {
                refuse("durability", text, "fsync")
            }
            (Some(text), Durability::Memory, _) => refuse("durability", text, "os or fsync"),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Invocation, ServerOptions as _};

    fn options(flags: &str) -> Result<Box<Options>, String> {
        match Options::parse_like_go(flags.split(' ').map(str::to_owned)) {
            Ok(Invocation::Run(options, _)) => Ok(options),
            Ok(other) => panic!("{other:?}"),
            Err(error) => Err(error.to_string()),
        }
    }

    #[test]
    fn a_level_raises_what_is_not_given_and_leaves_what_is_higher() {
        for (flags, expected) in [
            ("-safety=process", (1, 1, 1, Durability::Os)),
            ("-safety=machine", (2, 2, 2, Durability::Os)),
            ("-safety=power", (2, 2, 2, Durability::Fsync)),
            ("-safety=machine -replicas=3 -durability=fsync", (3, 3, 2, Durability::Fsync)),
            ("-safety=machine -replicas=^orders=3", (2, 3, 2, Durability::Os)),
            ("-safety=machine -min-replicas=3", (3, 3, 3, Durability::Os)),
        ] {
            let options = options(flags).unwrap();
            let factor = |topic| ReplicasRule::replicas_of(&options.replicas, topic);
            let found = (factor("t"), factor("orders"), options.min_replicas, options.durability);
            assert_eq!(found, expected, "{flags}");
        }
    }

    #[test]
    fn a_contradiction_is_refused_with_both_names() {
        for (safety, other) in [
            ("safety=machine", "replicas=1"),
            ("safety=machine", "replicas=^logs=1"),
            ("safety=machine", "min-replicas=1"),
            ("safety=power", "durability=os"),
            ("safety=process", "durability=memory"),
        ] {
            let error = options(&format!("-{safety} -{other}")).unwrap_err();
            assert!(error.contains(&format!("--{other} contradicts --{safety}")), "{error}");
        }
        let policy = "[[policy]]\ntopic = '*'\nreplicas = 1\n";
        assert!(Safety::Machine.check_policies(policy).unwrap_err().contains("safety"));
        assert_eq!(Safety::Process.check_policies(policy), Ok(()));
    }
}
