//! Compiles the public protocol. protox replaces the `protoc` program, so that a fresh machine needs nothing but Rust.

use std::{env, error::Error, fs, path::PathBuf};

use protox::prost::Message;

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo:rerun-if-changed=proto");
    let files = protox::compile(
        [
            "godwit/v1/kv.proto",
            "godwit/v1/watch.proto",
            "godwit/v1/overview.proto",
            "godwit/v1/admin.proto",
            "godwit/v1/backup.proto",
            "godwit/v1/inspect.proto",
            "godwit/v1/placement.proto",
            "godwit/v1/security.proto",
        ],
        // The first is a symbolic link to the second, which a checkout on Windows may lack.
        ["proto", "../proto"],
    )?;
    let out = PathBuf::from(env::var("OUT_DIR")?);
    fs::write(out.join("godwit.v1.bin"), files.encode_to_vec())?;
    // Keys and values are slices of the received frame instead of copies.
    tonic_prost_build::configure()
        .bytes(".")
        .skip_debug([".godwit.v1.Secret"])
        .boxed(".godwit.v1.Mutation.op.step")
        .compile_fds(files)?;
    Ok(())
}
