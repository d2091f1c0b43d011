//! Splits ssh's command line as ssh does, and quotes words for a remote shell.

use std::ffi::{OsStr, OsString};
use std::net::Ipv6Addr;

/// The options of ssh(1) that take a value.
const WITH_VALUE: &[u8] = b"BbcDEeFIiJLlmOoPpQRSWw";

#[derive(Debug, PartialEq)]
pub(super) struct Arguments {
    options: Vec<(u8, Option<OsString>)>,
    pub(super) destination: OsString,
    pub(super) command: Vec<OsString>,
}

impl Arguments {
    /// Returns `None` if there is no destination, or an option is malformed. Options may also follow
    /// the destination.
    pub(super) fn parse(words: &[OsString]) -> Option<Arguments> {
        let (mut words, mut options, mut rest) = (words.iter().cloned(), Vec::new(), Vec::new());
        while let Some(word) = words.next() {
            match word.as_encoded_bytes() {
                b"--" => break,
                [b'-', letters @ ..] if !letters.is_empty() => {
                    let flags = letters.iter().take_while(|it| !WITH_VALUE.contains(it));
                    options.extend(flags.clone().map(|it| (*it, None)));
                    match &letters[flags.count()..] {
                        [] => {}
                        [letter] => options.push((*letter, Some(words.next()?))),
                        [letter, value @ ..] => options.push((*letter, Some(os_string(value)?))),
                    }
                }
                _ => rest.push(word),
            }
            if rest.len() == 2 {
                break;
            }
        }
        let mut rest = rest.into_iter().chain(words);
        let is_valid = options.iter().all(|it| it.0.is_ascii_alphanumeric());
        Some(Arguments {
            options,
            destination: rest.next().filter(|_| is_valid)?,
            command: rest.collect(),
        })
    }

    pub(super) fn has_any(&self, letters: &[u8]) -> bool {
        self.options.iter().any(|it| letters.contains(&it.0))
    }

    /// Adds a `-o` option, which takes precedence over the others.
    pub(super) fn set(&mut self, setting: &str) {
        self.options.insert(0, (b'o', Some(setting.into())));
    }

    /// Doubles the `%` in `-o HostName=fe80::1%eth0`. The calling ssh has put that address in place
    /// of `%h`, and the next one would take its zone for a token.
    pub(super) fn escape_zone(&mut self) {
        let escaped = |setting: &OsStr| {
            let (name, host) = setting.to_str()?.split_once('=')?;
            let (ip, zone) = host.split_once('%')?;
            let has_zone = ip.parse::<Ipv6Addr>().is_ok() && !zone.contains('%');
            (has_zone && name.eq_ignore_ascii_case("HostName"))
                .then(|| format!("{name}={ip}%%{zone}").into())
        };
        for (_, value) in self.options.iter_mut().filter(|it| it.0 == b'o') {
            *value = value.as_deref().and_then(escaped).or(value.take());
        }
    }

    pub(super) fn words(&self) -> Vec<OsString> {
        let destination = vec!["--".into(), self.destination.clone()];
        [self.options(|_| true), destination, self.command.clone()].concat()
    }

    /// Returns the words of the options whose letters are `wanted`.
    pub(super) fn options(&self, wanted: impl Fn(u8) -> bool) -> Vec<OsString> {
        let mut words = Vec::new();
        for (letter, value) in self.options.iter().filter(|it| wanted(it.0)) {
            words.push(format!("-{}", char::from(*letter)).into());
            words.extend(value.clone());
        }
        words
    }
}

fn os_string(bytes: &[u8]) -> Option<OsString> {
    #[cfg(unix)]
    let text = Some(<OsStr as std::os::unix::ffi::OsStrExt>::from_bytes(bytes));
    #[cfg(not(unix))]
    let text = std::str::from_utf8(bytes).ok().map(OsStr::new);
    text.map(OsStr::to_owned)
}

/// Returns `text` as one word for sh, csh and fish, which disagree about `\` and `!` within quotes.
pub(super) fn quoted(text: &str) -> String {
    let is_plain = |it: char| it.is_ascii_alphanumeric() || "/._-:".contains(it);
    if !text.is_empty() && text.chars().all(is_plain) {
        return text.to_owned();
    }
    let escape = |it| match it {
        '\'' | '\\' | '!' => format!("'\\{it}'"),
        _ => it.to_string(),
    };
    format!("'{}'", String::from_iter(text.chars().map(escape)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn split(line: &str) -> Option<String> {
        let parsed = Arguments::parse(&Vec::from_iter(line.split(' ').map(OsString::from)))?;
        let parts = [
            parsed.options(|_| true),
            vec![parsed.destination],
            parsed.command,
        ];
        Some(
            parts
                .map(|it| it.join(" ".as_ref()).into_string().unwrap())
                .join("|"),
        )
    }

    #[test]
    fn options_end_where_ssh_ends_them() {
        assert_eq!(split("-vp22 -l -x host").unwrap(), "-v -p 22 -l -x|host|");
        assert_eq!(split("host -t ls -l --all").unwrap(), "-t|host|ls -l --all");
        assert_eq!(split("-4 -- -host -t").unwrap(), "-4|-host|-t");
        for line in ["-V", "host -p", "host --ports 1"] {
            assert_eq!(split(line), None, "{line}");
        }
    }

    #[cfg(unix)]
    #[test]
    fn a_quoted_word_stays_text() {
        for text in ["", "a b", "$(id)`id`;*", "it's\\'!\n\"", "a=~"] {
            let script = format!("printf '[%s]' {}", quoted(text));
            let output = std::process::Command::new("sh")
                .args(["-c", &script])
                .output();
            assert_eq!(output.unwrap().stdout, format!("[{text}]").as_bytes());
        }
    }
}
