//! `swarmctl https status`, and the addresses that a deploy prints.

use std::{num::NonZeroU16, time::Duration};

use serde_json::json;
use skep_client::{
    Client,
    https::{
        Site,
        secrets::{Content, EXPIRES},
        sites,
    },
    reachability::{self, AddressCheck, State},
};
use skep_model::{
    https::{self, is_proxy},
    labels::DOMAIN_REDIRECT,
    routes::{Table as Routes, proxy::Proxies},
};
use skep_proto::{
    skep::domain_record::Cause,
    v1::{ListServiceStatusesRequest, Service},
};
use skep_stack::state::all_services;
use tokio::time::{Instant, sleep};

use super::{certificates::names, routes};
use crate::{
    Error,
    commands::Session,
    output::{Format, Table, moment},
};

/// The time for which a deploy waits for the first certificates of its domains.
const FIRST_ORDERS: Duration = Duration::from_secs(45);
const LOOK: Duration = Duration::from_millis(500);

fn now() -> i64 {
    jiff::Timestamp::now().as_second()
}

fn next_attempt(site: &Site) -> Option<String> {
    let has_failed = !matches!(site.record.cause(), Cause::None | Cause::NoOrders);
    site.record
        .next_attempt
        .as_ref()
        .filter(|_| has_failed)
        .and_then(moment)
}

pub(super) fn warning(site: &Site) -> Option<String> {
    let trouble = site.trouble(now())?;
    let next = next_attempt(site).map(|time| format!(". The next attempt is at {time}"));
    Some(format!(
        "{}: {}; {}{}",
        site.domain,
        trouble.problem,
        trouble.remedy,
        next.unwrap_or_default()
    ))
}

pub(super) async fn run(session: &mut Session<'_>, client: &Client) -> Result<(), Error> {
    super::require_proxy(client).await?;
    let services = all_services(client, None).await?;
    let sites = sites(client, &services).await?;
    let all_routes = Routes::of_services(services.iter(), &());
    let mut failing = reachability::last(client, Vec::new()).await?;
    failing.retain(|check| !check.is_port && check.state() != State::Up);
    let mut table = Table::new(["DOMAIN", "SERVICE", "CERTIFICATE", "EXPIRES", "STATUS"]);
    for site in &sites {
        let Site {
            domain,
            service,
            record,
            ..
        } = site;
        let (expires, trouble) = (
            record.expires.as_ref().and_then(moment),
            site.trouble(now()),
        );
        let origin = expires
            .as_ref()
            .map(|_| if record.own { "added" } else { "ordered" });
        let status = match (site.is_valid(now()), &trouble) {
            (true, None) => "ok",
            (true, Some(_)) => "expiring",
            (false, None) => "ordering",
            (false, Some(_)) => "failed",
        };
        if session.format == Format::Json {
            let line = json!({
                "domain": domain.as_str(), "service": service, "certificate": origin, "expires": expires, "status": status,
                "cause": trouble.as_ref().map(|_| record.cause().as_str_name().to_lowercase()),
                "problem": trouble.as_ref().map(|trouble| &trouble.problem),
                "remedy": trouble.as_ref().map(|trouble| &trouble.remedy),
                "attempts": record.attempts, "nextAttempt": next_attempt(site),
                "routes": routes::rows(&all_routes, &failing, Some(domain)),
            });
            writeln!(session.io.out, "{line}")?;
        }
        table.row(
            [
                domain.as_str(),
                service,
                origin.unwrap_or_default(),
                &expires.unwrap_or_default(),
                status,
            ]
            .map(str::to_owned),
        );
    }
    if session.format == Format::Json {
        return Ok(());
    }
    session.print_table(&table)?;
    session.print_line("")?;
    session.print_table(&routes::table(routes::rows(&all_routes, &failing, None)))?;
    session.io.out.flush()?;
    let faults = all_routes.faults();
    let faults =
        faults.map(|(route, fault)| format!("{}; {}", route.problem(fault), fault.remedy()));
    session.print_warnings(&Vec::from_iter(faults))?;
    session.print_warnings(&Vec::from_iter(failing.iter().map(reachability::advice)))?;
    session.print_warnings(&Vec::from_iter(sites.iter().filter_map(warning)))?;
    // The users of stacks see neither the proxy nor these secrets.
    let proxy = services
        .iter()
        .filter(|service| is_proxy(service.spec().annotations()));
    if proxy
        .clone()
        .any(|proxy| !https::publishes(proxy.spec(), 443))
    {
        session.print_warnings(&[
            "the proxy does not have port 443, so neither these routes nor their protection apply; run `swarmctl https switch`".to_owned(),
        ])?;
    }
    let request = ListServiceStatusesRequest {
        services: proxy.map(|service| service.id.clone()).collect(),
    };
    if !request.services.is_empty() {
        for status in client
            .control()
            .list_service_statuses(request)
            .await?
            .into_inner()
            .statuses
        {
            session.print_note(Some(format!(
                "Running replicas of the proxy: {}.",
                status.running_tasks
            )))?;
        }
    }
    let trusted = Proxies::of(&Vec::from_iter(services.iter().map(Service::spec))).trusted();
    if !trusted.is_empty() {
        let subnets = Vec::from_iter(trusted.iter().map(ToString::to_string));
        session.print_line(&format!("Trusted proxies: {}.", subnets.join(", ")))?;
    }
    for secret in Content::Own.list(client).await? {
        let end = secret
            .spec()
            .annotations()
            .labels
            .get(EXPIRES)
            .map_or("", String::as_str);
        session.print_line(&format!(
            "Added: {}, until {end}.",
            Vec::from_iter(names(&secret)).join(", ")
        ))?;
    }
    super::certificates::print_issuers(session, client).await
}

