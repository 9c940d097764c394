//! Tests which managers a worker trusts when the membership has changed and one manager lies about
//! it.

use super::*;

fn id(n: u8) -> NodeId {
    NodeId::from_entropy([n; 17])
}

fn listed(n: u8) -> ListedManager {
    let keys = vec![KeyPin([n; 32])];
    ListedManager { id: id(n), raft_id: n.into(), addr: format!("192.0.2.{n}:2377"), keys }
}

fn all(numbers: &[u8]) -> Vec<ListedManager> {
    numbers.iter().copied().map(listed).collect()
}

/// A test case: its name, the known managers, each manager's statement, and the expected result.
/// Managers are identified by number.
type Case<T> = (&'static str, &'static [u8], &'static [(u8, &'static [u8])], T);

fn statement_from(from: u8, managers: &[u8]) -> Statement {
    Statement { from: id(from), managers: all(managers) }
}

fn sorted(managers: &[ListedManager]) -> Vec<u64> {
    let mut numbers: Vec<u64> = managers.iter().map(|manager| manager.raft_id).collect();
    numbers.sort_unstable();
    numbers
}

#[test]
fn manager_is_trusted_about_its_own_keys() {
    let newer = ListedManager { keys: vec![KeyPin([20; 32])], ..listed(2) };
    let self_report = Statement { from: id(2), managers: vec![listed(1), newer.clone()] };
    let known_ids = BTreeSet::from([id(1), id(2), id(3)]);
    let managers = confirmed_managers(&known_ids, &[statement_from(3, &[1, 2, 3]), self_report]);
    assert!(managers.contains(&newer), "{managers:?}");
}

/// Manager 9 was removed while the worker was offline, and still has its old key.
// Covers cases 13, 47 in docs/attacks.md.
#[test]
fn single_manager_cannot_replace_the_trusted_list() {
    let cases: &[Case<[&[u8]; 2]>] = &[
        ("no manager responds", &[2, 3], &[], [&[2, 3], &[2, 3]]),
        (
            "a manager joined",
            &[2, 3],
            &[(2, &[2, 3, 4]), (3, &[2, 3, 4])],
            [&[2, 3, 4], &[2, 3, 4]],
        ),
        ("the first manager lists the others", &[2], &[(2, &[2, 3, 4])], [&[2, 3, 4], &[2, 3, 4]]),
        ("a manager was removed", &[2, 3, 9], &[(2, &[2, 3]), (9, &[2, 3, 9])], [&[2, 3], &[2, 3]]),
        (
            "the removed manager denies the others",
            &[2, 3, 9],
            &[(2, &[2, 3]), (3, &[2, 3]), (9, &[9, 7, 8])],
            [&[2, 3], &[2, 3]],
        ),
        // No one contradicts the removed manager for now, but the others remain electors and will
        // be queried again.
        (
            "only the removed manager responds",
            &[2, 3, 9],
            &[(9, &[9, 7, 8])],
            [&[7, 8, 9], &[2, 3, 9]],
        ),
        // One of them is lying, and there is no way to tell which.
        ("two contradict each other", &[2, 9], &[(2, &[2]), (9, &[9])], [&[], &[2, 9]]),
        // The worker follows the new cluster, but remembers the lost managers.
        ("a manager forced a new cluster", &[2, 3, 4], &[(2, &[2])], [&[2], &[2, 3, 4]]),
    ];
    for (case, initial, statements, [managers, electors]) in cases {
        let statements: Vec<_> =
            statements.iter().map(|(from, list)| statement_from(*from, list)).collect();
        let before = TrustedManagers { managers: all(initial), electors: all(initial) };
        let after = before.updated_from(&statements);
        assert_eq!(sorted(&after.managers), sorted(&all(managers)), "{case}");
        assert_eq!(sorted(&after.electors), sorted(&all(electors)), "{case}");
    }
}

#[test]
fn fake_managers_are_dropped_once_honest_ones_return() {
    let trusted = TrustedManagers { managers: all(&[2, 3, 9]), electors: all(&[2, 3, 9]) };
    let misled = trusted.updated_from(&[statement_from(9, &[9, 6, 7, 8])]);
    let colluders = [6, 7, 8, 9].map(|from| statement_from(from, &[9, 6, 7, 8]));
    let honest = [2, 3].map(|from| statement_from(from, &[2, 3]));
    let after = misled.updated_from(&[&colluders[..], &honest].concat());
    assert_eq!(sorted(&after.managers), [2, 3]);
}

/// Manager 9 was removed. It lists the other managers with its own key in place of theirs.
// Covers cases 13, 47 in docs/attacks.md.
#[test]
fn removed_manager_cannot_supply_keys_for_others() {
    let with_forged_key = |n: u8| ListedManager { keys: vec![KeyPin([9; 32])], ..listed(n) };
    let lie = Statement { from: id(9), managers: [1, 2, 3].map(with_forged_key).to_vec() };
    let known_ids = BTreeSet::from([1, 2, 3, 9].map(id));
    let confirmed = confirmed_managers(&known_ids, &[lie.clone(), statement_from(3, &[1, 2, 3])]);
    assert!(
        confirmed.contains(&listed(2)),
        "2 keeps its key even though it did not respond: {confirmed:?}"
    );
    // A worker that received only the false list keeps querying the managers that it knew before.
    let initial = all(&[2, 3, 9]);
    let misled = TrustedManagers { managers: initial.clone(), electors: initial.clone() }
        .updated_from(&[lie]);
    assert_eq!(
        misled.candidates()[..].iter().filter(|manager| initial.contains(manager)).count(),
        3
    );
}
