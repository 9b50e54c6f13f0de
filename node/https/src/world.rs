//! Reads the store of this manager, which needs no leader.

use std::{
    collections::{BTreeMap, HashMap},
    net::{IpAddr, Ipv4Addr},
    sync::Arc,
    time::SystemTime,
};

use skep_client::https::{Certificate, secrets::Content};
use skep_model::{
    drill,
    https::{self, Domain, PROXY, SETTINGS},
    labels::{RESTORED, STACK},
    resource::{self, Record},
    routes,
};
use skep_proto::{
    Timestamp,
    skep::{DomainRecord, HttpsSettings},
    v1::{
        Cluster, Endpoint, Network, Node, NodeRole, Resource, Secret, Service, TaskState,
        node_status::State,
    },
};
use skep_store::{By, Snapshot, Task};

use crate::{private::Private, renewal::Schedule};

/// The labels of the secrets of an account and of a certificate, with the settings for which they were made.
pub(crate) const SERVER: &str = "skep.https.server";
pub(crate) const EMAIL: &str = "skep.https.email";
/// The label of an account with the public part of the answers to its challenges.
pub(crate) const THUMBPRINT: &str = "skep.https.thumbprint";

/// The largest number of domains that get certificates. The control API limits those in labels, but not those in the
/// rules of Traefik, so the newest of these are left out.
const MAX_SITES: usize = 2000;

/// The state of the manager on this node.
pub struct Local {
    /// Its store.
    pub snapshot: Snapshot,
    /// Whether it leads.
    pub is_leading: bool,
    /// Whether its store has all that the leader has committed.
    pub is_current: bool,
}

/// The service of a domain.
#[derive(Clone, Debug, Default)]
pub(crate) struct Site {
    pub stack: Option<String>,
}

/// A certificate in a secret.
#[derive(Clone, Debug)]
pub(crate) struct Stored {
    pub secret_id: String,
    pub certificate: Arc<Certificate>,
    /// Its [issuer](World::issuer). `None` if a user has brought it.
    pub server: Option<String>,
    pub schedule: Schedule,
}

/// The account with the ACME server of the settings.
#[derive(Clone, Default)]
pub(crate) struct Account {
    pub secret_id: String,
    pub credentials: Vec<u8>,
    pub thumbprint: String,
}

/// The record of a domain, and the stack that sees it.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Entry {
    pub stack: Option<String>,
    pub record: DomainRecord,
}

/// All that the routes and the orders depend on.
#[derive(Default)]
pub(crate) struct World {
    /// In seconds since 1970.
    pub now: i64,
    pub settings: HttpsSettings,
    pub sites: BTreeMap<Domain, Site>,
    /// The [digest](routes::labels::digest) of the routing labels.
    pub labels: String,
    pub certificates: Vec<Stored>,
    pub private: Private,
    pub account: Option<Account>,
    /// The IDs of the secrets with accounts for other settings.
    pub old_accounts: Vec<String>,
    pub records: BTreeMap<Domain, Entry>,
    /// The addresses of the managers that are not down, in the network of the proxy.
    pub balancers: Vec<Ipv4Addr>,
    /// The addresses of all nodes on their hosts.
    pub addresses: Vec<IpAddr>,
    /// The number of running tasks of the proxy that get the requests for port 80.
    pub replicas: usize,
    /// Whether the proxy waits for `https switch` to get that port.
    pub lacks_port_80: bool,
    /// Whether it is a restored cluster that has not been resumed, or a drill. Its original may still run.
    pub is_restored: bool,
}

/// Reads worlds, and parses each certificate once.
#[derive(Default)]
pub(crate) struct Reader(HashMap<String, Option<Arc<Certificate>>>);

fn secrets(snapshot: &Snapshot, content: Content) -> impl Iterator<Item = &Arc<Secret>> {
    let found = snapshot.find::<Secret>(By::name_prefix(content.prefix()));
    found.filter(move |secret| content.is_in(secret))
}

