//! Translates patterns of Go's `regexp` for the crate `regex`.
//!
//! Both use RE2's syntax, but `regex` refuses a hyphen behind a class, as in `[\w-.]`. `regex` also
//! gives `&&` and a nested `[` in brackets a special meaning. Patterns match only names, which are
//! ASCII and one line. So classes are cut to ASCII, which keeps `\pL{1,64}` small. The flags `m`,
//! `s` and `U` make no difference.
//!
//! Source: regexp/syntax/parse.go, Go 1.26.

use std::fmt::Write as _;

/// Maximum repeat count in Go.
const REPEAT_MAX: u16 = 1000;

/// Names of classes such as `[:alpha:]`.
const POSIX_CLASSES: [&str; 14] = [
    "alnum", "alpha", "ascii", "blank", "cntrl", "digit", "graph", "lower", "print", "punct",
    "space", "upper", "word", "xdigit",
];

/// Translates `pattern` for the crate `regex`.
///
/// # Errors
///
/// Syntax that Go refuses, with Go's message. `regex` reports the rest, such as an unclosed group.
pub(super) fn translate(pattern: &str) -> Result<String, String> {
    let mut translator = Translator { rest: pattern, text: String::new() };
    let mut is_repeated = false;
    while let Some(next) = translator.next() {
        let was_repeated = std::mem::take(&mut is_repeated);
        is_repeated = translator.token(next)?;
        if was_repeated && is_repeated {
            return Err("invalid nested repetition operator".to_owned());
        }
    }
    Ok(translator.text)
}

struct Translator<'a> {
    /// The part of the pattern that is not read yet.
    rest: &'a str,
    text: String,
}

