//! The script notation for packets, and matching of sent packets against expected ones.

use std::fmt;

/// The packet kinds, and the two forms that inject raw bytes.
const KINDS: [&str; 14] = [
    "S", "SA", "D", "A", "G", "R", "P", "PM", "PC", "PR", "U", "V", "raw", "zeros",
];
/// The keywords that take a value.
const FIELDS: [&str; 22] = [
    "pn", "ack", "up", "cr", "unread", "delay", "num", "cookie", "win", "maxdg", "service",
    "clock", "code", "highest", "size", "tracked", "nonce", "from", "to", "conn", "cid", "content",
];
/// The keywords that take a value and apply only to injected packets. They are not in `FIELDS`.
const INJECTED: [&str; 2] = ["flip", "version"];
/// The keywords that take no value.
const FLAGS: [&str; 8] = [
    "F", "I", "H", "X", "dropped", "critical", "unknown", "reserved",
];

/// A packet in script notation: its kind, flags and fields.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct Notation {
    pub(super) kind: String,
    pub(super) range: Option<(String, String)>,
    /// The listed flags, each with whether it must be set or clear.
    pub(super) flags: Vec<(String, bool)>,
    fields: Vec<(String, String)>,
    /// The argument of `raw` or `zeros`.
    pub(super) argument: String,
}

impl Notation {
    pub(super) fn new(kind: &str) -> Self {
        Notation {
            kind: kind.to_owned(),
            ..Notation::default()
        }
    }

    pub(super) fn parse(words: &[String]) -> Result<Self, String> {
        let (kind, words) = words.split_first().ok_or("no packet")?;
        if !KINDS.contains(&kind.as_str()) {
            return Err(format!("{kind} is not a packet kind"));
        }
        let mut notation = Notation::new(kind);
        if kind == "raw" || kind == "zeros" {
            notation.argument = words.first().ok_or("no bytes")?.clone();
            return notation.parse_words(&words[1..]);
        }
        notation.parse_words(words)
    }

    fn parse_words(mut self, words: &[String]) -> Result<Self, String> {
        let mut words = words.iter().map(String::as_str).peekable();
        while let Some(word) = words.next() {
            if let Some(flag) = word.strip_prefix('-').filter(|flag| FLAGS.contains(flag)) {
                self.flags.push((flag.to_owned(), false));
            } else if FLAGS.contains(&word) {
                self.flags.push((word.to_owned(), true));
            } else if word == "cookie" {
                let value = words.next_if_eq(&"flip").unwrap_or("*");
                self.set("cookie", value);
            } else if FIELDS.contains(&word) || INJECTED.contains(&word) {
                let value = words.next().ok_or(format!("{word} has no value"))?;
                self.set(word, value);
            } else if let Some((start, end)) = word.split_once(':') {
                self.range = Some((start.to_owned(), end.to_owned()));
            } else {
                return Err(format!("{word} is not a packet flag or field"));
            }
        }
        Ok(self)
    }

    pub(super) fn set(&mut self, field: &str, value: impl fmt::Display) {
        self.fields.push((field.to_owned(), value.to_string()));
    }

    pub(super) fn set_flag(&mut self, flag: &str, is_set: bool) {
        if is_set {
            self.flags.push((flag.to_owned(), true));
        }
    }

    /// Returns the value of a field, if present.
    pub(super) fn field(&self, name: &str) -> Option<&str> {
        self.fields
            .iter()
            .find(|(field, _)| field == name)
            .map(|(_, value)| value.as_str())
    }

    /// Parses the value of a field as a number, if present.
    pub(super) fn number<T: std::str::FromStr>(&self, name: &str) -> Result<Option<T>, String> {
        let parse = |value: &str| {
            value
                .parse()
                .map_err(|_| format!("{name} {value}: not a number"))
        };
        self.field(name).map(parse).transpose()
    }

    pub(super) fn has(&self, flag: &str) -> bool {
        self.flags
            .iter()
            .any(|(name, is_set)| name == flag && *is_set)
    }

    /// Checks that a packet from the endpoint, `sent`, matches this expected packet. The error
    /// names the first difference.
    pub(super) fn matches(&self, sent: &Notation) -> Result<(), String> {
        if sent.has("F") && !self.has("F") {
            return Err("an unexpected FIN".to_owned());
        }
        self.covers(sent)
    }

