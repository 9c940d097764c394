//! Who is believed after some managers came and went, and one of them lies.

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

/// A name, who is known, who says what, and what is expected: managers by numbers.
type Case<T> = (&'static str, &'static [u8], &'static [(u8, &'static [u8])], T);

fn says(from: u8, managers: &[u8]) -> Statement {
    Statement { from: id(from), managers: all(managers) }
}

fn sorted(managers: &[ListedManager]) -> Vec<u64> {
    let mut numbers: Vec<u64> = managers.iter().map(|one| one.raft_id).collect();
    numbers.sort_unstable();
    numbers
}

#[test]
fn what_a_manager_proves_of_itself_goes_before_what_others_say_of_it() {
    let newer = ListedManager { keys: vec![KeyPin([20; 32])], ..listed(2) };
    let of_itself = Statement { from: id(2), managers: vec![listed(1), newer.clone()] };
    let known = BTreeSet::from([id(1), id(2), id(3)]);
    let found = confirmed(&known, &[says(3, &[1, 2, 3]), of_itself]);
    assert!(found.contains(&newer), "{found:?}");
}

/// 9 was removed while the worker was off, and has its old key.
// Cases 13, 47.
#[test]
fn a_worker_obeys_whom_the_managers_confirm_and_no_single_word_replaces_them_all() {
    let cases: &[Case<[&[u8]; 2]>] = &[
        ("nobody answers", &[2, 3], &[], [&[2, 3], &[2, 3]]),
        ("one joined", &[2, 3], &[(2, &[2, 3, 4]), (3, &[2, 3, 4])], [&[2, 3, 4], &[2, 3, 4]]),
        ("the first names the others", &[2], &[(2, &[2, 3, 4])], [&[2, 3, 4], &[2, 3, 4]]),
        ("one was removed", &[2, 3, 9], &[(2, &[2, 3]), (9, &[2, 3, 9])], [&[2, 3], &[2, 3]]),
        (
            "who was removed denies the others",
            &[2, 3, 9],
            &[(2, &[2, 3]), (3, &[2, 3]), (9, &[9, 7, 8])],
            [&[2, 3], &[2, 3]],
        ),
        // Nobody contradicts it. But the others are asked again, and count.
        ("who was removed is alone", &[2, 3, 9], &[(9, &[9, 7, 8])], [&[7, 8, 9], &[2, 3, 9]]),
        // One of them lies, and nobody can tell which.
        ("two contradict each other", &[2, 9], &[(2, &[2]), (9, &[9])], [&[], &[2, 9]]),
        // The new cluster is obeyed, and whoever was lost is remembered.
        ("one forced a new cluster", &[2, 3, 4], &[(2, &[2])], [&[2], &[2, 3, 4]]),
    ];
    for (case, known, said, [managers, electors]) in cases {
        let said: Vec<_> = said.iter().map(|(from, list)| says(*from, list)).collect();
        let before = Remembered { managers: all(known), electors: all(known) };
        let after = before.after(&said);
        assert_eq!(sorted(&after.managers), sorted(&all(managers)), "{case}");
        assert_eq!(sorted(&after.electors), sorted(&all(electors)), "{case}");
    }
}

#[test]
fn a_removed_managers_friends_have_no_vote_once_the_others_are_back() {
    let known = Remembered { managers: all(&[2, 3, 9]), electors: all(&[2, 3, 9]) };
    let misled = known.after(&[says(9, &[9, 6, 7, 8])]);
    let friends = [6, 7, 8, 9].map(|from| says(from, &[9, 6, 7, 8]));
    let honest = [2, 3].map(|from| says(from, &[2, 3]));
    let after = misled.after(&[&friends[..], &honest].concat());
    assert_eq!(sorted(&after.managers), [2, 3]);
}

/// 9 was removed. It names the others, with keys of its own for them.
// Cases 13, 47.
#[test]
fn a_removed_manager_names_no_keys_for_the_others() {
    let as_nine = |n: u8| ListedManager { keys: vec![KeyPin([9; 32])], ..listed(n) };
    let lie = Statement { from: id(9), managers: [1, 2, 3].map(as_nine).to_vec() };
    let known = BTreeSet::from([1, 2, 3, 9].map(id));
    let confirmed = confirmed(&known, &[lie.clone(), says(3, &[1, 2, 3])]);
    assert!(confirmed.contains(&listed(2)), "2 does not answer: {confirmed:?}");
    // A worker that heard nobody else goes on asking those whom it knew.
    let known = all(&[2, 3, 9]);
    let misled = Remembered { managers: known.clone(), electors: known.clone() }.after(&[lie]);
    assert_eq!(misled.known()[..].iter().filter(|one| known.contains(one)).count(), 3);
}