impl Translator<'_> {
    fn next(&mut self) -> Option<char> {
        let next = self.rest.chars().next()?;
        self.rest = &self.rest[next.len_utf8()..];
        Some(next)
    }

    /// Reads `text` if it comes next. Returns whether it did.
    fn take(&mut self, text: &str) -> bool {
        let rest = self.rest.strip_prefix(text);
        self.rest = rest.unwrap_or(self.rest);
        rest.is_some()
    }

    /// Translates the token that begins with `first`. Returns whether it is a repetition.
    fn token(&mut self, first: char) -> Result<bool, String> {
        match first {
            '*' | '+' | '?' => {
                self.text.push(first);
                self.take("?");
                return Ok(true);
            }
            '{' => return self.repetition(),
            '[' => self.brackets()?,
            '(' if self.take("?") => self.group()?,
            '(' | ')' | '|' | '^' | '$' => self.text.push(first),
            '.' => self.text.push_str("[[:ascii:]]"),
            '\\' => self.backslash()?,
            _ => self.text.push_str(&literal(first)),
        }
        Ok(false)
    }

    /// Translates `{n}`, `{n,}` or `{n,m}`. Any other brace is a literal.
    fn repetition(&mut self) -> Result<bool, String> {
        let is_number = |text: &str| {
            text.bytes().all(|byte| byte.is_ascii_digit())
                && (text.len() == 1 || !text.starts_with('0'))
        };
        let counts = self.rest.split_once('}').filter(|(counts, _)| {
            let (min, max) = counts.split_once(',').unwrap_or((counts, ""));
            !min.is_empty() && is_number(min) && is_number(max)
        });
        let Some((counts, rest)) = counts else {
            self.text.push_str(&literal('{'));
            return Ok(false);
        };
        let fits = |count: &str| count.parse().is_ok_and(|count: u16| count <= REPEAT_MAX);
        if !counts.split(',').all(|count| count.is_empty() || fits(count)) {
            return Err(format!("invalid repeat count {{{counts}}}"));
        }
        self.rest = rest;
        let _ = write!(self.text, "{{{counts}}}");
        self.take("?");
        Ok(true)
    }

    /// Translates the name or the flags behind `(?`.
    fn group(&mut self) -> Result<(), String> {
        if self.take("P<") || self.take("<") {
            let (name, rest) = self.rest.split_once('>').unwrap_or_default();
            if name.is_empty()
                || !name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
            {
                return Err("invalid named capture".to_owned());
            }
            self.rest = rest;
            // The name is left out: `regex` accepts fewer names, and no duplicates.
            self.text.push('(');
            return Ok(());
        }
        // `s` has no effect here, but `regex` requires a flag.
        let mut flag = "s";
        let mut is_on = true;
        let mut is_complete = true;
        loop {
            match self.next() {
                Some('i') => flag = if is_on { "i" } else { "-i" },
                Some('m' | 's' | 'U') => {}
                Some('-') if is_on => {
                    is_on = false;
                    is_complete = false;
                    continue;
                }
                Some(end @ (':' | ')')) if is_complete => {
                    let _ = write!(self.text, "(?{flag}{end}");
                    return Ok(());
                }
                _ => return Err("invalid or unsupported Perl syntax behind (?".to_owned()),
            }
            is_complete = true;
        }
    }

    /// Translates the escape behind a `\`, outside of brackets.
    fn backslash(&mut self) -> Result<(), String> {
        if self.take("Q") {
            let (quoted, rest) = self.rest.split_once("\\E").unwrap_or((self.rest, ""));
            self.text.extend(quoted.chars().map(literal));
            self.rest = rest;
        } else if let Some(place) = ["A", "b", "B", "z"].into_iter().find(|place| self.take(place))
        {
            let _ = write!(self.text, "\\{place}");
        } else if let Some(class) = self.class()? {
            let _ = write!(self.text, "[{class}&&[:ascii:]]");
        } else {
            let escaped = self.escaped()?;
            self.text.push_str(&literal(escaped));
        }
        Ok(())
    }

    /// Translates the class behind a `[`, up to its `]`.
    fn brackets(&mut self) -> Result<(), String> {
        let sign = if self.take("^") { "^" } else { "" };
        let mut items = String::new();
        // A `]` directly behind the opening bracket is a literal.
        while items.is_empty() || !self.take("]") {
            items.push_str(&self.item()?);
        }
        let _ = write!(self.text, "[[{sign}{items}]&&[:ascii:]]");
        Ok(())
    }

    /// Translates a class or a range within brackets.
    fn item(&mut self) -> Result<String, String> {
        let begin = self.rest;
        let posix = begin.strip_prefix("[:").and_then(|rest| rest.split_once(":]"));
        if let Some((name, rest)) = posix {
            self.rest = rest;
            return match POSIX_CLASSES.contains(&name.strip_prefix('^').unwrap_or(name)) {
                true => Ok(format!("[:{name}:]")),
                false => Err(format!("invalid character class range [:{name}:]")),
            };
        }
        if self.take("\\")
            && let Some(class) = self.class()?
        {
            return Ok(class);
        }
        self.rest = begin;
        self.range()
    }

    /// Translates one character within brackets, or a range such as `a-z`.
    fn range(&mut self) -> Result<String, String> {
        let first = self.character()?;
        // A hyphen directly before the end is a literal.
        if !self.rest.starts_with('-') || self.rest.starts_with("-]") || self.rest.len() == 1 {
            return Ok(literal(first));
        }
        self.take("-");
        let last = self.character()?;
        if last < first {
            return Err(format!("invalid character class range {first}-{last}"));
        }
        Ok(format!("{}-{}", literal(first), literal(last)))
    }

    fn character(&mut self) -> Result<char, String> {
        match self.next() {
            Some('\\') => self.escaped(),
            Some(other) => Ok(other),
            None => Err("missing closing ]".to_owned()),
        }
    }

    /// Translates a class behind a `\`, such as `w` or `pL`, for use in brackets. `None`: no class.
    fn class(&mut self) -> Result<Option<String>, String> {
        let begin = self.rest;
        let letter = self.next().unwrap_or_default();
        let items = match letter.to_ascii_lowercase() {
            'd' => "0-9",
            's' => r"\t\n\f\r\x20",
            'w' => "0-9A-Za-z_",
            'p' => return self.property(letter).map(Some),
            _ => {
                self.rest = begin;
                return Ok(None);
            }
        };
        let sign = if letter.is_ascii_uppercase() { "^" } else { "" };
        Ok(Some(format!("[{sign}{items}]")))
    }

    /// Translates `L`, `{Lu}` or `{^Lu}` behind a `\p` or `\P`.
    fn property(&mut self, letter: char) -> Result<String, String> {
        let (name, rest) = match self.rest.strip_prefix('{') {
            Some(rest) => rest.split_once('}').unwrap_or_default(),
            None => self.rest.split_at(self.rest.chars().next().map_or(0, char::len_utf8)),
        };
        self.rest = rest;
        let positive = name.strip_prefix('^').unwrap_or(name);
        // `regex` also accepts `gc=L`. Go does not.
        let is_name = |byte: u8| byte.is_ascii_alphanumeric() || b"_- ".contains(&byte);
        if positive.is_empty() || !positive.bytes().all(is_name) {
            return Err(format!("invalid character class range \\{letter}{{{name}}}"));
        }
        let sign = if (letter == 'P') == (positive == name) { 'P' } else { 'p' };
        Ok(format!("\\{sign}{{{positive}}}"))
    }

    /// Reads the escaped character behind a `\`.
    fn escaped(&mut self) -> Result<char, String> {
        let Some(first) = self.next() else {
            return Err("trailing backslash at end of expression".to_owned());
        };
        let is_octal = |rest: &str| rest.starts_with(|next: char| next.is_digit(8));
        let code = match first {
            'a' => Some(7),
            'f' => Some(12),
            'n' => Some(10),
            'r' => Some(13),
            't' => Some(9),
            'v' => Some(11),
            'x' => self.hexadecimal(),
            // A single digit from 1 on is a back-reference, which neither Go nor `regex` supports.
            '0'..='7' if first == '0' || is_octal(self.rest) => {
                let more =
                    self.rest.bytes().take(2).take_while(|byte| (b'0'..=b'7').contains(byte));
                let (digits, rest) = self.rest.split_at(more.count());
                self.rest = rest;
                u32::from_str_radix(&format!("{first}{digits}"), 8).ok()
            }
            _ if first.is_ascii() && !first.is_ascii_alphanumeric() => Some(u32::from(first)),
            _ => None,
        };
        let escaped = code.and_then(char::from_u32);
        escaped.ok_or_else(|| format!("invalid escape sequence \\{first}"))
    }

    /// Reads `41` or `{41}` behind a `\x`.
    fn hexadecimal(&mut self) -> Option<u32> {
        let (digits, rest) = match self.rest.strip_prefix('{') {
            Some(rest) => rest.split_once('}')?,
            None => self.rest.split_at_checked(2)?,
        };
        self.rest = rest;
        let is_number = digits.bytes().all(|byte| byte.is_ascii_hexdigit());
        u32::from_str_radix(digits, 16).ok().filter(|_| is_number)
    }
}

