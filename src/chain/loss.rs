//! [`Loss`], with which an operator accepts that writes are lost.

use std::fmt;
use std::num::ParseIntError;
use std::str::FromStr;

use aqueduct_rpc::msg::Postcard;
use serde::Serialize;

/// The name of one loss of writes, which an operator can accept.
///
/// It depends on the data and on the occasion, so a name that stays in a configuration accepts no
/// other loss. It is displayed and parsed as eight hexadecimal digits. See
/// [`NodeConfig::recover`](crate::NodeConfig::recover) and
/// [`NodeConfig::accept_loss`](crate::NodeConfig::accept_loss).
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Loss(u32);

impl Loss {
    pub(crate) fn of(facts: &impl Serialize) -> Loss {
        let encoded = Postcard.encode_unchecked(facts);
        Loss(crc32c::crc32c(&encoded.expect("postcard encodes numbers")))
    }
}

impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:08x}", self.0)
    }
}

impl FromStr for Loss {
    type Err = ParseIntError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        u32::from_str_radix(text, 16).map(Loss)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_loss_is_parsed_as_it_is_displayed() {
        assert_eq!(Loss(0xab).to_string(), "000000ab");
        assert_eq!("000000ab".parse(), Ok(Loss(0xab)));
    }
}
