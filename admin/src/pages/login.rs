//! The login page, and the user who has logged in.

use maud::{DOCTYPE, Html, html};

use super::frame::Frame;

/// The visitor of a page, if the server has a login.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct User {
    /// The visitor's name; empty before the login.
    pub name: String,
    /// Whether the visitor used the login page, and so can log out.
    pub can_log_out: bool,
}

impl Frame {
    /// The visitor's name, and how to log in or out.
    pub(super) fn user(&self) -> Html {
        html! {
            @if let Some(user) = &self.user {
                div class="user" {
                    @if user.name.is_empty() {
                        a href=(self.link(&["login"])) { "Log in" }
                    } @else {
                        span { (user.name) }
                    }
                    @if user.can_log_out {
                        form method="post" action=(self.link(&["logout"])) {
                            button type="submit" { "Log out" }
                        }
                    }
                }
            }
        }
    }
}

/// An empty page that a browser shows while it is redirected to the login. It names an icon,
/// because some browsers otherwise look for one elsewhere.
pub fn before_login(frame: &Frame) -> String {
    let page = html! {
        (DOCTYPE)
        html lang="en" {
            head {
                title { "Log in" }
                link rel="icon" href=(frame.link(&["static", "favicon.svg"]));
            }
        }
    };
    page.into_string()
}

/// The login page. A login leads to `next`; `problem` says why the last one failed.
pub fn login(frame: &Frame, next: &str, problem: Option<&str>) -> String {
    let body = html! {
        h1 { "Log in" }
        @if let Some(problem) = problem { p class="notice bad" role="alert" { (problem) } }
        form method="post" action=(frame.link(&["login"])) class="login" {
            input type="hidden" name="next" value=(next);
            label for="secret" { "Secret" }
            input id="secret" name="secret" type="password" required autofocus
                autocomplete="current-password";
            button type="submit" { "Log in" }
        }
        p { "Secrets and their permissions are defined in the auth file of this server." }
    };
    frame.still_page(None, "Log in", &body)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_head_says_who_has_logged_in() {
        let user = |name: &str, can_log_out| Frame {
            user: Some(User { name: name.to_owned(), can_log_out }),
            ..Frame::default()
        };
        let known = user("<ann>", true).user().into_string();
        assert!(known.contains("&lt;ann&gt;") && known.contains("action=\"/logout\""), "{known}");
        let unknown = user("", false).user().into_string();
        assert!(unknown.contains("href=\"/login\"") && !unknown.contains("Log out"), "{unknown}");
        assert_eq!(Frame::default().user().into_string(), "", "nobody is asked who they are");
    }

    #[test]
    fn where_it_leads_is_text() {
        let page = login(&Frame::default(), "/\"><script>", None);
        assert!(page.contains("value=\"/&quot;&gt;&lt;script&gt;\""), "{page}");
    }
}
