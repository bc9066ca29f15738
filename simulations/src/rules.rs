//! The rules in words, from `rules.md`.

use std::sync::LazyLock;

use serde::Serialize;

/// A rule.
#[derive(Clone, Debug, Eq, PartialEq, Serialize)]
pub struct Rule {
    /// Its id, as in [`Violation::rule`](crate::outcome::Violation): `S4`.
    pub id: &'static str,
    /// Short name: `lost-key`.
    pub name: &'static str,
    /// What must hold, why it matters, and common causes of a violation.
    pub meaning: String,
    /// Origin of the rule.
    pub source: String,
}

static ALL: LazyLock<Vec<Rule>> = LazyLock::new(|| {
    let rule = |section: &'static str| {
        let (heading, text) = section.split_once('\n')?;
        let (id, name) = heading.split_once(' ')?;
        let text = text.trim().replace('\n', " ");
        let (meaning, source) = text.rsplit_once(" Source: ")?;
        Some(Rule { id, name, meaning: meaning.to_owned(), source: source.to_owned() })
    };
    let sections = include_str!("../rules.md").split("\n## ").skip(1);
    sections.map(|section| rule(section).expect("a test reads the file")).collect()
});

/// All rules, in display order.
pub fn explained() -> impl Iterator<Item = &'static Rule> {
    ALL.iter()
}

/// All rules that a run can break. Tools check D2 in the source code.
pub fn all() -> impl Iterator<Item = &'static Rule> {
    explained().filter(|rule| rule.id != "D2")
}

/// The name of a rule.
pub(crate) fn name(id: &str) -> &'static str {
    explained().find(|rule| rule.id == id).map_or("", |rule| rule.name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_rule_has_an_id_of_its_own_and_is_explained() {
        let mut ids: Vec<&str> = explained().map(|rule| rule.id).collect();
        ids.sort_unstable();
        ids.dedup();
        assert_eq!(ids.len(), explained().count());
        assert!(explained().all(|rule| rule.meaning.len() > 40 && !rule.name.is_empty()));
    }
}
