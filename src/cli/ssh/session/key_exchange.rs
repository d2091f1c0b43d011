//! Follows the unencrypted start of what ssh sends (RFC 4253 s4.2, s6).

/// The message that ends a key exchange. A client sends it only after it has accepted the host key.
const NEWKEYS: u8 = 21;

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) enum KeyExchange {
    #[default]
    Version,
    /// Within a packet's length, padding length and message number.
    Header {
        seen: u8,
        length: u32,
    },
    Body {
        left: u32,
    },
    Finished,
}

impl KeyExchange {
    /// Returns whether the exchange ends within `bytes`.
    pub(super) fn ends_in(&mut self, bytes: &[u8]) -> bool {
        *self != Self::Finished
            && bytes.iter().any(|byte| {
                *self = self.after(*byte);
                *self == Self::Finished
            })
    }

    fn after(self, byte: u8) -> Self {
        match self {
            Self::Version if byte != b'\n' => self,
            Self::Version | Self::Body { left: ..=1 } => Self::Header { seen: 0, length: 0 },
            Self::Header {
                seen: seen @ ..4,
                length,
            } => Self::Header {
                seen: seen + 1,
                length: length << 8 | u32::from(byte),
            },
            Self::Header { seen: 4, length } => Self::Header { seen: 5, length },
            Self::Header { length, .. } if byte != NEWKEYS => Self::Body {
                left: length.saturating_sub(2),
            },
            Self::Body { left } => Self::Body { left: left - 1 },
            Self::Header { .. } | Self::Finished => Self::Finished,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_number_of_a_message_ends_the_exchange() {
        let packet = |number| [&[0, 0, 1, 4, NEWKEYS, number][..], &[NEWKEYS; 258]].concat();
        let start = [b"SSH-2.0-x\r\n".to_vec(), packet(20), packet(30)].concat();
        for size in [1, 7, 1_000] {
            let mut exchange = KeyExchange::default();
            assert!(!start.chunks(size).any(|it| exchange.ends_in(it)));
            assert!(exchange.ends_in(&packet(NEWKEYS)));
            assert!(!exchange.ends_in(&packet(NEWKEYS)));
        }
    }
}
