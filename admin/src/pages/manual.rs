//! Where the manual is. It comes as files beside the program, and has no address on the web.

use maud::html;

use super::frame::Frame;
use super::numbers::{table, text};
use super::topics::any_node;

/// The pages that users of the admin need most, with their subjects.
const PAGES: [(&str, &str); 10] = [
    ("tools.md", "This admin, its charts, and the commands"),
    ("coming-from-nsq.md", "The differences from NSQ, the migration, and the way back"),
    ("gossip.md", "How nodes find each other, and why their lookups can differ"),
    ("troubleshooting.md", "Each problem that the admin reports, and what to do"),
    ("queues.md", "Policies, limits, dead letters and replay"),
    ("ordering.md", "Ordering by key, and deduplication"),
    ("operations.md", "Replacing, adding, removing and upgrading nodes, and full disks"),
    ("guarantees.md", "Every way to lose a message, replicas and failover"),
    ("simulation.md", "Simulating outages and network partitions"),
    ("http-api.md", "Every HTTP request"),
];

/// The page about the manual.
pub fn manual(frame: &Frame) -> String {
    let row = |(page, subject): (&str, &str)| {
        html! { tr { th scope="row" { code { "docs/" (page) } } td { (subject) } } }
    };
    let body = html! {
        h1 { "Manual" }
        p {
            "The manual is the folder " code { "docs" } " of the release archive and of the source \
             code. In a terminal, " code { "grapevine help COMMAND" } " describes each command."
        }
        (table(&[text("Page"), text("Subject")], PAGES.map(row)))
        section id="what-if" {
            h2 { "What would an outage cost?" }
            p {
                "This command reads the cluster's nodes, zones, policies and rates, and simulates \
                 the usual outages, such as the loss of a node or a zone. It changes nothing. "
                code { "docs/simulation.md" } " explains its results."
            }
            pre { "grapevine simulate what-if --nsqd-http-address " (any_node(frame)) }
        }
    };
    frame.still_page(None, "Manual", &body)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_named_pages_exist() {
        let docs = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs");
        for (page, _) in PAGES {
            assert!(docs.join(page).is_file(), "{page}");
        }
    }
}
