//! Computes how long to wait before another attempt. The wait grows with each failure, and is
//! partly random, so that several members do not retry at the same time.

use std::time::Duration;

use crate::platform;
use crate::platform::locks::Mutex;

/// Makes random waits. Its random numbers (xorshift64*) are not secure enough for any other use.
#[derive(Debug)]
pub struct Jitter(Mutex<u64>);

/// Uses a seed from the operating system, or a constant one if that fails.
impl Default for Jitter {
    fn default() -> Jitter {
        Jitter(Mutex::new(platform::random().unwrap_or_default() | 1))
    }
}

impl Jitter {
    /// The wait after a number of consecutive failures. The upper limit doubles with each failure,
    /// from `first` to `longest`, and the result is a random value between half of it and all of
    /// it.
    pub fn backoff(&self, failures: u32, (first, longest): (Duration, Duration)) -> Duration {
        let doubled = first.saturating_mul(1 << failures.saturating_sub(1).min(20));
        let max_wait = doubled.min(longest);
        max_wait / 2 + max_wait.mul_f64(f64::from(self.next_random()) / f64::from(u32::MAX)) / 2
    }

    /// A random duration between the two given ones.
    pub fn random_between(&self, (from, to): (Duration, Duration)) -> Duration {
        from + to.saturating_sub(from).mul_f64(f64::from(self.next_random()) / f64::from(u32::MAX))
    }

    fn next_random(&self) -> u32 {
        let mut state = self.0.lock();
        *state ^= *state >> 12;
        *state ^= *state << 25;
        *state ^= *state >> 27;
        let [_, _, _, _, high @ ..] = state.wrapping_mul(0x2545_f491_4f6c_dd1d).to_le_bytes();
        u32::from_le_bytes(high)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waits_grow_up_to_the_limit_and_differ() {
        let (jitter, ms) = (Jitter::default(), Duration::from_millis);
        let bounds = (ms(20), ms(500));
        for (failures, most) in [(1, 20), (2, 40), (5, 320), (6, 500), (1000, 500)] {
            let waits: Vec<_> = (0..50).map(|_| jitter.backoff(failures, bounds)).collect();
            assert!(waits.iter().all(|it| (ms(most) / 2..=ms(most)).contains(it)), "{waits:?}");
            assert!(waits.iter().any(|it| it != &waits[0]));
        }
    }
}
