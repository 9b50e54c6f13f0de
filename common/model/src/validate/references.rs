//! Validation of a container's references to secrets and configs.

use std::collections::BTreeMap;

use skep_proto::v1::{
    ContainerSpec, FileTarget, TaskSpec, config_reference, privileges::credential_spec::Source,
    secret_reference, task_spec::Runtime,
};

use super::Error;
use crate::executor;

/// Checks the references of a task. Only containers have any.
pub fn check(spec: &TaskSpec) -> Result<(), Error> {
    match &spec.runtime {
        Some(Runtime::Container(spec)) => check_container(spec),
        _ => Ok(()),
    }
}

fn check_container(spec: &ContainerSpec) -> Result<(), Error> {
    secrets(spec)?;
    configs(spec)?;
    credential_spec(spec)
}

fn secrets(spec: &ContainerSpec) -> Result<(), Error> {
    let mut files = BTreeMap::new();
    for reference in &spec.secrets {
        let name = &reference.secret_name;
        if reference.secret_id.is_empty() || name.is_empty() {
            return Err(Error::invalid("malformed secret reference"));
        }
        match &reference.target {
            None => return Err(no_target("secret")),
            Some(secret_reference::Target::File(file)) => {
                take_file("secret", &mut files, file, name)?;
            }
        }
    }
    Ok(())
}

fn configs(spec: &ContainerSpec) -> Result<(), Error> {
    let mut files = BTreeMap::new();
    for reference in &spec.configs {
        let name = &reference.config_name;
        if reference.config_id.is_empty() || name.is_empty() {
            return Err(Error::invalid("malformed config reference"));
        }
        match &reference.target {
            None => return Err(no_target("config")),
            Some(config_reference::Target::File(file)) => {
                take_file("config", &mut files, file, name)?;
            }
            Some(config_reference::Target::Runtime(_)) => {}
        }
    }
    Ok(())
}

/// Checks that a config with a credential spec has a reference of the type `RuntimeTarget`.
fn credential_spec(spec: &ContainerSpec) -> Result<(), Error> {
    let privileges = spec.privileges.as_ref();
    let Some(Source::Config(id)) = privileges.and_then(executor::credential_spec) else {
        return Ok(());
    };
    let given = spec.configs.iter().any(|reference| {
        reference.config_id == *id
            && matches!(reference.target, Some(config_reference::Target::Runtime(_)))
    });
    if given {
        return Ok(());
    }
    Err(Error::invalid(format!(
        "CredentialSpec references config '{id}', but that config isn't in config references with \
         RuntimeTarget"
    )))
}

fn no_target(kind: &str) -> Error {
    Error::invalid(format!("malformed {kind} reference, no target provided"))
}

/// Reserves the file `target` for the secret or config `name`. Fails if another one has the same file.
fn take_file<'a>(
    kind: &str,
    files: &mut BTreeMap<&'a str, &'a str>,
    target: &'a FileTarget,
    name: &'a str,
) -> Result<(), Error> {
    let file = target.name.as_str();
    if file.is_empty() {
        return Err(Error::invalid(format!(
            "malformed file {kind} reference, invalid target file name provided"
        )));
    }
    // User names do not work here. The users of a container are those of its image, which the node does not read.
    for (field, owner) in [("uid", &target.uid), ("gid", &target.gid)] {
        if !owner.is_empty() && owner.parse::<u32>().is_err() {
            return Err(Error::invalid(format!(
                "malformed file {kind} reference '{name}': {field} '{owner}' is not a number"
            )));
        }
    }
    match files.insert(file, name) {
        None => Ok(()),
        Some(other) => Err(Error::invalid(format!(
            "{kind} references '{other}' and '{name}' have a conflicting target: '{file}'"
        ))),
    }
}

#[cfg(test)]
mod tests {
    use skep_proto::v1::{
        ConfigReference, Privileges, RuntimeTarget, SecretReference, privileges::CredentialSpec,
    };

    use super::*;
    use crate::validate::text;

    fn file(name: &str) -> FileTarget {
        FileTarget {
            name: name.into(),
            ..Default::default()
        }
    }

    #[test]
    fn secret_references() {
        let check_all = |references: &[(&str, &str, Option<&str>)], expected: &str| {
            let spec = ContainerSpec {
                secrets: references
                    .iter()
                    .map(|&(id, name, target)| SecretReference {
                        secret_id: id.into(),
                        secret_name: name.into(),
                        target: target.map(|name| secret_reference::Target::File(file(name))),
                    })
                    .collect(),
                ..Default::default()
            };
            assert_eq!(text(check_container(&spec)), expected, "{references:?}");
        };
        check_all(&[], "");
        check_all(&[("1", "a", Some("x")), ("2", "b", Some("y"))], "");
        check_all(&[("", "a", Some("x"))], "malformed secret reference");
        check_all(&[("1", "", Some("x"))], "malformed secret reference");
        check_all(
            &[("1", "a", None)],
            "malformed secret reference, no target provided",
        );
        check_all(
            &[("1", "a", Some(""))],
            "malformed file secret reference, invalid target file name provided",
        );
        check_all(
            &[("1", "a", Some("x")), ("2", "b", Some("x"))],
            "secret references 'a' and 'b' have a conflicting target: 'x'",
        );
    }

    #[test]
    fn owners_of_files_are_numbers() {
        let owned_by = |uid: &str| {
            let target = FileTarget {
                uid: uid.into(),
                ..file("x")
            };
            text(take_file("secret", &mut BTreeMap::new(), &target, "key"))
        };
        assert_eq!(owned_by(""), "");
        assert_eq!(owned_by("1000"), "");
        assert_eq!(
            owned_by("web"),
            "malformed file secret reference 'key': uid 'web' is not a number"
        );
    }

    #[test]
    fn config_references() {
        use config_reference::Target;
        let runtime = || Some(Target::Runtime(RuntimeTarget {}));
        let check_all = |references: &[(&str, &str, Option<Target>)],
                         credential_spec: Option<&str>,
                         expected: &str| {
            let spec = ContainerSpec {
                configs: references
                    .iter()
                    .map(|(id, name, target)| ConfigReference {
                        config_id: (*id).into(),
                        config_name: (*name).into(),
                        target: target.clone(),
                    })
                    .collect(),
                privileges: credential_spec.map(|id| Privileges {
                    credential_spec: Some(CredentialSpec {
                        source: Some(Source::Config(id.into())),
                    }),
                    ..Default::default()
                }),
                ..Default::default()
            };
            assert_eq!(text(check_container(&spec)), expected, "{references:?}");
        };
        let at = |name: &str| Some(Target::File(file(name)));
        let missing = "CredentialSpec references config '1', but that config isn't in config \
                       references with RuntimeTarget";
        check_all(&[("1", "a", at("x")), ("1", "a", runtime())], Some("1"), "");
        check_all(&[("", "a", at("x"))], None, "malformed config reference");
        check_all(&[("1", "", runtime())], None, "malformed config reference");
        check_all(
            &[("1", "a", None)],
            None,
            "malformed config reference, no target provided",
        );
        check_all(
            &[("1", "a", at(""))],
            None,
            "malformed file config reference, invalid target file name provided",
        );
        check_all(
            &[("1", "a", at("x")), ("2", "b", at("x"))],
            None,
            "config references 'a' and 'b' have a conflicting target: 'x'",
        );
        check_all(&[], Some("1"), missing);
        check_all(&[("1", "a", at("x"))], Some("1"), missing);
        check_all(&[("2", "a", runtime())], Some("1"), missing);
    }
}
