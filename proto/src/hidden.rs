//! Implements `Debug` for messages with secrets. It hides the secrets, because messages end up in logs,
//! errors and failed assertions.
//!
//! `build.rs` has a list of the same messages, for which the generator then writes no `Debug`. If a message
//! is in only one of the lists, or a field is missing here, the code does not compile.

use std::fmt;

use crate::{
    skep::{
        AccessContent, CheckpointChunk, CreateBackupRequest, CreateBackupResponse,
        CreateLocalVolumeRequest, DescribeImageRequest, ExecRequest, ImportBlobRequest,
        ImportLocalVolumeRequest, RaftMessage, UnlockRequest,
    },
    v1::{
        CaConfig, EncryptionKey, GetUnlockKeyResponse, IssueNodeCertificateRequest, JoinTokens,
        MaybeEncryptedRecord, ProcessRaftMessageRequest, RootCa, RootRotation, SecretSpec,
        StreamRaftMessageRequest, acceptance_policy::role_admission_policy::Secret,
        container_spec::PullOptions,
    },
};

struct Hidden;

impl fmt::Debug for Hidden {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("<hidden>")
    }
}

/// Each line is a message. The fields before the bar are shown, and those after it are hidden.
macro_rules! hide {
    ($($message:ident { $($shown:ident)* | $($hidden:ident)+ })+) => {$(
        #[allow(deprecated)]
        impl fmt::Debug for $message {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                let Self { $($shown,)* $($hidden: _,)+ } = self;
                f.debug_struct(stringify!($message))
                    $(.field(stringify!($shown), $shown))*
                    $(.field(stringify!($hidden), &Hidden))+
                    .finish()
            }
        }
    )+};
}

hide! {
    AccessContent { is_error entry is_end result | data }
    CaConfig { node_cert_expiry external_cas signing_ca_cert force_rotate | signing_ca_key }
    CheckpointChunk { transfer_id size | data }
    CreateBackupRequest { | key }
    CreateBackupResponse { | key data }
    CreateLocalVolumeRequest { name node_id labels | options }
    DescribeImageRequest { reference | registry_auth }
    EncryptionKey { subsystem algorithm lamport_time | key }
    ExecRequest { user dir terminal | command env }
    GetUnlockKeyResponse { version | unlock_key }
    ImportBlobRequest { node_id blob is_zstd | data }
    ImportLocalVolumeRequest { name node_id | data }
    IssueNodeCertificateRequest { role csr availability | token }
    JoinTokens { | worker manager }
    MaybeEncryptedRecord { algorithm nonce | data }
    ProcessRaftMessageRequest { | message }
    PullOptions { | registry_auth }
    RaftMessage { | message }
    RootCa { ca_cert ca_cert_hash join_tokens root_rotation last_forced_rotation | ca_key }
    RootRotation { ca_cert cross_signed_ca_cert | ca_key }
    Secret { alg | data }
    SecretSpec { annotations templating driver | data }
    StreamRaftMessageRequest { | message }
    UnlockRequest { | unlock_key }
}
