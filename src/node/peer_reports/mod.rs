//! What nodes report to each other about themselves, so that it is known while they are gone.

pub(crate) mod backlogs;
pub(crate) mod stop_notice;
pub(crate) mod stops;
