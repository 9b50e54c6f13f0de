//! Answers a DNS query from the table. Nothing here does I/O.

use std::net::Ipv4Addr;

use hickory_proto::{
    op::{Edns, Header, Message, MessageType, OpCode, Query, ResponseCode},
    rr::{DNSClass, Name, RData, Record, RecordType, rdata::PTR},
    serialize::binary::BinDecodable as _,
};
use rand::seq::SliceRandom as _;
use skep_proto::skep::OverlayEndpoint;

use crate::{
    bridge::Protocol,
    table::{Network, Table},
};

/// The seconds for which clients may keep an answer. Tasks come and go, and asking again is cheap.
const TTL: u32 = 1;
const MAX_DATAGRAM: u16 = 4096;
/// The bytes of a reply without its name and answers: the header, the rest of the question, and EDNS.
const FRAME: usize = 12 + 5 + 11;
/// The bytes of a record with an IPv4 address, without its name.
const RECORD: usize = 14;
/// The number of records whose names the library compresses in any case.
const COMPRESSED: usize = 100;

/// The reaction to a query.
#[derive(Debug)]
pub enum Answer {
    /// Send these bytes.
    Reply(Vec<u8>),
    /// Ask other servers, and send these bytes if none answers.
    Forward(Vec<u8>),
    /// Send nothing, because the input is not a query.
    Ignore,
}

/// Answers the query of the task with this ID. The first of its networks that knows the name decides, unless the
/// stack of the container has the name.
pub fn answer<'a>(
    table: &Table,
    asker: &str,
    network_ids: impl Iterator<Item = &'a str>,
    query: &[u8],
    protocol: Protocol,
) -> Answer {
    let header = Header::from_bytes(query).ok();
    let Some(header) = header.filter(|it| it.metadata.message_type == MessageType::Query) else {
        return Answer::Ignore;
    };
    let mut reply = Message::error_msg(
        header.metadata.id,
        header.metadata.op_code,
        ResponseCode::FormErr,
    );
    reply.metadata.recursion_desired = header.metadata.recursion_desired;
    reply.metadata.recursion_available = true;
    // The decoder reserves memory for as many records as the header claims.
    let counts = header.counts;
    let is_plausible = counts.queries == 1
        && counts
            .answers
            .max(counts.authorities)
            .max(counts.additionals)
            <= 16;
    let Some(Ok(query)) = is_plausible.then(|| Message::from_vec(query)) else {
        return reply.to_vec().map_or(Answer::Ignore, Answer::Reply);
    };
    let limit = match protocol {
        Protocol::Tcp => u16::MAX,
        Protocol::Udp => query.max_payload().min(MAX_DATAGRAM),
    };
    if query.edns.is_some() {
        reply.edns.insert(Edns::new()).set_max_payload(MAX_DATAGRAM);
    }
    reply.queries = query.queries;
    let question = &reply.queries[0];
    let is_ordinary =
        query.metadata.op_code == OpCode::Query && question.query_class == DNSClass::IN;
    let is_open = |network: &&Network| {
        !network.is_star()
            || network
                .endpoints
                .get(asker)
                .is_some_and(|own| network.is_centre(own))
    };
    let networks = Vec::from_iter(
        network_ids
            .filter_map(|id| table.networks.get(id))
            .filter(is_open),
    );
    let Some((code, mut records)) = is_ordinary
        .then(|| look_up(&networks, asker, question))
        .flatten()
    else {
        reply.metadata.response_code = ResponseCode::ServFail;
        return reply.to_vec().map_or(Answer::Ignore, Answer::Forward);
    };
    // Many clients use only the first address.
    records.shuffle(&mut rand::rng());
    let room = usize::from(limit) - FRAME - question.name.len();
    let fitting = (room / (RECORD + 2))
        .min(COMPRESSED)
        .max(room / (RECORD + question.name.len() + 1));
    reply.metadata.truncation = records.len() > fitting && protocol == Protocol::Udp;
    reply.metadata.response_code = code;
    let records = records.into_iter().take(fitting);
    reply.answers = records
        .map(|data| Record::from_rdata(question.name.clone(), TTL, data))
        .collect();
    reply.to_vec().map_or(Answer::Ignore, Answer::Reply)
}

