//! Where a channel is moved to, or where a new one begins, as a user writes it.

use grapevine_broker::Target;
use grapevine_protocol::MessageId;
use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::TimeZone;

use crate::values::duration;

/// Parses a target: `oldest`, `newest`, the id of a message, an age (`90m`, `2d`), or a time. One
/// without a zone, and `yesterday`, are by this machine's zone.
pub fn seek_target(text: &str, now: i64) -> Option<Target> {
    seek_target_in(text.trim(), now, TimeZone::system)
}

fn seek_target_in(text: &str, now: i64, zone: impl Fn() -> TimeZone) -> Option<Target> {
    match text {
        "oldest" => return Some(Target::Oldest),
        "newest" => return Some(Target::Newest),
        _ => {}
    }
    if let Some(id) = MessageId::from_bytes(text.as_bytes()).and_then(|id| id.as_u64()) {
        return Some(Target::Id(id));
    }
    if let Ok(ago) = duration(text) {
        return Some(Target::Time(now.saturating_sub(i64::try_from(ago.as_nanos()).ok()?)));
    }
    let local = || {
        let today = Timestamp::from_nanosecond(now.into()).ok()?.to_zoned_datetime(zone()).date();
        let time = match text {
            "yesterday" => today.yesterday().ok()?.into(),
            _ => text.parse::<DateTime>().ok()?,
        };
        zone().to_timestamp(time).ok()
    };
    let time: Timestamp = text.parse().ok().or_else(local)?;
    i64::try_from(time.as_nanosecond()).ok().map(Target::Time)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_target_is_a_word_an_id_a_time_or_how_long_ago() {
        let now = 1_800_000_000_000_000_000;
        let hour = 3_600_000_000_000;
        for (text, wanted) in [
            ("oldest", Some(Target::Oldest)),
            ("newest", Some(Target::Newest)),
            ("00000000000000ff", Some(Target::Id(255))),
            ("90m", Some(Target::Time(now - 5_400_000_000_000))),
            ("2027-01-15T08:00:00Z", Some(Target::Time(now))),
            ("2027-01-15T09:00:00+01:00", Some(Target::Time(now))),
            ("", None),
            ("5", None),
            ("1d", Some(Target::Time(now - 24 * hour))),
            ("2027-01-15 09:00", Some(Target::Time(now))),
            ("2027-01-15", Some(Target::Time(now - 9 * hour))),
            ("yesterday", Some(Target::Time(now - 33 * hour))),
            ("gestern", None),
        ] {
            assert_eq!(
                seek_target_in(text, now, || TimeZone::fixed(jiff::tz::offset(1))),
                wanted,
                "{text}"
            );
        }
    }
}
