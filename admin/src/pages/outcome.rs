//! Pages about an action that failed on some servers, and about other errors.

use grapevine_protocol::documents::SeekDocument;
use maud::html;

use super::frame::Frame;
use super::numbers::{table, text};
use super::words::{count, counted};

/// The page after an action that failed on some servers: `done`, and `failed` with reasons.
pub fn outcome(
    frame: &Frame,
    what: &str,
    done: &[String],
    failed: &[(String, String)],
    back: &str,
) -> String {
    let body = html! {
        h1 { (what) ": not done everywhere" }
        section {
            h2 { "Not done by " (counted(failed.len(), "server")) }
            (table(&[text("Server"), text("It says")], failed.iter().map(|(server, reason)| html! {
                tr { th scope="row" { (server) } td class="bad" { (reason) } }
            })))
        }
        section {
            h2 { "Done by " (counted(done.len(), "server")) }
            ul class="plain" { @for server in done { li { (server) } } }
        }
        p { a href=(back) { "Back" } }
    };
    frame.still_page(what, &body)
}

/// The page for a request that failed or was refused.
pub fn problem(frame: &Frame, what: &str, advice: &str) -> String {
    let body = html! {
        h1 { (what) }
        p { (advice) }
        p { a href=(frame.home()) { "All topics" } }
    };
    frame.still_page(what, &body)
}

/// The question before a channel moves to the place `to`, with what that would do.
pub fn replay(
    frame: &Frame,
    (topic, channel): (&str, &str),
    to: &str,
    counts: &SeekDocument,
) -> String {
    let (back, what) =
        (frame.link(&["topics", topic, channel]), format!("Move {topic} / {channel} to {to}?"));
    let body = html! {
        h1 { (what) }
        p { "Finished messages that come again: " (count(counts.again)) }
        p { "Unfinished messages that are dropped for good: " (count(counts.dropped)) }
        p { "Messages that wait afterwards: " (count(counts.waiting)) }
        form method="post" action=(back) {
            input type="hidden" name="action" value="seek";
            input type="hidden" name="to" value=(to);
            button type="submit" class="danger" { "Go there" }
        }
        p { a href=(back) { "Leave the channel where it is" } }
    };
    frame.still_page(&what, &body)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_did_it_and_who_did_not_is_named() {
        let failed = [("b:1".to_owned(), "no answer within 5s".to_owned())];
        let done = ["a:1".to_owned()];
        let page = outcome(&Frame::default(), "Pause t", &done, &failed, "/topics/t");
        assert!(page.contains("Not done by 1 server") && page.contains("no answer within 5s"));
        assert!(page.contains("<li>a:1</li>") && page.contains("href=\"/topics/t\""));
    }
}
