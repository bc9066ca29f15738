//! The classes of random faults.

use serde::Deserialize;

/// Default classes. Cloned disks are left out, since the cluster stops such a node for good.
/// The classes from [`ChaosClass::Core`] on are left out too, so that old seeds keep their plans.
pub(super) const USUAL: [ChaosClass; 32] = {
    use ChaosClass::*;
    [
        Partition, Oneway, Shapes, Flap, Swizzle, Loss, BurstLoss, Delay, Dup, Reorder, Corrupt,
        Truncate, Rate, Mtu, Link, Pause, SlowCpu, Crash, PowerLoss, DiskLoss, Rollback, Move,
        Leave, Clock, Disk, Wire, Junk, Burst, Tombstone, Foreign, Knobs, Buggify,
    ]
};

/// A kind of trouble; the schema describes each. Its number is part of each random choice, so a new
/// one goes to the end.
#[derive(Clone, Copy, Debug, Eq, PartialEq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(in crate::scenario) enum ChaosClass {
    Partition,
    Oneway,
    Shapes,
    Flap,
    Swizzle,
    Loss,
    BurstLoss,
    Delay,
    Dup,
    Reorder,
    Corrupt,
    Truncate,
    Rate,
    Mtu,
    Link,
    #[serde(alias = "freeze")]
    Pause,
    SlowCpu,
    #[serde(alias = "kill")]
    Crash,
    PowerLoss,
    DiskLoss,
    Rollback,
    Clone,
    Move,
    #[serde(alias = "stop")]
    Leave,
    Clock,
    Disk,
    Wire,
    Junk,
    Burst,
    Tombstone,
    Foreign,
    Knobs,
    Buggify,
    Core,
    NoUdp,
    NewAddress,
    Balancer,
    Rot,
    Snapshot,
}