/// Whether a reply says that another server should be asked.
pub(super) fn is_failure(reply: &[u8]) -> bool {
    let code = Header::from_bytes(reply).map(|it| it.metadata.response_code);
    matches!(
        code,
        Ok(ResponseCode::ServFail | ResponseCode::Refused) | Err(_)
    )
}

/// Whether a reply has the address of an endpoint in the ingress network.
pub(super) fn leads_to_ingress(table: &Table, reply: &[u8]) -> bool {
    let Some(ingress) = table.networks.values().find(|it| it.spec.ingress) else {
        return false;
    };
    let mut records = Message::from_vec(reply)
        .into_iter()
        .flat_map(|it| it.answers);
    records.any(|it| matches!(it.data, RData::A(address) if ingress.endpoint_at(&address.to_string()).is_some()))
}

/// Returns `None` if the question is for other servers.
fn look_up(
    networks: &[&Network],
    asker: &str,
    question: &Query,
) -> Option<(ResponseCode, Vec<RData>)> {
    let mut name = String::from_utf8(question.name.iter().collect::<Vec<_>>().join(&b'.')).ok()?;
    name.make_ascii_lowercase();
    if question.query_type == RecordType::PTR {
        let reversed: Ipv4Addr = name.strip_suffix(".in-addr.arpa")?.parse().ok()?;
        let address = Ipv4Addr::from_bits(reversed.to_bits().swap_bytes());
        return networks
            .iter()
            .find_map(|network| name_of(network, address));
    }
    let own = networks.iter().find_map(|network| {
        network
            .services
            .get(&network.endpoints.get(asker)?.service_id)
            .filter(|service| !service.stack.is_empty())
    });
    let find = |stack: Option<&str>| {
        networks.iter().find_map(|network| {
            let asker = own.and(network.endpoints.get(asker));
            addresses(network, &name, asker, stack).or_else(|| {
                let short = name
                    .strip_suffix(&network.spec.name.to_ascii_lowercase())?
                    .strip_suffix('.')?;
                addresses(network, short, asker, stack)
            })
        })
    };
    let addresses = own
        .and_then(|service| find(Some(&service.stack)))
        .or_else(|| find(None))?;
    let records = addresses
        .iter()
        .filter_map(|it| Some(RData::A(it.parse::<Ipv4Addr>().ok()?.into())));
    match question.query_type {
        _ if addresses.is_empty() => Some((ResponseCode::NXDomain, Vec::new())),
        RecordType::A | RecordType::ANY => Some((ResponseCode::NoError, records.collect())),
        // An alias can be a public domain, whose other records must stay visible.
        other if other != RecordType::AAAA && name.contains('.') => None,
        _ => Some((ResponseCode::NoError, Vec::new())),
    }
}

/// Returns `None` if the network does not have the name, and no address if no task serves it. `asker` is a task with
/// the rules of Compose. With `stack`, only the services of that stack count.
fn addresses<'a>(
    network: &'a Network,
    name: &str,
    asker: Option<&'a OverlayEndpoint>,
    stack: Option<&str>,
) -> Option<Vec<&'a String>> {
    let named = |name| {
        network
            .services_named(name)
            .filter(|service| stack.is_none_or(|stack| service.stack == stack))
    };
    // Programs listen on the address of their own name.
    if let Some(own) = asker
        .filter(|own| named(name).any(|service| service.single && service.id == own.service_id))
    {
        return Some(vec![&own.address]);
    }
    let mut found: Option<Vec<_>> = None;
    let tasks = |id| network.serving(id).map(|it| &it.address);
    let services: Vec<_> = named(name).collect();
    // Services can share an alias. One without tasks must not take clients from the others.
    let is_served = services.iter().any(|it| tasks(&it.id).next().is_some());
    for service in services {
        let found = found.get_or_insert_default();
        if service.virtual_ip.is_empty() {
            found.extend(tasks(&service.id));
        } else if !is_served || tasks(&service.id).next().is_some() {
            found.push(&service.virtual_ip);
        }
    }
    for service in name.strip_prefix("tasks.").into_iter().flat_map(named) {
        let found = found.get_or_insert_default();
        found.extend(tasks(&service.id));
        // The replicas of a service may have to find each other before they are healthy.
        if asker.is_some_and(|own| own.service_id == service.id) {
            found.extend(network.starting(&service.id).map(|task| &task.address));
            found.sort();
            found.dedup();
        }
    }
    found.or_else(|| {
        stack.is_none().then_some(())?;
        // A task has its own names before it is healthy, because members of a cluster must find each other first.
        let is_served = network.endpoints_named(name).map(|it| it.serving).max()?;
        let best = network
            .endpoints_named(name)
            .filter(|it| it.serving == is_served);
        Some(best.map(|it| &it.address).collect())
    })
}

