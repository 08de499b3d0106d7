//! Fields without a value, which must not turn off what is in force.

use quorate_cluster::spec::{NullFields, parse_cluster_file};

fn file(fields: &str) -> String {
    let head = "apiVersion: quorate.dev/v1alpha1\nkind: EtcdCluster\nmetadata: {name: a}";
    format!("{head}\nspec:\n  replicas: 3\n  {}\n", fields.replace('\n', "\n  "))
}

/// The line and the field for which a change is refused.
fn refusal(old: &str, new: &str) -> Option<String> {
    let spec = |it| parse_cluster_file(&file(it), "f").unwrap_or_else(|e| panic!("{e}")).spec;
    let error = NullFields::of(&file(new)).check_change(&spec(new), &spec(old)).err()?;
    let error = error.in_file("f", &file(new));
    Some(format!("{} {}", error.line.expect("a line"), error.path))
}

#[test]
fn a_change_to_null_is_refused_wherever_a_section_or_a_list_is_in_force() {
    let auth = |rest: &str| format!("tls: {{}}\nauth:\n  roles: [{{name: r}}]\n  users:{rest}");
    let backup = |rest: &str| format!("backup:\n  store: {{path: /b}}\n  {rest}");
    let cases = [
        ("tls: {}", "tls:", "6 spec.tls"),
        ("tls: {}", "tls: ~", "6 spec.tls"),
        ("tls: {}", "paused: false\ntls: null # later", "7 spec.tls"),
        ("tls: {client: {names: [a.test]}}", "tls:\n  client:", "7 spec.tls.client"),
        (
            "tls: {client: {names: [a.test]}}",
            "tls:\n  client: {names: }",
            "7 spec.tls.client.names",
        ),
        ("tls: {}\nauth: {}", "tls: {}\nauth:", "7 spec.auth"),
        (&auth(" [{name: u}]"), &auth(""), "9 spec.auth.users"),
        (
            &auth(" [{name: u, roles: [r]}, {name: v}]"),
            &auth("\n  - name: v\n  - name: u\n    roles:"),
            "12 spec.auth.users[1].roles",
        ),
        (&backup(""), "backup:", "6 spec.backup"),
        (
            &backup("encryption: {identityFile: /k}"),
            &backup("encryption:"),
            "8 spec.backup.encryption",
        ),
        (&backup("keep: {days: 90}"), &backup("keep:"), "8 spec.backup.keep"),
        ("standby: {endpoints: [\"http://a.test:2379\"]}", "standby:", "6 spec.standby"),
        ("options: {quotaBackendBytes: 8Gi}", "options:", "6 spec.options"),
        (
            "options: {settings: {log-level: warn}}",
            "options:\n  settings:",
            "7 spec.options.settings",
        ),
        ("remediation: {enabled: false}", "remediation:", "6 spec.remediation"),
        ("clientPorts: [4001]", "clientPorts:", "6 spec.clientPorts"),
        ("networkPolicy: {}", "networkPolicy:", "6 spec.networkPolicy"),
    ];
    for (old, new, expected) in cases {
        assert_eq!(refusal(old, new).as_deref(), Some(expected), "{new}");
        assert_eq!(refusal(new, new), None, "an unchanged file is refused: {new}");
        assert_eq!(NullFields::of(&file(new)).warnings().count(), 1, "{new}");
    }
}

#[test]
fn what_is_deleted_or_emptied_on_purpose_or_turns_nothing_off_is_accepted() {
    for (old, new) in [
        ("tls: {}", ""),
        ("", "tls:"),
        ("tls: {client: {names: [a.test]}}", "tls: {}"),
        ("tls: {}\nauth: {users: [{name: u}]}", "tls: {}\nauth: {users: []}"),
        ("options:\n  settings:", "options:"),
        ("paused: true", "paused:"),
        ("options: {quotaBackendBytes: 8Gi}", "options:\n  quotaBackendBytes:"),
    ] {
        assert_eq!(refusal(old, new), None, "{new}");
    }
}
