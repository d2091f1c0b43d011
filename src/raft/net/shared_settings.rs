//! Compares the settings that all nodes must share. HELLO carries them after the service name.

use aqueduct_rpc::msg::Hello;

const SERVICE: &str = "raft";

/// Returns the HELLO service string for these settings.
pub(super) fn service(settings: &str) -> String {
    match settings {
        "" => SERVICE.to_owned(),
        settings => format!("{SERVICE}; {settings}"),
    }
}

/// Returns an error message if the two sides' settings differ. A side that sends none matches any,
/// because a program need not set any.
pub(super) fn difference(mine: &Hello, theirs: &Hello) -> Option<String> {
    let [mine, theirs] = [mine, theirs].map(|hello| {
        let settings = hello.service.strip_prefix(SERVICE);
        settings.and_then(|settings| settings.strip_prefix("; "))
    });
    let (mine, theirs) = (mine?, theirs?);
    (mine != theirs)
        .then(|| format!("the peer has {theirs} but this node has {mine}; all nodes must match"))
}

#[cfg(test)]
mod tests {
    use super::{difference, service};
    use aqueduct_rpc::msg::Hello;

    #[test]
    fn differing_shared_settings_are_rejected() {
        let hello = |settings: &str| Hello {
            service: service(settings),
            ..Hello::default()
        };
        let (one, other, older) = (hello("limits 1"), hello("limits 2"), hello(""));
        let why = difference(&one, &other).expect("they differ");
        assert!(
            why.contains("limits 1") && why.contains("limits 2"),
            "{why}"
        );
        assert_eq!(difference(&one, &one), None);
        assert_eq!(difference(&one, &older), None);
        assert_eq!(difference(&older, &one), None);
    }
}
