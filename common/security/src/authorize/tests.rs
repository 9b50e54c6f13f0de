use std::collections::BTreeSet;

use super::*;
use crate::{
    RootCa,
    testing::{CLUSTER, credentials, identity, leaf, standing},
};

const CONTROL: &str = "/docker.swarmkit.v1.Control/GetNode";
const SESSION: &str = "/docker.swarmkit.v1.Dispatcher/Session";
const ISSUE: &str = "/docker.swarmkit.v1.NodeCA/IssueNodeCertificate";
const ADDR: &str = "10.0.0.7:41234";

fn peer(node_id: &str, role: Role) -> Peer {
    let ca = RootCa::generate().unwrap();
    let cert = leaf(credentials(&ca, node_id, role).cert_pem());
    Peer {
        subject: Some(Subject::from_der(&cert).unwrap()),
        addr: ADDR.to_owned(),
    }
}

fn anonymous() -> Peer {
    Peer {
        subject: None,
        ..peer("nobody", Role::Worker)
    }
}

fn headers(pairs: &[(&'static str, &'static str)]) -> HeaderMap {
    let mut headers = HeaderMap::new();
    for (name, value) in pairs {
        headers.append(*name, HeaderValue::from_static(value));
    }
    headers
}

fn decide(path: &str, peer: &Peer, headers: &HeaderMap) -> Result<Caller, Status> {
    Cluster {
        id: CLUSTER,
        standing: &standing,
    }
    .decide(path, Some(peer), headers)
}

fn refusal(path: &str, peer: &Peer, headers: &HeaderMap) -> String {
    let status = decide(path, peer, headers).unwrap_err();
    assert_eq!(status.code(), tonic::Code::PermissionDenied);
    status.message().to_owned()
}

fn forwarded(cn: &'static str, org: &'static str, ou: &'static str) -> HeaderMap {
    let pairs = [
        (FORWARDED, "true"),
        (FORWARDED_CN, cn),
        (FORWARDED_ORG, org),
        (FORWARDED_OU, ou),
        (REMOTE_ADDR, "192.0.2.1:5"),
    ];
    headers(&pairs)
}

const DIRECT: &str =
    "Permission denied: unauthorized peer role: rpc error: code = PermissionDenied desc = ";

#[test]
fn direct_callers_need_the_role() {
    let none = HeaderMap::new();
    let worker = peer("w1", Role::Worker);
    let caller = decide(SESSION, &worker, &none).unwrap();
    assert_eq!(caller.identity, Some(identity("w1", Role::Worker)));
    assert_eq!(
        (caller.remote_addr.as_str(), caller.forwarded_by),
        (ADDR, None)
    );
    let manager = peer("m1", Role::Manager);
    assert!(decide(SESSION, &manager, &none).is_ok());
    assert!(decide(CONTROL, &manager, &none).is_ok());
    assert_eq!(
        refusal(CONTROL, &worker, &none),
        format!("{DIRECT}Permission denied: remote certificate not part of OUs: [swarm-manager]")
    );
}

#[test]
fn direct_callers_are_refused_with_the_known_texts() {
    let none = HeaderMap::new();
    let cases = [
        (anonymous(), "no client certificates in request".to_owned()),
        (
            Peer {
                subject: Some(Subject::default()),
                ..anonymous()
            },
            "Permission denied: remote certificate not part of OUs: [swarm-worker swarm-manager]"
                .to_owned(),
        ),
        (
            peer("removed", Role::Manager),
            "Permission denied: node removed was removed from swarm".to_owned(),
        ),
    ];
    for (peer, text) in cases {
        assert_eq!(refusal(SESSION, &peer, &none), format!("{DIRECT}{text}"));
    }
    let elsewhere = Cluster {
        id: "other",
        standing: &|_| Standing::Unknown,
    };
    let status = elsewhere
        .decide(SESSION, Some(&peer("w1", Role::Worker)), &none)
        .unwrap_err();
    assert_eq!(
        status.message(),
        format!("{DIRECT}Permission denied: remote certificate not part of organization: other")
    );
}

