//! Tests that `Debug` of a message never shows a secret, at any depth. The test recognizes secrets by their field
//! names, so it is independent of the list in `src/hidden.rs`.

use std::collections::BTreeSet;

use prost::Message;
use prost_reflect::{
    DescriptorPool, DynamicMessage, FieldDescriptor, Kind, MessageDescriptor, Value,
};
use skep_proto::{skep, v1};

const VALUE: &str = "hunter2-and-a-half";

/// A field is a secret if the name of its message and its own name contain one of these words. Fields with
/// an ID or a name are not secrets.
const WORDS: [&str; 7] = [
    "auth",
    "data",
    "key",
    "passw",
    "raftmessage",
    "secret",
    "token",
];

/// The exceptions: fields with public data, although their name contains one of the words.
const OPEN: [&str; 17] = [
    "docker.swarmkit.v1.AcceptancePolicy.RoleAdmissionPolicy.Secret.alg",
    "docker.swarmkit.v1.ConfigSpec.data",
    "docker.swarmkit.v1.EncryptionKey.subsystem",
    "docker.swarmkit.v1.IndexEntry.key",
    "docker.swarmkit.v1.LogAttr.key",
    "docker.swarmkit.v1.LogMessage.data",
    "docker.swarmkit.v1.NodeTLSInfo.cert_issuer_public_key",
    "docker.swarmkit.v1.VolumeSecret.key",
    "docker.swarmkit.v1.VolumeSecret.secret",
    "skep.v1.AuditEntry.key",
    "skep.v1.DataTransfer.source",
    "skep.v1.DataTransfer.volume",
    "skep.v1.ListenedPorts.keys",
    "skep.v1.OverlayNode.public_key",
    "skep.v1.StackLock.token",
    "skep.v1.User.key",
    "skep.v1.UserPort.public_key",
];

/// The name of a message that contains others with secrets, and a function that decodes it and returns its
/// `Debug` text.
type Root = (&'static str, fn(&[u8]) -> String);

macro_rules! roots {
    ($($package:literal $module:ident: $($message:ident)+;)+) => {
        [$($((concat!($package, ".", stringify!($message)), |bytes: &[u8]| {
            format!("{:?}", $module::$message::decode(bytes).expect(stringify!($message)))
        })),+),+]
    };
}

const ROOTS: &[Root] = &roots! {
    "docker.swarmkit.v1" v1:
        Assignment AssignmentsMessage Cluster CreateSecretRequest GetUnlockKeyResponse
        InternalRaftRequest IssueNodeCertificateRequest MaybeEncryptedRecord
        ProcessRaftMessageRequest Secret Service SessionMessage Snapshot StreamRaftMessageRequest
        Task UpdateClusterRequest UpdateServiceRequest WatchMessage;
    "skep.v1" skep: AccessFrame CheckpointChunk CreateBackupRequest CreateBackupResponse
        DescribeImageRequest ImportBlobRequest ImportLocalVolumeRequest RaftMessage UnlockRequest;
};

fn pool() -> DescriptorPool {
    DescriptorPool::decode(skep_proto::FILE_DESCRIPTOR_SET).expect("descriptors")
}

fn is_named_like_a_secret(field: &FieldDescriptor) -> bool {
    let parent = field.parent_message();
    let name = format!("{}.{}", parent.name(), field.name()).to_lowercase();
    let is_text = matches!(field.kind(), Kind::String | Kind::Bytes);
    let is_reference = field.name().ends_with("id") || field.name().ends_with("name");
    is_text
        && !is_reference
        && !parent.is_map_entry()
        && WORDS.iter().any(|word| name.contains(word))
}

fn is_secret(field: &FieldDescriptor) -> bool {
    is_named_like_a_secret(field) && !OPEN.contains(&field.full_name())
}

/// Finds the paths of fields from a message to all secrets in it.
fn paths(
    message: &MessageDescriptor,
    path: &mut Vec<FieldDescriptor>,
    found: &mut Vec<Vec<FieldDescriptor>>,
) {
    for field in message.fields().filter(|field| !field.is_map()) {
        path.push(field.clone());
        if is_secret(&field) {
            found.push(path.clone());
        }
        if let Kind::Message(inner) = field.kind()
            && path.iter().all(|field| *field.parent_message() != inner)
        {
            paths(&inner, path, found);
        }
        path.pop();
    }
}

/// Creates a message that only has a value at the end of a path of fields.
fn message(descriptor: MessageDescriptor, path: &[FieldDescriptor]) -> DynamicMessage {
    let (field, rest) = path.split_first().expect("it leads to a field");
    let value = match field.kind() {
        Kind::Message(inner) => Value::Message(message(inner, rest)),
        Kind::Bytes => Value::Bytes(VALUE.into()),
        _ => Value::String(VALUE.into()),
    };
    let value = match field.is_list() {
        true => Value::List(vec![value]),
        false => value,
    };
    let mut message = DynamicMessage::new(descriptor);
    message.set_field(field, value);
    message
}

#[test]
fn no_secret_is_shown_however_deep_it_lies() {
    let pool = pool();
    let mut shown = BTreeSet::new();
    let mut reached = BTreeSet::new();
    for (name, debug) in ROOTS {
        let root = pool.get_message_by_name(name).expect(name);
        let mut found = Vec::new();
        paths(&root, &mut Vec::new(), &mut found);
        assert!(!found.is_empty(), "{name} has no secret");
        for path in found {
            let text = debug(&message(root.clone(), &path).encode_to_vec());
            let secret = path.last().unwrap().full_name().to_owned();
            if text.contains(VALUE) || !text.contains("<hidden>") {
                shown.insert(format!("{secret} in {name}"));
            }
            reached.insert(secret);
        }
    }
    assert!(shown.is_empty(), "shown: {shown:#?}");
    let all = pool.all_messages().flat_map(|message| {
        let fields: Vec<_> = message.fields().filter(is_secret).collect();
        fields
    });
    let all: BTreeSet<_> = all.map(|field| field.full_name().to_owned()).collect();
    let missed: Vec<_> = all.difference(&reached).collect();
    assert!(missed.is_empty(), "in none of the roots: {missed:#?}");
}

#[test]
fn what_is_open_exists_and_would_be_taken_for_a_secret() {
    let pool = pool();
    for open in OPEN {
        let (message, field) = open.rsplit_once('.').unwrap();
        let message = pool.get_message_by_name(message).expect(open);
        let field = message.get_field_by_name(field).expect(open);
        assert!(is_named_like_a_secret(&field), "{open}");
    }
}

#[test]
fn the_rest_is_shown() {
    let mut key = v1::EncryptionKey {
        subsystem: "networking:gossip".into(),
        lamport_time: 41,
        key: VALUE.into(),
        ..Default::default()
    };
    let expected = "EncryptionKey { subsystem: \"networking:gossip\", algorithm: 0, \
                    lamport_time: 41, key: <hidden> }";
    assert_eq!(format!("{key:?}"), expected);
    key.key = Default::default();
    assert_eq!(format!("{key:?}"), expected, "nor whether there is one");
}
