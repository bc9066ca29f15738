//! One spelling for all equal JSON values, so that a hash does not depend on the serializer.
//!
//! It is compact JSON with sorted members. Numbers are compared as decimal text and never as
//! floats, which would merge whole numbers beyond 2^53.

use std::borrow::Cow;

use super::{Json, text_of};

/// A value that is nested deeper counts as it is written.
const DEPTH_MAX: usize = 32;

/// Most zeros that are written out for an exponent. Any number of 128 bits has fewer.
const ZEROS_MAX: i64 = 40;

/// The bytes that stand for `value`, which is given as it is written. A string stands for its
/// text, and a malformed value for itself. `None`: it is a malformed string.
pub(super) fn canonical(value: &[u8]) -> Option<Cow<'_, [u8]>> {
    if value.starts_with(b"\"") || is_plain_integer(value) {
        return text_of(value);
    }
    let mut out = Vec::with_capacity(value.len());
    match write_value(value, DEPTH_MAX, &mut out) {
        Some(()) => Some(out.into()),
        None => Some(value.into()),
    }
}

/// Whether `is_wanted` accepts `value` or any value within it, each as it is written.
pub(super) fn any_value(value: &[u8], is_wanted: &dyn Fn(&[u8]) -> bool) -> bool {
    any_value_within(value, DEPTH_MAX, is_wanted)
}

fn any_value_within(value: &[u8], depth_left: usize, is_wanted: &dyn Fn(&[u8]) -> bool) -> bool {
    if is_wanted(value) {
        return true;
    }
    let Some(depth_left) = depth_left.checked_sub(1) else { return false };
    let items = items_of(value).unwrap_or_default();
    items.iter().any(|item| any_value_within(item.value, depth_left, is_wanted))
}

/// The usual number needs no copy.
fn is_plain_integer(value: &[u8]) -> bool {
    matches!(value.first(), Some(b'1'..=b'9'))
        && value.len() <= ZEROS_MAX as usize
        && value.iter().all(u8::is_ascii_digit)
}

/// A member of an object, or an element of an array.
struct Item<'a> {
    name: Option<Cow<'a, [u8]>>,
    value: &'a [u8],
}

/// `None` unless `value` is a well-formed object or array.
fn items_of(value: &[u8]) -> Option<Vec<Item<'_>>> {
    let mut json = Json(value);
    let end = match json.sign()? {
        b'{' => b'}',
        b'[' => b']',
        _ => return None,
    };
    let mut items = Vec::new();
    if json.0.trim_ascii_start().first() == Some(&end) {
        return Some(items);
    }
    loop {
        let mut name = None;
        if end == b'}' {
            name = Some(text_of(json.value()?)?);
            json.expect(b':')?;
        }
        items.push(Item { name, value: json.value()? });
        match json.sign()? {
            b',' => {}
            sign => return (sign == end).then_some(items),
        }
    }
}

fn write_value(value: &[u8], depth_left: usize, out: &mut Vec<u8>) -> Option<()> {
    match *value.first()? {
        b'"' => write_string(&text_of(value)?, out),
        b'{' | b'[' => write_items(value, depth_left.checked_sub(1)?, out)?,
        b'-' | b'0'..=b'9' => Decimal::parse(value)?.write(out),
        _ => out.extend_from_slice(value),
    }
    Some(())
}

fn write_items(value: &[u8], depth_left: usize, out: &mut Vec<u8>) -> Option<()> {
    let is_object = value.starts_with(b"{");
    let mut items = items_of(value)?;
    // The sort is stable, so the elements of an array, which have no names, keep their order.
    items.sort_by(|a, b| a.name.cmp(&b.name));
    out.push(if is_object { b'{' } else { b'[' });
    for (index, item) in items.iter().enumerate() {
        if index > 0 {
            out.push(b',');
        }
        if let Some(name) = &item.name {
            write_string(name, out);
            out.push(b':');
        }
        write_value(item.value, depth_left, out)?;
    }
    out.push(if is_object { b'}' } else { b']' });
    Some(())
}

