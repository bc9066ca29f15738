//! Reads one key of a scenario file, and draws its value if that is open.

use std::ops::RangeInclusive;
use std::time::Duration;

use toml::Value;

use super::drawn::{Drawn, PlanRng, Scalar, When};
use super::error::{Checked, KeyError};

/// Keys that have a second name. The first one names the random choices, so both give one plan.
pub(super) const ALIASES: [(&str, &str); 7] = [
    ("crash", "kill"),
    ("leave", "stop"),
    ("pause", "freeze"),
    ("start", "join"),
    ("per_input", "per_message"),
    ("enter", "p_enter"),
    ("exit", "p_exit"),
];

/// The name under which `table` has the key `name`, or else `name` itself.
pub(super) fn spelling<'a>(table: &toml::Table, name: &'a str) -> &'a str {
    let pairs = ALIASES.into_iter().map(<[&str; 2]>::from);
    let others = pairs.filter(|pair| pair.contains(&name)).flatten();
    [name].into_iter().chain(others).find(|name| table.contains_key(*name)).unwrap_or(name)
}

/// A key, whether the file has it or not. A value of a wrong type counts as missing:
/// [`schema::check_file`](super::schema::check_file) has refused such a file before.
#[derive(Clone, Debug)]
pub(super) struct Key<'a> {
    value: Option<&'a Value>,
    /// For errors: `fault.2.crash.restart`.
    path: String,
    /// With `ids` it names the random choice: `fault.crash.restart`. A change of either gives each
    /// seed another plan.
    place: String,
    ids: Vec<u64>,
    rng: PlanRng,
}

impl<'a> Key<'a> {
    /// The whole file.
    pub(super) fn root(file: &'a Value, rng: PlanRng) -> Self {
        Self { value: Some(file), path: String::new(), place: String::new(), ids: Vec::new(), rng }
    }

    /// A key of this table.
    pub(super) fn get(&self, name: &str) -> Self {
        let table = self.value.and_then(Value::as_table);
        let written = table.map_or(name, |table| spelling(table, name));
        let join = |to: &str, name| if to.is_empty() { name } else { format!("{to}.{name}") };
        let path = join(&self.path, written.to_owned());
        let place = join(&self.place, name.to_owned());
        Self { value: table.and_then(|table| table.get(written)), path, place, ..self.clone() }
    }