/// Returns `None` if the address is outside the network.
fn name_of(network: &Network, address: Ipv4Addr) -> Option<(ResponseCode, Vec<RData>)> {
    let mut subnets = network
        .spec
        .subnets
        .iter()
        .filter_map(|it| it.parse::<ipnet::Ipv4Net>().ok());
    if network.spec.ingress || !subnets.any(|it| it.contains(&address)) {
        return None;
    }
    let address = address.to_string();
    let service = || {
        Some(
            &network
                .services
                .values()
                .find(|it| it.virtual_ip == address)?
                .names,
        )
    };
    let names = network
        .endpoint_at(&address)
        .map(|it| &it.names)
        .or_else(service);
    let name = names.and_then(|names| {
        let labels = names
            .first()?
            .split('.')
            .chain(network.spec.name.split('.'));
        Name::from_labels(labels.map(str::as_bytes)).ok()
    });
    Some(match name {
        Some(name) => (ResponseCode::NoError, vec![RData::PTR(PTR(name))]),
        None => (ResponseCode::NXDomain, Vec::new()),
    })
}

#[cfg(test)]
mod tests {
    use RecordType::{A, AAAA, PTR, TXT};

    use super::*;
    use crate::table::tests::{sample, task};

    fn query(name: &str, kind: RecordType) -> Vec<u8> {
        let name = Name::from_labels(name.split('.').map(str::as_bytes)).unwrap();
        Message::query()
            .add_query(Query::query(name, kind))
            .to_vec()
            .unwrap()
    }

    fn ask(table: &Table, network: &str, query: &[u8]) -> String {
        ask_as("", table, network, query)
    }

    fn ask_as(task: &str, table: &Table, network: &str, query: &[u8]) -> String {
        let reply = match answer(table, task, [network].into_iter(), query, Protocol::Udp) {
            Answer::Reply(reply) => Message::from_vec(&reply).unwrap(),
            Answer::Forward(_) => return "forward".into(),
            Answer::Ignore => return "ignore".into(),
        };
        let mut records: Vec<_> = reply.answers.iter().map(|it| it.data.to_string()).collect();
        records.sort();
        match reply.metadata.response_code {
            ResponseCode::NoError => records.join(" "),
            code => format!("{code:?}"),
        }
    }

    #[test]
    fn names_lead_to_virtual_addresses_and_healthy_tasks() {
        let table = sample([task(1, true), task(2, true), task(3, false)]).into();
        for (name, kind, expected) in [
            ("shop_web", A, "10.1.255.1"),
            ("wEB.front", A, "10.1.255.1"),
            ("tasks.web", A, "10.1.0.1 10.1.0.2"),
            ("box", A, "10.1.0.1 10.1.0.2"),
            ("shop_web.3.t3", A, "10.1.0.3"),
            ("web", AAAA, ""),
            ("web.front", TXT, "forward"),
            ("example.com", A, "forward"),
            ("2.0.1.10.in-addr.arpa", PTR, "shop_web.2.t2.Front."),
            ("9.0.1.10.in-addr.arpa", PTR, "NXDomain"),
            ("9.0.2.10.in-addr.arpa", PTR, "forward"),
        ] {
            assert_eq!(ask(&table, "n", &query(name, kind)), expected, "{name}");
            assert_eq!(
                ask(&table, "other", &query(name, kind)),
                "forward",
                "{name}"
            );
        }
    }

