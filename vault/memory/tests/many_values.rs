//! This test runs in its own process, because it changes how all other values are allocated.

use coffer_memory::Guarded;

#[test]
fn values_beyond_the_mapping_limit_stay_separate_and_wiped() {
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
            values
                .iter()
                .zip(0_u32..)
                .all(|(guarded, number)| guarded.expose() == number.to_le_bytes())
        );
        assert!(std::fs::read_to_string("/proc/self/maps").unwrap().lines().count() < 20_000);
    }
}
