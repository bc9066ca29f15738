//! The frame of all pages. Each page is one file that works offline.

use maud::{DOCTYPE, Html, html};

use crate::case::COMMIT;

const STYLE: &str = include_str!("page.css");

/// Content security policy: nothing is loaded from outside. Scripts may make images.
const POLICY: &str = "default-src 'none'; style-src 'unsafe-inline'; script-src 'unsafe-inline'; \
                      img-src data: blob:";

/// A whole page. `class` selects its styles, and `scripts` follow its body.
pub(crate) fn page(
    title: &str,
    description: &str,
    class: &str,
    body: &Html,
    scripts: &Html,
) -> String {
    let page = html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                meta http-equiv="Content-Security-Policy" content=(POLICY);
                meta name="description" content=(description);
                title { (title) " \u{b7} Grapevine simulation" }
                style { (Html::from_already_escaped_const(STYLE)) }
            }
            body {
                div class=(class) {
                    (body)
                    footer {
                        "Made by " code { "grapevine simulate" } ", commit " code { (COMMIT) }
                        ". This file works offline, and its colours are safe for colour-blind \
                         readers."
                    }
                }
                (scripts)
            }
        }
    };
    page.into_string()
}