#[test]
fn managers_speak_for_others() {
    let proxy = peer("m1", Role::Manager);
    let caller = decide(SESSION, &proxy, &forwarded("w1", CLUSTER, "swarm-worker")).unwrap();
    assert_eq!(caller.identity, Some(identity("w1", Role::Worker)));
    assert_eq!(caller.remote_addr, "192.0.2.1:5");
    assert_eq!(caller.forwarded_by.as_deref(), Some("m1"));
    assert_eq!(
        refusal(CONTROL, &proxy, &forwarded("w1", CLUSTER, "swarm-worker")),
        "Permission denied: unauthorized forwarded role, expecting: [swarm-manager]"
    );
    assert_eq!(
        refusal(SESSION, &proxy, &forwarded("w1", "other", "swarm-worker")),
        format!("Permission denied: organization mismatch, expecting: {CLUSTER}")
    );
    for incomplete in [
        forwarded("", CLUSTER, "swarm-worker"),
        forwarded("w1", "", "swarm-worker"),
        forwarded("w1", CLUSTER, ""),
        headers(&[(FORWARDED, "true")]),
    ] {
        assert_eq!(
            refusal(SESSION, &proxy, &incomplete),
            "Permission denied: missing information in forwarded request"
        );
    }
    // The manager that forwards the call may not have received the removal yet.
    assert_eq!(
        refusal(
            SESSION,
            &proxy,
            &forwarded("removed", CLUSTER, "swarm-worker")
        ),
        "Permission denied: node removed was removed from swarm"
    );
}

#[test]
fn a_demoted_manager_speaks_for_itself_only() {
    let demoted = peer("demoted", Role::Manager);
    for path in [SESSION, ISSUE, CONTROL] {
        let own = decide(path, &demoted, &HeaderMap::new()).unwrap();
        assert_eq!(own.identity, Some(identity("demoted", Role::Manager)));
    }
    for (path, claims) in [
        (SESSION, forwarded("w1", CLUSTER, "swarm-worker")),
        (CONTROL, forwarded("m1", CLUSTER, "swarm-manager")),
        (ISSUE, forwarded("w1", CLUSTER, "swarm-worker")),
        (ISSUE, forwarded("", "", "")),
    ] {
        let refused = decide(path, &demoted, &claims).unwrap_err();
        assert_eq!(refused.code(), tonic::Code::Unavailable, "{path} {refused}");
    }
}

#[test]
fn the_lesser_role_counts_and_raft_goes_by_membership() {
    const UNLOCK: &str = "/docker.swarmkit.v1.CA/GetUnlockKey";
    const WATCH: &str = "/docker.swarmkit.v1.Watch/Watch";
    const RAFT: &str = "/docker.swarmkit.v1.Raft/StreamRaftMessage";
    const JOIN: &str = "/docker.swarmkit.v1.RaftMembership/Join";
    const LEAVE: &str = "/docker.swarmkit.v1.RaftMembership/Leave";
    let managers = [CONTROL, UNLOCK, WATCH, LEAVE];
    let members = [RAFT, "/skep.v1.RaftStream/Messages", JOIN];
    for (node_id, certificate, of_managers, of_members, of_nodes) in [
        ("new", Role::Manager, true, true, true),
        ("promoted", Role::Manager, true, true, true),
        ("promoted", Role::Worker, false, true, true),
        ("demoted", Role::Manager, false, true, true),
        ("demoted", Role::Worker, false, true, true),
        ("removed", Role::Manager, false, false, false),
    ] {
        let caller = Caller {
            identity: Some(identity(node_id, certificate)),
            remote_addr: String::new(),
            forwarded_by: None,
        };
        let mut expected = vec![(SESSION, of_nodes), (ISSUE, true)];
        expected.extend(managers.map(|path| (path, of_managers)));
        expected.extend(members.map(|path| (path, of_members)));
        for (path, allowed) in expected {
            let rpc = Rpc::find(path).unwrap();
            let decided = check_standing(rpc, &caller, &standing);
            assert_eq!(decided.is_ok(), allowed, "{node_id} {certificate} {path}");
        }
    }
}

#[test]
fn what_a_manager_forwards_ends_with_its_role() {
    for (forwarder, allowed) in [("promoted", true), ("new", true), ("demoted", false)] {
        let caller = Caller {
            identity: Some(identity("w1", Role::Worker)),
            remote_addr: String::new(),
            forwarded_by: Some(forwarder.to_owned()),
        };
        let session = Rpc::find(SESSION).unwrap();
        let decided = check_standing(session, &caller, &standing);
        assert_eq!(decided.is_ok(), allowed, "{forwarder}");
    }
}

