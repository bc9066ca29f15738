//! Tells where a mistake is, and what may have been meant.

/// Least likeness of a name that is offered for a misspelt one; 1 is the same name.
const LIKENESS_MIN: f64 = 0.85;

/// `; did you mean NAME?` with the nearest of `names`. Empty if none is near.
pub fn did_you_mean(word: &str, names: &[String]) -> String {
    let plain = |name: &str| name.to_lowercase().replace(['-', '_'], "");
    let likeness = |name: &&String| strsim::jaro_winkler(&plain(word), &plain(name));
    let near = names.iter().filter(|name| likeness(name) >= LIKENESS_MIN);
    let nearest = near.max_by(|a, b| likeness(a).total_cmp(&likeness(b)));
    nearest.map(|name| format!("; did you mean {name}?")).unwrap_or_default()
}

/// The number of the line with the byte `at`.
pub fn line(text: &str, at: usize) -> usize {
    1 + text.bytes().take(at).filter(|&byte| byte == b'\n').count()
}
