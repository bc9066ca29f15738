//! Retries or cancels jobs for a visitor.

use std::sync::Arc;

use grapevine_admin::pages::Action;
use grapevine_protocol::documents::SeekDocument;
use grapevine_remote::jobs::{JobAction, JobsRequest};
use grapevine_remote::servers::{Unanswered, query_of};

use super::{Change, Report};
use crate::failure::Failure;
use crate::upstreams::Upstreams;

impl Change<'_> {
    /// The report counts the running jobs as waiting.
    pub(crate) async fn change_jobs(
        &self,
        upstreams: &Upstreams,
        is_dry_run: bool,
    ) -> Result<Report, Failure> {
        let action =
            if self.action == Action::Retry { JobAction::Retry } else { JobAction::Cancel };
        let names =
            query_of(&[("topic", self.topic), ("channel", self.channel.unwrap_or_default())]);
        let query = format!("{names}&{}", self.more);
        let nodes = self.any_nodes(upstreams).await?;
        let request = JobsRequest::new(upstreams.servers.clone(), nodes, action, &query);
        let result = match is_dry_run {
            true => request.count(&Arc::default()).await,
            false => request.make(&Arc::default()).await,
        };

        let failed = result.failures().to_vec();
        let mut report = Report { failed, counted_ids: result.counted_ids(), ..Report::default() };
        for (node, found) in result.nodes() {
            let mut counts = SeekDocument { waiting: found.running, ..SeekDocument::default() };
            match action {
                JobAction::Retry => counts.again = found.count,
                JobAction::Cancel => counts.dropped = found.count,
            }
            report.add(vec![(node.clone(), Ok(counts))], &[]);
            if found.held_back > 0 {
                let reason = "the paused topic holds back some of these jobs".to_owned();
                report.failed.push(Unanswered { address: node.clone(), reason, status: None });
            }
        }
        report.or_failure("nsqd", self.not_found())
    }
}
