//! The `rotate` subcommand for secrets and configs.
//!
//! Their data cannot change. So a new object gets the new data, and the services that use the old one get the new one
//! in its place. The objects `db`, `db-v2`, `db-v3` are the versions of `db`.

use clap::{Args, builder::NonEmptyStringValueParser};
use skep_model::{
    rotation,
    routes::settings::{password_secrets, rename_passwords},
};
use skep_proto::v1::{
    ListServicesRequest, Service, ServiceSpec, task_spec::Runtime, update_service_request::Rollback,
};

use super::{Payload, create};
use crate::{
    Error,
    commands::{
        Session,
        many::Many,
        members::QuorumFlag,
        service::{WaitFlags, update},
    },
};

/// Replaces the data of a secret or config in all services that use it.
///
/// Creates the next version, NAME-v2 for example, and updates the services one task after another, as for every other
/// change. Inside of the containers, the file keeps its name. The old version stays, so a rollback of a service works.
#[derive(Debug, Args)]
pub(crate) struct Rotate {
    #[command(flatten)]
    wait: WaitFlags,
    #[command(flatten)]
    quorum: QuorumFlag,
    /// Name of any version
    #[arg(value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
    name: String,
    #[command(flatten)]
    source: create::Source,
}

impl Rotate {
    pub(crate) async fn run<P: Payload>(self, session: &mut Session<'_>) -> Result<(), Error> {
        let client = session.connect().await?;
        let found = P::find(&client, &self.name).await?;
        if let Some(driver) = found.driver() {
            let text = format!(
                "the plugin {} provides the data of {}; change it there",
                driver.name, self.name
            );
            return Err(Error::Usage(text));
        }
        let data = self.source.read(session.io, create::Data::Needed)?;
        let base = rotation::split(&found.annotations().name).0.to_owned();
        let all = P::list(&client).await?;
        let versions: Vec<_> = all
            .iter()
            .filter_map(|one| Some((version(&base, &one.annotations().name)?, one)))
            .collect();
        let newest = versions.iter().max_by_key(|(version, _)| *version);
        let (newest, latest) = newest.ok_or_else(|| Error::answer("an incomplete list"))?;
        let mut annotations = latest.annotations();
        annotations.name = format!("{base}-v{}", newest + 1);
        let new = latest.successor(&client, annotations.clone(), data).await?;
        session.print_result(&new, &annotations.name)?;

        let old = Vec::from_iter(versions.iter().map(|(_, one)| *one));
        let request = ListServicesRequest::default();
        let services = client.control().list_services(request).await?;
        let services = services.into_inner().services;
        // A deploy can have returned the services to an earlier version.
        let is_used = |one: &P| services.iter().any(|it| uses(it, &[one]));
        let used = versions
            .iter()
            .filter(|(_, one)| is_used(one))
            .max_by_key(|(version, _)| *version);
        let replaced = used.map_or(latest, |(_, one)| one);
        let waiver = self.quorum.read(&client).await?;
        let mut many = Many::default();
        let mut updated = Vec::new();
        // Update all services before waiting for the first one, so that they converge at the same time.
        for service in services {
            if !uses::<P>(&service, &old) {
                continue;
            }
            let edit = |spec: &mut ServiceSpec| {
                replace::<P>(spec, &old, (new.id(), &annotations.name));
                Ok(())
            };
            match Box::pin(update(session, &client, service, Rollback::None, edit)).await {
                Ok(service) => updated.push(service),
                Err(error) => many.failed(error),
            }
        }
        for service in &updated {
            if let Err(error) = Box::pin(waiver.apply_to_update(&client, &service.id)).await {
                many.failed(error.into());
            }
        }
        for service in &updated {
            match self.wait.wait(session, &client, service, false).await {
                Ok(()) => {}
                Err(Error::Interrupted) => return Err(Error::Interrupted),
                Err(error) => many.failed(error),
            }
        }
        many.finish(session)?;
        let names: Vec<_> = updated
            .iter()
            .map(|service| service.spec().annotations().name.as_str())
            .collect();
        let note = match names[..] {
            [] => format!("No service used {base}."),
            _ => format!("{} now used by: {}", annotations.name, names.join(", ")),
        };
        let kind = P::KIND;
        let old_name = &replaced.annotations().name;
        let note = format!(
            "{note}\nWhen no rollback is needed any more, remove the old one: swarmctl {kind} rm {old_name}"
        );
        let is_wanted = session.is_for_people() && !self.wait.quiet;
        session.print_note(is_wanted.then_some(note))
    }
}

/// Returns the version of `name` if it is a version of `base`.
fn version(base: &str, name: &str) -> Option<u64> {
    let (own, version) = rotation::split(name);
    (own == base).then_some(version)
}

fn uses<P: Payload>(service: &Service, versions: &[&P]) -> bool {
    let mut spec = service.spec().clone();
    replace::<P>(&mut spec, versions, ("", "")) > 0
}

/// Replaces the references to these versions. Returns how many there were.
fn replace<P: Payload>(spec: &mut ServiceSpec, versions: &[&P], new: (&str, &str)) -> usize {
    let is_old = |name: &str| {
        P::KIND == "secret" && versions.iter().any(|old| old.annotations().name == name)
    };
    let mut count = password_secrets(spec).filter(|name| is_old(name)).count();
    rename_passwords(spec, |name| is_old(name).then(|| new.1.to_owned()));
    let Some(Runtime::Container(container)) = &mut spec.task_mut().runtime else {
        return count;
    };
    for (id, name) in P::references(container) {
        if versions.iter().any(|old| old.id() == id) {
            new.0.clone_into(id);
            new.1.clone_into(name);
            count += 1;
        }
    }
    count
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_version_belongs_to_a_name() {
        for (name, expected) in [
            ("db", "db"),
            ("db-v2", "db"),
            ("db-v", "db-v"),
            ("-v2", "-v2"),
            ("db-vault", "db-vault"),
        ] {
            assert_eq!(rotation::split(name).0, expected);
        }
        let versions = ["db", "db-v2", "db-v17", "db2", "db-vault", "d"];
        let versions = versions.map(|name| version("db", name));
        assert_eq!(versions, [Some(1), Some(2), Some(17), None, None, None]);
    }
}
