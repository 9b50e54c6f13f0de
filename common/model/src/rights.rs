//! Decides what a caller may do with each stack. Users and sockets with limits are both lists of grants.

use std::{fmt, str::FromStr};

use skep_proto::skep::{self, User, grant::Role};

use crate::caller::Access;

/// The answer to a change through a read-only socket.
const READ_ONLY: &str = "this socket or link is read-only";

/// The length of the longest name of a stack.
const MAX_STACK: usize = 128;

/// The largest number of grants of a user.
const MAX_GRANTS: usize = 64;

/// Each level includes those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    /// Lists, logs and use, without the values of variables and configs.
    Viewer,
    /// Also those values. Only read-only sockets have exactly this.
    Reader,
    /// Also changes of services, within the [rules for teams](crate::team).
    Deployer,
    /// Also tasks, volumes, removals and invitations.
    Admin,
}

impl From<Role> for Level {
    fn from(role: Role) -> Self {
        match role {
            Role::Viewer => Self::Viewer,
            Role::Deployer => Self::Deployer,
            Role::Admin => Self::Admin,
        }
    }
}

/// One stack, or several.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Stacks {
    /// The stack with this name.
    One(String),
    /// Those whose names begin with this.
    Beginning(String),
}

/// Whether a stack can have this name.
pub fn is_stack(name: &str) -> bool {
    let is_part = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    name.starts_with(|first: char| first.is_ascii_alphanumeric())
        && name.len() <= MAX_STACK
        && name.bytes().all(is_part)
}

impl FromStr for Stacks {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.strip_suffix('*') {
            Some(start) if start.is_empty() || is_stack(start) => {
                Ok(Self::Beginning(start.to_owned()))
            }
            None if is_stack(text) => Ok(Self::One(text.to_owned())),
            _ => Err(format!(
                "{text:.200?} is neither the name of a stack, nor the start of one followed by *"
            )),
        }
    }
}

impl fmt::Display for Stacks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::One(name) => f.write_str(name),
            Self::Beginning(start) => write!(f, "{start}*"),
        }
    }
}

impl Stacks {
    /// Reads stored patterns. One that cannot be read stands for no stack.
    pub fn read(texts: &[String]) -> impl Iterator<Item = Self> {
        texts.iter().filter_map(|text| text.parse().ok())
    }

    /// Whether this stack is among them.
    pub fn contains(&self, stack: &str) -> bool {
        match self {
            Self::One(name) => name == stack,
            Self::Beginning(start) => stack.starts_with(start) && is_stack(stack),
        }
    }

    /// Whether all of `others` are among them.
    pub fn covers(&self, others: &Self) -> bool {
        match (self, others) {
            (_, Self::One(name)) => self.contains(name),
            (Self::Beginning(start), Self::Beginning(longer)) => longer.starts_with(start),
            (Self::One(_), Self::Beginning(_)) => false,
        }
    }
}

/// Checks the rights of a user.
///
/// # Errors
/// Returns the first mistake.
pub fn check_grants(grants: &[skep::Grant]) -> Result<(), String> {
    if !(1..=MAX_GRANTS).contains(&grants.len()) {
        return Err(format!(
            "a user has roles for 1 to {MAX_GRANTS} stacks; a pattern such as 'shop-*' names several"
        ));
    }
    grants
        .iter()
        .try_for_each(|grant| match (Role::try_from(grant.role), &*grant.stacks) {
            (Err(_), _) => Err(
                "this version of Skep does not know the role of the user; use viewer, \
                 deployer or admin"
                    .to_owned(),
            ),
            (Ok(Role::Deployer), "") => {
                Err("the role deployer needs --stack; '*' stands for all stacks".to_owned())
            }
            (Ok(_), "") => Ok(()),
            (Ok(_), stacks) => stacks.parse::<Stacks>().map(drop),
        })
}

