//! The request with which `quorate apply` asks the agents for a spec (safety 33).

use quorate_home::ProcessRef;

use super::files::ApplyRequest;
use super::spec::{HostSpec, NumberedSpec, Proposal};
use super::{HostError, HostObservation, HostObserver};

/// A request that stays open for as long as its process runs.
#[derive(Debug)]
pub(crate) struct SpecRequest(ApplyRequest);

/// What has become of a request.
#[derive(Debug, PartialEq, Eq)]
enum RequestState {
    Open,
    Granted,
    /// The spec in force has a new number, but not because this spec was applied.
    Overtaken,
}

impl SpecRequest {
    /// Asks the agents to make `spec` the successor of the spec in force.
    ///
    /// # Errors
    ///
    /// The request cannot be written into the home.
    pub(crate) fn send(
        observer: &HostObserver,
        spec: &HostSpec,
        process: ProcessRef,
    ) -> Result<SpecRequest, HostError> {
        let proposal = Proposal { text: spec.text.clone(), against: None };
        let mut request = SpecRequest(ApplyRequest { process, proposal });
        request.renew(observer)?;
        Ok(request)
    }

    /// Returns whether the request is granted. If it was overtaken, it is made again, so the caller has
    /// to check first that the spec in force is still one that may be replaced.
    ///
    /// # Errors
    ///
    /// As [`Self::send`].
    pub(crate) fn follow(&mut self, observer: &HostObserver) -> Result<bool, HostError> {
        let state = RequestState::of(&self.0.proposal, observer.host.spec.as_ref());
        if state == RequestState::Overtaken {
            self.renew(observer)?;
        }
        Ok(state == RequestState::Granted)
    }

    fn renew(&mut self, observer: &HostObserver) -> Result<(), HostError> {
        self.0.proposal.against = observer.host.spec_number();
        Ok(self.0.write(observer.home())?)
    }
}

impl RequestState {
    fn of(wanted: &Proposal, in_force: Option<&NumberedSpec>) -> RequestState {
        match in_force.filter(|spec| Some(spec.number) != wanted.against) {
            None => RequestState::Open,
            // An election would not do, because it lets the corrections of its electors vote.
            Some(spec) if spec.text == wanted.text && spec.electors.is_empty() => {
                RequestState::Granted
            }
            Some(_) => RequestState::Overtaken,
        }
    }
}

impl HostObserver {
    /// Whether the agent of some voter answers, but has not stored the spec in force.
    pub(crate) fn is_spec_still_spreading(&self, observation: &HostObservation) -> bool {
        let survey = &observation.survey;
        let mut pages = survey.voters().into_iter().filter_map(|voter| survey.page_of(voter));
        pages.any(|page| page.spec.as_ref().map(|spec| spec.number) < self.host.spec_number())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::hosts::spec::{Progress, SpecNumber};

    #[test]
    fn a_request_is_granted_only_by_a_new_number_that_no_election_has_given() {
        let before = SpecNumber { term: 2, counter: 5 };
        let wanted = Proposal { text: "wanted".to_owned(), against: Some(before) };
        let state = |number, text: &str, electors: &[u32]| {
            let (text, electors) = (text.to_owned(), electors.to_vec());
            let in_force = NumberedSpec { number, text, electors, progress: Progress::default() };
            RequestState::of(&wanted, Some(&in_force))
        };

        assert_eq!(RequestState::of(&wanted, None), RequestState::Open);
        assert_eq!(state(before, "former", &[]), RequestState::Open);
        assert_eq!(state(before, "wanted", &[]), RequestState::Open);
        assert_eq!(state(before.next(2), "wanted", &[]), RequestState::Granted);
        assert_eq!(state(before.next(2), "wanted", &[1, 2]), RequestState::Overtaken);
        assert_eq!(state(before.next(2), "former", &[]), RequestState::Overtaken);
    }
}
