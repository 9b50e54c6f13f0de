//! Gets the packets of containers through the other firewalls of the host, without overruling its administrator.
//!
//! Each table of nftables can drop a packet, and no other table can undo that. So the node needs rules in iptables and
//! a zone in firewalld. Their owners can change or reload them at any time.

mod firewalld;
mod forward;
mod guard;
mod relayed;
mod ruleset;

use std::{
    fs, io,
    process::Command,
    time::{Duration, Instant},
};

use self::{forward::USER_CHAIN, guard::Guard, ruleset::Ruleset};
use crate::{
    bridge::forwarding::{self, Forwarding},
    kernel::{nft, program},
    names::MARK,
};

/// The time until a failed change is repeated, unless the rules change earlier.
const RETRY: Duration = Duration::from_secs(10);

/// The programs of iptables for one address family.
struct Iptables {
    program: &'static str,
    /// The file that lists the tables of the legacy backend.
    legacy_tables: &'static str,
    forwarding: Forwarding,
    /// Whether processes relay clients of this family.
    has_relays: bool,
}

const FAMILIES: [Iptables; 2] = [
    Iptables {
        program: "iptables",
        legacy_tables: "/proc/thread-self/net/ip_tables_names",
        forwarding: forwarding::IPV4,
        has_relays: false,
    },
    Iptables {
        program: "ip6tables",
        legacy_tables: "/proc/thread-self/net/ip6_tables_names",
        forwarding: forwarding::IPV6,
        has_relays: true,
    },
];

/// The other firewalls of the host.
#[derive(Default)]
pub(crate) struct Firewalls {
    last: Option<Inspection>,
    has_offered_user_chain: bool,
}

struct Inspection {
    /// The version of the kernel's rules before the inspection.
    generation: u32,
    time: Instant,
    result: Result<(), String>,
}

impl Firewalls {
    /// Creates the chain for the administrator's rules, so that they can be there before the first container. Blocks.
    pub(crate) fn offer_user_chain(&mut self) {
        if !std::mem::replace(&mut self.has_offered_user_chain, true) {
            for family in FAMILIES {
                // An error means that the chain exists, or that iptables does not.
                let _ = family.run(&["-N", USER_CHAIN]);
            }
        }
    }

    /// Puts the rules for a bridge into their places. Starts no program while no rule of the host changes. Blocks.
    pub(crate) fn mend(&mut self, bridge: &str) -> io::Result<()> {
        let generation = nft::generation()?;
        let is_current = |last: &Inspection| {
            last.generation == generation && (last.result.is_ok() || last.time.elapsed() < RETRY)
        };
        let inspection = match self.last.take().filter(is_current) {
            Some(last) if !FAMILIES.iter().any(Iptables::is_legacy) => last,
            _ => {
                let [v4, v6] = FAMILIES.map(|family| family.mend(bridge));
                let result = v4.and(v6).and(firewalld::trust(bridge));
                Inspection {
                    generation,
                    time: Instant::now(),
                    result: result.map_err(|error| error.to_string()),
                }
            }
        };
        let result = self.last.insert(inspection).result.clone();
        result.map_err(io::Error::other)
    }
}

/// Removes the rules for a bridge, as far as that is possible. Blocks.
pub(crate) fn remove(bridge: &str) {
    let [v4, v6] = FAMILIES.map(|family| family.remove(bridge));
    if let Err(error) = v4.and(v6).and(firewalld::distrust(bridge)) {
        tracing::warn!(bridge, %error, "cannot remove the rules for a bridge from the firewall");
    }
}

/// Removes the chain for the administrator's rules if it is empty. Blocks.
pub(crate) fn remove_user_chain() {
    for family in FAMILIES {
        // This fails as a whole if the chain has rules.
        let _ = family.change(
            "filter",
            &format!("-D FORWARD -j {USER_CHAIN}\n-X {USER_CHAIN}\n"),
        );
    }
}

