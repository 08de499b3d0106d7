//! The operator changes objects only through the file that checks whose they are.

use std::path::Path;

use super::documents::read;

#[test]
fn only_one_file_writes_objects_other_than_the_cluster_itself() {
    // The others write the operator's Lease, and the requests and finalizers of the `EtcdCluster`.
    let expected = [
        "cluster_client.rs",
        "controller.rs",
        "leader_election.rs",
        "pods/housekeeping.rs",
        "pods/writes.rs",
    ];
    let mut writers = Vec::new();
    for folder in ["", "pods/"] {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/operator").join(folder);
        for entry in path.read_dir().expect("the folder") {
            let name = format!("{folder}{}", entry.expect("an entry").file_name().display());
            if Path::new(&name).extension().is_none() {
                continue;
            }
            // Each call that writes takes one of these. That of the status is for the resource too.
            let text = read(&format!("src/operator/{name}"))
                .replace("replace_status(&self.names.cluster, &PostParams::", "");
            let params = ["PostParams::", "PatchParams::", "DeleteParams::", "EvictParams::"];
            let calls: usize = params.iter().map(|it| text.matches(it).count()).sum();
            assert!(calls <= 1 || name == "pods/writes.rs", "{name} has {calls} writes");
            writers.extend((calls > 0).then_some(name));
        }
    }
    writers.sort();
    assert_eq!(writers, expected, "write through src/operator/pods/writes.rs");
}
