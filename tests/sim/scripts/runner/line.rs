//! Parses the lines of a script.

use std::time::Duration;

use super::notation::Notation;

/// The time range in which a line takes effect.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum When {
    /// The earliest and latest time, measured from the start of the script.
    Absolute(Duration, Duration),
    /// The earliest and latest time, measured from the previous line.
    Relative(Duration, Duration),
}

/// The action of a line.
#[derive(Clone, PartialEq, Debug)]
pub(super) enum Action {
    /// The scripted peer sends this packet.
    Inject(Notation),
    /// The endpoint must send this packet.
    Expect(Notation),
    /// A verb and its arguments.
    Verb(Vec<String>),
}

/// A line of a script.
#[derive(Clone, PartialEq, Debug)]
pub(super) struct Line {
    pub(super) when: When,
    pub(super) action: Action,
}

/// Parses a line. Returns `None` if it is blank or only a comment.
pub(super) fn parse(text: &str) -> Result<Option<Line>, String> {
    let text = text.split('#').next().unwrap_or_default();
    let mut words = text.split_whitespace().peekable();
    let Some(first) = words.peek() else {
        return Ok(None);
    };
    let mut when = When::Relative(Duration::ZERO, Duration::ZERO);
    if first.starts_with(|c: char| c.is_ascii_digit() || c == '+') {
        when = parse_when(first)?;
        words.next();
    }
    let rest: Vec<String> = words.map(str::to_owned).collect();
    let action = match rest.split_first() {
        None => return Err("the line has a time but no action".to_owned()),
        Some((arrow, packet)) if arrow == "<" => Action::Inject(Notation::parse(packet)?),
        Some((arrow, packet)) if arrow == ">" => Action::Expect(Notation::parse(packet)?),
        Some(_) => Action::Verb(rest),
    };
    Ok(Some(Line { when, action }))
}

fn parse_when(word: &str) -> Result<When, String> {
    let (is_relative, span) = match word.strip_prefix('+') {
        Some(span) => (true, span),
        None => (false, word),
    };
    let (from, to) = match span.split_once("..") {
        Some((from, to)) => (parse_seconds(from)?, parse_seconds(to)?),
        None => (parse_seconds(span)?, parse_seconds(span)?),
    };
    if from > to {
        return Err(format!("{word} ends before it begins"));
    }
    Ok(if is_relative {
        When::Relative(from, to)
    } else {
        When::Absolute(from, to)
    })
}

/// Parses a duration in seconds, such as `0.25`.
pub(super) fn parse_seconds(word: &str) -> Result<Duration, String> {
    let seconds: f64 = word
        .parse()
        .map_err(|_| format!("{word} is not a valid time"))?;
    Duration::try_from_secs_f64(seconds).map_err(|_| format!("{word} is not a valid time"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn when(text: &str) -> When {
        parse(text).expect("a line").expect("not empty").when
    }

    #[test]
    fn line_times_are_absolute_relative_or_omitted() {
        let [half, one] = [500, 1_000].map(Duration::from_millis);
        assert_eq!(when("0.5 quiet"), When::Absolute(half, half));
        assert_eq!(when("+0.5..1 > A"), When::Relative(half, one));
        assert_eq!(when("0.5..1.0 > A"), When::Absolute(half, one));
        assert_eq!(
            when("quiet"),
            When::Relative(Duration::ZERO, Duration::ZERO)
        );
    }

    #[test]
    fn comments_and_blank_lines_are_skipped() {
        assert_eq!(parse("   # all is well"), Ok(None));
        assert_eq!(parse(""), Ok(None));
    }

    #[test]
    fn malformed_script_lines_are_rejected() {
        for text in [
            "1.0",
            "1..0 > A",
            "< NOPE",
            "< D 5",
            "< A bogus 3",
            "1.x quiet",
        ] {
            assert!(parse(text).is_err(), "{text}");
        }
    }
}
