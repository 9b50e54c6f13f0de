//! The option of `swarmctl https enable` for a CDN or a load balancer in front of the proxy.

use ipnet::IpNet;
use skep_model::labels::scoped::Subnet;

const MAX_SUBNETS: usize = 200;

/// The addresses of the trusted proxies. There are none for `none`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Trusted(pub Vec<Subnet>);

/// Also accepts one entry on each line, as CDNs publish them.
pub(super) fn parse(text: &str) -> Result<Trusted, String> {
    if text == "none" {
        return Ok(Trusted(Vec::new()));
    }
    let entries = text.split(|letter: char| letter == ',' || letter.is_whitespace());
    let entries = Vec::from_iter(entries.filter(|entry| !entry.is_empty()));
    if !(1..=MAX_SUBNETS).contains(&entries.len()) {
        return Err(format!(
            "expected 1 to {MAX_SUBNETS} IP addresses or ranges, or `none`"
        ));
    }
    let is_everyone = |entry: &&&str| {
        entry
            .parse::<IpNet>()
            .is_ok_and(|range| range.prefix_len() == 0)
    };
    if let Some(entry) = entries.iter().find(is_everyone) {
        return Err(format!(
            "with {entry}, any client could choose its own address and pass an allow-list; name the addresses of your CDN or load balancer"
        ));
    }
    entries
        .into_iter()
        .map(str::parse)
        .collect::<Result<_, _>>()
        .map(Trusted)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_named_addresses_are_trusted() {
        for (text, count) in [
            ("192.0.2.0/24\r\n2001:db8::/32\n", Some(2)),
            ("192.0.2.1, 192.0.2.2", Some(2)),
            ("none", Some(0)),
            ("", None),
            ("0.0.0.0/0", None),
            ("192.0.2.1,::/0", None),
            ("cloudflare", None),
        ] {
            assert_eq!(
                parse(text).ok().map(|trusted| trusted.0.len()),
                count,
                "{text}"
            );
        }
    }
}
