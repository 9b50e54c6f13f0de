//! Compiles the `.proto` files whose Rust types `skep-proto` leaves out.

use tonic_prost_build::manual::{Builder, Method, Service};

const FILE: &str = "skep/inventory.proto";
/// The messages of other files that it uses.
const RELEASED: [&str; 3] = ["LocalVolume", "PointSource", "Standby"];
const CODEC: &str = "skep_proto::codec::OwnCodec";

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo:rerun-if-changed=../{FILE}");
    let mut descriptors = protox::compile([FILE], [".."])?;
    descriptors.file.retain(|file| file.name() == FILE);
    let mut builder = tonic_prost_build::configure().bytes(".").codec_path(CODEC);
    for name in RELEASED {
        builder = builder.extern_path(
            format!(".skep.v1.{name}"),
            format!("::skep_proto::skep::{name}"),
        );
    }
    builder.compile_fds(descriptors)?;
    generate_node_calls();
    Ok(())
}

/// Generates `NodeCalls` a second time, with the request type of `src/reply.rs`.
fn generate_node_calls() {
    let method = |name, route| {
        Method::builder()
            .name(name)
            .route_name(route)
            .codec_path(CODEC)
    };
    let listen = method("listen_calls", "ListenCalls")
        .input_type("skep_proto::skep::ListenCallsRequest")
        .output_type("skep_proto::skep::NodeCall")
        .server_streaming();
    let answer = method("answer_call", "AnswerCall")
        .input_type("crate::reply::Reply")
        .output_type("skep_proto::skep::AnswerCallResponse");
    let service = Service::builder()
        .package("skep.v1")
        .name("NodeCalls")
        .method(listen.build())
        .method(answer.build());
    Builder::new().compile(&[service.build()]);
}
