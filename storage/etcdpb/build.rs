//! Compiles the messages. The services are only kept as descriptors, so this crate needs no gRPC library.

use std::{env, error::Error, fs, path::PathBuf};

use protox::prost::Message;

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo:rerun-if-changed=proto");
    let mut compiler = protox::Compiler::new(["proto"])?;
    compiler.include_imports(true).open_files([
        "watch.proto",
        "cluster.proto",
        "auth.proto",
        "lock.proto",
        "election.proto",
        "command.proto",
    ])?;
    let files = compiler.file_descriptor_set();
    fs::write(
        PathBuf::from(env::var("OUT_DIR")?).join("descriptors.bin"),
        files.encode_to_vec(),
    )?;
    tonic_prost_build::configure()
        .bytes(".")
        .build_client(false)
        .build_server(false)
        .compile_fds(files)?;
    Ok(())
}
