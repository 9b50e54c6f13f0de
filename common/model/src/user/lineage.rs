//! Tracks who has added whom. An admin may have kept a copy of each key that it has issued.

use std::collections::{BTreeMap, BTreeSet};

use skep_proto::skep::User;

/// All users by name.
pub type Users = BTreeMap<String, User>;

/// Returns the users that `roots` have added at any depth, without `roots`. Each comes after the one that added it.
pub fn descendants<'a>(users: &'a Users, roots: &[String]) -> Vec<&'a str> {
    let mut children = BTreeMap::<&str, Vec<&'a str>>::new();
    for (name, user) in users
        .iter()
        .filter(|(name, user)| !roots.contains(name) && !user.added_by.is_empty())
    {
        children.entry(&user.added_by).or_default().push(name);
    }
    let (mut found, mut pending) = (Vec::new(), Vec::from_iter(roots.iter().map(String::as_str)));
    while let Some(parent) = pending.pop() {
        let added = children.remove(parent).unwrap_or_default();
        pending.extend(added.iter().copied());
        found.extend(added);
    }
    found
}

/// Returns the users whose chain of authors ends at an unknown user, or is a cycle. Older managers leave such chains.
pub fn untraceable(users: &Users) -> BTreeSet<&str> {
    let first = users.iter().filter(|(_, user)| user.added_by.is_empty());
    let first = Vec::from_iter(first.map(|(name, _)| name.clone()));
    let added = users.iter().filter(|(_, user)| !user.added_by.is_empty());
    &BTreeSet::from_iter(added.map(|(name, _)| name.as_str()))
        - &BTreeSet::from_iter(descendants(users, &first))
}

/// Whether a change gives a user another key or invitation.
pub fn is_rekeyed(old: &User, new: &User) -> bool {
    let is_new = |new: &[u8], old: &[u8]| !new.is_empty() && new != old;
    is_new(&new.key, &old.key) || is_new(&new.invitation, &old.invitation)
}

/// Returns `added_by` after `author` has changed the user `name`. The author is empty for the control socket.
///
/// A key stays with its issuer until somebody else replaces it.
pub fn added_by(name: &str, old: &User, new: &User, author: &str) -> String {
    let is_promoted = old.added_by.is_empty() && old.grants != new.grants;
    match author != name && (is_rekeyed(old, new) || is_promoted) {
        true => author.to_owned(),
        false => old.added_by.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn user(added_by: &str, key: u8) -> User {
        User {
            added_by: added_by.to_owned(),
            key: vec![key].into(),
            ..Default::default()
        }
    }

    #[test]
    fn chains_are_followed_to_any_depth_and_broken_ones_are_found() {
        let pairs = [
            ("lead", ""),
            ("b", "lead"),
            ("a", "b"),
            ("c", "gone"),
            ("d", "e"),
            ("e", "d"),
            ("f", "f"),
        ];
        let users = Users::from(pairs.map(|(name, added_by)| (name.to_owned(), user(added_by, 0))));
        for (root, found) in [
            ("lead", "b a"),
            ("gone", "c"),
            ("d", "e"),
            ("f", ""),
            ("", ""),
        ] {
            assert_eq!(descendants(&users, &[root.to_owned()]).join(" "), found);
        }
        assert_eq!(untraceable(&users), BTreeSet::from(["c", "d", "e", "f"]));
    }

    #[test]
    fn only_a_key_from_somebody_else_changes_the_issuer() {
        for (author, key, issuer) in [
            ("", 1, "lead"),
            ("peer", 1, "lead"),
            ("ci", 2, "lead"),
            ("peer", 2, "peer"),
            ("", 2, ""),
        ] {
            assert_eq!(
                added_by("ci", &user("lead", 1), &user("", key), author),
                issuer
            );
        }
    }
}
