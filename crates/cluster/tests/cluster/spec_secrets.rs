//! Errors about a spec do not give away secrets that were written into it by mistake.

use quorate_cluster::spec::parse_cluster_file;

#[test]
fn a_password_in_the_wrong_place_is_not_repeated() {
    for (spec, path) in [
        ("auth: 'root:4711'", "spec.auth"),
        ("auth: {users: ['app:4711']}", "spec.auth.users[0]"),
        ("auth: {users: [{name: 'app:4711'}]}", "spec.auth.users[0].name"),
        ("auth: {users: [{name: app, passwordFile: 4711}]}", "spec.auth.users[0].passwordFile"),
        ("auth: {users: [{name: app, passwordFile: a4711}]}", "spec.auth.users[0].passwordFile"),
        ("auth: {users: [{name: a, passwordSecret: a4711}]}", "spec.auth.users[0].passwordSecret"),
        (
            "backup: {store: {path: /b}, encryption: {identityFile: AGE-SECRET-KEY-4711}}",
            "spec.backup.encryption.identityFile",
        ),
    ] {
        let head = "apiVersion: quorate.dev/v1alpha1\nkind: EtcdCluster\nmetadata: {name: c}";
        let text = format!("{head}\nspec: {{replicas: 3, tls: {{}}, {spec}}}");
        let error = parse_cluster_file(&text, "cluster.yaml").unwrap_err();
        assert_eq!(error.path, path, "{error}");
        assert!(!error.to_string().contains("4711"), "{error}");
    }
}
