//! Observes a cluster on several hosts, for its agents and for commands such as `quorate status`.
//!
//! ```text
//! survey     ask every agent for its page, every member for its status, a quorum for the list
//! merge      take the founding, the newest spec and the records from the pages
//! conclude   turn the answers into the planner's observation
//! ```
//!
//! `observer` joins these three. `founding`, `takeover`, `facts` and `report` read more from a survey.

pub(super) mod conclude;
pub(super) mod facts;
pub(super) mod founding;
pub(super) mod member_clients;
pub(super) mod merge;
pub(super) mod observation;
pub(super) mod observer;
pub(super) mod report;
pub(super) mod survey;
pub(super) mod takeover;
