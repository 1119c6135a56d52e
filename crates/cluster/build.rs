//! Generates the messages between nodes. `proto` is a link to the folder at the top of the repository, and
//! `cargo package` copies its files.

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo:rerun-if-changed=proto");
    tonic_prost_build::configure()
        .build_client(false)
        .codec_path("crate::links::bounded_codec::NodeCodec")
        .bytes(".")
        .boxed(".waystation.cluster.v1.Frame.body.deliver")
        .boxed(".waystation.cluster.v1.MailWaiting.attached")
        .compile_fds(protox::compile(["waystation/cluster/v1/cluster.proto"], ["proto"])?)?;
    Ok(())
}
