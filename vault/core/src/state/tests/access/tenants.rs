//! One team cannot take what all teams share, or act later on a right that it has lost.

use super::*;
use crate::growth::{Growth, NoRoom};

#[test]
fn an_automatic_rollback_needs_the_right_that_its_author_had() {
    for (is_revoked, expected) in [(false, "shop-db"), (true, "shop-key")] {
        let (mut world, id) = (shop(), id_of("shop-web"));
        world.by("ci", update(reading("shop-web", &["shop-key"]))).unwrap();
        let since = world.state.index();
        world.root(is_revoked.then(|| take("ci deployer shop-*")));
        let turn = Turn::GoBack(TaskId::from_entropy(entropy(9)));
        world.root([Action::ChangeTasks(vec![TaskChange::Turn(id.into(), since, turn)])]);
        let service = world.state.services().get(id).unwrap();
        assert_eq!(service.spec.task.grants[0].name.as_str(), expected);
        let message = &service.update.as_ref().unwrap().message;
        assert_eq!(message.contains("ci changed it"), is_revoked, "{message}");
    }
}

#[test]
fn a_team_lead_cannot_admit_a_providers_group() {
    let refusal = shop().asked("lead", give("corp:everyone reader shop-db", FOREVER));
    assert!(refusal.contains("that admits all its members"), "{refusal}");
}

#[test]
fn a_share_belongs_to_the_widest_prefix_and_includes_what_is_under_way() {
    let mut world = shop();
    world.root([invite("sub", "sub"), log_in("sub", "sub", Some("sub"))]);
    world.by("lead", give("sub developer shop-a-*", FOREVER)).unwrap();
    let action = create(ServiceSpec { replicas: 5, ..reading("shop-a-web", &[]) });
    let prefixes = |who| world.state.charged_prefixes(&world.rights(who), &action, world.now);
    assert_eq!(prefixes("boss"), []);
    let [prefix] = &prefixes("sub")[..] else { panic!("one binding allows it") };
    let own = world.state.growth(&action);
    let judge = |other: &str, tasks| {
        let under_way = [(prefix.clone(), own), (Names::parse(other).unwrap(), own)];
        let share = Growth { memory_bytes: u64::MAX, tasks };
        world.state.refuse_past_share(prefix, own, &under_way, share)
    };
    assert_eq!([judge("bank-*", 7), judge("shop-b-*", 12)], [Ok(()), Ok(())]);
    assert_eq!(judge("shop-b-*", 11), Err(NoRoom::TaskShare { asked: 12, share: 11 }));
}
