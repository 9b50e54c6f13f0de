//! The exceptions from the proxy in `NO_PROXY`, in the forms that Go and so a Docker engine accept.

use std::{env, net::IpAddr};

use ipnet::IpNet;
use reqwest::Url;

/// Returns the exceptions of this process.
pub(super) fn from_environment() -> String {
    let mut values = ["NO_PROXY", "no_proxy"].into_iter().flat_map(env::var);
    values.find(|value| !value.is_empty()).unwrap_or_default()
}

/// Whether a list of exceptions names the server of `url`.
pub(super) fn is_exempt(exceptions: &str, url: &Url) -> bool {
    let host = unbracketed(url.host_str().unwrap_or_default());
    let address = host.parse::<IpAddr>().ok();
    exceptions
        .to_lowercase()
        .split(',')
        .map(str::trim)
        .any(|entry| {
            if let Ok(subnet) = entry.parse::<IpNet>() {
                return address.is_some_and(|address| subnet.contains(&address));
            }
            let (name, port) = match entry.rsplit_once(':') {
                // The last group of a bare IPv6 address is no port.
                Some((name, port)) if !name.contains(':') || name.ends_with(']') => (name, port),
                _ => (entry, ""),
            };
            let is_named = match (address, name.strip_prefix("*.").or(name.strip_prefix('.'))) {
                (Some(address), _) => unbracketed(name).parse() == Ok(address),
                (None, Some(domain)) => is_below(host, domain),
                (None, None) => host == name || is_below(host, name),
            };
            let has_port = port.is_empty() || port.parse().ok() == url.port_or_known_default();
            entry == "*" || (is_named && has_port)
        })
}

fn is_below(host: &str, domain: &str) -> bool {
    let start = host.strip_suffix(domain);
    !domain.is_empty() && start.is_some_and(|start| start.ends_with('.'))
}

fn unbracketed(host: &str) -> &str {
    host.trim_matches(['[', ']'])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_forms_of_go_are_obeyed() {
        for (exceptions, exempt, proxied) in [
            ("*.example.test", "a.b.example.test", "example.test"),
            (
                "a, .Example.test ,",
                "a.example.test:5000",
                "anexample.test",
            ),
            ("example.test", "example.test:5000", "anexample.test"),
            ("registry.test:5000", "registry.test:5000", "registry.test"),
            (
                "registry.test:443",
                "eu.registry.test",
                "registry.test:5000",
            ),
            ("*.test:5000", "registry.test:5000", "registry.test:5001"),
            ("192.0.2.1:5000", "192.0.2.1:5000", "192.0.2.1"),
            ("192.0.2.0/24,2.1", "192.0.2.9:5000", "198.51.2.1"),
            (
                "[2001:db8:0::1]:5000",
                "[2001:db8::1]:5000",
                "[2001:db8::1]",
            ),
            ("2001:db8::1", "[2001:db8::1]:5000", "[2001:db8::]:1"),
            (",:443,a:b,a.test", "a.test", "other.test."),
        ] {
            let check =
                |server| is_exempt(exceptions, &format!("https://{server}").parse().unwrap());
            assert!(check(exempt) && !check(proxied), "{exceptions}");
        }
        assert!(is_exempt("a,*", &"http://192.0.2.1".parse().unwrap()));
    }
}
