//! Regular work on the topics of this node: checkpoints, syncs, dead letters, missed channels and
//! message ids.

pub(crate) mod checkpointer;
pub(crate) mod dead_letters;
pub(crate) mod disk_watch;
pub(crate) mod id_bits;
pub(crate) mod missed_channels;
pub(crate) mod syncer;

use std::time::Duration;

use grapevine_net::task;
use tokio::time::MissedTickBehavior;

/// The time between two checks that are more frequent only while a node has messages or replicas.
/// Waking the process is most of what an idle node costs.
pub(crate) const IDLE_PERIOD: Duration = Duration::from_secs(1);

/// Runs `check`, which may wait for the disk, each second until it panics.
pub(super) async fn each_second(mut check: impl FnMut() + Send + 'static) {
    let mut ticks = tokio::time::interval(Duration::from_secs(1));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        let Ok(((), again)) = task::blocking(move || (check(), check)).await else { return };
        check = again;
    }
}
