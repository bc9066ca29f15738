//! Buttons that change something. Each is a plain form, so it works without a script.

use maud::{Html, html};

/// Fields that a form sends along.
pub(super) fn hidden<T: AsRef<str>>(fields: &[(T, T)]) -> Html {
    html! {
        @for (name, value) in fields {
            input type="hidden" name=(name.as_ref()) value=(value.as_ref());
        }
    }
}

/// A form that sends `given` and what is entered in `fields`. `yes` is the label of its button.
pub(super) fn form(to: &str, given: &[(&str, &str)], fields: &Html, yes: &str) -> Html {
    html! {
        form method="post" action=(to) { (hidden(given)) (fields) button type="submit" { (yes) } }
    }
}

/// A button that acts at once, for actions that can be undone.
pub(super) fn button(to: &str, action: &str, label: &str) -> Html {
    form(to, &[("action", action)], &html! {}, label)
}

/// The button that pauses a topic or channel, or resumes it.
pub(super) fn pause(to: &str, is_paused: bool) -> Html {
    if is_paused { button(to, "unpause", "Resume") } else { button(to, "pause", "Pause") }
}

/// A button that opens a form with `fields`, for an action that destroys nothing.
pub(super) fn folded(to: &str, action: &str, label: &str, yes: &str, fields: &Html) -> Html {
    html! {
        details class="ask" {
            summary { (label) "\u{2026}" }
            (form(to, &[("action", action)], fields, yes))
        }
    }
}

/// An input for the name of a topic or channel.
pub(super) fn name_field(name: &str, label: &str, is_required: bool) -> Html {
    html! { p { label {
        (label) " "
        input id=(name) name=(name) required[is_required] maxlength="64" autocomplete="off"
            pattern="[.a-zA-Z0-9_\\-]+(#ephemeral)?"
            title="Up to 64 letters, digits, dots, dashes and underscores";
    } } }
}

/// A question before an action that deletes something, or that clients notice.
pub(super) struct Question<'a> {
    /// The address that the form is sent to.
    pub(super) to: &'a str,
    /// The action and its parameters.
    pub(super) fields: &'a [(&'a str, &'a str)],
    /// The text that opens the question.
    pub(super) label: &'a str,
    /// What screen readers say after the label, where that alone is unclear.
    pub(super) of: &'a str,
    /// What the action will do.
    pub(super) consequence: &'a str,
    /// The label of the button that confirms.
    pub(super) yes: &'a str,
}

impl Question<'_> {
    pub(super) fn ask(&self) -> Html {
        let Self { label, of, .. } = self;
        let name = (!of.is_empty()).then(|| format!("{label} {of}\u{2026}"));
        html! {
            details class="ask grave" {
                summary aria-label=[name] { (label) "\u{2026}" }
                (self.form())
            }
        }
    }

    pub(super) fn form(&self) -> Html {
        html! {
            form method="post" action=(self.to) {
                p { (self.consequence) }
                (hidden(self.fields))
                button type="submit" class="danger" { (self.yes) }
            }
        }
    }
}

/// The usual [`Question`]: its action has no parameters, and `label` is one verb.
pub(super) fn confirm(to: &str, action: &str, label: &str, of: &str, consequence: &str) -> Html {
    let fields = &[("action", action)];
    let yes = &format!("{label} it");
    Question { to, fields, label, of, consequence, yes }.ask()
}

/// A tag beside the name of a paused topic or channel.
pub(super) fn paused(is_paused: bool) -> Html {
    html! { @if is_paused { " " span class="tag paused" { "paused" } } }
}
