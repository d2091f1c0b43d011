//! What all nodes must have alike beside the version of their messages: it stands in HELLO, behind the name of the service.

use aqueduct_rpc::msg::Hello;

const SERVICE: &str = "raft";

/// What HELLO calls the service of a node with these settings.
pub(super) fn service(alike: &str) -> String {
    match alike {
        "" => SERVICE.to_owned(),
        alike => format!("{SERVICE}; {alike}"),
    }
}

/// How two sides differ in what all nodes must have alike. Who names nothing is of an older version, or has nothing to name.
pub(super) fn difference(mine: &Hello, theirs: &Hello) -> Option<String> {
    let [mine, theirs] = [mine, theirs].map(|hello| {
        let alike = hello.service.strip_prefix(SERVICE);
        alike.and_then(|alike| alike.strip_prefix("; "))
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
    fn nodes_that_name_different_settings_do_not_agree() {
        let says = |alike: &str| Hello {
            service: service(alike),
            ..Hello::default()
        };
        let (one, other, older) = (says("limits 1"), says("limits 2"), says(""));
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