fn label(secret: &Secret, name: &str) -> String {
    secret
        .spec()
        .annotations()
        .labels
        .get(name)
        .cloned()
        .unwrap_or_default()
}

pub(crate) fn address(cidr: &str) -> Option<Ipv4Addr> {
    cidr.split('/').next()?.parse().ok()
}

/// Returns the settings, if HTTPS is enabled and this version can read them.
pub(crate) fn settings(snapshot: &Snapshot) -> Option<HttpsSettings> {
    let name = resource::name::<HttpsSettings>(SETTINGS);
    resource::read(snapshot.find::<Resource>(By::name(&name)).next()?).ok()
}

fn records(snapshot: &Snapshot) -> BTreeMap<Domain, Entry> {
    let prefix = resource::name::<DomainRecord>("");
    let entry = |found: &Arc<Resource>| {
        let (name, record) = (
            found.annotations().name.strip_prefix(&prefix)?,
            Record::<DomainRecord>::of(found),
        );
        Some((
            name.parse().ok()?,
            Entry {
                stack: record.stack().map(str::to_owned),
                record: DomainRecord::clone(&record),
            },
        ))
    };
    snapshot
        .find(By::name_prefix(&prefix))
        .filter_map(entry)
        .collect()
}

impl Reader {
    /// Returns `None` if HTTPS is not enabled.
    pub fn read(&mut self, snapshot: &Snapshot) -> Option<World> {
        let settings = settings(snapshot)?;
        let mut networks = snapshot.find::<Network>(By::name(PROXY));
        let network_id = &networks
            .find(|network| https::is_proxy(network.spec().annotations()))?
            .id;
        let mut sites = Vec::from_iter(routes::sites(
            snapshot.all::<Service>().map(|service| &**service),
        ));
        sites.sort_by_cached_key(|(domain, service)| {
            let created = service.meta().created_at.map(|time| time.seconds);
            (!https::domains(service.spec()).contains(domain), created)
        });
        sites.truncate(MAX_SITES);
        let (accounts, old_accounts): (Vec<_>, Vec<_>) = secrets(snapshot, Content::Account)
            .partition(|secret| {
                label(secret, SERVER) == settings.acme_server
                    && label(secret, EMAIL) == settings.email
            });
        let managers = snapshot.all::<Node>().filter(|node| {
            node.role() == NodeRole::Manager && node.status().state() != State::Down
        });
        let attachments = managers.flat_map(|node| &node.attachments);
        let attachments = attachments.filter(|attachment| {
            attachment
                .network
                .as_ref()
                .is_some_and(|network| network.id == *network_id)
        });
        let proxy = snapshot.find::<Service>(By::name(PROXY));
        let lacks_port_80 = snapshot
            .find::<Service>(By::name(PROXY))
            .any(|proxy| !https::publishes(proxy.spec(), 80));
        let has_port_80 = |endpoint: Option<&Endpoint>| {
            endpoint
                .iter()
                .flat_map(|endpoint| &endpoint.ports)
                .any(|port| port.target_port == 80)
        };
        let tasks = proxy.flat_map(|proxy| snapshot.find::<Task>(By::service(&proxy.id)));
        Some(World {
            now: Timestamp::from(SystemTime::now()).seconds,
            sites: sites
                .iter()
                .map(|(domain, service)| {
                    let stack = service.spec().annotations().labels.get(STACK).cloned();
                    (domain.clone(), Site { stack })
                })
                .collect(),
            labels: routes::labels::digest(snapshot.all::<Service>().map(|service| &**service)),
            certificates: self.certificates(snapshot),
            private: Private::read(snapshot),
            account: accounts.first().map(|secret| Account {
                secret_id: secret.id.clone(),
                credentials: secret.spec().data.to_vec(),
                thumbprint: label(secret, THUMBPRINT),
            }),
            old_accounts: old_accounts
                .iter()
                .map(|secret| secret.id.clone())
                .collect(),
            records: records(snapshot),
            balancers: attachments
                .filter_map(|attachment| address(attachment.addresses.first()?))
                .collect(),
            addresses: snapshot
                .all::<Node>()
                .filter_map(|node| node.status().addr.parse().ok())
                .collect(),
            replicas: tasks
                .filter(|task| {
                    task.status().state() == TaskState::Running
                        && task.desired_state() == TaskState::Running
                        && has_port_80(task.endpoint.as_deref())
                })
                .count(),
            lacks_port_80,
            is_restored: snapshot.all::<Cluster>().any(|cluster| {
                cluster.spec().annotations().labels.contains_key(RESTORED)
                    || drill::original(cluster).is_some()
            }),
            settings,
        })
    }

