//! Searches a sorted list that is probably not in the CPU cache.
//!
//! A binary search must wait for each entry to load before it knows the next one. This search reads more entries, but
//! many at once, so it waits for memory only twice.

/// Counts the leading entries that satisfy the predicate, like `partition_point`. No later entry may satisfy it.
pub(crate) fn count_first<T>(entries: &[T], is_first: impl Fn(&T) -> bool) -> usize {
    // Test the last entry of each stride, then every entry of the stride with the boundary. Both passes are about
    // equally long.
    let stride = 1_usize << (entries.len() | 1).ilog2().div_ceil(2);
    let begin = stride * entries.chunks_exact(stride).filter(|all| all.last().is_some_and(&is_first)).count();
    let between = entries.iter().skip(begin).take(stride);
    begin + between.filter(|entry| is_first(entry)).count()
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use super::*;

    #[test]
    fn finds_same_position_as_binary_search() {
        for len in 0..300 {
            let entries: Vec<usize> = (0..len).collect();
            assert!((0..=len).all(|first| count_first(&entries, |entry| *entry < first) == first), "{len}");
        }
    }
}
