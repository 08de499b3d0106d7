//! A reader that outlasts several compactions gets all that it began with, or is told that it was too slow.

use quorate_engine::mvcc::StoreError;
use quorate_engine::replica::Replica;
use tokio::time::sleep;

use super::cluster::Shared;
use super::trouble::millis;

/// Hashes one scan twice, with seconds in between.
pub async fn read_slowly(world: Shared) {
    sleep(millis(100, 2000)).await;
    let Some((_, life)) = world.running().pop() else { return };
    let scan = life.node.read(|state| state.kv.scan(0)).expect("the current revision");
    let first = scan.hash();
    sleep(millis(1000, 6000)).await;
    let second = scan.hash();
    if second != first && second != Err(StoreError::ReadTooSlow) && !*life.gone.borrow() {
        world.violated(format!("a slow reader got {second:?} after {first:?}"));
    }
}
