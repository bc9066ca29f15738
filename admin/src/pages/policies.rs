//! The policies of topics and channels, and which nodes have them.

use grapevine_protocol::documents::PolicyDocument;
use maud::{Html, html};

use super::form::{Question, hidden};
use super::frame::{Frame, Tab};
use crate::words::counted;

/// What an empty editor shows.
const EXAMPLE: &str = "[[policy]]\ntopic = \"orders\"\nchannel = \"*\"\nmax_attempts = 10";

/// A text that was not saved.
#[derive(Clone, Copy, Debug)]
pub struct Draft<'a> {
    /// The text, which the editor keeps.
    pub text: &'a str,
    /// Why it was refused.
    pub why: &'a str,
    /// If it may drop messages: its checksum. A form with this checksum saves this text only.
    pub warned_of: Option<&'a str>,
}

/// The page with the policies of all `nodes`, which usually have the same.
pub fn policies(
    frame: &Frame,
    nodes: &[(String, PolicyDocument)],
    draft: Option<Draft<'_>>,
) -> String {
    let mut versions: Vec<&PolicyDocument> = nodes.iter().map(|(_, document)| document).collect();
    versions.sort_by(|a, b| (b.version, &b.text).cmp(&(a.version, &a.text)));
    versions.dedup();
    let having = |document: &PolicyDocument| {
        let having = nodes.iter().filter(|(_, of)| of == document);
        having.map(|(node, _)| node.as_str()).collect::<Vec<_>>()
    };
    // The editor has the text already.
    let is_repeated = frame.may_change && draft.is_none() && versions.len() == 1;
    let body = html! {
        h1 { "Policies" }
        p { "Policies set limits, expiry, retention, replicas and dead letters for topics and \
            channels. A queue gets each setting from the first matching policy that has it." }
        (frame.left_out(None))
        @if let Some(newest) = versions.first().filter(|_| frame.may_change) {
            (editor(frame, newest, draft))
        }
        @if versions.len() > 1 && frame.done.is_none() {
            p class="notice bad" role="status" {
                "The nodes do not have the same policies yet. A change takes a few seconds to \
                 reach all of them."
            }
        }
        @for document in versions {
            @let nodes = having(document);
            section {
                h2 { "On " (counted(nodes.len(), "node")) }
                @if document.text.is_empty() { p { "There are no policies." } }
                @else if !is_repeated { pre { (document.text) } }
                p class="small" {
                    (nodes.join(", ")) "."
                    @if !document.text.is_empty() { " Set by " (document.origin) "." }
                }
            }
        }
    };
    frame.still_page(Some(Tab::Policies), "Policies", &body)
}

fn editor(frame: &Frame, newest: &PolicyDocument, draft: Option<Draft<'_>>) -> Html {
    let to = &frame.link(&["policies"]);
    let version = &newest.version.to_string();
    let fields = &[("action", "policy"), ("version", version)];
    html! {
        @if let Some(draft) = draft { p class="notice bad" role="alert" { (draft.why) } }
        form class="editor" method="post" action=(to) {
            (hidden(fields))
            label for="text" { "The policies, in TOML" }
            // Browsers drop a line break at the start of a text area.
            textarea id="text" name="text" rows="14" required spellcheck="false"
                placeholder=(EXAMPLE) {
                "\n" (draft.map_or(&*newest.text, |draft| draft.text))
            }
            p class="small" {
                code { "topic" } " and " code { "channel" } " are patterns with *. Settings: "
                code { "max_messages, max_bytes, overflow, message_ttl, retention, replicas, \
                        max_attempts, backoff, max_rate, max_in_flight, in_order, key, once, id, \
                        scope" }
                ". " code { "overflow" } " is \"reject\" or \"drop_oldest\". The second drops \
                waiting messages at once, and so does " code { "message_ttl" } "."
            }
            @if let Some(checksum) = draft.and_then(|draft| draft.warned_of) {
                (hidden(&[("warned_of", checksum)]))
                button type="submit" class="danger" { "Save, and drop messages" }
            } @else {
                button type="submit" { "Save on all nodes" }
            }
        }
        @if !newest.text.is_empty() {
            div class="actions" { (Question {
                to,
                fields: &[fields[0], fields[1], ("remove", "all")],
                label: "Remove all policies",
                of: "",
                consequence: &format!(
                    "Removes {} on all nodes. Finished messages that were kept by retention are \
                     deleted.",
                    counted(newest.text.matches("[[policy]]").count(), "policy block")
                ),
                yes: "Remove them",
            }.ask()) }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_with_the_same_policies_are_shown_together() {
        let document = |version, text: &str| PolicyDocument {
            version,
            origin: "<b>".to_owned(),
            text: text.to_owned(),
        };
        let new = document(2, "# new");
        let nodes = [("a:1", new.clone()), ("b:1", document(1, "# old")), ("c:1", new)];
        let nodes = nodes.map(|(node, document)| (node.to_owned(), document));
        let page = policies(&Frame::default(), &nodes, None);
        assert!(page.contains("On 2 nodes") && page.contains("a:1, c:1"), "{page}");
        assert!(page.find("# new") < page.find("# old") && page.contains("not have the same"));
        assert!(!page.contains("<b>"), "{page}");
    }
}
