//! What happens to a cluster: which, to whom and when is up to the seed.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use quorate_engine::platform::simulated::disk::Crash;
use quorate_engine::platform::simulated::{disk, net, random_below, random_bool};
use quorate_engine::replica::Replica;
use quorate_types::MemberId;

use super::cluster::{Seat, Shared, leader, power_on};

pub fn millis(from: u64, to: u64) -> Duration {
    Duration::from_millis(from + random_below(to - from))
}

/// Usual lateness and syncs.
const LATE: std::ops::Range<Duration> = Duration::from_micros(50)..Duration::from_millis(2);
const SYNC: std::ops::Range<Duration> = Duration::ZERO..Duration::from_millis(3);

/// How long a sync takes where nothing is wrong with the disk.
fn sync(world: &Shared) -> std::ops::Range<Duration> {
    world.slow.clone().unwrap_or(SYNC)
}

fn seat(world: &Shared) -> Option<usize> {
    let seats: Vec<usize> = {
        let seats = world.seats.lock();
        let there = seats.iter().enumerate().filter(|(_, it)| !it.is_removed);
        there.map(|(n, _)| n).collect()
    };
    let chosen = usize::try_from(random_below(seats.len() as u64)).ok()?;
    seats.get(chosen).copied()
}

fn members(world: &Shared) -> Vec<MemberId> {
    world.seats.lock().iter().filter(|it| !it.is_removed).map(|it| it.ids.member).collect()
}

/// Does something after a while.
fn later(after: Duration, what: impl FnOnce() + Send + 'static) {
    tokio::spawn(async move {
        tokio::time::sleep(after).await;
        what();
    });
}

/// Makes trouble for so long, and then heals everything.
pub async fn trouble(world: &Shared, time: Duration) {
    let until = tokio::time::Instant::now() + time;
    while tokio::time::Instant::now() < until {
        // On slow disks a cluster needs longer to get over anything.
        let pause = if world.slow.is_some() { millis(100, 7000) } else { millis(10, 700) };
        tokio::time::sleep(pause).await;
        match random_below(114) {
            0..18 => fall(world, Crash::Killed),
            18..32 => fall(world, Crash::PowerLost),
            32..38 => all_fall(world),
            38..52 => part(world),
            52..60 => one_way(world),
            60..68 => cut(world),
            68..74 => slow_disk(world),
            74..78 => full_disk(world),
            78..84 => storm(world),
            84..90 => hand_over(world),
            90..99 => bad_links(world),
            99..104 => hung_disk(world),
            _ => change_members(world),
        }
    }
    heal(world);
}

fn fall(world: &Shared, how: Crash) {
    let chosen = leader(world).filter(|_| random_bool(50)).map(|it| it.0).or_else(|| seat(world));
    let Some(chosen) = chosen else { return };
    world.crash(chosen, how);
    let world = Arc::clone(world);
    later(millis(10, 1500), move || power_on(&world, chosen));
}

fn all_fall(world: &Shared) {
    let how = if random_bool(70) { Crash::PowerLost } else { Crash::Killed };
    let count = world.seats.lock().len();
    for chosen in 0..count {
        if world.seats.lock()[chosen].is_removed {
            continue;
        }
        world.crash(chosen, how);
        let world = Arc::clone(world);
        later(millis(10, 500), move || power_on(&world, chosen));
    }
}

fn part(world: &Shared) {
    let all = members(world);
    let (one, other): (Vec<_>, Vec<_>) = all.into_iter().partition(|_| random_bool(40));
    world.note(format!("{one:?} are parted from {other:?}"));
    block_all(&one, &other, true);
    block_all(&other, &one, true);
    let world = Arc::clone(world);
    later(millis(50, 2500), move || {
        world.note(format!("{one:?} are with {other:?} again"));
        block_all(&one, &other, false);
        block_all(&other, &one, false);
    });
}

fn one_way(world: &Shared) {
    let all = members(world);
    let (one, other): (Vec<_>, Vec<_>) = all.into_iter().partition(|_| random_bool(50));
    world.note(format!("{one:?} are not heard by {other:?}"));
    block_all(&one, &other, true);
    later(millis(50, 2500), move || block_all(&one, &other, false));
}

/// Blocks, firewalls or slows down single links, so that members disagree on who is reachable.
fn bad_links(world: &Shared) {
    type SetFault = fn(MemberId, MemberId, bool);
    let (name, set): (_, SetFault) = match random_below(4) {
        0 => ("blocked", net::set_blocked),
        1 => ("firewalled", net::set_firewalled),
        2 => ("narrow", set_narrow),
        _ => ("slow", set_slow),
    };
    let all = members(world);
    let links: Vec<_> = pairs(&all, &all).filter(|_| random_bool(40)).collect();
    world.note(format!("the links {links:?} are {name}"));
    let time = millis(500, 4000);
    for (from, to) in links {
        set(from, to, true);
        later(time, move || set(from, to, false));
    }
}

