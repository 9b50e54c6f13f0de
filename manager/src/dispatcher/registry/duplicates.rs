//! Detects two machines with the identity of one node. This happens when a virtual machine is
//! copied with its disk.
//!
//! A node that restarts looks the same at first: there is a request for its session from another
//! place. The difference is that the first machine still sends heartbeats, so it keeps the session. If the machines
//! took turns, tasks would run on both of them, and each would report the tasks of the other one as lost.

use std::time::Duration;

use super::{Moment, Refusal, Registry, Rival, State, Wanted};

/// A second machine counts as gone if it has not asked for the session for this long. Agents try again
/// after half a minute.
const FORGET: Duration = Duration::from_secs(120);

impl<S> Registry<S> {
    /// Refuses a session to a machine while another one has it and is alive.
    ///
    /// `is_open` returns whether the connection of a session still exists. If it does not, the machine
    /// or its agent has stopped. A closed connection is ignored if the registry already knows that
    /// there are two machines.
    pub fn contest(
        &mut self,
        node_id: &str,
        wanted: Wanted<'_>,
        is_open: impl FnOnce(&S) -> bool,
        now: Moment,
        ttl: Duration,
    ) -> Result<(), Refusal> {
        let Some(entry) = self.nodes.get_mut(node_id) else {
            return Ok(());
        };
        let State::Alive {
            heard,
            id,
            instance: present,
            session,
            ..
        } = &entry.state
        else {
            return Ok(());
        };
        let is_duplicate = entry.rival.is_some_and(|rival| rival.first < *heard);
        // After two periods without a heartbeat, the machine is cut off. Its connection only seems
        // to be open.
        let is_overdue = now >= heard.saturating_add(ttl * 2 / 3);
        if id == wanted.session_id
            || present == wanted.instance
            || is_overdue
            || !(is_duplicate || is_open(session))
        {
            return Ok(());
        }
        let first = entry.rival.map_or(now, |rival| rival.first);
        entry.rival = Some(Rival { first, last: now });
        Err(match is_duplicate {
            true => Refusal::Duplicate(node_id.to_owned()),
            false => Refusal::Held(node_id.to_owned()),
        })
    }

    /// Whether a second machine has stopped asking for the session of the node. Returns `true` only
    /// once.
    pub fn contest_ended(&mut self, node_id: &str, now: Moment) -> bool {
        let rival = self.nodes.get_mut(node_id).map(|entry| &mut entry.rival);
        rival.is_some_and(|rival| {
            let gone = |rival: &mut Rival| now >= rival.last.saturating_add(FORGET);
            rival.take_if(gone).is_some()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TTL: Duration = Duration::from_secs(15);

    fn at(seconds: u64) -> Moment {
        Duration::from_secs(seconds)
    }

    /// Asks for a session. `is_open` says whether the connection of the current one still exists.
    fn ask(
        registry: &mut Registry<()>,
        instance: &str,
        is_open: bool,
        now: u64,
    ) -> Result<(), Refusal> {
        let wanted = Wanted {
            session_id: "",
            instance,
        };
        registry.contest("n1", wanted, |()| is_open, at(now), TTL)?;
        let id = format!("{instance}{now}");
        let opened = registry.open("n1", wanted, id, (), at(now), TTL);
        opened.map(drop)
    }

    fn held() -> Result<(), Refusal> {
        Err(Refusal::Held("n1".to_owned()))
    }

    #[test]
    fn n06_the_first_of_two_machines_keeps_the_session() {
        let mut registry = Registry::default();
        ask(&mut registry, "a", false, 0).unwrap();
        assert_eq!(ask(&mut registry, "b", true, 1), held());
        assert_eq!(ask(&mut registry, "b", true, 2), held());
        registry.heartbeat("n1", "a0", at(5), TTL).unwrap();
        let duplicate = Err(Refusal::Duplicate("n1".to_owned()));
        assert_eq!(ask(&mut registry, "b", true, 6), duplicate);
        assert_eq!(
            ask(&mut registry, "b", false, 7),
            duplicate,
            "while the first one reconnects"
        );
        ask(&mut registry, "a", false, 8).unwrap();
        assert_eq!(ask(&mut registry, "b", true, 9), duplicate);
        assert!(!registry.contest_ended("n1", at(100)));
        assert!(registry.contest_ended("n1", at(129)));
        assert!(!registry.contest_ended("n1", at(129)), "reported only once");
        // The first machine has disappeared.
        ask(&mut registry, "b", true, 130).unwrap();
    }

    #[test]
    fn a_node_that_restarts_is_no_second_machine() {
        let mut registry = Registry::default();
        ask(&mut registry, "a", false, 0).unwrap();
        ask(&mut registry, "a", true, 1).unwrap();
        ask(&mut registry, "rebooted", false, 2).unwrap();
        // The connection was lost without notice. The machine must wait until heartbeats are
        // overdue.
        assert_eq!(ask(&mut registry, "again", true, 3), held());
        assert_eq!(ask(&mut registry, "again", true, 11), held());
        ask(&mut registry, "again", true, 12).unwrap();
    }
}
