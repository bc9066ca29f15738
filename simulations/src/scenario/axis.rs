//! The values of an open key, which form the x axis of a report.

use std::time::Duration;

use super::key::spelling;
use super::{Scenario, drawn, span};

/// Number of values in a range.
const STEPS: usize = 8;

/// Ranges with at least this ratio are divided into equal ratios, others into equal differences.
const LOGARITHMIC: f64 = 20.0;

/// A key and its values.
#[derive(Clone, Debug, PartialEq)]
pub struct Axis {
    /// The key for [`Scenario::set`]: `fault.0.for`.
    pub path: String,
    /// The values for [`Scenario::set`], in order.
    pub values: Vec<String>,
}

impl Scenario {
    /// The values of a key with a range, `"1s..60s"`, or a list of choices. For repeated tables
    /// such as `[[fault]]` without a number, the first one with this key is used.
    pub fn axis(&self, key: &str) -> Result<Axis, String> {
        let (path, value) =
            find(&self.file, key).ok_or_else(|| format!("there is no key {key:?}"))?;
        let values = match value {
            toml::Value::Array(choices) => choices.iter().map(text_of).collect(),
            toml::Value::String(range) => steps(range),
            _ => None,
        };
        let values = values.filter(|values: &Vec<String>| values.len() > 1);
        let values = values.ok_or_else(|| {
            format!("{key} has one value; give it a range, \"1s..60s\", or choices, [1, 5, 20]")
        })?;
        Ok(Axis { path, values })
    }
}

/// Finds a value and its path, with all indices.
pub(super) fn find<'a>(mut at: &'a toml::Value, key: &str) -> Option<(String, &'a toml::Value)> {
    let mut path = Vec::new();
    let parts: Vec<&str> = key.split('.').collect();
    for (number, part) in parts.iter().enumerate() {
        if let toml::Value::Array(all) = at
            && part.parse::<usize>().is_err()
        {
            let rest = parts[number..].join(".");
            let index = all.iter().position(|item| find(item, &rest).is_some())?;
            path.push(index.to_string());
            at = &all[index];
        }
        at = match at {
            toml::Value::Array(all) => all.get(part.parse::<usize>().ok()?)?,
            other => other.get(spelling(other.as_table()?, part))?,
        };
        path.push((*part).to_owned());
    }
    Some((path.join("."), at))
}

/// A choice as an argument of `--set`.
fn text_of(choice: &toml::Value) -> Option<String> {
    match choice {
        toml::Value::String(text) => Some(text.clone()),
        toml::Value::Integer(_) | toml::Value::Float(_) | toml::Value::Boolean(_) => {
            Some(choice.to_string())
        }
        _ => None,
    }
}

fn steps(range: &str) -> Option<Vec<String>> {
    let (low, high) = range.split_once("..")?;
    let mut texts: Vec<String> = if let Some((low, high)) = span::parse(low).zip(span::parse(high))
    {
        let walk = walk(low.as_secs_f64(), high.as_secs_f64());
        walk.map(|seconds| span::format(Duration::from_millis((seconds * 1e3).round() as u64)))
            .collect()
    } else {
        let is_whole = !low.contains('.') && !high.contains('.');
        let walk = walk(low.trim().parse().ok()?, high.trim().parse().ok()?);
        walk.map(|number| match is_whole {
            true => format!("{number:.0}"),
            false => drawn::rounded(number).to_string(),
        })
        .collect()
    };
    texts.dedup();
    Some(texts)
}

/// [`STEPS`] numbers between two ends.
fn walk(low: f64, high: f64) -> impl Iterator<Item = f64> {
    let is_logarithmic = low > 0.0 && high / low >= LOGARITHMIC;
    (0..STEPS).map(move |step| {
        let share = step as f64 / (STEPS - 1) as f64;
        match is_logarithmic {
            true => low * libm::pow(high / low, share),
            false => low + (high - low) * share,
        }
    })
}

/// A value as a number; times in seconds. `None`: the value is neither.
pub fn number_of(value: &str) -> Option<f64> {
    span::parse(value).map(|time| time.as_secs_f64()).or_else(|| value.trim().parse().ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn axis(key: &str) -> Result<Axis, String> {
        let text = "schema = 1\n[net]\nloss = [0.0, 0.05]\n[topics]\ncount = \"1..100\"\n\
                    [workload]\nchurn = 5.0\n[[fault]]\nat = \"9s\"\ncrash = { node = 1 }\n\
                    [[fault]]\nat = \"10s\"\nfor = \"5s..40s\"\npartition = \"halves\"\n";
        Scenario::parse(text, "mine.toml").unwrap().axis(key)
    }

    #[test]
    fn a_range_is_walked_and_choices_are_taken_one_by_one() {
        let lasts = axis("fault.for").unwrap();
        assert_eq!(lasts.path, "fault.1.for", "the first fault that has it");
        assert_eq!(lasts.values, ["5s", "10s", "15s", "20s", "25s", "30s", "35s", "40s"]);
        assert_eq!(axis("fault.1.for").unwrap(), lasts);
        assert_eq!(axis("topics.count").unwrap().values[..4], ["1", "2", "4", "7"]);
        assert_eq!(axis("net.loss").unwrap().values.len(), 2);
        assert_eq!(number_of("1500ms"), Some(1.5));
        assert_eq!(number_of("0.05"), Some(0.05));
    }

    #[test]
    fn what_is_no_axis_is_refused_in_words() {
        assert!(axis("workload.churn").unwrap_err().contains("has one value"));
        assert!(axis("net.los").unwrap_err().contains("no key \"net.los\""));
    }
}
