//! Finds the network in which the servers reach each other, with real packets.

use super::{
    addresses::{self, Choices, Kind, Network},
    plan::Part,
    ports::{self, Outcome},
};
use crate::servers::{Findings, Server, View};

/// The network that has passed the trial.
pub(super) struct Chosen {
    /// A sentence about it.
    pub text: String,
    /// Whether the port for encrypted networks is closed somewhere.
    pub is_tunnel_closed: bool,
}

/// Tries the networks in turn, and gives the parts their addresses in the first that works.
///
/// If none works, `findings` gets the errors of the one that came closest. Fails if a connection breaks.
pub(super) async fn choose(
    servers: &mut [Server],
    parts: &mut [Part],
    view: &View,
    choices: Choices<'_>,
    findings: &mut Findings,
) -> Result<Option<Chosen>, String> {
    let facts = Vec::from_iter(servers.iter().map(|server| &server.facts));
    let networks = addresses::networks(&facts, view, choices);
    let new = facts.iter().filter(|facts| facts.member.is_none());
    let known = Vec::from_iter(new.map(|facts| addresses::describe(facts))).join("; ");
    let mut failed = Vec::<(Kind, Findings)>::new();
    for network in networks {
        for (part, address) in parts.iter_mut().zip(&network.addresses) {
            part.address = *address;
        }
        let Outcome {
            findings: found,
            is_tunnel_closed,
        } = ports::check(servers, parts, view).await?;
        if found.errors.is_empty() {
            findings.warnings.extend(found.warnings);
            let text = sentence(servers, &network, choices, &failed);
            return Ok(Some(Chosen {
                text,
                is_tunnel_closed,
            }));
        }
        failed.push((network.kind, found));
    }
    let advice = "give each server an address that the others reach, such as that of a VPN: --address SERVER=IP, or --subnet";
    let tried = Vec::from_iter(failed.iter().map(|(kind, _)| kind.to_string())).join(", ");
    match closest(failed) {
        Some(closest) => {
            findings.errors.extend(closest.errors);
            findings.error(
                "addresses",
                format!(
                    "setup has tried {tried}, and {known}; if no firewall is the cause, {advice}"
                ),
            );
        }
        None => findings.error(
            "addresses",
            format!(
                "the servers have no distinct addresses in a common network: {known}; {advice}"
            ),
        ),
    }
    Ok(None)
}

/// Returns the findings of the network that came closest to working. `failed` is in the order of the attempts.
fn closest(failed: Vec<(Kind, Findings)>) -> Option<Findings> {
    // Private addresses of different providers fail as a whole, and would hide the one port that is closed.
    // IPv6 is only the last resort of a user who has connected over IPv4.
    let rank = |(index, (kind, found)): &(usize, (Kind, Findings))| {
        (*index > 0 && *kind == Kind::Ipv6, found.errors.len())
    };
    let (_, (_, closest)) = failed.into_iter().enumerate().min_by_key(rank)?;
    Some(closest)
}

fn sentence(
    servers: &[Server],
    network: &Network,
    choices: Choices<'_>,
    failed: &[(Kind, Findings)],
) -> String {
    let each = servers
        .iter()
        .zip(&network.addresses)
        .filter_map(|(server, address)| {
            let (host, address) = (&server.facts.host, (*address)?);
            let nat = if address.is_translated() {
                " (behind NAT)"
            } else {
                ""
            };
            Some(format!("{host} {}{nat}", address.advertised))
        });
    let kind = match choices.given {
        [] => network.kind.to_string(),
        _ => "these addresses".to_owned(),
    };
    let reason = failed.first().and_then(|(kind, found)| {
        Some(format!(
            "\nNot {kind}, because of {}",
            found.errors.first()?
        ))
    });
    format!(
        "The nodes use {kind}: {}.{}",
        Vec::from_iter(each).join(", "),
        reason.unwrap_or_default()
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_errors_are_those_of_the_network_with_the_fewest_unless_that_is_a_last_resort() {
        let private = Kind::Private([10, 0, 0, 2].into());
        for (attempts, expected) in [
            ([(private, 4), (Kind::Public, 1)], Kind::Public),
            ([(private, 1), (Kind::Public, 1)], private),
            ([(Kind::Public, 2), (Kind::Ipv6, 1)], Kind::Public),
            ([(Kind::Ipv6, 1), (Kind::Public, 2)], Kind::Ipv6),
        ] {
            let failed = attempts.map(|(kind, count)| {
                let errors = vec![kind.to_string(); count];
                (
                    kind,
                    Findings {
                        errors,
                        ..Findings::default()
                    },
                )
            });
            assert_eq!(
                closest(failed.into()).unwrap().errors[0],
                expected.to_string()
            );
        }
    }
}
