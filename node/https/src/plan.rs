//! Decides which certificate the leader orders next, and what it records. This module does no I/O.

use std::collections::BTreeSet;

use skep_model::https::Domain;
use skep_proto::{
    Timestamp,
    skep::{DomainRecord, domain_record::Cause},
};

use crate::{
    failure::Failure,
    world::{Entry, Stored, World},
};

const MINUTE: i64 = 60;
const HOUR: i64 = 60 * MINUTE;

/// A change by the leader.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Step {
    Record(Domain, Entry),
    Forget(Domain),
    RemoveSecret(String),
    /// Writes the entry, which counts the attempt, and then orders.
    Order(Domain, Entry),
    /// Asks the CA when to renew the certificate of a domain.
    Check(Domain),
    /// Signs the root of the private domains for these suffixes. Creates its key if there is none.
    SignRoot(BTreeSet<String>),
    /// Issues the certificate of a private domain.
    Issue(Domain),
}

/// The time for which an unavailable CA gets no requests, for any domain. Only the pause of the domain whose order has
/// failed is stored, so a new leader may send one more request.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Hold {
    until: i64,
    round: u64,
}

impl Hold {
    /// Returns the hold after a failed order. A rate limit may concern only one domain, and causes none.
    pub fn after(failure: &Failure, world: &World) -> Self {
        let until = failure
            .retry_at
            .filter(|_| failure.cause != Cause::RateLimit);
        Self {
            until: until.unwrap_or_default().min(world.now + HOUR),
            round: world.settings.round,
        }
    }

