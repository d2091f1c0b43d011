//! [`Founding`]: which of the clusters with one cluster ID a client belongs to.

/// What a client knows of its cluster's founding ID.
#[derive(Clone, Copy, Debug, Default)]
pub(super) enum Founding {
    #[default]
    Unknown,
    /// A listed node has reported this ID last. That binds nothing, because the node may be a leftover
    /// that serves no request.
    Reported(u128),
    /// A node of this founding has answered a request.
    Bound(u128),
}

/// Why a node must get no request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum NotOurs {
    /// No listed node has reported its founding.
    Unconfirmed,
    /// The client is bound to another founding.
    OtherFounding,
}

impl Founding {
    pub(super) fn is_bound(self) -> bool {
        matches!(self, Founding::Bound(_))
    }

    pub(super) fn bound(self) -> Option<u128> {
        match self {
            Founding::Bound(id) => Some(id),
            _ => None,
        }
    }

    /// Fails unless a node of the founding `id` may get requests.
    pub(super) fn check(self, id: u128, is_listed: bool) -> Result<(), NotOurs> {
        match self {
            Founding::Bound(ours) | Founding::Reported(ours) if ours == id => Ok(()),
            Founding::Bound(_) => Err(NotOurs::OtherFounding),
            _ if is_listed => Ok(()),
            _ => Err(NotOurs::Unconfirmed),
        }
    }

    /// Checks a node that has just reported `id`.
    pub(super) fn on_report(&mut self, id: u128, is_listed: bool) -> Result<(), NotOurs> {
        self.check(id, is_listed)?;
        if !self.is_bound() {
            *self = Founding::Reported(id);
        }
        Ok(())
    }

    /// Binds the client to `id`, unless it is bound to another founding.
    pub(super) fn bind(&mut self, id: u128) -> Result<(), NotOurs> {
        self.check(id, true)?;
        *self = Founding::Bound(id);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_answer_binds_the_client() {
        let mut founding = Founding::default();
        assert_eq!(founding.check(1, false), Err(NotOurs::Unconfirmed));
        assert_eq!(founding.on_report(1, true), Ok(()));
        assert_eq!(founding.on_report(2, false), Err(NotOurs::Unconfirmed));
        assert_eq!(founding.on_report(2, true), Ok(()));
        assert_eq!(founding.bind(2), Ok(()));
        assert_eq!(founding.on_report(1, true), Err(NotOurs::OtherFounding));
        assert_eq!(founding.bind(1), Err(NotOurs::OtherFounding));
        assert_eq!(founding.check(2, false), Ok(()));
    }
}
