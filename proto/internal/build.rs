//! Compiles the `.proto` files whose Rust types `skep-proto` leaves out.

use std::{env, error::Error, fs, path::PathBuf};

use tonic_prost_build::manual::{Builder, Method, Service};

/// Each file becomes a module with its name.
const FILES: [&str; 8] = [
    "adoption",
    "expiry",
    "growth",
    "image_cache",
    "inventory",
    "preflight",
    "reachability",
    "variables",
];
/// Messages with secrets. `src/hidden.rs` implements their `Debug`.
const HIDING: [&str; 3] = [
    "skep.v1.AdoptionResult",
    "skep.v1.ComposeContainer",
    "skep.v1.Variable",
];
const CODEC: &str = "skep_proto::codec::OwnCodec";

fn main() -> Result<(), Box<dyn Error>> {
    FILES.into_iter().try_for_each(generate)?;
    generate_node_calls();
    Ok(())
}

fn generate(module: &str) -> Result<(), Box<dyn Error>> {
    let path = format!("skep/{module}.proto");
    println!("cargo:rerun-if-changed=../{path}");
    let mut descriptors = protox::compile([&path], [".."])?;
    // All files have the same package, which names the generated file.
    let directory = PathBuf::from(env::var("OUT_DIR")?).join(module);
    fs::create_dir_all(&directory)?;
    let mut builder = tonic_prost_build::configure()
        .out_dir(directory)
        .btree_map(".")
        .bytes(".")
        .skip_debug(HIDING)
        .codec_path(CODEC)
        .extern_path(".docker.swarmkit.v1", "::skep_proto::v1");
    // `skep-proto` has the types and services of the imported files.
    for file in descriptors
        .file
        .iter_mut()
        .filter(|file| file.package() == "skep.v1" && file.name() != path)
    {
        file.service.clear();
        let messages = file.message_type.iter().map(|message| message.name());
        for name in messages.chain(file.enum_type.iter().map(|values| values.name())) {
            builder = builder.extern_path(
                format!(".skep.v1.{name}"),
                format!("::skep_proto::skep::{name}"),
            );
        }
    }
    Ok(builder.compile_fds(descriptors)?)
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