    pub fn allows(self, step: &Step, world: &World) -> bool {
        let is_over = world.now >= self.until || world.settings.round != self.round;
        is_over || !matches!(step, Step::Order(..) | Step::Check(_))
    }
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
fn is_due(world: &World, domain: &Domain, stored: &Stored) -> bool {
    match &stored.server {
        None => stored.certificate.expires <= world.now,
        Some(server) if world.issuer(domain).is_some_and(|issuer| issuer != server) => true,
        Some(_) => world.now >= stored.schedule.due(&stored.certificate),
    }
}

fn is_paused(world: &World, record: &DomainRecord) -> bool {
    record.round >= world.settings.round
        && record
            .next_attempt
            .is_some_and(|next| next.seconds > world.now)
}

/// Returns the step that makes the root valid for exactly the private suffixes, if there are any.
fn sign_root(world: &World) -> Option<Step> {
    let used = world
        .sites
        .keys()
        .filter_map(|domain| world.private_suffix(domain));
    let mut suffixes = world.private.suffixes.clone();
    suffixes.extend(used.map(str::to_owned));
    let is_current = world
        .private
        .root
        .as_ref()
        .is_some_and(|root| root.suffixes == suffixes);
    (!is_current && !suffixes.is_empty()).then_some(Step::SignRoot(suffixes))
}

/// Returns the changes that are due. They end with at most one order and one check, which wait for the CA.
pub(crate) fn steps(world: &World) -> Vec<Step> {
    if world.is_restored {
        return Vec::new();
    }
    let mut steps = Vec::from_iter(sign_root(world));
    let (has_root, mut waiting, mut unchecked) = (steps.is_empty(), Vec::new(), Vec::new());
    for (domain, site) in &world.sites {
        let (old, stored) = (world.records.get(domain), world.certificate(domain));
        let mut record = old.map(|old| old.record.clone()).unwrap_or_default();
        record.expires = stored.and_then(|stored| at(stored.certificate.expires));
        record.own = stored.is_some_and(|stored| stored.server.is_none());
        let is_due = stored.is_none_or(|stored| is_due(world, domain, stored));
        let is_private = world.private_suffix(domain).is_some();
        let has_server = !is_private && !world.settings.acme_server.is_empty();
        let ordered = stored.filter(|stored| has_server && !is_due && stored.server.is_some());
        let next_check = ordered.map(|stored| stored.schedule.next_check.unwrap_or_default());
        if !is_due || !has_server || record.cause() == Cause::NoOrders {
            record.set_cause(if is_due && !has_server && !is_private {
                Cause::NoOrders
            } else {
                Cause::None
            });
            record.detail.clear();
            // The pauses must grow if the CA asks to renew each new certificate at once.
            if ordered.is_none_or(|stored| stored.schedule.next_check.is_some()) {
                record.attempts = 0;
            }
        }
        if is_due && has_server && world.lacks_port_80 {
            record.set_cause(Cause::Proxy);
            "it does not have port 80 yet".clone_into(&mut record.detail);
        }
        unchecked.extend(
            next_check
                .filter(|time| *time <= world.now)
                .map(|time| (time, domain)),
        );
        steps.extend((is_due && is_private && has_root).then(|| Step::Issue(domain.clone())));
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
    let oldest = unchecked.into_iter().min();
    steps.extend(oldest.map(|(_, domain)| Step::Check(domain.clone())));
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
    if let Some(time) = failure.retry_at {
        // A CA that always asks for a short wait must not get an order every few seconds.
        let least = i64::from(record.attempts.min(30)).pow(2);
        record.next_attempt = at(time.max(now + least));
    } else if failure.cause == Cause::RateLimit {
        record.next_attempt = at(now + HOUR.max(pause(record.attempts)));
    }
    record.set_cause(failure.cause);
    record.detail = failure.detail;
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{private::Root, renewal::Schedule};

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
                    failed(&mut entry.record, Failure::new(cause, ""), world.now);
                    ordered = Some(domain.to_string());
                    world.records.insert(domain, entry);
                }
                Step::Check(_) => {}
                Step::SignRoot(suffixes) => {
                    world.private.root = Some(Root {
                        secret_id: "root".to_owned(),
                        suffixes,
                        ..Root::default()
                    });
                }
                Step::Issue(domain) => {
                    let validity = world.now..world.now + 900;
                    world.add(domain.as_str(), validity, Some("root"));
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
    fn retry_after_sets_the_pause_and_an_unavailable_ca_holds_all_orders() {
        for (cause, attempts, retry_at, next, holds) in [
            (Cause::Other, 1, 1005, 1005, true),
            (Cause::RateLimit, 1, 1005, 1005, false),
            (Cause::RateLimit, 1, 90_000, 90_000, false),
            (Cause::Other, 99, 1005, 1900, true),
        ] {
            let mut world = World::with(&["a.example"]);
            let failure = Failure {
                retry_at: Some(retry_at),
                ..Failure::new(cause, "")
            };
            let (hold, order) = (Hold::after(&failure, &world), steps(&world).pop().unwrap());
            assert_eq!(hold.allows(&order, &world), !holds);
            world.now = retry_at;
            assert!(hold.allows(&order, &world));
            let mut record = DomainRecord {
                attempts,
                ..Default::default()
            };
            failed(&mut record, failure, 1000);
            assert_eq!(record.next_attempt, at(next));
        }
    }

    #[test]
    fn the_window_of_the_ca_replaces_two_thirds_of_the_lifetime() {
        for (validity, renew_at, is_ordered) in [
            (900..1800, 1000, true),
            (900..1800, 1001, false),
            (200..1100, 1001, false),
            (0..1100, 5000, true),
        ] {
            let mut world = World::with(&["a.example"]);
            world.add("a.example", validity, Some("ca"));
            world.certificates[0].schedule.renew_at = Some(renew_at);
            assert_eq!(
                act(&mut world, Cause::Other).is_some(),
                is_ordered,
                "{renew_at}"
            );
        }
    }

    #[test]
    fn only_ordered_certificates_are_checked_and_the_oldest_check_goes_first() {
        let mut world = World::with(&["a.example", "b.example", "c.example", "own.example"]);
        for (name, server, next_check) in [
            ("a.example", Some("ca"), Some(1000)),
            ("b.example", Some("ca"), None),
            ("c.example", Some("ca"), Some(1001)),
            ("own.example", None, None),
        ] {
            world.add(name, 900..1800, server);
            world.certificates.last_mut().unwrap().schedule.next_check = next_check;
        }
        act(&mut world, Cause::Other);
        for (index, name) in [(1, "b.example"), (0, "a.example")] {
            assert_eq!(steps(&world), [Step::Check(name.parse().unwrap())]);
            world.certificates[index].schedule.next_check = Some(2000);
        }
        assert_eq!(steps(&world), []);
    }

    #[test]
    fn orders_back_off_if_the_ca_wants_each_new_certificate_renewed() {
        let (mut world, mut orders) = (World::with(&["a.example"]), Vec::new());
        for minute in 0..30 {
            world.now += MINUTE;
            if act(&mut world, Cause::None).is_some() {
                orders.push(minute);
                world.certificates.clear();
                world.add("a.example", world.now..world.now + HOUR, Some("ca"));
                world.certificates[0].schedule = Schedule::default();
                act(&mut world, Cause::None);
                world.certificates[0].schedule = Schedule {
                    renew_at: Some(0),
                    next_check: Some(i64::MAX),
                };
            }
        }
        assert_eq!(orders, [0, 1, 6, 21]);
    }

    #[test]
    fn a_private_domain_is_issued_and_renewed_without_an_order() {
        let mut world = World::with(&["a.corp.example"]);
        act(&mut world, Cause::NoAddress).unwrap();
        world.private.suffixes.insert("corp.example".to_owned());
        for expires in [1900, 2500] {
            for _ in 0..3 {
                assert_eq!(act(&mut world, Cause::Other), None);
            }
            let record = &world.records.values().next().unwrap().record;
            assert_eq!((record.cause(), record.expires), (Cause::None, at(expires)));
            assert_eq!((steps(&world), world.certificates.len()), (Vec::new(), 1));
            world.now += 600;
        }
        world.now -= 600;
        world.private.suffixes.clear();
        assert_eq!(act(&mut world, Cause::Other).unwrap(), "a.corp.example");
    }

    #[test]
    fn the_root_has_only_the_reserved_suffixes_that_are_in_use() {
        let mut world = World::with(&["a.internal", "b.example"]);
        assert_eq!(sign_root(&world), None);
        world.settings.acme_server = "https://acme-v02.api.letsencrypt.org/directory".to_owned();
        assert_eq!(
            sign_root(&world),
            Some(Step::SignRoot(["internal".to_owned()].into()))
        );
        assert_eq!(act(&mut world, Cause::Other).unwrap(), "b.example");
        assert_eq!(steps(&world), [Step::Issue("a.internal".parse().unwrap())]);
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
