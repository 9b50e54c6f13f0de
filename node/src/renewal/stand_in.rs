//! Finds a replacement for a certificate that has expired or is not valid yet. No other node accepts such a certificate,
//! so the node cannot ask for a renewal.
//!
//! The replacement is the spare certificate, or one that a manager signs itself. That one lasts two hours. A renewal by
//! the leader follows, so the cluster decides whether the node stays a member.
//!
//! A certificate from the future and a clock in the past look the same. So the certificate from the cluster stays as the
//! spare one, and returns when the clock is right.

use std::{
    path::Path,
    time::{Duration, SystemTime},
};

use skep_security::{Credentials, Error, RootCa};

/// The time for which a manager can use a certificate that it has signed itself.
const LIFE: Duration = Duration::from_secs(2 * 3600);
/// The age of the replacement of an expired certificate. With it, the next renewal is due at once.
const OVERDUE: Duration = Duration::from_secs(8 * 3600);

/// Returns a valid replacement for `current`, which is not valid at `now`. `dir` is the directory of the certificates, and
/// `ca` has the key of the cluster. This function reads and writes files.
pub(super) fn find(
    current: &Credentials,
    dir: &Path,
    ca: Option<&RootCa>,
    now: SystemTime,
) -> Result<Option<Credentials>, Error> {
    let has_spare = match current.spare(dir) {
        Some(spare) if spare.is_valid_at(now) => return Ok(Some(spare)),
        spare => spare.is_some(),
    };
    let Some(ca) = ca.filter(|_| now >= current.root_valid_from()) else {
        return Ok(None);
    };
    let age = match now > current.expires_at() {
        true => OVERDUE,
        false => Duration::ZERO,
    };
    let stand_in = current.reissue(ca, age + LIFE, now - age)?;
    if !has_spare {
        current.save_as_spare(dir)?;
    }
    Ok(Some(stand_in))
}

#[cfg(test)]
mod tests {
    use skep_security::{DEFAULT_NODE_CERT_EXPIRY, Identity, Role};

    use super::*;

    #[test]
    fn a_manager_signs_no_date_before_its_root_and_returns_to_its_spare() {
        let (dir, ca) = (tempfile::tempdir().unwrap(), RootCa::generate().unwrap());
        let who = Identity {
            node_id: "m1".to_owned(),
            role: Role::Manager,
            cluster_id: "c1".to_owned(),
        };
        let issued = Credentials::self_issue(&ca, &who, DEFAULT_NODE_CERT_EXPIRY).unwrap();
        let now = SystemTime::now();
        let find = |current, ca, now| find(current, dir.path(), ca, now).unwrap();
        assert!(find(&issued, Some(&ca), now - LIFE).is_none());
        assert!(find(&issued, None, now).is_none());

        let stand_in = find(&issued, Some(&ca), now).unwrap();
        assert_eq!(stand_in.identity(), &who);
        assert!(stand_in.is_valid_at(now) && !stand_in.is_valid_at(now + 2 * LIFE));
        let returned = find(&stand_in, None, now + 2 * LIFE).unwrap();
        assert_eq!(returned.cert_pem(), issued.cert_pem());
    }
}
