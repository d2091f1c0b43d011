//! Parses a list of named paths. A line has a name and linkem's options, and `#` starts a comment.

use std::path::Path;

/// The emulator's options that each measurement sets for itself.
const RESERVED: [&str; 4] = ["--skip", "--seed", "--limit", "--quiet"];

/// One path of the list.
#[derive(Debug)]
pub struct Entry {
    pub name: String,
    pub options: Vec<String>,
}

impl Entry {
    /// Returns the options for a measurement from second `start` of the recordings. They exchange
    /// the directions, because data travels down in the list, while here the client sends.
    pub fn options_from(&self, start: u32) -> Vec<String> {
        let mirror =
            |word: &String| match (word.strip_prefix("--down-"), word.strip_prefix("--up-")) {
                (Some(rest), _) => format!("--up-{rest}"),
                (_, Some(rest)) => format!("--down-{rest}"),
                _ => word.clone(),
            };
        let own = [
            format!("--skip={start}"),
            format!("--seed={}", u64::from(start) + 1),
        ];
        self.options.iter().map(mirror).chain(own).collect()
    }
}

/// Returns the paths that `only` names, or all if it is empty. Recordings are in `directory`.
pub fn parse(text: &str, directory: &Path, only: &[String]) -> Result<Vec<Entry>, String> {
    let mut entries: Vec<Entry> = Vec::new();
    for (line, number) in text.lines().zip(1..) {
        let mut words = line
            .split_whitespace()
            .take_while(|word| !word.starts_with('#'));
        let Some(name) = words.next() else { continue };
        let options = resolve(words, directory);
        if name.starts_with('-') || name.contains(char::is_control) || options.is_empty() {
            return Err(format!(
                "line {number}: expected a name, then linkem's options"
            ));
        }
        if entries.iter().any(|entry| entry.name == name) {
            return Err(format!("line {number}: {name:?} is listed twice"));
        }
        if let Some(option) = options.iter().find(|it| RESERVED.contains(&it.as_str())) {
            return Err(format!("line {number}: a path cannot set {option}"));
        }
        entries.push(Entry {
            name: name.to_owned(),
            options,
        });
    }
    let names: Vec<_> = entries.iter().map(|entry| entry.name.as_str()).collect();
    if names.is_empty() {
        return Err("the list has no paths".to_owned());
    }
    if let Some(name) = only.iter().find(|name| !names.contains(&name.as_str())) {
        return Err(format!(
            "no path is named {name:?}; there are {}",
            names.join(", ")
        ));
    }
    entries.retain(|entry| only.is_empty() || only.contains(&entry.name));
    Ok(entries)
}

/// Splits each `--option=value` in two, and prefixes the name of each recording with `directory`.
fn resolve<'a>(words: impl Iterator<Item = &'a str>, directory: &Path) -> Vec<String> {
    let (mut options, mut is_file) = (Vec::new(), false);
    for word in words.flat_map(|word| word.splitn(1 + usize::from(word.starts_with("--")), '=')) {
        options.push(match is_file {
            true => directory.join(word).display().to_string(),
            false => word.to_owned(),
        });
        is_file =
            word.starts_with("--") && (word.ends_with("-capacity") || word.ends_with("-delays"));
    }
    options
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn selected_path_is_mirrored_and_finds_its_recordings() {
        let text = "# Paths\n\nlte --down-capacity a --delays=b --up-loss 1% # Car\nlte-2 --rate 1";
        let entries = parse(text, Path::new("dir"), &["lte".to_owned()]).unwrap();
        assert_eq!(entries.len(), 1);
        assert_eq!(
            entries[0].options_from(40).join(" "),
            "--up-capacity dir/a --delays dir/b --down-loss 1% --skip=40 --seed=41"
        );
    }

    #[test]
    fn invalid_lists_are_rejected_with_the_reason() {
        for (text, reason) in [
            ("# Nothing", "no paths"),
            ("a", "line 1: expected a name"),
            ("--rate 1", "line 1: expected a name"),
            ("a --rate 1\na --rate 2", "line 2: \"a\" is listed twice"),
            ("a --skip=3", "cannot set --skip"),
            ("b --rate 1", "no path is named \"a\"; there are b"),
        ] {
            let error = parse(text, Path::new(""), &["a".to_owned()]).unwrap_err();
            assert!(error.contains(reason), "{text:?}: {error}");
        }
    }
}
