//! Decides against which spec the host's cluster file votes (safety 33).
//!
//! The agent takes a file two turns after it was saved, or much later if it refuses the file at first. A
//! newer spec can come into force in between, and the file must not outvote that one.

use quorate_agent::cluster_file;

use super::HostAgent;
use super::files::HostFile;
use super::spec::{HostSpec, NumberedSpec, Proposal};

/// Content of the host's cluster file that has passed the checks.
#[derive(Debug)]
pub struct CheckedFile {
    /// The spec in it.
    pub spec: HostSpec,
    /// The [digest](cluster_file::digest) of its bytes.
    pub digest: String,
}

impl HostAgent {
    /// Takes the present content of the host's cluster file, or its error.
    pub fn set_file(&mut self, file: Result<CheckedFile, String>) {
        self.date_file();

        self.file_problem = file.as_ref().err().cloned();
        if let Ok(file) = file {
            self.observer.host.take_file(file);
        }
        self.publish_page();
    }

    /// If another spec has come into force, notes that the present content of the file is older. This
    /// happens before the page shows the spec, so an edit counts if it follows the agent's confirmation.
    pub(super) fn date_file(&mut self) {
        let host = &mut self.observer.host;
        let number_of = |spec: &Option<NumberedSpec>| spec.as_ref().map(|spec| spec.number);
        if number_of(&host.spec) == number_of(&self.spec_at_dating) {
            return;
        }

        // What a person has saved over the winning vote is a correction of it, and so is newer.
        let former = std::mem::replace(&mut self.spec_at_dating, host.spec.clone());
        if self.file_problem.is_none() && host.has_file_won(former.as_ref()) {
            return;
        }

        if let Some(digest) = cluster_file::read_digest(&self.options.file) {
            host.older_file = Some(digest);
        }
    }
}

impl HostFile {
    /// Makes a changed file a vote for the successor of the spec in force, unless it is older than that.
    fn take_file(&mut self, CheckedFile { spec, digest }: CheckedFile) {
        let is_older = self.older_file.take() == Some(digest);
        if spec.text == self.file.text {
            return;
        }

        let in_force = self.spec.as_ref().filter(|_| !is_older);
        self.file = Proposal { text: spec.text, against: in_force.map(|spec| spec.number) };
    }

    /// Whether the spec in force is the one that this host's file has proposed after `former`, or with
    /// which it was set up.
    fn has_file_won(&self, former: Option<&NumberedSpec>) -> bool {
        let Some(in_force) = &self.spec else { return false };
        match former {
            Some(former) => {
                self.file.proposed_after(former).is_some_and(|spec| spec.text == in_force.text)
            }
            None => self.file.text == in_force.text,
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_cluster::spec::parse_cluster_file;

    use super::*;
    use crate::machine::hosts::spec::SpecNumber;

    fn file_with_port(port: u16) -> CheckedFile {
        let head = "apiVersion: quorate.dev/v1alpha1\nkind: EtcdCluster\nmetadata: {name: x}";
        let text =
            format!("{head}\nspec: {{nodes: [{{name: a, address: a.test}}], peerPort: {port}}}");
        let spec = HostSpec::new(&parse_cluster_file(&text, "file").unwrap()).unwrap();
        CheckedFile { spec, digest: cluster_file::digest(text.as_bytes()) }
    }

    fn founded_host() -> HostFile {
        let first = file_with_port(10).spec;
        let mut host = HostFile::new(&first).unwrap();
        host.spec = Some(first.to_first());
        host
    }

    /// Returns the former spec.
    fn put_in_force(host: &mut HostFile, port: u16) -> NumberedSpec {
        let former = host.spec.take().unwrap();
        let number = SpecNumber::next(former.number, 1);
        host.spec = Some(NumberedSpec { number, ..file_with_port(port).spec.to_first() });
        former
    }

    fn is_voting(host: &HostFile) -> bool {
        host.file.is_open(host.spec.as_ref().unwrap())
    }

    #[test]
    fn a_file_that_is_older_than_the_spec_is_no_vote_after_a_restart_until_it_is_saved_anew() {
        let mut stopped = founded_host();
        put_in_force(&mut stopped, 12);
        stopped.older_file = Some(file_with_port(11).digest);
        let stored = serde_json::to_string(&stopped).unwrap();

        let mut host: HostFile = serde_json::from_str(&stored).unwrap();
        host.take_file(file_with_port(11));
        assert_eq!(host.file.text, file_with_port(11).spec.text);
        assert!(!is_voting(&host));

        host.take_file(file_with_port(11));
        assert!(!is_voting(&host));

        host.take_file(file_with_port(12));
        host.take_file(file_with_port(11));
        assert!(is_voting(&host));
    }

    #[test]
    fn an_edit_is_a_vote_and_so_is_a_later_return_to_the_older_file() {
        let mut host = founded_host();
        put_in_force(&mut host, 12);
        host.older_file = Some(file_with_port(10).digest);

        host.take_file(file_with_port(13));
        assert!(is_voting(&host));

        host.take_file(file_with_port(10));
        assert!(is_voting(&host));
    }

    #[test]
    fn a_file_has_won_only_if_it_was_a_vote_for_the_new_spec() {
        let mut host = founded_host();
        assert!(host.has_file_won(None));

        host.take_file(file_with_port(11));
        assert!(!host.has_file_won(None));
        let former = put_in_force(&mut host, 11);
        assert!(host.has_file_won(Some(&former)));

        let former = put_in_force(&mut host, 12);
        assert!(!host.has_file_won(Some(&former)));

        // Somebody applies what the file has had all along.
        let former = put_in_force(&mut host, 11);
        assert!(!host.has_file_won(Some(&former)));

        host.take_file(file_with_port(13));
        let former = put_in_force(&mut host, 14);
        assert!(!host.has_file_won(Some(&former)));
    }
}
