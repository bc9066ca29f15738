//! `-replicas`: how many nodes have each message, by topic.

use grapevine_replication::REPLICAS_MAX;
use regex::Regex;

use super::values::count;

/// One value of `-replicas`: a number for topics that match a pattern (`^orders=3`), or for all
/// others.
#[derive(Clone, Debug)]
pub struct ReplicasRule {
    pattern: Option<Regex>,
    replicas: u8,
}

impl ReplicasRule {
    /// Reads `N` or `PATTERN=N`.
    ///
    /// # Errors
    ///
    /// Not a number from 1 to 7, or not a pattern.
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let (pattern, number) = match text.rsplit_once('=') {
            Some((pattern, number)) => (Some(pattern), number),
            None => (None, text),
        };
        let replicas = u8::try_from(count(number)?).ok();
        let replicas = replicas.filter(|number| (1..=REPLICAS_MAX).contains(number));
        let replicas = replicas.ok_or_else(|| format!("must be [1,{REPLICAS_MAX}]"))?;
        let pattern = pattern.map(crate::pattern).transpose();
        let pattern = pattern.map_err(|error| error.to_string())?;
        Ok(Self { pattern, replicas })
    }

    pub(super) const fn replicas(&self) -> u8 {
        self.replicas
    }

    /// The number for a topic, from the first pattern that matches, or else from the last value
    /// without a pattern.
    pub fn replicas_of(rules: &[Self], topic: &str) -> u8 {
        let fits = |rule: &&Self| rule.pattern.as_ref().is_some_and(|it| it.is_match(topic));
        let others = || rules.iter().rev().find(|rule| rule.pattern.is_none());
        rules.iter().find(fits).or_else(others).map_or(1, |rule| rule.replicas)
    }

    /// The smallest number for any topic.
    pub fn fewest_replicas(rules: &[Self]) -> u8 {
        let others = rules.iter().rev().find(|rule| rule.pattern.is_none());
        let patterns = rules.iter().filter(|rule| rule.pattern.is_some());
        patterns.map(|rule| rule.replicas).fold(others.map_or(1, |rule| rule.replicas), u8::min)
    }

    /// The greatest number for any topic.
    pub fn most_replicas(rules: &[Self]) -> u8 {
        rules.iter().map(|rule| rule.replicas).max().unwrap_or(1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn replicas_of(rules: &[&str], topic: &str) -> u8 {
        let rules: Vec<_> = rules.iter().map(|text| ReplicasRule::parse(text).unwrap()).collect();
        ReplicasRule::replicas_of(&rules, topic)
    }

    #[test]
    fn the_first_pattern_that_fits_wins_and_a_number_alone_is_for_the_others() {
        let rules = ["2", "^orders=3", "orders_old$=1", "a=b=4"];
        for (topic, replicas) in
            [("orders_old", 3), ("old_orders_old", 1), ("logs", 2), ("a=b", 4), ("ab", 2)]
        {
            assert_eq!(replicas_of(&rules, topic), replicas, "{topic}");
        }
        assert_eq!(replicas_of(&[], "logs"), 1);
        assert_eq!(replicas_of(&["^orders=3"], "logs"), 1);
    }

    #[test]
    fn what_is_no_number_and_no_pattern_is_refused() {
        for text in ["0", "8", "-1", "", "^orders=", "^orders=0", "(=2", "two"] {
            assert!(ReplicasRule::parse(text).is_err(), "{text}");
        }
    }
}
