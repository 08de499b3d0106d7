//! Reports on a cluster of Quorate's engine. One member sums the keys, and each counts its own clients.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use quorate_client::{Client, Refusal};
use quorate_io::clock::Clock;
use quorate_io::proto::quoratepb::{ClientUsage, KeyUsageRequest};

use super::clients::sum_loads;
use super::members::{Mark, Members};
use super::{Grouping, Options, Report, SizeSource, TopError};

/// How long a member that still answers other calls may take for its sum.
const SUM_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) struct EngineSource {
    /// It has the timeout for sums.
    patient_client: Client,
    /// The last counters of the members that have given any, by position.
    counters: BTreeMap<usize, ClientUsage>,
    /// Where the next report's writes begin; `None` if the last report has failed.
    mark: Option<Mark>,
    /// The member that has summed the keys last. It stays the same, so that the sizes do not jump.
    chosen: Option<usize>,
    is_first_report: bool,
}

impl EngineSource {
    /// `None` if no member that answers has the calls.
    pub(super) async fn open(
        members: &mut Members,
        options: &Options,
    ) -> Result<Option<EngineSource>, TopError> {
        let counters = read_counters(members).await?;
        if members.by_preference().is_empty() {
            return Err(members.silence());
        }
        let timeout = options.command_timeout.unwrap_or(SUM_TIMEOUT);
        Ok((!counters.is_empty()).then(|| EngineSource {
            patient_client: members.client.sharing_connections(timeout),
            counters,
            mark: None,
            chosen: None,
            is_first_report: true,
        }))
    }

    pub(super) async fn report(
        &mut self,
        members: &mut Members,
        grouping: &Grouping,
        interval: Duration,
        max_rows: u16,
    ) -> Result<Report, TopError> {
        if self.mark.is_none() {
            self.mark = self.take_mark(members).await;
        }
        let pause = tokio::time::sleep(interval);
        if !std::mem::take(&mut self.is_first_report) {
            members.retry_silent(interval).await;
        }
        pause.await;

        let present = read_counters(members).await?;
        let mut former = std::mem::replace(&mut self.counters, present.clone());
        let mut report = self.sum_keys(members, grouping, max_rows).await?;
        let mut readings = Vec::new();
        for (position, member) in members.all.iter().enumerate() {
            let why = match (former.remove(&position), present.get(&position), &member.status) {
                (Some(former), Some(present), _) => {
                    readings.push((former, present.clone()));
                    continue;
                }
                (None, Some(_), _) => "it has only just answered again",
                (_, None, Err(why)) => why,
                (_, None, Ok(_)) => "it runs an upstream etcd",
            };
            report.warnings.push(format!("the clients of {} are not counted: {why}", member.name));
        }
        report.clients = Some(sum_loads(&readings));
        Ok(report)
    }

    /// The members that can sum their keys, in the order in which they are tried.
    fn candidates(&self, members: &Members) -> Vec<(usize, String)> {
        let mut candidates = members.by_preference();
        candidates.retain(|it| self.counters.contains_key(&it.0));
        candidates.sort_by_key(|it| Some(it.0) != self.chosen);
        candidates
    }

    async fn take_mark(&mut self, members: &mut Members) -> Option<Mark> {
        for (position, url) in self.candidates(members) {
            let answer = members.client.status(&url).await;
            members.record(position, answer.as_ref().cloned());
            if let Ok(status) = answer {
                self.chosen = Some(position);
                return Some(Mark::of(&status));
            }
        }
        None
    }

    async fn sum_keys(
        &mut self,
        members: &mut Members,
        Grouping { prefix, separators }: &Grouping,
        max_rows: u16,
    ) -> Result<Report, TopError> {
        let mark = self.mark.take();
        let request = KeyUsageRequest {
            prefix: Bytes::copy_from_slice(prefix),
            writes_after: mark.map_or(0, |it| it.revision),
            max_rows: max_rows.into(),
            separators: Bytes::copy_from_slice(separators),
        };
        for (position, url) in self.candidates(members) {
            // The status has the short timeout, so a member that hangs does not cost the long one.
            let asked_at = Clock.monotonic();
            let sums = self.patient_client.key_usage(&url, request.clone());
            let (sums, status) = match tokio::try_join!(sums, members.client.status(&url)) {
                Ok(answers) => answers,
                Err(error) if error.is_unauthorized() => return Err(TopError::Unauthorized(error)),
                Err(error) => {
                    members.record(position, Err(&error));
                    continue;
                }
            };
            self.chosen = status.leader.map(|_| position);
            self.mark = Some(Mark { revision: sums.revision, at: asked_at });
            let is_compacted = mark.is_some_and(|it| sums.compacted > it.revision);
            let interval = mark.map(|it| asked_at.since(it.at));
            let mut report = Report::new(SizeSource::Member, prefix, sums, interval);
            report.add_status(&members.all[position].name, &status);
            if is_compacted {
                report.warnings.push("writes that were compacted meanwhile are not counted".into());
            }
            members.record(position, Ok(status));
            return Ok(report);
        }
        Err(members.silence())
    }
}

/// Reads the counters of the members that answer, and marks those that fail as silent.
async fn read_counters(members: &mut Members) -> Result<BTreeMap<usize, ClientUsage>, TopError> {
    let answering = members.by_preference();
    let answers = join_all(answering.iter().map(|it| members.client.client_usage(&it.1))).await;
    let (mut counters, mut refusal) = (BTreeMap::new(), None);
    for ((position, _), answer) in answering.into_iter().zip(answers) {
        match answer {
            Ok(usage) => drop(counters.insert(position, usage)),
            Err(error) if error.refusal() == Some(Refusal::Unsupported) => {}
            Err(error) => {
                members.record(position, Err(&error));
                refusal = refusal.or(error.is_unauthorized().then_some(error));
            }
        }
    }
    match refusal {
        Some(error) if counters.is_empty() => Err(TopError::Unauthorized(error)),
        _ => Ok(counters),
    }
}
