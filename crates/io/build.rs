//! Compiles the protobuf definitions in `proto/` to Rust. Needs no `protoc`.

fn main() -> Result<(), Box<dyn std::error::Error>> {
    const FILES: [&str; 12] = [
        "authpb/auth.proto",
        "etcdserverpb/auth.proto",
        "etcdserverpb/cluster.proto",
        "etcdserverpb/header.proto",
        "etcdserverpb/kv.proto",
        "etcdserverpb/lease.proto",
        "etcdserverpb/maintenance.proto",
        "etcdserverpb/watch.proto",
        "grpc/health/v1/health.proto",
        "mvccpb/kv.proto",
        "v3electionpb/election.proto",
        "v3lockpb/lock.proto",
    ];
    // The gateway and reflection offer only etcd's API.
    let all_files = [&FILES[..], &["quoratepb/move.proto", "quoratepb/usage.proto"]].concat();
    // The files are listed one by one, because the directory `proto` also contains a README.
    for file in &all_files {
        println!("cargo::rerun-if-changed=proto/{file}");
    }
    println!("cargo::rerun-if-changed=build.rs");

    // The JSON gateway and reflection need the definitions at run time, with etcd's field names.
    let mut compiler = protox::Compiler::new(["proto"])?;
    let descriptors = compiler.open_files(FILES)?.encode_file_descriptor_set();
    std::fs::write(format!("{}/descriptors.bin", std::env::var("OUT_DIR")?), descriptors)?;

    let mut files = protox::compile(all_files, ["proto"])?;
    // The generator would turn `peerURLs` into `peer_ur_ls`. Field names are not part of protobuf's
    // binary format, so they can be changed here.
    for field in
        files.file.iter_mut().flat_map(|it| &mut it.message_type).flat_map(|it| &mut it.field)
    {
        match field.name() {
            "peerURLs" => field.name = Some("peer_urls".to_owned()),
            "clientURLs" => field.name = Some("client_urls".to_owned()),
            _ => {}
        }
    }
    tonic_prost_build::configure().bytes(".").compile_fds(files)?;
    Ok(())
}
