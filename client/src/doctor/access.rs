//! Checks protected routes, and what stacks use of each other.

use std::collections::BTreeSet;

use skep_model::{
    cluster_image,
    labels::STACK,
    rights::Rights,
    routes::{Bypass, Fault, Route, Table, proxy::Proxies},
    service::container,
    team::{images, middlewares::Middlewares},
};
use skep_proto::v1::{Service, ServiceSpec};

use super::{
    facts::Facts,
    finding::{Diagnosis, Severity},
    topic::Kind,
};

pub(super) fn check(facts: &Facts, findings: &mut Vec<Diagnosis>) {
    let specs = Vec::from_iter(facts.services.iter().map(Service::spec));
    if !facts.sites.is_empty() {
        let table = Table::of_services(facts.services.iter(), &());
        findings.extend(table.faults().map(|(route, fault)| closed(route, fault)));
        let stacks = BTreeSet::from_iter(
            specs
                .iter()
                .filter_map(|spec| spec.annotations().labels.get(STACK)),
        );
        findings.extend(
            stacks
                .into_iter()
                .filter_map(|stack| inherited(&table, stack)),
        );
    }
    findings.extend(Bypass::find(&specs).iter().map(bypassed));
    let middlewares = Middlewares::of(specs.iter().copied());
    let is_scoped = Proxies::of(&specs).has_scoped_names();
    let all = specs.iter().flat_map(|spec| middlewares.foreign(spec));
    for foreign in all.filter(|foreign| !(is_scoped && foreign.has_own)) {
        let (service, name) = (&foreign.user.annotations().name, &foreign.name);
        let reader = facts.users.iter().find(|rights| foreign.leaks_to(rights));
        findings.extend(reader.and_then(Rights::user).map(|reader| Diagnosis {
            severity: Severity::Warning,
            topic: Kind::Isolation.of(&format!("{service}/{name}")),
            problem: format!("{service} uses another stack's middleware {name}"),
            consequence: format!("The user {reader} may have read its headers and pages. If a deployer has added it, the cluster's proxy closes the route."),
            remedy: "deploy the service with a middleware of its own stack, and replace any secret in the old one".to_owned(),
        }));
    }
    findings.extend(specs.iter().filter_map(|spec| foreign_image(facts, spec)));
}

fn closed(route: &Route<'_>, fault: &Fault) -> Diagnosis {
    let service = &route.service.annotations().name;
    let (severity, consequence) = match route.is_protected() {
        true => (
            Severity::Critical,
            "The proxy answers its requests with 503.",
        ),
        false => (
            Severity::Warning,
            "Its requests get 404, or go to another route.",
        ),
    };
    Diagnosis {
        severity,
        topic: Kind::ClosedRoute.of(&format!("{service}/{}", route.origin)),
        problem: route.problem(fault),
        consequence: consequence.to_owned(),
        remedy: fault.remedy(),
    }
}

fn inherited(table: &Table<'_>, stack: &str) -> Option<Diagnosis> {
    Some(Diagnosis {
        severity: Severity::Warning,
        topic: Kind::Bypass.of(stack).affecting([stack.to_owned()]),
        problem: table.gaps(stack).pop_first()?,
        consequence: "The path has only inherited its protection. It is open as soon as the service of its domain is removed.".to_owned(),
        remedy: "add the label, and deploy the stack again".to_owned(),
    })
}

fn bypassed(bypass: &Bypass) -> Diagnosis {
    Diagnosis {
        severity: Severity::Warning,
        topic: Kind::Bypass.of(&format!("{}/{}", bypass.service, bypass.router)),
        problem: bypass.to_string(),
        consequence: "Anyone who can reach the published port gets the protected pages.".to_owned(),
        remedy: Bypass::REMEDY.to_owned(),
    }
}

fn foreign_image(facts: &Facts, spec: &ServiceSpec) -> Option<Diagnosis> {
    let (service, stack) = (
        &spec.annotations().name,
        spec.annotations().labels.get(STACK)?,
    );
    let reference = &container(spec.task())?.image;
    let image = facts
        .images
        .iter()
        .find(|image| images::resolves_to(reference, image))?;
    let is_foreign =
        |name: &String| cluster_image::owner(name).is_some_and(|(owner, _)| owner != stack);
    let name = image.names.first()?;
    image.names.iter().all(is_foreign).then(|| Diagnosis {
        severity: Severity::Warning,
        topic: Kind::Isolation.of(service),
        problem: format!("{service} runs another stack's image {name} by its ID"),
        consequence: "The deployers of its stack may have read all files of that image.".to_owned(),
        remedy: format!("replace any secret in that image, and give the service another one: swarmctl service update --image IMAGE {service}"),
    })
}
