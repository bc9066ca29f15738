//! Pages about an action that failed on some servers, and about other errors.

use maud::{Html, html};

use super::form::{Question, hidden};
use super::frame::{Frame, Tab};
use super::numbers::{table, text};
use crate::words::counted;

/// The page after an action that failed on some servers: `done`, and `failed` with reasons.
/// `notice`: what the first have done. `again`: the fields of the form, if it can be sent twice
/// without harm.
pub fn outcome(
    frame: &Frame,
    what: &str,
    done: &[String],
    notice: Option<&str>,
    failed: &[(String, String)],
    back: &str,
    again: Option<&[(String, String)]>,
) -> String {
    let body = html! {
        h1 { (what) ": not done everywhere" }
        section {
            h2 { "Not done by " (counted(failed.len(), "server")) }
            (table(&[text("Server"), text("Error")], failed.iter().map(|(server, reason)| html! {
                tr { th scope="row" { (server) } td class="bad" { (reason) } }
            })))
        }
        section {
            h2 { "Done by " (counted(done.len(), "server")) }
            @if let Some(notice) = notice { p { (notice) } }
            ul class="plain" { @for server in done { li { (server) } } }
        }
        div class="actions" {
            @if let Some(fields) = again {
                form method="post" { (hidden(fields)) button type="submit" { "Try again" } }
            }
            a class="button" href=(back) { "Back" }
        }
    };
    frame.still_page(Some(Tab::Topics), what, &body)
}

/// The page for a request that failed or was refused.
pub fn problem(frame: &Frame, what: &str, advice: &str) -> String {
    frame.still_page(Some(Tab::Topics), what, &unknown(frame, what, advice))
}

/// Says that something is not there, and offers a search.
pub(super) fn unknown(frame: &Frame, what: &str, advice: &str) -> Html {
    html! {
        h1 { (what) }
        p { (advice) }
        (frame.left_out(None))
        form class="search" method="get" action=(frame.link(&["channels"])) {
            label for="q" { "Find a topic or channel" }
            input id="q" name="q" type="search" autocomplete="off";
            button type="submit" { "Find" }
        }
        p { a href=(frame.home()) { "All topics" } }
    }
}

/// The question before the dead letters with these `ids` are dropped. It names them as the list
/// has `shown` them. `filter` has the fields of that list's search.
pub fn drop_letters(
    frame: &Frame,
    [topic, channel]: [&str; 2],
    (ids, shown): (&[&str], &[&str]),
    filter: &[(&str, &str)],
) -> String {
    let to = &frame.link(&["topics", topic, channel]);
    let title = format!("Drop {} of {topic} / {channel}?", counted(ids.len(), "dead letter"));
    let letters = &ids.join(",");
    let fields = &[&[("action", "drop"), ("letters", letters)], filter].concat();
    let consequence = &format!("Deletes {}. This cannot be undone.", shown.join(", "));
    let (yes, no) =
        if ids.len() == 1 { ("Drop it", "Keep it") } else { ("Drop them", "Keep them") };
    let question = Question { to, fields, label: "", of: "", consequence, yes };
    let body = html! {
        h1 { (title) }
        (question.form())
        p { a href=(format!("{to}/dead")) { (no) } }
    };
    frame.still_page(Some(Tab::Channels), &title, &body)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_did_it_and_who_did_not_is_named() {
        let failed = [("b:1".to_owned(), "no answer within 5s".to_owned())];
        let done = ["a:1".to_owned()];
        let fields = [("action".to_owned(), "pause".to_owned())];
        let page =
            outcome(&Frame::default(), "Pause t", &done, None, &failed, "/topics/t", Some(&fields));
        assert!(page.contains("Not done by 1 server") && page.contains("no answer within 5s"));
        assert!(page.contains("<li>a:1</li>") && page.contains("href=\"/topics/t\""));
        assert!(page.contains("value=\"pause\"") && page.contains("Try again"));
    }
}
