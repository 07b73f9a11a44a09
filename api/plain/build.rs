//! Compiles the service's protocol, which lies with the other public ones.

use std::{env, error::Error, fs, path::PathBuf};

use protox::prost::Message;

const ROOT: &str = "../../client/proto";
const FILE: &str = "godwit/store/v1/store.proto";

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo:rerun-if-changed={ROOT}/{FILE}");
    let files = protox::compile([FILE], [ROOT])?;
    fs::write(
        PathBuf::from(env::var("OUT_DIR")?).join("store.bin"),
        files.encode_to_vec(),
    )?;
    tonic_prost_build::configure().bytes(".").compile_fds(files)?;
    Ok(())
}
