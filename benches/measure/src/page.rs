//! Markdown tables, and the regions of a page that hold them.

use std::fs;

use crate::Outcome;

pub(crate) const BENCHMARKS: &str = "docs/BENCHMARKS.md";
pub(crate) const README: &str = "README.md";

const END: &str = "<!-- end -->";

pub(crate) type Row = Vec<String>;

pub(crate) fn row(label: impl Into<String>, cells: impl IntoIterator<Item: ToString>) -> Row {
    let cells = cells.into_iter().map(|cell| cell.to_string());
    [label.into()].into_iter().chain(cells).collect()
}

pub(crate) fn table(head: &[&str], rows: Vec<Row>) -> String {
    let alignment = "--:|".repeat(head.len() - 1);
    let mut text = format!("| {} |\n|---|{alignment}\n", head.join(" | "));
    for row in rows {
        text += &format!("| {} |\n", row.join(" | "));
    }
    text
}

/// Returns the page `file` with each region replaced. A region lies between `<!-- NAME -->` and
/// `<!-- end -->`.
pub(crate) fn fill(file: &str, regions: &[(&str, String)]) -> Outcome<String> {
    let mut page = fs::read_to_string(file)?;
    for (name, content) in regions {
        page = replace(&page, name, content).ok_or(format!("{file} has no region {name}"))?;
    }
    Ok(page)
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
    use super::*;

    #[test]
    fn replaces_only_the_named_region() {
        let page = "a\n<!-- x -->\n1\n<!-- end -->\nb\n<!-- y -->\n2\n<!-- end -->\n";
        assert_eq!(replace(page, "x", "3\n"), Some(page.replace('1', "3")));
        assert_eq!(replace(page, "z", "3\n"), None);
        assert_eq!(replace(&page.replacen(END, "", 1), "x", "3\n"), None);
    }
}
