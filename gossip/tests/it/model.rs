//! The rules of a node state, tested with loss, repetition and any order of messages. Wrong rules
//! are tested too, to prove that the checks find them.

use std::collections::BTreeMap;

use grapevine_gossip::ProducerId;
use grapevine_gossip::node_state::{Applied, Delta, Key, NodeState, Snapshot, Value};
use rand::{RngExt, SeedableRng};
use rand_xoshiro::Xoshiro256PlusPlus;

const KEYS: usize = 12;
const REPLICAS: usize = 4;
const STEPS: usize = 600;
const SHORT_RUN: u64 = 100;
const LONG_RUN: u64 = 2000;
/// Writes that fit one message.
const OPS_MAX: usize = 3;

/// Wrong rules, each tested alone.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Mutant {
    None,
    DeltaOverGap,
    DeltaBelowFloor,
    NoResetOnNewEpoch,
    CutSnapshot,
    CutDeltaClaimsHead,
    OlderEpochAccepted,
    EpochReusedAtRestart,
    SnapshotSwappedIn,
}

#[derive(Clone, Debug)]
enum Message {
    Delta(Delta),
    Snapshot(Snapshot),
}

type Log = BTreeMap<u64, (Key, Option<Value>)>;

struct Model {
    mutant: Mutant,
    rng: Xoshiro256PlusPlus,
    owner: NodeState,
    logs: BTreeMap<u64, Log>,
    remote_states: Vec<NodeState>,
    in_transit: Vec<(usize, Message)>,
    /// The epoch each remote state was last seen in, and the version of each key it has shown in
    /// it.
    shown: Vec<(u64, BTreeMap<Key, u64>)>,
}

impl Model {
    fn new(seed: u64, mutant: Mutant) -> Self {
        let remote_states = (0..REPLICAS).map(|_| NodeState::default()).collect();
        let rng = Xoshiro256PlusPlus::seed_from_u64(seed);
        let logs = BTreeMap::from([(1, Log::new())]);
        Self {
            mutant,
            rng,
            owner: NodeState::new(1),
            logs,
            remote_states,
            in_transit: Vec::new(),
            shown: vec![(0, BTreeMap::new()); REPLICAS],
        }
    }

    fn write(&mut self) {
        let key = Key::new(ProducerId(0), &format!("k{}", self.rng.random_range(0..KEYS)), "");
        let tombstoned_at_ns = Some(self.rng.random_range(0..1000));
        let value = self.rng.random_bool(0.5).then_some(Value::Registered { tombstoned_at_ns });
        if self.owner.write(key.clone(), value.clone()) {
            let log = self.logs.entry(self.owner.epoch).or_default();
            log.insert(self.owner.ver, (key, value));
        }
    }

    fn restart(&mut self) {
        let reused = self.mutant == Mutant::EpochReusedAtRestart;
        let epoch = self.owner.epoch + u64::from(!reused);
        self.owner = NodeState::new(epoch);
        self.logs.insert(epoch, Log::new());
        for _ in 0..3 {
            self.write();
        }
    }

    /// The owner or a random remote state sends `to` what it lacks.
    fn answer(&mut self, to: usize) {
        let from = self.rng.random_range(0..=REPLICAS);
        let source = self.remote_states.get(from).unwrap_or(&self.owner);
        let asker = &self.remote_states[to];
        if source.epoch == 0 || source.epoch < asker.epoch {
            return;
        }
        let mut have = if source.epoch == asker.epoch { asker.ver } else { 0 };
        if self.rng.random_bool(0.4) {
            // A broadcast starts from the version that others are assumed to have.
            have = self.rng.random_range(source.floor..=source.ver);
        }
        let mut delta = source.delta_since(have, OPS_MAX, usize::MAX);
        if let Some(delta) = delta.as_mut()
            && self.mutant == Mutant::CutDeltaClaimsHead
        {
            delta.to = source.ver;
        }
        if delta.is_none() && self.mutant == Mutant::DeltaBelowFloor {
            let Snapshot { epoch, ver, mut ops, .. } = source.snapshot();
            ops.retain(|op| op.ver > have);
            delta = Some(Delta { epoch, from: have, to: ver, floor: 0, ops });
        }
        let message = match delta {
            Some(delta) => Message::Delta(delta),
            None => {
                let mut snapshot = source.snapshot();
                if self.mutant == Mutant::CutSnapshot {
                    snapshot.ops.truncate(OPS_MAX);
                }
                Message::Snapshot(snapshot)
            }
        };
        if !self.rng.random_bool(0.15) {
            self.in_transit.push((to, message));
        }
    }

    /// Delivers a random message, and sometimes keeps it to deliver it again.
    fn deliver(&mut self) -> Result<(), String> {
        if self.in_transit.is_empty() {
            return Ok(());
        }
        let at = self.rng.random_range(0..self.in_transit.len());
        let again = self.rng.random_bool(0.2);
        let (to, message) =
            if again { self.in_transit[at].clone() } else { self.in_transit.swap_remove(at) };
        self.apply(to, message);
        self.check(to)
    }