    /// The names of the keys of this table.
    pub(super) fn names(&self) -> impl Iterator<Item = &'a str> {
        let table = self.value.and_then(Value::as_table);
        table.into_iter().flat_map(|table| table.keys()).map(String::as_str)
    }

    /// The items of this list. Each has random choices of its own.
    pub(super) fn items(&self) -> impl Iterator<Item = Self> {
        let all = self.value.and_then(Value::as_array).into_iter().flatten().zip(0..);
        all.map(|(value, index)| Self {
            value: Some(value),
            path: format!("{}.{index}", self.path),
            ..self.repetition(index)
        })
    }

    /// The same key, with other random choices for each number.
    pub(super) fn repetition(&self, number: u64) -> Self {
        Self { ids: [&self.ids[..], &[number]].concat(), ..self.clone() }
    }

    /// The same key, with the random choice of another place.
    pub(super) fn drawn_as(self, place: &str) -> Self {
        Self { place: place.to_owned(), ..self }
    }

    /// The two items of this list, with the random choices of the places `names` below `place`.
    pub(super) fn pair(&self, place: &str, names: [&str; 2]) -> Option<[Self; 2]> {
        let items = self.items().zip(names).map(|(item, name)| Self {
            ids: self.ids.clone(),
            ..item.drawn_as(&format!("{place}.{name}"))
        });
        Vec::from_iter(items).try_into().ok()
    }

    pub(super) const fn value(&self) -> Option<&'a Value> {
        self.value
    }

    pub(super) fn path(&self) -> &str {
        &self.path
    }

    /// The last part of the path, as the file spells it.
    pub(super) fn name(&self) -> &str {
        self.path.rsplit('.').next().unwrap_or_default()
    }

    pub(super) fn place(&self) -> &str {
        &self.place
    }

    pub(super) fn ids(&self) -> &[u64] {
        &self.ids
    }

    pub(super) const fn is_there(&self) -> bool {
        self.value.is_some()
    }

    pub(super) fn has(&self, name: &str) -> bool {
        self.get(name).is_there()
    }

    pub(super) fn string(&self) -> Option<&'a str> {
        self.value?.as_str()
    }

    pub(super) fn flag(&self) -> Option<bool> {
        self.value?.as_bool()
    }

    /// A whole number that cannot be left open.
    pub(super) fn exact<T: TryFrom<i64>>(&self) -> Option<T> {
        self.value?.as_integer()?.try_into().ok()
    }

    /// A list of nodes.
    pub(super) fn list(&self) -> Vec<usize> {
        self.items().filter_map(|item| item.exact()).collect()
    }

    pub(super) fn when(&self) -> Option<When> {
        When::of(self.value?).ok()
    }

    /// The time in the run. `heal`: the time of the healing.
    pub(super) fn time(&self, heal: Duration) -> Option<Duration> {
        match self.when()? {
            When::At(at) => Some(self.draw_from(&at)),
            When::Heal(after) => Some(heal + self.draw_from(&after)),
            When::Never => None,
        }
    }

    /// The least and the greatest value that a seed may draw.
    pub(super) fn range<T: Scalar>(&self) -> Option<(T, T)> {
        Drawn::of(self.value?).ok().map(|open| open.range())
    }

    pub(super) fn draw_from<T: Scalar>(&self, open: &Drawn<T>) -> T {
        open.draw(self.rng, &self.place, &self.ids)
    }

    pub(super) fn draw<T: Scalar>(&self) -> Option<T> {
        Drawn::of(self.value?).ok().map(|open| self.draw_from(&open))
    }

    /// The value of a key of this table, or `otherwise`.
    pub(super) fn or<T: Scalar>(&self, name: &str, otherwise: T) -> T {
        self.get(name).draw().unwrap_or(otherwise)
    }

    /// As [`or`](Self::or), for a number of things.
    pub(super) fn count(&self, name: &str, otherwise: usize) -> usize {
        self.or(name, otherwise as u64) as usize
    }

    /// The value of a key that the schema requires.
    pub(super) fn of<T: Scalar + Default>(&self, name: &str) -> T {
        self.or(name, T::default())
    }

    /// A number from 0 to below `count`, for the word `any`.
    pub(super) fn pick(&self, count: usize) -> usize {
        self.rng.index(count, &self.place, &self.ids)
    }

    /// An error at this key. Further lines of `message` are hints.
    pub(super) fn refuse<T>(&self, message: impl Into<String>) -> Checked<T> {
        Err(KeyError::new(&self.path, message.into()))
    }

    pub(super) fn require(&self, holds: bool, message: impl Into<String>) -> Checked {
        if holds { Ok(()) } else { self.refuse(message) }
    }

    /// Refuses the key if the file has it and `is_allowed` is false.
    pub(super) fn only_if(&self, is_allowed: bool, message: impl Into<String>) -> Checked {
        self.require(is_allowed || !self.is_there(), message)
    }

    /// Refuses a number that may be below 0 or above 1.
    pub(super) fn must_be_share(&self) -> Checked {
        let (least, most) = self.range().unwrap_or((0.0, 0.0));
        let wrong = [least, most].into_iter().find(|share| !(0.0..=1.0).contains(share));
        wrong.map_or(Ok(()), |share| self.refuse(format!("{share} is not from 0 to 1")))
    }

    /// Refuses a time that may be 0.
    pub(super) fn must_last(&self) -> Checked {
        let lasts = self.range::<Duration>().is_none_or(|(least, _)| !least.is_zero());
        self.require(lasts, "it must be longer than 0")
    }

    /// Refuses a number of things that may be outside of `allowed`.
    pub(super) fn must_be_in(&self, allowed: RangeInclusive<usize>, message: String) -> Checked {
        let is_in = |(least, most): (u64, u64)| {
            least >= *allowed.start() as u64 && most <= *allowed.end() as u64
        };
        self.require(self.range().is_none_or(is_in), message)
    }
}
