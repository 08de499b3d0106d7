//! Members that are far apart need no more round trips for a write than Raft does.

use std::time::Duration;

use futures_util::future::join_all;
use quorate_engine::platform::simulated::net;
use quorate_engine::raft::RaftNode;
use quorate_io::clock::Clock;
use tokio::time::sleep;

use super::cluster::{put, start_three};
use super::run::{simulate, world};
use super::trouble::pairs;

const SEEDS_PER_RUN: u64 = 250;
const ROUND_TRIP: Duration = Duration::from_millis(200);

/// The median time of puts in bursts of eight, each a twentieth of a round trip after the other.
async fn median_put(node: &RaftNode) -> Duration {
    let timed_put = async |number: u32| {
        sleep(ROUND_TRIP * (number / 8 * 4) + ROUND_TRIP * (number % 8) / 20).await;
        let begun = Clock.monotonic();
        assert!(put(node, "k", 1).await);
        Clock.monotonic().since(begun)
    };
    let mut times = join_all((0..40).map(timed_put)).await;
    times.sort();
    times[times.len() / 2]
}

/// How many round trips the distance adds to a put at the leader and at a follower.
async fn added_round_trips() -> [f64; 2] {
    let world = world(None);
    let [(_, leader), (_, follower), _] = start_three(&world).await;
    let near = [median_put(&leader.node).await, median_put(&follower.node).await];
    let ids = [0, 1, 2].map(|it| world.member(it));
    pairs(&ids, &ids).for_each(|(one, other)| net::set_round_trip(one, other, ROUND_TRIP));
    // A leader learns the distance from its pings.
    sleep(Duration::from_secs(6)).await;
    let far = [median_put(&leader.node).await, median_put(&follower.node).await];
    [0, 1].map(|it| far[it].saturating_sub(near[it]).div_duration_f64(ROUND_TRIP))
}

#[test]
fn a_put_does_not_wait_for_the_answers_to_earlier_ones() {
    for seed in super::seeds(SEEDS_PER_RUN) {
        let run = move || simulate(seed, None, added_round_trips());
        let trips = std::thread::spawn(run).join().expect("the run does not panic");
        assert!(trips[0] <= 1.1 && trips[1] <= 2.1, "SEED={seed}: {trips:?}");
    }
}
