//! The form of a member's address. Messages repeat addresses in commands that an operator runs, so
//! one may hold nothing but a host and a port.

use std::net::Ipv6Addr;

/// The maximum length of a member's address in bytes: a host name of up to 253 (RFC 1035, section
/// 2.3.4), and a port.
pub(crate) const ADDR_BYTES_MAX: usize = 260;

/// Returns the port of `HOST:PORT`, or `None` for any other text.
///
/// The host is a name, an IPv4 address, or an IPv6 address with an optional zone.
pub fn port_of(address: &str) -> Option<u16> {
    let (host, port) = address.rsplit_once(':')?;
    let is_valid = address.len() <= ADDR_BYTES_MAX
        && (is_name(host) || is_ipv6(host))
        && port.bytes().all(|it| it.is_ascii_digit());
    port.parse().ok().filter(|_| is_valid)
}

/// Checks the address of each node.
///
/// # Errors
/// A message that names the first node whose address is not `HOST:PORT`.
pub fn check_addresses<'a>(
    nodes: impl IntoIterator<Item = (&'a u64, &'a String)>,
) -> Result<(), String> {
    match nodes.into_iter().find(|it| port_of(it.1).is_none()) {
        Some((id, _)) => Err(format!("the address of node {id} is not `host:port`")),
        None => Ok(()),
    }
}

fn is_name(text: &str) -> bool {
    let is_allowed = |it: char| it.is_alphanumeric() || "-._".contains(it);
    // A command would take a leading hyphen for a flag.
    !text.is_empty() && !text.starts_with('-') && text.chars().all(is_allowed)
}

/// `ToSocketAddrs` also resolves an address without brackets.
fn is_ipv6(host: &str) -> bool {
    let bracketed = host.strip_prefix('[').and_then(|it| it.strip_suffix(']'));
    let host = bracketed.unwrap_or(host);
    let (ip, zone) = host.split_once('%').unzip();
    ip.unwrap_or(host).parse::<Ipv6Addr>().is_ok() && zone.is_none_or(is_name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_is_only_a_host_and_a_port() {
        let longest = "x".repeat(ADDR_BYTES_MAX - ":7001".len());
        let hosts =
            "10.0.0.1 kv-1.example.org. kv_1 b\u{fc}ro [::1] ::1 [fe80::1%3] [fe80::1%eth0.5]";
        for host in hosts.split(' ').chain([&*longest]) {
            assert_eq!(port_of(&format!("{host}:7001")), Some(7001), "{host}");
        }
        let hosts =
            "a;b $(a) `a` a'b a,b a=b a* ~a -a a\nb a/b a:b [a] [::1 [::1%] [::1%a;b] a\u{a0}b";
        for host in hosts.split(' ').chain(["", "a b", &format!("x{longest}")]) {
            assert_eq!(port_of(&format!("{host}:7001")), None, "{host}");
        }
        for address in ["a", "a:", "a:+1", "a:65536", "a:1 "] {
            assert_eq!(port_of(address), None, "{address}");
        }
    }
}