fn write_string(text: &[u8], out: &mut Vec<u8>) {
    out.push(b'"');
    for &byte in text {
        if matches!(byte, b'"' | b'\\') {
            out.push(b'\\');
        }
        out.push(byte);
    }
    out.push(b'"');
}

/// A number of any size: `digits` times ten to the power of `exponent`.
struct Decimal {
    is_negative: bool,
    /// Without zeros at either end, and so empty for 0.
    digits: String,
    exponent: i64,
}

impl Decimal {
    fn parse(value: &[u8]) -> Option<Self> {
        let text = str::from_utf8(value).ok()?;
        let unsigned = text.strip_prefix('-').unwrap_or(text);
        let (mantissa, exponent) = unsigned.split_once(['e', 'E']).unwrap_or((unsigned, "0"));
        let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, "0"));
        let is_digits = |it: &str| !it.is_empty() && it.bytes().all(|byte| byte.is_ascii_digit());
        // `007` is no JSON. It may be a code that differs from `7`.
        let has_leading_zero = whole.len() > 1 && whole.starts_with('0');
        if !is_digits(whole) || !is_digits(fraction) || has_leading_zero {
            return None;
        }
        let all = [whole, fraction].concat();
        let significant = all.trim_end_matches('0');
        let shift = significant.len() as i64 - whole.len() as i64;
        Some(Self {
            is_negative: text.starts_with('-'),
            digits: significant.trim_start_matches('0').to_owned(),
            exponent: i64::from(exponent.parse::<i32>().ok()?) - shift,
        })
    }

    fn write(&self, out: &mut Vec<u8>) {
        let Self { is_negative, digits, exponent } = self;
        if digits.is_empty() {
            return out.push(b'0');
        }
        let zeros = |count: i64| "0".repeat(count.unsigned_abs() as usize);
        // The number of digits before the point.
        let point = digits.len() as i64 + exponent;
        let text = if *exponent > ZEROS_MAX || point < -ZEROS_MAX {
            format!("{digits}e{exponent}")
        } else if *exponent >= 0 {
            format!("{digits}{}", zeros(*exponent))
        } else if point > 0 {
            let (whole, fraction) = digits.split_at(point as usize);
            format!("{whole}.{fraction}")
        } else {
            format!("0.{}{digits}", zeros(point))
        };
        if *is_negative {
            out.push(b'-');
        }
        out.extend_from_slice(text.as_bytes());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spelling(value: &str) -> String {
        String::from_utf8(canonical(value.as_bytes()).unwrap().into_owned()).unwrap()
    }

    #[test]
    fn equal_values_have_one_spelling_and_different_ones_do_not() {
        let huge = format!("1{}", "0".repeat(50));
        let groups: &[&[&str]] = &[
            &["42", "42.0", "4.2e1", "4200E-2", "0.42e+2", r#""42""#],
            &["-42", "-42.00"],
            &["0", "-0", "0.0", "0e9"],
            &["4200", "42e2"],
            &["0.05", "5e-2", "0.0500"],
            &["1.5", "15e-1"],
            &["9007199254740992", "9007199254740992.0"],
            &["9007199254740993", "9.007199254740993e15"],
            &["1e50", "10e49", &huge],
            &["1e999999999"],
            &["1e-999999999"],
            &["1e99999999999999999999"],
            &["007"],
            &["7"],
            &[r#"["eu",7]"#, "[ \"\\u0065u\" ,\n7.0 ]"],
            &[r#"[7,"eu"]"#],
            &[r#"["a","b"]"#],
            &[r#"["a\",\"b"]"#, r#"["a\u0022,\"b"]"#],
            &[r#"{"a":1,"b":{"c":[],"d":"é"}}"#, r#"{"b": {"d":"\u00e9", "c":[ ]}, "\u0061":1e0}"#],
            &["[1 2]"],
            &["[12]"],
        ];
        for group in groups {
            for value in *group {
                assert_eq!(spelling(value), group[0], "{value}");
            }
        }
    }

    #[test]
    fn a_value_of_any_depth_has_a_spelling() {
        let deep = format!("{}{}", "[ ".repeat(5_000), "]".repeat(5_000));
        assert_eq!(spelling(&deep), deep);
        assert!(!any_value(deep.as_bytes(), &|_| false));
    }
}