/// Escapes a character, so that it is a literal inside and outside of brackets.
fn literal(character: char) -> String {
    match character.is_ascii_alphanumeric() {
        true => character.to_string(),
        false => format!("\\x{{{:x}}}", u32::from(character)),
    }
}

#[cfg(test)]
mod tests {
    use regex::{Regex, RegexBuilder};

    use super::*;
    use crate::pattern::PATTERN_BYTES_MAX;

    #[track_caller]
    fn compiled(pattern: &str) -> Regex {
        let text = translate(pattern).unwrap_or_else(|error| panic!("{pattern}: {error}"));
        let built = RegexBuilder::new(&text).size_limit(PATTERN_BYTES_MAX).build();
        built.unwrap_or_else(|error| panic!("{pattern}: {error}"))
    }

    /// The expected results are those of Go 1.26.
    #[test]
    fn a_pattern_matches_what_it_matches_in_go() {
        for (pattern, names, others) in [
            (r"^[\w-.]+$", "my-orders.v1 a_b", "a#ephemeral"),
            (r"^[\w-_.]+$", "my-orders.v1 a_b", "a#ephemeral"),
            (r"^[a-z\d-_]+$", "a-1 _", "A a.b"),
            (r"^[\w--/]+$", "a-b a.b", "a#b"),
            (r"^\w{1,64}$", "orders", "a-b"),
            (r"^\pL{1,1000}\PL$", "abc1", "abc"),
            (r"^\p{^Lu}+$", "abc1", "aBc"),
            (r"^[[:alpha:]-]+$", "a-b", "a1"),
            (r"^[[a]+$", "a", "b"),
            (r"^[]a]$", "a", "b"),
            (r"^[a&&b]+$", "ab", "c"),
            (r"^[a~~b9]+$", "a~b9", "c-"),
            (r"^\Qa.b\E+$", "a.bb", "axb"),
            (r"^\Qa.b", "a.bc", "axb"),
            (r"(?i)^[^A-F]\S$", "xy", "ay"),
            (r"(?i:A)(?-i)b(?ms)c$", "abc Abc", "aBc"),
            (r"^(?P<1st>a)(?<b>b)(?<b>c)\z", "abc", "abcd"),
            (r"^a\_\-\.\x62\x{63}\144$", "a_-.bcd", "a_-xbcd"),
            (r"\bb\b", "a-b", "ab"),
            (r"^.{5}\D{2}?$", "12345ab", "123456b"),
            (r"^a{,2}$|b{$", "a{,2} b{", "aa b"),
        ] {
            let regex = compiled(pattern);
            for name in names.split(' ') {
                assert!(regex.is_match(name), "{pattern} matches {name}");
            }
            for name in others.split(' ') {
                assert!(!regex.is_match(name), "{pattern} does not match {name}");
            }
        }
    }

    #[test]
    fn what_go_refuses_is_refused() {
        let patterns = [
            r"a** a+{2} a{1001} a{2,1} [a [b-a] [[:letter:]] ( a) (?=a) (?!a) (?<=a) (?x)a",
            r"(?i-) (?P<a-b>c) (?P=a) \1 \8 \Z \C \x{} \xg0 \x{110000} \pX \p{gc=L} \E a\ *",
            r"[\Qa\E]",
        ];
        for pattern in patterns.iter().flat_map(|line| line.split(' ')) {
            let is_refused = translate(pattern).map_or(true, |text| Regex::new(&text).is_err());
            assert!(is_refused, "{pattern}");
        }
    }
}
