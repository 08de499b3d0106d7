//! The faults of the random rounds: how each begins and ends on a host.

use quorate_testkit::chance::Chance;
use quorate_testkit::disks::undo::Loss;
use quorate_testkit::process::Signal;

use crate::agent::ABORT;
use crate::host::{Host, delete_dir_if_exists};
use crate::lab::Lab;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    KillNode,
    KillAgent,
    PowerLoss,
    /// All hosts lose power at the same moment.
    Blackout,
    /// The host reaches no other host, while clients still reach it.
    Partition,
    Freeze,
    ClockStep,
    DataDeleted,
    Reinstall,
    /// The data dir from the start of the round is put back.
    OlderData,
}

impl Fault {
    pub(crate) const ALL: [Fault; 10] = [
        Fault::KillNode,
        Fault::KillAgent,
        Fault::PowerLoss,
        Fault::Blackout,
        Fault::Partition,
        Fault::Freeze,
        Fault::ClockStep,
        Fault::DataDeleted,
        Fault::Reinstall,
        Fault::OlderData,
    ];

    /// Whether the host needs a new member afterwards.
    pub(crate) fn loses_data(self) -> bool {
        matches!(self, Fault::DataDeleted | Fault::Reinstall | Fault::OlderData)
    }

    /// Whether the other hosts hear nothing of the host while the fault lasts.
    pub(crate) fn silences(self) -> bool {
        !matches!(self, Fault::KillNode | Fault::KillAgent | Fault::ClockStep | Fault::DataDeleted)
    }

    /// Whether both can be in one round. Three hosts bear the loss of one disk, and the shim cannot
    /// play a power loss on a directory that was deleted behind its back.
    pub(crate) fn goes_with(self, other: Fault) -> bool {
        let has = |fault| self == fault || other == fault;
        let loses_two_disks = self.loses_data() && other.loses_data();
        !(loses_two_disks || has(Fault::Blackout) && has(Fault::DataDeleted))
    }

    pub(crate) fn begin(self, lab: &Lab, host: &Host, chance: &mut Chance) {
        let part = Loss::Part(chance.below(u64::MAX));
        let loss = *chance.one_of(&[Loss::All, part]);
        match self {
            Fault::KillNode => host.signal_engine(Signal::KILL),
            Fault::KillAgent => host.kill_agent(),
            Fault::PowerLoss => host.lose_power(loss),
            Fault::Blackout => {
                for host in lab.three() {
                    host.signal_all(Signal::STOP);
                }
                for host in lab.three() {
                    host.lose_power(loss);
                }
            }
            Fault::Partition => host.isolate(),
            Fault::Freeze => host.signal_all(Signal::STOP),
            Fault::ClockStep => host.set_clock(*chance.one_of(&[-86_400, -40, 40, 86_400])),
            Fault::DataDeleted => delete_dir_if_exists(&host.data()),
            Fault::Reinstall => {
                host.wipe();
                host.write_file(&lab.yaml());
            }
            Fault::OlderData => host.restore(&host.data()),
        }
    }

    pub(crate) fn end(self, host: &Host) {
        match self {
            _ if !host.is_on() => host.boot(),
            Fault::KillAgent => host.restart_agent(&[]),
            Fault::Partition => host.open_firewall(),
            Fault::Freeze => host.signal_all(Signal::CONT),
            _ => {}
        }
    }
}

/// Has each agent die once, before or after one of these steps.
pub(crate) fn arm_agents(lab: &Lab, steps: &[&str], chance: &mut Chance) {
    for host in lab.three() {
        let abort = format!("{}:{}", chance.one_of(steps), chance.one_of(&["before", "after"]));
        host.restart_agent(&[(ABORT, &abort)]);
    }
}