    /// Checks that a packet from the endpoint, `sent`, has the kind, range, flags and fields that
    /// this pattern lists. Unlike the method `matches`, it allows a FIN that the pattern omits.
    pub(super) fn covers(&self, sent: &Notation) -> Result<(), String> {
        if self.kind != sent.kind {
            return Err(format!("{}, not {}", sent.kind, self.kind));
        }
        if let Some((start, end)) = &self.range {
            let (sent_start, sent_end) = sent.range.clone().unwrap_or_default();
            if !matches_pattern(start, &sent_start) || !matches_pattern(end, &sent_end) {
                return Err(format!("{sent_start}:{sent_end}, not {start}:{end}"));
            }
        }
        for (flag, is_set) in &self.flags {
            if sent.has(flag) != *is_set {
                return Err(format!("flag {flag} differs"));
            }
        }
        for (name, value) in &self.fields {
            match sent.field(name) {
                Some(sent) if matches_pattern(value, sent) => {}
                Some(sent) => return Err(format!("{name} {sent}, not {value}")),
                None => return Err(format!("no {name}")),
            }
        }
        Ok(())
    }
}

impl fmt::Display for Notation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.kind)?;
        if !self.argument.is_empty() {
            write!(f, " {}", self.argument)?;
        }
        if let Some((start, end)) = &self.range {
            write!(f, " {start}:{end}")?;
        }
        for (flag, is_set) in &self.flags {
            write!(f, " {}{flag}", if *is_set { "" } else { "-" })?;
        }
        for (field, value) in &self.fields {
            match (field.as_str(), value.as_str()) {
                ("cookie", "*") => f.write_str(" cookie")?,
                _ => write!(f, " {field} {value}")?,
            }
        }
        Ok(())
    }
}

/// Returns whether `value` matches the pattern `wanted`: a literal, `*`, `A..B`, `<=N` or `>=N`.
pub(super) fn matches_pattern(wanted: &str, value: &str) -> bool {
    if wanted == "*" || wanted == value {
        return true;
    }
    let number = |text: &str| text.parse::<f64>().ok();
    let Some(value) = number(value) else {
        return false;
    };
    if let Some(most) = wanted.strip_prefix("<=").and_then(number) {
        return value <= most;
    }
    if let Some(least) = wanted.strip_prefix(">=").and_then(number) {
        return value >= least;
    }
    if let Some((low, high)) = wanted.split_once("..") {
        return number(low).is_some_and(|low| value >= low)
            && number(high).is_some_and(|high| value <= high);
    }
    number(wanted).is_some_and(|wanted| (wanted - value).abs() < 1e-9)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn notation(text: &str) -> Notation {
        let words: Vec<String> = text.split_whitespace().map(str::to_owned).collect();
        Notation::parse(&words).expect("a packet")
    }

    #[test]
    fn packet_notation_round_trips() {
        for text in [
            "D 0:1000 F I pn 3 ack 0-2 up 9 cookie",
            "A -F num 7",
            "raw 00ff",
            "R code 0",
        ] {
            assert_eq!(notation(text).to_string(), text);
        }
    }

    #[test]
    fn omitted_fields_are_wildcards_but_fin_must_be_explicit() {
        let sent = notation("D 0:1000 I pn 3 ack 0-2 up 9");
        for like in [
            "D",
            "D 0:1000",
            "D *:<=1000 pn 3",
            "D -F",
            "D ack 0-2 up 5..9",
        ] {
            assert_eq!(notation(like).matches(&sent), Ok(()), "{like}");
        }
        for unlike in [
            "A",
            "D 1:1000",
            "D pn 4",
            "D F",
            "D -I",
            "D cookie",
            "D up 10..20",
        ] {
            assert!(notation(unlike).matches(&sent).is_err(), "{unlike}");
        }
        assert!(
            notation("D").matches(&notation("D 0:1 F")).is_err(),
            "a FIN must be expected"
        );
    }

    #[test]
    fn expected_values_can_be_ranges_or_wildcards() {
        assert!(
            matches_pattern("*", "x")
                && matches_pattern("<=5", "5")
                && matches_pattern(">=5", "5.5")
        );
        assert!(
            matches_pattern("1..2", "1.5")
                && matches_pattern("1.50", "1.5")
                && !matches_pattern("1..2", "2.1")
        );
        assert!(!matches_pattern("<=5", "none"));
    }
}
