//! Parameters that a request has more than once.
//!
//! NSQ takes the first value and ignores the others. A client that sends a list would be told of a
//! success for all of it, so Grapevine's own parameters refuse that.

use std::collections::BTreeMap;

use axum::response::Response;
use grapevine_protocol::documents::ErrorDocument;
use grapevine_protocol::go_json;
use http::StatusCode;

use crate::answer::v1_json_text;
use crate::query::Query;

/// Longest name of a parameter that a refusal repeats, in characters.
const NAME_CHARS_MAX: usize = 64;

/// The parameters of a route that must not have two different values.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum SingleValued {
    /// These ones. Of all others the first value counts, as in NSQ.
    Only(&'static [&'static str]),
    /// All but these lists, whose values the handler reads with [`Query::all`].
    AllBut(&'static [&'static str]),
}

impl SingleValued {
    /// NSQ's rule.
    pub const NONE: Self = Self::Only(&[]);
    /// The rule of Grapevine's own routes.
    pub const ALL: Self = Self::AllBut(&[]);

    /// The first of these parameters that has two different values in `query`.
    pub fn repeated_in(self, query: &Query) -> Option<&str> {
        let mut first_values = BTreeMap::new();
        for (name, value) in query.pairs() {
            let is_single = match self {
                Self::Only(names) => names.contains(&name.as_str()),
                Self::AllBut(lists) => !lists.contains(&name.as_str()),
            };
            if is_single && *first_values.entry(name).or_insert(value) != value {
                return Some(name);
            }
        }
        None
    }

    /// The answer to a request that breaks the rule. A broken query is left to the handler.
    pub(crate) fn refusal(self, query: Option<&str>) -> Option<Response> {
        if self == Self::NONE {
            return None;
        }
        let query = Query::parse(query).ok()?;
        let name = String::from_iter(self.repeated_in(&query)?.chars().take(NAME_CHARS_MAX));
        let message = format!("REPEATED_ARG: {name} takes one value, and the request has several");
        let document = go_json(&ErrorDocument { message: &message });
        Some(v1_json_text(StatusCode::BAD_REQUEST, document.into()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_different_values_of_a_single_valued_parameter_are_a_repeat() {
        let query = Query::parse(Some("a=1&a=1&id=1&id=2&b=1&b=2")).unwrap();
        assert_eq!(SingleValued::NONE.repeated_in(&query), None);
        assert_eq!(SingleValued::ALL.repeated_in(&query), Some("id"));
        assert_eq!(SingleValued::AllBut(&["id"]).repeated_in(&query), Some("b"));
        assert_eq!(SingleValued::Only(&["a"]).repeated_in(&query), None);
        assert_eq!(SingleValued::Only(&["b"]).repeated_in(&query), Some("b"));
    }
}
