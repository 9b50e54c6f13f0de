//! VXLAN network identifiers (VNIs). The engines on all nodes use them to tell overlay networks apart.

use std::{collections::HashSet, ops::RangeInclusive, sync::Arc};

use skep_proto::v1::{Driver, Network, NetworkSpec};

/// The driver option with the VNIs of a network, one for each IPv4 subnet, separated by commas.
pub(crate) const OPTION: &str = "com.docker.network.driver.overlay.vxlanid_list";

/// The VNIs that are given out. Windows does not support those that could also be VLAN IDs.
pub(crate) const AUTOMATIC: RangeInclusive<u32> = 4096..=LAST;

/// The highest VNI (RFC 7348: 24 bits).
const LAST: u32 = (1 << 24) - 1;

/// Returns the VNIs in the options of a driver.
///
/// # Errors
/// The text that is not a VNI.
pub(crate) fn of(driver: Option<&Driver>) -> Result<Vec<u32>, &str> {
    let list = driver.and_then(|driver| driver.options.get(OPTION));
    let list = list.map_or("", |list| list.trim());
    if list.is_empty() {
        return Ok(Vec::new());
    }
    let vnis = list.split(',').map(|text| {
        let vni = text.trim().parse().ok();
        vni.filter(|vni| (1..=LAST).contains(vni)).ok_or(text)
    });
    vnis.collect()
}

/// Checks the VNIs that a network requests. They must be valid, and none of the `others` may have or request them.
///
/// # Errors
/// The reason and the remedy, for users.
pub fn check_vnis<'a>(
    spec: &NetworkSpec,
    others: impl Iterator<Item = &'a Arc<Network>>,
) -> Result<(), String> {
    let requested = of(spec.driver_config.as_ref())
        .map_err(|text| format!("VXLAN ID {text:?} is invalid; use a number from 1 to {LAST}"))?;
    let mut wanted = HashSet::new();
    if let Some(twice) = requested.iter().find(|vni| !wanted.insert(**vni)) {
        return Err(format!(
            "VXLAN ID {twice} is given twice; each subnet needs its own"
        ));
    }
    for other in others {
        let drivers = [&other.driver_state, &other.spec().driver_config].into_iter();
        let mut taken = drivers.flat_map(|driver| of(driver.as_ref()).unwrap_or_default());
        if let Some(vni) = taken.find(|vni| wanted.contains(vni)) {
            let name = &other.spec().annotations().name;
            return Err(format!(
                "VXLAN ID {vni} belongs to network {name}; choose another one, or leave out {OPTION}"
            ));
        }
    }
    Ok(())
}

/// Returns the first free VNI after `last`, or from the start if there is none.
pub(crate) fn next(last: u32, is_free: impl Fn(u32) -> bool) -> Option<u32> {
    let (first, end) = AUTOMATIC.into_inner();
    let start = last.saturating_add(1).max(first);
    (start..=end).chain(first..=end).find(|&vni| is_free(vni))
}

/// Writes VNIs in the form of [`OPTION`].
pub(crate) fn to_option(vnis: &[u32]) -> String {
    let vnis: Vec<_> = vnis.iter().map(u32::to_string).collect();
    vnis.join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn driver(list: &str) -> Driver {
        Driver {
            options: [(OPTION.to_owned(), list.to_owned())].into(),
            ..Driver::default()
        }
    }

    #[test]
    fn lists_are_read_as_they_are_written() {
        assert_eq!(of(Some(&driver("4097, 7"))), Ok(vec![4097, 7]));
        assert_eq!(of(Some(&driver(&to_option(&[1, 2])))), Ok(vec![1, 2]));
        assert_eq!(of(Some(&driver(""))), Ok(vec![]));
        assert_eq!(of(None), Ok(vec![]));
        assert_eq!(of(Some(&driver("4097,x"))), Err("x"));
        assert_eq!(of(Some(&driver("0"))), Err("0"));
        assert_eq!(of(Some(&driver("16777216"))), Err("16777216"));
    }

    #[test]
    fn they_are_given_in_turn() {
        assert_eq!(next(0, |_| true), Some(4096));
        assert_eq!(next(4100, |vni| vni != 4101), Some(4102));
        assert_eq!(next(LAST, |vni| vni > 4096), Some(4097));
        assert_eq!(next(5000, |_| false), None);
    }
}