#[test]
fn nobody_but_managers_speaks_for_others() {
    let claims = forwarded("m1", CLUSTER, "swarm-manager");
    assert_eq!(
        refusal(CONTROL, &peer("w1", Role::Worker), &claims),
        "Permission denied: unauthorized forwarder role: rpc error: code = PermissionDenied \
         desc = Permission denied: remote certificate not part of OUs: [swarm-manager]"
    );
    let prefix = "Permission denied: unauthorized forwarder role: rpc error: ";
    assert!(refusal(CONTROL, &anonymous(), &claims).starts_with(prefix));
    assert!(refusal(CONTROL, &peer("removed", Role::Manager), &claims).starts_with(prefix));
    // Metadata in another form has no effect: the call counts as the worker's own.
    for unclear in [
        headers(&[(FORWARDED, "yes"), (FORWARDED_CN, "m1")]),
        headers(&[
            (FORWARDED, "true"),
            (FORWARDED, "true"),
            (FORWARDED_CN, "m1"),
        ]),
    ] {
        let caller = decide(SESSION, &peer("w1", Role::Worker), &unclear).unwrap();
        assert_eq!(caller.identity.unwrap().node_id, "w1");
    }
}

#[test]
fn open_calls_identify_members_and_let_in_the_rest_as_nobody() {
    let none = HeaderMap::new();
    let nobody = Caller {
        identity: None,
        remote_addr: ADDR.to_owned(),
        forwarded_by: None,
    };
    let member = decide(ISSUE, &peer("w1", Role::Worker), &none).unwrap();
    assert_eq!(member.identity.unwrap().node_id, "w1");
    for peer in [anonymous(), peer("removed", Role::Worker)] {
        assert_eq!(decide(ISSUE, &peer, &none).unwrap(), nobody);
    }
    let elsewhere = Cluster {
        id: "other",
        standing: &|_| Standing::Unknown,
    };
    assert_eq!(
        elsewhere
            .decide(ISSUE, Some(&peer("w1", Role::Worker)), &none)
            .unwrap(),
        nobody
    );

    let manager = peer("m1", Role::Manager);
    let renewal = decide(ISSUE, &manager, &forwarded("w1", CLUSTER, "swarm-worker")).unwrap();
    assert_eq!(renewal.identity.unwrap().node_id, "w1");
    let join = decide(ISSUE, &manager, &forwarded("", "", "")).unwrap();
    assert_eq!(
        join.identity, None,
        "a forwarded join is not the manager's own renewal"
    );
    assert_eq!(join.remote_addr, "192.0.2.1:5");
    assert_eq!(join.forwarded_by.as_deref(), Some("m1"));
    // Metadata from a caller without a certificate has no effect.
    assert_eq!(
        decide(
            ISSUE,
            &anonymous(),
            &forwarded("m1", CLUSTER, "swarm-manager")
        )
        .unwrap(),
        nobody
    );
}

#[test]
fn unknown_and_local_methods_are_refused_to_everyone() {
    for path in ["/a.B/C", "/skep.v1.Node/Unlock"] {
        let status = decide(path, &peer("m1", Role::Manager), &HeaderMap::new()).unwrap_err();
        assert_eq!(status.code(), tonic::Code::Unimplemented, "{path}");
    }
}

#[test]
fn forwarded_headers_are_read_back_and_replace_the_clients_own() {
    let proxy = peer("m1", Role::Manager);
    for identity in [None, Some(identity("w1", Role::Worker))] {
        let caller = Caller {
            identity,
            remote_addr: ADDR.to_owned(),
            forwarded_by: None,
        };
        let mut headers = forwarded("liar", "liars", "swarm-manager");
        headers.append(FORWARDED, HeaderValue::from_static("true"));
        headers.append("other", HeaderValue::from_static("kept"));
        forward_headers(&caller, &mut headers);
        let names: BTreeSet<_> = headers.keys().map(|name| name.as_str()).collect();
        assert!(names.contains("other"));
        assert_eq!(names.contains(FORWARDED_OU), caller.identity.is_some());
        assert!(headers.get(FORWARDED_CN).is_some());
        let seen = decide(ISSUE, &proxy, &headers).unwrap();
        assert_eq!(
            seen,
            Caller {
                forwarded_by: Some("m1".to_owned()),
                ..caller
            }
        );
    }
}
