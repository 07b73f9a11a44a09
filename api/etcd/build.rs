//! Compiles the protocols that Godwit adds around etcd's.

use std::error::Error;
use std::path::Path;
use std::{env, fs};

use protox::prost::Message;

const ETCD_PROTOS: &str = "../../storage/etcdpb/proto";

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo:rerun-if-changed=proto");
    println!("cargo:rerun-if-changed={ETCD_PROTOS}");
    let mut files = protox::compile(["forward.proto", "keyspaces.proto"], ["proto", ETCD_PROTOS])?;
    for file in files
        .file
        .iter_mut()
        .filter(|file| file.package() != "godwit.keyspace")
    {
        file.service.clear();
    }
    fs::write(
        Path::new(&env::var("OUT_DIR")?).join("keyspaces.bin"),
        files.encode_to_vec(),
    )?;
    tonic_prost_build::configure()
        .bytes(".")
        .extern_path(".etcdserverpb", "::godwit_etcdpb")
        .extern_path(".keyspacepb", "::godwit_etcdpb")
        .compile_fds(files)?;
    Ok(())
}
