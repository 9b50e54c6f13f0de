//! Decides which certificate the leader orders next, and what it records. This module does no I/O.

use skep_model::https::Domain;
use skep_proto::{
    Timestamp,
    skep::{DomainRecord, domain_record::Cause},
};

use crate::world::{Entry, Stored, World};

const MINUTE: i64 = 60;
const HOUR: i64 = 60 * MINUTE;

/// The reason why an order has failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Failure {
    pub cause: Cause,
    pub detail: String,
}

/// A change by the leader.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Step {
    Record(Domain, Entry),
    Forget(Domain),
    RemoveSecret(String),
    /// Writes the entry, which counts the attempt, and then orders.
    Order(Domain, Entry),
}

/// Returns the seconds from the start of an attempt to the next one. Let's Encrypt allows five failures an hour for a
/// name, and suspends one that keeps failing many times a day.
fn pause(attempts: u32) -> i64 {
    match attempts {
        ..=1 => MINUTE,
        2 => 5 * MINUTE,
        3 => 15 * MINUTE,
        4..=24 => HOUR,
        _ => 12 * HOUR,
    }
}

fn at(seconds: i64) -> Option<Timestamp> {
    Some(Timestamp { seconds, nanos: 0 })
}

/// Whether a domain with this certificate needs a new one.
fn is_due(world: &World, stored: &Stored) -> bool {
    let (starts, expires) = (stored.certificate.starts, stored.certificate.expires);
    match &stored.server {
        None => expires <= world.now,
        Some(server)
            if !world.settings.acme_server.is_empty() && *server != world.settings.acme_server =>
        {
            true
        }
        Some(_) => world.now >= expires - (expires - starts) / 3,
    }
}

fn is_paused(world: &World, record: &DomainRecord) -> bool {
    record.round >= world.settings.round
        && record
            .next_attempt
            .is_some_and(|next| next.seconds > world.now)
}

/// Returns the changes that are due. At most the last one is an order.
pub(crate) fn steps(world: &World) -> Vec<Step> {
    let (mut steps, mut waiting) = (Vec::new(), Vec::new());
    if world.is_restored {
        return steps;
    }
    for (domain, site) in &world.sites {
        let (old, stored) = (world.records.get(domain), world.certificate(domain));
        let mut record = old.map(|old| old.record.clone()).unwrap_or_default();
        record.expires = stored.and_then(|stored| at(stored.certificate.expires));
        record.own = stored.is_some_and(|stored| stored.server.is_none());
        let (is_due, has_server) = (
            stored.is_none_or(|stored| is_due(world, stored)),
            !world.settings.acme_server.is_empty(),
        );
        if !is_due || !has_server || record.cause() == Cause::NoOrders {
            record.set_cause(if is_due && !has_server {
                Cause::NoOrders
            } else {
                Cause::None
            });
            (record.detail, record.attempts) = Default::default();
        }
        let entry = Entry {
            stack: site.stack.clone(),
            record,
        };
        if is_due && has_server && world.replicas > 0 && !is_paused(world, &entry.record) {
            waiting.push((domain.clone(), entry.clone()));
        }
        steps.extend((old != Some(&entry)).then(|| Step::Record(domain.clone(), entry)));
    }
    // The pause of a domain outlasts its service.
    let left = world.records.iter().filter(|(domain, entry)| {
        !world.sites.contains_key(domain) && !is_paused(world, &entry.record)
    });
    steps.extend(left.map(|(domain, _)| Step::Forget(domain.clone())));
    let spent = world
        .certificates
        .iter()
        .filter(|stored| is_spent(world, stored));
    let spent = spent
        .map(|stored| &stored.secret_id)
        .chain(&world.old_accounts);
    steps.extend(spent.cloned().map(Step::RemoveSecret));
    // Domains that keep failing do not delay others.
    let next = waiting
        .into_iter()
        .min_by_key(|(_, entry)| (entry.record.attempts, entry.record.expires.is_none()));
    steps.extend(next.map(|(domain, mut entry)| {
        let record = &mut entry.record;
        record.attempts = record.attempts.saturating_add(1);
        (record.next_attempt, record.round) =
            (at(world.now + pause(record.attempts)), world.settings.round);
        Step::Order(domain, entry)
    }));
    steps
}

/// Whether an ordered certificate has a successor, or has expired without a service. Until then, a new deploy finds it.
fn is_spent(world: &World, stored: &Stored) -> bool {
    let own = &stored.certificate;
    let is_successor = |other: &Stored| {
        other.server == stored.server
            && other.certificate.names == own.names
            && other.certificate.expires > own.expires
    };
    let is_shown = |domain| {
        own.covers(domain)
            && world
                .certificate(domain)
                .is_some_and(|shown| shown.secret_id == stored.secret_id)
    };
    stored.server.is_some()
        && (world.certificates.iter().any(is_successor)
            || own.expires <= world.now && !world.sites.keys().any(is_shown))
}