fn set_slow(one: MemberId, other: MemberId, is_slow: bool) {
    net::set_round_trip(one, other, if is_slow { millis(100, 1200) } else { Duration::ZERO });
}

fn set_narrow(from: MemberId, to: MemberId, is_narrow: bool) {
    net::set_bandwidth(from, to, is_narrow.then(|| 500 << random_below(6)));
}

/// All links from a member of one group to a different member of the other.
pub fn pairs(from: &[MemberId], to: &[MemberId]) -> impl Iterator<Item = (MemberId, MemberId)> {
    from.iter().flat_map(move |from| to.iter().map(move |to| (*from, *to))).filter(|(a, b)| a != b)
}

pub fn block_all(from: &[MemberId], to: &[MemberId], is_blocked: bool) {
    for (from, to) in pairs(from, to) {
        net::set_blocked(from, to, is_blocked);
    }
}

fn cut(world: &Shared) {
    let (Some(one), Some(other)) = (seat(world), seat(world)) else { return };
    world.note(format!("connections of seats {one} and {other} break"));
    net::break_connections(world.member(one), world.member(other));
}

fn slow_disk(world: &Shared) {
    let Some(chosen) = seat(world) else { return };
    world.note(format!("the disk of seat {chosen} is slow"));
    let drive = world.seats.lock()[chosen].drive();
    disk::set_sync_duration(&drive, Duration::from_millis(5)..Duration::from_millis(300));
    let usual = sync(world);
    later(millis(100, 2000), move || disk::set_sync_duration(&drive, usual));
}

fn hung_disk(world: &Shared) {
    let chosen = leader(world).filter(|_| random_bool(50)).map(|it| it.0).or_else(|| seat(world));
    let Some(chosen) = chosen else { return };
    let (what, set_hung): (_, fn(&Path, bool)) =
        if random_bool(60) { ("syncs", disk::set_hung) } else { ("reads", disk::set_reads_hung) };
    world.note(format!("the {what} of seat {chosen} hang"));
    set_hung(&world.seats.lock()[chosen].drive(), true);
    let world = Arc::clone(world);
    later(millis(1000, 6000), move || set_hung(&world.seats.lock()[chosen].drive(), false));
}

fn full_disk(world: &Shared) {
    let Some(chosen) = seat(world) else { return };
    world.note(format!("the disk of seat {chosen} is full"));
    let drive = world.seats.lock()[chosen].drive();
    disk::set_full(&drive, true);
    let world = Arc::clone(world);
    later(millis(100, 2000), move || {
        // It may have been started again on another one, as full as this.
        let drive = world.seats.lock()[chosen].drive();
        disk::set_full(&drive, false);
        power_on(&world, chosen);
    });
}

fn storm(world: &Shared) {
    world.note("all is late".to_owned());
    net::set_latency(Duration::from_millis(1)..Duration::from_millis(10 + random_below(200)));
    later(millis(100, 2000), || net::set_latency(LATE));
}

fn hand_over(world: &Shared) {
    let (Some((_, life)), Some(to)) = (leader(world), seat(world)) else { return };
    let to = world.member(to);
    world.note(format!("the leader is to hand over to {to}"));
    tokio::spawn(async move {
        let _ = life.node.move_leader(to).await; // it may be down
    });
}

fn change_members(world: &Shared) {
    let Some((_, life)) = leader(world) else { return };
    let there = members(world).len();
    let world = Arc::clone(world);
    let adds = there < 4 || (there < 6 && random_bool(50));
    let port = 1 + u16::try_from(world.seats.lock().len()).unwrap_or(u16::MAX);
    let leaves = seat(&world);
    tokio::spawn(async move {
        if adds {
            let added = life.node.add_member(vec![Seat::url(port)], random_bool(30)).await;
            // A seat of this number may have been taken meanwhile.
            if let Ok((member, list)) = added {
                world.note(format!("member {} is added", MemberId(member.id)));
                let peers = list.into_iter().flat_map(|it| it.peer_urls).collect();
                let seat = world.take_seat(MemberId(member.id), port, None, peers);
                power_on(&world, seat);
            }
        } else if let Some(leaves) = leaves {
            let id = world.member(leaves);
            let removed = life.node.remove_member(id).await.is_ok();
            world.note(format!("member {id} is removed: {removed}"));
        }
    });
}

/// Everything works again.
fn heal(world: &Shared) {
    world.note("all is healed".to_owned());
    net::set_latency(LATE);
    let all: Vec<_> = world.seats.lock().iter().map(|it| it.ids.member).collect();
    for (from, to) in pairs(&all, &all) {
        net::set_blocked(from, to, false);
        net::set_firewalled(from, to, false);
        set_slow(from, to, false);
        set_narrow(from, to, false);
    }
    let count = world.seats.lock().len();
    for chosen in 0..count {
        let drive = world.seats.lock()[chosen].drive();
        disk::set_full(&drive, false);
        disk::set_hung(&drive, false);
        disk::set_reads_hung(&drive, false);
        disk::set_sync_duration(&drive, sync(world));
        power_on(world, chosen);
    }
}
