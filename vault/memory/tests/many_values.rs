//! A process of its own, because this changes where every other value is put.

use coffer_memory::Guarded;

#[test]
fn more_values_than_the_kernel_allows_mappings_stay_apart_and_are_wiped() {
    let value = |number: u32| {
        let filled = Guarded::filled(4, |bytes| {
            assert_eq!(bytes, [0; 4]);
            bytes.copy_from_slice(&number.to_le_bytes());
        });
        filled.unwrap()
    };
    for _ in 0..2 {
        let values: Vec<_> = (0..70_000).map(value).collect();
        assert!(
            values.iter().zip(0_u32..).all(|(one, number)| one.expose() == number.to_le_bytes())
        );
        assert!(std::fs::read_to_string("/proc/self/maps").unwrap().lines().count() < 20_000);
    }
}