    #[test]
    fn only_the_proxy_knows_the_names_in_its_network() {
        let mut table = sample([task(1, true), task(2, true)]);
        table.networks[0].name = "skep-https".into();
        table.endpoints[0].names[0] = "skep-https.there.t1".into();
        // A task chooses its host name.
        table.endpoints[1].names[1] = "skep-https".into();
        let table = table.into();
        let answers = ["t1", "t2"].map(|task| ask_as(task, &table, "n", &query("shop_web", A)));
        assert_eq!(answers, ["10.1.255.1", "forward"]);
    }

    #[test]
    fn a_service_without_a_virtual_address_has_those_of_its_healthy_tasks() {
        for (serving, expected) in [(true, "10.1.0.1"), (false, "NXDomain")] {
            let mut table = sample([task(1, serving)]);
            table.services[0].virtual_ip.clear();
            assert_eq!(ask(&table.into(), "n", &query("web", A)), expected);
        }
    }

    #[test]
    fn members_find_each_other_before_they_are_healthy() {
        let starting = |number| OverlayEndpoint {
            starting: true,
            ..task(number, false)
        };
        for (first, single, asker, name, expected) in [
            (starting(1), false, "", "tasks.web", "10.1.0.1 10.1.0.2"),
            (task(1, true), false, "", "tasks.web", "10.1.0.1"),
            (task(1, true), false, "t1", "tasks.web", "10.1.0.1 10.1.0.2"),
            (task(1, true), false, "t2", "web", "10.1.255.1"),
            (task(1, true), true, "t2", "web", "10.1.0.2"),
            (task(1, true), true, "", "web", "10.1.255.1"),
        ] {
            let mut table = sample([first, starting(2)]);
            (table.services[0].stack, table.services[0].single) = ("shop".into(), single);
            assert_eq!(
                ask_as(asker, &table.into(), "n", &query(name, A)),
                expected,
                "{asker} {name}"
            );
        }
    }

    #[test]
    fn a_name_of_the_own_stack_wins() {
        for (stack, expected) in [("shop", "10.1.255.2"), ("", "10.1.255.2 10.1.255.3")] {
            let mut table = sample([task(1, true)]);
            table.services[0].stack = stack.into();
            for (stack, last) in [(stack, 2), ("blog", 3)] {
                let mut db = table.services[0].clone();
                (db.id, db.names, db.stack) =
                    (format!("db{last}"), vec!["db".into()], stack.into());
                db.virtual_ip = format!("10.1.255.{last}");
                table.services.push(db);
            }
            assert_eq!(ask_as("t1", &table.into(), "n", &query("db", A)), expected);
        }
    }

    #[test]
    fn a_long_answer_is_truncated_in_a_datagram_and_whole_in_a_stream() {
        let table = sample((1..=1000).map(|number| task(number, true))).into();
        let ask = |protocol| match answer(
            &table,
            "",
            ["n"].into_iter(),
            &query("tasks.web", A),
            protocol,
        ) {
            Answer::Reply(reply) => (reply.len(), Message::from_vec(&reply).unwrap()),
            other => panic!("{other:?}"),
        };
        let (size, short) = ask(Protocol::Udp);
        assert!(size <= 512 && short.metadata.truncation && short.answers.len() > 20);
        assert_eq!(ask(Protocol::Tcp).1.answers.len(), 1000);
    }

    #[test]
    fn malformed_queries_are_never_forwarded() {
        let (table, mut query) = (Table::default(), query("example.com", A));
        assert_eq!(ask(&table, "n", &query[..5]), "ignore");
        assert_eq!(ask(&table, "n", &query[..15]), "FormErr");
        query[12..14].copy_from_slice(&[0xc0, 12]);
        assert_eq!(
            ask(&table, "n", &query),
            "FormErr",
            "a name that points to itself"
        );
    }
}
