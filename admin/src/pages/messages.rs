//! Messages of a channel, as its nodes have them at this moment.

use grapevine_protocol::documents::{MessageView, MessagesDocument};
use maud::{Markup, html};

use super::frame::Frame;
use super::numbers::{Column, number, table, text};
use super::words::{count, counted};

const COLUMNS: [Column; 5] = [
    text("Message"),
    text("State").means("waiting for a consumer, with one, or deferred"),
    number("Attempts").means("how often it was delivered"),
    number("Bytes"),
    text("Body").means("its beginning; in base64 if it is no text"),
];

/// The page with messages of channel `name` of `topic`, by node.
pub fn messages(
    frame: &Frame,
    (topic, name): (&str, &str),
    nodes: &[(String, MessagesDocument)],
) -> String {
    let rows = nodes.iter().flat_map(|(node, of)| of.messages.iter().map(|it| row(node, it)));
    let shown: usize = nodes.iter().map(|(_, found)| found.messages.len()).sum();
    let body = html! {
        (frame.trail(&[topic, name]))
        h1 { "Messages of " (name) }
        p { "The first of each state on each node. They stay where they are." }
        section {
            h2 { (counted(shown, "message")) }
            @if shown > 0 { (table(&COLUMNS, rows)) }
        }
    };
    frame.still_page(&format!("Messages of {topic} / {name}"), &body)
}

fn row(node: &str, message: &MessageView) -> Markup {
    html! {
        tr {
            th scope="row" { (message.id) div class="small" { (node) } }
            td {
                (message.state.replace('_', " "))
                @if !message.client.is_empty() { div class="small" { (message.client) } }
            }
            td class="n" { (count(message.attempts)) }
            td class="n" { (count(message.bytes)) }
            td { code { (message.body) } }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_body_that_is_a_page_stays_text() {
        let message = MessageView {
            state: "in_flight".into(),
            body: "<script>alert(1)</script>".into(),
            ..MessageView::default()
        };
        let nodes = [("n:1".to_owned(), MessagesDocument { messages: vec![message] })];
        let page = messages(&Frame::default(), ("t", "c"), &nodes);
        assert!(page.contains("&lt;script&gt;alert(1)") && !page.contains("<script>alert"));
        assert!(page.contains("in flight") && page.contains("1 message"), "{page}");
    }
}
