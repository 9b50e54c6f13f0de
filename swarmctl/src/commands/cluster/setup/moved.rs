//! Repairs members whose address has changed. Their `swarmd` would wait for the old one for good.

use std::{net::SocketAddr, time::Duration};

use skep_client::Client;

use super::{
    addresses::{self, Address, CLUSTER_PORT, Choices, Kind},
    setting::Setting,
};
use crate::{
    Error,
    commands::Session,
    servers::{Facts, Findings, SLOW, Server, View},
};

/// Returns the new address of a member, if it has lost the old one or the user has named another.
fn new_address(facts: &Facts, choices: Choices<'_>) -> Option<Result<Address, String>> {
    let local = facts.member.as_ref().and(facts.listens_on)?.ip();
    let old = facts.advertises.map_or(local, |address| address.ip());
    let is_lost =
        !local.is_unspecified() && !local.is_loopback() && !facts.addresses.contains(&local);
    let found = match choices.given(facts) {
        Some(given) if given != old || is_lost => Address::of(facts, given),
        // A private network that is late at boot must not move a member into the internet.
        _ if is_lost => choices
            .subnet
            .map_or(Kind::with(old), Kind::Subnet)
            .address(facts),
        _ => return None,
    };
    let known = addresses::describe(facts);
    Some(found.ok_or_else(|| format!("it no longer has its address {local}, and {known}; restore it, or name another with --address")))
}

/// The members that get a new address, by their positions among the servers.
pub(super) struct Moves(Vec<(usize, Address)>);

impl Moves {
    pub fn find(servers: &[&Facts], choices: Choices<'_>, findings: &mut Findings) -> Self {
        let moves = servers.iter().enumerate().filter_map(|(index, facts)| {
            let address =
                new_address(facts, choices)?.map_err(|text| findings.error(&facts.host, text));
            Some((index, address.ok()?))
        });
        Self(moves.collect())
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn has(&self, index: usize) -> bool {
        self.0.iter().any(|(own, _)| *own == index)
    }

    pub fn print(
        &self,
        session: &mut Session<'_>,
        servers: &[Server],
        verb: &str,
    ) -> Result<(), Error> {
        let mut moves = self.0.iter();
        moves.try_for_each(|(index, address)| {
            session.print_line(&format!(
                "{}: {verb} the new address {}",
                servers[*index].facts.host, address.advertised
            ))
        })
    }

    /// Restarts the members with their new addresses, and waits until the manager `entrance` has a leader.
    pub async fn apply(
        &self,
        servers: &mut [Server],
        entrance: usize,
        limit: Duration,
    ) -> Result<(), Error> {
        let contact = self.contact(servers, entrance);
        for (index, address) in &self.0 {
            // If all managers have moved, they find each other only through this address.
            let join = contact
                .filter(|_| *index != entrance)
                .map(|contact| Setting::new("SWARM_JOIN_ADDR", &contact.to_string()));
            let lines = Vec::from_iter(
                address
                    .settings()
                    .into_iter()
                    .chain(join)
                    .map(|setting| setting.to_string()),
            );
            let words = Vec::from_iter(
                ["readdress"]
                    .into_iter()
                    .chain(lines.iter().map(String::as_str)),
            );
            let done = servers[*index].shell.run(&words, SLOW).await;
            done.map_err(|error| failed(&servers[*index], &error))?;
        }
        let managed = servers[entrance].wait("manage", limit, &[""]).await;
        managed
            .map(drop)
            .map_err(|error| failed(&servers[entrance], &error))
    }

    /// Leads the named workers to the managers if all of these have moved, and waits until each named node is ready.
    pub async fn finish(
        &self,
        client: &Client,
        servers: &mut [Server],
        entrance: usize,
        limit: Duration,
    ) -> Result<(), Error> {
        let view = View::read(client).await?;
        let has_moved = |id: &str| {
            self.0
                .iter()
                .any(|(index, _)| servers[*index].node_id() == id)
        };
        let have_all_moved = view.members.iter().all(|member| has_moved(&member.node_id));
        let contact = self.contact(servers, entrance).filter(|_| have_all_moved);
        for server in servers
            .iter_mut()
            .filter(|server| server.facts.member.is_some())
        {
            let id = server.node_id().to_owned();
            let is_manager = view.member(&id).is_some();
            if let Some(contact) = contact.filter(|_| !is_manager) {
                let told = server
                    .shell
                    .run(&["reconnect", &contact.to_string()], SLOW)
                    .await;
                told.map_err(|error| failed(server, &error))?;
            }
            let ready =
                View::wait(client, limit, async |view| view.check_up(&id, is_manager)).await;
            ready.map_err(|error| failed(server, &error))?;
        }
        Ok(())
    }

    /// Returns the address of the manager `entrance` after the moves.
    fn contact(&self, servers: &[Server], entrance: usize) -> Option<SocketAddr> {
        let moved = self.0.iter().find(|(index, _)| *index == entrance);
        let moved = moved.map(|(_, address)| SocketAddr::new(address.advertised, CLUSTER_PORT));
        let facts = &servers[entrance].facts;
        moved
            .or(facts.advertises)
            .or(facts.listens_on)
            .filter(|address| !address.ip().is_unspecified())
    }
}

fn failed(server: &Server, error: &str) -> Error {
    Error::Servers(format!(
        "{}: it has not rejoined after a change of addresses: {error}",
        server.facts.host
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_moves_only_within_its_kind_of_network_unless_the_user_says_so() {
        for (listens_on, flag, expected) in [
            ("192.0.2.1:4242", None, None),
            ("0.0.0.0:4242", None, None),
            ("192.0.2.1:4242", Some("h1=192.0.2.1"), None),
            ("192.0.2.77:4242", None, Some(Ok("192.0.2.1"))),
            ("10.0.0.2:4242", None, Some(Err(()))),
            ("10.0.0.2:4242", Some("h1=192.0.2.1"), Some(Ok("192.0.2.1"))),
            (
                "192.0.2.1:4242",
                Some("h1=203.0.113.9"),
                Some(Ok("203.0.113.9")),
            ),
        ] {
            let facts = Facts {
                listens_on: listens_on.parse().ok(),
                ..Facts::member(1, "ours", true)
            };
            let given = Vec::from_iter(flag.map(|flag| flag.parse().unwrap()));
            let found = new_address(
                &facts,
                Choices {
                    subnet: None,
                    given: &given,
                },
            );
            let found = found.map(|found| {
                found
                    .map(|address| address.advertised.to_string())
                    .map_err(drop)
            });
            assert_eq!(
                found,
                expected.map(|expected| expected.map(str::to_owned)),
                "{listens_on} {flag:?}"
            );
        }
    }
}
