//! Compiles the `.proto` files in `swarmkit/` and our own in `skep/` without `protoc`.

use std::{env, fs, path::PathBuf};

use prost::Message as _;
use prost_types::{DescriptorProto, FileDescriptorSet};

const FILES: [&str; 12] = [
    "types",
    "specs",
    "objects",
    "control",
    "dispatcher",
    "ca",
    "raft",
    "logbroker",
    "resource",
    "health",
    "watch",
    "snapshot",
];

/// The files of our own package, with messages that SwarmKit does not have.
const OWN_FILES: [&str; 23] = [
    "access",
    "backup",
    "checkpoint",
    "deploy",
    "doctor",
    "explain",
    "export",
    "forecast",
    "https",
    "image",
    "kept_logs",
    "network",
    "node",
    "node_call",
    "raft_status",
    "raft_stream",
    "schedule",
    "stack",
    "standby",
    "takeover",
    "usage",
    "user",
    "volume",
];

/// More files of our own package. The crate in `internal/` has their Rust types.
const INTERNAL_FILES: [&str; 8] = [
    "adoption",
    "expiry",
    "growth",
    "image_cache",
    "inventory",
    "preflight",
    "reachability",
    "variables",
];

/// Messages with secrets. `src/hidden.rs` implements their `Debug`. A name without a leading dot does not
/// include the messages that are declared inside of the message.
const HIDING: [&str; 24] = [
    "docker.swarmkit.v1.AcceptancePolicy.RoleAdmissionPolicy.Secret",
    "docker.swarmkit.v1.CAConfig",
    "docker.swarmkit.v1.ContainerSpec.PullOptions",
    "docker.swarmkit.v1.EncryptionKey",
    "docker.swarmkit.v1.GetUnlockKeyResponse",
    "docker.swarmkit.v1.IssueNodeCertificateRequest",
    "docker.swarmkit.v1.JoinTokens",
    "docker.swarmkit.v1.MaybeEncryptedRecord",
    "docker.swarmkit.v1.ProcessRaftMessageRequest",
    "docker.swarmkit.v1.RootCA",
    "docker.swarmkit.v1.RootRotation",
    "docker.swarmkit.v1.SecretSpec",
    "docker.swarmkit.v1.StreamRaftMessageRequest",
    "skep.v1.AccessContent",
    "skep.v1.CheckpointChunk",
    "skep.v1.DescribeImageRequest",
    "skep.v1.CreateBackupRequest",
    "skep.v1.CreateBackupResponse",
    "skep.v1.CreateLocalVolumeRequest",
    "skep.v1.ExecRequest",
    "skep.v1.ImportBlobRequest",
    "skep.v1.ImportLocalVolumeRequest",
    "skep.v1.RaftMessage",
    "skep.v1.UnlockRequest",
];

/// SwarmKit's package.
const PACKAGE: &str = "docker.swarmkit.v1";
/// A message that exists only for the generator. See [`share_task_spec`].
const SHARED: &str = "SharedTaskSpec";

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo:rerun-if-changed=swarmkit");
    println!("cargo:rerun-if-changed=skep");
    let theirs = FILES.iter().map(|name| format!("swarmkit/{name}.proto"));
    let path = |name: &str| format!("skep/{name}.proto");
    let (own, internal) = (OWN_FILES.map(path), INTERNAL_FILES.map(path));
    let mut descriptors = protox::compile(theirs.chain(own).chain(internal.clone()), ["."])?;
    let out = PathBuf::from(env::var("OUT_DIR")?);
    let mut without_comments = descriptors.clone();
    without_comments
        .file
        .iter_mut()
        .for_each(|file| file.source_code_info = None);
    fs::write(
        out.join("descriptors.bin"),
        without_comments.encode_to_vec(),
    )?;
    descriptors
        .file
        .retain(|file| internal.iter().all(|name| name != file.name()));
    share_task_spec(&mut descriptors)?;
    tonic_prost_build::configure()
        // Maps are sorted, so that equal objects have equal bytes.
        .btree_map(".")
        // Clones share the payloads of secrets, certificates and Raft messages.
        .bytes(".")
        .skip_debug(HIDING)
        .enum_attribute("skep.v1.NodeCall.call", "#[non_exhaustive]")
        .enum_attribute("skep.v1.SourceCall.step", "#[non_exhaustive]")
        .enum_attribute("skep.v1.StandbyCall.step", "#[non_exhaustive]")
        .enum_attribute("skep.v1.AccessRequest.purpose", "#[non_exhaustive]")
        .codec_path("crate::codec::OwnCodec")
        .extern_path(
            format!(".{PACKAGE}.{SHARED}"),
            "crate::Shared<crate::v1::TaskSpec>",
        )
        .compile_fds(descriptors)?;

    Ok(())
}

/// Changes the Rust type of `Task.spec` to one that tasks can share. The wire format and the descriptors in
/// the library do not change.
fn share_task_spec(descriptors: &mut FileDescriptorSet) -> Result<(), String> {
    let mut shared = message(descriptors, "TaskSpec")?.clone();
    shared.name = Some(SHARED.to_owned());
    let task = message(descriptors, "Task")?;
    let spec = task.field.iter_mut().find(|field| field.name() == "spec");
    spec.ok_or("Task has no field spec")?.type_name = Some(format!(".{PACKAGE}.{SHARED}"));
    let mut files = descriptors.file.iter_mut();
    let file = files.find(|file| file.package() == PACKAGE);
    file.ok_or("no file of the package")?
        .message_type
        .push(shared);
    Ok(())
}

fn message<'a>(
    descriptors: &'a mut FileDescriptorSet,
    name: &str,
) -> Result<&'a mut DescriptorProto, String> {
    let files = descriptors.file.iter_mut();
    let mut messages = files
        .filter(|file| file.package() == PACKAGE)
        .flat_map(|file| &mut file.message_type);
    messages
        .find(|message| message.name() == name)
        .ok_or_else(|| format!("no message {name}"))
}