/// Returns the lines about an address of a service. Scripts take the URL from the end of the first one.
fn place(name: &str, url: &str, port: Option<NonZeroU16>, checks: &[AddressCheck]) -> Vec<String> {
    let check = checks
        .iter()
        .find(|check| check.service == name && check.address == url);
    let result = check.map(|check| match (check.state(), check.status) {
        (State::Up, 0) => "it accepts requests".to_owned(),
        (State::Up, status) => format!("it answers {status}"),
        _ => "it does not work".to_owned(),
    });
    let details = Vec::from_iter(
        port.map(|port| format!("on port {port} of the container"))
            .into_iter()
            .chain(result),
    );
    let details = (!details.is_empty()).then(|| format!("  {}", details.join("; ")));
    [format!("{name} is at {url}")]
        .into_iter()
        .chain(details)
        .collect()
}

/// Returns a sentence for each address of a domain.
fn places(site: &Site, services: &[Service], checks: &[AddressCheck]) -> Vec<String> {
    let mut lines = Vec::new();
    for spec in services.iter().map(Service::spec) {
        let (name, addresses) = (&spec.annotations().name, https::addresses(spec));
        let own = addresses
            .iter()
            .filter(|address| address.domain == site.domain);
        lines.extend(own.flat_map(|address| {
            place(
                name,
                &format!("https://{address}"),
                https::port(spec, &address.into()),
                checks,
            )
        }));
        let redirects = DOMAIN_REDIRECT
            .get(&spec.annotations().labels)
            .unwrap_or_default();
        let target = addresses
            .first()
            .filter(|_| redirects.contains(&site.domain));
        lines.extend(
            target.map(|target| format!("https://{} redirects to https://{target}", site.domain)),
        );
    }
    if lines.is_empty() {
        lines.extend(place(
            &site.service,
            &format!("https://{}", site.domain),
            None,
            checks,
        ));
    }
    lines
}

/// Prints the addresses of a stack that is behind the proxy. With `waits`, they get time for their first certificates.
pub(crate) async fn announce(
    session: &mut Session<'_>,
    client: &Client,
    stack: &str,
    waits: bool,
) -> Result<(), Error> {
    let (services, start) = (all_services(client, Some(stack)).await?, Instant::now());
    let is_ordering = |site: &Site| !site.is_valid(now()) && site.trouble(now()).is_none();
    let mut found = sites(client, &services).await?;
    while waits && found.iter().any(is_ordering) && start.elapsed() < FIRST_ORDERS {
        sleep(LOOK).await;
        found = sites(client, &services).await?;
    }
    let checks = match waits {
        true => {
            reachability::last(
                client,
                services.iter().map(|service| service.id.clone()).collect(),
            )
            .await?
        }
        false => Vec::new(),
    };
    for site in &found {
        let note = if is_ordering(site) {
            "; its certificate is being ordered"
        } else {
            ""
        };
        let mut lines = places(site, &services, &checks);
        lines[0] += note;
        for line in lines {
            session.print_line(&line)?;
        }
        session.print_warnings(&Vec::from_iter(warning(site)))?;
    }
    Ok(())
}
