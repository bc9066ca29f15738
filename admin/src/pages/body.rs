//! The body of a message, laid out if it is JSON.

use maud::{Html, html};

use super::messages::Filter;
use crate::words::{escaped, size};

/// Deeper levels are not indented further, so that the text grows no faster than the body.
const DEPTH_MAX: usize = 12;

/// Shows `text`, which is the beginning of a body of `bytes`, or all of it.
pub(super) fn body(text: &str, encoding: &str, bytes: u64, id: &str, filter: &Filter<'_>) -> Html {
    let is_base64 = encoding == "base64";
    let shown = if is_base64 { text.trim_end_matches('=').len() * 3 / 4 } else { text.len() };
    let is_truncated = (shown as u64) < bytes;
    let json = (!is_base64).then(|| laid_out(text)).flatten();
    html! {
        pre class=[filter.id.is_empty().then_some("short")] tabindex="0" role="group"
            aria-label={ "Body of " (id) } {
            (json.as_deref().unwrap_or(text)) @if is_truncated { "\u{2026}" }
        }
        p class="small" {
            (size(bytes)) @if is_base64 { ", binary, shown in base64" }
            @if is_truncated && filter.id.is_empty() {
                ", truncated. " a href=(format!("?id={}", escaped(id))) { "Whole body of " (id) }
            }
        }
    }
}

/// A JSON object or array with a line for each value. Each line is a piece of the body, so that a
/// search finds it. A parser would also round large numbers and drop repeated keys.
fn laid_out(text: &str) -> Option<String> {
    let is_nested = text.trim_start().starts_with(['{', '[']);
    serde_json::from_str::<serde::de::IgnoredAny>(text).ok().filter(|_| is_nested)?;
    let mut out = String::new();
    let mut depth = 0_usize;
    let mut is_text = false;
    let mut is_escaped = false;
    let mut last = ' ';
    for next in text.chars() {
        if is_text {
            is_text = is_escaped || next != '"';
            is_escaped = !is_escaped && next == '\\';
        } else if next.is_whitespace() {
            if last != ':' || next != ' ' {
                continue;
            }
        } else {
            let has_opened = matches!(last, '{' | '[');
            let closes = matches!(next, '}' | ']');
            depth = depth + usize::from(has_opened) - usize::from(closes);
            if has_opened != closes || last == ',' {
                out.push('\n');
                out.push_str(&"  ".repeat(depth.min(DEPTH_MAX)));
            }
            is_text = next == '"';
            last = next;
        }
        out.push(next);
    }
    Some(out)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_gets_lines_and_keeps_its_values() {
        let text = r#" {"id": 12345678901234567890123, "a":[1,{}],"s":"x,\"{ :"}"#;
        let lines =
            ["{", r#"  "id": 12345678901234567890123,"#, r#"  "a":["#, "    1,", "    {}", "  ],"];
        let wanted = format!("{}\n  {}\n}}", lines.join("\n"), r#""s":"x,\"{ :""#);
        assert_eq!(laid_out(text), Some(wanted));
        assert_eq!([laid_out("{cut"), laid_out("42"), laid_out("]")], [None, None, None]);
    }

    #[test]
    fn a_body_says_if_it_is_cut_or_no_text() {
        let show = |text, encoding, bytes| {
            body(text, encoding, bytes, "ab", &Filter::default()).into_string()
        };
        assert!(show("abc", "utf-8", 9).contains(r#"truncated. <a href="?id=ab">"#));
        let whole = show("/wA=", "base64", 2);
        assert!(whole.contains("shown in base64") && !whole.contains("truncated"), "{whole}");
    }
}
