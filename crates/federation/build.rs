//! Generates the messages between clusters. `proto` is a link to the folder at the top of the repository, and
//! `cargo package` copies its files.

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo:rerun-if-changed=proto");
    tonic_prost_build::configure()
        .build_client(false)
        .codec_path("crate::read_limits::ClusterCodec")
        .bytes(".")
        .extern_path(".waystation.cluster.v1", "::waystation_cluster::proto")
        .compile_fds(protox::compile(["waystation/federation/v1/federation.proto"], ["proto"])?)?;
    Ok(())
}
