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
    let time: Timestamp = text.parse().ok().or_else(|| civil_time(text, now, zone()))?;
    i64::try_from(time.as_nanosecond()).ok().map(Target::Time)
}

/// Reads a day, a time of day, or both. As on the pages of the admin, the name of the zone may
/// follow: that of the `local` one, or `UTC`.
fn civil_time(text: &str, now: i64, local: TimeZone) -> Option<Timestamp> {
    let mut words = Vec::from_iter(text.split_whitespace());
    let is_zone =
        |word: &mut &str| word.starts_with(|it: char| it.is_uppercase() || "+-".contains(it));
    let zone_name = words.pop_if(is_zone);
    let zone = if zone_name == Some("UTC") { TimeZone::UTC } else { local };
    let today = Timestamp::from_nanosecond(now.into()).ok()?.to_zoned_datetime(zone.clone()).date();
    let time: DateTime = match words[..] {
        ["yesterday"] => today.yesterday().ok()?.into(),
        ["yesterday", time] => today.yesterday().ok()?.to_datetime(time.parse().ok()?),
        // A number alone would be read as an hour, although it may lack its unit.
        [time] if time.contains(':') && !time.contains('-') => {
            today.to_datetime(time.parse().ok()?)
        }
        _ => words.join(" ").parse().ok()?,
    };
    let time = zone.to_timestamp(time).ok()?;
    let name = time.to_zoned_datetime(zone).strftime("%Z").to_string();
    zone_name.is_none_or(|given| given == name).then_some(time)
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
            ("07:00:00 UTC", Some(Target::Time(now - hour))),
            ("08:00", Some(Target::Time(now - hour))),
            ("yesterday 08:00 UTC", Some(Target::Time(now - 24 * hour))),
            ("2027-01-14 08:00:00 UTC", Some(Target::Time(now - 24 * hour))),
            ("08:00 JST", None),
        ] {
            assert_eq!(
                seek_target_in(text, now, || TimeZone::fixed(jiff::tz::offset(1))),
                wanted,
                "{text}"
            );
        }
    }
}