/// Describes rights: `deployer of shop, viewer of the cluster`.
pub fn describe(grants: &[skep::Grant]) -> String {
    let texts = grants.iter().map(|grant| {
        let role = grant.role().as_str_name().to_lowercase();
        match &*grant.stacks {
            "" => format!("{role} of the cluster"),
            stacks => format!("{role} of {stacks}"),
        }
    });
    Vec::from_iter(texts).join(", ")
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Grant {
    level: Level,
    /// `None` is the whole cluster, with the objects that belong to no stack.
    stacks: Option<Stacks>,
}

/// The rights of a caller. There is no default, so nobody gets any by omission.
#[derive(Clone, Debug, PartialEq)]
pub struct Rights {
    grants: Vec<Grant>,
    /// The name and the record of a user. `None` for the clients of a socket.
    user: Option<(String, User)>,
}

impl Rights {
    /// Returns the rights of a socket's clients.
    pub fn of_socket(access: &Access) -> Self {
        let grant = Grant {
            level: if access.is_read_only {
                Level::Reader
            } else {
                Level::Admin
            },
            stacks: access.stack.clone().map(Stacks::One),
        };
        Self {
            grants: vec![grant],
            user: None,
        }
    }

    /// Returns the rights of a user. A grant that cannot be read gives none.
    pub fn of_user(name: &str, user: User) -> Self {
        let grants = user.grants.iter().filter_map(|grant| {
            let stacks = (!grant.stacks.is_empty()).then(|| grant.stacks.parse());
            Some(Grant {
                level: Role::try_from(grant.role).ok()?.into(),
                stacks: stacks.transpose().ok()?,
            })
        });
        Self {
            grants: grants.collect(),
            user: Some((name.to_owned(), user)),
        }
    }

    /// Returns the name of the user, unless these are the rights of a socket.
    pub fn user(&self) -> Option<&str> {
        Some(&self.user.as_ref()?.0)
    }

    /// Returns the record of the user, unless these are the rights of a socket.
    pub fn record(&self) -> Option<&User> {
        self.user.as_ref().map(|(_, record)| record)
    }

    /// Whether the caller may do everything.
    pub fn is_full(&self) -> bool {
        self.may(Level::Admin, None)
    }

    fn at(&self, level: Level) -> impl Iterator<Item = Option<&Stacks>> {
        let grants = self.grants.iter().filter(move |grant| grant.level >= level);
        grants.map(|grant| grant.stacks.as_ref())
    }

    /// Returns the stacks for which the caller has a level, apart from a grant for the whole cluster.
    pub fn stacks(&self, level: Level) -> impl Iterator<Item = &Stacks> {
        self.at(level).flatten()
    }

    /// Whether the caller has a level for a stack. `None` asks for the whole cluster.
    pub fn may(&self, level: Level, stack: Option<&str>) -> bool {
        self.at(level).any(|granted| {
            granted.is_none_or(|stacks| stack.is_some_and(|stack| stacks.contains(stack)))
        })
    }

    /// Returns the stack, if the caller has a level for exactly one.
    pub fn only_stack(&self, level: Level) -> Option<&str> {
        match Vec::from_iter(self.at(level))[..] {
            [Some(Stacks::One(name))] => Some(name),
            _ => None,
        }
    }

    /// As [`Self::may`].
    ///
    /// # Errors
    /// Names the missing right.
    pub fn require(&self, level: Level, stack: Option<&str>) -> Result<(), String> {
        match (self.may(level, stack), stack) {
            (true, _) => Ok(()),
            (false, Some(stack)) => {
                Err(self.lacks(level, &format!("the stack {stack:.MAX_STACK$}")))
            }
            (false, None) if self.user.is_none() && self.at(Level::Admin).count() > 0 => {
                Err(Access::FORBIDDEN.to_owned())
            }
            (false, None) => Err(self.lacks(level, "the whole cluster")),
        }
    }

    /// Checks that the caller has a level for any stack.
    ///
    /// # Errors
    /// Names the missing right.
    pub fn require_any(&self, level: Level) -> Result<(), String> {
        match (self.at(level).count(), self.only_stack(Level::Viewer)) {
            (1.., _) => Ok(()),
            (_, Some(stack)) => self.require(level, Some(stack)),
            (_, None) => Err(self.lacks(level, "a stack")),
        }
    }

    fn lacks(&self, level: Level, scope: &str) -> String {
        let role = match level {
            Level::Viewer => "viewer",
            Level::Reader | Level::Deployer => "deployer",
            Level::Admin => "admin",
        };
        match (&self.user, self.only_stack(Level::Admin)) {
            (Some((name, user)), _) => format!(
                "this needs the role {role} for {scope}, and {name} is {}",
                describe(&user.grants)
            ),
            (None, Some(own)) => format!(
                "objects of this socket belong to the stack {own}, so this cannot be for {scope}"
            ),
            (None, None) => READ_ONLY.to_owned(),
        }
    }

    /// Checks that the caller may see and remove a user. That user has no right which the caller lacks.
    ///
    /// # Errors
    /// Names the missing right.
    pub fn check_user(&self, other: &User) -> Result<(), String> {
        if self.user.is_none() || self.is_full() {
            return self.require(Level::Admin, None);
        }
        check_grants(&other.grants)?;
        other
            .grants
            .iter()
            .try_for_each(|grant| match grant.stacks.parse::<Stacks>() {
                Ok(wanted) if self.stacks(Level::Admin).any(|own| own.covers(&wanted)) => Ok(()),
                Ok(wanted) => Err(self.lacks(Level::Admin, &format!("the stack {wanted}"))),
                Err(_) => self.require(Level::Admin, None),
            })
    }

    /// Checks that the caller may store a user. Its rights must also end no later than those of the caller.
    ///
    /// # Errors
    /// Names the missing right.
    pub fn check_new_user(&self, other: &User) -> Result<(), String> {
        self.check_user(other)?;
        let end = self
            .user
            .as_ref()
            .and_then(|(_, own)| own.expires)
            .filter(|_| !self.is_full());
        match end {
            Some(end)
                if other
                    .expires
                    .is_none_or(|other| other.seconds > end.seconds) =>
            {
                Err(format!(
                    "the permissions of this user would outlast yours, which expire at {end}; shorten them with \
                     --expires"
                ))
            }
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use skep_proto::Timestamp;

    use super::*;

    fn user(grants: &[(Role, &str)], expires: Option<i64>) -> User {
        let grants = grants.iter().map(|(role, stacks)| skep::Grant {
            role: (*role).into(),
            stacks: (*stacks).to_owned(),
        });
        User {
            grants: grants.collect(),
            expires: expires.map(|seconds| Timestamp { seconds, nanos: 0 }),
            ..Default::default()
        }
    }

    #[test]
    fn a_pattern_reaches_stacks_and_never_the_cluster() {
        let grants = [
            (Role::Admin, "shop-pr-*"),
            (Role::Deployer, "shop"),
            (Role::Viewer, "*"),
        ];
        let rights = Rights::of_user("ci", user(&grants, None));
        for (stack, level) in [
            (Some("shop-pr-7"), Some(Level::Admin)),
            (Some("shop"), Some(Level::Deployer)),
            (Some("shop2"), Some(Level::Viewer)),
            (Some("shop-pr-7/x"), None),
            (Some(""), None),
            (None, None),
        ] {
            let levels = [Level::Viewer, Level::Deployer, Level::Admin].into_iter();
            assert_eq!(
                levels.rev().find(|level| rights.may(*level, stack)),
                level,
                "{stack:?}"
            );
        }
        let refusal = rights.require(Level::Admin, Some("shop")).unwrap_err();
        assert!(refusal.starts_with("this needs the role admin for the stack shop, and ci is"));
    }

    #[test]
    fn a_grant_of_a_later_version_gives_nothing() {
        let mut record = user(&[(Role::Admin, "shop?"), (Role::Admin, "")], None);
        record.grants[1].role = 9;
        assert!(
            Rights::of_user("a", record)
                .require_any(Level::Viewer)
                .is_err()
        );
    }

    #[test]
    fn an_admin_of_stacks_passes_on_no_more_than_it_has() {
        let grants = [(Role::Admin, "shop-*"), (Role::Deployer, "bank")];
        let rights = Rights::of_user("lead", user(&grants, Some(100)));
        for (stacks, expires, is_allowed) in [
            ("shop-pr-*", Some(100), true),
            ("shop-a", Some(1), true),
            ("shop-a", Some(101), false),
            ("shop-a", None, false),
            ("shop*", Some(1), false),
            ("bank", Some(1), false),
            ("", Some(1), false),
        ] {
            let checked = rights.check_new_user(&user(&[(Role::Viewer, stacks)], expires));
            assert_eq!(checked.is_ok(), is_allowed, "{stacks} {expires:?}");
        }
        let socket = Rights::of_socket(&Access {
            is_read_only: false,
            stack: Some("shop".to_owned()),
        });
        assert!(
            socket
                .check_user(&user(&[(Role::Viewer, "shop")], None))
                .is_err()
        );
    }
}
