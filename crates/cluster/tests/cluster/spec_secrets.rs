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
        ("auth: {users: [{name: app, password:a4711}]}", "spec.auth.users[0].password"),
        ("auth: {users: [{name: app, password=a4711}]}", "spec.auth.users[0].password"),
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

#[test]
fn a_syntax_error_does_not_repeat_a_password() {
    for (line, fix) in [
        ("password:a4711", "add one"),
        ("password: !!int a4711", "put it in quotes"),
        ("password: 471147114711471147114711", "put it in quotes"),
        ("password: [ ::a4711]", "correct it here"),
        (
            "password: *a4711",
            "put the value in quotes, as in \"*.example.org\", or correct the name",
        ),
        ("password: @a4711", "correct it here"),
    ] {
        let text = format!("spec:\n  auth:\n    users:\n    - {line}\n      name: app\n");
        let error = parse_cluster_file(&text, "cluster.yaml").unwrap_err();
        assert_eq!((error.line, &*error.fix), (Some(4), fix), "{error}");
        assert!(!error.to_string().contains("4711"), "{error}");
    }
}