    fn certificates(&mut self, snapshot: &Snapshot) -> Vec<Stored> {
        self.0.retain(|id, _| snapshot.get::<Secret>(id).is_some());
        let all = secrets(snapshot, Content::Own).chain(secrets(snapshot, Content::Issued));
        let stored = all.filter_map(|secret| {
            let parse = || Certificate::parse(&secret.spec().data).ok().map(Arc::new);
            Some(Stored {
                secret_id: secret.id.clone(),
                certificate: self
                    .0
                    .entry(secret.id.clone())
                    .or_insert_with(parse)
                    .clone()?,
                server: Content::Issued.is_in(secret).then(|| label(secret, SERVER)),
                schedule: Schedule::read(&secret.spec().annotations().labels),
            })
        });
        stored.collect()
    }
}

impl World {
    /// Returns the suffix that makes a domain private.
    pub fn private_suffix(&self, domain: &Domain) -> Option<&str> {
        self.private.suffix(domain, &self.settings.acme_server)
    }

    /// Returns the source of a domain's certificates: the URL of the ACME server, or the ID of the root's secret.
    pub fn issuer(&self, domain: &Domain) -> Option<&String> {
        match self.private_suffix(domain) {
            Some(_) => self.private.root.as_ref().map(|root| &root.secret_id),
            None => Some(&self.settings.acme_server).filter(|server| !server.is_empty()),
        }
    }

    /// Returns the certificate that the proxy shows for a domain. A valid one of a user goes first, and then one of the
    /// present issuer.
    pub fn certificate(&self, domain: &Domain) -> Option<&Stored> {
        let fitting = self
            .certificates
            .iter()
            .filter(|stored| stored.certificate.covers(domain));
        fitting.max_by_key(|stored| {
            let Certificate { expires, .. } = *stored.certificate;
            let is_present = stored.server.as_ref() == self.issuer(domain);
            (
                expires > self.now,
                stored.server.is_none(),
                is_present,
                expires,
            )
        })
    }
}

#[cfg(test)]
impl World {
    /// Returns a cluster at the time 1000, with these domains and the ACME server `ca`.
    pub fn with(domains: &[&str]) -> Self {
        let site = Site {
            stack: Some("shop".to_owned()),
        };
        Self {
            now: 1000,
            settings: HttpsSettings {
                acme_server: "ca".to_owned(),
                ..Default::default()
            },
            sites: domains
                .iter()
                .map(|name| (name.parse().unwrap(), site.clone()))
                .collect(),
            replicas: 3,
            ..Self::default()
        }
    }

    /// Adds a certificate whose secret and texts are named after its name and its end.
    pub fn add(&mut self, name: &str, validity: std::ops::Range<i64>, server: Option<&str>) {
        let made = rcgen::generate_simple_self_signed([name.to_owned()]).unwrap();
        let mut certificate =
            Certificate::parse((made.cert.pem() + &made.signing_key.serialize_pem()).as_bytes())
                .unwrap();
        let secret_id = format!("{name} {}", validity.end);
        (certificate.starts, certificate.expires) = (validity.start, validity.end);
        (certificate.chain, certificate.key) = (secret_id.clone(), "key".to_owned());
        self.certificates.push(Stored {
            secret_id,
            certificate: Arc::new(certificate),
            server: server.map(str::to_owned),
            schedule: Schedule {
                renew_at: None,
                next_check: Some(i64::MAX),
            },
        });
    }
}