    fn apply(&mut self, to: usize, message: Message) -> Applied {
        let remote = &mut self.remote_states[to];
        match message {
            Message::Delta(mut delta) => {
                match self.mutant {
                    Mutant::DeltaOverGap if delta.epoch == remote.epoch => {
                        delta.from = delta.from.min(remote.ver);
                    }
                    Mutant::NoResetOnNewEpoch if delta.epoch > remote.epoch && delta.from == 0 => {
                        remote.epoch = delta.epoch;
                    }
                    Mutant::OlderEpochAccepted if delta.epoch < remote.epoch => {
                        *remote = NodeState::default();
                    }
                    _ => {}
                }
                remote.apply_delta(&delta)
            }
            Message::Snapshot(snapshot) => {
                let is_newer = (snapshot.epoch, snapshot.ver) > (remote.epoch, remote.ver);
                if self.mutant == Mutant::SnapshotSwappedIn && is_newer {
                    *remote = NodeState::default();
                }
                remote.apply_snapshot(&snapshot)
            }
        }
    }

    /// Checks that every entry of a remote state was written (S3), that none is missing up to its
    /// version (S4), and that no key goes back to an older write (S5).
    fn check(&mut self, at: usize) -> Result<(), String> {
        let remote = &self.remote_states[at];
        if remote.epoch == 0 {
            return Ok(());
        }
        let (epoch, shown) = &mut self.shown[at];
        if *epoch != remote.epoch {
            *epoch = remote.epoch;
            *shown = BTreeMap::new();
        }
        for (key, entry) in remote.entries() {
            let before = shown.insert(key.clone(), entry.ver).unwrap_or(0);
            if before > entry.ver {
                return Err(format!("{key:?} went back from {before} to {}", entry.ver));
            }
        }
        let log = self.logs.get(&remote.epoch).ok_or("an epoch that never was")?;
        for (key, entry) in remote.entries() {
            if log.get(&entry.ver) != Some(&(key.clone(), entry.value.clone())) {
                return Err(format!("{key:?} at {} was never written", entry.ver));
            }
        }
        let mut last: BTreeMap<&Key, (u64, bool)> = BTreeMap::new();
        for (&ver, (key, value)) in log {
            last.insert(key, (ver, value.is_some()));
        }
        for (key, (ver, is_live)) in last.into_iter().filter(|(_, (ver, _))| *ver <= remote.ver) {
            let held = remote.entry(key).map(|entry| entry.ver);
            let is_forgotten = !is_live && ver <= remote.floor && held.is_none();
            if held != Some(ver) && !is_forgotten {
                return Err(format!("{key:?}: written at {ver}, held as {held:?}"));
            }
        }
        Ok(())
    }

    fn run(mut self) -> Result<(), String> {
        let mut epochs = [0; REPLICAS];
        for _ in 0..STEPS {
            match self.rng.random_range(0..100) {
                0..25 => self.write(),
                25..28 => {
                    let ver = self.rng.random_range(0..=self.owner.ver);
                    self.owner.forget_deletions(ver);
                }
                28 => self.restart(),
                29..60 => {
                    let to = self.rng.random_range(0..REPLICAS);
                    self.answer(to);
                }
                _ => self.deliver()?,
            }
            for (epoch, remote) in epochs.iter_mut().zip(&self.remote_states) {
                if remote.epoch < *epoch {
                    return Err("an older epoch came back".to_owned());
                }
                *epoch = remote.epoch;
            }
        }
        for at in 0..REPLICAS {
            for _ in 0..KEYS {
                let have = &self.remote_states[at];
                let have = if have.epoch == self.owner.epoch { have.ver } else { 0 };
                let message = match self.owner.delta_since(have, usize::MAX, usize::MAX) {
                    Some(delta) => Message::Delta(delta),
                    None => Message::Snapshot(self.owner.snapshot()),
                };
                self.apply(at, message);
            }
            if !self.remote_states[at].live().eq(self.owner.live()) {
                return Err("the replica does not catch up".to_owned());
            }
        }
        Ok(())
    }
}

fn first_caught(mutant: Mutant, seeds: u64) -> Option<(u64, String)> {
    (0..seeds).find_map(|seed| Some((seed, Model::new(seed, mutant).run().err()?)))
}

#[test]
fn no_order_loss_or_repetition_of_messages_makes_a_copy_wrong() {
    assert_eq!(first_caught(Mutant::None, SHORT_RUN), None);
}

#[test]
#[ignore = "a long run; .ci/run runs it"]
fn long_run_of_the_right_rules() {
    assert_eq!(first_caught(Mutant::None, LONG_RUN), None);
}

#[test]
fn every_wrong_rule_is_found() {
    for mutant in [
        Mutant::DeltaOverGap,
        Mutant::DeltaBelowFloor,
        Mutant::NoResetOnNewEpoch,
        Mutant::CutSnapshot,
        Mutant::CutDeltaClaimsHead,
        Mutant::OlderEpochAccepted,
        Mutant::EpochReusedAtRestart,
        Mutant::SnapshotSwappedIn,
    ] {
        let caught = first_caught(mutant, LONG_RUN);
        println!("{mutant:?}: {caught:?}");
        assert!(caught.is_some(), "{mutant:?} passes {LONG_RUN} seeds");
    }
}
