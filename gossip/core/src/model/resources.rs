//! Amounts of CPU and memory that a node has or a replica reserves.

use serde::{Deserialize, Serialize};

/// An amount of each resource. Integers, so that every node computes the same sums.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Default, Debug, Serialize, Deserialize)]
pub struct Resources {
    /// Thousandths of a CPU.
    pub cpu_milli: u64,
    /// Bytes of memory.
    pub memory_bytes: u64,
}

impl Resources {
    /// The default reservation of a service that states none: 100 thousandths of a CPU and 64 MiB.
    ///
    /// Nine of ten real Compose files state no reservation. Without a default, packing would have no input.
    pub const DEFAULT_REQUEST: Self = Self { cpu_milli: 100, memory_bytes: 64 << 20 };
}

/// Implements the arithmetic of a struct of `u64` amounts, field by field. A missing field does not compile.
macro_rules! impl_arithmetic {
    ($type:ident { $($field:ident),+ }) => {
        impl $type {
            /// True if `need` fits into `self`.
            #[must_use]
            pub const fn holds(&self, need: &Self) -> bool {
                $(self.$field >= need.$field)&&+
            }

            /// Sum; saturates.
            #[must_use]
            pub const fn plus(&self, other: &Self) -> Self {
                Self { $($field: self.$field.saturating_add(other.$field)),+ }
            }

            /// Difference; stops at zero.
            #[must_use]
            pub const fn minus(&self, other: &Self) -> Self {
                Self { $($field: self.$field.saturating_sub(other.$field)),+ }
            }

            /// The larger amount of each resource.
            #[must_use]
            pub fn max_each(&self, other: &Self) -> Self {
                Self { $($field: self.$field.max(other.$field)),+ }
            }
        }
    };
}
pub(super) use impl_arithmetic;

impl_arithmetic!(Resources { cpu_milli, memory_bytes });

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn resources() -> impl Strategy<Value = Resources> {
        let amount = || prop_oneof![0..4_u64, any::<u64>(), Just(u64::MAX)];
        (amount(), amount()).prop_map(|(cpu_milli, memory_bytes)| Resources { cpu_milli, memory_bytes })
    }

    proptest! {
        #[test]
        fn need_fits_exactly_if_nothing_of_it_is_left_over(room in resources(), need in resources()) {
            prop_assert_eq!(room.holds(&need), need.minus(&room) == Resources::default());
        }

        #[test]
        fn sum_holds_both_parts_even_if_it_saturates(a in resources(), b in resources()) {
            prop_assert!(a.plus(&b).holds(&a.max_each(&b)));
        }

        #[test]
        fn adding_back_what_was_subtracted_gives_the_maximum(a in resources(), b in resources()) {
            prop_assert_eq!(a.minus(&b).plus(&b), a.max_each(&b));
        }
    }
}
