//! Which task is the driver, and for which topics outputs are being carried out.

use grapevine_protocol::TopicName;

/// What the drivers of a node share. A driver that hangs is replaced, and ends once it returns.
#[derive(Default)]
pub(crate) struct DriverState {
    /// The number of the driver that may take outputs.
    current: u64,
    /// Counts up whenever a driver gets further.
    steps: u64,
    /// The topic of each job that has begun and not ended.
    jobs: Vec<TopicName>,
}

impl DriverState {
    /// Notes that a driver goes on. Returns `false` if it was replaced, and must not.
    pub(crate) const fn step(&mut self, driver: u64) -> bool {
        self.steps += 1;
        self.current == driver
    }

    pub(crate) const fn steps(&self) -> u64 {
        self.steps
    }

    /// Takes the work from the current driver. Returns the number of the next one.
    pub(crate) const fn replace(&mut self) -> u64 {
        self.current += 1;
        self.current
    }

    pub(crate) fn jobs(&self) -> &[TopicName] {
        &self.jobs
    }

    pub(crate) fn begin_job(&mut self, topic: Option<&TopicName>) {
        self.jobs.extend(topic.cloned());
    }

    /// Returns whether that was the last job of its topic.
    pub(crate) fn end_job(&mut self, topic: &TopicName) -> bool {
        self.steps += 1;
        let job = self.jobs.iter().position(|it| it == topic).expect("the job has begun");
        self.jobs.swap_remove(job);
        !self.jobs.contains(topic)
    }
}
