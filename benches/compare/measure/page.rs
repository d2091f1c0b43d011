//! Replaces the regions and rows of a page that hold figures.

use std::fs;

use crate::Outcome;

pub(crate) const RESULTS: &str = "docs/reference/RESULTS.md";
pub(crate) const METHODS: &str = "benches/README.md";
pub(crate) const README: &str = "README.md";

const END: &str = "<!-- end -->";

/// A page that is being edited.
pub(crate) struct Page {
    file: &'static str,
    text: String,
}

impl Page {
    pub(crate) fn read(file: &'static str) -> Outcome<Page> {
        let text = fs::read_to_string(file)?;
        Ok(Page { file, text })
    }

    /// Replaces what lies between `<!-- NAME -->` and `<!-- end -->`.
    pub(crate) fn set_region(&mut self, name: &str, content: &str) -> Outcome<()> {
        let text = replace(&self.text, name, content);
        self.text = text.ok_or(format!("{} has no region {name}", self.file))?;
        Ok(())
    }

    /// Replaces the row that has the same label as `row`.
    pub(crate) fn set_row(&mut self, row: &[String]) -> Outcome<()> {
        let start = format!("| {} |", row[0]);
        let old = self.text.lines().find(|line| line.starts_with(&start));
        let old = old.ok_or(format!("{} has no row {start}", self.file))?;
        self.text = self
            .text
            .replacen(old, &format!("| {} |", row.join(" | ")), 1);
        Ok(())
    }

    pub(crate) fn write(self) -> Outcome<()> {
        Ok(fs::write(self.file, self.text)?)
    }
}

fn replace(page: &str, name: &str, content: &str) -> Option<String> {
    let start = format!("<!-- {name} -->");
    let (before, rest) = page.split_once(&start)?;
    let (old, after) = rest.split_once(END)?;
    // Another marker means that this region has lost its end.
    (!old.contains("<!--")).then(|| format!("{before}{start}\n{content}{END}{after}"))
}

#[cfg(test)]
mod tests {
    use aqueduct_benchkit::statistics::row;

    use super::*;

    #[test]
    fn replaces_only_the_row_with_the_same_label() {
        let text = "| ab | 1 |\n| a | 2 |\n".to_owned();
        let mut page = Page { file: README, text };
        page.set_row(&row("a", [3])).expect("the row exists");
        assert_eq!(page.text, "| ab | 1 |\n| a | 3 |\n");
        assert!(page.set_row(&row("b", [3])).is_err());
    }

    #[test]
    fn replaces_only_the_named_region() {
        let page = "a\n<!-- x -->\n1\n<!-- end -->\nb\n<!-- y -->\n2\n<!-- end -->\n";
        assert_eq!(replace(page, "x", "3\n"), Some(page.replace('1', "3")));
        assert_eq!(replace(page, "z", "3\n"), None);
        assert_eq!(replace(&page.replacen(END, "", 1), "x", "3\n"), None);
    }
}
