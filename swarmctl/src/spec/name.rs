//! Finds a name for a service that the user has not named.

use skep_client::Client;
use skep_model::image::without_digest;
use skep_proto::v1::{
    ListServicesRequest, ServiceSpec, list_services_request::Filters, task_spec::Runtime,
};

use super::PROCESS_IMAGE;
use crate::Error;

/// The maximum length of a generated name. It leaves space for a number within the 63 characters of a DNS label.
const MAX_LENGTH: usize = 55;

/// Names an unnamed service after its image or program. Appends a number if that name is taken. Returns whether it
/// generated a name.
pub(crate) async fn complete(client: &Client, spec: &mut ServiceSpec) -> Result<bool, Error> {
    if !spec.annotations().name.is_empty() {
        return Ok(false);
    }
    let base = base(spec);
    let filters = Filters {
        name_prefixes: vec![base.clone()],
        ..Default::default()
    };
    let request = ListServicesRequest {
        filters: Some(filters),
    };
    let services = client.control().list_services(request).await?.into_inner();
    let services = services.services.iter();
    let taken: Vec<_> = services
        .map(|it| it.spec().annotations().name.clone())
        .collect();
    spec.annotations_mut().name = free(&base, &taken);
    Ok(true)
}

/// Returns the first of `web`, `web-2`, `web-3` and so on that is not taken.
fn free(base: &str, taken: &[String]) -> String {
    let numbered = (2_u64..).map(|number| format!("{base}-{number}"));
    let mut names = std::iter::once(base.to_owned()).chain(numbered);
    let free = names.find(|name| !taken.contains(name));
    free.unwrap_or_else(|| base.to_owned())
}

/// Returns the last part of the image or program, without characters that a name cannot have.
fn base(spec: &ServiceSpec) -> String {
    let Some(Runtime::Container(container)) = &spec.task().runtime else {
        return "service".to_owned();
    };
    let path = match (container.image.as_str(), container.command.first()) {
        (PROCESS_IMAGE, Some(program)) => program.as_str(),
        (image, _) => without_digest(image),
    };
    let last = path.rsplit('/').next().unwrap_or_default();
    let last = last.split(':').next().unwrap_or_default();
    let clean: String = last
        .chars()
        .map(|char| {
            if char.is_ascii_alphanumeric() {
                char
            } else {
                '-'
            }
        })
        .take(MAX_LENGTH)
        .collect();
    match clean.trim_matches('-') {
        "" => "service".to_owned(),
        name => name.to_lowercase(),
    }
}

#[cfg(test)]
mod tests {
    use skep_proto::v1::ContainerSpec;

    use super::*;

    #[test]
    fn a_service_is_named_after_what_it_runs() {
        for (image, command, expected) in [
            ("nginx", "", "nginx"),
            (
                "registry.example.com:5000/team/web_app:1.27@sha256:00",
                "",
                "web-app",
            ),
            (PROCESS_IMAGE, "/usr/bin/python3.11", "python3-11"),
            (PROCESS_IMAGE, "", "process"),
            ("---", "", "service"),
        ] {
            let mut spec = ServiceSpec::default();
            spec.task_mut().runtime = Some(Runtime::Container(ContainerSpec {
                image: image.to_owned(),
                command: Some(command.to_owned())
                    .filter(|it| !it.is_empty())
                    .into_iter()
                    .collect(),
                ..Default::default()
            }));
            assert_eq!(base(&spec), expected);
        }
    }

    #[test]
    fn a_taken_name_gets_a_number() {
        let taken = ["web", "web-2", "web-4"].map(str::to_owned);
        assert_eq!(free("web", &taken), "web-3");
        assert_eq!(free("api", &taken), "api");
    }
}
