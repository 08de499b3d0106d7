//! How the messages of `quorate backup` name settings, for a person and for a reconciler.

use std::process::Command;

use quorate_cluster::render::caller::{Caller, Naming};
use quorate_reconcile::backup::error_in_output;

/// The error of an export, which ends before it sends a request.
fn refusal(caller: &str, flags: &[&str]) -> String {
    let dir = tempfile::tempdir().expect("a directory");
    let mut command = Command::new(env!("CARGO_BIN_EXE_quorate"));
    command.env_clear().env(Caller::VARIABLE, caller).current_dir(dir.path());
    command.args(["backup", "export", "out.db", "--scratch-dir=."]).args(flags);
    let output = command.output().expect("quorate");
    assert_eq!(output.status.code(), Some(2), "{output:?}");
    error_in_output(&String::from_utf8_lossy(&output.stderr)).expect("an error")
}

#[test]
fn a_message_names_a_setting_as_its_caller_does_and_leaves_the_users_text_alone() {
    let caller = |subcommand, naming| Caller::new(subcommand, naming).to_variable().1;
    let of_later_release = r#"{"subcommand": "export", "naming": "other"}"#.to_owned();
    for (caller, identity, at) in [
        (String::new(), "--identity-file", "--at"),
        (caller("export", Naming::Hosts), "identityFile", "`at`"),
        (caller("export", Naming::Kubernetes), "identitySecret", "`at`"),
        (caller("export", Naming::Recover), "identityFile", "--at"),
        (caller("run", Naming::Kubernetes), "--identity-file", "--at"),
        (of_later_release, "--identity-file", "--at"),
    ] {
        let error = refusal(&caller, &["--store=.", "--identity-file=key--store"]);
        assert!(error.starts_with(&format!("{identity} key--store: ")), "{caller}: {error}");
        let error = refusal(&caller, &["--store=.", "--at=soon"]);
        assert!(error.starts_with(&format!("invalid value 'soon' for {at}: ")), "{error}");
    }
}

#[test]
fn a_problem_with_the_credentials_names_their_secret() {
    let credentials_secret = Some("s3".to_owned());
    let caller = Caller { credentials_secret, ..Caller::new("export", Naming::Kubernetes) };
    assert_eq!(
        refusal(&caller.to_variable().1, &["--store=s3://bucket"]),
        "store has no credentials; set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY in \
         credentialsSecret, or add cloudIdentity: true to use the role of this machine or pod; \
         the credentials are read from the Secret s3"
    );
}
