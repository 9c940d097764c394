//! Converts between integer types where the largest value can stand for any larger one.

/// An integer type that has a largest value.
pub trait Bounded {
    const MAX: Self;
}

/// An integer type without negative values, so that a conversion can fail in only one direction.
pub trait Unsigned {}

macro_rules! implement {
    (Bounded for $($integer:ty),*) => { $(impl Bounded for $integer { const MAX: Self = Self::MAX; })* };
    (Unsigned for $($integer:ty),*) => { $(impl Unsigned for $integer {})* };
}
implement!(Bounded for u8, u16, u32, u64, usize, i32, i64);
implement!(Unsigned for u8, u16, u32, u64, u128, usize);

/// Converts a count, a size or a time. A value that does not fit becomes the type's largest.
pub fn saturate<T: Bounded>(value: impl Unsigned + TryInto<T>) -> T {
    value.try_into().unwrap_or(T::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_value_that_does_not_fit_changes() {
        assert_eq!(saturate::<u8>(254_u64), 254);
        assert_eq!(saturate::<u8>(256_u64), u8::MAX);
        assert_eq!(saturate::<i64>(u64::MAX), i64::MAX);
    }
}