/// Records the failure of an order.
pub(crate) fn failed(record: &mut DomainRecord, failure: Failure, now: i64) {
    if failure.cause == Cause::RateLimit {
        record.next_attempt = at(now + HOUR.max(pause(record.attempts)));
    }
    record.set_cause(failure.cause);
    let plain = failure
        .detail
        .chars()
        .map(|letter| if letter.is_control() { ' ' } else { letter });
    record.detail = plain.take(300).collect();
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Performs the steps, and returns the domain of the order. That fails with `cause`.
    fn act(world: &mut World, cause: Cause) -> Option<String> {
        let mut ordered = None;
        for step in steps(world) {
            match step {
                Step::Record(domain, entry) => drop(world.records.insert(domain, entry)),
                Step::Forget(domain) => drop(world.records.remove(&domain)),
                Step::RemoveSecret(id) => {
                    world.certificates.retain(|stored| stored.secret_id != id)
                }
                Step::Order(domain, mut entry) => {
                    failed(
                        &mut entry.record,
                        Failure {
                            cause,
                            detail: String::new(),
                        },
                        world.now,
                    );
                    ordered = Some(domain.to_string());
                    world.records.insert(domain, entry);
                }
            }
        }
        ordered
    }

    /// Returns the minutes of the orders within some hours.
    fn minutes(world: &mut World, hours: i64, cause: Cause) -> Vec<i64> {
        Vec::from_iter((0..hours * 60).filter(|_| {
            world.now += MINUTE;
            act(world, cause).is_some()
        }))
    }

    #[test]
    fn failed_orders_back_off_until_a_user_asks() {
        let mut world = World::with(&["a.example"]);
        assert_eq!(
            minutes(&mut world, 3, Cause::ClosedPort),
            [0, 1, 6, 21, 81, 141]
        );
        world.settings.round += 1;
        assert_eq!(minutes(&mut world, 1, Cause::ClosedPort), [0]);
        minutes(&mut world, 24, Cause::ClosedPort);
        assert_eq!(minutes(&mut world, 48, Cause::ClosedPort).len(), 4);
        assert_eq!(
            minutes(&mut World::with(&["a.example"]), 3, Cause::RateLimit),
            [0, 60, 120]
        );
    }

    #[test]
    fn a_new_deploy_does_not_end_the_pause() {
        let mut world = World::with(&["a.example"]);
        act(&mut world, Cause::Other).unwrap();
        let sites = std::mem::take(&mut world.sites);
        act(&mut world, Cause::Other);
        world.sites = sites;
        assert_eq!(act(&mut world, Cause::Other), None);
        (world.sites, world.now) = (Default::default(), world.now + MINUTE);
        act(&mut world, Cause::Other);
        assert!(world.records.is_empty());
    }

    #[test]
    fn a_certificate_is_ordered_only_when_it_is_needed() {
        for (validity, server, is_ordered) in [
            (900..1800, Some("ca"), false),
            (401..1301, Some("ca"), false),
            (400..1300, Some("ca"), true),
            (900..1800, Some("staging"), true),
            (0..1001, None, false),
            (0..1000, None, true),
        ] {
            let mut world = World::with(&["a.example"]);
            world.add("a.example", validity.clone(), server);
            assert_eq!(
                act(&mut world, Cause::Other).is_some(),
                is_ordered,
                "{validity:?} {server:?}"
            );
            assert_eq!(steps(&world), []);
        }
        let changes: [fn(&mut World); 3] = [
            |world| world.is_restored = true,
            |world| world.replicas = 0,
            |world| world.settings.acme_server.clear(),
        ];
        for change in changes {
            let mut world = World::with(&["a.example"]);
            change(&mut world);
            assert_eq!(act(&mut world, Cause::Other), None);
        }
    }

    #[test]
    fn a_success_clears_the_failure_and_removes_only_spent_certificates() {
        let mut world = World::with(&["a.example", "b.example"]);
        world.add("a.example", 0..1100, Some("ca"));
        world.add("b.example", 0..900, Some("ca"));
        world.add("gone.example", 0..900, Some("ca"));
        world.add("away.example", 0..1900, Some("ca"));
        world.add("*.own.example", 0..900, None);
        assert_eq!(act(&mut world, Cause::Other).unwrap(), "a.example");
        world.add("a.example", 1000..2000, Some("ca"));
        assert_eq!(act(&mut world, Cause::Other).unwrap(), "b.example");
        let kept = Vec::from_iter(world.certificates.iter().map(|stored| &*stored.secret_id));
        assert_eq!(
            kept,
            [
                "b.example 900",
                "away.example 1900",
                "*.own.example 900",
                "a.example 2000"
            ]
        );
        let record = &world.records.values().next().unwrap().record;
        assert_eq!(
            (record.cause(), record.attempts, record.expires),
            (Cause::None, 0, at(2000))
        );
    }
}
