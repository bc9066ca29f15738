//! Roles of clients over HTTP.

use grapevine_http::Need;

/// All roles, for error messages.
const ROLES: &str = "lookup, stats, read, publish, consume, admin";

/// The roles in one `http = [...]` of an auth file.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct Roles {
    /// May find producers.
    can_look_up: bool,
    /// May see the statistics of topics and channels.
    can_see_stats: bool,
    /// May see everything.
    can_read: bool,
    /// May publish to every topic.
    can_publish: bool,
    /// May take the messages of every channel.
    can_consume: bool,
    /// May do everything.
    is_admin: bool,
}

impl Roles {
    /// Parses the words of `http`.
    ///
    /// # Errors
    ///
    /// One word is no role. The error names the word and all roles.
    pub fn parse(words: &[String]) -> Result<Self, String> {
        let mut roles = Self::default();
        for word in words {
            match word.as_str() {
                "lookup" => roles.can_look_up = true,
                "stats" => roles.can_see_stats = true,
                "read" => roles.can_read = true,
                "publish" => roles.can_publish = true,
                "consume" => roles.can_consume = true,
                "admin" => roles.is_admin = true,
                _ => return Err(format!("unknown role {word:?} in http; expected one of {ROLES}")),
            }
        }
        Ok(roles)
    }

    /// Whether these roles permit a request with this need.
    pub const fn allow(self, need: Need) -> bool {
        match need {
            Need::Nothing => true,
            Need::Discovery => self.can_look_up || self.allow(Need::Stats),
            Need::Publish => self.can_publish || self.is_admin,
            Need::Consume => self.can_consume || self.is_admin,
            Need::Stats => self.can_see_stats || self.can_read || self.is_admin,
            Need::Read => self.can_read || self.is_admin,
            Need::Admin => self.is_admin,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NEEDS: [Need; 6] =
        [Need::Nothing, Need::Discovery, Need::Publish, Need::Stats, Need::Read, Need::Admin];

    fn roles(words: &[&str]) -> Roles {
        Roles::parse(&words.iter().map(|&word| word.to_owned()).collect::<Vec<_>>()).unwrap()
    }

    #[test]
    fn each_role_allows_what_its_name_says() {
        for (words, allowed) in [
            (&[][..], [true, false, false, false, false, false]),
            (&["lookup"], [true, true, false, false, false, false]),
            (&["publish"], [true, false, true, false, false, false]),
            (&["stats"], [true, true, false, true, false, false]),
            (&["read"], [true, true, false, true, true, false]),
            (&["read", "publish"], [true, true, true, true, true, false]),
            (&["admin"], [true; 6]),
        ] {
            assert_eq!(NEEDS.map(|need| roles(words).allow(need)), allowed, "{words:?}");
        }
        let reason = Roles::parse(&["root".to_owned()]).unwrap_err();
        assert_eq!(
            reason,
            "unknown role \"root\" in http; expected one of lookup, stats, read, publish, \
             consume, admin"
        );
    }
}
