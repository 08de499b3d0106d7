//! Determines the key and the value of each operation. They depend only on the seed and on the
//! number of the operation, so a second run with the same seed writes the same keys and values.

use bytes::Bytes;

use super::options::KeyOptions;
use crate::cli::prelude::*;

/// The keys that a load uses. Each consists of a prefix and a number with leading zeros, as in
/// `bench/000000000000000042`.
#[derive(Clone, Debug)]
pub(super) struct Keys {
    options: KeyOptions,
    count: u64,
    /// Whether the operations use the keys in their order, and not at random.
    is_sequential: bool,
}

impl Keys {
    /// Refuses a length that is too short for the prefix and the largest number.
    pub(super) fn new(options: &KeyOptions, count: u64, is_sequential: bool) -> Result<Keys> {
        let (KeyOptions { prefix, key_size, .. }, digits) =
            (options, (count - 1).to_string().len());
        let min_size = prefix.len() + digits;
        if *key_size < min_size {
            refuse!(
                "--key-size {key_size} is too short: the prefix {prefix:?} and {digits} digits for \
                 {count} keys need {min_size} bytes"
            );
        }
        Ok(Keys { options: options.clone(), count, is_sequential })
    }

    /// The key that the operation with this number uses, or the one that many places after it.
    pub(super) fn key(&self, operation: u64, offset: u64) -> Bytes {
        let KeyOptions { prefix, key_size, seed } = &self.options;
        let number =
            if self.is_sequential { operation } else { random_number_at(*seed, operation) };
        let (number, width) =
            ((number % self.count + offset) % self.count, key_size - prefix.len());
        format!("{prefix}{number:0width$}").into()
    }

    /// The end of the range of all keys. Text in UTF-8 has no byte 0xff, so its last one can be raised.
    pub(super) fn range_end(&self) -> Bytes {
        match self.options.prefix.as_bytes() {
            [start @ .., last] => [start, &[last + 1]].concat().into(),
            // In etcd's API, this stands for the end of all keys.
            [] => Bytes::from_static(&[0]),
        }
    }

    /// The value with this number. Its bytes are random, because a store that compresses its data would
    /// otherwise write less than with the values of real users.
    pub(super) fn value(&self, number: u64, size: usize) -> Vec<u8> {
        let seed = random_number_at(!self.options.seed, number);
        let mut bytes = Vec::with_capacity(size + 8);
        for at in 0..size.div_ceil(8) as u64 {
            bytes.extend_from_slice(&random_number_at(seed, at).to_le_bytes());
        }
        bytes.truncate(size);
        bytes
    }
}

/// The random number with the index `at` in the sequence that belongs to this seed.
///
/// The generator is `SplitMix64` (Steele, Lea and Flood 2014). It can compute each number directly,
/// while most generators need the previous one.
fn random_number_at(seed: u64, at: u64) -> u64 {
    let mut z = seed.wrapping_add(at.wrapping_add(1).wrapping_mul(0x9e37_79b9_7f4a_7c15));
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn keys(count: u64, is_sequential: bool, seed: u64) -> Result<Keys> {
        Keys::new(&KeyOptions { prefix: "k/".to_owned(), key_size: 6, seed }, count, is_sequential)
    }

    #[test]
    fn the_generator_returns_the_published_sequence() {
        let first: Vec<_> = (0..3).map(|at| random_number_at(0, at)).collect();
        assert_eq!(first, [0xe220_a839_7b1d_cdaf, 0x6e78_9e6a_a1b9_65f4, 0x06c4_5d18_8009_454f]);
    }

    #[test]
    fn a_seed_determines_the_keys_and_sequential_loads_use_each_key_once() {
        let used = |keys: &Keys, count| (0..count).map(|at| keys.key(at, 0)).collect::<Vec<_>>();
        let random = |seed| used(&keys(500, false, seed).unwrap(), 1000);
        assert!(random(7) == random(7) && random(7) != random(8));
        let sequence = keys(500, true, 7).unwrap();
        let [some, all] = [random(7), used(&sequence, 500)].map(BTreeSet::from_iter);
        assert!(all.len() == 500 && some.len() > 400 && some.is_subset(&all), "{}", some.len());
        assert_eq!(all.first().map(|it| &it[..]), Some(&b"k/0000"[..]));
        assert!(all.iter().all(|it| it.len() == 6 && *it < sequence.range_end()));
    }

    #[test]
    fn a_key_length_that_is_too_short_for_the_numbers_is_refused() {
        let error = keys(10_001, false, 1).expect_err("five digits do not fit into four");
        assert!(error.to_string().contains("7 bytes"), "{error}");
        assert!(keys(10_000, false, 1).is_ok());
    }

    #[test]
    fn values_have_the_chosen_size_and_do_not_repeat() {
        let keys = keys(1, false, 1).unwrap();
        assert_eq!([0, 13].map(|size| keys.value(1, size).len()), [0, 13]);
        assert_eq!(keys.value(1, 64), keys.value(1, 64));
        assert_ne!(keys.value(1, 64)[..8], keys.value(1, 64)[8..16]);
        assert_ne!(keys.value(1, 64), keys.value(2, 64));
    }
}
