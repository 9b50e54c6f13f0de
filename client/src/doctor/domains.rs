//! Checks the proxy, and the certificates of its domains.

use skep_model::https::{is_proxy, publishes};
use skep_proto::skep::domain_record::Cause;

use super::{
    facts::Facts,
    finding::{Diagnosis, Severity},
    topic::Kind,
};

pub(super) fn check(facts: &Facts, findings: &mut Vec<Diagnosis>) {
    let now = facts.now.as_second();
    let proxy = facts
        .services
        .iter()
        .find(|service| is_proxy(service.spec().annotations()));
    let status = proxy.and_then(|proxy| facts.statuses.get(&proxy.id));
    let is_prepared = proxy.is_some_and(|proxy| !publishes(proxy.spec(), 443));
    if !facts.sites.is_empty() && status.is_none_or(|status| status.running_tasks == 0) {
        findings.push(Diagnosis {
            topic: Kind::Proxy.of(""),
            severity: Severity::Critical,
            problem: "no manager runs the proxy for HTTPS".to_owned(),
            consequence: "All domains are unreachable.".to_owned(),
            remedy: "activate a manager if all are drained, and run: swarmctl https enable"
                .to_owned(),
        });
    } else if is_prepared && !facts.sites.is_empty() {
        findings.push(Diagnosis {
            topic: Kind::Proxy.of(""),
            severity: Severity::Warning,
            problem: "the proxy for HTTPS does not publish port 443 yet".to_owned(),
            consequence: "The domains work only while your own proxy serves them, and their passwords and allow-lists do not apply.".to_owned(),
            remedy: "move the ports to the cluster's proxy: swarmctl https switch".to_owned(),
        });
    }
    for site in facts
        .sites
        .iter()
        .filter(|site| !is_prepared || site.record.cause() != Cause::Proxy)
    {
        let (severity, consequence) = match site.is_valid(now) {
            true => (
                Severity::Warning,
                "Browsers will refuse the domain after its certificate expires.",
            ),
            false => (Severity::Critical, "Browsers refuse the domain."),
        };
        findings.extend(site.trouble(now).map(|trouble| Diagnosis {
            topic: Kind::Domain.of(site.domain.as_str()),
            severity,
            problem: format!("{} of {}: {}", site.domain, site.service, trouble.problem),
            consequence: consequence.to_owned(),
            remedy: trouble.remedy,
        }));
    }
}