impl Iptables {
    /// Whether there are rules whose changes the kernel does not count.
    fn is_legacy(&self) -> bool {
        fs::read_to_string(self.legacy_tables).is_ok_and(|names| names.contains("filter"))
    }

    fn run(&self, args: &[&str]) -> io::Result<String> {
        program::run(Command::new(self.program).args(["-w", "5"]).args(args), "")
    }

    fn list(&self, table: &str) -> io::Result<Ruleset> {
        Ok(Ruleset::parse(&self.run(&["-t", table, "-S"])?))
    }

    /// Runs commands. Either all or none of them take effect.
    fn change(&self, table: &str, commands: &str) -> io::Result<()> {
        if !commands.is_empty() {
            let mut command = Command::new(format!("{}-restore", self.program));
            let input = format!("*{table}\n{commands}COMMIT\n");
            program::run(command.args(["-w", "5", "--noflush"]), &input)?;
        }
        Ok(())
    }

    fn mend(&self, bridge: &str) -> io::Result<()> {
        let filter = match self.list("filter") {
            Ok(filter) => filter,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return self.unguard(bridge),
            // Only a table that `nft` has written stays unreadable. After another failure, the guards must stay.
            Err(error)
                if !error.to_string().contains("incompatible") && self.is_guarded(bridge)? =>
            {
                return Err(error);
            }
            Err(error) => {
                tracing::debug!(%error, "cannot list the rules of iptables; appending ours");
                self.append(bridge);
                return self.unguard(bridge);
            }
        };
        let marks_others = self.forwarding.is_ours()?;
        self.change("filter", &forward::changes(&filter, bridge, marks_others))?;
        if marks_others {
            self.forwarding.yield_to_iptables()?;
        }
        // Only now does the table lead to the administrator's chain.
        let filter = self.list("filter")?;
        if guard::is_needed(&filter) {
            self.change("filter", &guard::changes(&filter))?;
            Guard::Forwarded.set(&self.forwarding, bridge, true)?;
        } else {
            Guard::Forwarded.set(&self.forwarding, bridge, false)?;
            self.change("filter", &filter.removal(guard::CHAIN))?;
        }
        if self.has_relays {
            // A kernel can lack this table, which matters only if there is something to change.
            let mangle = self.list("mangle").unwrap_or_default();
            self.change("mangle", &relayed::changes(&filter, &mangle, bridge))?;
            let is_needed = relayed::is_needed(&filter, bridge);
            Guard::Relayed.set(&self.forwarding, bridge, is_needed)?;
        }
        Ok(())
    }

    fn is_guarded(&self, bridge: &str) -> io::Result<bool> {
        Ok(Guard::Forwarded.is_on(&self.forwarding, bridge)?
            || Guard::Relayed.is_on(&self.forwarding, bridge)?)
    }

    fn unguard(&self, bridge: &str) -> io::Result<()> {
        Guard::Forwarded.set(&self.forwarding, bridge, false)?;
        Guard::Relayed.set(&self.forwarding, bridge, false)
    }

    /// Accepts the packets of containers at the end of a chain that cannot be listed, because `nft` has written it.
    fn append(&self, bridge: &str) {
        for rule in ruleset::exceptions(bridge) {
            let run = |action| {
                self.run(&Vec::from_iter(
                    [action, "FORWARD"].into_iter().chain(rule.split(' ')),
                ))
            };
            // An error means that the kernel lacks this family, or that iptables has no part in the filtering.
            let _ = run("-C").or_else(|_| run("-A"));
        }
    }

    fn remove(&self, bridge: &str) -> io::Result<()> {
        self.unguard(bridge)?;
        for table in ["filter", "mangle"] {
            if let Ok(rules) = self.list(table) {
                self.change(
                    table,
                    &(rules.removal(bridge) + &rules.removal(guard::CHAIN)),
                )?;
            }
        }
        Ok(())
    }
}
