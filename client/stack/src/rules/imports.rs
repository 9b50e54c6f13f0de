//! Decides about volumes that a node has imported from a Docker engine that still has them.

use skep_model::volume::account::Account;
use skep_proto::skep::LocalVolume;

use crate::Error;

fn is_imported(account: &Account, copy: &LocalVolume) -> bool {
    let report = account.report(copy);
    copy.main && report.is_some_and(|report| !report.engine_path.is_empty())
}

/// Returns the names of the volumes whose primary lies beside such an engine.
pub(super) fn imported(account: &Account) -> Vec<String> {
    let copies = account.volumes.iter();
    copies
        .filter(|copy| is_imported(account, copy))
        .map(|copy| copy.name.clone())
        .collect()
}

/// Adds the result of a comparison to the result of a search. A volume without an answer may have changed, and is an error.
pub(super) fn add_comparison(account: &mut Account, compared: &Account) -> Result<(), Error> {
    let copies = account.volumes.iter();
    if let Some(copy) = copies
        .filter(|copy| is_imported(account, copy))
        .find(|copy| compared.report(copy).is_none())
    {
        let (name, node) = (&copy.name, account.node_name(&copy.node_id));
        return Err(Error::mistakes(vec![format!(
            "{node} could not check whether Docker's volume {name} has changed since its import; deploy again, or remove \
             that volume from Docker if you no longer need it"
        )]));
    }
    for report in &mut account.0.volume_reports {
        report.engine_is_newer = compared.volume_reports.iter().any(|other| {
            other.engine_is_newer && other.name == report.name && other.node_id == report.node_id
        });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use skep_proto_internal::inventory::{Inventory, VolumeReport};

    use super::*;

    fn account(engine_path: &str, engine_is_newer: bool) -> Account {
        Account(Inventory {
            volumes: vec![LocalVolume {
                name: "orders".to_owned(),
                node_id: "n1".to_owned(),
                main: true,
                ..Default::default()
            }],
            volume_reports: vec![VolumeReport {
                name: "orders".to_owned(),
                node_id: "n1".to_owned(),
                engine_path: engine_path.to_owned(),
                engine_is_newer,
                ..Default::default()
            }],
            ..Default::default()
        })
    }

    #[test]
    fn only_a_volume_that_an_engine_has_is_compared() {
        assert_eq!(imported(&account("/engine", false)), ["orders"]);
        assert!(imported(&account("", false)).is_empty());
    }

    #[test]
    fn a_comparison_without_an_answer_is_an_error() {
        let mut searched = account("/engine", false);
        let error = add_comparison(&mut searched, &Account::default()).unwrap_err();
        assert!(error.to_string().contains("could not check"), "{error}");
        for is_newer in [true, false] {
            add_comparison(&mut searched, &account("/engine", is_newer)).unwrap();
            assert_eq!(searched.volume_reports[0].engine_is_newer, is_newer);
        }
    }
}
